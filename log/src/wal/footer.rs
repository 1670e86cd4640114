//! The footer of a sealed segment: a summary of its frames, so that a starting node need not read them. It has the state of
//! every partition (vote, bounds of the log, hashes), and the locations of the entries in the segment.
//!
//! ```text
//! payload of the frame:  directory                                     │ table │ table │ ...
//!                        head · peers · partitions, each with its      │ locations of a partition's
//!                        terms in this segment and its table's offset  │ entries in this segment
//! ```
//!
//! Recovery reads only the directory. Tables are loaded when a read needs them. The directory and each table have their own
//! checksum, because neither reader sees the whole payload. `docs/internals/disk-format.md` has the byte layout.
//!
//! **Invariant**: the bytes depend only on the frames before the footer. A scan of these frames gives the same footer.
use super::{
    PeerIdentity,
    durable::DurableState,
    frame::{ALIGN, HEADER_LEN, id_at, u32_at, u64_at},
    index::{Slot, Table, TableBlock},
    log_summary::{LogSummary, Terms},
    payload::{PEER_LEN, Position, decode_peer, encode_peer},
    write_batch::BATCH_HEADER_LEN,
};
use crate::id::{LogId, PartitionId, Vote};

/// Number of frames in a footer's batch: the batch header and the footer.
pub(crate) const FOOTER_FRAMES: u64 = 2;
const HEAD_LEN: usize = 56;
const PARTITION_LEN: usize = 152;
const TERM_LEN: usize = 16;
const LOG_ID_LEN: usize = 16;
/// Bytes after a directory: its checksum (4) and zeros (4).
const CRC_LEN: usize = 8;

const VOTE: u8 = 1;
const VOTE_COMMITTED: u8 = 2;
const COMMITTED: u8 = 4;
const PURGED: u8 = 8;
const LAST: u8 = 16;
/// Flag: the log was reset (emptied), and `last_before_reset` follows the fixed part.
const RESET: u8 = 32;
const ALL_FLAGS: u8 = VOTE | VOTE_COMMITTED | COMMITTED | PURGED | LAST | RESET;

/// The frames that a footer summarizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameRange {
    pub segment: u64,
    /// End of their last batch, as an offset in the segment.
    pub end: u64,
    /// Sequence numbers of the first and the last frame. Without frames, the last one is `first_sequence - 1`.
    pub first_sequence: u64,
    pub last_sequence: u64,
}

/// Encodes a footer.
#[derive(Debug)]
pub(crate) struct FooterBuilder {
    directory: Vec<u8>,
    tables: Vec<u8>,
    partitions: u32,
}

impl FooterBuilder {
    pub(crate) fn new<'a>(
        range: FrameRange,
        peers_link: u64,
        peers: impl ExactSizeIterator<Item = &'a PeerIdentity>,
    ) -> Self {
        let mut directory = Vec::new();
        for number in [range.segment, range.end, range.first_sequence, range.last_sequence, peers_link] {
            directory.extend(number.to_le_bytes());
        }
        directory.extend(u32::try_from(peers.len()).expect("a cluster has few nodes").to_le_bytes());
        directory.resize(HEAD_LEN, 0);

        for peer in peers {
            directory.extend(encode_peer(peer));
        }
        FooterBuilder { directory, tables: Vec::new(), partitions: 0 }
    }

    /// Adds a partition. Partitions must be added in the order of their ids.
    pub(crate) fn add(&mut self, id: PartitionId, link: u64, durable: &DurableState) {
        let DurableState { vote, committed, last_before_reset, resets, log, index } = durable;
        let table = index.active();
        let slots: Vec<u8> = table.slots.iter().flat_map(|slot| slot.encode()).collect();
        let runs: Vec<LogId> = log.terms.within(table.range()).collect();

        let flag = |bit: u8, set: bool| if set { bit } else { 0 };
        let mut part = [0; PARTITION_LEN];
        part[0..8].copy_from_slice(&id.0.to_le_bytes());
        part[8..16].copy_from_slice(&link.to_le_bytes());
        part[16..32].copy_from_slice(&log.hash);
        part[32] = flag(VOTE, vote.is_some())
            | flag(VOTE_COMMITTED, vote.is_some_and(|vote| vote.committed))
            | flag(COMMITTED, committed.is_some())
            | flag(PURGED, log.purged.is_some())
            | flag(LAST, log.last.is_some())
            | flag(RESET, last_before_reset.is_some());
        part[34..36].copy_from_slice(&resets.to_le_bytes());
        part[36..40].copy_from_slice(&u32::try_from(runs.len()).expect("fewer than entries").to_le_bytes());

        let vote = vote.unwrap_or_default();
        part[40..48].copy_from_slice(&vote.term.to_le_bytes());
        part[48..56].copy_from_slice(&vote.node.to_le_bytes());
        put_log_id(&mut part[56..72], *committed);
        put_log_id(&mut part[72..88], log.purged);
        part[88..104].copy_from_slice(&log.purged_hash);
        put_log_id(&mut part[104..120], log.last);
        part[120..128].copy_from_slice(&log.begins.to_le_bytes());

        if !table.slots.is_empty() {
            let count = u32::try_from(table.slots.len()).expect("a segment holds fewer entries than bytes");
            part[128..136].copy_from_slice(&table.first.to_le_bytes());
            part[136..140].copy_from_slice(&count.to_le_bytes());
            part[140..144].copy_from_slice(&crc32c::crc32c(&slots).to_le_bytes());
            part[144..148].copy_from_slice(&(self.tables.len() as u32).to_le_bytes());
            part[148..152].copy_from_slice(&((table.frame_bytes(&table.range()) / ALIGN) as u32).to_le_bytes());
        }

        self.directory.extend(part);
        if let Some(LogId { term, index }) = last_before_reset {
            self.directory.extend([term, index].into_iter().flat_map(|number| number.to_le_bytes()));
        }
        for LogId { term, index } in runs {
            self.directory.extend(index.to_le_bytes());
            self.directory.extend(term.to_le_bytes());
        }
        self.tables.extend(slots);
        self.partitions += 1;
    }

    /// Returns the payload of the footer.
    pub(crate) fn finish(self) -> Vec<u8> {
        let FooterBuilder { mut directory, tables, partitions } = self;
        let len = u32::try_from(directory.len() + CRC_LEN).expect("a directory is bounded by the partitions of a node");
        directory[44..48].copy_from_slice(&partitions.to_le_bytes());
        directory[48..52].copy_from_slice(&len.to_le_bytes());

        directory.extend(crc32c::crc32c(&directory).to_le_bytes());
        directory.extend([0; 4]);
        directory.extend(tables);
        directory
    }
}

