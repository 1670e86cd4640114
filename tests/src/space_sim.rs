//! The simulator of disk space. One seed is a cluster in use, and some episodes that may keep it from freeing its disks.
//!
//! ```text
//!   clicks: flooded, with a retention ─────────────┐
//!   orders, invoices: slow, kept for ever ─────────┼──▶ shared segments ──▶ every node: at most twice what is kept,
//!   two services, with commands that have keys ────┘                        plus a fixed amount
//! ```
//!
//! **Invariant**: a run is a function of its plan and the code. Each episode checks that its fault had an effect.
use crate::{
    driver::{Failure, Listener, Outcome, SeededRng, Shrinker, Simulator},
    shop_sim::till::{Ledger, Pay, Till},
};
use corduroy_log::{
    Config, Consistency, Log, LogError, NewRecord, NewTopic, NodeId, Offset, Record, Retention,
    backup::RestoreSource,
    partition_for_key,
    testing::{self, SimCluster, SimLink},
    wal::Space,
    world::{self, panic_message},
};
use corduroy_runtime::{
    service::Contract as _,
    testing::{ServiceSim, SimServices},
};
use std::{fmt, panic::AssertUnwindSafe, time::Duration};

const SECOND: Duration = Duration::from_secs(1);
const SEGMENT: u64 = 128 << 10;
/// The flood is one record of this many bytes per step.
const RECORD: u64 = 24_000;
const STEP: Duration = Duration::from_millis(200);
/// The retention of the flooded topic, as a size and as a time.
const RETAINED: (u64, Duration) = (20 * RECORD, Duration::from_secs(4));
/// What `docs/operate/sizing.md` allows beside twice the topics: eight segments, and five seconds of appends.
const FIXED: u64 = 8 * SEGMENT + 25 * RECORD;
/// Stands for the ten minutes of the defaults.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(20);
/// The machine with the backup.
const VAULT: NodeId = 20;

/// Disk space of clusters with a retention
///
/// One topic is flooded beside slow ones and services. Nodes die and join, links are narrow, and disks fill up. Every disk
/// must stay within its bound, and expired records must leave it.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct SpaceSim {}

/// Everything that a seed decides.
#[derive(Clone, Debug)]
pub struct Plan {
    seed: u64,
    /// The flooded topic.
    clicks: NewTopic,
    /// The retention of the services.
    services: Retention,
    episodes: Vec<Episode>,
}

#[derive(Clone, Copy, Debug)]
enum Episode {
    /// A node has no power during a flood.
    DeadMember(NodeId),
    /// A node joins, and dies while it gets a replica of the flooded topic.
    DeadNewcomer,
    /// The links to a follower are slower than the flood.
    NarrowLinks,
    /// A backup is taken while a consumer works, and restored.
    Backup,
    /// Only a few records with a retention by time are written, and a node may restart while they expire.
    Quiet { restart: Option<NodeId> },
    /// A reader moves its cursors back and forth, while this node loses power again and again.
    Commits(NodeId),
    /// The first `nodes` disks are small and fill up. Another program may take the rest. `remedy`: `None` deletes the topic.
    FullDisks { nodes: NodeId, is_rest_taken: bool, restarts: bool, remedy: Option<Retention> },
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  {:?}\n  services: {:?}\n  {:?}", self.clicks, self.services, self.episodes)
    }
}

/// What happened, in one run or in many.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    appended: u64,
    /// The most that a disk had, in percent of its bound.
    peak: u64,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes appended, disks at up to {} % of their bound", self.appended, self.peak)
    }
}

fn by_size(bytes: u64) -> Retention {
    Retention { bytes: Some(bytes), age: None }
}

fn by_age(age: Duration) -> Retention {
    Retention { bytes: None, age: Some(age) }
}

impl Simulator for SpaceSim {
    type Plan = Plan;
    type Tally = Tally;

    fn replay(&self, seed: u64) -> String {
        crate::driver::replay("space", seed)
    }

