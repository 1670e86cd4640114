//! The simulator of weeks. One seed is a cluster that works in short shifts, each with an episode, and sleeps for hours or days between them.
//!
//! ```text
//!   shift: appends, commits, payouts ─▶ episode ─▶ check ─▶ all nodes are paused, or have no power ─▶ check ─▶ next shift
//! ```
//!
//! **Invariant**: the checks use only the true time and what clients were told. They know no clock, size or formula of a node.
mod payouts;

use self::payouts::{Bank, Command, Payouts};
use crate::driver::{Failure, Listener, Outcome, SeededRng, Shrinker, Simulator};
use corduroy_log::{
    AppendOptions, Consistency, Log, LogError, NewRecord, NewTopic, NodeId, Offset, ProducerId, ProducerStamp,
    Retention,
    backup::RestoreSource,
    testing::{self, SimCluster, SimLink},
    world::panic_message,
};
use corduroy_runtime::{
    calls::CommandError,
    testing::{ServiceSim, SimServices},
};
use futures::future::join_all;
use std::{fmt, panic::AssertUnwindSafe, sync::Arc, time::Duration};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const NODES: [NodeId; 3] = [1, 2, 3];
/// The topic with the retention, and the one for short-lived producers.
const TOPIC: &str = "clicks";
const FLOODED: &str = "visits";
/// A record may be deleted this much earlier than its retention says, because clocks that differ by less count as agreeing.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);
/// The machine with the backup.
const VAULT: NodeId = 20;

/// Promises that must hold for weeks
///
/// A cluster works in shifts, with hours or days between them. Clocks are wrong, requests come late, producers come and go, and a backup
/// is restored. Records must stay for their retention, commits must stay, and no payout may be made twice.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct WeeksSim {}

/// Everything that a seed decides.
#[derive(Clone, Debug)]
pub struct Plan {
    seed: u64,
    retention: Duration,
    shifts: Vec<Shift>,
}

#[derive(Clone, Copy, Debug)]
struct Shift {
    episode: Episode,
    /// The time until the next shift.
    rest: Duration,
    /// The nodes have no power meanwhile. Otherwise they are paused, so their monotonic clocks go on.
    is_powered_off: bool,
}

#[derive(Clone, Copy, Debug)]
enum Episode {
    /// The clock of the topic's leader is off by three times the retention.
    WrongClock { is_ahead: bool, second: SecondFault },
    /// All requests between nodes arrive again later, while a consumer commits.
    LateRequests,
    /// One client creates producers until they are refused.
    ShortLivedProducers,
    /// A backup with pending effects is restored.
    Restore,
}

/// What else is wrong while a clock is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SecondFault {
    None,
    FollowerDown,
    /// Also, the other two nodes restart. So they have never seen a majority agree on the time.
    FollowerDownAndRestart,
    /// The node with the wrong clock has heard nobody for a while.
    Isolation,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  retention {:?}", self.retention)?;
        self.shifts.iter().try_for_each(|shift| write!(f, "\n  {shift:?}"))
    }
}

/// What happened, in one run or in many.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    days: u64,
    deleted_records: u64,
    replayed_payouts: u64,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tally { days, deleted_records, replayed_payouts } = self;
        write!(f, "{days} days, {deleted_records} records deleted, {replayed_payouts} payouts replayed after a rest")
    }
}

impl Simulator for WeeksSim {
    type Plan = Plan;
    type Tally = Tally;

    fn replay(&self, seed: u64) -> String {
        crate::driver::replay("weeks", seed)
    }

    fn draw(&self, seed: u64) -> Plan {
        use SecondFault::*;
        let mut draw = SeededRng::named(seed, "weeks");
        let mut episodes =
            vec![Episode::LateRequests, [Episode::ShortLivedProducers, Episode::Restore][seed as usize % 2]];
        for is_ahead in [true, false, true, false] {
            let second = draw.pick(&[None, FollowerDown, FollowerDownAndRestart, FollowerDownAndRestart, Isolation]);
            episodes.insert(draw.below(episodes.len() as u64) as usize, Episode::WrongClock { is_ahead, second });
        }

        let retention = draw.pick(&[HOUR, DAY, 3 * DAY]);
        let shift = |episode| {
            let rest = draw.pick(&[retention / 2, retention - 600 * SECOND, 20 * HOUR, 4 * DAY, 9 * DAY]);
            Shift { episode, rest, is_powered_off: draw.percent(40) }
        };
        Plan { seed, retention, shifts: episodes.into_iter().map(shift).collect() }
    }

