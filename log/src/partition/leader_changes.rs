//! Notices when a partition has a new leader, and reports the reason and the time without a leader to the node's telemetry.
use super::Partition;
use crate::{
    id::{NodeId, Term},
    telemetry::{ElectionReason, LeaderChange},
    vitals::Condition,
    wal::Space,
    world::Instant,
};
use std::sync::{Mutex, MutexGuard};

/// Index of the entry with which the first leader of a new partition begins. Before it is only the membership.
const FIRST_LEADER_INDEX: u64 = 1;
/// A leader that had no majority for longer than this many election timeouts reports that as an outage.
const OUTAGE_TIMEOUTS: u32 = 6;

/// The last leader that a replica knows of.
pub(super) type LastLeader = Mutex<Option<Leader>>;

#[derive(Clone, Copy)]
pub(super) struct Leader {
    node: NodeId,
    term: Term,
    /// When the leader was last known to work.
    active_at: Instant,
    /// When its messages began again after a silence. They may be old ones, which waited while this process was paused.
    resumed_at: Option<Instant>,
    end: LeaderEnd,
}

/// What a replica knows about the end of a leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderEnd {
    Unknown,
    Transferred,
    Died,
    /// The leadership has not ended: the leader only had no majority for a while.
    Interrupted,
}

/// The reason for an election. `condition` is the last one that the node of the previous leader has reported.
fn election_reason(end: LeaderEnd, condition: Condition) -> ElectionReason {
    match end {
        LeaderEnd::Transferred | LeaderEnd::Died if condition.halting => ElectionReason::Halted,
        // The process of a node that shuts down may end before its successor is known.
        LeaderEnd::Transferred | LeaderEnd::Died if condition.leaving => ElectionReason::Shutdown,
        LeaderEnd::Died => ElectionReason::ProcessDied,
        LeaderEnd::Interrupted => ElectionReason::MajorityLost,
        LeaderEnd::Transferred if condition.space != Space::Plenty => ElectionReason::DiskFull,
        LeaderEnd::Transferred if condition.clock_wrong => ElectionReason::WrongClock,
        _ if condition.writes_overdue => ElectionReason::SlowWrites,
        LeaderEnd::Transferred => ElectionReason::Rebalance,
        LeaderEnd::Unknown => ElectionReason::Timeout,
    }
}

impl Partition {
    fn last_leader(&self) -> MutexGuard<'_, Option<Leader>> {
        self.core.last_leader.lock().expect("bookkeeping does not panic")
    }

    /// Records why the leader of a term ends.
    pub(super) fn note_leader_end(&self, term: Term, end: LeaderEnd) {
        // A leader may hand over right after an outage, so record the outage first.
        self.observe_own_leadership();
        if let Some(last) = self.last_leader().as_mut().filter(|last| last.term == term) {
            last.end = end;
            if end == LeaderEnd::Transferred {
                last.active_at = Instant::now();
            }
        }
    }

    /// Records that the process of a node seems dead. The suspicion is enough here, because a cluster without a majority cannot confirm
    /// it.
    pub(crate) fn note_suspect(&self, node: NodeId) {
        if let Some(last) =
            self.last_leader().as_mut().filter(|last| last.node == node && last.end == LeaderEnd::Unknown)
        {
            last.end = LeaderEnd::Died;
        }
    }

    /// Records that this replica works as leader, if it does. Call it several times a second.
    pub(super) fn observe_own_leadership(&self) {
        let Ok(leader) = self.core.raft.as_leader() else { return };
        let Some(first) = self.core.log.clock().term_start(leader.term()) else { return };

        let me = self.core.host.node;
        if self.note_leader_active(me, leader.term(), first.at) && first.id.index > FIRST_LEADER_INDEX {
            self.record_change(me, leader.term(), None, first.at);
        }
        if let Some(acked) = leader.last_quorum_acked() {
            self.note_leader_active(me, leader.term(), acked);
        }
    }

    /// Records that a leader was working at a time. Returns whether it is the first leader that this replica knows of.
    pub(super) fn note_leader_active(&self, node: NodeId, term: Term, at: Instant) -> bool {
        let timing = &self.core.host.timing;
        let mut known = self.last_leader();
        if let Some(last) = &mut *known
            && let Some(heard) = self.core.quiet_heard_at(last.term)
        {
            last.active_at = last.active_at.max(heard);
        }

        let previous = match &mut *known {
            Some(last) if last.term > term => return false,
            Some(last) if last.term == term && node == self.core.host.node => {
                let before = Leader { end: LeaderEnd::Interrupted, ..*last };
                last.active_at = last.active_at.max(at);
                let is_alone = || self.voters().sets().iter().all(|set| set.len() == 1);
                if at - before.active_at <= OUTAGE_TIMEOUTS * timing.election_max || is_alone() {
                    return false;
                }
                Some(before)
            }
            Some(last) if last.term == term => {
                let was_silent = at - last.active_at > timing.election_max;
                if !was_silent || at - *last.resumed_at.get_or_insert(at) > timing.heartbeat {
                    last.active_at = last.active_at.max(at);
                    last.resumed_at = None;
                }
                return false;
            }
            last => last.replace(Leader { node, term, active_at: at, resumed_at: None, end: LeaderEnd::Unknown }),
        };
        drop(known);

        if previous.is_some() {
            self.record_change(node, term, previous, at);
        }
        previous.is_none()
    }

    fn record_change(&self, leader: NodeId, term: Term, previous: Option<Leader>, at: Instant) {
        let vitals = &self.core.host.vitals;
        let change = LeaderChange {
            time: vitals.wall(),
            partition: self.name(),
            term,
            leader,
            previous: previous.map(|previous| previous.node),
            reason: previous.map_or(ElectionReason::Start, |previous| {
                election_reason(
                    previous.end,
                    vitals.condition_of(previous.node).unwrap_or_else(|| vitals.own_condition()),
                )
            }),
            leaderless: previous.map(|previous| at - previous.active_at),
        };
        vitals.telemetry.record_leader_change(change, leader == self.core.host.node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_that_ends_after_announcing_its_shutdown_has_not_died() {
        let reason = |leaving| election_reason(LeaderEnd::Died, Condition { leaving, ..Condition::default() });
        assert_eq!([reason(true), reason(false)], [ElectionReason::Shutdown, ElectionReason::ProcessDied]);
    }

    #[test]
    fn halt_is_a_fault_although_the_node_has_announced_it() {
        let halting = Condition { leaving: true, halting: true, ..Condition::default() };
        let reasons = [LeaderEnd::Transferred, LeaderEnd::Died].map(|end| election_reason(end, halting));
        assert_eq!(reasons, [ElectionReason::Halted; 2]);
        assert!(ElectionReason::Halted.is_fault());
    }
}
