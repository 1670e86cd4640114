//! Decides how long a name pauses after it has taken time from others. Pure: the callers pass the time, and do the waiting.
//!
//! A limit on what is in progress is not enough. One batch of 4 MiB, sent again and again, is always ahead of a client that sends
//! one small append at a time. That client gets its throughput back only if the other one rests.
//!
//! A *backlog* is a large load of one name: writes or reads in flight, or a large part of the processor time. Each node adds the load
//! that the others have reported, so a name cannot avoid a backlog by spreading its writes.
//!
//! All replicas write the records of a name, so it delays the clients of other nodes, too. Each node decides for its own clients:
//!
//! ```text
//!   node of the heavy name                              node of the light name
//!   Writers::report ────── each REPORT_INTERVAL ──────▶ Writers::answer
//!                                                       Writers::finish charges a late write to the backlog
//!   Writers::note_pauses ◀───────────────────────────── the pause that results
//! ```
//!
//! A name that writes to several nodes gets the same pause at all of them, so they rest at the same time.
//!
//! **Invariant**: a name pays for the delay of others only with time in which it had a backlog, and only once, however many have
//! waited. So it never pauses for longer than [`PAUSE_FACTOR`] times its backlog.
use corduroy_log::NodeId;
use corduroy_proto::runtime as pb;
use std::{
    collections::HashMap,
    mem::{replace, take},
    time::{Duration, Instant},
};

/// A name runs this far into debt before it pauses. Timers are too coarse for shorter pauses.
const SLACK: Duration = Duration::from_millis(10);
/// The shortest pause after a backlog. The work of a name goes on after its last answer, and other nodes learn of a pause up to a
/// [`REPORT_INTERVAL`] later. So shorter ones would help little.
const MIN_PAUSE: Duration = Duration::from_millis(150);
/// The longest one. It is well below the timeouts of writes.
pub(super) const MAX_PAUSE: Duration = Duration::from_millis(500);
/// How often a node reports its backlogs.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(50);
/// A write counts as at least this many bytes of load.
const MIN_WRITE_LOAD: usize = 4 << 10;
/// A name with this many bytes of load has a *backlog*.
pub(super) const BACKLOG: usize = 16 * MIN_WRITE_LOAD;
/// The load of a write that shares its log entry with no other one of its name. It takes a round of Raft, so two are a backlog.
pub(super) const ROUND_LOAD: usize = BACKLOG / 2;
/// The load of a name that keeps the threads of a node busy. A writer of large batches is still heavier.
const BUSY_LOAD: usize = 5 * BACKLOG;
/// An operation that takes less processor time is cheap.
const CHEAP: Duration = Duration::from_micros(500);
/// A write is late after this many times its usual latency.
const LATE: f64 = 1.4;
/// A late write has also waited for a thread before its queue and after it, which nobody measures. So its delay counts this many times.
const DELAY_FACTOR: u32 = 4;
/// A pause lasts this many times the delay. It is more than once, because a write takes time before its queue and after its answer, too.
const PAUSE_FACTOR: f64 = 1.9;

/// The time that a name owes. It passes by itself, as in a leaky bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Debt {
    paid_at: Instant,
}

impl Debt {
    pub(super) fn none(now: Instant) -> Self {
        Debt { paid_at: now }
    }

    /// Adds the cost of something that began at this time.
    pub(super) fn add(&mut self, began: Instant, cost: Duration) {
        self.paid_at = self.paid_at.max(began) + cost;
    }

    /// How long the name must pause. Zero: it may go on.
    pub(super) fn pause(self, now: Instant) -> Duration {
        self.paid_at.saturating_duration_since(now + SLACK)
    }
}

/// Requests with similar latencies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lane {
    Append,
    Cursor,
    Command,
    /// The wait of a read for a majority, or for another node. It is paced like a small write.
    Read,
    /// The read of a page of records, or a search. It is load, because threads that nobody measures read the disk. It is never late,
    /// because pages differ in size.
    Page,
}

