//! Cold files: committed entries of one partition that the cleaner has copied, so that their segments can be deleted.
//!
//! ```text
//!   header: owner, indexes, terms │ table: location of each entry │ frames of the entries
//! ```
//!
//! A cold file never changes. The segments do not refer to it: recovery replays the segments, and then points the index at the
//! cold files, in the order of their numbers. `docs/internals/disk-format.md` has the byte layout.
//!
//! **Invariant**: a file with the name of a cold file is complete and durable, and was read back.
//! **Invariant**: the entries of a cold file are never truncated. So they are valid until their log is *reset* (emptied,
//! because the replica left this node). The header has the log's number of resets, to detect that.
use super::{
    WalEntry,
    durable::DurableState,
    frame::{HEADER_LEN, Header, LogHash, id_at, u32_at, u64_at},
    index::{Extent, Slot, TableBlock, TableSource},
    log_summary::Terms,
    payload::Position,
    recover::{Depth, stop_error},
    replay::Files,
    scan::ScanError,
    segment::FileId,
};
use crate::{
    error::OpenError,
    id::{LogId, PartitionId},
};
use std::{collections::BTreeMap, io, ops::Range};

const MAGIC: [u8; 4] = *b"CDWC";
const VERSION: u16 = 1;
/// Length of the header without its terms, in bytes. The last four are its checksum.
const FIXED_LEN: usize = 88;
const TERM_LEN: usize = 16;

/// The header of a cold file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ColdHeader {
    pub partition: PartitionId,
    /// [`DurableState::resets`] of the log that the entries belong to.
    pub resets: u16,
    pub terms: Terms,
    /// Where the entry locations are. Its field `at.segment` holds the number of this cold file.
    pub table: TableBlock,
}

impl ColdHeader {
    /// The header of a file for the entries in `range`, before any of them is added.
    pub(super) fn new(number: u64, partition: PartitionId, resets: u16, range: Range<u64>, terms: &Terms) -> Self {
        let offset = (FIXED_LEN + terms.within(range.clone()).count() * TERM_LEN) as u64;
        let count = u32::try_from(range.end - range.start).expect("a cold file is not larger than a segment");
        let table =
            TableBlock { at: Position { segment: number, offset }, first: range.start, count, crc: 0, bytes: 0 };
        ColdHeader { partition, resets, terms: terms.part(range), table }
    }

    pub(super) fn file(&self) -> FileId {
        FileId::Cold(self.table.at.segment)
    }

    pub(super) fn extent(&self) -> Extent {
        Extent { file: self.file(), range: self.table.range(), source: TableSource::Disk(self.table) }
    }

    /// End of the last frame.
    pub(super) fn end(&self) -> u64 {
        self.table.end() + self.table.bytes
    }

    /// Adds the next entry, after which the log has `hash`. Appends its slot to `table`, and its frame to `frames`.
    pub(super) fn add(
        &mut self,
        files: Files<'_>,
        entry: &WalEntry,
        hash: LogHash,
        table: &mut Vec<u8>,
        frames: &mut Vec<u8>,
    ) {
        let header = Header {
            kind: entry.kind.into(),
            cluster: files.cluster,
            node: files.node,
            segment: self.file().number(),
            sequence: entry.id.index,
            partition: self.partition.0,
            term: entry.id.term,
            index: entry.id.index,
            len: entry.payload.len() as u32,
            crc: entry.crc,
            link: 0,
            hash,
        };

        let slot = Slot::new(self.end(), header.len).encode();
        table.extend_from_slice(&slot);
        self.table.crc = crc32c::crc32c_append(self.table.crc, &slot);
        self.table.bytes += header.frame_len();

        frames.extend_from_slice(&header.encode());
        frames.extend_from_slice(&entry.payload);
        frames.resize(frames.len() + header.frame_len() as usize - HEADER_LEN - entry.payload.len(), 0);
    }

    pub(super) fn encode(&self, files: Files<'_>) -> Vec<u8> {
        let TableBlock { at, first, count, crc, bytes: frame_bytes } = self.table;
        let terms = self.terms.within(self.table.range()).flat_map(|run| [run.index, run.term]);
        let terms: Vec<u8> = terms.flat_map(u64::to_le_bytes).collect();

        let mut bytes = MAGIC.to_vec();
        bytes.extend([VERSION, self.resets].into_iter().flat_map(u16::to_le_bytes));
        bytes.extend(files.cluster.0);
        let long = [files.node, at.segment, self.partition.0, first, frame_bytes];
        bytes.extend(long.into_iter().flat_map(u64::to_le_bytes));
        let short = [count, crc, (terms.len() / TERM_LEN) as u32, crc32c::crc32c(&terms), 0];
        bytes.extend(short.into_iter().flat_map(u32::to_le_bytes));
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes.extend(terms);
        bytes
    }

    /// Reads and verifies the header of a file, and checks the length of the file.
    pub(super) fn read(files: Files<'_>, number: u64) -> Result<Self, ScanError> {
        let damage = |what: &str| ScanError::Damage { offset: 0, what: what.into() };
        let file = files.segments.reader(FileId::Cold(number))?;
        let mut fixed = [0; FIXED_LEN];
        match file.read_exact_at(0, &mut fixed) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(damage("the file has no header")),
            read => read?,
        }