    fn run(&self, plan: &Plan, listener: Option<Listener>) -> Outcome<Tally> {
        let sim = ServiceSim::seed(plan.seed);
        if let Some(listener) = listener {
            sim.world().listen(listener);
        }

        let run = || sim.run(async |sim| Run::start(sim, plan).await?.play().await);
        let result =
            std::panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(panic_message(&*panic)));
        let halted = NODES
            .into_iter()
            .find_map(|node| Some(format!("no node halts: node {node}: {}", sim.world().halted(node)?)));
        let stop_on = |node| Some(format!("no service stops: node {node}: {}", sim.world().stopped_service(node)?));
        let halted = halted.or_else(|| NODES.into_iter().find_map(stop_on));
        let failure = |violation: String| {
            let invariant = violation.split(':').next().unwrap_or_default().into();
            Failure { invariant, violation, events: sim.world().milestones() }
        };
        Outcome { result: halted.map_or(result, Err).map_err(failure), trace: sim.world().trace_hash() }
    }

    fn shrink(shrinker: &mut Shrinker<'_, Self>) {
        shrinker.thin(|plan| &mut plan.shifts);
    }

    fn add(sum: &mut Tally, tally: &Tally) {
        sum.days += tally.days;
        sum.deleted_records += tally.deleted_records;
        sum.replayed_payouts += tally.replayed_payouts;
    }

    fn summary(tally: &Tally) -> Option<String> {
        Some(tally.to_string())
    }

    fn missing(&self, sum: &Tally, runs: u64) -> Vec<String> {
        let counts = [(sum.deleted_records, "a deleted record"), (sum.replayed_payouts, "a replayed payout")];
        counts.into_iter().filter(|(count, _)| *count == 0 && runs >= 2).map(|(_, what)| what.into()).collect()
    }
}

fn failed(error: impl fmt::Display) -> String {
    format!("a request succeeds: {error}")
}

fn ensure(holds: bool, violation: impl fmt::Display) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation.to_string()) }
}

struct Run<'a> {
    plan: &'a Plan,
    sim: &'a testing::Sim,
    services: SimServices,
    logs: SimCluster,
    bank: Arc<Bank>,
    /// The true time at which each record was sent, by offset.
    sent: Vec<Duration>,
    /// The last offset that the consumer was told is committed.
    committed: Option<Offset>,
    payouts: u32,
    tally: Tally,
}

impl<'a> Run<'a> {
    async fn start(sim: &'a ServiceSim, plan: &'a Plan) -> Result<Self, String> {
        let bank = Arc::<Bank>::default();
        let called = bank.clone();
        let services = sim.cluster(3, move |node| called.add_to(node)).await;

        let logs = services.logs().clone();
        let retention = Retention { age: Some(plan.retention), bytes: None };
        for topic in [
            NewTopic { retention, ..NewTopic::new(TOPIC, 1) },
            NewTopic { replication: Some(1), ..NewTopic::new(FLOODED, 1) },
        ] {
            logs.create_topic(topic).await.map_err(failed)?;
        }
        let sim = sim.world();
        Ok(Run {
            plan,
            sim,
            services,
            logs,
            bank,
            sent: Vec::new(),
            committed: None,
            payouts: 0,
            tally: Tally::default(),
        })
    }

    async fn play(mut self) -> Result<Tally, String> {
        for shift in &self.plan.shifts {
            self.sim.trace(format_args!("shift {shift:?}"));
            match shift.episode {
                Episode::WrongClock { is_ahead, second } => self.wrong_clock(is_ahead, second).await?,
                Episode::LateRequests => self.late_requests().await?,
                Episode::ShortLivedProducers => self.short_lived_producers().await?,
                Episode::Restore => self.restore().await?,
            }
            self.consume(1).await?;
            self.check().await?;

            let key = self.services.id();
            let payout = Command::Pay(self.next_payout());
            let sent = self.sim.elapsed();
            self.services.command_as::<Payouts>(key, "ada", &payout).await.map_err(failed)?;
            self.rest(shift).await;
            if self.sim.elapsed() - sent < DAY - 60 * SECOND {
                let again = self.services.command_as::<Payouts>(key, "ada", &payout).await.map_err(failed)?;
                ensure(again.replayed, "an idempotency key is kept for a day")?;
                self.tally.replayed_payouts += 1;
            }
            self.check().await?;
        }

        self.await_paid(&self.services, self.payouts).await?;
        self.bank.check()?;
        self.tally.days = self.sim.elapsed().as_secs() / DAY.as_secs();
        Ok(self.tally)
    }

    fn next_payout(&mut self) -> u32 {
        self.payouts += 1;
        self.payouts
    }

