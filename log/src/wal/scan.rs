//! Reads and verifies a segment file, batch by batch.
//!
//! A *batch* is the frames of one write, and is valid only as a whole. Its header has a *mark*: the position up to which the
//! WAL was durable then. A *footer* is the summary of a sealed segment; its *directory* is the part without the locations of
//! entries.
use super::{
    footer::{Directory, segment_of},
    frame::{ALIGN, HEADER_LEN, Header, HeaderError, Kind, MAGIC, link, sum_header},
    payload::{BatchHeader, Mark, Position},
    segment::{Links, SEGMENT_HEADER_LEN},
    write_batch::BATCH_HEADER_LEN,
};
use crate::{
    id::{ClusterId, NodeId},
    world::DiskFile,
};
use std::io;

/// Bytes to read at a time.
const WINDOW: usize = 1 << 20;
/// Bytes to read at a time for a footer. Most directories fit.
pub(crate) const FOOTER_WINDOW: usize = 4 << 10;
/// Zeros to compare with, since most of a segment's unused part was never written.
static ZEROS: [u8; WINDOW] = [0; WINDOW];

/// The origin that all frames of a segment must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub segment: u64,
}

/// Why a scan stops.
#[derive(Debug)]
pub(crate) enum ScanError {
    /// The data at `offset` does not verify. The caller decides whether it is a torn write or corruption.
    Damage {
        offset: u64,
        what: String,
    },
    /// The frame is intact, but belongs to another node.
    Foreign {
        offset: u64,
        what: String,
    },
    /// The frame is intact, but a newer build wrote it.
    Unknown {
        offset: u64,
        what: String,
    },
    Io(io::Error),
}

impl From<io::Error> for ScanError {
    fn from(error: io::Error) -> Self {
        ScanError::Io(error)
    }
}

/// A frame of a verified batch.
#[derive(Debug)]
pub(crate) struct ScannedFrame {
    /// Offset of the frame in the segment.
    pub offset: u64,
    pub header: Header,
    pub header_bytes: [u8; HEADER_LEN],
    /// Empty for entries.
    pub payload: Vec<u8>,
}

/// A batch whose checksums, lengths and sequence numbers are all valid.
#[derive(Debug)]
pub(crate) struct Batch {
    pub header: BatchHeader,
    /// The batch header's frame, then the other frames.
    pub frames: Vec<ScannedFrame>,
}

impl Batch {
    /// Whether the batch is the footer of `segment`.
    pub(crate) fn is_footer_of(&self, segment: u64) -> bool {
        self.frames
            .get(1)
            .is_some_and(|frame| frame.header.kind == Kind::Footer && segment_of(&frame.payload) == Some(segment))
    }
}

/// A footer without its tables, whose checksums are all valid.
#[derive(Debug)]
pub(crate) struct ScannedFooter {
    pub directory: Directory,
    /// The links that its batch header and the footer itself carry.
    pub links: Links,
    /// The links that the next batch header and the next footer must carry.
    pub next_links: Links,
}

/// The content of a file after its last valid batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Remainder {
    /// The highest mark in that content.
    pub mark: Option<Mark>,
    /// Whether that content has only zeros.
    pub zeros: bool,
}

/// A reader of one segment file.
#[derive(Debug)]
pub(crate) struct Scan<'a> {
    file: &'a dyn DiskFile,
    len: u64,
    origin: Origin,
    /// Start of the next batch.
    offset: u64,
    /// Sequence number of the next frame.
    sequence: u64,
    window: Vec<u8>,
    window_at: u64,
    /// Minimum number of bytes to read at a time.
    read: usize,
    /// Payloads of entries below this offset are not verified.
    pub(super) unverified_below: u64,
}

impl<'a> Scan<'a> {
    /// Starts at the first batch.
    pub(crate) fn new(file: &'a dyn DiskFile, origin: Origin, first_sequence: u64) -> io::Result<Self> {
        Self::at(file, origin, SEGMENT_HEADER_LEN, first_sequence, WINDOW)
    }

    /// Starts at the batch at `offset`, whose header has the sequence number `sequence`. Reads at least `read` bytes at
    /// a time.
    pub(crate) fn at(
        file: &'a dyn DiskFile,
        origin: Origin,
        offset: u64,
        sequence: u64,
        read: usize,
    ) -> io::Result<Self> {
        let len = file.len()?;
        Ok(Scan { file, len, origin, offset, sequence, window: Vec::new(), window_at: 0, read, unverified_below: 0 })
    }

