//! The position and size of a checkpoint, and the choice of the checkpoints to keep, so that retention can purge the log up to one. Pure.
//!
//! The *base* is the checkpoint after which a purged log begins; its *archive* holds the earlier entries that are still needed. A *table*
//! is a file with the large part of a checkpoint's state.
use super::LogStart;
use crate::{
    id::{LogId, Offset},
    partition::fold::{LogPosition, log_bytes},
    raft::log_id_from_wire,
};
use corduroy_proto::v1 as pb;
use prost::Message as _;

/// Old checkpoints of one partition that are kept, at most.
const MAX_OLD: usize = 16;
/// An old checkpoint is kept only if the log since the previous checkpoint is this many times as large as the checkpoint itself.
pub(super) const MIN_LOG_RATIO: u64 = 16;

/// The position and size of a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckpointSummary {
    /// The last entry that the checkpoint covers.
    pub last: LogId,
    /// The applied offset after that entry.
    pub end: Offset,
    /// The start of the partition after that entry. Records below it are trimmed.
    pub trimmed: Offset,
    /// Size of the log up to `last`, including purged entries.
    pub log_bytes: u64,
    /// Three parts of that size: accepted records; bookkeeping (cursor commits, rejected batches, entries without a batch); and command
    /// batches without records.
    pub record_bytes: u64,
    pub bookkeeping_bytes: u64,
    pub eventless_bytes: u64,
    /// Where the kept entries begin if this checkpoint is the base: after it, or in its archive.
    pub start: LogStart,
    /// Size of its archive. 0: it has none.
    pub archive_bytes: u64,
    /// The table that the checkpoint names.
    pub(super) table: Option<u64>,
    /// Size of the checkpoint with its table.
    pub bytes: u64,
    /// Size of the checkpoint without its table.
    pub(super) body_bytes: u64,
}

impl CheckpointSummary {
    pub(crate) fn of(snapshot: &pb::PartitionSnapshot) -> Self {
        let last = snapshot.last.as_ref().map(log_id_from_wire).unwrap_or_default();
        let empty = pb::PartitionFold::default();
        let fold = snapshot.fold.as_ref().unwrap_or(&empty);
        let position = LogPosition { offset: fold.end_offset, index: last.index.saturating_add(1) };
        let after = LogStart { position, record_bytes: fold.record_bytes, history: position.index };

        let archive = snapshot.archive.as_ref();
        let table = snapshot.table.as_ref();
        let body_bytes = snapshot.encoded_len() as u64;
        CheckpointSummary {
            last,
            end: fold.end_offset,
            trimmed: fold.start_offset,
            log_bytes: log_bytes(last.index, fold.bytes),
            record_bytes: fold.record_bytes,
            bookkeeping_bytes: fold.bookkeeping_bytes,
            eventless_bytes: fold.eventless_bytes,
            start: archive.map_or(after, LogStart::decode),
            archive_bytes: archive.and_then(|archive| archive.file.as_ref()).map_or(0, |file| file.bytes),
            table: table.map(|table| table.index),
            bytes: body_bytes.saturating_add(table.map_or(0, |table| table.bytes)),
            body_bytes,
        }
    }

    /// The position of the first entry after the checkpoint.
    pub(crate) fn position(&self) -> LogPosition {
        LogPosition { offset: self.end, index: self.last.index + 1 }
    }

    /// Whether its table may have a row that a record before this position has replaced or removed. No table has such rows for the
    /// records that were trimmed when its checkpoint was written.
    pub(crate) fn may_have_replaced_rows(&self, before: LogPosition) -> bool {
        self.trimmed < before.offset && self.table.is_some_and(|table| is_older(table, before))
    }
}

/// Whether the table with this index lacks an entry before a position.
pub(super) fn is_older(table: u64, position: LogPosition) -> bool {
    table.saturating_add(1) < position.index
}