impl Lane {
    pub(super) const ALL: [Lane; 5] = [Lane::Append, Lane::Cursor, Lane::Command, Lane::Read, Lane::Page];

    pub(super) fn as_str(self) -> &'static str {
        ["append", "cursor", "command", "read", "page"][self as usize]
    }
}

/// What a node has paced since its start.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    /// For each lane.
    pub operations: [u64; Lane::ALL.len()],
    /// The sum of the pauses of all names, sampled at each report.
    pub paused: Duration,
}

/// A write that has no answer yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flight {
    name_hash: u64,
    lane: Lane,
    load: usize,
    began: Instant,
    /// Its client has left, so its latency means nothing.
    pub is_cancelled: bool,
}

/// A time that has just ended, in which a name has kept the threads of a node busy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Busy {
    pub lasted: Duration,
    /// Its processor time.
    pub spent: Duration,
}

/// The writes of all names at one node, and the backlogs at all nodes. A name pauses after its backlog has made lighter names wait.
#[derive(Debug, Default)]
pub(super) struct Writers {
    /// By the hash of the name.
    writers: HashMap<u64, Writer>,
    /// Those that have a backlog, or have had one lately. They are few, and each answer looks at all of them.
    backlogs: HashMap<u64, Backlog>,
    elsewhere: LoadsElsewhere,
    totals: Totals,
}

#[derive(Debug)]
struct Writer {
    /// Bytes in flight.
    load: usize,
    /// The sum of load times duration, in byte-seconds, from the last report until `summed_until`.
    load_sum: f64,
    summed_until: Instant,
    reported_at: Instant,
    /// Those that it has begun since it was last busy.
    operations: u32,
    /// For each lane, its latency when no heavier name delays it. Zero until it is known, so a name that
    /// arrives beside a flood gets a pause in which to measure it.
    usual: [Duration; Lane::ALL.len()],
}

/// The mean loads in the last report of each other node, and when it arrived.
#[derive(Debug, Default)]
struct LoadsElsewhere(Vec<(NodeId, Instant, HashMap<u64, u64>)>);

/// The backlog of one name, at this node or at others.
#[derive(Debug)]
struct Backlog {
    /// The highest load since it last began.
    peak: usize,
    /// While it lasts at this node: until when that time is counted.
    here: Option<Instant>,
    /// When it has last ended at this node.
    ended_here: Option<Instant>,
    /// The time that it has lasted at this node since the last report.
    unreported: Duration,
    /// Until when it may last, by what is known of its past.
    reported_until: Instant,
    /// The time that it has lasted at any node until `counted_until`, less the delays that the name has paid for.
    unpaid: Duration,
    counted_until: Instant,
    /// Delays that wait for the next report, because they exceed `unpaid`.
    owed: Duration,
    /// The end of the last delay that the name was charged for.
    charged_until: Instant,
    /// What the name owes the clients of this node.
    debt: Debt,
    /// For the clients of this node, or of another one.
    paused_until: Instant,
}

impl Writers {
    /// How long the next write of a name must wait.
    pub(super) fn pause(&self, name_hash: u64, now: Instant) -> Duration {
        self.backlogs
            .get(&name_hash)
            .map_or(Duration::ZERO, |backlog| backlog.paused_until.saturating_duration_since(now))
    }

    /// How long the running requests of a name must wait. They go on while it has a backlog of writes here, which only they can end.
    pub(super) fn pause_of_running(&self, name_hash: u64, now: Instant) -> Duration {
        let has_writes = self.backlogs.get(&name_hash).is_some_and(|backlog| backlog.here.is_some());
        if has_writes { Duration::ZERO } else { self.pause(name_hash, now) }
    }