    /// Runs something on a node.
    async fn on<T: Send + 'static, F: Future<Output = Result<T, LogError>> + Send + 'static>(
        &self,
        node: NodeId,
        work: impl FnOnce(Log) -> F,
    ) -> Result<T, String> {
        self.logs.on(node, work).await.map_err(failed)?.map_err(failed)
    }

    /// Appends a record, whose value is its offset.
    async fn append(&mut self, node: NodeId) -> Result<(), String> {
        let offset = self.sent.len() as Offset;
        self.sent.push(self.sim.elapsed());
        let ack = self
            .on(node, async move |log| log.append_to(TOPIC, 0, vec![NewRecord::new(offset.to_string())]).await)
            .await?;
        ensure(
            ack.first_offset == offset,
            format_args!("a record is appended once: {ack:?} instead of offset {offset}"),
        )
    }

    /// Appends records, and commits after each, through one node after the other.
    async fn consume(&mut self, records: usize) -> Result<(), String> {
        for _ in 0..records {
            let node = NODES[self.sent.len() % NODES.len()];
            self.append(node).await?;
            let offset = self.sent.len() as Offset;
            self.on(node, async move |log| log.commit_cursor(TOPIC, 0, "reader", offset, 0, "").await).await?;
            self.committed = Some(offset);
        }
        Ok(())
    }

    /// Lets retentions and late requests do their work, and then checks the records and the cursor at each node.
    async fn check(&mut self) -> Result<(), String> {
        self.sim.sleep(5 * SECOND).await;
        for node in NODES {
            let age = self.plan.retention - CLOCK_TOLERANCE;
            let read = async |log: Log| {
                let partition = log.partition(TOPIC, 0)?;
                loop {
                    let start = partition.offsets(Consistency::Linearizable).await?.start;
                    match partition.read(start, 1 << 20, u32::MAX, Consistency::Stale).await {
                        Err(LogError::Trimmed { .. }) => {}
                        page => {
                            return Ok((start, page?.records, partition.cursor("reader", Consistency::Stale).await?));
                        }
                    }
                }
            };
            let (start, records, cursor) = self.on(node, read).await?;

            let promised = self.sent.partition_point(|sent| self.sim.elapsed() - *sent >= age) as Offset;
            let values =
                Vec::from_iter(records.iter().map(|record| String::from_utf8_lossy(&record.value).parse().ok()));
            let is_complete = values == Vec::from_iter((start..self.sent.len() as Offset).map(Some));
            let found = format!(
                "node {node} has {values:?} from offset {start} on, and {promised}..{} are promised",
                self.sent.len()
            );
            ensure(
                start <= promised && is_complete,
                format_args!("a record that the retention promises is readable: {found}"),
            )?;

            let offset = cursor.map(|cursor| cursor.offset);
            ensure(
                offset == self.committed,
                format_args!("a commit stays: node {node} has {offset:?}, not {:?}", self.committed),
            )?;
            self.tally.deleted_records = start;
        }
        Ok(())
    }

    /// Lets hours or days pass, in which no node does anything.
    async fn rest(&self, shift: &Shift) {
        for node in NODES {
            if shift.is_powered_off { self.services.power_cut(node) } else { self.services.pause(node) }
        }
        self.sim.sleep(shift.rest).await;
        for node in NODES {
            if shift.is_powered_off { self.services.restart(node).await } else { self.services.resume(node) }
        }
        self.sim.sleep(3 * SECOND).await;
        self.services.ready().await;
    }

    async fn wrong_clock(&mut self, is_ahead: bool, second: SecondFault) -> Result<(), String> {
        let wrong = self.logs.await_leader(TOPIC, 0).await;
        let down = wrong % 3 + 1;
        let other = down % 3 + 1;
        // A clock that is behind matters only to a partition whose log time is even older.
        if is_ahead {
            self.append(wrong).await?;
        }

        match second {
            SecondFault::None => {}
            SecondFault::FollowerDown | SecondFault::FollowerDownAndRestart => self.services.kill(down),
            SecondFault::Isolation => [down, other].into_iter().for_each(|node| self.sim.cut(wrong, node)),
        }
        self.sim.sleep(12 * SECOND).await;
        let offset = 3 * self.plan.retention.as_micros() as i64;
        self.sim.set_clock_offset(wrong, if is_ahead { offset } else { -offset });
        self.sim.heal_all();
        if second == SecondFault::FollowerDownAndRestart {
            [wrong, other].into_iter().for_each(|node| self.services.kill(node));
            for node in [wrong, other] {
                self.services.restart(node).await;
            }
        }

        for node in [wrong, other] {
            self.append(node).await?;
            self.sim.sleep(3 * SECOND).await;
        }

        self.sim.set_clock_offset(wrong, 0);
        if self.logs.log(down).is_none() {
            self.services.restart(down).await;
        }
        self.services.ready().await;
        Ok(())
    }

