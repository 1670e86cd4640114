//! Turns an archive back into log entries, so that a restore can end the log before its base.
//!
//! The *base* is the checkpoint after which a purged log begins, and can only be restored as a whole. Its *archive* has the
//! earlier entries that readers or a service still need.
use crate::{
    id::LogId,
    offline::READ_BYTES,
    partition::checkpoint::{Archive, ArchivedEntry},
    wal::{EntryKind, WalEntry},
};
use bytes::Bytes;
use std::io;

/// Entries that one read returns, at most. An archive may lack millions in a row.
const MAX_ENTRIES: usize = 1 << 16;

/// Reads an archive as a log. A blank entry takes the place of each entry that the archive lacks, because services refer
/// to entries by index.
pub(super) struct UnpackedArchive {
    pub archive: Archive,
    /// Index of the next entry.
    pub next: u64,
    /// The last entry of the base that the archive belongs to.
    pub last: LogId,
}

impl UnpackedArchive {
    /// The next entries. Empty after the last entry of the base.
    pub(super) fn read(&mut self) -> io::Result<Vec<WalEntry>> {
        let mut kept =
            Vec::from_iter(self.archive.read(self.next..u64::MAX, READ_BYTES)?.into_iter().map(to_log_entry));
        if kept.is_empty() && self.next <= self.last.index {
            kept.push(blank(self.last));
        }

        let with_gap = |entry: WalEntry| {
            let gap = std::mem::replace(&mut self.next, entry.id.index + 1)..entry.id.index;
            let term = entry.id.term;
            gap.map(move |index| blank(LogId { term, index })).chain([entry])
        };
        let entries = Vec::from_iter(kept.into_iter().flat_map(with_gap).take(MAX_ENTRIES));
        self.next = entries.last().map_or(self.next, |last| last.id.index + 1);
        Ok(entries)
    }
}

/// Converts an archived entry. A batch of records loses its conditions. They held when it was first applied, but could fail
/// now, because they may refer to records or producers from before the archive.
fn to_log_entry(ArchivedEntry { id, batch, .. }: ArchivedEntry) -> WalEntry {
    let batch = if batch.command_header().is_some() { batch } else { batch.only_records() };
    WalEntry { id, kind: EntryKind::Batch, payload: batch.bytes().clone(), crc: batch.crc() }
}

fn blank(id: LogId) -> WalEntry {
    WalEntry { id, kind: EntryKind::Blank, payload: Bytes::new(), crc: crc32c::crc32c(&[]) }
}