/// Chooses which checkpoints to keep of those after the base, which are in ascending order. `base_bytes` is the size of the log up to the
/// base.
///
/// The two newest ones stay for restarts. Older ones stay, evenly spread over the log, because a purge up to one of them needs no replay.
/// Topics without a retention keep them, too, so that a new retention frees space at once.
pub(super) fn choose_kept(all: &[CheckpointSummary], base_bytes: u64) -> Vec<CheckpointSummary> {
    let (old, newest) = all.split_at(all.len().saturating_sub(2));
    let mut kept: Vec<CheckpointSummary> = Vec::new();
    for checkpoint in old {
        let since = checkpoint.log_bytes.saturating_sub(kept.last().map_or(base_bytes, |before| before.log_bytes));
        if since / MIN_LOG_RATIO >= checkpoint.bytes {
            kept.push(*checkpoint);
        }
    }
    kept.extend(newest);

    while kept.len() > MAX_OLD + newest.len() {
        let before = |at: usize| at.checked_sub(1).map_or(base_bytes, |before| kept[before].log_bytes);
        let distance_without = |at: &usize| kept[at + 1].log_bytes.saturating_sub(before(*at));
        let least_needed = (0..kept.len() - newest.len()).min_by_key(distance_without);
        kept.remove(least_needed.expect("there are old checkpoints"));
    }
    kept
}

/// The free space that lets all partitions purge again and again, given the checkpoints of each in ascending order.
///
/// Each partition needs two copies of its state: the base and the newest checkpoint. One partition at a time needs a third copy,
/// to replace one of the two, and a copy of its archive.
pub(super) fn space_for_purges(partitions: impl IntoIterator<Item = Vec<CheckpointSummary>>) -> u64 {
    let mut missing = 0;
    let mut largest = 0;
    for copies in partitions {
        let size = copies.last().map_or(0, |newest| newest.bytes);
        let archive = copies.iter().map(|at| at.archive_bytes).max().unwrap_or(0);
        missing += (2 * size).saturating_sub(bytes_on_disk(copies));
        largest = largest.max(size + archive);
    }
    missing + largest
}

/// Approximate size of the checkpoints of a partition, which are in ascending order. Neighbors may share a table.
pub(super) fn bytes_on_disk(mut all: Vec<CheckpointSummary>) -> u64 {
    all.dedup_by(|later, earlier| later.table.is_some() && later.table == earlier.table);
    all.iter().map(|checkpoint| checkpoint.bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, bytes: u64) -> CheckpointSummary {
        let last = LogId { term: 1, index };
        CheckpointSummary { last, end: index, log_bytes: 1000 * index, bytes, body_bytes: bytes, ..Default::default() }
    }

    /// The checkpoints that are left after each of `count` was added.
    fn kept_of(count: u64, bytes: u64) -> Vec<u64> {
        let add = |kept: Vec<_>, index| choose_kept(&[kept, vec![at(index, bytes)]].concat(), 0);
        (1..=count).fold(Vec::new(), add).iter().map(|kept| kept.last.index).collect()
    }

    #[test]
    fn purges_need_two_copies_of_each_state_and_a_third_of_the_largest() {
        let sharing = |index| CheckpointSummary { table: Some(1), ..at(index, 100) };
        assert_eq!(space_for_purges([vec![], vec![at(1, 100)], vec![at(1, 7)]]), 207);
        assert_eq!(space_for_purges([vec![at(1, 100), at(2, 100)]]), 100);
        assert_eq!(space_for_purges([vec![sharing(1), sharing(2)]]), 200);
        assert_eq!(space_for_purges([vec![CheckpointSummary { archive_bytes: 900, ..at(1, 100) }, at(2, 100)]]), 1000);
    }

    #[test]
    fn old_checkpoints_are_spread_over_the_log() {
        let kept = kept_of(5000, 1);
        assert_eq!((kept.len(), &kept[MAX_OLD..]), (MAX_OLD + 2, &[4999, 5000][..]));
        let widest = kept.windows(2).map(|pair| pair[1] - pair[0]).chain([kept[0]]).max();
        assert!(widest <= Some(2 * 5000 / MAX_OLD as u64), "{kept:?}");
    }

    #[test]
    fn large_old_checkpoints_are_kept_only_far_apart() {
        assert_eq!(kept_of(10, 1000), [9, 10]);
        assert_eq!(kept_of(40, 1000), [16, 32, 39, 40]);
    }
}