    fn draw(&self, seed: u64) -> Plan {
        let mut draw = SeededRng::named(seed, "space");
        let retention = draw.pick(&[by_size(RETAINED.0), by_age(RETAINED.1)]);
        let clicks = NewTopic { retention, key_index: draw.percent(50), ..NewTopic::new("clicks", draw.pick(&[1, 2])) };
        let full = Episode::FullDisks {
            nodes: draw.within(1..=3),
            is_rest_taken: draw.percent(50),
            restarts: draw.percent(30),
            remedy: draw.pick(&[None, Some(by_age(SECOND)), Some(by_size(4 * RECORD))]),
        };
        let node = draw.within(1..=3);
        let quiet = Episode::Quiet { restart: draw.percent(50).then_some(node) };
        // Any five seeds in a row have all kinds.
        let others = [Episode::DeadMember(node), Episode::DeadNewcomer, Episode::NarrowLinks, Episode::Backup, quiet];
        let mut episodes = vec![others[(seed % 5) as usize], full];
        episodes.rotate_left(draw.below(2) as usize);
        let services = draw.pick(&[Retention::ALL, by_age(SECOND)]);
        if seed.is_multiple_of(2) {
            episodes.insert(0, Episode::Commits(node));
        }
        Plan { seed, clicks, services, episodes }
    }

    fn run(&self, plan: &Plan, listener: Option<Listener>) -> Outcome<Tally> {
        let sim = ServiceSim::seed(plan.seed);
        if let Some(listener) = listener {
            sim.world().listen(listener);
        }
        let run = || sim.run(async |sim| Run::start(sim, plan).await?.play().await);
        let result =
            std::panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(panic_message(&*panic)));
        let halted =
            (1..=3).find_map(|node| Some(format!("no node halts: node {node}: {}", sim.world().halted(node)?)));
        let failure = |violation: String| {
            let invariant = violation.split(':').next().unwrap_or_default().into();
            Failure { invariant, violation, events: sim.world().milestones() }
        };
        Outcome { result: halted.map_or(result, Err).map_err(failure), trace: sim.world().trace_hash() }
    }

    fn shrink(shrinker: &mut Shrinker<'_, Self>) {
        shrinker.thin(|plan| &mut plan.episodes);
    }

    fn add(sum: &mut Tally, tally: &Tally) {
        *sum = Tally { appended: sum.appended + tally.appended, peak: sum.peak.max(tally.peak) };
    }

    fn summary(tally: &Tally) -> Option<String> {
        Some(tally.to_string())
    }

    fn missing(&self, _: &Tally, _: u64) -> Vec<String> {
        Vec::new()
    }
}

fn adjust(config: &mut Config) {
    let limits = &mut config.limits;
    (limits.segment_bytes, limits.batch_bytes, limits.record_bytes) = (SEGMENT, SEGMENT / 2, SEGMENT / 4);
    (limits.reserve_bytes, limits.hot_tail_bytes) = (SEGMENT / 2, 8 << 10);
    config.timing.checkpoint_interval = CHECKPOINT_INTERVAL;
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
    tally: Tally,
    /// Payments that were answered.
    paid: u64,
}

impl<'a> Run<'a> {
    async fn start(sim: &'a ServiceSim, plan: &'a Plan) -> Result<Self, String> {
        let services = sim.cluster_with(3, |node| node.service(Till).service(Ledger), adjust).await;
        let logs = services.logs().clone();
        // A backup copies them in this order.
        for topic in [NewTopic::new("invoices", 1), plan.clicks.clone(), NewTopic::new("orders", 1)] {
            logs.create_topic(topic).await.map_err(failed)?;
        }
        let run = Run { plan, sim: sim.world(), services, logs, tally: Tally::default(), paid: 0 };
        for service in [Till::NAME, Ledger::NAME] {
            run.retain(service, plan.services).await?;
        }
        Ok(run)
    }