    /// Notes that a write goes to its queue.
    pub(super) fn begin(&mut self, name_hash: u64, lane: Lane, bytes: usize, now: Instant) -> Flight {
        self.totals.operations[lane as usize] += 1;

        let load = bytes.max(MIN_WRITE_LOAD);
        let writer = self.writers.entry(name_hash).or_insert_with(|| Writer::new(now));
        writer.set_load(writer.load + load, now);
        writer.operations = writer.operations.saturating_add(1);

        let total = writer.load + self.elsewhere.of(name_hash, now);
        if total >= BACKLOG {
            let backlog = self.backlogs.entry(name_hash).or_insert_with(|| Backlog::new(now));
            backlog.grow(total, now);
            backlog.here.get_or_insert(now);
        }
        Flight { name_hash, lane, load, began: now, is_cancelled: false }
    }

    /// Notes that a write has its answer, and charges its delay to the names that had at least twice the load.
    pub(super) fn finish(&mut self, flight: Flight, now: Instant) {
        let Flight { name_hash, lane, load, began, is_cancelled } = flight;
        let Some(writer) = self.writers.get_mut(&name_hash) else { return };
        let usual = &mut writer.usual[lane as usize];
        let elsewhere = self.elsewhere.of(name_hash, now);

        // The last write of a large batch is not a light one.
        let own_backlog = self.backlogs.get(&name_hash).filter(|backlog| backlog.end(now) > began);
        let own_load = own_backlog.map_or(0, |backlog| backlog.peak).max(writer.load + elsewhere);

        let late_since = began + usual.mul_f64(LATE);
        let mut is_undisturbed = true;
        for backlog in self.backlogs.values_mut().filter(|_| lane != Lane::Page && !is_cancelled) {
            if backlog.peak >= 2 * own_load && backlog.end(now) > began {
                backlog.charge(late_since, now);
                is_undisturbed = false;
            }
        }

        let latency = now.saturating_duration_since(began);
        if !is_cancelled && (is_undisturbed || latency < *usual) {
            *usual = next_usual(*usual, latency);
        }

        writer.set_load(writer.load - load, now);
        if (writer.load == 0 || writer.load + elsewhere < BACKLOG)
            && let Some(backlog) = self.backlogs.get_mut(&name_hash).filter(|backlog| backlog.here.is_some())
        {
            backlog.count_here(now);
            backlog.here = None;
            backlog.ended_here = Some(now);
        }
        self.forget_backlogs(now);
    }

    /// Notes that a name has been busy. Cheap operations on one thread are what a sequential reader causes, so they count like one write.
    pub(super) fn note_busy(&mut self, name_hash: u64, Busy { lasted, spent }: Busy, now: Instant) {
        self.forget_backlogs(now);

        let mut load = BUSY_LOAD;
        if let Some(writer) = self.writers.get_mut(&name_hash)
            && spent <= lasted.min(CHEAP * take(&mut writer.operations))
        {
            writer.load_sum += ROUND_LOAD as f64 * lasted.as_secs_f64();
            load = ROUND_LOAD + self.elsewhere.of(name_hash, now);
        }
        if load < BACKLOG {
            return;
        }

        let backlog = self.backlogs.entry(name_hash).or_insert_with(|| Backlog::new(now));
        backlog.note_past(load, lasted, now, now);
        if backlog.here.is_none() {
            backlog.unreported = MAX_PAUSE.min(backlog.unreported + lasted);
            backlog.ended_here = Some(now);
        }
    }

    /// The next report to the other nodes. It has backlogs that have just ended, too, because they may still be charged.
    pub(super) fn report(&mut self, node: NodeId, now: Instant) -> pb::Backlogs {
        let is_local = |backlog: &&Backlog| backlog.here.or(backlog.ended_here).is_some();
        let paused = self.backlogs.values().filter(is_local).filter(|backlog| now < backlog.paused_until);
        self.totals.paused += REPORT_INTERVAL * paused.count() as u32;

        let loads = self.writers.iter_mut().map(|(&name_hash, writer)| (name_hash, writer.take_mean_load(now)));
        let loads = loads.filter(|(_, load)| *load >= MIN_WRITE_LOAD as u64).collect();

        let backlogs = self.backlogs.iter_mut().filter_map(|(&name_hash, backlog)| {
            backlog.count_here(now);
            let ended = now.saturating_duration_since(backlog.here.or(backlog.ended_here)?);
            (ended < MAX_PAUSE).then(|| pb::Backlog {
                name_hash,
                peak: backlog.peak as u64,
                lasted_micros: take(&mut backlog.unreported).as_micros() as u32,
                ended_micros: ended.as_micros() as u32,
            })
        });
        pb::Backlogs { backlogs: backlogs.collect(), node, loads }
    }

