//! Reads entries from segments and cold files, and verifies them every time.
//!
//! A *cold file* has entries of one partition that were copied out of old segments. An *extent* is the run of entries that a
//! partition has in a sealed segment or a cold file, and its *table* has their locations in that file.
use super::{
    DamagedPayload, EntryKind, WalEntry,
    footer::decode_table,
    frame::{HEADER_LEN, Header, Kind, LogHash, frame_len},
    index::{EntryLocation, Extent, FrameLocation, Slot, Table, TableBlock, TableSource},
    memory::{HashLocation, ReadSource},
    replay::Files,
    scan::{Origin, Scan, ScanError, ScannedFrame},
    segment::FileId,
};
use crate::id::{LogId, PartitionId};
use bytes::{Bytes, BytesMut};
use std::{collections::BTreeMap, io, sync::Arc};

/// Maximum gap, in bytes, between two frames that are read together.
const MAX_GAP: u64 = 16 << 10;
/// Maximum length, in bytes, of frames that are read together.
const MAX_RUN: u64 = 1 << 20;

/// Reads frames of one partition.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    pub files: Files<'a>,
    pub partition: PartitionId,
}

impl Reader<'_> {
    /// Reads the entries: at least one, and at most about `max_bytes` of payload. Neighbouring frames are read
    /// together.
    pub(crate) fn entries(
        &self,
        located: impl IntoIterator<Item = ReadSource>,
        max_bytes: u64,
    ) -> io::Result<Vec<WalEntry>> {
        let mut run = Run { reader: self, entries: Vec::new(), frames: Vec::new(), left: max_bytes, full: false };
        for located in located {
            match located {
                ReadSource::Hot(entry) => run.hot(entry)?,
                ReadSource::Frame(id, location) => run.frame(id, location)?,
                ReadSource::Sealed(extent, range, terms) => {
                    let table = self.table(&extent)?;
                    for index in range {
                        let term = terms.get(index).expect("every located entry has a term");
                        run.frame(LogId { term, index }, self.location(&extent, &table, index)?)?;
                        if run.full {
                            break;
                        }
                    }
                }
            }
            if run.full {
                break;
            }
        }
        run.finish()
    }

    /// Returns the log hash after the entry at `index`, from memory or from the header of its frame.
    pub(crate) fn hash(&self, at: HashLocation, index: u64) -> io::Result<LogHash> {
        let location = match at {
            HashLocation::Known(hash) => return Ok(hash),
            HashLocation::Frame(location) => location,
            HashLocation::Sealed(extent) => self.locate(EntryLocation::Sealed(&extent), index)?,
        };
        Ok(self.read_header(location, index)?.hash)
    }

    /// Reads the header of an entry's frame.
    pub(crate) fn read_header(&self, location: FrameLocation, index: u64) -> io::Result<Header> {
        let mut bytes = [0; HEADER_LEN];
        self.read_frames(location, &mut bytes)?;
        self.header(&bytes, location, index)
    }

    /// Resolves the location of an entry, which may need the table of its segment.
    pub(crate) fn locate(&self, found: EntryLocation<'_>, index: u64) -> io::Result<FrameLocation> {
        match found {
            EntryLocation::Frame(location) => Ok(location),
            EntryLocation::Sealed(extent) => self.location(extent, &*self.table(extent)?, index),
        }
    }

    fn location(&self, extent: &Extent, table: &Table, index: u64) -> io::Result<FrameLocation> {
        let slot = table.get(index).ok_or_else(|| {
            let path = self.files.segments.path(extent.file);
            let what = format!("{}: the table of {} has no entry {index}", path.display(), self.partition);
            io::Error::new(io::ErrorKind::InvalidData, what)
        });
        slot.map(|slot| slot.in_file(extent.file))
    }

    /// Returns the table of an extent, from memory or from disk.
    pub(crate) fn table(&self, extent: &Extent) -> io::Result<Arc<Table>> {
        match &extent.source {
            TableSource::Memory(table) => Ok(table.clone()),
            TableSource::Disk(block) => {
                self.files.tables.get((extent.file, self.partition), || self.load(extent.file, block))
            }
        }
    }

    /// Reads a table from the file that has it. `None` if it does not verify, or if the file ends too early.
    pub(crate) fn read_table(&self, file: FileId, block: &TableBlock) -> io::Result<Option<Table>> {
        let mut bytes = vec![0; block.count as usize * Slot::LEN];
        match self.files.segments.reader(file)?.read_exact_at(block.at.offset, &mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            read => read.map(|()| decode_table(&bytes, block)),
        }
    }

    /// Loads the table of the entries in a file. If the table is corrupt, nothing is lost, because it can be rebuilt from
    /// the frames.
    fn load(&self, file: FileId, block: &TableBlock) -> io::Result<Table> {
        // The footer of a segment may be in the next one.
        let holder = if let FileId::Cold(_) = file { file } else { FileId::Segment(block.at.segment) };
        if let Some(table) = self.read_table(holder, block)? {
            return Ok(table);
        }

        let path = self.files.segments.path(holder);
        let what =
            format!("{} at byte {}: the table of {} does not verify", path.display(), block.at.offset, self.partition);
        tracing::warn!(what, "reading the frames instead");

        let found = match file {
            FileId::Segment(segment) => self.table_of_frames(segment, block)?,
            FileId::Cold(_) => self.table_of_cold_file(file, block)?,
        };
        found.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{what}, and neither do its frames")))
    }

    /// Rebuilds a table from the frames of its segment. `None` if the result does not match the checksum in the footer.
    fn table_of_frames(&self, segment: u64, block: &TableBlock) -> io::Result<Option<Table>> {
        let Files { segments, cluster, node, .. } = self.files;
        let file = segments.reader(segment)?;
        let Ok(header) = segments.header(segment)? else { return Ok(None) };
        let mut scan = Scan::new(&*file, Origin { cluster, node, segment }, header.first_sequence)?;

        let mut slots = BTreeMap::new();
        loop {
            match scan.next_batch() {
                Ok(batch) => {
                    for ScannedFrame { offset, header, .. } in &batch.frames {
                        if header.partition == self.partition.0 && header.kind.is_entry() {
                            // The last frame of an index wins: earlier ones were truncated.
                            slots.insert(header.index, Slot::new(*offset, header.len).encode());
                        }
                    }
                }
                Err(ScanError::Io(error)) => return Err(error),
                // The end of the written part, or damage. The checksum below finds the latter.
                Err(_) => break,
            }
        }

        let bytes: Vec<u8> = slots.range(block.range()).flat_map(|(_, slot)| *slot).collect();
        Ok(decode_table(&bytes, block))
    }

    /// Rebuilds the table of a cold file from its frames, which follow the table without gaps.
    fn table_of_cold_file(&self, file: FileId, block: &TableBlock) -> io::Result<Option<Table>> {
        let mut bytes = Vec::new();
        let mut offset = block.end();
        for index in block.range() {
            let header = self.read_header(FrameLocation { file, offset, len: 0 }, index)?;
            bytes.extend(Slot::new(offset, header.len).encode());
            offset += header.frame_len();
        }
        Ok(decode_table(&bytes, block))
    }

    fn read_run(&self, run: &[(LogId, FrameLocation)], entries: &mut Vec<WalEntry>) -> io::Result<()> {
        let (Some(&(_, first)), Some(&(_, last))) = (run.first(), run.last()) else { return Ok(()) };
        let mut bytes = BytesMut::zeroed((end(last) - first.offset) as usize);
        self.read_frames(first, &mut bytes)?;
        let bytes = bytes.freeze();

        for &(id, location) in run {
            let at = (location.offset - first.offset) as usize;
            entries.push(self.entry(bytes.slice(at..at + frame_len(location.len.into()) as usize), id, location)?);
        }
        Ok(())
    }

    /// Fills `bytes` from the frame at `first` on.
    fn read_frames(&self, first: FrameLocation, bytes: &mut [u8]) -> io::Result<()> {
        match self.files.segments.reader(first.file)?.read_exact_at(first.offset, bytes) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.damaged(first, format!("the file ends within the next {} bytes", bytes.len())))
            }
            read => read,
        }
    }

    fn entry(&self, frame: Bytes, id: LogId, location: FrameLocation) -> io::Result<WalEntry> {
        let (head, _) = frame.split_first_chunk().expect("a frame is longer than its header");
        let header = self.header(head, location, id.index)?;
        let kind = match header.kind {
            Kind::Blank => EntryKind::Blank,
            Kind::Membership => EntryKind::Membership,
            Kind::Entry => EntryKind::Batch,
            kind => return Err(self.damaged(location, format!("expected entry {id}, found a frame of kind {kind:?}"))),
        };
        if header.term != id.term || header.len != location.len {
            return Err(self.damaged(
                location,
                format!(
                    "expected entry {id} of {} bytes, found term {} and {} bytes",
                    location.len, header.term, header.len
                ),
            ));
        }

        let payload = frame.slice(HEADER_LEN..HEADER_LEN + header.len as usize);
        if crc32c::crc32c(&payload) != header.crc {
            let what = self.damaged(location, format!("the checksum of the payload of entry {id} does not match"));
            let damaged =
                DamagedPayload { partition: self.partition, id, crc: header.crc, location, what: what.to_string() };
            return Err(io::Error::new(io::ErrorKind::InvalidData, damaged));
        }

        Ok(WalEntry { id, kind, payload, crc: header.crc })
    }

    fn header(&self, bytes: &[u8; HEADER_LEN], location: FrameLocation, index: u64) -> io::Result<Header> {
        let header = Header::decode(bytes).map_err(|error| self.damaged(location, error.to_string()))?;
        let found = (header.cluster, header.node, header.segment, header.partition, header.index);
        let expected = (self.files.cluster, self.files.node, location.file.number(), self.partition.0, index);
        if found != expected {
            return Err(self.damaged(
                location,
                format!("expected (cluster, node, segment, partition, index) {expected:?}, found {found:?}"),
            ));
        }
        Ok(header)
    }

    fn damaged(&self, location: FrameLocation, what: String) -> io::Error {
        let path = self.files.segments.path(location.file);
        io::Error::new(io::ErrorKind::InvalidData, format!("{} at byte {}: {what}", path.display(), location.offset))
    }
}

