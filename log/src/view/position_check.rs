//! Checks whether the position of a view matches the partition's log. Pure functions.
//!
//! The *position* is the last entry that the view has processed, with the *log hash* there: a running hash over all entries up to it.
use super::{RebuildReason, position::Position};
use crate::{
    id::{LogId, PartitionId},
    wal::{LogHash, PartitionLog},
};
use std::io;

/// What the log has at the position of a view.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogFacts {
    /// Index of the last purged entry.
    pub purged: Option<u64>,
    /// The log's entry at the view's index.
    pub found: Option<LogId>,
    /// The log hash after that entry.
    pub hash: Option<LogHash>,
    /// One past the last applied entry.
    pub applied: u64,
}

/// The result of the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PositionCheck {
    /// The view can continue at its position.
    Matches,
    /// The log has the entry but has not applied it yet, as after a restart. Until the entry is applied, the view is neither read nor
    /// updated.
    Early,
    /// The view must be rebuilt.
    Rebuild(RebuildReason, String),
}

/// Compares the position of a view with what the log has there.
pub(super) fn check_position(partition: PartitionId, position: &Position, facts: &LogFacts) -> PositionCheck {
    let LogFacts { purged, found, hash, applied } = *facts;
    let Position { id, .. } = position;
    let rebuild = |reason, why: String| PositionCheck::Rebuild(reason, format!("partition {partition}: {why}"));

    if purged.is_some_and(|purged| id.index < purged) {
        return rebuild(
            RebuildReason::BehindPurge,
            format!("the view ends with entry {id}, but the log is purged up to {purged:?}"),
        );
    }

    match found {
        None => rebuild(RebuildReason::AheadOfLog, format!("the view ends with entry {id}, which is not in the log")),
        Some(found) if found != *id || hash != Some(position.hash) => rebuild(
            RebuildReason::OtherLog,
            format!("the view ends with entry {id} of another log; this log has {found} there"),
        ),
        Some(_) if id.index >= applied || position.state_progress.visible_end > applied => PositionCheck::Early,
        Some(_) => PositionCheck::Matches,
    }
}

/// Reads the facts from the log.
pub(super) fn read_facts(log: &PartitionLog, position: &Position, applied: u64) -> io::Result<LogFacts> {
    let index = position.id.index;
    let hash = log.log_hash_at(index)?;
    Ok(LogFacts { purged: log.purged().map(|id| id.index), found: log.log_id(index), hash, applied })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::position::StateProgress;

    const STATE_PROGRESS: StateProgress = StateProgress { version: 1, visible_end: 8, walk: None };
    const POSITION: Position =
        Position { id: LogId { term: 2, index: 7 }, end: 5, hash: [3; 16], sum: 0, state_progress: STATE_PROGRESS };

    fn matching() -> LogFacts {
        LogFacts { purged: None, found: Some(POSITION.id), hash: Some(POSITION.hash), applied: 8 }
    }

    fn check(facts: LogFacts) -> PositionCheck {
        check_position(PartitionId::new(1, 0), &POSITION, &facts)
    }

    fn reason(facts: LogFacts) -> Option<RebuildReason> {
        match check(facts) {
            PositionCheck::Rebuild(reason, _) => Some(reason),
            _ => None,
        }
    }

    #[test]
    fn view_matches_log_with_same_last_entry_and_hash() {
        assert_eq!(check(matching()), PositionCheck::Matches);
        assert_eq!(
            check(LogFacts { purged: Some(7), ..matching() }),
            PositionCheck::Matches,
            "the view has everything that was purged"
        );
    }

    #[test]
    fn view_waits_until_its_last_entry_is_applied() {
        assert_eq!(check(LogFacts { applied: 7, ..matching() }), PositionCheck::Early);
        assert_eq!(check(LogFacts { applied: 0, ..matching() }), PositionCheck::Early);
    }

    #[test]
    fn view_of_state_waits_until_shown_entries_are_applied() {
        let ahead = Position { state_progress: StateProgress { visible_end: 10, ..STATE_PROGRESS }, ..POSITION };
        let check = |applied| check_position(PartitionId::new(1, 0), &ahead, &LogFacts { applied, ..matching() });
        assert_eq!((check(9), check(10)), (PositionCheck::Early, PositionCheck::Matches));
    }

    #[test]
    fn view_of_another_log_is_rebuilt() {
        let other_term = LogFacts { found: Some(LogId { term: 3, index: 7 }), ..matching() };
        assert_eq!(reason(other_term), Some(RebuildReason::OtherLog));
        assert_eq!(reason(LogFacts { hash: Some([4; 16]), ..matching() }), Some(RebuildReason::OtherLog));
        assert_eq!(reason(LogFacts { found: None, hash: None, ..matching() }), Some(RebuildReason::AheadOfLog));
        assert_eq!(reason(LogFacts { purged: Some(8), ..matching() }), Some(RebuildReason::BehindPurge));
        // Also if the entry is not applied yet: waiting would not help.
        assert_eq!(reason(LogFacts { hash: None, applied: 0, ..matching() }), Some(RebuildReason::OtherLog));
    }
}