    async fn play(mut self) -> Result<Tally, String> {
        self.flood(30).await?;
        for episode in &self.plan.episodes {
            self.sim.trace(format_args!("episode {episode:?}"));
            match *episode {
                Episode::DeadMember(node) => self.dead_member(node).await?,
                Episode::DeadNewcomer => self.dead_newcomer().await?,
                Episode::NarrowLinks => self.narrow_links().await?,
                Episode::Backup => self.backup().await?,
                Episode::Quiet { restart } => self.quiet(restart).await?,
                Episode::Commits(node) => self.commits(node).await?,
                Episode::FullDisks { nodes, is_rest_taken, restarts, remedy } => {
                    self.fill_disks(nodes, is_rest_taken, restarts).await?;
                    self.free_disks(remedy).await?;
                }
            }
            self.flood(10).await?;
        }
        self.check_services().await.map(|()| self.tally)
    }

    async fn retain(&self, topic: &'static str, retention: Retention) -> Result<(), String> {
        let altered = self.logs.on(1, async move |log| log.set_retention(topic, retention).await).await;
        altered.map_err(failed)?.map(drop).map_err(failed)
    }

    /// Appends to all topics, and checks the disks after each step.
    async fn flood(&mut self, steps: u32) -> Result<(), String> {
        let before = self.tally.appended;
        for step in 0..steps {
            self.append("clicks", step % self.plan.clicks.partitions, step).await.ok();
            if step % 5 == 0 {
                self.services.command::<Till>("ann", &Pay { amount: 1 }).await.map_err(failed)?;
                self.paid += 1;
            }
            self.sim.sleep(STEP).await;
            self.check_disks()?;
        }
        ensure(self.tally.appended - before > u64::from(steps) * RECORD / 2, "most appends of a flood succeed")
    }

    /// Appends a large record, and now and then a small one that stays.
    async fn append(&mut self, topic: &str, partition: u32, step: u32) -> Result<(), LogError> {
        // A key index takes only keys that belong to its partition.
        let fits = |key: &String| {
            topic != "clicks" || partition_for_key(key.as_bytes(), self.plan.clicks.partitions) == partition
        };
        let key = (self.tally.appended..).map(|number| number.to_string()).find(fits).expect("there is no last key");

        let record = NewRecord::new(vec![1; RECORD as usize]).with_key(key);
        self.logs.append(topic, partition, vec![record]).await?;
        self.tally.appended += RECORD;
        if step.is_multiple_of(4) {
            self.logs.append("orders", 0, vec![NewRecord::new("order")]).await?;
        }
        Ok(())
    }

    fn check_disks(&mut self) -> Result<(), String> {
        for log in (1..=3).filter_map(|node| self.logs.log(node)) {
            let is_flooded = |topic: &str| ["clicks", "bulk"].contains(&topic);
            let slow = log.partitions().into_iter().filter(|partition| !is_flooded(&partition.info().topic));
            let bound = 2 * (RETAINED.0 + slow.map(|partition| partition.log_bytes()).sum::<u64>()) + FIXED;
            let node = log.node();
            let used = self.sim.disk_used(node);
            self.tally.peak = self.tally.peak.max(100 * used / bound);
            if used > bound {
                return Err(format!(
                    "a disk has at most twice what is kept: node {node} exceeds {bound} bytes{}",
                    self.describe()
                ));
            }
        }
        Ok(())
    }

    /// What is on each disk, for a violation.
    fn describe(&self) -> String {
        let mut text = String::new();
        for log in (1..=3).filter_map(|node| self.logs.log(node)) {
            let node = log.node();
            let garbage = log.wal_stats().garbage_bytes;
            text += &format!(
                "\n  node {node}: {} bytes, {garbage} of garbage, {:?}",
                self.sim.disk_used(node),
                log.disk_space()
            );
            for large in log.partitions().iter().filter(|partition| partition.log_bytes() > SEGMENT) {
                text += &format!("; {} has {}, delay {:?}", large.name(), large.log_bytes(), large.retention_delay());
            }
        }
        text
    }

