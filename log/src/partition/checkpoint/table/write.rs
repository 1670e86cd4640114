//! Writes a table (an immutable file of key-value rows, sorted by key), and verifies it by reading it back.
use super::{
    OpenError, Owner, Table,
    format::{BLOCK, BlockIndex, Footer, header, put_row, take_row},
};
use crate::{id::PartitionId, world::DiskFile};
use bytes::Bytes;
use std::io;
use xxhash_rust::xxh3::xxh3_128;

/// Bytes to collect before writing them to the file.
const PIECE: usize = 1 << 20;

/// Writes rows, which must be in ascending order of keys, to an empty file. Does not sync it.
pub(in super::super) fn write(
    file: &dyn DiskFile,
    owner: &Owner,
    partition: PartitionId,
    index: u64,
    rows: impl Iterator<Item = (Bytes, Bytes)>,
) -> io::Result<()> {
    let mut writer = BlockWriter::new(file, &header(owner, partition, index));
    let mut count = 0;
    let mut last = None::<Bytes>;

    for (key, value) in rows {
        if last.as_ref().is_some_and(|last| *last >= key) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("the key of row {count} is not greater than that of the row before"),
            ));
        }
        writer.add_row(&key, &value)?;
        count += 1;
        last = Some(key);
    }

    writer.finish(count, &last.unwrap_or_default())
}

/// Collects rows into blocks, and writes the blocks to a file in pieces of [`PIECE`] bytes.
struct BlockWriter<'a> {
    file: &'a dyn DiskFile,
    /// Bytes that are in the file.
    written: u64,
    /// Bytes that are ready to be written after those.
    piece: Vec<u8>,
    index: BlockIndex,
    /// The rows of the open block.
    block: Vec<u8>,
    /// The first key of the open block.
    first: Bytes,
}

impl<'a> BlockWriter<'a> {
    fn new(file: &'a dyn DiskFile, header: &[u8]) -> Self {
        BlockWriter {
            file,
            written: 0,
            piece: header.to_vec(),
            index: BlockIndex::default(),
            block: Vec::with_capacity(2 * BLOCK),
            first: Bytes::new(),
        }
    }

    /// The position in the file after the closed blocks.
    fn end(&self) -> u64 {
        self.written + self.piece.len() as u64
    }

    fn add_row(&mut self, key: &Bytes, value: &[u8]) -> io::Result<()> {
        if self.block.is_empty() {
            self.first = key.clone();
        }
        put_row(&mut self.block, key, value);
        if self.block.len() >= BLOCK { self.close_block() } else { Ok(()) }
    }

    fn close_block(&mut self) -> io::Result<()> {
        let at = self.end();
        self.index.add(&self.first, at, &self.block);
        self.piece.append(&mut self.block);

        if self.piece.len() >= PIECE {
            self.file.write_all_at(self.written, &[&self.piece])?;
            self.written += self.piece.len() as u64;
            self.piece.clear();
        }

        match self.index.is_full() {
            true => Err(io::Error::new(io::ErrorKind::FileTooLarge, "the table has too many keys for its index")),
            false => Ok(()),
        }
    }

    /// Writes the remaining rows, the index and the footer.
    fn finish(mut self, rows: u64, last_key: &[u8]) -> io::Result<()> {
        if !self.block.is_empty() {
            self.close_block()?;
        }
        self.index.end(last_key);

        let encoded = self.index.encode();
        let footer = Footer { rows, index_at: self.end(), index_len: encoded.len() as u64, hash: xxh3_128(&encoded) };
        self.file.write_all_at(self.written, &[&self.piece, &encoded, &footer.encode()])
    }
}

/// Reads all blocks, and checks their checksums, the order of the keys and the number of rows.
pub(in super::super) fn verify(table: &Table) -> Result<(), OpenError> {
    let wrong = |what: &str| super::FileError::Damaged(what.into());
    let mut count = 0;
    let mut last = None::<Bytes>;

    for number in 0..table.0.index.blocks.len() {
        let mut block = table.block(number)?;
        while let Some((key, _)) = take_row(&mut block)? {
            if last.as_ref().is_some_and(|last| *last >= key) {
                return Err(wrong("its rows are not in the order of their keys").into());
            }
            count += 1;
            last = Some(key);
        }
    }

    if count != table.rows() {
        return Err(wrong("its number of rows differs from that in the footer").into());
    }
    Ok(())
}
