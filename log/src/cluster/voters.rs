//! Chooses the members that vote in `_cluster/0`, the partition with the cluster's metadata. Pure functions; [`super::mover`] acts
//! on them.
//!
//! In a small cluster all active members vote. In a larger one five do, and the others are learners. One voter at a time is
//! exchanged for a learner, as long as that lowers the [`Risk`]. Since each exchange lowers it, the exchanges cannot go on forever.
use super::Map;
use crate::id::NodeId;
use std::{collections::BTreeMap, time::Duration};

/// Five voters tolerate the loss of two. More would slow down elections and linearizable reads of the map, which checks of access use.
pub(super) const MAX_VOTERS: usize = 5;
/// A voter that is absent for this long is replaced. A restart takes less.
const DOWN_AFTER: Duration = Duration::from_secs(10);

/// For how long members have been unable to take entries. Members that can take entries are not listed.
pub(super) type Absences = BTreeMap<NodeId, Duration>;

/// How easily a set of voters loses its majority. Earlier fields weigh more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Risk {
    down: usize,
    departing: usize,
    zone_conflicts: usize,
    /// Pairs of voters that run the same services. One bad deployment can stop both.
    service_conflicts: usize,
}

impl Risk {
    fn of(voters: &[NodeId], map: &Map, absences: &Absences) -> Self {
        let services: Vec<_> = voters.iter().filter_map(|node| Some(&map.registration(*node)?.services)).collect();
        let equal_before = |at: usize| services[..at].iter().filter(|other| **other == services[at]).count();
        Risk {
            down: voters.iter().filter(|node| is_down(**node, absences)).count(),
            departing: voters.iter().filter(|node| map.departing.contains_key(node)).count(),
            zone_conflicts: map.zone_conflicts(voters),
            service_conflicts: (0..services.len()).map(equal_before).sum(),
        }
    }
}

fn is_down(node: NodeId, absences: &Absences) -> bool {
    absences.get(&node).is_some_and(|time| *time >= DOWN_AFTER)
}

/// The voters after the next change, or the `current` ones if none is needed. All lists are ascending.
pub(super) fn next_voters(map: &Map, active: &[NodeId], current: &[NodeId], absences: &Absences) -> Vec<NodeId> {
    if active.len() <= MAX_VOTERS {
        // A voter that has to go waits until its successor can vote. If both are down, it would wait for ever, and protect nothing.
        let drops_dead_voter = current.iter().any(|node| !active.contains(node) && is_down(*node, absences));
        let is_skipped = |node: &NodeId| drops_dead_voter && !current.contains(node) && is_down(*node, absences);
        return active.iter().copied().filter(|node| !is_skipped(node)).collect();
    }

    let kept: Vec<NodeId> = current.iter().copied().filter(|node| active.contains(node)).collect();
    let learners =
        active.iter().filter(|node| !kept.contains(node) && !absences.contains_key(node) && map.stays(**node));

    let mut choices = Vec::new();
    if kept.len() < MAX_VOTERS {
        choices.extend(learners.map(|learner| [&kept[..], &[*learner]].concat()));
    } else {
        // Among equals the first choice wins: no change, or else one that keeps the preferred leader.
        choices.push(kept.clone());
        for learner in learners {
            choices.extend((0..kept.len()).rev().map(|at| [&kept[..at], &kept[at + 1..], &[*learner]].concat()));
        }
    }

    let mut best = choices.into_iter().min_by_key(|voters| Risk::of(voters, map, absences)).unwrap_or(kept);
    best.sort_unstable();
    best
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_proto::v1::NodeRegistered;

    /// Each row has a letter per node for its zone and its service, and the seconds for which nodes are absent.
    #[test]
    fn voters_are_chosen_by_presence_then_zone_then_services() {
        for (zones, services, absent, expected) in [
            ("aaaaaaa", "xxxxxxx", vec![(2, 9)], [1, 2, 3, 4, 5]),
            ("aaaaaaa", "xxxxxxx", vec![(2, 10), (6, 0)], [1, 3, 4, 5, 7]),
            ("aaaaaaa", "xxxxxyy", vec![], [1, 2, 3, 4, 6]),
            ("aaaaaab", "xxxxxyx", vec![], [1, 2, 3, 4, 7]),
            ("abaaaaa", "xyxxxxx", vec![(2, 10)], [1, 3, 4, 5, 6]),
            ("aaaaa", "xxxxx", vec![(2, 10)], [1, 2, 3, 4, 5]),
        ] {
            let node = |(zone, service): (char, char)| NodeRegistered {
                incarnation: vec![1; 16].into(),
                zone: zone.into(),
                services: vec![service.into()],
                ..NodeRegistered::default()
            };
            let map =
                Map { nodes: (1..).zip(zones.chars().zip(services.chars()).map(node)).collect(), ..Map::default() };
            let active: Vec<NodeId> = map.nodes.keys().copied().collect();
            let absences = absent.iter().map(|(node, seconds)| (*node, Duration::from_secs(*seconds))).collect();
            assert_eq!(
                next_voters(&map, &active, &[1, 2, 3, 4, 5], &absences),
                expected,
                "{zones} {services} {absent:?}"
            );
        }
    }

    #[test]
    fn only_a_dead_voter_leaves_before_its_dead_successor_votes() {
        let voters = |absent: &[NodeId]| {
            let absences = absent.iter().map(|node| (*node, DOWN_AFTER)).collect();
            next_voters(&Map::default(), &[1, 2, 4], &[1, 2, 3], &absences)
        };
        assert_eq!(voters(&[3, 4]), [1, 2]);
        assert_eq!(voters(&[3]), [1, 2, 4]);
        assert_eq!(voters(&[4]), [1, 2, 4]);
    }
}