    async fn wait_until(&self, what: &str, is_so: impl Fn() -> bool) -> Result<(), String> {
        let deadline = self.sim.elapsed() + 60 * SECOND;
        while !is_so() {
            if self.sim.elapsed() > deadline {
                return Err(format!("{what}: not within a minute{}", self.describe()));
            }
            self.sim.sleep(STEP / 20).await;
        }
        Ok(())
    }

    async fn dead_member(&mut self, node: NodeId) -> Result<(), String> {
        self.services.power_cut(node);
        self.flood(100).await?;
        self.services.restart(node).await;
        self.services.ready().await;
        Ok(())
    }

    async fn dead_newcomer(&mut self) -> Result<(), String> {
        let node = self.services.join(4).await.map_err(failed)?;
        let replicate = async |logs: &SimCluster, replicas| {
            logs.on(1, async move |log| log.set_replication("clicks", replicas).await)
                .await
                .map_err(failed)?
                .map_err(failed)
        };
        self.wait_until("a newcomer is known", || self.logs.log(1).is_some_and(|log| log.members().len() == 4)).await?;
        replicate(&self.logs, 4).await?;
        let has_replica =
            || self.logs.log(4).is_some_and(|log| log.partitions().iter().any(|found| found.info().topic == "clicks"));
        self.wait_until("a move begins", has_replica).await?;
        self.services.kill(4);
        self.flood(100).await?;
        ensure(self.logs.log(1).is_some_and(|log| log.pending_moves() > 0), "the move waits for the dead newcomer")?;
        replicate(&self.logs, 3).await?;
        self.logs.on(1, async move |log| log.remove_node(node).await).await.map_err(failed)?.map_err(failed)?;
        self.wait_until("the newcomer is removed", || self.logs.log(1).is_some_and(|log| log.members().len() == 3))
            .await
    }

    async fn narrow_links(&mut self) -> Result<(), String> {
        let leader = self.logs.await_leader("clicks", 0).await;
        let slow = leader % 3 + 1;
        let others = [leader, slow % 3 + 1];
        for node in others {
            self.sim.set_link(node, slow, SimLink { bytes_per_second: Some(RECORD), ..SimLink::default() });
        }
        self.flood(150).await?;
        let info = |node| Some(self.logs.log(node)?.partition("clicks", 0).ok()?.info());
        ensure(
            info(slow).map(|info| info.end) < info(leader).map(|info| info.start),
            "the follower is behind the start",
        )?;
        for node in others {
            self.sim.set_link(node, slow, SimLink::default());
            // Packets that were sent stay slow.
            self.sim.reset(node, slow);
        }
        self.wait_until("the follower catches up", || {
            info(slow).map(|info| info.end) == info(leader).map(|info| info.end)
        })
        .await
    }

    async fn backup(&mut self) -> Result<(), String> {
        let before = bill(&self.logs).await?;
        let logs = self.logs.clone();
        let copied = self.logs.clone();
        let working = world::spawn(async move {
            let mut copying = world::spawn(async move { copied.back_up(VAULT).await });
            loop {
                match world::timeout(STEP / 10, &mut copying).await {
                    Ok(copied) => return copied.map_err(failed)?.map_err(failed),
                    Err(_) => drop(bill(&logs).await?),
                }
            }
        });
        self.flood(25).await?;
        working.await.map_err(failed)??;
        let source = RestoreSource::Backup(SimCluster::BACKUP_DIR.into());
        let restored =
            self.services.start_restored(self.logs.restore(VAULT, source, &[]).await.map_err(failed)?.cluster).await;
        let read = restored.logs().on(VAULT, async |log| {
            let cursor = log.partition("orders", 0)?.cursor("biller", Consistency::Linearizable).await?;
            let invoices = log.partition("invoices", 0)?.offsets(Consistency::Linearizable).await?.end;
            Ok::<_, LogError>((cursor.map_or(0, |cursor| cursor.offset), invoices))
        });
        let (cursor, invoices) = read.await.map_err(failed)?.map_err(failed)?;
        restored.kill(VAULT);
        let what = format!(
            "a restored cursor fits its consumer's output: it is {cursor}, was {before}, and {invoices} invoices exist"
        );
        ensure(before < cursor && cursor <= invoices, what)
    }

