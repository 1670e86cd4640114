//! Who votes in a Raft group, and what is a majority.
use crate::id::{LogId, NodeId};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard},
};

/// Who votes in a partition: one set of nodes, or two while the members change. A majority of each set decides. Empty:
/// this node knows no members yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VoterSets(Vec<Vec<NodeId>>);

impl VoterSets {
    pub(crate) fn new(sets: impl IntoIterator<Item = Vec<NodeId>>) -> Self {
        let sorted = |mut set: Vec<NodeId>| {
            set.sort_unstable();
            set
        };
        VoterSets(sets.into_iter().filter(|set| !set.is_empty()).map(sorted).collect())
    }

    /// The voters of a membership of openraft.
    pub(crate) fn of(membership: &[BTreeSet<NodeId>]) -> Self {
        VoterSets::new(membership.iter().map(|set| set.iter().copied().collect()))
    }

    /// The sets, each in ascending order.
    pub(crate) fn sets(&self) -> &[Vec<NodeId>] {
        &self.0
    }

    /// Whether a node votes in any set.
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.0.iter().any(|set| set.contains(&node))
    }

    /// Whether no other node votes, so that this one is a majority by itself.
    pub(crate) fn has_only(&self, node: NodeId) -> bool {
        !self.0.is_empty() && self.0.iter().all(|set| set[..] == [node])
    }

    /// Whether the nodes for which `counts` is true are a majority of each set.
    pub(crate) fn has_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let is_majority = |set: &Vec<NodeId>| 2 * set.iter().filter(|node| counts(**node)).count() > set.len();
        !self.0.is_empty() && self.0.iter().all(is_majority)
    }

    /// All voters: first those in `order`, in that order, then the others.
    pub(crate) fn in_order(&self, order: &[NodeId]) -> Vec<NodeId> {
        let all: BTreeSet<NodeId> = self.0.iter().flatten().copied().collect();
        let mut all: Vec<NodeId> = all.into_iter().collect();
        all.sort_by_key(|node| order.iter().position(|other| other == node).unwrap_or(order.len()));
        all
    }
}

/// The current [`VoterSets`] of a partition, shared by its replica and its network.
#[derive(Debug, Default)]
pub(crate) struct Voters(Mutex<Arc<VoterSets>>);

impl Voters {
    pub(crate) fn new(sets: VoterSets) -> Self {
        Voters(Mutex::new(Arc::new(sets)))
    }

    fn lock(&self) -> MutexGuard<'_, Arc<VoterSets>> {
        self.0.lock().expect("no panic while it is locked")
    }

    pub(crate) fn get(&self) -> Arc<VoterSets> {
        self.lock().clone()
    }

    /// See [`VoterSets::has_only`].
    pub(crate) fn has_only(&self, node: NodeId) -> bool {
        self.lock().has_only(node)
    }

    /// Copies the voters from a membership of openraft. An empty one changes nothing: the group has not started here.
    pub(crate) fn update(&self, membership: &[BTreeSet<NodeId>]) {
        let mut voters = self.lock();
        let is_same = voters.0.len() == membership.len()
            && voters.0.iter().zip(membership).all(|(known, set)| known.iter().eq(set.iter()));
        if !is_same && !membership.is_empty() {
            *voters = Arc::new(VoterSets::of(membership));
        }
    }

    /// Sets the voters if none are known.
    pub(crate) fn set_first(&self, founders: &[NodeId]) {
        let mut voters = self.lock();
        if voters.0.is_empty() {
            *voters = Arc::new(VoterSets::new([founders.to_vec()]));
        }
    }
}

/// Members of a Raft group as of the last entry that changed them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupMembership {
    /// The sets of voters, the newest one last. Two while the members change.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// All members, including those that replicate the log without a vote.
    pub nodes: BTreeSet<NodeId>,
    /// The entry. `None`: the group has no members yet.
    pub id: Option<LogId>,
    /// Whether the entry is committed.
    pub is_committed: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter_sets(sets: &[&[NodeId]]) -> VoterSets {
        VoterSets::new(sets.iter().map(|set| set.to_vec()))
    }

    fn has_majority(sets: &[&[NodeId]], nodes: &[NodeId]) -> bool {
        voter_sets(sets).has_majority(|node| nodes.contains(&node))
    }

    #[test]
    fn majority_needs_more_than_half_of_each_set() {
        assert!(has_majority(&[&[1, 2, 3]], &[1, 3]) && !has_majority(&[&[1, 2, 3]], &[3]));
        assert!(!has_majority(&[&[1, 2, 3, 4]], &[1, 2]) && has_majority(&[&[1]], &[1]));
        assert!(!has_majority(&[&[1, 2, 3]], &[1, 4, 5]), "others do not vote");
        let joint: [&[NodeId]; 2] = [&[1, 2, 3], &[3, 4, 5]];
        assert!(has_majority(&joint, &[2, 3, 4]));
        assert!(!has_majority(&joint, &[1, 2, 3]) && !has_majority(&joint, &[3, 4, 5]));
        assert!(!has_majority(&[], &[1, 2, 3]), "no members are known");
    }

    #[test]
    fn single_voter_is_alone_only_without_other_sets() {
        let (single, joint) = (voter_sets(&[&[1]]), voter_sets(&[&[1], &[1, 2]]));
        assert!(single.has_only(1) && !single.has_only(2));
        assert!(!joint.has_only(1) && !VoterSets::default().has_only(1));
        assert!(joint.contains(2) && !joint.contains(3));
    }

    #[test]
    fn voters_are_listed_in_placement_order_then_by_id() {
        let joint = VoterSets::new([vec![3, 1, 2], vec![5, 4, 3]]);
        assert_eq!(joint.in_order(&[5, 9, 3]), [5, 3, 1, 2, 4]);
    }

    #[test]
    fn voters_follow_membership_and_keep_founders_until_there_is_one() {
        let voters = Voters::default();
        voters.update(&[]);
        assert_eq!(*voters.get(), VoterSets::default());
        voters.set_first(&[2, 1, 3]);
        voters.update(&[]);
        assert_eq!(voters.get().sets(), [[1, 2, 3]]);
        voters.update(&[BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 4])]);
        voters.set_first(&[7]);
        assert_eq!(voters.get().sets(), [[1, 2, 3], [1, 2, 4]]);
        voters.update(&[BTreeSet::from([1])]);
        assert!(voters.has_only(1));
    }
}
