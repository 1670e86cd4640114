//! A sparse index from offsets to positions in the Raft log.
use super::SnapshotError;
use crate::id::Offset;
use corduroy_proto::v1 as pb;

/// A position in the Raft log, and the end of the partition before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub offset: Offset,
    /// Index of an entry. Several positions may have the same offset, because rejected batches use none.
    pub index: u64,
}

/// Maximum number of positions in the index, which take 1 MiB. They are 64 batches apart in a log of up to four million batches. After
/// that, the distance doubles whenever the length of the log does.
pub(super) const MAX_POSITIONS: usize = 64 << 10;
/// Batches or bytes of batches between two positions, whichever limit is reached first, before thinning. A reader has to skip this much
/// after a seek.
pub(super) const BATCHES_APART: u64 = 64;
pub(super) const BYTES_APART: u64 = 1 << 20;

/// A sparse index from offsets to positions in the Raft log, of bounded size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OffsetIndex {
    pub(super) positions: Vec<LogPosition>,
    pub(super) thinned: u32,
    /// Batches since the last position, including the one at it.
    pub(super) batches: u64,
    pub(super) bytes: u64,
}

impl OffsetIndex {
    /// Adds the position of a batch of `bytes` bytes, if it is far enough from the last one.
    pub(super) fn note(&mut self, position: LogPosition, bytes: u64) {
        let far = self.batches >= BATCHES_APART << self.thinned || self.bytes >= BYTES_APART << self.thinned;
        if far || self.positions.is_empty() {
            self.positions.push(position);
            self.batches = 0;
            self.bytes = 0;
        }

        self.batches += 1;
        self.bytes += bytes;

        if self.positions.len() > MAX_POSITIONS {
            self.thin();
        }
    }

    /// Drops every second position. The first one stays, so that every offset still has one at or before it. The last one stays, too,
    /// because their number is odd; so the counters since the last one remain correct.
    fn thin(&mut self) {
        let mut nth = 0;
        self.positions.retain(|_| {
            nth += 1;
            nth % 2 == 1
        });
        self.positions.shrink_to_fit();
        self.thinned += 1;
    }

    /// Drops the positions that no offset from `start` on needs.
    pub(super) fn trim(&mut self, start: Offset) {
        let below = self.positions.partition_point(|position| position.offset < start);
        self.positions.drain(..below.saturating_sub(1));
    }

    /// The last position at or before an offset.
    pub(crate) fn seek(&self, offset: Offset) -> Option<LogPosition> {
        let after = self.positions.partition_point(|position| position.offset <= offset);
        self.positions.get(after.checked_sub(1)?).copied()
    }

    /// The last position at or before a Raft index.
    pub(crate) fn seek_index(&self, index: u64) -> Option<LogPosition> {
        let after = self.positions.partition_point(|position| position.index <= index);
        self.positions.get(after.checked_sub(1)?).copied()
    }

    /// The positions in the format of a checkpoint.
    pub(super) fn encode(&self) -> impl Iterator<Item = pb::OffsetMark> {
        self.positions.iter().map(|at| pb::OffsetMark { offset: at.offset, index: at.index })
    }

    pub(super) fn restore(fold: &pb::PartitionFold) -> Result<Self, SnapshotError> {
        let position = |mark: &pb::OffsetMark| LogPosition { offset: mark.offset, index: mark.index };
        let positions: Vec<LogPosition> = fold.marks.iter().map(position).collect();

        let mut pairs = positions.windows(2);
        let disorder = pairs.find(|pair| pair[0].offset > pair[1].offset || pair[0].index >= pair[1].index);
        if let Some(pair) = disorder {
            return Err(SnapshotError::OffsetIndex(pair[1].offset));
        }
        if fold.thinned > 40 {
            return Err(SnapshotError::Invalid("the offset index was thinned too often"));
        }

        Ok(OffsetIndex {
            positions,
            thinned: fold.thinned,
            batches: fold.batches_since_mark,
            bytes: fold.bytes_since_mark,
        })
    }
}
