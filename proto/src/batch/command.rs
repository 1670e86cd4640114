//! The parts of a command batch besides its events. A command batch is what the leader of a service has decided together.
//!
//! Its *sources* are the partitions of other topics from which it has read inputs. Its *effects* are bytes that list its inputs
//! and their results other than events, such as replies and timers.
use super::Batch;
use bytes::{Buf, BufMut, Bytes};

/// The range of a source that a command batch has read. The batch is rejected unless the service has read that source exactly up to
/// `from`, or no earlier batch has named the source. An accepted batch advances that offset to `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceAdvance {
    /// Raw id of the partition that was read.
    pub partition: u64,
    /// First offset that was read.
    pub from: u64,
    /// First offset that was not read.
    pub to: u64,
}

impl SourceAdvance {
    /// Appends the encoded range to a buffer.
    pub fn encode(&self, mut into: impl BufMut) {
        into.put_u64_le(self.partition);
        into.put_u64_le(self.from);
        into.put_u64_le(self.to);
    }
}

impl Batch {
    /// The sources that a command batch has read. Empty for other batches.
    pub fn sources(&self) -> impl Iterator<Item = SourceAdvance> {
        let mut rest = &self.bytes[self.header.len()..];
        let count = self.header.command.map_or(0, |command| command.sources);
        (0..count).map(move |_| SourceAdvance {
            partition: rest.get_u64_le(),
            from: rest.get_u64_le(),
            to: rest.get_u64_le(),
        })
    }

    /// The effects of a command batch, which only its service can decode. Empty for other batches.
    pub fn effects(&self) -> Bytes {
        let end = self.records_begin();
        let len = self.header.command.map_or(0, |command| command.effects as usize);
        self.bytes.slice(end - len..end)
    }
}
