//! The operations that callers queue for the WAL's writer, and how the writer encodes them as one batch of frames.
//!
//! A *batch* here is what one write and one sync put on disk, not a batch of records. A *frame* is one checksummed item in it.
//! A *mark* is a batch without frames, which states that everything before it is durable. Each frame has a *link*, the hash of
//! the previous frame header of its partition, and the *log hash*, a running hash over the entries of that partition.
use super::{
    EntryKind, PeerIdentity, WalEntry,
    footer::FrameRange,
    frame::{BATCHES, FOOTERS, HEADER_LEN, Header, Kind, LogHash, PEERS, frame_len, link, sum_header},
    memory::{Core, HotEntry},
    payload::{BatchHeader, Mark, Position},
    segment::Links,
};
use crate::id::{ClusterId, LogId, NodeId, Vote};
use bytes::Bytes;
use std::{collections::HashMap, io, sync::Arc};

/// Called once: with `Ok` when the operation is on disk, else with the error.
pub(crate) type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// An operation that a caller queues for the writer. `core` is the in-memory state of its partition.
pub(crate) enum Op {
    Append {
        core: Arc<Core>,
        entries: Vec<HotEntry>,
        done: Callback,
    },
    Vote {
        core: Arc<Core>,
        vote: Vote,
        done: Callback,
    },
    Truncate {
        core: Arc<Core>,
        first_removed: u64,
        hash: LogHash,
        done: Callback,
    },
    Purge {
        core: Arc<Core>,
        upto: LogId,
        upto_hash: LogHash,
        hash: LogHash,
        done: Callback,
    },
    Reset {
        core: Arc<Core>,
        last: LogId,
        done: Callback,
    },
    Committed {
        core: Arc<Core>,
        id: LogId,
    },
    /// Writes the committed positions that wait for another batch.
    WriteCommitted,
    Peer {
        peer: PeerIdentity,
        done: Callback,
    },
    /// Asks for a mark after all frames that are durable now.
    Mark {
        done: Callback,
    },
    /// Asks for a new segment, if this is still the current one.
    Rotate {
        segment: u64,
    },
    /// Sent by the writer's own timer, to check whether a mark is due.
    Alarm,
}

impl Op {
    /// Reports the failure of the operation to its caller.
    pub(crate) fn fail(self, error: io::Error) {
        match self {
            Op::Append { done, .. }
            | Op::Vote { done, .. }
            | Op::Truncate { done, .. }
            | Op::Purge { done, .. }
            | Op::Reset { done, .. }
            | Op::Mark { done }
            | Op::Peer { done, .. } => done(Err(error)),
            Op::Committed { .. } | Op::WriteCommitted | Op::Rotate { .. } | Op::Alarm => {}
        }
    }
}

/// The change that takes effect once a frame is on disk.
pub(crate) enum Change {
    Entry(EntryKind, LogHash),
    Vote(Vote),
    Truncate(LogHash),
    Purge {
        /// The log hash after the frame.
        hash: LogHash,
        /// The log hash after the last purged entry.
        upto_hash: LogHash,
    },
    Reset,
    Committed,
    Peer(PeerIdentity),
    Footer,
}

/// A frame without its position in the log.
pub(crate) struct Frame {
    /// `None` if the frame belongs to no partition.
    pub core: Option<Arc<Core>>,
    pub change: Change,
    pub id: LogId,
    pub payload: Bytes,
    pub crc: u32,
}

impl Frame {
    pub(super) fn new(core: Option<Arc<Core>>, change: Change, id: LogId, payload: Bytes) -> Self {
        let crc = crc32c::crc32c(&payload);
        Frame { core, change, id, payload, crc }
    }

    pub(super) fn entry(core: Arc<Core>, HotEntry { entry, hash }: HotEntry) -> Self {
        let WalEntry { id, kind, payload, crc } = entry;
        Frame { core: Some(core), change: Change::Entry(kind, hash), id, payload, crc }
    }

    pub(crate) fn committed(core: Arc<Core>, id: LogId) -> Self {
        Frame::new(Some(core), Change::Committed, id, Bytes::new())
    }

