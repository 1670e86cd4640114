//! The archive of a base: the entries up to the base that readers or the partition's state machine still need.
//!
//! The *base* is the checkpoint after which a purged log begins.
//!
//! A purge removes only the beginning of a log. So cursor commits, rejected batches and the blank entries of elections would stay for as
//! long as any record before them. A *compaction* copies the other entries into an archive, and then purges the log as usual.
//! `docs/internals/design.md` has the reasons.
//!
//! ```text
//!   log before:   r1 c c c r2 c x c c r3 c c │ c r4 c           r: records, c: commit, x: rejected batch
//!   after:        base + archive [r1 r2 r3]  │ c r4 c
//! ```
//!
//! An archive is a [`Table`] with a row for each entry. Entries keep their Raft indexes, so offset indexes and views stay valid.
//!
//! **Invariant**: the archive and the log after the base have all accepted records from [`LogStart::position`] on, and all accepted
//! command batches from [`LogStart::history`] on.
//! **Invariant**: a row is the same on every replica. So any of them can compute a block that is damaged at another one.
use super::{CheckpointSummary, Table, table::put_row};
use crate::{
    batch::Batch,
    id::{LogId, Offset, PartitionId},
    partition::fold::LogPosition,
    wal::{EntryKind, PartitionLog},
};
use bytes::{Buf as _, BufMut as _, Bytes};
use corduroy_proto::v1 as pb;
use std::{
    collections::{BTreeMap, VecDeque},
    io,
    ops::Range,
    sync::{Mutex, MutexGuard},
};
use tokio::sync::Notify;

/// Bytes of a row before its batch: the term, the first offset, and the checksum of the batch.
const ROW_HEADER: usize = 20;
/// Bytes of entries that a compaction reads at once.
const READ_BYTES: u64 = 1 << 20;
/// Maximum number of blocks that wait for a repair. Further ones are reported again by their next read.
const MAX_DAMAGED: usize = 1024;

/// The beginning of the entries that a replica keeps. All zeros if the replica has its whole history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogStart {
    /// The replica has all records from here on.
    pub position: LogPosition,
    /// Size of the records before that position.
    pub record_bytes: u64,
    /// The replica has all command batches from this Raft index on, also those without records.
    pub history: u64,
}

impl LogStart {
    pub(super) fn decode(named: &pb::ArchiveRef) -> Self {
        let position = LogPosition { offset: named.first_offset, index: named.first_index };
        LogStart { position, record_bytes: named.record_bytes, history: named.history_index }
    }

    /// The reference with which a checkpoint names an archive that begins here.
    pub(super) fn encode(&self, file: &Table) -> pb::ArchiveRef {
        pb::ArchiveRef {
            file: Some(file.reference().clone()),
            first_index: self.position.index,
            first_offset: self.position.offset,
            record_bytes: self.record_bytes,
            history_index: self.history,
        }
    }

    /// Whether an archive that begins here has this entry.
    pub(crate) fn keeps(&self, entry: &ArchivedEntry) -> bool {
        let first = if entry.batch.records() > 0 { self.position.index } else { self.history };
        entry.id.index >= first
    }
}

/// Whether the archive of a base has all entries that a machine has ever applied.
pub(crate) fn has_whole_history(base: &pb::PartitionSnapshot) -> bool {
    base.archive.as_ref().is_some_and(|archive| archive.history_index == 0)
}

/// The checkpoint after which a log begins, with its archive.
#[derive(Clone, Debug)]
pub(crate) struct Base {
    pub summary: CheckpointSummary,
    pub archive: Option<Archive>,
}

/// An accepted batch.
#[derive(Clone, Debug)]
pub(crate) struct ArchivedEntry {
    pub id: LogId,
    /// Offset of its first record. Without records: the next offset of the partition.
    pub base: Offset,
    pub batch: Batch,
}

impl ArchivedEntry {
    pub(super) fn encode(&self) -> (Bytes, Bytes) {
        let mut value = Vec::with_capacity(ROW_HEADER + self.batch.bytes().len());
        value.put_u64_le(self.id.term);
        value.put_u64_le(self.base);
        value.put_u32_le(self.batch.crc());
        value.put_slice(self.batch.bytes());
        (Bytes::copy_from_slice(&self.id.index.to_be_bytes()), value.into())
    }

