//! Chooses the node that should lead a partition. Pure functions; [`super::balance`] acts on them.
//!
//! The placement lists the replicas of a partition in order: the preferred leader, then its successors. Balancing moves
//! leadership only towards the front of that list, to a replica that is alive, caught up and has been healthy for a
//! while. So leadership cannot bounce, even if the nodes disagree about each other's health. The placement spreads
//! every position of the list over the nodes, so leadership is spread over the nodes that are alive.
use crate::id::NodeId;
use std::time::Duration;

/// How many entries a replica may lag behind and still get leadership: about what is in flight.
const MAX_LAG: u64 = 64;
/// How long a node must have been healthy before it gets leadership back. Doubles each time it fails early.
const MIN_STABLE: Duration = Duration::from_secs(5);
const MAX_STABLE: Duration = Duration::from_secs(600);
/// If a node stays healthy for this many times its required period, that period is reset to `MIN_STABLE`.
const RESET_FACTOR: u32 = 8;

/// A replica that could lead, as the current leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub node: NodeId,
    /// The node answers, takes entries, and is not about to stop.
    pub available: bool,
    /// Its disk and clock are fine.
    pub healthy: bool,
    /// The node has been healthy for long enough.
    pub stable: bool,
    /// Index of the last entry that it is known to have.
    pub matched: u64,
}

impl Candidate {
    fn is_caught_up(&self, last: u64) -> bool {
        is_caught_up(self.matched, last)
    }
}

/// Whether a replica with all entries up to the index `matched` has almost all up to `last`.
pub(super) fn is_caught_up(matched: u64, last: u64) -> bool {
    last.saturating_sub(matched) <= MAX_LAG
}

/// The node that should lead instead of `me`. `order` is the placement order, `last` the index of the leader's last
/// entry. A leader that is not in the order is left alone: it is about to lose its replica, and then [`super::mover`]
/// chooses the next one.
pub(super) fn preferred_leader(me: NodeId, order: &[NodeId], candidates: &[Candidate], last: u64) -> Option<NodeId> {
    let place = order.iter().position(|node| *node == me)?;
    let preferred = order[..place].iter();
    let can_lead = |node: &&NodeId| {
        let candidate = candidates.iter().find(|candidate| candidate.node == **node);
        let is_fit = |candidate: &Candidate| candidate.available && candidate.healthy && candidate.stable;
        candidate.is_some_and(|candidate| is_fit(candidate) && candidate.is_caught_up(last))
    };
    preferred.filter(can_lead).copied().next()
}

/// The node that should take over from a stopping leader: the first replica in placement order that has caught up, or else
/// the one with the longest log. It is unhealthy only if all are: one of them would win the election after the exit anyway.
pub(super) fn successor(order: &[NodeId], candidates: &[Candidate], last: u64) -> Option<NodeId> {
    let available = candidates.iter().filter(|candidate| candidate.available);
    let is_any_healthy = available.clone().any(|candidate| candidate.healthy);
    let eligible = available.filter(|candidate| candidate.healthy || !is_any_healthy);

    let place = |node: NodeId| order.iter().position(|other| *other == node).unwrap_or(order.len());
    let first =
        eligible.clone().filter(|candidate| candidate.is_caught_up(last)).min_by_key(|candidate| place(candidate.node));
    first.or_else(|| eligible.max_by_key(|candidate| (candidate.matched, candidate.node))).map(|next| next.node)
}

/// For how long a node has been healthy, and for how long it must be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stability {
    since: Option<Duration>,
    needed: Duration,
}

impl Default for Stability {
    fn default() -> Self {
        Stability { since: None, needed: MIN_STABLE }
    }
}

impl Stability {
    /// Records the current health of the node.
    pub(super) fn observe(&mut self, healthy: bool, now: Duration) {
        match (self.since, healthy) {
            (None, true) => self.since = Some(now),
            (Some(since), false) => {
                let forgiven = now - since >= self.needed * RESET_FACTOR;
                self.needed = if forgiven { MIN_STABLE } else { (self.needed * 2).min(MAX_STABLE) };
                self.since = None;
            }
            _ => {}
        }
    }

