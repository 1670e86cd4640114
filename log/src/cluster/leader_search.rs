//! The search for the leader of a partition, for appends, commands and queries on any node.
use crate::id::NodeId;
use corduroy_proto::Backoff;
use std::time::Duration;

/// Pauses between the attempts of a call. They are short, because a new leader can be found within milliseconds of its election,
/// and asking a node takes microseconds.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(50));

/// The attempts of one call: which node to ask next, how long to pause, and whether an attempt may have taken effect.
///
/// It follows the hint of the last answer. Without one, it alternates between the leader that this node knows and the
/// replicas in turn, because that leader may be cut off.
#[derive(Debug)]
pub struct LeaderSearch {
    failures: usize,
    /// Number of attempts whose node was chosen round-robin, and not as a known leader.
    turns: usize,
    backoff: Backoff,
    hint: Option<NodeId>,
    /// The node that `next_node` returned last.
    last: Option<NodeId>,
    /// The nodes that `next_of_last_round` has returned since then.
    last_round: Vec<NodeId>,
    doubt: Option<String>,
}

impl LeaderSearch {
    /// Begins a search at the node `first`, or else at the known leader.
    pub fn new(first: Option<NodeId>) -> Self {
        let backoff = PAUSES;
        LeaderSearch { failures: 0, turns: 0, backoff, hint: first, last: None, last_round: Vec::new(), doubt: None }
    }

    /// The node to call next. `None`: there are no replicas.
    pub fn next_node(&mut self, me: NodeId, leader: Option<NodeId>, replicas: &[NodeId]) -> Option<NodeId> {
        self.last_round.clear();
        let leader = leader.filter(|_| self.failures.is_multiple_of(2));
        // Different nodes begin at different replicas.
        let turn = (me as usize + self.turns).checked_rem(replicas.len())?;

        let known = self.hint.take().or(leader);
        self.turns += usize::from(known.is_none());
        self.last = known.or(Some(replicas[turn]));
        self.last
    }

    /// The next node of the *last round*, in which the caller tries each replica once before it gives up. The previous attempt may
    /// have taken so long that there is a new leader by now. The round skips the node that was called just before, unless another one
    /// names it as the leader. `None`: the round is over.
    pub fn next_of_last_round(&mut self, replicas: &[NodeId]) -> Option<NodeId> {
        let hint = self.hint.take().filter(|node| !self.last_round.contains(node));
        let is_next = |node: &&NodeId| Some(**node) != self.last && !self.last_round.contains(node);
        let next = hint.or_else(|| replicas.iter().find(is_next).copied());
        self.last_round.extend(next);
        next
    }

    /// Whether the last selected node came from [`LeaderSearch::next_of_last_round`].
    pub fn is_in_last_round(&self) -> bool {
        !self.last_round.is_empty()
    }

    /// Records a failed attempt, and returns the pause before the next one. `hint` is the leader, if the answer named one.
    /// There is no pause if the first answer names the leader.
    pub fn failed(&mut self, hint: Option<NodeId>) -> Duration {
        self.failures += 1;
        self.hint = hint;
        let pause = self.backoff.next_pause();
        if hint.is_some() && self.failures == 1 { Duration::ZERO } else { pause }
    }

    /// Records why an attempt may have taken effect, or may still do so. Then a call that fails has an unknown outcome,
    /// regardless of its last error.
    pub fn set_doubt(&mut self, why: String) {
        self.doubt = Some(why);
    }

    /// The last reason that [`LeaderSearch::set_doubt`] got.
    pub fn doubt(&self) -> Option<&str> {
        self.doubt.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_replica_is_called_although_a_leader_is_known() {
        for replicas in [&[1, 2][..], &[1, 2, 3], &[1, 2, 3, 4]] {
            let mut search = LeaderSearch::new(None);
            let mut call = |_| (search.next_node(7, Some(2), replicas).expect("a replica"), search.failed(None)).0;
            let called: Vec<NodeId> = (0..2 * replicas.len()).map(&mut call).collect();
            assert!(called[0] == 2 && replicas.iter().all(|replica| called.contains(replica)), "{called:?}");
        }
        assert_eq!(LeaderSearch::new(None).next_node(1, None, &[]), None);
    }

    #[test]
    fn last_round_calls_every_other_replica_once() {
        let mut search = LeaderSearch::new(None);
        let mut next = |hint, is_last_round| {
            search.failed(hint);
            if is_last_round { search.next_of_last_round(&[1, 2, 3]) } else { search.next_node(1, None, &[1, 2, 3]) }
        };
        assert_eq!(next(Some(2), false), Some(2));
        assert_eq!([next(None, true), next(None, true), next(None, true)], [Some(1), Some(3), None]);
        // A node accepted the command, and the outcome was unknown: later there is another last round.
        assert_eq!(next(Some(2), false), Some(2));
        assert_eq!([next(None, true), next(Some(2), true)], [Some(1), Some(2)], "node 1 says that node 2 leads");
        assert_eq!([next(Some(2), true), next(Some(1), true)], [Some(3), None]);
    }
}