/// Collects entries in order, until the limit of a read is reached.
struct Run<'a> {
    reader: &'a Reader<'a>,
    entries: Vec<WalEntry>,
    /// Frames to read together, which come after `entries`.
    frames: Vec<(LogId, FrameLocation)>,
    /// Bytes of payload that may still be added.
    left: u64,
    full: bool,
}

impl Run<'_> {
    fn hot(&mut self, entry: WalEntry) -> io::Result<()> {
        if self.takes(entry.payload.len() as u64) {
            self.flush()?;
            self.entries.push(entry);
        }
        Ok(())
    }

    fn frame(&mut self, id: LogId, location: FrameLocation) -> io::Result<()> {
        if !self.takes(location.len.into()) {
            return Ok(());
        }

        if !self.frames.last().is_none_or(|&(_, last)| can_join(self.frames[0].1, last, location)) {
            self.flush()?;
        }
        self.frames.push((id, location));
        Ok(())
    }

    fn takes(&mut self, bytes: u64) -> bool {
        let none_yet = self.entries.is_empty() && self.frames.is_empty();
        self.full = bytes > self.left && !none_yet;
        self.left = self.left.saturating_sub(bytes);
        !self.full
    }

    fn flush(&mut self) -> io::Result<()> {
        self.reader.read_run(&self.frames, &mut self.entries)?;
        self.frames.clear();
        Ok(())
    }

    fn finish(mut self) -> io::Result<Vec<WalEntry>> {
        self.flush()?;
        Ok(self.entries)
    }
}

/// Whether `next` can be read together with the frames from `first` to `last`.
fn can_join(first: FrameLocation, last: FrameLocation, next: FrameLocation) -> bool {
    let gap = next.offset.checked_sub(end(last));
    next.file == first.file && gap.is_some_and(|gap| gap <= MAX_GAP) && end(next) - first.offset <= MAX_RUN
}

fn end(location: FrameLocation) -> u64 {
    location.offset + frame_len(location.len.into())
}
