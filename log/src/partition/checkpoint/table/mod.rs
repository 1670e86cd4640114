//! Sorted tables: files for the part of a state machine's state that is too large for memory. Rows are sorted by key, in blocks with
//! checksums, and are read on demand. An *archive*, which holds the entries that are kept from a purged log, has the same format.
//!
//! ```text
//!   header │ block │ block │ ... │ index: length, checksum and first key of each block │ footer
//!                                   └── in memory, about 60 bytes per block
//! ```
//!
//! **Invariant** (R3): a file with the name of a table is complete, was synced, and all of it was read back.
//! **Invariant** (R18): no row of a block is returned unless the checksum of the block matches the index. If a table cannot be read, it is
//! renamed and kept as evidence, and the node halts. Its next start uses another checkpoint, or the log. An archive is repaired instead.
mod format;
mod write;

pub(super) use format::{header, put_row};
pub(super) use write::{verify, write};

use self::format::{BlockIndex, FOOTER_LEN, Footer, HEADER_LEN, take_row};
use super::file::{FileError, Owner};
use crate::{halt::Halt, id::PartitionId, world::DiskFile};
use bytes::Bytes;
use corduroy_proto::v1::TableRef;
use std::{fmt, io, sync::Arc};

/// What a scratch table has in place of the Raft index of a checkpoint.
pub(super) const SCRATCH_INDEX: u64 = u64::MAX;

/// An immutable file with rows of a [`Machine`](crate::Machine)'s state: pairs of key and value, sorted by key. Clones share the open file.
///
/// Each read blocks the thread while a few KiB are read from disk. If a read fails, the node halts, and its next start uses an older
/// checkpoint or the log. In the simulated world the call returns, as if there was no such row.
#[derive(Clone)]
pub struct Table(Arc<TableInner>);

struct TableInner {
    file: Box<dyn DiskFile>,
    index: BlockIndex,
    reference: TableRef,
    failed: OnFailure,
}

/// Called when a block of a table cannot be read, with its number.
pub(super) type OnFailure = Box<dyn Fn(usize, Halt) + Send + Sync>;

/// Why a table cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    File(#[from] FileError),
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table").field("reference", &self.0.reference).finish_non_exhaustive()
    }
}

