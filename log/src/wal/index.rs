//! Locations of a partition's entries. Those in the current segment are in memory. The others are in the tables of
//! footers and cold files, which are loaded when a read needs them.
//!
//! A *footer* is the summary of a sealed segment. A *cold file* has entries of one partition that were copied out of old
//! segments. A *table* has one *slot* (offset and length) per entry, and an *extent* is the run of entries that a partition has
//! in one file.
//!
//! **Invariant**: the memory per file does not grow with its number of entries. Loaded tables share one
//! budget per node ([`TableCache`]).
use super::{
    frame::{ALIGN, frame_len, u32_at},
    payload::Position,
    segment::FileId,
};
use crate::id::PartitionId;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::{Arc, Mutex},
};

/// Location of an entry's frame within its file, in compact form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    /// Offset in the file, in units of [`ALIGN`] bytes.
    at: u32,
    len: u32,
}

impl Slot {
    /// Length of a slot in a footer, in bytes.
    pub(crate) const LEN: usize = 8;

    pub(crate) fn new(offset: u64, len: u32) -> Self {
        Slot { at: u32::try_from(offset / ALIGN).expect("a segment is shorter than 32 GiB"), len }
    }

    pub(crate) fn encode(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[0..4].copy_from_slice(&self.at.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.len.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; Self::LEN]) -> Self {
        Slot { at: u32_at(bytes, 0), len: u32_at(bytes, 4) }
    }

    pub(crate) fn in_file(self, file: FileId) -> FrameLocation {
        FrameLocation { file, offset: u64::from(self.at) * ALIGN, len: self.len }
    }
}

/// Location of an entry's frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameLocation {
    pub file: FileId,
    pub offset: u64,
    /// Length of the payload in bytes.
    pub len: u32,
}

/// The slots of consecutive entries of one partition in one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub first: u64,
    pub slots: Vec<Slot>,
}

impl Table {
    pub(crate) fn range(&self) -> Range<u64> {
        self.first..self.first + self.slots.len() as u64
    }

    pub(crate) fn get(&self, index: u64) -> Option<Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?).copied()
    }

    /// Length of the frames of the entries in `range`, in bytes.
    pub(crate) fn frame_bytes(&self, range: &Range<u64>) -> u64 {
        range.clone().filter_map(|index| self.get(index)).map(|slot| frame_len(slot.len.into())).sum()
    }

    fn bytes(&self) -> u64 {
        (size_of::<Self>() + self.slots.len() * Slot::LEN) as u64
    }
}

/// Source of the table of an extent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TableSource {
    /// The table is in a footer or in a cold file.
    Disk(TableBlock),
    /// The table is in memory, because the segment has no valid footer.
    Memory(Arc<Table>),
}

/// Position and checksum of a table on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TableBlock {
    pub at: Position,
    /// Index of the first entry.
    pub first: u64,
    /// Number of entries.
    pub count: u32,
    /// CRC32C of the slots.
    pub crc: u32,
    /// Length of the frames of the entries.
    pub bytes: u64,
}

impl TableBlock {
    /// The offset after the table.
    pub(crate) fn end(&self) -> u64 {
        self.at.offset + u64::from(self.count) * Slot::LEN as u64
    }

    pub(crate) fn range(&self) -> Range<u64> {
        self.first..self.first + u64::from(self.count)
    }
}

/// The entries of a partition that lie in one sealed segment or cold file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub file: FileId,
    /// Indexes of the entries that are still in the log. Truncations and purges shorten the range, but not the table.
    pub range: Range<u64>,
    pub source: TableSource,
}

impl Extent {
    /// The table of the extent on disk, if all entries of that table are still in the log.
    pub(crate) fn whole_table(&self) -> Option<&TableBlock> {
        match &self.source {
            TableSource::Disk(block) if block.range() == self.range => Some(block),
            _ => None,
        }
    }

    /// Length of the frames of the extent. It may be too high if the extent has lost entries.
    pub(crate) fn max_bytes(&self) -> u64 {
        match &self.source {
            TableSource::Disk(block) => block.bytes,
            TableSource::Memory(table) => table.frame_bytes(&self.range),
        }
    }
}

