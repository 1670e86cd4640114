//! Decides from the state of disks and clocks whether a node should stop sending heartbeats, transfer a leadership, or ask for
//! votes. Pure functions; `health::watch` and `Vitals` call them.
use crate::{id::NodeId, vitals::VoterSets, wal::Space};
use std::time::Duration;

/// The condition that a node reports of itself. The default is a healthy node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    pub space: Space,
    /// A write or sync takes longer than `DiskTimeouts::overdue`, or did a few seconds ago. Also set after the node gave up a
    /// leadership because no majority took its entries.
    pub writes_overdue: bool,
    /// The node is about to stop.
    pub leaving: bool,
    /// It is leaving because of a fault.
    pub halting: bool,
    /// Its clock is far from those of its peers.
    pub clock_wrong: bool,
}

impl Condition {
    /// Whether the node is fit to lead.
    pub(crate) fn is_healthy(self) -> bool {
        self == Condition::default()
    }

    /// Whether the node is fit to get further replicas. A follower does not need its clock.
    pub(crate) fn takes_replicas(self) -> bool {
        Condition { clock_wrong: false, ..self }.is_healthy()
    }
}

/// A replica on another node, as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replica {
    pub node: NodeId,
    /// This node has a connection to it.
    pub connected: bool,
    /// The condition it last reported.
    pub condition: Condition,
    /// Index of the last entry it is known to have; 0 except at the leader.
    pub matched: u64,
}

impl Replica {
    /// Whether its node runs, and is not about to stop.
    pub(crate) fn stays(&self) -> bool {
        self.connected && !self.condition.leaving
    }

    fn is_fast(&self) -> bool {
        self.connected && !self.condition.writes_overdue
    }

    fn can_lead(&self) -> bool {
        self.connected && self.condition.is_healthy()
    }
}

/// Whether the others can elect a leader quickly without this node. That takes a majority with fast disks, since each
/// voter has to write its vote.
fn others_suffice(voters: &VoterSets, others: &[Replica]) -> bool {
    voters.has_majority(|node| others.iter().any(|other| other.node == node && other.is_fast()))
}

/// Whether a node that has waited this long for its disk must stop sending heartbeats and entries, so that the others elect a new
/// leader (R25). It need not if the others are as slow: an election would gain nothing, and its votes would have to be written by
/// the same disks.
pub(crate) fn must_be_silent(
    waited: Option<Duration>,
    overdue: Duration,
    voters: &VoterSets,
    others: &[Replica],
) -> bool {
    waited.is_some_and(|waited| waited > overdue) && others_suffice(voters, others)
}

/// What is wrong with a node that leads or could lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fitness {
    /// Free space on its disk. Client writes need [`Space::Plenty`].
    pub space: Space,
    /// Its disk has not finished a write for too long.
    pub stuck: bool,
    /// No majority takes its entries, although the others answer its heartbeats.
    pub stalled: bool,
    /// Its clock is far from those of its peers.
    pub clock_wrong: bool,
}

/// The node that should take over from a leader with a full or stuck disk, a wrong clock or stalled replication (R66): the healthy
/// voter with the longest log. `None` if the leader is fit, or if no other voter is healthy.
pub(crate) fn successor(me: Fitness, voters: &VoterSets, others: &[Replica]) -> Option<NodeId> {
    let is_stuck = (me.stuck || me.stalled) && others_suffice(voters, others);
    let is_unfit = me.space != Space::Plenty || me.clock_wrong || is_stuck;
    let healthy = others.iter().filter(|other| is_unfit && other.can_lead());
    // Among equals the lowest id, so that repeated calls give the same node.
    healthy.max_by_key(|other| (other.matched, std::cmp::Reverse(other.node))).map(|other| other.node)
}

/// Whether a node may ask for votes. An unhealthy node may not while another replica is healthy, unless it `is_needed`:
/// perhaps only this node can be elected, for example because the logs of the others are behind. It steps down once
/// another one can lead.
pub(crate) fn may_campaign(me: Condition, voters: &VoterSets, others: &[Replica], is_needed: bool) -> bool {
    let better = others.iter().any(Replica::can_lead);
    let blocked = me.space != Space::Plenty || me.clock_wrong || me.writes_overdue && others_suffice(voters, others);
    is_needed || !(better && blocked)
}

