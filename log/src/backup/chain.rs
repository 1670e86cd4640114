//! The parts of a partition's log as a backup has them, and the check that they follow each other. A log has the chunks of its base (the
//! checkpoint after which a purged log begins), if there is one, and then its entries.
use crate::{
    decoding::{ContentError, decode_exact},
    id::LogId,
    partition::checkpoint::snapshot_bytes,
    raft,
    wal::{LogHash, WalEntry, log_hash},
};
use bytes::Bytes;
use corduroy_proto::v1::{self as pb, backup_block};
use prost::Message as _;
use std::error::Error;

/// Why a block is invalid, or does not continue the blocks before it.
#[derive(Debug, thiserror::Error)]
pub(super) enum BlockError {
    #[error("{0}")]
    Undecodable(Box<dyn Error + Send + Sync>),
    #[error("a block has no entries")]
    NoEntries,
    #[error("expected entry {expected} or the rest of the base, found entry {found}")]
    UnexpectedEntry { expected: u64, found: LogId },
    #[error("unexpected chunk at byte {0} of a base")]
    UnexpectedChunk(u64),
    #[error("invalid base: {0}")]
    InvalidBase(ContentError),
    /// The base lacks the named field.
    #[error("the base has no {0}")]
    IncompleteBase(&'static str),
}

impl BlockError {
    fn undecodable(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        BlockError::Undecodable(error.into())
    }
}

/// A piece of a partition's log. All chunks of the base come before the first entry.
#[derive(Debug)]
pub(super) enum LogPart {
    Base(pb::SnapshotChunk),
    Entries(Vec<WalEntry>),
}

impl LogPart {
    /// Decodes a block, and verifies the checksums of its entries.
    pub(super) fn decode(block: backup_block::Part) -> Result<Self, BlockError> {
        match block {
            backup_block::Part::Base(chunk) => Ok(LogPart::Base(chunk)),
            backup_block::Part::Entries(list) => {
                let entries = pb::EntryList::decode(list).map_err(BlockError::undecodable)?.entries.into_iter();
                let entries: Result<_, _> = entries.map(raft::wal_entry_from_wire).collect();
                entries.map(LogPart::Entries).map_err(BlockError::undecodable)
            }
        }
    }
}

/// Follows the parts of a log: checks that none is missing, and computes the log hash, a running hash over all entries.
#[derive(Clone, Debug, Default)]
pub(super) struct LogChain {
    /// Index of the first entry.
    pub first: u64,
    /// Index after the last entry.
    pub next: u64,
    pub hash: LogHash,
    /// The next chunk of an incomplete base, without its data.
    expected: Option<pb::SnapshotChunk>,
    state: Vec<u8>,
}

impl LogChain {
    /// The chain after the last entry of a copy. `None`: its log hash is invalid.
    pub(super) fn after(copy: &pb::LogCopy) -> Option<Self> {
        Some(LogChain { next: copy.next, hash: copy.log_hash[..].try_into().ok()?, ..LogChain::default() })
    }

    /// Adds a part. Returns the state of the base after its last chunk.
    pub(super) fn add(&mut self, part: &LogPart) -> Result<Option<pb::PartitionSnapshot>, BlockError> {
        match part {
            LogPart::Base(chunk) => self.add_chunk(chunk),
            LogPart::Entries(entries) if entries.is_empty() => Err(BlockError::NoEntries),
            LogPart::Entries(entries) => entries.iter().try_for_each(|entry| self.add_entry(entry)).map(|()| None),
        }
    }

    fn add_entry(&mut self, WalEntry { id, crc, .. }: &WalEntry) -> Result<(), BlockError> {
        if self.expected.is_some() || id.index != self.next {
            return Err(BlockError::UnexpectedEntry { expected: self.next, found: *id });
        }
        self.next = id.index.saturating_add(1);
        self.hash = log_hash(&self.hash, id.index, id.term, *crc);
        Ok(())
    }

    fn add_chunk(&mut self, chunk: &pb::SnapshotChunk) -> Result<Option<pb::PartitionSnapshot>, BlockError> {
        let mut header = pb::SnapshotChunk { data: Bytes::new(), ..chunk.clone() };
        let is_next = self.expected.take().map_or(chunk.offset == 0 && self.next == 0, |expected| expected == header);
        if !is_next || chunk.data.is_empty() {
            return Err(BlockError::UnexpectedChunk(chunk.offset));
        }

        if chunk.offset < chunk.state_bytes {
            self.state.extend_from_slice(&chunk.data);
        }
        header.offset += chunk.data.len() as u64;
        if header.offset < snapshot_bytes(chunk) {
            self.expected = Some(header);
            return Ok(None);
        }

        let state = decode_exact::<pb::PartitionSnapshot>(Bytes::from(std::mem::take(&mut self.state)));
        let state = state.map_err(BlockError::InvalidBase)?;
        self.first = state.last.ok_or(BlockError::IncompleteBase("last entry"))?.index.saturating_add(1);
        self.next = self.first;
        self.hash = state.log_hash[..].try_into().map_err(|_| BlockError::IncompleteBase("log hash"))?;
        Ok(Some(state))
    }

    /// Position of the next chunk of the base.
    pub(super) fn base_offset(&self) -> u64 {
        self.expected.as_ref().map_or(0, |expected| expected.offset)
    }
}