/// How to find an entry on disk.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EntryLocation<'a> {
    Frame(FrameLocation),
    Sealed(&'a Extent),
}

/// The locations of a partition's durable entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Index {
    sealed: VecDeque<Extent>,
    /// Number of the current segment. `active` has the entries in it.
    segment: u64,
    active: Table,
    /// Files that still have the bytes of entries that were purged, truncated or relocated. The cleaner drains this set.
    pub(super) vacated: BTreeSet<FileId>,
}

impl Index {
    /// Adds an entry of the current segment. It must follow the last entry.
    pub(crate) fn push(&mut self, segment: u64, index: u64, slot: Slot) {
        if self.active.slots.is_empty() {
            self.segment = segment;
            self.active.first = index;
        }

        assert_eq!(
            (segment, index),
            (self.segment, self.active.range().end),
            "entries reach the disk in order, and a segment is sealed before the next one is written"
        );
        self.active.slots.push(slot);
    }

    pub(crate) fn get(&self, index: u64) -> Option<EntryLocation<'_>> {
        if let Some(slot) = self.active.get(index) {
            return Some(EntryLocation::Frame(slot.in_file(self.segment.into())));
        }
        let extent = self.sealed.get(self.sealed.partition_point(|extent| extent.range.end <= index))?;
        extent.range.contains(&index).then_some(EntryLocation::Sealed(extent))
    }

    pub(crate) fn truncate(&mut self, first_removed: u64) {
        let keep = first_removed.saturating_sub(self.active.first);
        let shortened = self.sealed.iter().rev().take_while(|extent| extent.range.end > first_removed);
        let active = (keep < self.active.slots.len() as u64).then_some(self.segment.into());
        self.vacated.extend(shortened.map(|extent| extent.file).chain(active));

        self.active.slots.truncate(usize::try_from(keep).unwrap_or(usize::MAX));

        while self.sealed.back().is_some_and(|extent| extent.range.start >= first_removed) {
            self.sealed.pop_back();
        }
        if let Some(last) = self.sealed.back_mut() {
            last.range.end = last.range.end.min(first_removed);
        }
    }

    pub(crate) fn purge(&mut self, first_kept: u64) {
        let gone = first_kept.saturating_sub(self.active.first).min(self.active.slots.len() as u64);
        let shortened = self.sealed.iter().take_while(|extent| extent.range.start < first_kept);
        self.vacated.extend(shortened.map(|extent| extent.file).chain((gone > 0).then_some(self.segment.into())));

        self.active.slots.drain(..gone as usize);
        self.active.first += gone;

        while self.sealed.front().is_some_and(|extent| extent.range.end <= first_kept) {
            self.sealed.pop_front();
        }
        if let Some(first) = self.sealed.front_mut() {
            first.range.start = first.range.start.max(first_kept);
        }
    }

    /// The entries in the current segment.
    pub(crate) fn active(&self) -> &Table {
        &self.active
    }

    /// Seals the current segment. `source` is its table in the footer; without one, the table stays in memory.
    pub(crate) fn seal(&mut self, source: Option<TableBlock>) {
        let table = std::mem::take(&mut self.active);
        let range = table.range();
        if !range.is_empty() {
            let source = source.map_or_else(|| TableSource::Memory(Arc::new(table)), TableSource::Disk);
            self.sealed.push_back(Extent { file: self.segment.into(), range, source });
        }
    }

    /// Adds the entries of a sealed segment by its footer.
    pub(crate) fn push_sealed(&mut self, segment: u64, block: TableBlock) {
        self.sealed.push_back(Extent { file: segment.into(), range: block.range(), source: TableSource::Disk(block) });
    }

    /// Replaces the extents that have the entries of a cold file by the extent of that file.
    ///
    /// A cold file has whole extents. Only during recovery can an extent overlap the file in part: the frame that truncated the
    /// extent was in a deleted segment, so it was not replayed.
    pub(crate) fn replace(&mut self, new: Extent) {
        let from = self.sealed.partition_point(|extent| extent.range.start < new.range.start);
        let to = self.sealed.partition_point(|extent| extent.range.start < new.range.end);
        self.vacated.extend(self.sealed.drain(from..to).map(|extent| extent.file));

        if let Some(before) = self.sealed.range_mut(..from).next_back() {
            before.range.end = before.range.end.min(new.range.start);
        }
        self.sealed.insert(from, new);
    }

    /// The segment that an entry is in. `None` if it is in a cold file.
    pub(crate) fn segment_of(&self, index: u64) -> Option<u64> {
        let (EntryLocation::Frame(FrameLocation { file, .. }) | EntryLocation::Sealed(&Extent { file, .. })) =
            self.get(index)?;
        matches!(file, FileId::Segment(_)).then_some(file.number())
    }

    /// The entries before the current segment, ascending.
    pub(crate) fn extents(&self) -> &VecDeque<Extent> {
        &self.sealed
    }

    /// Whether each entry but the first follows another one. Only a recovery over deleted segments leaves holes.
    pub(crate) fn is_contiguous(&self) -> bool {
        let active = Some(self.active.range()).filter(|range| !range.is_empty());
        let ranges = self.sealed.iter().map(|extent| extent.range.clone()).chain(active);
        ranges.is_sorted_by(|one, next| one.end == next.start)
    }

    /// Indexes of all entries; `None` if there are none.
    pub(crate) fn range(&self) -> Option<Range<u64>> {
        let active = Some(self.active.range()).filter(|range| !range.is_empty());
        let first = self.sealed.front().map(|extent| &extent.range).or(active.as_ref())?;
        let last = active.as_ref().or(self.sealed.back().map(|extent| &extent.range))?;
        Some(first.start..last.end)
    }
}