/// Returns a connected node that is short of disk space, if the connected voters with enough space are no majority. The leader is
/// not in `others`, and counts as having space.
///
/// This reports disks that are low, not only full ones. A low disk still takes entries, so those in flight can be committed, and an
/// entry that deletes records is not stuck behind them.
pub(crate) fn low_majority(voters: &VoterSets, others: &[Replica]) -> Option<NodeId> {
    let is_low = |other: &Replica| other.condition.space != Space::Plenty;
    let first = others.iter().find(|other| other.connected && is_low(other))?.node;
    let has_room = |node| !others.iter().any(|other| other.node == node && (is_low(other) || !other.connected));
    (!voters.has_majority(has_room)).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OVERDUE: Duration = Duration::from_millis(200);
    const LONG: Option<Duration> = Some(Duration::from_millis(201));

    fn replica(node: NodeId, space: Space, writes_overdue: bool) -> Replica {
        let condition = Condition { space, writes_overdue, ..Condition::default() };
        Replica { node, connected: true, condition, matched: 10 }
    }

    fn well(node: NodeId) -> Replica {
        replica(node, Space::Plenty, false)
    }

    fn slow(node: NodeId) -> Replica {
        replica(node, Space::Plenty, true)
    }

    fn full(node: NodeId) -> Replica {
        replica(node, Space::Full, false)
    }

    fn clock_wrong(node: NodeId) -> Replica {
        Replica { condition: Condition { clock_wrong: true, ..Condition::default() }, ..well(node) }
    }

    fn gone(node: NodeId) -> Replica {
        Replica { connected: false, ..well(node) }
    }

    /// Node 1 and all others vote.
    fn voters(others: &[Replica]) -> VoterSets {
        VoterSets::new([others.iter().map(|other| other.node).chain([1]).collect()])
    }

    fn must_be_silent(waited: Option<Duration>, overdue: Duration, others: &[Replica]) -> bool {
        super::must_be_silent(waited, overdue, &voters(others), others)
    }

    fn successor(me: Fitness, others: &[Replica]) -> Option<NodeId> {
        super::successor(me, &voters(others), others)
    }

    fn may_campaign(me: Condition, others: &[Replica], is_needed: bool) -> bool {
        super::may_campaign(me, &voters(others), others, is_needed)
    }

    fn low_majority(others: &[Replica]) -> Option<NodeId> {
        super::low_majority(&voters(others), others)
    }

    const FIT: Fitness = Fitness { space: Space::Plenty, stuck: false, stalled: false, clock_wrong: false };
    const FULL: Fitness = Fitness { space: Space::Full, ..FIT };
    const STUCK: Fitness = Fitness { stuck: true, ..FIT };
    const STALLED: Fitness = Fitness { stalled: true, ..FIT };

    #[test]
    fn node_with_overdue_disk_is_silent_only_if_fast_majority_exists() {
        assert!(must_be_silent(LONG, OVERDUE, &[well(2), well(3)]));
        assert!(!must_be_silent(Some(OVERDUE), OVERDUE, &[well(2), well(3)]), "not overdue yet");
        assert!(!must_be_silent(None, OVERDUE, &[well(2), well(3)]), "the disk is idle");
        for others in [[well(2), slow(3)], [slow(2), slow(3)], [well(2), gone(3)]] {
            assert!(!must_be_silent(LONG, OVERDUE, &others), "{others:?}");
        }
        assert!(!must_be_silent(LONG, OVERDUE, &[]), "there is no other replica");
        assert!(must_be_silent(LONG, OVERDUE, &[well(2), well(3), well(4), slow(5)]), "three of five");
        assert!(!must_be_silent(LONG, OVERDUE, &[well(2), well(3), slow(4), slow(5)]), "two of five");
    }

    #[test]
    fn successor_is_healthy_replica_with_longest_log() {
        let ahead = Replica { matched: 11, ..well(3) };
        assert_eq!(successor(FULL, &[well(2), ahead]), Some(3));
        assert_eq!(successor(FULL, &[well(2), well(3)]), Some(2));
        assert_eq!(successor(FULL, &[full(2), well(3)]), Some(3));
        assert_eq!(successor(FULL, &[full(2), full(3)]), None, "all disks are full, so the leader stays");
        assert_eq!(successor(FULL, &[slow(2), gone(3)]), None);
        assert_eq!(successor(FIT, &[well(2), ahead]), None);
        assert_eq!(successor(STUCK, &[well(2), well(3)]), Some(2));
        assert_eq!(successor(STUCK, &[well(2), slow(3)]), None, "the election would need the vote of a slow disk");
        assert_eq!(successor(STALLED, &[well(2), ahead]), Some(3));
        assert_eq!(successor(STALLED, &[well(2), slow(3)]), None, "entries may only wait for a slow disk");
        assert_eq!(successor(STALLED, &[well(2), gone(3)]), None, "without this node there is no majority");
    }

    #[test]
    fn leadership_never_bounces_between_full_nodes() {
        // A leader hands over only to a healthy node, and a healthy node does not hand over.
        for spaces in [[Space::Low, Space::Plenty], [Space::Full, Space::Plenty], [Space::Low, Space::Low]] {
            let [a, b] = spaces.map(|space| Fitness { space, ..FIT });
            let from_a = successor(a, &[replica(2, spaces[1], false)]);
            let from_b = successor(b, &[replica(1, spaces[0], false)]);
            assert!(from_a.is_none() || from_b.is_none(), "{spaces:?}");
        }
    }

    #[test]
    fn unhealthy_node_campaigns_only_without_better_replica() {
        let low = Condition { space: Space::Low, ..Condition::default() };
        assert!(!may_campaign(low, &[well(2), gone(3)], false));
        assert!(may_campaign(low, &[full(2), gone(3)], false));
        assert!(may_campaign(low, &[gone(2), gone(3)], false));
        assert!(may_campaign(Condition::default(), &[well(2), well(3)], false));
        let late = Condition { writes_overdue: true, ..Condition::default() };
        assert!(!may_campaign(late, &[well(2), well(3)], false));
        assert!(may_campaign(late, &[well(2), slow(3)], false), "the others have no fast majority");
        let wrong = Condition { clock_wrong: true, ..Condition::default() };
        assert!(!may_campaign(wrong, &[well(2), well(3)], false));
        assert!(may_campaign(wrong, &[clock_wrong(2), gone(3)], false), "no better node is connected");
        for unwell in [low, late, wrong] {
            assert!(may_campaign(unwell, &[well(2), well(3)], true), "only its log may be up to date");
        }
    }

    #[test]
    fn node_with_wrong_clock_hands_over_to_node_with_right_clock() {
        let wrong = Fitness { clock_wrong: true, ..FIT };
        assert_eq!(successor(wrong, &[clock_wrong(2), well(3)]), Some(3));
        assert_eq!(successor(wrong, &[clock_wrong(2), gone(3)]), None, "no better node is connected");
        assert_eq!(successor(FULL, &[clock_wrong(2), gone(3)]), None, "a node with another problem is no better");
    }

    #[test]
    fn appends_are_refused_when_majority_is_full() {
        assert_eq!(low_majority(&[full(2), full(3)]), Some(2));
        assert_eq!(low_majority(&[full(2), well(3)]), None);
        assert_eq!(low_majority(&[replica(2, Space::Low, false), full(3)]), Some(2));
        assert_eq!(low_majority(&[Replica { connected: false, ..well(2) }, full(3)]), Some(3));
        assert_eq!(low_majority(&[]), None);
    }

    /// While the voters change from 1, 2, 3 to 1, 2, 4.
    #[test]
    fn majority_of_both_voter_sets_is_needed_while_members_change() {
        let joint = VoterSets::new([vec![1, 2, 3], vec![1, 2, 4]]);
        let silent = |others: &[Replica]| super::must_be_silent(LONG, OVERDUE, &joint, others);
        assert!(silent(&[well(2), well(3), well(4)]));
        assert!(!silent(&[well(2), well(3), slow(4)]) && !silent(&[well(2), gone(3), well(4)]));
        assert!(!silent(&[well(2), well(3)]), "node 4 was never heard");
        let refused = |others: &[Replica]| super::low_majority(&joint, others);
        assert_eq!(refused(&[well(2), full(3), full(4)]), None);
        assert_eq!(refused(&[full(2), well(3), full(4)]), Some(2));
    }
}
