//! Replay after unreadable frames, for tools that read a stopped node. A node itself never skips a frame.
//!
//! Every frame has the log hash of its partition. So the next intact frame shows whether that log has lost entries. These
//! get the location of the damage: the log keeps its indexes, and only reading them fails.
//!
//! **Invariant**: an entry that an unreadable frame may have truncated is unreadable, too.
use super::{
    batch::Chain,
    durable::DurableState,
    frame::{FOOTERS, Kind, link, log_hash},
    index::Slot,
    payload::decode_purge,
    replay::Replay,
    scan::ScannedFrame,
};
use crate::id::{LogId, PartitionId};

/// Stands for a log hash that no frame has told yet.
const UNKNOWN: [u8; 16] = [0xff; 16];

/// The unreadable frames of the newest segment.
#[derive(Clone, Debug)]
pub(super) struct LostFrames {
    pub segment: u64,
    /// Position of the first one.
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

    /// Makes a log end just before an intact entry.
    fn fill_up_to(&self, durable: &mut DurableState, next: LogId) {
        let log = &durable.log;
        if !(log.first()..=log.next().saturating_add(self.count)).contains(&next.index) {
            // A lost frame has replaced the whole log.
            *durable = DurableState::default();
            next.index.checked_sub(1).inspect(|&index| durable.purge(LogId { index, ..next }, UNKNOWN));
            return;
        }
        // Entries of one term come from one leader, which replaces nothing in its log.
        let certain = log.last.filter(|last| last.term == next.term).or(durable.committed);
        let first_lost = certain.map_or(0, |last| last.index + 1).clamp(log.first(), log.next()).min(next.index);
        durable.truncate(first_lost, UNKNOWN);
        // Their terms may be lower. But with this one, no wrong entry of another node can be taken for them.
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
