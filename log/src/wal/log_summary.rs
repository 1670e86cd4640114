//! The log of a partition without its entries: its bounds, the terms, and the *log hash*, a running hash over all entries.
use super::frame::{LogHash, log_hash};
use crate::id::LogId;
use std::{collections::VecDeque, ops::Range};

/// The terms of consecutive entries, as the id of the first entry of each term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Terms(VecDeque<LogId>);

impl Terms {
    pub(crate) fn push(&mut self, id: LogId) {
        if self.0.back().is_none_or(|run| run.term != id.term) {
            self.0.push_back(id);
        }
    }

    /// Adds a term for entries before all others.
    pub(crate) fn push_front(&mut self, id: LogId) {
        self.0.push_front(id);
    }

    pub(crate) fn get(&self, index: u64) -> Option<u64> {
        let after = self.0.partition_point(|run| run.index <= index);
        Some(self.0[after.checked_sub(1)?].term)
    }

    pub(crate) fn truncate(&mut self, first_removed: u64) {
        while self.0.back().is_some_and(|run| run.index >= first_removed) {
            self.0.pop_back();
        }
    }

    pub(crate) fn purge(&mut self, first_kept: u64) {
        while self.0.get(1).is_some_and(|run| run.index <= first_kept) {
            self.0.pop_front();
        }
    }

    /// For each term, the id of its first entry in `range`.
    pub(crate) fn within(&self, range: Range<u64>) -> impl Iterator<Item = LogId> {
        let Range { start, end } = range;
        let from = self.0.partition_point(|run| run.index <= start).saturating_sub(1);
        let runs = self.0.range(from..).take_while(move |run| start < end && run.index < end);
        runs.map(move |run| LogId { term: run.term, index: run.index.max(start) })
    }

    /// Takes the terms of the entries in `range` from `other`. `next` is the index after the last entry.
    pub(crate) fn replace(&mut self, range: Range<u64>, other: &Terms, next: u64) {
        let after = self.part(range.end..next);
        self.truncate(range.start);
        other.within(range).chain(after.0).for_each(|id| self.push(id));
    }

    /// The terms of the entries in `range`.
    pub(crate) fn part(&self, range: Range<u64>) -> Terms {
        Terms(self.within(range).collect())
    }
}

/// The bounds, terms and hash of a log. The default is the log of a new partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSummary {
    /// The last purged entry, and the log hash after it.
    pub purged: Option<LogId>,
    pub purged_hash: LogHash,
    /// Index of the first entry, if none is purged.
    pub begins: u64,
    /// The last entry. If the log is empty, the last purged entry.
    pub last: Option<LogId>,
    /// The log hash after `last`.
    pub hash: LogHash,
    pub terms: Terms,
}

impl LogSummary {
    /// Index of the first entry, or of the next one if the log is empty.
    pub(crate) fn first(&self) -> u64 {
        self.purged.map_or(self.begins, |id| id.index + 1)
    }

    /// Index of the next entry, unless [`LogSummary::may_begin_anywhere`].
    pub(crate) fn next(&self) -> u64 {
        self.last.map_or(self.begins, |id| id.index + 1)
    }

    /// Whether the log has neither entries nor purged ones, so that the next entry decides where it begins.
    pub(crate) fn may_begin_anywhere(&self) -> bool {
        self.last.is_none()
    }

    /// The log id of the entry at `index`. `None` unless the entry is in the log or is the last purged one.
    pub(crate) fn log_id(&self, index: u64) -> Option<LogId> {
        if self.purged.is_some_and(|id| id.index == index) {
            return self.purged;
        }
        let term = (self.first()..self.next()).contains(&index).then(|| self.terms.get(index))?;
        term.map(|term| LogId { term, index })
    }

    /// The log hash after the entry at `index`, if it is known without reading the entry.
    pub(crate) fn hash_at(&self, index: u64) -> Option<LogHash> {
        if self.purged.is_some_and(|id| id.index == index) {
            return Some(self.purged_hash);
        }
        if self.last.is_some_and(|id| id.index == index) {
            return Some(self.hash);
        }
        // The entry before the first one has the hash of an empty log.
        (index + 1 == self.begins).then_some([0; 16])
    }

    /// Appends an entry whose payload has the checksum `crc`. The caller has checked its index.
    pub(crate) fn append(&mut self, id: LogId, crc: u32) {
        if self.may_begin_anywhere() {
            self.begins = id.index;
        }
        self.hash = log_hash(&self.hash, id.index, id.term, crc);
        self.last = Some(id);
        self.terms.push(id);
    }

    /// Removes the entries from `first_removed` on. `hash` is the log hash after the last entry that stays.
    pub(crate) fn truncate(&mut self, first_removed: u64, hash: LogHash) {
        self.last = first_removed.checked_sub(1).and_then(|index| self.log_id(index));
        self.terms.truncate(first_removed);
        self.hash = hash;
    }

    /// Removes the entries up to `upto`. `hash` is the log hash after `upto`. If `upto` is after the last entry, the
    /// log becomes empty and continues after it.
    pub(crate) fn purge(&mut self, upto: LogId, hash: LogHash) {
        if upto.index + 1 >= self.next() {
            self.last = Some(upto);
            self.hash = hash;
            // An empty log has no terms, however it became empty. Otherwise equal logs could have different footers.
            self.terms = Terms::default();
        } else {
            self.terms.purge(upto.index + 1);
        }

        self.purged = Some(upto);
        self.purged_hash = hash;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: LogId = LogId { term: 1, index: 0 };

    #[test]
    fn fully_purged_log_has_no_terms() {
        let mut log = LogSummary::default();
        log.append(FIRST, 7);
        let hash = log.hash;
        log.purge(FIRST, hash);
        assert_eq!((log.terms.clone(), log.last, log.log_id(0)), (Terms::default(), Some(FIRST), Some(FIRST)));
        log.append(LogId { term: 1, index: 1 }, 7);
        log.truncate(1, hash);
        assert_eq!((log.terms, log.last, log.hash), (Terms::default(), Some(FIRST), hash));
    }

    #[test]
    fn empty_range_has_no_terms() {
        let mut terms = Terms::default();
        terms.push(FIRST);
        assert_eq!(terms.within(1..1).count(), 0);
        assert_eq!(terms.within(1..2).collect::<Vec<_>>(), [LogId { term: 1, index: 1 }]);
    }
}
