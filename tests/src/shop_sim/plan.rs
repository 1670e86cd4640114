//! The faults of a run and the changes of its cluster, as a function of the seed.
use super::Load;
use crate::driver::SeededRng;
use corduroy_log::NodeId;
use std::{fmt, time::Duration};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The leader's process is killed and restarted.
    Kill,
    /// The leader's process is killed during a write, while batches are in flight.
    KillAtWrite,
    /// The leader's machine loses its power during a write.
    PowerCut,
    /// All machines lose their power at once.
    PowerCutOfAll,
    /// The leader is cut off from the other nodes.
    Cut,
    /// The leader receives from the other nodes, but cannot send to them.
    Mute,
    /// The leader's process is suspended.
    Pause,
    /// The leader's wall clock is wrong, also after a restart.
    WrongClock,
    /// The leader's wall clock jumps back and forth.
    JumpingClock,
    /// The leader's clocks run too fast or too slow.
    Drift,
    /// The leader's disk is slow.
    SlowDisk,
    /// Old command batches are proposed again, as by a leader that does not know that it was deposed.
    StaleBatches,
    /// A follower loses its power, and with it uncommitted entries of a leader that is cut off from the third node.
    Unsynced,
    /// All nodes are disconnected for a while, and have slow disks afterwards. A leader may then continue in the same
    /// term, with batches in its log whose outcome it has reported as unknown.
    QuorumLoss,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [FaultKind; 14] = [
        FaultKind::Kill,
        FaultKind::KillAtWrite,
        FaultKind::PowerCut,
        FaultKind::PowerCutOfAll,
        FaultKind::Cut,
        FaultKind::Mute,
        FaultKind::Pause,
        FaultKind::WrongClock,
        FaultKind::JumpingClock,
        FaultKind::Drift,
        FaultKind::SlowDisk,
        FaultKind::StaleBatches,
        FaultKind::Unsynced,
        FaultKind::QuorumLoss,
    ];
}

/// A planned fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Pause after the end of the preceding fault.
    pub after: Duration,
    /// Kind of fault.
    pub kind: FaultKind,
    /// Affects the leader of this partition: topic and partition number.
    pub leads: (&'static str, u32),
    /// Duration.
    pub lasts: Duration,
    /// Random parameter of the kind, such as the error of a clock or the number of a write.
    pub detail: u64,
}

/// A change of the cluster, which makes partitions move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterChange {
    /// A new node joins.
    Join,
    /// A node is removed.
    Remove(NodeId),
    /// The partitions of a topic get this number of replicas.
    Replicate(&'static str, u32),
}

impl ClusterChange {
    /// Draws the changes of a seed. Only every second seed has some, because partitions move one after the other, and
    /// the run has to wait for them.
    fn draw(seed: u64, topics: &[(&'static str, u64)]) -> Vec<Self> {
        let mut draw = SeededRng::named(seed, "cluster changes");
        match seed % 4 {
            1 => vec![ClusterChange::Join, ClusterChange::Remove(draw.within(1..=3))],
            2 => {
                let (topic, _) = draw.pick(topics);
                vec![ClusterChange::Replicate(topic, draw.within(1..=2) as u32), ClusterChange::Replicate(topic, 3)]
            }
            _ => Vec::new(),
        }
    }
}

/// What happens in a run, beside the work of the clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The seed of the plan, and of the simulated world.
    pub seed: u64,
    /// Faults, one after the other.
    pub faults: Vec<Fault>,
    /// Changes of the cluster, one after the other, while there are faults.
    pub changes: Vec<ClusterChange>,
    /// Whether the topics of services have a small retention.
    pub has_retention: bool,
}

impl Plan {
    /// Draws the plan of a seed. Half of the seeds have faults of many kinds. The others have few kinds, each several
    /// times, because some defects appear only when a fault repeats.
    pub fn draw(seed: u64, loads: &[Load]) -> Self {
        let mut draw = SeededRng::named(seed, "shop");
        let share = draw.pick(&[15, 60]);
        let mut kinds: Vec<FaultKind> = FaultKind::ALL.into_iter().filter(|_| draw.percent(share)).collect();
        if kinds.is_empty() {
            kinds = FaultKind::ALL.into();
        }
        let topics: Vec<_> = loads.iter().flat_map(|load| load.topics()).copied().collect();
        let fault = |draw: &mut SeededRng| {
            let (after, kind, (topic, partitions)) = (draw.millis(200..=700), draw.pick(&kinds), draw.pick(&topics));
            let leads = (topic, draw.below(partitions) as u32);
            Fault { after, kind, leads, lasts: draw.millis(500..=2000), detail: draw.below(1 << 20) }
        };
        let many = draw.within(4..=7);
        let faults = (0..many).map(|_| fault(&mut draw)).collect();
        Plan { seed, faults, changes: ClusterChange::draw(seed, &topics), has_retention: seed.is_multiple_of(3) }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Fault { after, kind, leads: (topic, partition), lasts, detail } in &self.faults {
            writeln!(f, "  {after:?} later: {kind:?} of the leader of {topic}/{partition}, for {lasts:?} ({detail})")?;
        }
        if self.has_retention {
            writeln!(f, "  old events are deleted")?;
        }
        self.changes.iter().try_for_each(|change| writeln!(f, "  meanwhile: {change:?}"))
    }
}