    /// Adds the row of this entry to a block of an archive.
    pub(crate) fn add_to(&self, block: &mut Vec<u8>) {
        let (key, value) = self.encode();
        put_row(block, &key, &value);
    }

    fn decode(key: &[u8], mut value: Bytes) -> io::Result<Self> {
        let index = key.try_into().map(u64::from_be_bytes).ok().filter(|_| value.len() >= ROW_HEADER);
        let index = index.ok_or_else(|| invalid("a row of an archive has the wrong length"))?;

        let id = LogId { term: value.get_u64_le(), index };
        let base = value.get_u64_le();
        let crc = value.get_u32_le();
        Ok(ArchivedEntry { id, base, batch: Batch::verify(value, crc).map_err(invalid)? })
    }
}

/// An open archive. Clones share the file. A read blocks its thread. It reports a damaged block to [`ArchiveDamage`], and fails.
#[derive(Clone, Debug)]
pub(crate) struct Archive(pub(super) Table);

impl Archive {
    /// The entries from a Raft index on, in order. Stop after the first error.
    pub(crate) fn entries_from(&self, index: u64) -> impl Iterator<Item = io::Result<ArchivedEntry>> + Send + use<> {
        let rows = self.0.checked_range(&index.to_be_bytes());
        rows.map(|row| row.and_then(|(key, value)| ArchivedEntry::decode(&key, value)))
    }

    /// The first entries in a range of Raft indexes: at least one if there is one, and about `max_bytes`.
    pub(crate) fn read(&self, indexes: Range<u64>, max_bytes: u64) -> io::Result<Vec<ArchivedEntry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in self.entries_from(indexes.start) {
            let entry = match entry {
                Ok(entry) if entry.id.index < indexes.end => entry,
                Err(error) if entries.is_empty() => return Err(error),
                // The next read gets the error, if it needs that block.
                _ => break,
            };

            bytes += entry.batch.bytes().len() as u64;
            entries.push(entry);
            if bytes >= max_bytes {
                break;
            }
        }
        Ok(entries)
    }

    /// The Raft indexes of the entries that belong in a block. `end` is the index after the base.
    pub(crate) fn indexes_in(&self, block: usize, end: u64) -> Range<u64> {
        self.first_index_in(block).unwrap_or(end)..self.first_index_in(block + 1).unwrap_or(end)
    }

    /// The Raft index of the first entry in a block. `None`: there is no such block.
    fn first_index_in(&self, block: usize) -> Option<u64> {
        self.0.first_key(block)?.try_into().ok().map(u64::from_be_bytes)
    }

    /// The position of a block in the file. `None` unless `bytes` have the length and the checksum of that block.
    pub(crate) fn position_of(&self, block: usize, bytes: &[u8]) -> Option<u64> {
        self.0.position_of(block, bytes)
    }

    /// Computes the damaged blocks from other archives of the partition. `base` is the base of this archive. `None`: some damaged block
    /// is in none of the other archives.
    pub(super) fn patches_from(&self, base: &CheckpointSummary, others: &[Archive]) -> Option<Vec<Patch>> {
        let damaged = self.0.damaged_blocks();
        damaged.map(|block| others.iter().find_map(|other| self.compute_patch(base, block, other))).collect()
    }

    /// Computes one block of this archive from the entries of another archive.
    fn compute_patch(&self, base: &CheckpointSummary, block: usize, other: &Archive) -> Option<Patch> {
        let entries = other.read(self.indexes_in(block, base.position().index), u64::MAX).ok()?;
        let mut bytes = Vec::new();
        entries.iter().filter(|entry| base.start.keeps(entry)).for_each(|entry| entry.add_to(&mut bytes));
        Some(Patch { at: self.position_of(block, &bytes)?, bytes: bytes.into() })
    }
}

/// The bytes that a damaged block had, and their position in the file.
#[derive(Clone)]
pub(super) struct Patch {
    pub at: u64,
    pub bytes: Bytes,
}

/// A block of an archive that does not match its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DamagedBlock {
    pub partition: PartitionId,
    /// Index of the last entry of the base.
    pub base: u64,
    pub number: usize,
}