    async fn quiet(&mut self, restart: Option<NodeId>) -> Result<(), String> {
        const RECORDS: u32 = 20;
        let age = 30 * SECOND;
        let topic = NewTopic { retention: by_age(age), key_index: true, ..NewTopic::new("private", 1) };
        self.logs.create_topic(topic).await.map_err(failed)?;
        let secret = |number: u32| format!("secret-{number:02}");
        let is_on_disk = |node, secret: &str| {
            self.sim.copy_disk(node).files().any(|file| String::from_utf8_lossy(file.content).contains(secret))
        };
        let mut written = Vec::new();
        for number in 0..RECORDS {
            let record = NewRecord::new(secret(number)).with_key(secret(number));
            self.logs.append("private", 0, vec![record]).await.map_err(failed)?;
            written.push(self.sim.elapsed());
            self.sim.sleep(SECOND).await;
        }
        ensure(is_on_disk(1, &secret(0)), "a record is on disk until it expires")?;
        if let Some(node) = restart {
            self.sim.sleep(SECOND * (10 + self.plan.seed % 23) as u32).await;
            self.services.power_cut(node);
            self.services.restart(node).await;
        }
        for number in [0, RECORDS / 2, RECORDS - 1] {
            let deadline = written[number as usize] + age + age / 10 + CHECKPOINT_INTERVAL;
            self.sim.sleep(deadline.saturating_sub(self.sim.elapsed())).await;
            if let Some(node) = (1..=3).find(|node| is_on_disk(*node, &secret(number))) {
                return Err(format!("an expired record leaves the disk: node {node} has record {number}"));
            }
        }
        Ok(())
    }

    async fn commits(&mut self, unlucky: NodeId) -> Result<(), String> {
        let reader = unlucky % 3 + 1;
        let before = self.sim.disk_used(reader);
        let orders = read_orders(&self.logs, reader).await?;

        for round in 0..4 {
            let commit = async |log: Log| {
                for turn in 0..FIXED / 8000 {
                    for topic in ["orders", Till::NAME] {
                        // It may fail if the leader changes.
                        log.commit_cursor(topic, 0, "restless", turn % 2, 0, &"x".repeat(4000 - turn as usize))
                            .await
                            .ok();
                    }
                }
            };
            self.logs.on(reader, commit).await.map_err(failed)?;
            self.sim.sleep(SECOND * (2 * round + self.plan.seed % 5) as u32).await;
            self.services.power_cut(unlucky);
            self.services.restart(unlucky).await;
            self.services.ready().await;
        }
        let cursor = async |log: Log| log.cursor("orders", 0, "restless", Consistency::Linearizable).await;
        ensure(self.logs.on(reader, cursor).await.map_err(failed)?.map_err(failed)?.is_some(), "commits succeed")?;

        // The next episodes size their disks for logs that are compacted.
        let is_compacted = |log: Log| {
            ["orders", Till::NAME].iter().all(|topic| log.partition(topic, 0).is_ok_and(|at| at.log_bytes() < SEGMENT))
        };
        let is_bounded = || {
            (1..=3)
                .all(|node| self.sim.disk_used(node) < before + FIXED && self.logs.log(node).is_some_and(is_compacted))
        };
        self.wait_until("commits take bounded space", is_bounded).await?;
        for node in 1..=3 {
            ensure(read_orders(&self.logs, node).await? == orders, "commits change no record")?;
        }
        Ok(())
    }

    fn has_space(&self, node: NodeId) -> bool {
        self.logs.log(node).is_some_and(|log| log.disk_space().space == Space::Plenty)
    }