/// Estimates the length of a footer's frame in bytes.
pub(crate) fn estimate(peers: usize, partitions: usize, entries: u64) -> u64 {
    // Assumes one change of term per partition. If there are more, the file grows.
    let directory = HEAD_LEN + CRC_LEN + peers * PEER_LEN + partitions * (PARTITION_LEN + TERM_LEN);
    super::frame::frame_len(directory as u64 + entries * Slot::LEN as u64)
}

/// The state of one partition in a footer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionFooter {
    pub id: PartitionId,
    pub link: u64,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub last_before_reset: Option<LogId>,
    pub resets: u16,
    /// Has only the terms of the entries in this segment.
    pub log: LogSummary,
    /// The table of these entries; `None` if the segment has none.
    pub block: Option<TableBlock>,
}

/// A footer without its tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Directory {
    pub range: FrameRange,
    pub peers_link: u64,
    pub peers: Vec<PeerIdentity>,
    pub partitions: Vec<PartitionFooter>,
}

impl Directory {
    /// Bytes that [`Directory::len`] needs.
    pub(crate) const HEAD_LEN: usize = HEAD_LEN;

    /// Length of the directory according to its first [`Directory::HEAD_LEN`] bytes, in bytes.
    pub(crate) fn len(head: &[u8; HEAD_LEN]) -> u64 {
        u32_at(head, 48).into()
    }

    /// Decodes the directory of a payload that was just encoded.
    pub(crate) fn of_payload(payload: &[u8], at: Position) -> Directory {
        let head = payload.first_chunk().expect("a footer has a head");
        let directory = payload.get(..Directory::len(head) as usize);
        let decoded = directory.and_then(|bytes| Directory::decode(bytes, at, payload.len() as u64));
        decoded.expect("an encoded footer can be decoded")
    }

    /// Decodes a directory at the start of a payload. The payload is at `at` and has `payload` bytes. `None` if it does
    /// not verify.
    pub(crate) fn decode(bytes: &[u8], at: Position, payload: u64) -> Option<Directory> {
        let (covered, crc) = bytes.split_at_checked(bytes.len().checked_sub(CRC_LEN)?)?;
        let intact = crc[..4] == crc32c::crc32c(covered).to_le_bytes() && crc[4..] == [0; 4];
        let (head, rest) = covered.split_first_chunk::<HEAD_LEN>().filter(|_| intact)?;
        if Directory::len(head) != bytes.len() as u64 || u32_at(head, 52) != 0 {
            return None;
        }

        let tables = TableArea { at, directory: bytes.len() as u64, payload };
        let mut rest = ByteReader(rest);
        let peers: Option<Vec<_>> = (0..u32_at(head, 40)).map(|_| decode_peer(rest.take(PEER_LEN)?)).collect();
        let partitions: Option<Vec<_>> = (0..u32_at(head, 44)).map(|_| decode_partition(&mut rest, &tables)).collect();

        let range = FrameRange {
            segment: u64_at(head, 0),
            end: u64_at(head, 8),
            first_sequence: u64_at(head, 16),
            last_sequence: u64_at(head, 24),
        };
        let directory = Directory { range, peers_link: u64_at(head, 32), peers: peers?, partitions: partitions? };
        let ordered = directory.partitions.is_sorted_by(|a, b| a.id < b.id);
        (rest.0.is_empty() && ordered).then_some(directory)
    }
}