/// Compares identity, not content: each written table is a different one.
impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Table {
    /// Opens the table of the checkpoint that ends with entry `index`. Blocks are verified when they are read.
    pub(super) fn open(
        file: Box<dyn DiskFile>,
        owner: &Owner,
        partition: PartitionId,
        index: u64,
        failed: OnFailure,
    ) -> Result<Self, OpenError> {
        let len = file.len()?;
        if len < (HEADER_LEN + FOOTER_LEN) as u64 {
            return Err(FileError::Damaged(format!("the file has only {len} bytes, less than an empty table")).into());
        }

        let mut header = [0; HEADER_LEN];
        file.read_exact_at(0, &mut header)?;
        format::check_header(owner, partition, index, &header)?;

        let mut footer = [0; FOOTER_LEN];
        file.read_exact_at(len - FOOTER_LEN as u64, &mut footer)?;
        let footer = Footer::decode(&footer, len)?;

        let mut encoded = vec![0; footer.index_len as usize];
        file.read_exact_at(footer.index_at, &mut encoded)?;
        let blocks = BlockIndex::decode(encoded.into(), &footer)?;

        let hash = Bytes::copy_from_slice(&footer.hash.to_le_bytes());
        let reference = TableRef { index, rows: footer.rows, bytes: len, hash };
        Ok(Table(Arc::new(TableInner { file, index: blocks, reference, failed })))
    }

    /// The reference with which a checkpoint names this table.
    pub(crate) fn reference(&self) -> &TableRef {
        &self.0.reference
    }

    /// Reads bytes of the file without verifying them, to send them to another node.
    pub(crate) fn read_file(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.0.file.read_exact_at(offset, &mut bytes)?;
        Ok(bytes.into())
    }

    /// Whether this table belongs to no checkpoint ([`ScratchTables`](crate::ScratchTables)). Then no checkpoint can name it.
    pub fn is_scratch(&self) -> bool {
        self.0.reference.index == SCRATCH_INDEX
    }

    /// Number of rows.
    pub fn rows(&self) -> u64 {
        self.0.reference.rows
    }

    /// Size of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.0.reference.bytes
    }

    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Option<Bytes> {
        let block = self.0.index.find(key)?;
        let found = self.block(block).and_then(|mut rows| {
            while let Some((found, value)) = take_row(&mut rows)? {
                if found == key {
                    return Ok(Some(value));
                }
                if found > key {
                    break;
                }
            }
            Ok(None)
        });

        found.unwrap_or_else(|error| {
            self.report_failure(block, error);
            None
        })
    }

    /// The rows from a key on, in ascending order.
    pub fn range(&self, from: &[u8]) -> impl Iterator<Item = (Bytes, Bytes)> + Send + use<> {
        self.checked_range(from).map_while(Result::ok)
    }

    /// As [`Table::range`], for a caller that must tell a failure from the end.
    pub(super) fn checked_range(&self, from: &[u8]) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> + Send + use<> {
        let from = Bytes::copy_from_slice(from);
        let rows = Rows { table: self.clone(), next: self.0.index.seek(&from), block: Bytes::new() };
        rows.skip_while(move |row| row.as_ref().is_ok_and(|(key, _)| *key < from))
    }

    /// Reads and verifies a block.
    fn block(&self, number: usize) -> Result<Bytes, OpenError> {
        let block = &self.0.index.blocks[number];
        let mut bytes = vec![0; block.len as usize];
        self.0.file.read_exact_at(block.at, &mut bytes)?;
        if crc32c::crc32c(&bytes) != block.crc {
            let what = format!("the checksum of block {number}, at byte {}, does not match", block.at);
            return Err(FileError::Damaged(what).into());
        }
        Ok(bytes.into())
    }

    /// Reads all blocks, and reports each one that is damaged. Returns the first error.
    pub(super) fn scrub(&self) -> io::Result<()> {
        let mut result = Ok(());
        for number in 0..self.0.index.blocks.len() {
            result = result.and(self.block(number).map(drop).map_err(|error| self.report_failure(number, error)));
        }
        result
    }

    /// The numbers of the blocks that cannot be read.
    pub(super) fn damaged_blocks(&self) -> impl Iterator<Item = usize> {
        (0..self.0.index.blocks.len()).filter(|number| self.block(*number).is_err())
    }

    /// The first key of a block. `None`: there is no such block.
    pub(super) fn first_key(&self, block: usize) -> Option<&[u8]> {
        let index = &self.0.index;
        (block < index.blocks.len()).then(|| index.first(block))
    }

    /// The position of a block in the file. `None` unless `bytes` have the length and the checksum of that block.
    pub(super) fn position_of(&self, block: usize, bytes: &[u8]) -> Option<u64> {
        let block = &self.0.index.blocks[block];
        (bytes.len() == block.len as usize && crc32c::crc32c(bytes) == block.crc).then_some(block.at)
    }

    /// Reports a block that cannot be read to the owner of the table. Returns the error, for a caller that continues.
    fn report_failure(&self, block: usize, error: OpenError) -> io::Error {
        let halt = match &error {
            OpenError::Io(_) => Halt::DiskFailed,
            OpenError::File(_) => Halt::Corrupt,
        };

        let index = self.0.reference.index;
        let what = format!("cannot read the table of the checkpoint at entry {index}: {error}");
        (self.0.failed)(block, halt(what.clone()));
        io::Error::new(io::ErrorKind::InvalidData, what)
    }
}

/// Writes a table with these rows into a new file, with placeholder ids, and opens it.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn table_of(file: Box<dyn DiskFile>, rows: impl Iterator<Item = (Bytes, Bytes)>) -> io::Result<Table> {
    let cluster = crate::id::ClusterId([0; 16]);
    let partition = PartitionId::new(1, 0);
    let owner = Owner { cluster, node: 1, incarnation: [0; 16] };
    write(&*file, &owner, partition, 1, rows)?;
    Table::open(file, &owner, partition, 1, Box::new(|_, _| ())).map_err(io::Error::other)
}

/// Iterates over the rows of a table.
struct Rows {
    table: Table,
    /// Number of the next block.
    next: usize,
    block: Bytes,
}

impl Rows {
    fn read_row(&mut self) -> Result<Option<(Bytes, Bytes)>, OpenError> {
        while self.block.is_empty() && self.next < self.table.0.index.blocks.len() {
            self.next += 1;
            self.block = self.table.block(self.next - 1)?;
        }
        Ok(take_row(&mut self.block)?)
    }
}

impl Iterator for Rows {
    type Item = io::Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_row().map_err(|error| self.table.report_failure(self.next - 1, error)).transpose()
    }
}

#[cfg(test)]
#[path = "../tests/table.rs"]
mod tests;