    /// Takes the report of another node, and returns the pauses that its names owe the clients of this one.
    pub(super) fn answer(&mut self, report: &pb::Backlogs, now: Instant) -> pb::Pauses {
        self.forget_backlogs(now);
        self.elsewhere.note(report, now);

        let pauses = report.backlogs.iter().filter_map(|reported| {
            let backlog = self.backlogs.entry(reported.name_hash).or_insert_with(|| Backlog::new(now));
            let end = now.checked_sub(Duration::from_micros(reported.ended_micros.into())).unwrap_or(now);
            backlog.note_past(reported.peak as usize, Duration::from_micros(reported.lasted_micros.into()), end, now);

            // Not a pause that this node has only heard of. Each way between the nodes would add to it, so it might never end.
            let pause = backlog.debt.paid_at.min(backlog.paused_until).saturating_duration_since(now);
            (!pause.is_zero()).then_some(pb::Pause { name_hash: reported.name_hash, micros: pause.as_micros() as u32 })
        });
        pb::Pauses { pauses: pauses.collect() }
    }

    /// Takes the answer to a report.
    pub(super) fn note_pauses(&mut self, answer: &pb::Pauses, now: Instant) {
        for pb::Pause { name_hash, micros } in &answer.pauses {
            if let Some(backlog) = self.backlogs.get_mut(name_hash) {
                let pause = MAX_PAUSE.min(Duration::from_micros((*micros).into()));
                backlog.paused_until = backlog.paused_until.max(now + pause);
            }
        }
    }

    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    fn forget_backlogs(&mut self, now: Instant) {
        self.backlogs.retain(|_, backlog| now < backlog.end(now) + 2 * MAX_PAUSE);
    }

    /// Forgets a name, unless it has writes in flight.
    pub(super) fn forget(&mut self, name_hash: u64) {
        if self.writers.get(&name_hash).is_some_and(|writer| writer.load == 0) {
            self.writers.remove(&name_hash);
        }
    }
}

impl Writer {
    fn new(now: Instant) -> Self {
        Writer { load: 0, load_sum: 0.0, summed_until: now, reported_at: now, operations: 0, usual: Default::default() }
    }

    fn set_load(&mut self, load: usize, now: Instant) {
        self.load_sum += self.load as f64 * now.saturating_duration_since(self.summed_until).as_secs_f64();
        self.summed_until = now;
        self.load = load;
    }

    /// Its mean load since the last call. The short gaps between the writes of a sequential client do not count.
    fn take_mean_load(&mut self, now: Instant) -> u64 {
        self.set_load(self.load, now);
        let interval = now.saturating_duration_since(replace(&mut self.reported_at, now)).max(REPORT_INTERVAL);
        let mean = (take(&mut self.load_sum) / interval.as_secs_f64()) as usize;
        (if mean > ROUND_LOAD * 2 / 3 { mean.max(ROUND_LOAD) } else { mean }) as u64
    }
}

impl LoadsElsewhere {
    /// A report counts this long. The next one may be late.
    const VALID_FOR: Duration = REPORT_INTERVAL.saturating_mul(2);

    fn note(&mut self, report: &pb::Backlogs, now: Instant) {
        self.0.retain(|(node, arrived, _)| *node != report.node && now < *arrived + Self::VALID_FOR);
        self.0.push((report.node, now, report.loads.clone()));
    }

    /// The load of a name at all other nodes.
    fn of(&self, name_hash: u64, now: Instant) -> usize {
        let recent = self.0.iter().filter(|(_, arrived, _)| now < *arrived + Self::VALID_FOR);
        recent.filter_map(|(_, _, loads)| loads.get(&name_hash)).sum::<u64>() as usize
    }
}

