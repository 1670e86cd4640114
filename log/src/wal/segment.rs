//! The files of a WAL: their names, open handles for reading, and the headers and the creation of segments.
//!
//! A *segment* has frames of all partitions, in the order of writing. A *cold file* has entries of one partition that were
//! copied out of old segments. Both are written under a temporary *side name*, and renamed when they are complete.
use super::{
    frame::{id_at, u32_at, u64_at},
    payload::{Mark, Position},
    supply::is_out_of_space,
};
use crate::{
    id::{ClusterId, NodeId},
    world::{Disk, DiskFile},
};
use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

/// Length of a segment header in bytes. The first batch follows it.
pub(crate) const SEGMENT_HEADER_LEN: u64 = 4096;
const SEGMENT_MAGIC: [u8; 4] = *b"CDWS";
const SEGMENT_VERSION: u8 = 1;
/// Maximum number of open handles for reading. Other segments are opened again for each read.
const MAX_OPEN: usize = 64;

/// The header of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub number: u64,
    /// Sequence number of the first frame in this segment.
    pub first_sequence: u64,
    /// End of the segment before this one, and its last frame; all zeros for segment 1. Everything before it was
    /// durable when this segment was created, so data there that does not verify is corrupt.
    pub previous: Mark,
    /// Start of the batch with the footer of the segment before this one. It is the last batch of that segment or the
    /// first one of this segment. All zeros for segment 1.
    pub footer: Position,
    /// The links that the first frames of this segment carry.
    pub links: Links,
}

/// The hashes of the previous batch header and of the previous footer, which the next ones must repeat. The segment header
/// stores them, so that recovery can continue after a damaged footer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Links {
    pub batches: u64,
    pub footers: u64,
}

/// Why a segment header is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentHeaderError {
    Damaged,
    Version(u8),
    /// Reserved bytes are not zero.
    Reserved,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER_LEN as usize] {
        let mut bytes = [0; SEGMENT_HEADER_LEN as usize];
        bytes[0..4].copy_from_slice(&SEGMENT_MAGIC);
        bytes[4] = SEGMENT_VERSION;
        bytes[8..24].copy_from_slice(&self.cluster.0);
        bytes[24..32].copy_from_slice(&self.node.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.number.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.first_sequence.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.previous.at.segment.to_le_bytes());
        bytes[56..64].copy_from_slice(&self.previous.at.offset.to_le_bytes());
        bytes[64..72].copy_from_slice(&self.previous.sequence.to_le_bytes());
        bytes[72..80].copy_from_slice(&self.footer.segment.to_le_bytes());
        bytes[80..88].copy_from_slice(&self.footer.offset.to_le_bytes());
        bytes[88..96].copy_from_slice(&self.links.batches.to_le_bytes());
        bytes[96..104].copy_from_slice(&self.links.footers.to_le_bytes());

        let crc = crc32c::crc32c(&bytes[..4092]);
        bytes[4092..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; SEGMENT_HEADER_LEN as usize]) -> Result<SegmentHeader, SegmentHeaderError> {
        if bytes[0..4] != SEGMENT_MAGIC || crc32c::crc32c(&bytes[..4092]) != u32_at(bytes, 4092) {
            return Err(SegmentHeaderError::Damaged);
        }
        if bytes[4] != SEGMENT_VERSION {
            return Err(SegmentHeaderError::Version(bytes[4]));
        }

        let header = SegmentHeader {
            cluster: ClusterId(id_at(bytes, 8)),
            node: u64_at(bytes, 24),
            number: u64_at(bytes, 32),
            first_sequence: u64_at(bytes, 40),
            previous: Mark {
                at: Position { segment: u64_at(bytes, 48), offset: u64_at(bytes, 56) },
                sequence: u64_at(bytes, 64),
            },
            footer: Position { segment: u64_at(bytes, 72), offset: u64_at(bytes, 80) },
            links: Links { batches: u64_at(bytes, 88), footers: u64_at(bytes, 96) },
        };
        if header.encode() == *bytes { Ok(header) } else { Err(SegmentHeaderError::Reserved) }
    }
}

/// The directory of the segments in a data directory.
pub(crate) fn wal_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("wal")
}

/// A file with entries. Each kind is numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FileId {
    Segment(u64),
    Cold(u64),
}

/// Takes a plain number as that of a segment.
impl From<u64> for FileId {
    fn from(number: u64) -> Self {
        FileId::Segment(number)
    }
}

impl FileId {
    pub(crate) fn number(self) -> u64 {
        let (FileId::Segment(number) | FileId::Cold(number)) = self;
        number
    }

    fn name(self) -> String {
        match self {
            FileId::Segment(number) => format!("{number:020}.seg"),
            FileId::Cold(number) => format!("{number:020}.cold"),
        }
    }

    /// The file with this name. `None` for any other name.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let number = name.split_once('.')?.0.parse().ok()?;
        [FileId::Segment(number), FileId::Cold(number)].into_iter().find(|file| file.name() == name)
    }
}