    /// Reads the footer whose batch is at `offset`, without its tables.
    pub(crate) fn footer(
        file: &'a dyn DiskFile,
        origin: Origin,
        offset: u64,
        sequence: u64,
    ) -> Result<ScannedFooter, ScanError> {
        let mut scan = Self::at(file, origin, offset, sequence, FOOTER_WINDOW)?;
        let batch = scan.frame(offset, sequence)?;
        let batch_header = (batch.header.kind == Kind::BatchHeader).then(|| BatchHeader::decode(&batch.payload));

        let at = offset + BATCH_HEADER_LEN;
        let (header, header_bytes) = scan.header(at, sequence + 1)?;
        let announced = batch_header.flatten().is_some_and(|batch| {
            (batch.frames, batch.headers_crc) == (1, sum_header(0, &header_bytes))
                && u64::from(batch.bytes) == header.frame_len()
        });
        if header.kind != Kind::Footer || !announced {
            return Err(damage(offset, "expected a footer, found another batch"));
        }

        let directory = scan.directory(at + HEADER_LEN as u64, header.len.into())?;
        Ok(ScannedFooter {
            directory,
            links: Links { batches: batch.header.link, footers: header.link },
            next_links: Links { batches: link(&batch.header_bytes), footers: link(&header_bytes) },
        })
    }

    /// Reads the directory at the start of a footer's payload of `len` bytes.
    fn directory(&mut self, offset: u64, len: u64) -> Result<Directory, ScanError> {
        let segment = self.origin.segment;
        let head = self.bytes(offset, Directory::HEAD_LEN as u64)?.and_then(|head| head.first_chunk());
        let directory_len = head.map(Directory::len).filter(|&directory| directory <= len);
        let bytes = match directory_len {
            Some(directory_len) => self.bytes(offset, directory_len)?,
            None => None,
        };

        let decoded = bytes.and_then(|bytes| Directory::decode(bytes, Position { segment, offset }, len));
        decoded.ok_or_else(|| damage(offset, "the directory of the footer does not verify"))
    }

    /// Start of the next batch, which is the end of the last one.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Length of the file.
    pub(crate) fn file_len(&self) -> u64 {
        self.len
    }

    /// Reads the next batch.
    pub(crate) fn next_batch(&mut self) -> Result<Batch, ScanError> {
        let begin = self.offset;
        let first = self.frame(begin, self.sequence)?;
        if first.header.kind != Kind::BatchHeader {
            return Err(damage(
                begin,
                format!("expected a batch header, found a frame of kind {:?}", first.header.kind),
            ));
        }
        let header = BatchHeader::decode(&first.payload)
            .ok_or_else(|| damage(begin, "the payload of the batch header is malformed"))?;

        let mut frames = vec![first];
        let mut offset = begin + BATCH_HEADER_LEN;
        let end = offset + u64::from(header.bytes);
        let mut headers_crc = 0;
        for _ in 0..header.frames {
            let frame = self.frame(offset, self.sequence + frames.len() as u64)?;
            headers_crc = sum_header(headers_crc, &frame.header_bytes);
            offset += frame.header.frame_len();
            frames.push(frame);
        }
        if offset != end || headers_crc != header.headers_crc {
            return Err(damage(begin, "the frames do not match the batch header"));
        }

        self.offset = end;
        self.sequence += frames.len() as u64;
        Ok(Batch { header, frames })
    }

    /// Reads the next frame before `end` that verifies by itself. After the last one, batches are read from `end` on.
    pub(super) fn next_intact_frame(&mut self, end: Mark) -> io::Result<Option<ScannedFrame>> {
        for offset in (self.offset..end.at.offset).step_by(ALIGN as usize) {
            let head = self.bytes(offset, HEADER_LEN as u64)?.and_then(|head| head.first_chunk());
            let Some(Ok(Header { sequence, .. })) = head.map(Header::decode) else { continue };

            let last_possible = end.sequence.min(self.sequence + (offset - self.offset) / HEADER_LEN as u64);
            match self.frame(offset, sequence) {
                Ok(frame) if (self.sequence..=last_possible).contains(&sequence) => {
                    self.offset = offset + frame.header.frame_len();
                    self.sequence = sequence + 1;
                    return Ok(Some(frame));
                }
                Err(ScanError::Io(error)) => return Err(error),
                _ => {}
            }
        }

        self.offset = end.at.offset;
        self.sequence = self.sequence.max(end.sequence.saturating_add(1));
        Ok(None)
    }

    /// Searches the file from the current position to its end.
    pub(crate) fn rest(&mut self) -> io::Result<Remainder> {
        let mut rest = Remainder { mark: None, zeros: true };
        let mut offset = self.offset;
        while offset < self.len {
            let window = self.window(offset)?;
            let here = window.len() as u64;
            if window != &ZEROS[..window.len()] {
                rest.zeros = false;
                let chunks = window.chunks(ALIGN as usize).zip((offset..).step_by(ALIGN as usize));
                let found: Vec<u64> = chunks.filter(|(chunk, _)| chunk.starts_with(&MAGIC)).map(|(_, at)| at).collect();
                for at in found {
                    rest.mark = rest.mark.into_iter().chain(self.mark_at(at)?).max_by_key(|mark| mark.at);
                }
            }
            offset += here;
        }
        Ok(rest)
    }

