//! Which replicas could win an election now. While the members of a partition change, two majorities need not overlap.
//! Then only the logs prevent that two leaders commit different entries.
//!
//! A replica votes for a candidate whose last entry is not before its own. Terms do not matter here: a candidate that
//! loses because of its term can try again.
use corduroy_log::{LogId, NodeId};
use std::fmt;

/// A replica in an election: what it has on its disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'g> {
    pub(super) node: NodeId,
    /// Its last entry.
    pub(super) last: Option<LogId>,
    /// The voters according to the last membership in its log, committed or not: one set, or two while they change. A
    /// quorum has a majority of each. Empty if its log has no membership.
    pub(super) voters: &'g [Vec<NodeId>],
    /// Whether it has the newest committed entry.
    pub(super) is_current: bool,
}

/// An election that a replica could win.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Election {
    pub(super) leader: NodeId,
    pub(super) quorum: Vec<NodeId>,
}

impl fmt::Display for Election {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} by nodes {:?}", self.leader, self.quorum)
    }
}

/// Whether these nodes have a majority of each set.
fn is_quorum(sets: &[Vec<NodeId>], nodes: &[NodeId]) -> bool {
    let has_majority = |set: &Vec<NodeId>| set.iter().filter(|node| nodes.contains(node)).count() > set.len() / 2;
    !sets.is_empty() && sets.iter().all(has_majority)
}

/// The voters that would vote for a candidate.
fn supporters(candidate: &Candidate<'_>, replicas: &[Candidate<'_>]) -> Vec<NodeId> {
    let votes = |node: NodeId| candidate.voters.iter().any(|set| set.contains(&node));
    let would = |voter: &&Candidate<'_>| voter.last <= candidate.last && votes(voter.node);
    replicas.iter().filter(would).map(|voter| voter.node).collect()
}

