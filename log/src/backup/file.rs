//! The backup file of one partition: its format, and how it is written and verified. It has a line with its own name, then
//! blocks with the chunks of the base (the checkpoint after which a purged log begins), if there is one, and then blocks with
//! the entries.
//!
//! ```text
//!   block:  CRC32C u32 │ length u32 │ kind u8 │ content        the checksum covers all that follows it
//! ```
use super::{BackupError, damaged, failed};
use crate::{
    decoding::{ContentError, decode_exact},
    id::{LogId, PartitionId},
    partition::checkpoint::snapshot_bytes,
    raft,
    wal::{LogHash, WalEntry, log_hash},
    world::{Disk, DiskFile},
};
use bytes::Bytes;
use corduroy_proto::v1 as pb;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::{
    error::Error,
    path::{Path, PathBuf},
    sync::Arc,
};

const HEADER_LEN: usize = 9;
/// A block with an encoded `SnapshotChunk`.
pub(super) const BASE: u8 = 1;
/// A block with an encoded `EntryList`.
pub(super) const ENTRIES: u8 = 2;
/// A longer block is damaged, because each block came in one message.
const MAX_BLOCK: u64 = 64 << 20;

/// Why a block is invalid, or does not continue the blocks before it.
#[derive(Debug, thiserror::Error)]
pub(super) enum BlockError {
    #[error("the file has {len} bytes, expected {expected}")]
    FileTooShort { len: u64, expected: u64 },
    #[error("a block has an invalid length of {0} bytes")]
    Length(u64),
    #[error("the checksum of a block does not match")]
    Checksum,
    #[error("unknown kind of block {0}")]
    UnknownKind(u8),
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

/// A block whose checksum matches.
struct Block {
    kind: u8,
    content: Bytes,
}

/// A piece of a partition's log. All chunks of the base come before the first entry.
#[derive(Debug)]
pub(super) enum LogPart {
    Base(pb::SnapshotChunk),
    Entries(Vec<WalEntry>),
}

impl LogPart {
    /// Decodes the content of a block, and verifies the checksums of its entries.
    pub(super) fn decode(kind: u8, content: Bytes) -> Result<Self, BlockError> {
        match kind {
            BASE => pb::SnapshotChunk::decode(content).map(LogPart::Base).map_err(BlockError::undecodable),
            ENTRIES => {
                let entries = pb::EntryList::decode(content).map_err(BlockError::undecodable)?.entries.into_iter();
                let entries: Result<_, _> = entries.map(raft::wal_entry_from_wire).collect();
                entries.map(LogPart::Entries).map_err(BlockError::undecodable)
            }
            _ => Err(BlockError::UnknownKind(kind)),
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

/// What the manifest says about a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogFile {
    /// `topic/partition`, for people.
    pub name: String,
    pub topic_id: u32,
    pub partition: u32,
    /// Makes the file name unique: the old file of a partition stays until the manifest names the new one.
    pub serial: u64,
    /// Valid length. An interrupted backup may have left more.
    pub bytes: u64,
    /// Index of the first entry.
    pub first: u64,
    /// Index after the last entry.
    pub next: u64,
    /// Log hash after the last entry, in hexadecimal.
    pub log_hash: String,
    /// A hash chain over all blocks, in hexadecimal: each step is BLAKE3 of the previous digest and the next block. Unlike a
    /// checksum, it cannot be forged.
    pub digest: String,
    /// The entries below this index were committed before the last pass began to copy.
    pub cursors_end: u64,
    /// The last run was asked not to copy this partition.
    pub is_skipped: bool,
}

impl LogFile {
    /// A file without blocks.
    pub(super) fn new(name: &str, id: PartitionId, serial: u64) -> Self {
        let file = LogFile {
            name: name.to_owned(),
            topic_id: id.topic(),
            partition: id.partition(),
            serial,
            bytes: 0,
            first: 0,
            next: 0,
            log_hash: hex(&[0; 16]),
            cursors_end: 0,
            digest: String::new(),
            is_skipped: false,
        };
        LogFile { bytes: first_line(&file.file_name()).len() as u64, ..file }
    }

    pub(super) fn id(&self) -> PartitionId {
        PartitionId::new(self.topic_id, self.partition)
    }

    pub(super) fn file_name(&self) -> String {
        format!("{}-{}.{}.log", self.topic_id, self.partition, self.serial)
    }

    /// Appends a block, which the caller must have added to `chain` already.
    pub(super) fn append(
        &mut self,
        file: &dyn DiskFile,
        kind: u8,
        content: &[u8],
        chain: &LogChain,
    ) -> std::io::Result<()> {
        let mut header = [0; HEADER_LEN];
        header[4..8].copy_from_slice(&(content.len() as u32).to_le_bytes());
        header[8] = kind;
        let crc = block_crc(&header, content);
        header[..4].copy_from_slice(&crc.to_le_bytes());

        file.write_all_at(self.bytes, &[&header, content])?;

        self.digest = chain_digest(&self.digest, &header, content);
        self.bytes += (HEADER_LEN + content.len()) as u64;
        self.first = chain.first;
        self.next = chain.next;
        self.log_hash = hex(&chain.hash);
        Ok(())
    }
}

/// The first line of a file. It has the file name, so that a user's copy under another name is not deleted as a leftover.
pub(super) fn first_line(name: &str) -> String {
    format!("corduroy backup {name}\n")
}

/// Whether a backup has written this file.
pub(super) fn is_log_file(disk: &dyn Disk, dir: &Path, name: &str) -> bool {
    disk.open_read(&dir.join(name)).is_ok_and(|file| has_first_line(&*file, name))
}

fn has_first_line(file: &dyn DiskFile, name: &str) -> bool {
    let expected = first_line(name).into_bytes();
    let mut found = vec![0; expected.len()];
    file.read_exact_at(0, &mut found).is_ok() && found == expected
}

fn chain_digest(before: &str, header: &[u8; HEADER_LEN], content: &[u8]) -> String {
    blake3::Hasher::new()
        .update(blake3::hash(before.as_bytes()).as_bytes())
        .update(header)
        .update(content)
        .finalize()
        .to_string()
}

fn block_crc(header: &[u8; HEADER_LEN], content: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[4..]), content)
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads and verifies a file. It is opened for each block, because a restore reads all files at once.
pub(super) struct LogReader {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    expected: LogFile,
    offset: u64,
    chain: LogChain,
    digest: String,
}

impl LogReader {
    pub(super) fn new(disk: &Arc<dyn Disk>, dir: &Path, file: &LogFile) -> Self {
        let path = dir.join(file.file_name());
        LogReader {
            disk: disk.clone(),
            path,
            expected: file.clone(),
            offset: 0,
            chain: LogChain::default(),
            digest: String::new(),
        }
    }