    /// Reads the mark of the batch header at `offset`. `None` if there is no valid one.
    fn mark_at(&mut self, offset: u64) -> io::Result<Option<Mark>> {
        let origin = self.origin;
        let Some(bytes) = self.bytes(offset, BATCH_HEADER_LEN)? else { return Ok(None) };
        let (head, payload) =
            bytes.split_first_chunk::<HEADER_LEN>().expect("a batch header is longer than a frame header");
        let Ok(header) = Header::decode(head) else { return Ok(None) };

        let payload = &payload[..BatchHeader::LEN];
        let ours = Origin { cluster: header.cluster, node: header.node, segment: header.segment } == origin;
        let intact = header.kind == Kind::BatchHeader && ours && crc32c::crc32c(payload) == header.crc;
        Ok(BatchHeader::decode(payload).filter(|_| intact).map(|batch| batch.mark))
    }

    /// Reads the frame at `offset`, which must have the sequence number `sequence`.
    pub(super) fn frame(&mut self, offset: u64, sequence: u64) -> Result<ScannedFrame, ScanError> {
        let (header, header_bytes) = self.header(offset, sequence)?;
        if header.kind.is_entry() && offset < self.unverified_below {
            return Ok(ScannedFrame { offset, header, header_bytes, payload: Vec::new() });
        }

        let Some(rest) = self.bytes(offset + HEADER_LEN as u64, header.frame_len() - HEADER_LEN as u64)? else {
            return Err(damage(offset, format!("the file ends inside frame {sequence}")));
        };
        let (payload, padding) = rest.split_at(header.len as usize);
        if crc32c::crc32c(payload) != header.crc {
            return Err(damage(offset, format!("the checksum of the payload of frame {sequence} does not match")));
        }
        if padding.iter().any(|&byte| byte != 0) {
            return Err(damage(offset, format!("the padding of frame {sequence} is not zero")));
        }

        // Recovery needs the locations of entries, not their payloads.
        let payload = if header.kind.is_entry() { Vec::new() } else { payload.to_vec() };
        Ok(ScannedFrame { offset, header, header_bytes, payload })
    }

    /// Reads the header of the frame at `offset`, which must have the sequence number `sequence`.
    pub(super) fn header(&mut self, offset: u64, sequence: u64) -> Result<(Header, [u8; HEADER_LEN]), ScanError> {
        let origin = self.origin;
        let Some(bytes) = self.bytes(offset, HEADER_LEN as u64)? else {
            return Err(damage(offset, "the file ends where a frame header should be"));
        };
        let header_bytes: [u8; HEADER_LEN] = bytes.try_into().expect("`bytes` returns the requested length");
        let header = Header::decode(&header_bytes).map_err(|error| match error {
            HeaderError::Unknown { .. } => ScanError::Unknown { offset, what: error.to_string() },
            HeaderError::Zeros | HeaderError::Magic | HeaderError::Crc | HeaderError::Length(_) => {
                damage(offset, error.to_string())
            }
        })?;

        if (header.cluster, header.node) != (origin.cluster, origin.node) {
            let what = format!("the frame was written by node {} of cluster {}", header.node, header.cluster);
            return Err(ScanError::Foreign { offset, what });
        }
        if header.segment != origin.segment {
            return Err(damage(offset, format!("the frame belongs to segment {}", header.segment)));
        }
        if header.sequence != sequence {
            return Err(damage(offset, format!("expected frame {sequence}, found frame {}", header.sequence)));
        }
        Ok((header, header_bytes))
    }

    /// Returns `len` bytes from `offset` on. `None` if the file is shorter.
    fn bytes(&mut self, offset: u64, len: u64) -> io::Result<Option<&[u8]>> {
        let Some(end) = offset.checked_add(len).filter(|&end| end <= self.len) else { return Ok(None) };
        if offset < self.window_at || end > self.window_at + self.window.len() as u64 {
            let want = (len.max(self.read as u64)).min(self.len - offset) as usize;
            self.window.resize(want, 0);
            self.window_at = offset;
            if let Err(error) = self.file.read_exact_at(offset, &mut self.window) {
                self.window.clear();
                return Err(error);
            }
        }

        let from = (offset - self.window_at) as usize;
        Ok(Some(&self.window[from..from + len as usize]))
    }

    /// Returns up to [`WINDOW`] bytes from `offset` on, which must be inside the file.
    fn window(&mut self, offset: u64) -> io::Result<&[u8]> {
        let len = (WINDOW as u64).min(self.len - offset);
        Ok(self.bytes(offset, len)?.unwrap_or_default())
    }
}

fn damage(offset: u64, what: impl Into<String>) -> ScanError {
    ScanError::Damage { offset, what: what.into() }
}