/// The usual latency after one more sample. It falls fast and rises slowly, so that a flood or an election does not become usual.
fn next_usual(usual: Duration, latency: Duration) -> Duration {
    let weight = if latency < usual || usual.is_zero() { 0.125 } else { 0.01 };
    usual.mul_f64(1.0 - weight) + latency.min(usual * 2 + SLACK).mul_f64(weight)
}

impl Backlog {
    fn new(now: Instant) -> Self {
        // The first report tells of the time before it.
        let before = now.checked_sub(REPORT_INTERVAL).unwrap_or(now);
        Backlog {
            peak: 0,
            here: None,
            ended_here: None,
            unreported: Duration::ZERO,
            reported_until: before,
            unpaid: Duration::ZERO,
            counted_until: before,
            owed: Duration::ZERO,
            charged_until: now,
            debt: Debt::none(before),
            paused_until: now,
        }
    }

    /// When it has ended at all nodes. `now` while it lasts.
    fn end(&self, now: Instant) -> Instant {
        let end = self.ended_here.map_or(self.reported_until, |ended| ended.max(self.reported_until));
        if self.here.is_some() { now } else { end.min(now) }
    }

    /// Notes that the name has this load.
    fn grow(&mut self, load: usize, now: Instant) {
        self.peak = if self.end(now) < now { load } else { self.peak.max(load) };
    }

    fn count_here(&mut self, now: Instant) {
        let Some(since) = self.here else { return };
        let lasted = now.saturating_duration_since(since);
        self.here = Some(now);
        self.unreported = MAX_PAUSE.min(self.unreported + lasted);
        self.count(lasted, now);
    }

    /// Notes that it has lasted this long at one node. Time in which it has lasted at several nodes counts once.
    fn count(&mut self, lasted: Duration, end: Instant) {
        let uncounted = end.saturating_duration_since(self.counted_until);
        self.unpaid = MAX_PAUSE.min(self.unpaid + lasted.min(uncounted));
        self.counted_until = self.counted_until.max(end);
    }

    /// Notes a part of it that is known only afterwards.
    fn note_past(&mut self, peak: usize, lasted: Duration, end: Instant, now: Instant) {
        if lasted.is_zero() {
            return;
        }

        self.grow(peak, now);
        self.count(lasted, end);
        // A name without a pause will soon have its next backlog. The next report may be late.
        self.reported_until = if end < now && now < self.paused_until { end } else { now + 2 * REPORT_INTERVAL };

        let owed = take(&mut self.owed);
        self.pay(owed, now);
    }

    /// Charges for a write of another name that was late from `late_since` until now.
    fn charge(&mut self, late_since: Instant, now: Instant) {
        // What has lasted before this write, and is still unpaid, has delayed nobody. It is neither a debt nor a credit.
        self.count_here(now);
        self.unpaid = self.unpaid.min(now.saturating_duration_since(late_since) + 2 * REPORT_INTERVAL);

        let delay = now.saturating_duration_since(late_since.max(self.charged_until)) * DELAY_FACTOR;
        if !delay.is_zero() {
            self.charged_until = now;
            let paid = self.pay(delay, now);
            self.owed = REPORT_INTERVAL.min(self.owed + (delay - paid));
        }
    }

    /// Turns as much of a delay into debt as the backlog can have caused, and returns that part.
    fn pay(&mut self, delay: Duration, now: Instant) -> Duration {
        let paid = self.unpaid.min(delay);
        // The debt begins with the backlog, whose own time passes before the pause.
        self.debt.add(self.counted_until - self.unpaid, paid + paid.mul_f64(PAUSE_FACTOR));
        self.unpaid -= paid;

        self.debt.paid_at = self.debt.paid_at.min(now + MAX_PAUSE);
        if now < self.paused_until || self.debt.paid_at >= now + MIN_PAUSE {
            self.paused_until = self.paused_until.max(self.debt.paid_at);
        }
        paid
    }
}

#[cfg(test)]
mod tests;
