//! Selects the node that a call for a partition is sent to.
use corduroy_log::{Log, LogError, NodeId, world::World};
use std::time::Duration;

/// Pause before the second attempt. It doubles with each further attempt, up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(2);
const RETRY_MAX: Duration = Duration::from_millis(50);

/// The attempts so far, and the node to try next. Alternates between the known leader and the replicas in turn.
#[derive(Default)]
pub(crate) struct TargetSelector {
    local_first: bool,
    failures: u32,
    hint: Option<NodeId>,
    /// The node that was selected last, before the last round.
    last: Option<NodeId>,
    /// The nodes that were called in the last round.
    last_round: Vec<NodeId>,
}

impl TargetSelector {
    /// Starts with this node if it has a replica.
    pub fn local_first() -> Self {
        TargetSelector { local_first: true, ..TargetSelector::default() }
    }

    /// The node to call next. The last round calls each replica once, because an attempt may take so long that there is
    /// a new leader by then. It skips the node that was called just before, unless another one names it as the leader.
    /// `None`: the last round is over.
    pub fn next<W: World>(
        &mut self,
        log: &Log<W>,
        service: &str,
        partition: u32,
        is_last_round: bool,
    ) -> Result<Option<NodeId>, LogError> {
        let (leader, replicas) = log.leader_and_replicas(service, partition)?;
        if replicas.is_empty() {
            return Err(LogError::Unavailable(format!("{service}/{partition} has no replicas")));
        }
        Ok(self.select(log.node(), leader, &replicas, is_last_round))
    }

    fn select(
        &mut self,
        me: NodeId,
        leader: Option<NodeId>,
        replicas: &[NodeId],
        is_last_round: bool,
    ) -> Option<NodeId> {
        let hint = self.hint.take();
        if is_last_round {
            let hint = hint.filter(|node| !self.last_round.contains(node));
            let is_next = |node: &&NodeId| Some(**node) != self.last && !self.last_round.contains(node);
            let next = hint.or_else(|| replicas.iter().find(is_next).copied());
            self.last_round.extend(next);
            return next;
        }
        self.last_round.clear();
        let local = (self.local_first && self.failures == 0 && replicas.contains(&me)).then_some(me);
        let leader = leader.filter(|_| self.failures.is_multiple_of(2));
        let next = replicas[(me as usize + self.failures as usize) % replicas.len()];
        self.last = hint.or(local).or(leader).or(Some(next));
        self.last
    }

    /// Records a failed attempt. `hint` is the leader, if the response named one.
    pub fn failed(&mut self, hint: Option<NodeId>) {
        self.failures += 1;
        self.hint = hint;
    }

    /// The pause before the next attempt. There is none when the first response names the leader.
    pub fn pause(&self) -> Duration {
        if self.hint.is_some() && self.failures < 2 {
            return Duration::ZERO;
        }
        (RETRY_MIN * 2u32.saturating_pow(self.failures.saturating_sub(1).min(10))).min(RETRY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_round_calls_every_other_replica_once() {
        let mut selector = TargetSelector::default();
        let mut next = |hint, is_last_round| {
            selector.failed(hint);
            selector.select(1, None, &[1, 2, 3], is_last_round)
        };
        assert_eq!(next(Some(2), false), Some(2));
        assert_eq!([next(None, true), next(None, true), next(None, true)], [Some(1), Some(3), None]);
        // A node accepted the command, and the outcome was unknown: later there is another last round.
        assert_eq!(next(Some(2), false), Some(2));
        assert_eq!([next(None, true), next(Some(2), true)], [Some(1), Some(2)], "node 1 says that node 2 leads");
        assert_eq!([next(Some(2), true), next(Some(1), true)], [Some(3), None]);
    }
}
