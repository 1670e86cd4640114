//! Measures the effects of a fault: counters of the simulated world before and after it.
use super::{kind::FaultKind, plan::Fault, run::Run};
use corduroy_log::{
    NodeId, Role,
    testing::{LinkStats, NodeStats},
};
use std::time::Duration;

/// The nodes and links that a fault affects.
pub(super) struct FaultTargets {
    pub(super) nodes: Vec<NodeId>,
    /// Links, one for each direction.
    pub(super) links: Vec<(NodeId, NodeId)>,
}

impl FaultTargets {
    /// Returns the targets of a fault that affects these nodes.
    pub(super) fn of(run: &Run, fault: &Fault, nodes: &[NodeId]) -> Self {
        let all = run.machines();
        let node = nodes[0];
        let others: Vec<NodeId> = all.iter().copied().filter(|other| *other != node).collect();
        let links = match fault.kind {
            FaultKind::OneWay => vec![(node, fault.detail)],
            FaultKind::Cut | FaultKind::Flap | FaultKind::HalfOpen => both_ways([(node, fault.detail)]),
            FaultKind::Ring => {
                let pairs = (0..all.len()).flat_map(|a| (a + 1..all.len()).map(move |b| (a, b)));
                let distant = pairs.filter(|(a, b)| b - a != 1 && b - a != all.len() - 1);
                both_ways(distant.map(|(a, b)| (all[a], all[b])))
            }
            FaultKind::Bridge => {
                // The victim reaches both halves, but the halves do not reach each other.
                let (left, right) = others.split_at(others.len() / 2);
                both_ways(left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))))
            }
            kind if kind.affects_links() => both_ways(others.iter().map(|other| (node, *other))),
            _ => Vec::new(),
        };
        FaultTargets { nodes: nodes.to_vec(), links }
    }

    /// Counts the effects of this kind of fault on the targets since the start of the run.
    pub(super) fn effects(&self, run: &Run, kind: FaultKind) -> u64 {
        use FaultKind::*;
        let nodes = |count: fn(NodeStats) -> u64| -> u64 {
            self.nodes.iter().map(|node| count(run.sim().node_stats(*node))).sum()
        };
        let links = |count: fn(LinkStats) -> u64| -> u64 {
            self.links.iter().map(|(from, to)| count(run.sim().link_stats(*from, *to))).sum()
        };
        match kind {
            Kill | PowerCut | PowerCutAll => nodes(|node| node.deaths),
            PowerCutAtOperation | CutInRecovery => nodes(|node| node.deaths_at_operations),
            Pause => nodes(|node| node.held_back),
            SlowDisk => nodes(|node| node.slow_syncs),
            // A disk call failed and the node halted.
            FailSync | FailWrite | ReadOnly => nodes(|node| node.failed_calls.min(node.halts)),
            DiskFull => {
                nodes(|node| node.failed_calls) + self.nodes.iter().map(|node| run.state().full(*node)).sum::<u64>()
            }
            ClockJump => nodes(|node| node.wrong_clock_reads),
            Drift => nodes(|node| node.drifted_clock_reads),
            Damage | DamageInUse => nodes(|node| node.corrupted_files),
            OneWay | Cut | Isolate | Ring | Bridge | Flap => links(|link| link.held + link.unanswered),
            SlowLinks => links(|link| link.slowed),
            LossyLinks => links(|link| link.resent),
            LateRequests => links(|link| link.late),
            NarrowLinks => links(|link| link.throttled),
            Resets => links(|link| link.reset),
            HalfOpen | HeldEntries => links(|link| link.dropped),
        }
    }

    /// Whether the fault can be expected to have an effect: all nodes run, no other fault affects them or the links,
    /// and a leader sends to a follower over the links. Followers do not send to each other.
    pub(super) fn can_take_effect(&self, run: &Run) -> bool {
        let ends = self.links.iter().flat_map(|(from, to)| [*from, *to]);
        let nodes: Vec<NodeId> = if self.links.is_empty() { self.nodes.clone() } else { ends.collect() };
        let alive = {
            let state = run.state();
            let well = |node: &NodeId| self.links.is_empty() || !state.busy.contains(node);
            !self.links.iter().any(|link| state.links.contains(link))
                && nodes.iter().all(|node| run.cluster.log(*node).is_some() && well(node))
        };
        alive && (self.links.is_empty() || self.links.iter().any(|(from, to)| leads_over(run, *from, *to)))
    }
}

/// Whether a node leads a partition that another node follows, and reaches that node without a detour.
fn leads_over(run: &Run, leader: NodeId, follower: NodeId) -> bool {
    let follower = run.state().members.get(&follower).copied();
    let (Some(log), Some(follower)) = (run.cluster.log(leader), follower) else { return false };

    let mut partitions = log.partitions().into_iter().map(|partition| partition.info());
    let is_followed = partitions.any(|info| info.role == Role::Leader && info.replicas.contains(&follower));
    is_followed && !log.detours().contains_key(&follower)
}

/// Whether a fault of this kind and duration must have an effect if [`FaultTargets::can_take_effect`]: heartbeats use
/// the links, and clients keep every disk busy. Kinds that need luck, or a leader, must have an effect only in some of
/// many seeds.
pub(super) fn must_take_effect(kind: FaultKind, lasts: Duration) -> bool {
    use FaultKind::*;
    let long = lasts >= Duration::from_secs(1);
    match kind {
        Kill | PowerCut | PowerCutAll | CutInRecovery | FailSync | FailWrite | ReadOnly | Resets | Damage
        | DamageInUse => true,
        Pause | Drift | SlowDisk | SlowLinks | NarrowLinks => long,
        OneWay | Cut | Isolate | Ring | Bridge => long,
        Flap | HalfOpen | HeldEntries | PowerCutAtOperation | ClockJump => false,
        LossyLinks | LateRequests | DiskFull => false,
    }
}

fn both_ways(pairs: impl IntoIterator<Item = (NodeId, NodeId)>) -> Vec<(NodeId, NodeId)> {
    pairs.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]).collect()
}