    pub(super) fn is_stable(&self, now: Duration) -> bool {
        self.since.is_some_and(|since| now - since >= self.needed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDER: [NodeId; 3] = [2, 3, 1];

    fn healthy(node: NodeId) -> Candidate {
        Candidate { node, available: true, healthy: true, stable: true, matched: 1000 }
    }

    fn unhealthy(node: NodeId) -> Candidate {
        Candidate { healthy: false, ..healthy(node) }
    }

    fn unavailable(node: NodeId) -> Candidate {
        Candidate { available: false, ..healthy(node) }
    }

    fn unstable(node: NodeId) -> Candidate {
        Candidate { stable: false, ..healthy(node) }
    }

    fn lagging(node: NodeId) -> Candidate {
        Candidate { matched: 900, ..healthy(node) }
    }

    #[test]
    fn leadership_moves_to_first_stable_caught_up_replica() {
        let better = |candidates: &[Candidate]| preferred_leader(1, &ORDER, candidates, 1010);
        assert_eq!(better(&[healthy(2), healthy(3)]), Some(2));
        assert_eq!(better(&[unhealthy(2), healthy(3)]), Some(3));
        assert_eq!(better(&[unavailable(2), healthy(3)]), Some(3));
        assert_eq!(better(&[unstable(2), healthy(3)]), Some(3));
        assert_eq!(better(&[lagging(2), healthy(3)]), Some(3));
        assert_eq!(better(&[lagging(2), unstable(3)]), None);
        assert_eq!(better(&[]), None);
        assert_eq!(better(&[Candidate { matched: u64::MAX, ..healthy(2) }]), Some(2), "it says what it has");
    }

    #[test]
    fn leadership_never_moves_down_the_placement_order() {
        assert_eq!(preferred_leader(2, &ORDER, &[healthy(3), healthy(1)], 1000), None);
        assert_eq!(preferred_leader(3, &ORDER, &[unhealthy(2), healthy(1)], 1000), None);
        assert_eq!(preferred_leader(4, &ORDER, &[healthy(2), healthy(3)], 1000), None, "node 4 is about to leave");
        // So two nodes that disagree about each other's health cannot pass leadership back and forth.
        for (a, b) in [(1, 2), (2, 3), (1, 3)] {
            let to_b = preferred_leader(a, &ORDER, &[healthy(b)], 1000) == Some(b);
            let to_a = preferred_leader(b, &ORDER, &[healthy(a)], 1000) == Some(a);
            assert!(to_a != to_b, "{a} and {b}");
        }
    }

    #[test]
    fn stopping_leader_hands_over_to_first_caught_up_replica() {
        let next = |candidates: &[Candidate]| successor(&ORDER, candidates, 1010);
        assert_eq!(next(&[healthy(1), healthy(3)]), Some(3));
        assert_eq!(next(&[healthy(1), lagging(3)]), Some(1));
        assert_eq!(next(&[unstable(1), unhealthy(3)]), Some(1), "a stopping leader cannot wait for a stable node");
        let far = |node, matched| Candidate { matched, ..healthy(node) };
        assert_eq!(next(&[far(1, 700), far(3, 600)]), Some(1));
        assert_eq!(next(&[unhealthy(1), unhealthy(3)]), Some(3));
        assert_eq!(next(&[unhealthy(1), unavailable(3)]), Some(1));
        assert_eq!(next(&[unavailable(1), unavailable(3)]), None);
    }

    #[test]
    fn node_is_stable_after_healthy_period() {
        let mut stability = Stability::default();
        assert!(!stability.is_stable(MIN_STABLE));
        stability.observe(true, MIN_STABLE);
        stability.observe(true, MIN_STABLE * 3 / 2);
        assert!(!stability.is_stable(MIN_STABLE * 2 - Duration::from_nanos(1)) && stability.is_stable(MIN_STABLE * 2));
        stability.observe(false, MIN_STABLE * 3);
        assert!(!stability.is_stable(MIN_STABLE * 4));
    }

    #[test]
    fn flapping_node_needs_longer_healthy_period_each_time() {
        let mut stability = Stability::default();
        let mut now = Duration::ZERO;
        let mut needed = Vec::new();
        for _ in 0..9 {
            stability.observe(true, now);
            needed.push(stability.needed.as_secs());
            now += stability.needed + MIN_STABLE;
            assert!(stability.is_stable(now));
            stability.observe(false, now);
        }
        assert_eq!(needed, [5, 10, 20, 40, 80, 160, 320, 600, 600]);
        stability.observe(true, now);
        stability.observe(false, now + MAX_STABLE * RESET_FACTOR);
        assert_eq!(stability.needed, MIN_STABLE);
    }
}