    pub(crate) fn footer(payload: Vec<u8>) -> Self {
        Frame::new(None, Change::Footer, LogId::default(), payload.into())
    }

    pub(crate) fn len(&self) -> u64 {
        frame_len(self.payload.len() as u64)
    }

    pub(super) fn partition(&self) -> u64 {
        match &self.core {
            Some(core) => core.id().0,
            None if matches!(self.change, Change::Footer) => FOOTERS,
            None => PEERS,
        }
    }

    fn content(&self) -> FrameContent<'_> {
        let hash = match self.change {
            Change::Entry(_, hash) | Change::Truncate(hash) | Change::Purge { hash, .. } => Some(hash),
            Change::Reset => Some([0; 16]),
            Change::Vote(_) | Change::Committed | Change::Peer(_) | Change::Footer => None,
        };
        FrameContent { kind: self.kind(), id: self.id, payload: &self.payload, crc: self.crc, hash }
    }

    fn kind(&self) -> Kind {
        match self.change {
            Change::Entry(kind, _) => kind.into(),
            Change::Vote(_) => Kind::Vote,
            Change::Truncate(_) => Kind::Truncate,
            Change::Purge { .. } => Kind::Purge,
            Change::Reset => Kind::Reset,
            Change::Committed => Kind::Committed,
            Change::Peer(_) => Kind::Peer,
            Change::Footer => Kind::Footer,
        }
    }
}

impl From<EntryKind> for Kind {
    fn from(kind: EntryKind) -> Self {
        match kind {
            EntryKind::Blank => Kind::Blank,
            EntryKind::Membership => Kind::Membership,
            EntryKind::Batch => Kind::Entry,
        }
    }
}

/// The link and the log hash after the last frame of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Chain {
    pub link: u64,
    pub hash: LogHash,
}

/// The end of the log: position, sequence number and links of the next frame.
#[derive(Debug)]
pub(crate) struct Tail {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Start of the next batch.
    pub at: Position,
    /// Sequence number of the next frame.
    pub sequence: u64,
    /// Sequence number of the first frame in the current segment.
    pub first_sequence: u64,
    /// By raw partition id, including the reserved ids of frames that belong to no partition.
    pub chains: HashMap<u64, Chain>,
    /// The last position known to be durable.
    pub durable: Mark,
}

impl Tail {
    /// The link that the next frame of a partition carries.
    pub(crate) fn link(&self, partition: u64) -> u64 {
        self.chains.get(&partition).map_or(0, |chain| chain.link)
    }

    /// The links that the next batch header and the next footer carry.
    pub(crate) fn links(&self) -> Links {
        Links { batches: self.link(BATCHES), footers: self.link(FOOTERS) }
    }

    /// The frames written to the current segment so far.
    pub(crate) fn frame_range(&self) -> FrameRange {
        FrameRange {
            segment: self.at.segment,
            end: self.at.offset,
            first_sequence: self.first_sequence,
            last_sequence: self.sequence - 1,
        }
    }

    /// Encodes the header of a frame, and advances the chain of its partition.
    fn header(&mut self, sequence: u64, partition: u64, frame: &FrameContent<'_>) -> [u8; HEADER_LEN] {
        let chain = self.chains.entry(partition).or_default();
        chain.hash = frame.hash.unwrap_or(chain.hash);

        let header = Header {
            kind: frame.kind,
            cluster: self.cluster,
            node: self.node,
            segment: self.at.segment,
            sequence,
            partition,
            term: frame.id.term,
            index: frame.id.index,
            len: u32::try_from(frame.payload.len()).expect("a payload is shorter than 4 GiB"),
            crc: frame.crc,
            link: chain.link,
            hash: chain.hash,
        };

        let bytes = header.encode();
        chain.link = link(&bytes);
        bytes
    }
}

/// The fields of a frame header that do not depend on its position.
struct FrameContent<'a> {
    kind: Kind,
    id: LogId,
    payload: &'a [u8],
    crc: u32,
    /// The log hash after the frame, if the frame changes it.
    hash: Option<LogHash>,
}

