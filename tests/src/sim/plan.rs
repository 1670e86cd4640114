//! The plan of a run: a list of faults and operations, from which the shrinker can remove some.
use super::{
    changes::{MemberChange, changes},
    kind::FaultKind,
    producers::KEYS,
    settings::{MAX_VOTERS, Settings},
};
use crate::driver::SeededRng;
use corduroy_log::NodeId;
use std::{fmt, time::Duration};

/// Duration of the safety phase, in which faults may occur.
pub const SAFETY: Duration = Duration::from_secs(40);
/// Time without faults at the start, in which the cluster must work.
const QUIET: Duration = Duration::from_secs(3);
/// Longest duration of a fault.
const LONGEST_MILLIS: u64 = 8_000;

/// Faults and operations, and the state of the nodes in the liveness phase. Times count from the moment when the
/// cluster was ready.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Faults, sorted by time.
    pub faults: Vec<Fault>,
    /// Operations, sorted by time. A client runs its operations one after the other.
    pub operations: Vec<Operation>,
    /// Changes of the members, sorted by time. There are none in most runs.
    pub changes: Vec<MemberChange>,
    /// Nodes that must make progress after the faults. They have a majority of the replicas of every partition. If the
    /// members change, all of them must make progress.
    pub core: Vec<NodeId>,
    /// State of the other nodes in the liveness phase.
    pub outside: NonCoreState,
}

/// State of the nodes outside of the core during the liveness phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NonCoreState {
    /// They work.
    Healed,
    /// They are down.
    Dead,
    /// They run, but are cut off.
    CutOff,
    /// Their processes are suspended.
    Paused,
}

/// A planned fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Number in the original plan. It does not change when the plan shrinks.
    pub number: usize,
    /// Start time.
    pub at: Duration,
    /// Duration. A node that was killed is restarted after it.
    pub lasts: Duration,
    /// Kind of fault.
    pub kind: FaultKind,
    /// The affected node.
    pub victim: Victim,
    /// Parameter of the kind: second node of a link, number of a disk operation, milliseconds, bytes or percent.
    pub detail: u64,
}

/// The node that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// A fixed node.
    Node(NodeId),
    /// The node that leads this partition when the fault starts.
    LeaderOf(u32),
}

/// A planned operation of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Number in the original plan. It does not change when the plan shrinks.
    pub number: usize,
    /// Earliest start time.
    pub at: Duration,
    /// Number of the client.
    pub client: u32,
    /// Kind of operation.
    pub kind: OperationKind,
}

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    /// Append records.
    Append {
        /// Partition.
        partition: u32,
        /// Number of records.
        records: u32,
        /// Size of each record, in bytes.
        bytes: u32,
    },
    /// Append a record on the condition that the partition ends where the client expects.
    AppendIf {
        /// Partition.
        partition: u32,
    },
    /// Append a record on the condition that the last record of its key is where the client expects.
    AppendIfKey {
        /// Partition.
        partition: u32,
        /// Number of the key.
        key: u64,
    },
    /// Append with a producer id and sequence numbers, and retry until there is an answer.
    Produce {
        /// Partition.
        partition: u32,
        /// Number of records.
        records: u32,
        /// Size of each record, in bytes.
        bytes: u32,
        /// Whether each attempt is sent to two nodes at once.
        twice: bool,
    },
    /// Commit or fetch the client's cursor.
    Cursor {
        /// Partition.
        partition: u32,
        /// Node to fetch from.
        node: NodeId,
        /// Whether to commit instead of fetching.
        commits: bool,
    },
    /// Read with session consistency.
    ReadSession {
        /// Partition.
        partition: u32,
        /// Node to read from.
        node: NodeId,
    },
    /// Read from a node.
    Read {
        /// Partition.
        partition: u32,
        /// Node to read from.
        node: NodeId,
        /// Whether the read is linearizable or stale.
        linearizable: bool,
        /// Start this many records before the end that the client knows.
        back: u64,
    },
    /// Subscribe to a partition from its start, for some time.
    Subscribe {
        /// Partition.
        partition: u32,
        /// Duration in milliseconds.
        millis: u64,
    },
    /// Create a topic and append to it.
    CreateTopic {
        /// Number of partitions.
        partitions: u32,
    },
    /// Create a topic, append to it and delete it.
    DeleteTopic,
}

