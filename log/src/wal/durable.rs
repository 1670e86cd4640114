//! The state of one partition according to the frames on disk.
//!
//! Recovery and the writer both update it with the functions below: recovery as it reads frames, the writer after it has synced
//! them. So both compute the same *footer*, the summary of this state that is stored for each sealed segment.
use super::{
    cold::ColdHeader,
    footer::PartitionFooter,
    frame::LogHash,
    index::{Extent, Index, Slot},
    log_summary::{LogSummary, Terms},
    memory::HashLocation,
};
use crate::id::{LogId, Vote};
use std::ops::Range;

/// How the index of a partition differs from its log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IndexMismatch {
    #[error("some of the entries {log:?} are in no file")]
    Hole { log: Range<u64> },
    #[error("the index has entries {indexed:?}, the log is {log:?} and ends with {last:?}")]
    Bounds { indexed: Range<u64>, log: Range<u64>, last: Option<LogId> },
}

/// The durable state of a partition. The default is a partition without frames.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DurableState {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    /// The highest entry that any reset has removed. A reset empties the log when the replica leaves this node.
    pub last_before_reset: Option<LogId>,
    /// Number of resets, which wraps around. It tells the cold files of this log from those of an earlier one.
    pub resets: u16,
    pub log: LogSummary,
    pub index: Index,
}

impl DurableState {
    /// Appends an entry, which must follow the last one.
    pub(crate) fn entry(&mut self, id: LogId, crc: u32, segment: u64, slot: Slot) {
        self.log.append(id, crc);
        self.index.push(segment, id.index, slot);
    }

    pub(crate) fn truncate(&mut self, first_removed: u64, hash: LogHash) {
        self.log.truncate(first_removed, hash);
        self.index.truncate(first_removed);
    }

    pub(crate) fn purge(&mut self, upto: LogId, hash: LogHash) {
        self.log.purge(upto, hash);
        self.index.purge(upto.index + 1);
    }

    /// Empties the log, which ends with `last`.
    pub(crate) fn reset(&mut self, last: LogId) {
        let last_before_reset = self.last_before_reset.max(Some(last));
        let resets = self.resets.wrapping_add(1);
        self.index.purge(u64::MAX);
        let vacated = std::mem::take(&mut self.index.vacated);
        *self = DurableState { vote: self.vote, last_before_reset, resets, ..DurableState::default() };
        self.index.vacated = vacated;
    }

    /// Points the index at a cold file, to which the cleaner has copied entries. Ignores those that have left the log since.
    pub(super) fn relocate(&mut self, cold: &ColdHeader) {
        let next = self.log.next();
        let range = cold.table.first.max(self.log.first())..cold.table.range().end;
        if cold.resets != self.resets || range.is_empty() || range.end > next {
            return;
        }

        // A recovery does not know the terms of entries in deleted segments.
        self.log.terms.replace(range.clone(), &cold.terms, next);
        if range.end == next {
            self.log.last = self.log.log_id(next - 1);
        }

        if range.start > cold.table.first {
            self.index.vacated.insert(cold.file());
        }
        self.index.replace(Extent { range, ..cold.extent() });
    }

    /// Where to find the log hash after the entry at `index`.
    pub(crate) fn hash_at(&self, index: u64) -> Option<HashLocation> {
        let known = self.log.hash_at(index).map(HashLocation::Known);
        known.or_else(|| self.index.get(index).map(HashLocation::from))
    }

    /// Applies the footer of a segment. Entries of deleted segments get no location, and a wrong term. A later footer
    /// or frame removes them, or a cold file has them; [`DurableState::check`] tells whether that is so.
    pub(crate) fn restore(&mut self, segment: u64, footer: PartitionFooter) {
        let PartitionFooter { vote, committed, last_before_reset, resets, log, block, .. } = footer;
        let first = log.first();
        let next = log.next();
        // Entries of earlier segments are valid only below this segment's first entry or, if it has none, below the end of the log.
        let cut = block.map_or(next, |block| block.first);

        if resets != self.resets {
            self.index.purge(u64::MAX);
        }
        // A footer does not list the entries that were written and purged within its segment.
        if resets != self.resets || first > self.log.next() {
            self.index.vacated.insert(segment.into());
        }
        self.index.truncate(cut);
        self.index.purge(first);

        let mut terms = std::mem::take(&mut self.log.terms);
        terms.truncate(cut);
        if first < cut && terms.get(first).is_none() {
            terms.push_front(LogId { term: 0, index: first });
        }
        if let Some(block) = block {
            log.terms.within(block.range()).for_each(|id| terms.push(id));
            self.index.push_sealed(segment, block);
        }
        self.index.purge(first);
        terms.purge(first);
        if first >= next {
            terms = Terms::default();
        }

        let log = LogSummary { terms, ..log };
        *self =
            DurableState { vote, committed, last_before_reset, resets, log, index: std::mem::take(&mut self.index) };
    }

    /// Checks that every entry of the log has a location and a term.
    pub(crate) fn check(&self) -> Result<(), IndexMismatch> {
        match self.index.is_contiguous() {
            true => self.check_bounds(),
            false => Err(IndexMismatch::Hole { log: self.log.first()..self.log.next() }),
        }
    }

    /// Checks only the first and the last entry.
    pub(crate) fn check_bounds(&self) -> Result<(), IndexMismatch> {
        let first = self.log.first();
        let next = self.log.next();
        let indexed = self.index.range().unwrap_or(next..next);
        let last = next.checked_sub(1).and_then(|last| self.log.log_id(last));
        if indexed != (first.min(next)..next) || self.log.last != last {
            return Err(IndexMismatch::Bounds { indexed, log: first..next, last: self.log.last });
        }
        Ok(())
    }
}