    async fn late_requests(&mut self) -> Result<(), String> {
        let links = || NODES.into_iter().flat_map(|from| NODES.map(|to| (from, to))).filter(|(from, to)| from != to);
        let late = |sim: &testing::Sim| links().map(|(from, to)| sim.link_stats(from, to).late).sum::<u64>();
        let before = late(self.sim);

        links().for_each(|(from, to)| self.sim.set_link(from, to, SimLink { late_percent: 100, ..SimLink::default() }));
        self.consume(6).await?;
        links().for_each(|(from, to)| self.sim.set_link(from, to, SimLink::default()));

        self.check().await?;
        ensure(late(self.sim) > before, "requests arrive late")
    }

    async fn short_lived_producers(&self) -> Result<(), String> {
        const AT_ONCE: u64 = 1024;
        let leader = self.logs.await_leader(FLOODED, 0).await;
        let produce = |owner: u8, numbers: std::ops::Range<u64>| {
            self.on(leader, async move |log| {
                let partition = log.partition(FLOODED, 0)?;
                let appends =
                    numbers.map(|number| partition.submit_with(&[NewRecord::new("x")], &first_append(owner, number)));
                let answers = join_all(appends.collect::<Result<Vec<_>, _>>()?).await;
                Ok(answers.iter().all(Result::is_ok))
            })
        };

        let mut next = 0;
        while produce(1, next..next + AT_ONCE).await? {
            next += AT_ONCE;
            ensure(next < 100_000, "the producers of a client have a limit")?;
        }
        ensure(next >= 16_384, format_args!("a client can have 16,384 producers: {next}"))?;
        ensure(produce(2, 0..1).await?, "the producers of one client keep out no others")?;

        self.sim.sleep(61 * SECOND).await;
        ensure(self.logs.leader(FLOODED, 0) == Some(leader), "the only replica leads")?;
        ensure(produce(1, u64::MAX - 1..u64::MAX).await?, "producers that have left keep out no new ones")
    }

    /// At the backup, one payout is at the bank, and one waits for its timer. A third one is approved after it, and again after the restore.
    async fn restore(&mut self) -> Result<(), String> {
        self.await_paid(&self.services, self.payouts).await?;
        let [pending, timed, later] = [(); 3].map(|()| self.next_payout());
        let send = async |cluster: &SimServices, command| cluster.command::<Payouts>("ada", &command).await.map(drop);

        self.bank.set_open(false);
        send(&self.services, Command::Pay(pending)).await.map_err(failed)?;
        send(&self.services, Command::PayLater(timed)).await.map_err(failed)?;
        self.logs.back_up(VAULT).await.map_err(failed)?;
        self.bank.set_open(true);
        send(&self.services, Command::Pay(later)).await.map_err(failed)?;
        self.await_paid(&self.services, later).await?;

        let calls = self.bank.calls();
        let source = RestoreSource::Backup(SimCluster::BACKUP_DIR.into());
        let restored =
            self.services.start_restored(self.logs.restore(VAULT, source, &[]).await.map_err(failed)?.cluster).await;
        self.sim.sleep(15 * SECOND).await;
        let is_held = send(&restored, Command::Pay(later)).await == Err(CommandError::Held);
        ensure(is_held && self.bank.calls() == calls, "a restored cluster does nothing until it is resumed")?;

        restored.logs().resume_cluster().await;
        send(&restored, Command::Pay(later)).await.map_err(failed)?;
        self.await_paid(&restored, later).await?;
        restored.kill(VAULT);
        self.bank.check()
    }

    async fn await_paid(&self, cluster: &SimServices, payouts: u32) -> Result<(), String> {
        let deadline = self.sim.elapsed() + 120 * SECOND;
        loop {
            let node = cluster.logs().running()[0];
            let paid = cluster.aggregates::<Payouts>(node).await.get("ada").copied().unwrap_or_default();
            if paid >= payouts || self.sim.elapsed() > deadline {
                return ensure(paid == payouts, format_args!("each payout is made once: {paid} of {payouts}"));
            }
            self.sim.sleep(SECOND).await;
        }
    }
}

/// The options for the first append of a producer. The first bytes of its id name its client.
fn first_append(owner: u8, number: u64) -> AppendOptions {
    let mut id = [owner; 16];
    id[8..].copy_from_slice(&number.to_le_bytes());
    let stamp = ProducerStamp { producer: ProducerId(id), epoch: 0, sequence: 0, wraps: false };
    AppendOptions { producer: Some(stamp), expect: None }
}