/// The blocks of a node's archives that wait for a repair.
#[derive(Debug, Default)]
pub(crate) struct ArchiveDamage {
    /// Each block with a description of its damage, for operators.
    blocks: Mutex<BTreeMap<DamagedBlock, String>>,
    found: Notify,
}

impl ArchiveDamage {
    fn blocks(&self) -> MutexGuard<'_, BTreeMap<DamagedBlock, String>> {
        self.blocks.lock().expect("no panic while it is locked")
    }

    pub(super) fn report(&self, block: DamagedBlock, what: String) {
        let mut blocks = self.blocks();
        if blocks.len() < MAX_DAMAGED && !blocks.contains_key(&block) {
            tracing::warn!(damage = what, "found damaged records; asking the other nodes for them");
            blocks.insert(block, what);
            self.found.notify_one();
        }
    }

    /// The blocks that wait for a repair, with their descriptions.
    pub(crate) fn all(&self) -> Vec<(DamagedBlock, String)> {
        self.blocks().clone().into_iter().collect()
    }

    /// Returns once a block waits for a repair.
    pub(crate) async fn found(&self) {
        while self.blocks().is_empty() {
            self.found.notified().await;
        }
    }

    /// Ends the wait for a block: it was repaired, or its archive is gone.
    pub(crate) fn remove(&self, block: &DamagedBlock) {
        self.blocks().remove(block);
    }
}

/// The entries for the archive of a new base: those of the `old` base's archive, and of the log up to the `new` one.
pub(super) fn kept_entries<'a>(
    log: &'a PartitionLog,
    old: Option<Base>,
    new: &'a pb::PartitionSnapshot,
    start: LogStart,
) -> io::Result<impl Iterator<Item = io::Result<ArchivedEntry>> + 'a> {
    let next = old.as_ref().map(|old| old.summary.position()).unwrap_or_default();
    let end = CheckpointSummary::of(new).position();
    let had = old.as_ref().map(|old| old.summary.start).unwrap_or_default();
    if end.index <= next.index || start.position.index < had.position.index || start.history < had.history {
        return Err(io::Error::other("the replica has got a snapshot"));
    }

    let logged = AcceptedEntries { log, next, end, rejected: &new.voids, ready: VecDeque::new() };
    let archived = old.and_then(|old| old.archive).map(|archive| archive.entries_from(start.position.index));
    let all = archived.into_iter().flatten().chain(logged);
    Ok(all.filter(move |entry| entry.as_ref().map_or(true, |entry| start.keeps(entry))))
}

/// Iterates over the accepted batches in a part of a log that have records or are command batches.
struct AcceptedEntries<'a> {
    log: &'a PartitionLog,
    next: LogPosition,
    end: LogPosition,
    /// As [`Fold::rejected`](crate::partition::fold::Fold::rejected) returns them.
    rejected: &'a [u64],
    ready: VecDeque<ArchivedEntry>,
}

impl AcceptedEntries<'_> {
    fn read(&mut self) -> io::Result<()> {
        let entries = self.log.entries(self.next.index..self.end.index, READ_BYTES)?;
        if entries.first().is_none_or(|first| first.id.index != self.next.index) {
            return Err(io::Error::other("the replica has got a snapshot"));
        }

        for entry in entries {
            self.next.index += 1;
            if entry.kind != EntryKind::Batch || self.rejected.binary_search(&entry.id.index).is_ok() {
                continue;
            }

            let batch = Batch::from_verified(entry.payload, entry.crc).map_err(invalid)?;
            let base = self.next.offset;
            let is_accepted = batch.conditions().end.is_none_or(|expected| expected == base);
            if is_accepted && (batch.records() > 0 || batch.command_header().is_some()) {
                self.next.offset += u64::from(batch.records());
                self.ready.push_back(ArchivedEntry { id: entry.id, base, batch });
            }
        }

        // The log is about to be purged, so no record may be missing.
        if self.next.index == self.end.index && self.next != self.end {
            return Err(invalid(format!("the log ends at {:?}, but its checkpoint at {:?}", self.next, self.end)));
        }
        Ok(())
    }
}

impl Iterator for AcceptedEntries<'_> {
    type Item = io::Result<ArchivedEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.ready.is_empty() && self.next.index < self.end.index {
            if let Err(error) = self.read() {
                return Some(Err(error));
            }
        }
        self.ready.pop_front().map(Ok)
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