/// Parses the number in a segment's file name. `None` for any other name.
pub(crate) fn parse_name(name: &str) -> Option<u64> {
    FileId::parse(name).filter(|file| matches!(file, FileId::Segment(_))).map(FileId::number)
}

/// Whether a crash has interrupted the creation of this file. Nothing depends on such a file.
pub(crate) fn is_unfinished(name: &str) -> bool {
    name.strip_suffix(".new").and_then(FileId::parse).is_some()
}

/// The segments and cold files of one node.
#[derive(Debug)]
pub(crate) struct Segments {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Open handles, by the time of opening.
    open: Mutex<VecDeque<(FileId, Arc<dyn DiskFile>)>>,
}

impl Segments {
    /// Opens the `wal` directory of a data directory.
    pub(crate) fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Segments { disk, dir: wal_dir(data_dir), open: Mutex::default() }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn data_dir(&self) -> &Path {
        self.dir.parent().expect("the folder of the segments is in the data directory")
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    pub(crate) fn path(&self, file: impl Into<FileId>) -> PathBuf {
        self.dir.join(file.into().name())
    }

    /// The path of a file until it is complete.
    pub(crate) fn side_path(&self, file: FileId) -> PathBuf {
        self.dir.join(file.name() + ".new")
    }

    /// Creates a segment of `len` bytes. `first` is its first batch in pieces, or empty.
    ///
    /// The file is written and synced under a side name, renamed, and the directory synced, before a frame may be
    /// written to it. So a segment file always has a header, and a power cut cannot remove a file that has frames. If
    /// the disk has no space, nothing is left behind.
    pub(crate) fn create(&self, header: &SegmentHeader, len: u64, first: &[&[u8]]) -> io::Result<Box<dyn DiskFile>> {
        let side = self.side_path(header.number.into());
        let file = self.complete(&side, len, &[&[&header.encode()[..]], first].concat())?;
        self.name(&side, header.number.into())?;
        Ok(file)
    }

    /// Creates a durable file under a side name. Removes it if the disk has no space.
    pub(crate) fn complete(&self, side: &Path, len: u64, begin: &[&[u8]]) -> io::Result<Box<dyn DiskFile>> {
        let file = self.disk.create_new(side)?;
        match fill(&*file, len, begin) {
            Ok(()) => Ok(file),
            Err(error) if is_out_of_space(&error) => {
                self.disk.remove_file(side)?;
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Renames a complete file to its final name, durably. A lack of space is reported as a general failure here,
    /// because the file may already have its name.
    pub(crate) fn name(&self, side: &Path, file: FileId) -> io::Result<()> {
        let named = self.disk.rename(side, &self.path(file)).and_then(|()| self.disk.sync_dir(&self.dir));
        named.map_err(|error| io::Error::other(format!("cannot rename a file to {}: {error}", file.name())))
    }

    /// Reads and verifies the header of a segment.
    pub(crate) fn header(&self, number: u64) -> io::Result<Result<SegmentHeader, SegmentHeaderError>> {
        let mut bytes = [0; SEGMENT_HEADER_LEN as usize];
        self.reader(number)?.read_exact_at(0, &mut bytes)?;
        Ok(SegmentHeader::decode(&bytes))
    }

    /// Removes a cold file, or a segment that the manifest lists as deleted. If that fails, or a power cut brings the file
    /// back, it is removed after the next start.
    pub(crate) fn remove(&self, file: FileId) {
        if let Err(error) = self.disk.remove_file(&self.path(file)) {
            tracing::warn!(file = %self.path(file).display(), %error, "cannot remove an unused file");
        }

        // An open file keeps its space. Closing it takes long, so release the lock first.
        let handle = {
            let mut open = self.open.lock().expect("nothing panics while it holds the handles");
            open.iter().position(|(open, _)| *open == file).and_then(|at| open.remove(at))
        };
        drop(handle);
    }

    /// Returns a handle for reading a file.
    pub(crate) fn reader(&self, id: impl Into<FileId>) -> io::Result<Arc<dyn DiskFile>> {
        let id = id.into();
        let mut open = self.open.lock().expect("nothing panics while it holds the handles");
        if let Some((_, file)) = open.iter().find(|(open, _)| *open == id) {
            return Ok(file.clone());
        }

        let file: Arc<dyn DiskFile> = self.disk.open_read(&self.path(id))?.into();
        if open.len() == MAX_OPEN {
            open.pop_front();
        }
        open.push_back((id, file.clone()));
        Ok(file)
    }
}

/// Allocates `len` bytes for a new file, writes `begin` at its start, and syncs the file.
fn fill(file: &dyn DiskFile, len: u64, begin: &[&[u8]]) -> io::Result<()> {
    file.allocate(len)?;
    if !begin.is_empty() {
        file.write_all_at(0, begin)?;
    }
    file.sync_all()
}
