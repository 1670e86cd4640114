//! The faults of a run and the changes of its cluster, as a function of the seed.
use super::Load;
use crate::driver::SeededRng;
use corduroy_log::NodeId;
use corduroy_runtime::testing::faults::{Fault, FaultKind};
use std::{fmt, time::Duration};

/// A fault, and when it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    /// Pause after the end of the preceding fault.
    pub after: Duration,
    /// The fault.
    pub fault: Fault,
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
    pub faults: Vec<PlannedFault>,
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
            let after = draw.millis(200..=700);
            let kind = draw.pick(&kinds);
            let (topic, partitions) = draw.pick(&topics);
            let partition = draw.below(partitions) as u32;
            let lasts = draw.millis(500..=2000);
            PlannedFault { after, fault: Fault { kind, topic, partition, lasts, detail: draw.below(Fault::DETAILS) } }
        };
        let many = draw.within(4..=7);
        let faults = (0..many).map(|_| fault(&mut draw)).collect();
        Plan { seed, faults, changes: ClusterChange::draw(seed, &topics), has_retention: seed.is_multiple_of(3) }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for PlannedFault { after, fault: Fault { kind, topic, partition, lasts, detail } } in &self.faults {
            writeln!(f, "  {after:?} later: {kind:?} of the leader of {topic}/{partition}, for {lasts:?} ({detail})")?;
        }
        if self.has_retention {
            writeln!(f, "  old events are deleted")?;
        }
        self.changes.iter().try_for_each(|change| writeln!(f, "  meanwhile: {change:?}"))
    }
}