/// Position of a footer's payload, given the position of its batch.
pub(crate) fn payload_of(at: Position) -> Position {
    Position { offset: at.offset + BATCH_HEADER_LEN + HEADER_LEN as u64, ..at }
}

/// The segment that a footer summarizes. Does not check the rest of the payload.
pub(crate) fn segment_of(payload: &[u8]) -> Option<u64> {
    payload.get(..8).map(|bytes| u64_at(bytes, 0))
}

/// Decodes the table that a directory refers to. `None` if it does not verify.
pub(crate) fn decode_table(bytes: &[u8], block: &TableBlock) -> Option<Table> {
    let (slots, rest) = bytes.as_chunks();
    let intact = rest.is_empty() && slots.len() == block.count as usize && crc32c::crc32c(bytes) == block.crc;
    intact.then(|| Table { first: block.first, slots: slots.iter().map(Slot::decode).collect() })
}

/// The part of a footer's payload that holds the tables.
struct TableArea {
    /// Start of the payload.
    at: Position,
    directory: u64,
    payload: u64,
}

impl TableArea {
    /// The table that the fixed part of a partition names. `None` if it exceeds the payload.
    fn block(&self, part: &[u8]) -> Option<TableBlock> {
        let first = u64_at(part, 128);
        let [count, crc, offset, frame_units] = [136, 140, 144, 148].map(|at| u32_at(part, at));
        let begin = self.directory.checked_add(offset.into())?;
        let end = begin.checked_add(u64::from(count) * Slot::LEN as u64)?;
        let at = Position { offset: self.at.offset + begin, ..self.at };
        let fits = end <= self.payload && first.checked_add(count.into()).is_some();
        fits.then_some(TableBlock { at, first, count, crc, bytes: u64::from(frame_units) * ALIGN })
    }
}

struct ByteReader<'a>(&'a [u8]);

impl<'a> ByteReader<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }
}

fn decode_partition(bytes: &mut ByteReader<'_>, tables: &TableArea) -> Option<PartitionFooter> {
    let part = bytes.take(PARTITION_LEN)?;
    // An unknown flag may change the meaning of the rest, so read the frames instead.
    if part[32] & !ALL_FLAGS != 0 || part[33] != 0 {
        return None;
    }

    let has = |bit: u8| part[32] & bit != 0;
    let log_id = |at: usize, bit: u8| has(bit).then(|| LogId { term: u64_at(part, at), index: u64_at(part, at + 8) });
    if [56, 72, 104].into_iter().any(|at| u64_at(part, at + 8) == u64::MAX) {
        return None;
    }

    let vote = Vote { term: u64_at(part, 40), node: u64_at(part, 48), committed: has(VOTE_COMMITTED) };
    let block = match u32_at(part, 136) {
        0 => None,
        _ => Some(tables.block(part)?),
    };
    let last_before_reset = match has(RESET) {
        true => Some(bytes.take(LOG_ID_LEN).map(|id| LogId { term: u64_at(id, 0), index: u64_at(id, 8) })?),
        false => None,
    };

    let mut terms = Terms::default();
    for _ in 0..u32_at(part, 36) {
        let run = bytes.take(TERM_LEN)?;
        terms.push(LogId { index: u64_at(run, 0), term: u64_at(run, 8) });
    }

    Some(PartitionFooter {
        id: PartitionId(u64_at(part, 0)),
        link: u64_at(part, 8),
        vote: has(VOTE).then_some(vote),
        committed: log_id(56, COMMITTED),
        last_before_reset,
        resets: u16::from_le_bytes([part[34], part[35]]),
        log: LogSummary {
            purged: log_id(72, PURGED),
            purged_hash: id_at(part, 88),
            begins: u64_at(part, 120),
            last: log_id(104, LAST),
            hash: id_at(part, 16),
            terms,
        },
        block,
    })
}

fn put_log_id(bytes: &mut [u8], id: Option<LogId>) {
    let id = id.unwrap_or_default();
    bytes[0..8].copy_from_slice(&id.term.to_le_bytes());
    bytes[8..16].copy_from_slice(&id.index.to_le_bytes());
}