impl Plan {
    /// Draws the plan for these settings.
    pub fn draw(settings: &Settings) -> Self {
        let seed = settings.seed;
        let outside = SeededRng::named(seed, "outside").pick(&[
            NonCoreState::Healed,
            NonCoreState::Dead,
            NonCoreState::CutOff,
            NonCoreState::Paused,
        ]);
        // The replicas may be anywhere when the members change.
        let outside = if settings.spares > 0 { NonCoreState::Healed } else { outside };
        let faults = faults(settings);
        let core = core(settings, &faults);
        Plan { faults, operations: operations(settings), changes: changes(settings), core, outside }
    }
}

fn core(settings: &Settings, faults: &[Fault]) -> Vec<NodeId> {
    let mut draw = SeededRng::named(settings.seed, "core");
    // If there are fewer replicas than nodes, a majority of the nodes may have only a minority of a partition's
    // replicas.
    let whole = u64::from(settings.replication) == settings.nodes;
    let leave = if whole { (settings.nodes - 1) / 2 } else { 1 };
    let mut core: Vec<NodeId> = (1..=settings.nodes).collect();
    // A damaged node need not work again.
    if faults.iter().any(|fault| fault.kind.is_damage()) {
        core.retain(|node| *node != damaged_node(settings));
    }
    while core.len() as u64 > settings.nodes - leave {
        core.remove(draw.below(core.len() as u64) as usize);
    }
    core
}

/// The node whose disk is damaged, if the plan has such faults.
fn damaged_node(settings: &Settings) -> NodeId {
    SeededRng::named(settings.seed, "rot").within(1..=settings.nodes)
}

fn faults(settings: &Settings) -> Vec<Fault> {
    let mut draw = SeededRng::named(settings.seed, "faults");
    let count = draw.within(3..=14);
    let safety = SAFETY.as_millis() as u64;
    let mut faults: Vec<Fault> = (0..count)
        .map(|_| {
            let kind = draw.pick(&settings.kinds);
            let lasts = draw.scaled_millis(100..=LONGEST_MILLIS);
            let at = draw.millis(QUIET.as_millis() as u64..=safety - LONGEST_MILLIS);
            let victim = match draw.percent(50) {
                _ if kind.is_damage() => Victim::Node(damaged_node(settings)),
                true => Victim::LeaderOf(draw.below(u64::from(settings.partitions)) as u32),
                false => Victim::Node(draw.within(1..=settings.machines())),
            };
            let detail = match kind {
                FaultKind::OneWay | FaultKind::Cut | FaultKind::Flap | FaultKind::HalfOpen => {
                    draw.within(1..=settings.machines())
                }
                FaultKind::PowerCutAtOperation => draw.within(1..=60),
                FaultKind::CutInRecovery => draw.within(1..=12),
                FaultKind::SlowDisk => draw.pick(&[50, 500, 3_000, 15_000]),
                // Up to 30 days in either direction.
                FaultKind::ClockJump => draw.below(60 * 86_400_000),
                FaultKind::Drift => draw.pick(&[500, 900, 1100, 2000]),
                FaultKind::SlowLinks => draw.pick(&[20, 100, 400]),
                FaultKind::LossyLinks => draw.pick(&[1, 10, 30]),
                FaultKind::LateRequests => draw.pick(&[10, 100]),
                FaultKind::NarrowLinks => draw.pick(&[8_000, 100_000]),
                FaultKind::DiskFull => draw.below(3) * 8192,
                FaultKind::Damage | FaultKind::DamageInUse => draw.below(u64::MAX),
                _ => 0,
            };
            Fault { number: 0, at, lasts, kind, victim, detail }
        })
        .collect();
    if settings.has_learners() {
        // The other faults are too short for a voter of the map to be replaced.
        let victim = Victim::Node(draw.within(1..=MAX_VOTERS));
        let lasts = Duration::from_millis(2 * LONGEST_MILLIS);
        faults.push(Fault {
            number: 0,
            at: QUIET + draw.millis(0..=LONGEST_MILLIS),
            lasts,
            kind: FaultKind::Kill,
            victim,
            detail: 0,
        });
    }
    faults.sort_by_key(|fault| fault.at);
    for (number, fault) in faults.iter_mut().enumerate() {
        fault.number = number;
    }
    faults
}

