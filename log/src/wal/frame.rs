//! The header of a frame: its fields, encoding and checksums. A *frame* is one item of the WAL, such as an entry, a vote or a
//! truncation. The frames of a partition form a chain: each has a *link*, the hash of the previous header.
//!
//! `docs/internals/disk-format.md` has the byte layout. Golden tests compare it with the code.
use crate::id::{ClusterId, NodeId};
use std::fmt;

/// Length of a frame header in bytes.
pub(crate) const HEADER_LEN: usize = 112;
/// The first four bytes of every frame.
pub(crate) const MAGIC: [u8; 4] = *b"CDWF";
/// Version of the frame format.
pub(crate) const VERSION: u8 = 1;
/// Reserved partition id of batch headers.
pub(crate) const BATCHES: u64 = u64::MAX;
/// Reserved partition id of peer identities. They cannot share the chain of [`BATCHES`]: a batch header contains a checksum of
/// the headers after it, so a link from one of these to the batch header would be circular.
pub(crate) const PEERS: u64 = u64::MAX - 1;
/// Reserved partition id of footers, and the lowest reserved id.
pub(crate) const FOOTERS: u64 = u64::MAX - 2;
/// Alignment of frames in bytes. Payloads are padded with zeros.
pub(crate) const ALIGN: u64 = 8;
/// Maximum payload of a frame in bytes. A header with a larger length is invalid, even if its checksum matches.
pub(crate) const MAX_PAYLOAD: u64 = 1 << 30;

/// A running hash over a partition's entries: equal on every replica that holds the same log up to the same index.
pub type LogHash = [u8; 16];

/// Kind of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Kind {
    /// The header of a batch of frames that were written together. Without frames, it is a *mark*: it only states how far the
    /// WAL is durable.
    BatchHeader = 1,
    /// The empty entry that begins a leader's term.
    Blank = 2,
    Membership = 3,
    /// An entry with a batch of records.
    Entry = 4,
    Vote = 5,
    /// Removes the entries from an index on.
    Truncate = 6,
    /// Removes the entries up to an index.
    Purge = 7,
    /// Entries up to this one are committed.
    Committed = 8,
    /// Empties the log. The vote stays.
    Reset = 9,
    /// The identity of a peer.
    Peer = 10,
    /// The summary of a sealed segment.
    Footer = 11,
}

impl Kind {
    fn from_u8(byte: u8) -> Option<Kind> {
        Some(match byte {
            1 => Kind::BatchHeader,
            2 => Kind::Blank,
            3 => Kind::Membership,
            4 => Kind::Entry,
            5 => Kind::Vote,
            6 => Kind::Truncate,
            7 => Kind::Purge,
            8 => Kind::Committed,
            9 => Kind::Reset,
            10 => Kind::Peer,
            11 => Kind::Footer,
            _ => return None,
        })
    }

    /// Whether frames of this kind are entries of a partition's log.
    pub(crate) fn is_entry(self) -> bool {
        matches!(self, Kind::Blank | Kind::Membership | Kind::Entry)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub kind: Kind,
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Number of the segment. It reveals a frame in the wrong file.
    pub segment: u64,
    /// Sequence number of the frame in the node's log, from 1, without gaps.
    pub sequence: u64,
    /// Raw partition id, [`BATCHES`], [`PEERS`] or [`FOOTERS`].
    pub partition: u64,
    pub term: u64,
    pub index: u64,
    /// Length of the payload in bytes, without padding.
    pub len: u32,
    /// CRC32C of the payload.
    pub crc: u32,
    /// [`link`] of the previous frame of the same partition in this WAL; 0 for the first one.
    pub link: u64,
    /// Log hash of the partition after this frame.
    pub hash: LogHash,
}

/// Why a frame header is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderError {
    /// All bytes are zero: nothing was written here.
    Zeros,
    Magic,
    Crc,
    Length(u32),
    /// The header is intact, but this build does not know its format or kind. This is not damage.
    Unknown {
        what: &'static str,
        value: u64,
    },
}

impl fmt::Display for HeaderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HeaderError::Zeros => write!(f, "expected a frame header, found zeros"),
            HeaderError::Magic => write!(f, "expected a frame header, found other data"),
            HeaderError::Crc => write!(f, "the checksum of the frame header does not match"),
            HeaderError::Length(len) => write!(f, "the frame header has an invalid payload length of {len} bytes"),
            HeaderError::Unknown { what, value } => {
                write!(f, "the frame has {what} {value}, which this build does not know")
            }
        }
    }
}

