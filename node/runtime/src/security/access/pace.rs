//! Decides how long a name pauses after it has taken time from others. Pure: the callers pass the time, and do the waiting.
//!
//! A limit on what is in progress is not enough. One batch of 4 MiB, sent again and again, is always ahead of a client that sends
//! one small append at a time. That client gets its throughput back only if the other one rests.
//!
//! **Invariant**: a name pays for the delay of others only with time in which it had a backlog, and only once, however many have
//! waited. So it never pauses for longer than it had a backlog.
use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

/// A name runs this far into debt before it pauses. Timers are too coarse for shorter pauses.
const SLACK: Duration = Duration::from_millis(10);
/// The longest pause of a write. It is well below the timeouts of writes.
const MAX_WRITE_PAUSE: Duration = Duration::from_millis(500);
/// A write counts as at least this many bytes of load.
const MIN_WRITE_LOAD: usize = 4 << 10;
/// A name with this many bytes of load has a *backlog*.
const BACKLOG: usize = 16 * MIN_WRITE_LOAD;
/// A write is late after this many times its usual latency.
const LATE: f64 = 1.2;
/// A late write has also waited for a thread before its queue and after it, which nobody measures. So its delay counts this many times.
const DELAY_FACTOR: u32 = 2;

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

/// A write that has no answer yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flight {
    name_hash: u64,
    lane: usize,
    load: usize,
    began: Instant,
}

/// The writes of all names at one node. A name with a backlog pauses for as long as it has made lighter names wait.
#[derive(Debug, Default)]
pub(super) struct Writers {
    /// By the hash of the name.
    writers: HashMap<u64, Writer>,
    /// Those that have a backlog, or have had one lately. They are few, and each answer looks at all of them.
    backlogs: HashMap<u64, Backlog>,
}

#[derive(Debug, Default)]
struct Writer {
    /// Bytes in flight.
    load: usize,
    /// For each lane, its latency when no heavier name delays it. Zero until it is known, so a name that
    /// arrives beside a flood gets a pause in which to measure it.
    usual: [Duration; 3],
}

#[derive(Debug)]
struct Backlog {
    /// The highest load since it last began.
    peak: usize,
    /// When it ended. `None`: it lasts.
    ended: Option<Instant>,
    /// The time that it has lasted until `counted_until`, less the delays that the name has paid for.
    unpaid: Duration,
    counted_until: Instant,
    /// The end of the last delay that the name has paid for.
    charged_until: Instant,
    debt: Debt,
}

impl Writers {
    /// How long the next write of a name must wait.
    pub(super) fn pause(&self, name_hash: u64, now: Instant) -> Duration {
        self.backlogs.get(&name_hash).map_or(Duration::ZERO, |backlog| backlog.debt.pause(now))
    }

    /// Notes that a write goes to its queue. `lane`: writes of one lane have similar latencies.
    pub(super) fn begin(&mut self, name_hash: u64, lane: usize, bytes: usize, now: Instant) -> Flight {
        let load = bytes.max(MIN_WRITE_LOAD);
        let writer = self.writers.entry(name_hash).or_default();
        writer.load += load;

        if writer.load >= BACKLOG {
            self.backlogs.entry(name_hash).or_insert_with(|| Backlog::new(now)).grow(writer.load, now);
        }
        Flight { name_hash, lane, load, began: now }
    }

    /// Notes that a write has its answer, and charges its delay to the names that had at least twice the load.
    pub(super) fn finish(&mut self, Flight { name_hash, lane, load, began }: Flight, now: Instant) {
        let Some(writer) = self.writers.get_mut(&name_hash) else { return };
        let usual = &mut writer.usual[lane];

        let late_since = began + usual.mul_f64(LATE);
        let mut is_undisturbed = true;
        for (other, backlog) in &mut self.backlogs {
            if *other != name_hash && backlog.peak >= 2 * writer.load && backlog.ended.is_none_or(|end| end > began) {
                backlog.charge(late_since, now);
                is_undisturbed = false;
            }
        }

        let latency = now.saturating_duration_since(began);
        if is_undisturbed || latency < *usual {
            *usual = next_usual(*usual, latency);
        }

        writer.load -= load;
        if writer.load < BACKLOG
            && let Some(backlog) = self.backlogs.get_mut(&name_hash)
        {
            backlog.end(now);
        }
        self.backlogs.retain(|_, backlog| backlog.ended.is_none_or(|end| now < end + 2 * MAX_WRITE_PAUSE));
    }

    /// Forgets a name, unless it has writes in flight.
    pub(super) fn forget(&mut self, name_hash: u64) {
        if self.writers.get(&name_hash).is_some_and(|writer| writer.load == 0) {
            self.writers.remove(&name_hash);
        }
    }
}

/// The usual latency after one more sample. It falls fast and rises slowly, so that a flood or an election does not become usual.
fn next_usual(usual: Duration, latency: Duration) -> Duration {
    let weight = if latency < usual || usual.is_zero() { 0.125 } else { 0.01 };
    usual.mul_f64(1.0 - weight) + latency.min(usual * 2 + SLACK).mul_f64(weight)
}

impl Backlog {
    fn new(now: Instant) -> Self {
        Backlog {
            peak: 0,
            ended: None,
            unpaid: Duration::ZERO,
            counted_until: now,
            charged_until: now,
            debt: Debt::none(now),
        }
    }

    fn grow(&mut self, load: usize, now: Instant) {
        self.count_time(now);
        self.peak = if self.ended.take().is_some() { load } else { self.peak.max(load) };
    }

    fn end(&mut self, now: Instant) {
        self.count_time(now);
        self.ended.get_or_insert(now);
    }

    fn count_time(&mut self, now: Instant) {
        if self.ended.is_none() {
            self.unpaid = MAX_WRITE_PAUSE.min(self.unpaid + now.saturating_duration_since(self.counted_until));
        }
        self.counted_until = now;
    }

    /// Charges for a write of another name that was late from `late_since` until now.
    fn charge(&mut self, late_since: Instant, now: Instant) {
        self.count_time(now);
        let measured = now.saturating_duration_since(late_since.max(self.charged_until));
        let delay = self.unpaid.min(measured * DELAY_FACTOR);
        if delay.is_zero() {
            return;
        }

        self.unpaid -= delay;
        self.charged_until = now;
        // Twice, because the time of the delay itself pays for one half.
        self.debt.add(now - delay, 2 * delay);
        self.debt.paid_at = self.debt.paid_at.min(now + MAX_WRITE_PAUSE);
    }
}

#[cfg(test)]
mod tests;