fn operations(settings: &Settings) -> Vec<Operation> {
    let mut draw = SeededRng::named(settings.seed, "operations");
    let mut operations = Vec::new();
    let machines = settings.machines();
    let pause = settings.pause.as_millis() as u64;
    let largest = (settings.limits.record_bytes / 2).min(2_000);
    for client in 0..settings.clients {
        let mut at = draw.millis(0..=pause);
        while at < SAFETY {
            let partition = draw.below(u64::from(settings.partitions)) as u32;
            let kind = if draw.percent(settings.cursors) {
                OperationKind::Cursor { partition, node: draw.within(1..=machines), commits: draw.percent(60) }
            } else if draw.percent(settings.reads) && draw.percent(30) {
                OperationKind::ReadSession { partition, node: draw.within(1..=machines) }
            } else if draw.percent(settings.reads) {
                OperationKind::Read {
                    partition,
                    node: draw.within(1..=machines),
                    linearizable: draw.percent(60),
                    back: draw.pick(&[0, 1, 10, 100]),
                }
            } else if draw.percent(settings.conditional) {
                match settings.key_index && draw.percent(50) {
                    true => OperationKind::AppendIfKey { partition, key: draw.below(KEYS) },
                    false => OperationKind::AppendIf { partition },
                }
            } else {
                let records = draw.pick(&[1, 1, 1, 1, 2, 5]);
                let bytes = draw.within(16..=largest.max(16) / records) as u32;
                match draw.percent(settings.numbered) {
                    true => {
                        OperationKind::Produce { partition, records: records as u32, bytes, twice: draw.percent(20) }
                    }
                    false => OperationKind::Append { partition, records: records as u32, bytes },
                }
            };
            operations.push(Operation { number: 0, at, client, kind });
            at += draw.millis(pause / 2..=pause * 3 / 2);
        }
    }
    // These operations take long, so each has a client of its own.
    let mut client = settings.clients;
    for _ in 0..settings.subscriptions {
        let at = draw.millis(0..=SAFETY.as_millis() as u64 / 2);
        let partition = draw.below(u64::from(settings.partitions)) as u32;
        let kind = OperationKind::Subscribe { partition, millis: draw.within(5_000..=30_000) };
        operations.push(Operation { number: 0, at, client, kind });
        client += 1;
    }
    for _ in 0..settings.topics {
        let at = draw.millis(0..=SAFETY.as_millis() as u64 - 5_000);
        let kind = match draw.percent(50) {
            true => OperationKind::CreateTopic { partitions: draw.within(1..=2) as u32 },
            false => OperationKind::DeleteTopic,
        };
        operations.push(Operation { number: 0, at, client, kind });
        client += 1;
    }
    operations.sort_by_key(|operation| (operation.at, operation.client));
    for (number, operation) in operations.iter_mut().enumerate() {
        operation.number = number;
    }
    operations
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at.as_secs_f64();
        let lasts = self.lasts.as_secs_f64();
        write!(f, "fault {}: {:?} of ", self.number, self.kind)?;
        match self.victim {
            Victim::Node(node) => write!(f, "node {node}")?,
            Victim::LeaderOf(partition) => write!(f, "the leader of partition {partition}")?,
        }
        write!(f, " at {at:.3} s for {lasts:.3} s ({})", self.detail)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for fault in &self.faults {
            writeln!(f, "  {fault}")?;
        }
        for change in &self.changes {
            writeln!(f, "  {change}")?;
        }
        write!(f, "  {} operations; core {:?}, other nodes {:?}", self.operations.len(), self.core, self.outside)
    }
}