/// Length of the frame of a batch header, in bytes.
pub(crate) const BATCH_HEADER_LEN: u64 = frame_len(BatchHeader::LEN as u64);

/// Minimum size, in bytes, at which a payload is written from its own buffer. Copying a shorter one costs less than
/// another buffer in the write.
const GATHER_FROM: usize = 2048;

/// An encoded batch. Large payloads are referenced, not copied.
#[derive(Debug)]
pub(crate) struct EncodedBatch {
    /// Headers, small payloads and padding.
    buffer: Vec<u8>,
    large: Vec<LargePayload>,
    /// Offset of each frame in the segment, without the batch header.
    pub offsets: Vec<u64>,
    /// Length of the batch in bytes.
    pub len: u64,
}

/// A payload that is written from its own buffer.
#[derive(Debug)]
struct LargePayload {
    /// Insertion point in [`EncodedBatch::buffer`].
    at: usize,
    payload: Bytes,
}

impl EncodedBatch {
    /// Encodes a batch at the tail, and advances the tail. A batch without frames is a mark.
    pub(crate) fn new(frames: &[Frame], tail: &mut Tail) -> Self {
        let mut encoded = EncodedBatch {
            buffer: vec![0; BATCH_HEADER_LEN as usize],
            large: Vec::new(),
            offsets: Vec::with_capacity(frames.len()),
            len: BATCH_HEADER_LEN,
        };

        let is_copied = |frame: &&Frame| frame.payload.len() < GATHER_FROM;
        encoded.buffer.reserve(frames.iter().filter(is_copied).map(Frame::len).sum::<u64>() as usize);

        let mut headers_crc = 0;
        for (frame, sequence) in frames.iter().zip(tail.sequence + 1..) {
            encoded.offsets.push(tail.at.offset + encoded.len);
            let header = tail.header(sequence, frame.partition(), &frame.content());
            headers_crc = sum_header(headers_crc, &header);
            encoded.push(&header, &frame.payload);
        }
        encoded.put_batch_header(frames.len(), headers_crc, tail);

        tail.sequence += 1 + frames.len() as u64;
        tail.at.offset += encoded.len;
        encoded
    }

    fn push(&mut self, header: &[u8; HEADER_LEN], payload: &Bytes) {
        self.buffer.extend_from_slice(header);
        if payload.len() >= GATHER_FROM {
            self.large.push(LargePayload { at: self.buffer.len(), payload: payload.clone() });
        } else {
            self.buffer.extend_from_slice(payload);
        }

        let len = frame_len(payload.len() as u64);
        let padding = len as usize - HEADER_LEN - payload.len();
        self.buffer.resize(self.buffer.len() + padding, 0);
        self.len += len;
    }

    fn put_batch_header(&mut self, frames: usize, headers_crc: u32, tail: &mut Tail) {
        let payload = BatchHeader {
            mark: tail.durable,
            frames: u32::try_from(frames).expect("a batch has fewer than 2^32 frames"),
            bytes: u32::try_from(self.len - BATCH_HEADER_LEN).expect("a batch is shorter than 4 GiB"),
            headers_crc,
        }
        .encode();

        let crc = crc32c::crc32c(&payload);
        let id = LogId::default();
        let content = FrameContent { kind: Kind::BatchHeader, id, payload: &payload, crc, hash: None };
        let header = tail.header(tail.sequence, BATCHES, &content);

        self.buffer[..HEADER_LEN].copy_from_slice(&header);
        self.buffer[HEADER_LEN..HEADER_LEN + payload.len()].copy_from_slice(&payload);
    }

    /// The bytes of the batch in order, for a vectored write.
    pub(crate) fn pieces(&self) -> Vec<&[u8]> {
        let mut pieces = Vec::with_capacity(2 * self.large.len() + 1);
        let mut from = 0;
        for LargePayload { at, payload } in &self.large {
            pieces.push(&self.buffer[from..*at]);
            pieces.push(payload);
            from = *at;
        }
        pieces.push(&self.buffer[from..]);
        pieces
    }
}
