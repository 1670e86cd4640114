//! Replay after unreadable frames, for tools that read a stopped node. A node itself never skips a frame.
//!
//! Every frame has the *log hash* of its partition, a running hash over its entries. So the next intact frame shows whether
//! that log has lost entries. Each lost entry gets a placeholder that points at the damaged bytes: the log keeps its indexes,
//! and only reading them fails.
//!
//! **Invariant**: an entry that an unreadable frame may have truncated is unreadable, too.
use super::{
    durable::DurableState,
    footer::FOOTER_FRAMES,
    frame::{ALIGN, FOOTERS, HEADER_LEN, Header, Kind, link, log_hash},
    index::Slot,
    payload::{Mark, Position, decode_purge},
    replay::{Files, Replay},
    scan::{Origin, Scan, ScannedFooter, ScannedFrame},
    segment::{Links, SEGMENT_HEADER_LEN, SegmentHeader},
    write_batch::{BATCH_HEADER_LEN, Chain},
};
use crate::id::{LogId, PartitionId};

/// Stands for a log hash that no frame has stated yet.
const UNKNOWN: [u8; 16] = [0xff; 16];

/// The unreadable frames of the newest segment.
#[derive(Clone, Debug)]
pub(super) struct LostFrames {
    pub segment: u64,
    /// Offset of the first unreadable frame.
    pub offset: u64,
    pub count: u64,
}

impl LostFrames {
    /// Applies the next intact frame. Votes and peers are left out, because no tool needs them.
    pub(super) fn replay(&mut self, replay: &mut Replay, frame: &ScannedFrame) {
        let header = &frame.header;
        self.count += header.sequence - replay.sequence;
        replay.sequence = header.sequence + 1;
        if header.partition >= FOOTERS || header.index == u64::MAX {
            return;
        }

        let id = LogId { term: header.term, index: header.index };
        let chain = Chain { link: link(&frame.header_bytes), hash: header.hash };
        let before = replay.chains.insert(header.partition, chain).unwrap_or_default();

        let durable = replay.partitions.entry(PartitionId(header.partition)).or_default();
        let log = &durable.log;
        match header.kind {
            Kind::Blank | Kind::Membership | Kind::Entry => {
                if id.index != log.next() || header.hash != log_hash(&log.hash, id.index, id.term, header.crc) {
                    self.fill_up_to(durable, id);
                }
                durable.entry(id, header.crc, self.segment, Slot::new(frame.offset, header.len));
                durable.log.hash = header.hash;
            }
            Kind::Committed if header.hash == log.hash => durable.committed = Some(id),
            Kind::Truncate if (log.first()..=log.next()).contains(&id.index) => {
                let is_complete = header.link == before.link && log.hash == before.hash;
                durable.truncate(id.index, if is_complete { header.hash } else { UNKNOWN });
            }
            Kind::Purge if id.index >= log.first() => {
                durable.purge(id, decode_purge(&frame.payload).unwrap_or(UNKNOWN))
            }
            Kind::Reset => durable.reset(id),
            _ => {}
        }
    }

    /// Makes a log end just before the intact entry `next`, with placeholders for the entries that are lost or may have been replaced.
    fn fill_up_to(&self, durable: &mut DurableState, next: LogId) {
        let log = &durable.log;
        if !(log.first()..=log.next().saturating_add(self.count)).contains(&next.index) {
            // A lost frame has replaced the whole log.
            *durable = DurableState::default();
            next.index.checked_sub(1).inspect(|&index| durable.purge(LogId { index, ..next }, UNKNOWN));
            return;
        }

        // A leader never replaces its own entries. So if the last entry has the term of `next`, no lost frame has truncated it.
        // Otherwise only the committed entries are certain.
        let certain = log.last.filter(|last| last.term == next.term).or(durable.committed);
        let first_lost = certain.map_or(0, |last| last.index + 1).clamp(log.first(), log.next()).min(next.index);
        durable.truncate(first_lost, UNKNOWN);
        // The placeholders get the term of `next`, although the lost entries may have had lower ones. This is safe: an entry of
        // another node with that term and index is from the same leader, so it is the right one.
        (first_lost..next.index).for_each(|index| self.add_entry(durable, LogId { index, ..next }));
    }