/// Finds two elections that could both succeed, because no node votes in both.
pub(super) fn find_split(replicas: &[Candidate<'_>]) -> Option<(Election, Election)> {
    let winners: Vec<(&Candidate<'_>, Vec<NodeId>)> = replicas
        .iter()
        .map(|candidate| (candidate, supporters(candidate, replicas)))
        .filter(|(candidate, supporters)| is_quorum(candidate.voters, supporters))
        .collect();
    for (at, (one, for_one)) in winners.iter().enumerate() {
        // Majorities of the same set overlap.
        let others = winners[at + 1..].iter().filter(|(two, _)| !one.voters.iter().any(|set| two.voters.contains(set)));
        for (two, for_two) in others {
            if let Some((quorum, rest)) = disjoint_quorums((one.voters, for_one), (two.voters, for_two)) {
                return Some((Election { leader: one.node, quorum }, Election { leader: two.node, quorum: rest }));
            }
        }
    }
    None
}

/// Tries every quorum among the first supporters. A partition has at most nine voters, and twice as many while they
/// change.
fn disjoint_quorums(
    (one, for_one): (&[Vec<NodeId>], &[NodeId]),
    (two, for_two): (&[Vec<NodeId>], &[NodeId]),
) -> Option<(Vec<NodeId>, Vec<NodeId>)> {
    (1_u32..1 << for_one.len()).find_map(|chosen| {
        let bits = (0_u32..).zip(for_one).filter(|&(bit, _)| chosen & (1_u32 << bit) != 0);
        let quorum: Vec<NodeId> = bits.map(|(_, node)| *node).collect();
        let rest: Vec<NodeId> = for_two.iter().copied().filter(|node| !quorum.contains(node)).collect();
        (is_quorum(one, &quorum) && is_quorum(two, &rest)).then_some((quorum, rest))
    })
}

/// How the newest committed entry could be lost. Voters that are not among the replicas have lost their disk: they may
/// have had the entry, and never vote again.
pub(super) fn find_loss(replicas: &[Candidate<'_>]) -> Option<String> {
    let mut memberships = replicas.iter().map(|replica| replica.voters).filter(|voters| !voters.is_empty());
    let first = memberships.next()?;
    if let [voters] = first
        && memberships.all(|other| other == first)
    {
        let lacks = |node: NodeId| replicas.iter().any(|replica| replica.node == node && !replica.is_current);
        let holders = voters.iter().filter(|node| !lacks(**node)).count();
        let count = voters.len();
        return (holders <= count / 2).then(|| format!("durable on only {holders} of {count} replicas"));
    }
    // An entry may have been committed by the voters before a change or by those after it. Either way, nobody can be
    // elected without it.
    let mut outdated = replicas.iter().filter(|replica| !replica.is_current);
    let loser = outdated.find(|replica| is_quorum(replica.voters, &supporters(replica, replicas)))?;
    Some(format!("node {} could be elected without it", loser.node))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A replica whose last entry is `(term, index)`. It has the newest committed entry.
    fn replica(node: NodeId, (term, index): (u64, u64), voters: &[Vec<NodeId>]) -> Candidate<'_> {
        Candidate { node, last: Some(LogId { term, index }), voters, is_current: true }
    }

    /// All voters have committed that {1, 2, 3} becomes {1, 4, 5}. The leader of term 2 appends the new set, the one of
    /// term 3 the old set. Neither entry reaches another node.
    #[test]
    fn opposite_changes_without_barrier_split_the_voters() {
        let joint = [vec![1, 2, 3], vec![1, 4, 5]];
        let new = [vec![1, 4, 5]];
        let old = [vec![1, 2, 3]];
        let behind = [1, 3, 5].map(|node| replica(node, (1, 7), &joint));
        let split = |second: Candidate<'_>, first: Candidate<'_>| {
            let replicas: Vec<Candidate<'_>> = behind.into_iter().chain([first, second]).collect();
            find_split(&replicas).map(|(a, b)| (a.leader.min(b.leader), a.leader.max(b.leader)))
        };
        for (name, second, first, expected) in [
            ("opposite sets", replica(2, (3, 8), &old), replica(4, (2, 8), &new), Some((2, 4))),
            ("both go forward", replica(2, (3, 8), &new), replica(4, (2, 8), &new), None),
            ("only one has finished", replica(2, (3, 8), &joint), replica(4, (2, 8), &new), None),
        ] {
            assert_eq!(split(second, first), expected, "{name}");
        }
        // The barrier: a majority of both sets has the first entry of term 3, before the old set is appended.
        let heard = [1, 3, 5].map(|node| replica(node, (3, 8), &joint)).into_iter();
        let replicas: Vec<Candidate<'_>> = heard.chain([replica(2, (3, 9), &old), replica(4, (2, 8), &new)]).collect();
        assert_eq!(find_split(&replicas), None, "node 4 gets no vote from nodes 1 and 5");
    }

    #[test]
    fn quorums_of_a_split_are_disjoint() {
        let one = [vec![1, 2, 3]];
        let two = [vec![1, 2, 4]];
        let replicas =
            [replica(1, (1, 5), &one), replica(2, (1, 5), &two), replica(3, (1, 5), &one), replica(4, (1, 5), &two)];
        let (first, second) = find_split(&replicas).expect("{1, 3} and {2, 4}");
        assert!(first.quorum.iter().all(|node| !second.quorum.contains(node)), "{first} and {second}");
        assert!(is_quorum(&one, &first.quorum) && is_quorum(&two, &second.quorum), "{first} and {second}");
    }

    #[test]
    fn outdated_replica_cannot_be_elected_by_former_voters() {
        let before = [vec![1, 2, 3]];
        let after = [vec![4, 5, 6]];
        let moved = [1, 2, 4, 5, 6].map(|node| replica(node, (2, 9), &after));
        let outdated = Candidate { is_current: false, ..replica(3, (1, 4), &before) };
        let replicas: Vec<Candidate<'_>> = moved.into_iter().chain([outdated]).collect();
        assert_eq!((find_split(&replicas), find_loss(&replicas)), (None, None));
    }

    #[test]
    fn committed_entry_must_be_on_a_majority_of_unchanged_voters() {
        let voters = [vec![1, 2, 3, 4]];
        let with = |holders: &[NodeId], nodes: &[NodeId]| {
            let of = |node| Candidate { is_current: holders.contains(&node), ..replica(node, (1, 5), &voters) };
            find_loss(&nodes.iter().copied().map(of).collect::<Vec<_>>())
        };
        assert_eq!(with(&[1, 2, 4], &[1, 2, 3, 4]), None);
        assert_eq!(with(&[1, 2], &[1, 2, 3, 4]).as_deref(), Some("durable on only 2 of 4 replicas"));
        assert_eq!(with(&[1, 2], &[1, 2, 3]), None, "node 4 has lost its disk, and may have had the entry");
        assert_eq!(find_loss(&[]), None);
    }

    #[test]
    fn committed_entry_must_be_known_to_every_possible_leader() {
        let joint = [vec![1, 2, 3], vec![1, 2, 4]];
        let new = [vec![1, 2, 4]];
        let lacking = |node, voters| Candidate { is_current: false, ..replica(node, (1, 5), voters) };
        let one = replica(1, (1, 6), &new);
        let four = replica(4, (1, 6), &joint);
        assert_eq!(find_loss(&[one, lacking(2, &joint), lacking(3, &joint), four]), None, "{{2, 3}} lack {{2, 4}}");
        let lost = find_loss(&[one, lacking(2, &joint), lacking(3, &joint), lacking(4, &joint)]);
        assert_eq!(lost.as_deref(), Some("node 2 could be elected without it"));
    }
}