    /// Reads the whole file, and returns its chain.
    pub(super) fn verify(mut self) -> Result<LogChain, BackupError> {
        while self.read()?.is_some() {}
        Ok(self.chain)
    }

    /// The next part. `None`: the file has ended, with the log hash that the manifest says.
    pub(super) fn read(&mut self) -> Result<Option<LogPart>, BackupError> {
        if self.offset == 0 {
            let name = self.expected.file_name();
            if !has_first_line(&*self.disk.open_read(&self.path).map_err(failed("cannot read", &self.path))?, &name) {
                return Err(damaged(&self.path)("it does not begin with its name"));
            }
            self.offset = first_line(&name).len() as u64;
        }

        if self.offset >= self.expected.bytes {
            let differs = "it does not end with the entry, the log hash and the digest that backup.toml says";
            return if self.ends_as_expected() { Ok(None) } else { Err(damaged(&self.path)(differs)) };
        }

        let offset = self.offset;
        let block = self.read_block().map_err(failed("cannot read", &self.path))?;
        let part = block.and_then(|Block { kind, content }| LogPart::decode(kind, content));
        let part = part.and_then(|part| self.chain.add(&part).map(|_| part));
        part.map(Some).map_err(|why| damaged(&self.path)(format!("at byte {offset}: {why}")))
    }

    /// Whether the blocks that were read are those that the manifest describes, without an incomplete base.
    fn ends_as_expected(&self) -> bool {
        let LogReader { chain, expected, digest, .. } = self;
        chain.first == expected.first
            && chain.next == expected.next
            && hex(&chain.hash) == expected.log_hash
            && *digest == expected.digest
            && chain.expected.is_none()
    }

    /// Reads the next block. The outer error is one of the disk.
    fn read_block(&mut self) -> std::io::Result<Result<Block, BlockError>> {
        let file = self.disk.open_read(&self.path)?;
        let len = file.len()?;
        let begin = self.offset + HEADER_LEN as u64;
        let too_short = BlockError::FileTooShort { len, expected: self.expected.bytes };
        if len < begin {
            return Ok(Err(too_short));
        }

        let mut header = [0; HEADER_LEN];
        file.read_exact_at(self.offset, &mut header)?;
        let [a, b, c, d, e, f, g, h, kind] = header;
        let size = u64::from(u32::from_le_bytes([e, f, g, h]));
        if size > MAX_BLOCK || begin + size > self.expected.bytes {
            return Ok(Err(BlockError::Length(size)));
        }
        if len < begin + size {
            return Ok(Err(too_short));
        }

        let mut content = vec![0; size as usize];
        file.read_exact_at(begin, &mut content)?;
        if block_crc(&header, &content) != u32::from_le_bytes([a, b, c, d]) {
            return Ok(Err(BlockError::Checksum));
        }

        self.offset = begin + size;
        self.digest = chain_digest(&self.digest, &header, &content);
        Ok(Ok(Block { kind, content: content.into() }))
    }
}
