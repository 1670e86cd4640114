//! The settings of a run, drawn from the seed: sizes, times, and the kinds of faults and operations.
use super::kind::FaultKind;
use crate::driver::{Bug, SeededRng};
use corduroy_log::{Config, Limits, Timing, testing::SimConfig};
use std::{fmt, ops::RangeInclusive, time::Duration};

/// Members of a cluster, at most.
pub(super) const MAX_NODES: u64 = 64;
/// Voters of `_cluster/0`, at most.
pub(super) const MAX_VOTERS: u64 = 5;

/// Sizes and times of a run, and what may happen in it.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The seed.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of partitions of the main topic.
    pub partitions: u32,
    /// Number of replicas of each partition.
    pub replication: u32,
    /// Limits of the log.
    pub limits: Limits,
    /// Timing of the log.
    pub timing: Timing,
    /// Timing of the simulated world.
    pub world: SimConfig,
    /// Number of clients that append and read.
    pub clients: u32,
    /// Mean pause between two operations of a client.
    pub pause: Duration,
    /// Kinds of faults that may occur.
    pub kinds: Vec<FaultKind>,
    /// Percentage of reads among the operations.
    pub reads: u64,
    /// Percentage of conditional appends among the appends.
    pub conditional: u64,
    /// Percentage of appends with sequence numbers among the unconditional appends.
    pub numbered: u64,
    /// Percentage of cursor operations.
    pub cursors: u64,
    /// Number of subscriptions.
    pub subscriptions: u64,
    /// Number of topics created during the run. Some of them are deleted.
    pub topics: u64,
    /// Number of machines that can join during the run. 0 in most runs, in which the members do not change.
    pub spares: u64,
    /// Whether the main topic has a key index, and its records have keys.
    pub key_index: bool,
    /// Whether there is another topic, with a small retention.
    pub has_retention: bool,
    /// A planted bug of the simulated disks. Never drawn from the seed.
    pub bug: Option<Bug>,
}

fn micros(range: RangeInclusive<u64>) -> RangeInclusive<Duration> {
    Duration::from_micros(*range.start())..=Duration::from_micros(*range.end())
}

impl Settings {
    /// Draws the settings of a seed. `nodes` replaces the drawn number of nodes.
    pub fn draw(seed: u64, nodes: Option<u64>) -> Self {
        let mut draw = SeededRng::named(seed, "settings");
        let nodes = nodes.unwrap_or(draw.pick(&[1, 3, 3, 3, 3, 3, 3, 5, 5, 5]));
        let partitions = draw.pick(if nodes < 5 { &[1, 1, 2, 3, 4, 6, 8, 16][..] } else { &[1, 2, 3, 4, 6, 8] });
        let replication = if nodes >= 5 && draw.percent(40) { 3 } else { nodes.min(5) as u32 };
        let limits = limits(&mut draw);
        // With a short time, even the partitions under load are often quiet.
        let quiet_after = Duration::from_millis(SeededRng::named(seed, "quiet").pick(&[0, 100, 3000]));
        let timing = Timing { quiet_after, ..timing(&mut draw) };
        let world = world(&mut draw);
        let allowed: Vec<FaultKind> = FaultKind::ALL.into_iter().filter(|kind| kind.least_nodes() <= nodes).collect();
        // `Ring` needs five nodes, so it is more frequent in these clusters.
        let share = |kind| if kind == FaultKind::Ring { 60 } else { 30 };
        let mut kinds: Vec<FaultKind> = allowed.iter().copied().filter(|kind| draw.percent(share(*kind))).collect();
        if kinds.is_empty() {
            kinds.push(draw.pick(&allowed));
        }
        let mut settings = Settings {
            seed,
            nodes,
            partitions,
            replication,
            limits,
            timing,
            world,
            clients: draw.within(2..=8) as u32,
            pause: Duration::from_millis(draw.pick(&[40, 60, 100, 200])),
            kinds,
            reads: draw.pick(&[0, 20, 50]),
            conditional: draw.pick(&[0, 10, 40]),
            numbered: draw.pick(&[0, 50, 100]),
            cursors: draw.pick(&[0, 5, 20]),
            key_index: draw.percent(50),
            subscriptions: draw.pick(&[0, 2, 6]),
            topics: draw.pick(&[0, 0, 1, 4]),
            spares: 0,
            has_retention: false,
            bug: None,
        };
        settings.draw_spares();
        settings.draw_retention();
        settings
    }

    /// Lets the members change in some of the runs in which there is time to move all replicas, several times.
    fn draw_spares(&mut self) {
        let mut draw = SeededRng::named(self.seed, "members");
        if self.nodes < 3 || self.partitions > 4 || self.topics > 1 || !draw.percent(40) {
            return;
        }
        self.spares = draw.within(1..=3).min(MAX_NODES - self.nodes);
        // A damaged node would never be complete again.
        self.kinds.retain(|kind| !kind.is_damage());
        if self.kinds.is_empty() {
            self.kinds.push(FaultKind::Kill);
        }
    }