    /// Adds an unreadable entry to each log that is known to have lost its last ones.
    pub(super) fn finish(&self, replay: &mut Replay) {
        for (partition, durable) in &mut replay.partitions {
            if replay.chains.get(&partition.0).is_some_and(|chain| chain.hash != durable.log.hash) {
                let term = durable.log.last.map_or(0, |last| last.term);
                self.add_entry(durable, LogId { term, index: durable.log.next() });
            }
        }
    }

    fn add_entry(&self, durable: &mut DurableState, id: LogId) {
        durable.entry(id, 0, self.segment, Slot::new(self.offset, 0));
    }
}

/// Computes the header of a segment from the footer of the one before it. Without that footer, only the first sequence
/// number is known, which is enough for the first segment and after a gap. Replay verifies the result.
pub(super) fn rebuild_header(files: Files<'_>, number: u64) -> SegmentHeader {
    let mut header = SegmentHeader {
        cluster: files.cluster,
        node: files.node,
        number,
        first_sequence: 1,
        previous: Mark::default(),
        footer: Position::default(),
        links: Links::default(),
    };

    if let Some(FoundFooter { at, len, footer }) = find_footer(files, number - 1) {
        let range = footer.directory.range;
        let (offset, sequence, links) = match at.segment == number {
            true => (range.end, range.last_sequence, footer.links),
            false => (at.offset + len, range.last_sequence.saturating_add(FOOTER_FRAMES), footer.next_links),
        };
        header.first_sequence = sequence.saturating_add(1);
        header.previous = Mark { at: Position { segment: number - 1, offset }, sequence };
        header.footer = at;
        header.links = links;
    } else if let Some(own) = find_footer(files, number) {
        header.first_sequence = own.footer.directory.range.first_sequence;
    }
    header
}

/// A footer that was found by a search.
struct FoundFooter {
    /// Position of its batch.
    at: Position,
    /// Length of its batch in bytes.
    len: u64,
    footer: ScannedFooter,
}

/// Searches segment `number` and the next one for the footer of the former.
fn find_footer(files: Files<'_>, number: u64) -> Option<FoundFooter> {
    // The next segment can have the footer only in its first batch.
    let first_batch = SEGMENT_HEADER_LEN + BATCH_HEADER_LEN + HEADER_LEN as u64;
    [(number + 1, first_batch), (number, u64::MAX)].into_iter().find_map(|(segment, max_len)| {
        let file = files.segments.reader(segment).ok()?;
        let mut bytes = vec![0; file.len().ok()?.min(max_len) as usize];
        file.read_exact_at(0, &mut bytes).ok()?;

        let origin = Origin { cluster: files.cluster, node: files.node, segment };
        // Search from the end, because a record before the footer may look like one.
        (0..bytes.len()).step_by(ALIGN as usize).rev().find_map(|at| {
            let frame = Header::decode(bytes[at..].first_chunk()?).ok().filter(|frame| frame.kind == Kind::Footer)?;
            let offset = (at as u64).checked_sub(BATCH_HEADER_LEN)?;
            let footer = Scan::footer(&*file, origin, offset, frame.sequence.checked_sub(1)?).ok()?;
            let len = BATCH_HEADER_LEN + frame.frame_len();
            let is_wanted = footer.directory.range.segment == number;
            is_wanted.then_some(FoundFooter { at: Position { segment, offset }, len, footer })
        })
    })
}

/// Whether an intact frame header of this segment follows its header.
pub(super) fn has_first_frame(files: Files<'_>, number: u64) -> bool {
    let mut bytes = [0; HEADER_LEN];
    let read = files.segments.reader(number).and_then(|file| file.read_exact_at(SEGMENT_HEADER_LEN, &mut bytes));
    read.is_ok() && Header::decode(&bytes).is_ok_and(|frame| frame.segment == number)
}