impl Header {
    pub(crate) fn encode(&self) -> [u8; HEADER_LEN] {
        let mut bytes = [0; HEADER_LEN];
        bytes[0..4].copy_from_slice(&MAGIC);
        bytes[4] = VERSION;
        bytes[5] = self.kind as u8;
        // 6..8: flags, none defined.
        bytes[8..24].copy_from_slice(&self.cluster.0);
        bytes[24..32].copy_from_slice(&self.node.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.segment.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.partition.to_le_bytes());
        bytes[56..64].copy_from_slice(&self.term.to_le_bytes());
        bytes[64..72].copy_from_slice(&self.index.to_le_bytes());
        bytes[72..76].copy_from_slice(&self.len.to_le_bytes());
        bytes[76..80].copy_from_slice(&self.crc.to_le_bytes());
        bytes[80..88].copy_from_slice(&self.link.to_le_bytes());
        bytes[88..104].copy_from_slice(&self.hash);
        // 104..108: reserved.

        let crc = crc32c::crc32c(&bytes[..108]);
        bytes[108..112].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a header. Checks its checksum before it uses any other field.
    pub(crate) fn decode(bytes: &[u8; HEADER_LEN]) -> Result<Header, HeaderError> {
        if bytes[0..4] != MAGIC {
            return Err(if bytes.iter().all(|&b| b == 0) { HeaderError::Zeros } else { HeaderError::Magic });
        }
        if crc32c::crc32c(&bytes[..108]) != u32_at(bytes, 108) {
            return Err(HeaderError::Crc);
        }

        if bytes[4] != VERSION {
            return Err(HeaderError::Unknown { what: "format version", value: bytes[4].into() });
        }
        let kind = Kind::from_u8(bytes[5]).ok_or(HeaderError::Unknown { what: "kind", value: bytes[5].into() })?;
        let flags = u16::from_le_bytes([bytes[6], bytes[7]]);
        if flags != 0 {
            return Err(HeaderError::Unknown { what: "flags", value: flags.into() });
        }
        if u32_at(bytes, 104) != 0 {
            return Err(HeaderError::Unknown { what: "reserved bits", value: u32_at(bytes, 104).into() });
        }

        let len = u32_at(bytes, 72);
        if u64::from(len) > MAX_PAYLOAD {
            return Err(HeaderError::Length(len));
        }

        Ok(Header {
            kind,
            cluster: ClusterId(id_at(bytes, 8)),
            node: u64_at(bytes, 24),
            segment: u64_at(bytes, 32),
            sequence: u64_at(bytes, 40),
            partition: u64_at(bytes, 48),
            term: u64_at(bytes, 56),
            index: u64_at(bytes, 64),
            len,
            crc: u32_at(bytes, 76),
            link: u64_at(bytes, 80),
            hash: id_at(bytes, 88),
        })
    }

    /// Length of the whole frame in a segment, in bytes.
    pub(crate) fn frame_len(&self) -> u64 {
        frame_len(self.len.into())
    }
}

/// Length in a segment of a frame with `payload` bytes of payload: header, payload and padding.
pub(crate) const fn frame_len(payload: u64) -> u64 {
    (HEADER_LEN as u64 + payload).next_multiple_of(ALIGN)
}

/// The link to a frame, which the next frame of the same partition carries: a hash of the header. It covers the payload
/// and all frames before, since the header has the payload's checksum and its own link.
pub(crate) fn link(previous: &[u8; HEADER_LEN]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(previous)
}

/// Adds a frame header to the checksum in the batch header. Leaves out the header's own checksum, because a CRC over
/// bytes and their CRC is a constant.
pub(crate) fn sum_header(sum: u32, header: &[u8; HEADER_LEN]) -> u32 {
    crc32c::crc32c_append(sum, &header[..HEADER_LEN - 4])
}

/// Computes the log hash after an entry, from the log hash before it.
pub(crate) fn log_hash(previous: &LogHash, index: u64, term: u64, crc: u32) -> LogHash {
    let mut bytes = [0; 36];
    bytes[0..16].copy_from_slice(previous);
    bytes[16..24].copy_from_slice(&index.to_le_bytes());
    bytes[24..32].copy_from_slice(&term.to_le_bytes());
    bytes[32..36].copy_from_slice(&crc.to_le_bytes());
    xxhash_rust::xxh3::xxh3_128(&bytes).to_le_bytes()
}

/// Reads a little-endian `u32`. Panics if `at` is out of bounds.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("a slice of four bytes is four bytes long"))
}

/// Reads a little-endian `u64`. Panics if `at` is out of bounds.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("a slice of eight bytes is eight bytes long"))
}

/// Reads 16 bytes. Panics if `at` is out of bounds.
pub(crate) fn id_at(bytes: &[u8], at: usize) -> [u8; 16] {
    bytes[at..at + 16].try_into().expect("a slice of sixteen bytes is sixteen bytes long")
}