        if fixed[..4] != MAGIC || crc32c::crc32c(&fixed[..84]) != u32_at(&fixed, 84) {
            return Err(damage("the header does not verify"));
        }
        if fixed[4..6] != VERSION.to_le_bytes() || u32_at(&fixed, 80) != 0 {
            return Err(ScanError::Unknown { offset: 0, what: "this build does not know the format".into() });
        }
        if (id_at(&fixed, 8), u64_at(&fixed, 24)) != (files.cluster.0, files.node) {
            return Err(ScanError::Foreign { offset: 0, what: "another node has written the file".into() });
        }

        let terms_len = u64::from(u32_at(&fixed, 72)) * TERM_LEN as u64;
        let table = TableBlock {
            at: Position { segment: u64_at(&fixed, 32), offset: FIXED_LEN as u64 + terms_len },
            first: u64_at(&fixed, 48),
            bytes: u64_at(&fixed, 56),
            count: u32_at(&fixed, 64),
            crc: u32_at(&fixed, 68),
        };
        if table.at.segment != number || table.end().checked_add(table.bytes) != Some(file.len()?) {
            return Err(damage("the file has another name or length than its header says"));
        }

        let mut runs = vec![0; terms_len as usize];
        file.read_exact_at(FIXED_LEN as u64, &mut runs)?;
        let mut terms = Terms::default();
        runs.chunks(TERM_LEN).for_each(|run| terms.push(LogId { index: u64_at(run, 0), term: u64_at(run, 8) }));
        let has_entries = terms.get(table.first).is_some() && table.first.checked_add(table.count.into()).is_some();
        if crc32c::crc32c(&runs) != u32_at(&fixed, 76) || !has_entries {
            return Err(damage("the terms in the header do not verify"));
        }

        let resets = u16::from_le_bytes([fixed[6], fixed[7]]);
        Ok(ColdHeader { partition: PartitionId(u64_at(&fixed, 40)), resets, terms, table })
    }

    /// Computes the header from the frames, beginning at the first intact one. Frames do not have `resets`, so it is 0.
    fn from_frames(files: Files<'_>, number: u64) -> Option<Self> {
        let file = files.segments.reader(FileId::Cold(number)).ok()?;
        let mut bytes = vec![0; file.len().ok()? as usize];
        file.read_exact_at(0, &mut bytes).ok()?;

        let frame_at = |offset: u64| {
            let frame = Header::decode(bytes.get(offset as usize..)?.first_chunk()?).ok()?;
            let is_own = (frame.cluster, frame.node, frame.segment)
                == (files.cluster, files.node, FileId::Cold(number).number());
            is_own.then_some((offset, frame))
        };

        let (start, first) = (0..bytes.len() as u64).step_by(Slot::LEN).find_map(frame_at)?;
        let at = Position { segment: number, offset: start };
        let mut table = TableBlock { at, first: first.index, count: 0, crc: 0, bytes: 0 };
        let mut terms = Terms::default();
        while let Some((offset, frame)) =
            frame_at(start + table.bytes).filter(|(_, frame)| frame.index == table.range().end)
        {
            terms.push(LogId { term: frame.term, index: frame.index });
            table.at.offset = table.at.offset.checked_sub(Slot::LEN as u64)?;
            table.count += 1;
            table.crc = crc32c::crc32c_append(table.crc, &Slot::new(offset, frame.len).encode());
            table.bytes += frame.frame_len();
        }
        Some(ColdHeader { partition: PartitionId(first.partition), resets: 0, terms, table })
    }
}

/// Points the indexes of the replayed logs at the entries in the cold files. `numbers` ascend. Returns the error of the newest
/// damaged file, which matters only if entries are missing without it.
pub(super) fn recover(
    files: Files<'_>,
    numbers: &[u64],
    depth: Depth,
    partitions: &mut BTreeMap<PartitionId, DurableState>,
) -> Result<Option<OpenError>, OpenError> {
    let mut damaged = None;
    for &number in numbers {
        let path = files.segments.path(FileId::Cold(number));
        match ColdHeader::read(files, number) {
            Ok(header) => partitions.get_mut(&header.partition).into_iter().for_each(|log| log.relocate(&header)),
            Err(ScanError::Damage { .. }) if depth == Depth::Headers => {
                if let Some(header) = ColdHeader::from_frames(files, number)
                    && let Some(log) = partitions.get_mut(&header.partition)
                {
                    // Even if the log was reset since, these are the committed entries at their indexes.
                    log.relocate(&ColdHeader { resets: log.resets, ..header });
                }
            }
            Err(error @ ScanError::Damage { .. }) => {
                let error = stop_error(&path, error);
                tracing::warn!(%error, "trying to start without a damaged cold file");
                damaged = Some(error);
            }
            Err(error) => return Err(stop_error(&path, error)),
        }
    }
    Ok(damaged)
}