/// A cache of the tables used last, for all partitions.
///
/// **Invariant**: the cache is within its budget, or has a single table.
#[derive(Debug)]
pub(crate) struct TableCache {
    budget: u64,
    loaded: Mutex<Loaded>,
}

type TableId = (FileId, PartitionId);

#[derive(Debug, Default)]
struct Loaded {
    tables: BTreeMap<TableId, CachedTable>,
    /// Ordered by last use.
    used: BTreeMap<u64, TableId>,
    clock: u64,
    bytes: u64,
}

#[derive(Debug)]
struct CachedTable {
    /// [`Loaded::clock`] at the last use.
    last_used: u64,
    table: Arc<Table>,
}

impl TableCache {
    pub(crate) fn new(budget: u64) -> Self {
        TableCache { budget, loaded: Mutex::default() }
    }

    /// Returns a table, and loads it if it is not cached. Two concurrent misses both load it, which is harmless.
    pub(crate) fn get<E>(&self, id: TableId, load: impl FnOnce() -> Result<Table, E>) -> Result<Arc<Table>, E> {
        if let Some(table) = self.lock().touch(id) {
            return Ok(table);
        }
        let table = Arc::new(load()?);
        self.lock().insert(id, table.clone(), self.budget);
        Ok(table)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Loaded> {
        self.loaded.lock().expect("nothing panics while it holds the tables")
    }

    /// Size in bytes and number of the cached tables.
    #[cfg(test)]
    pub(crate) fn loaded(&self) -> (u64, usize) {
        let loaded = self.lock();
        (loaded.bytes, loaded.tables.len())
    }
}

impl Loaded {
    fn touch(&mut self, id: TableId) -> Option<Arc<Table>> {
        let CachedTable { last_used, table } = self.tables.get_mut(&id)?;
        self.clock += 1;
        self.used.remove(last_used);
        self.used.insert(self.clock, id);
        *last_used = self.clock;
        Some(table.clone())
    }

    fn insert(&mut self, id: TableId, table: Arc<Table>, budget: u64) {
        self.clock += 1;
        self.bytes += table.bytes();
        if let Some(old) = self.tables.insert(id, CachedTable { last_used: self.clock, table }) {
            self.used.remove(&old.last_used);
            self.bytes -= old.table.bytes();
        }
        self.used.insert(self.clock, id);

        while self.bytes > budget && self.tables.len() > 1 {
            let (_, oldest) = self.used.pop_first().expect("every table was used once");
            let evicted = self.tables.remove(&oldest).expect("a table that was used is there");
            self.bytes -= evicted.table.bytes();
        }
    }
}