    async fn fill_disks(&mut self, nodes: NodeId, is_rest_taken: bool, restarts: bool) -> Result<(), String> {
        self.logs.create_topic(NewTopic::new("bulk", 1)).await.map_err(failed)?;

        // Expired clicks may free a disk that was full. Then it is filled again.
        for _ in 0..2 {
            self.flood_small_disks(nodes, is_rest_taken, restarts).await;
            if (1..=nodes).any(|node| self.is_full(node)) {
                return Ok(());
            }
        }
        Err(format!("a small disk fills up: none has{}", self.describe()))
    }

    async fn flood_small_disks(&mut self, nodes: NodeId, is_rest_taken: bool, restarts: bool) {
        // Room for the flood, and for the free space that appends need.
        let capacity = 2 * RETAINED.0 + FIXED + 2 * SEGMENT;
        (1..=nodes).for_each(|node| self.sim.set_disk_capacity(node, Some(capacity)));
        for step in 0..(capacity / RECORD) as u32 {
            if self.append("bulk", 0, step).await.is_err() {
                self.sim.sleep(STEP).await;
            }
            self.sim.sleep(STEP / 4).await;
        }
        if is_rest_taken {
            (1..=nodes).for_each(|node| self.sim.set_disk_capacity(node, Some(self.sim.disk_used(node))));
        }
        if restarts {
            self.services.power_cut(1);
            self.services.restart(1).await;
        }
        self.sim.sleep(3 * SECOND).await;
    }

    /// Whether a node is short of space, or has no room for the records that it has refused.
    fn is_full(&self, node: NodeId) -> bool {
        let bulk_bytes = |node| Some(self.logs.log(node)?.partition("bulk", 0).ok()?.log_bytes());
        let missed = (1..=3).filter_map(bulk_bytes).max().unwrap_or(0) - bulk_bytes(node).unwrap_or(0);

        !self.has_space(node) || self.logs.log(node).is_some_and(|log| log.disk_space().free < missed)
    }

    async fn free_disks(&self, remedy: Option<Retention>) -> Result<(), String> {
        match remedy {
            Some(retention) => self.retain("bulk", retention).await?,
            None => {
                self.logs.on(1, async |log| log.delete_topic("bulk").await).await.map_err(failed)?.map_err(failed)?
            }
        }
        self.wait_until("deleting frees a full disk", || (1..=3).all(|node| self.has_space(node))).await?;
        self.sim.sleep(5 * SECOND).await;
        (1..=3).for_each(|node| self.sim.set_disk_capacity(node, None));
        Ok(())
    }

    /// Checks that all nodes have the right state after a power cut, with the bases that they have computed.
    async fn check_services(&self) -> Result<(), String> {
        (1..=3).for_each(|node| self.services.power_cut(node));
        for node in 1..=3 {
            self.services.restart(node).await;
        }
        self.services.ready().await;
        self.services.rest().await;
        for node in 1..=3 {
            let found = self.services.aggregates::<Ledger>(node).await.get("ann").map(|summary| summary.paid);
            ensure(
                found == Some(self.paid),
                format!("a service keeps its state: node {node} has {found:?} of {}", self.paid),
            )?;
        }
        Ok(())
    }
}

async fn read_orders(logs: &SimCluster, node: NodeId) -> Result<Vec<Record>, String> {
    let read =
        async |log: Log| log.partition("orders", 0)?.read(0, u64::MAX, u32::MAX, Consistency::Linearizable).await;
    Ok(logs.on(node, read).await.map_err(failed)?.map_err(failed)?.records)
}

/// One step of a consumer of orders: it writes an invoice, and then commits. Returns the offset of its cursor.
async fn bill(logs: &SimCluster) -> Result<Offset, String> {
    logs.append("orders", 0, vec![NewRecord::new("order")]).await.map_err(failed)?;
    let offset = logs.append("invoices", 0, vec![NewRecord::new("invoice")]).await.map_err(failed)?.first_offset + 1;
    let leader = logs.await_leader("orders", 0).await;
    // It may fail if the leader changes. The next one makes up for it.
    drop(logs.on(leader, async move |log| log.partition("orders", 0)?.commit_cursor("biller", offset, 0).await).await);
    Ok(offset)
}