    /// Adds a topic with a retention to some of the runs whose segments are small enough to be deleted.
    fn draw_retention(&mut self) {
        let is_possible = self.limits.segment_bytes <= 64 << 10 && self.partitions <= 4;
        // A damaged node would never have all records.
        let has_damage = self.kinds.iter().any(|kind| kind.is_damage());
        // Packets that were sent over a narrow link stay slow after it is healed. The topic would queue a minute of them.
        let is_narrow = self.kinds.contains(&FaultKind::NarrowLinks);
        let is_drawn = SeededRng::named(self.seed, "retention").percent(70);
        self.has_retention = is_possible && !has_damage && !is_narrow && is_drawn;
    }

    /// Number of machines, with the spare ones.
    pub(super) fn machines(&self) -> u64 {
        self.nodes + self.spares
    }

    /// Whether some of the first nodes do not vote in `_cluster/0`.
    pub(super) fn has_learners(&self) -> bool {
        self.nodes > MAX_VOTERS
    }

    /// Applies the settings to the configuration of a node.
    pub(super) fn apply(&self, config: &mut Config) {
        if self.has_learners() {
            config.zone = format!("zone-{}", config.node % 3);
        }
        config.limits = self.limits.clone();
        config.timing = Timing { scrub_interval: Duration::from_secs(30), ..self.timing.clone() };
    }
}

fn limits(draw: &mut SeededRng) -> Limits {
    let segment_bytes = (4 << 10) << draw.below(9);
    let batch_bytes = (segment_bytes / 2).min(64 << 10);
    Limits {
        record_bytes: batch_bytes / 2,
        batch_bytes,
        in_flight_bytes: draw.pick(&[8 << 10, 64 << 10, 16 << 20]),
        segment_bytes,
        commit_bytes: draw.pick(&[4 << 10, 64 << 10, 4 << 20]),
        hot_tail_bytes: draw.pick(&[1 << 10, 4 << 10, 64 << 10, 16 << 20]),
        checkpoint_bytes: draw.pick(&[4 << 10, 64 << 10, 256 << 20]),
        reserve_bytes: draw.pick(&[0, 64 << 10]),
        ..Limits::default()
    }
}

fn timing(draw: &mut SeededRng) -> Timing {
    let (heartbeat, min, max) = draw.pick(&[(50, 150, 300), (100, 250, 350), (100, 500, 1000)]);
    Timing {
        heartbeat: Duration::from_millis(heartbeat),
        election_min: Duration::from_millis(min),
        election_max: Duration::from_millis(max),
        append_timeout: Duration::from_millis(draw.pick(&[500, 2000, 5000])),
        read_timeout: Duration::from_millis(draw.pick(&[500, 2000])),
        checkpoint_interval: Duration::from_secs(draw.pick(&[1, 10, 600])),
        ..Timing::default()
    }
}

fn world(draw: &mut SeededRng) -> SimConfig {
    SimConfig {
        sync_delay: draw.pick(&[(50, 500), (200, 5_000), (1_000, 15_000)]).into_range(),
        latency: draw.pick(&[(50, 500), (50, 5_000), (1_000, 10_000)]).into_range(),
        connect_timeout: Duration::from_millis(draw.pick(&[200, 1000])),
        keepalive: Duration::from_millis(draw.pick(&[300, 1000, 5000])),
    }
}

trait IntoRange {
    fn into_range(self) -> RangeInclusive<Duration>;
}

impl IntoRange for (u64, u64) {
    fn into_range(self) -> RangeInclusive<Duration> {
        micros(self.0..=self.1)
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Limits { segment_bytes, batch_bytes, in_flight_bytes, commit_bytes, hot_tail_bytes, .. } = &self.limits;
        let Limits { checkpoint_bytes, reserve_bytes, .. } = &self.limits;
        let Timing { heartbeat, election_min, election_max, append_timeout, read_timeout, .. } = &self.timing;
        let Timing { checkpoint_interval, quiet_after, .. } = self.timing;
        writeln!(
            f,
            "  {} nodes, {} partitions of {} replicas, {} clients with pauses of {:?}, {} % reads, {} % of appends conditional, {} % of others numbered, {} % cursors, key index {}, {} subscriptions, {} more topics, {} spare machines, retention {}",
            self.nodes,
            self.partitions,
            self.replication,
            self.clients,
            self.pause,
            self.reads,
            self.conditional,
            self.numbered,
            self.cursors,
            self.key_index,
            self.subscriptions,
            self.topics,
            self.spares,
            self.has_retention
        )?;
        writeln!(
            f,
            "  bytes: segment {segment_bytes}, batch {batch_bytes}, in flight {in_flight_bytes}, commit {commit_bytes}, hot tail {hot_tail_bytes}, checkpoint {checkpoint_bytes}, reserve {reserve_bytes}"
        )?;
        writeln!(
            f,
            "  heartbeat {heartbeat:?}, election {election_min:?} to {election_max:?}, append timeout {append_timeout:?}, read timeout {read_timeout:?}, checkpoint every {checkpoint_interval:?}, quiet after {quiet_after:?}"
        )?;
        writeln!(
            f,
            "  sync {:?}, latency {:?}, connect timeout {:?}, keepalive {:?}",
            self.world.sync_delay, self.world.latency, self.world.connect_timeout, self.world.keepalive
        )?;
        write!(f, "  kinds of faults: {:?}", self.kinds)
    }
}
