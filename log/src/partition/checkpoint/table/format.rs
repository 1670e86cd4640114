//! The format of table files, as documented in `docs/internals/disk-format.md`. Pure.
//!
//! A table is an immutable file of key-value rows, sorted by key: a header, blocks of rows, an index of the blocks, and a footer.
use super::super::file::{FileError, Owner, check_owner, damaged, read_u32, read_u64};
use crate::id::PartitionId;
use bytes::{Buf, Bytes};
use prost::encoding::{decode_varint, encode_varint};
use xxhash_rust::xxh3::xxh3_128;

const MAGIC: [u8; 4] = *b"CDTB";
const END_MAGIC: [u8; 4] = *b"CDTE";
const VERSION: u8 = 1;
pub(super) const HEADER_LEN: usize = 68;
pub(super) const FOOTER_LEN: usize = 48;
/// A block ends after the row with which it reaches this size in bytes.
pub(super) const BLOCK: usize = 4 << 10;
/// Maximum size of an index, far above that of any real one. A larger length is treated as damage.
const MAX_INDEX: u64 = 1 << 30;

/// The header, which identifies the table and its data directory. `index` is not the index of the blocks: it is the Raft index
/// of the entry that the file is named after.
pub(in super::super) fn header(owner: &Owner, partition: PartitionId, index: u64) -> [u8; HEADER_LEN] {
    let mut header = Vec::with_capacity(HEADER_LEN);
    header.extend(MAGIC);
    header.extend([VERSION, 0, 0, 0]);
    header.extend(owner.cluster.0);
    header.extend(owner.node.to_le_bytes());
    header.extend(owner.incarnation);
    header.extend(partition.0.to_le_bytes());
    header.extend(index.to_le_bytes());
    header.extend(crc32c::crc32c(&header).to_le_bytes());
    header.try_into().expect("the length of the header is part of the format")
}

pub(super) fn check_header(
    owner: &Owner,
    partition: PartitionId,
    index: u64,
    header: &[u8; HEADER_LEN],
) -> Result<(), FileError> {
    if header[0..4] != MAGIC || crc32c::crc32c(&header[..HEADER_LEN - 4]) != read_u32(&header[HEADER_LEN - 4..]) {
        return damaged("the checksum of the table's header does not match");
    }
    if header[4] != VERSION {
        return Err(FileError::Newer(header[4]));
    }
    check_owner(owner, partition, header)?;

    let found = read_u64(header, 56);
    if found != index || header[5..8] != [0; 3] {
        return damaged(format!("the table belongs to entry {found}, but its name says {index}"));
    }
    Ok(())
}

/// The last bytes of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Footer {
    pub rows: u64,
    /// Offset of the index in the file, which is the end of the blocks.
    pub index_at: u64,
    pub index_len: u64,
    /// Hash of the index. It covers the whole file, because the index has the checksums of all blocks.
    pub hash: u128,
}

impl Footer {
    pub(super) fn encode(&self) -> [u8; FOOTER_LEN] {
        let mut footer = Vec::with_capacity(FOOTER_LEN);
        footer.extend(END_MAGIC);
        footer.extend(self.rows.to_le_bytes());
        footer.extend(self.index_at.to_le_bytes());
        footer.extend(self.index_len.to_le_bytes());
        footer.extend(self.hash.to_le_bytes());
        footer.extend(crc32c::crc32c(&footer).to_le_bytes());
        footer.try_into().expect("the length of the footer is part of the format")
    }

    /// Decodes the footer of a file with `len` bytes.
    pub(super) fn decode(footer: &[u8; FOOTER_LEN], len: u64) -> Result<Self, FileError> {
        let crc = crc32c::crc32c(&footer[..FOOTER_LEN - 4]);
        if footer[0..4] != END_MAGIC || crc != read_u32(&footer[FOOTER_LEN - 4..]) {
            return damaged("the checksum of the table's footer does not match");
        }

        let hash = u128::from_le_bytes(footer[28..44].try_into().expect("sixteen bytes"));
        let found =
            Footer { rows: read_u64(footer, 4), index_at: read_u64(footer, 12), index_len: read_u64(footer, 20), hash };
        let ends = found.index_at.checked_add(found.index_len).and_then(|end| end.checked_add(FOOTER_LEN as u64));
        if ends != Some(len) || found.index_at < HEADER_LEN as u64 || found.index_len > MAX_INDEX {
            return damaged(format!("the table has {len} bytes, but its footer states another length"));
        }
        Ok(found)
    }
}

/// The position and the checksum of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Block {
    pub at: u64,
    pub len: u32,
    pub crc: u32,
    /// End of its first key in [`BlockIndex::keys`].
    key_end: u32,
}

/// The blocks of a table, by their first keys. Takes about 60 bytes of memory per block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct BlockIndex {
    pub blocks: Vec<Block>,
    keys: Vec<u8>,
    last: Vec<u8>,
}

impl BlockIndex {
    /// Adds the next block.
    pub(super) fn add(&mut self, first: &[u8], at: u64, block: &[u8]) {
        self.push(first, at, block.len() as u32, crc32c::crc32c(block));
    }

    fn push(&mut self, first: &[u8], at: u64, len: u32, crc: u32) {
        self.keys.extend_from_slice(first);
        self.blocks.push(Block { at, len, crc, key_end: self.keys.len() as u32 });
    }

    /// Sets the last key of the last block.
    pub(super) fn end(&mut self, last: &[u8]) {
        self.last = last.to_vec();
    }

    /// Whether the maximum size is reached.
    pub(super) fn is_full(&self) -> bool {
        self.keys.len() as u64 > MAX_INDEX / 2
    }

    pub(super) fn first(&self, block: usize) -> &[u8] {
        let start = block.checked_sub(1).map_or(0, |before| self.blocks[before].key_end as usize);
        &self.keys[start..self.blocks[block].key_end as usize]
    }

    /// The only block that may contain a key.
    pub(super) fn find(&self, key: &[u8]) -> Option<usize> {
        if key > &self.last[..] {
            return None;
        }
        self.at(key).checked_sub(1)
    }

    /// The block in which a scan from a key on begins.
    pub(super) fn seek(&self, key: &[u8]) -> usize {
        self.at(key).saturating_sub(1)
    }

    /// Number of blocks that begin at or before a key.
    fn at(&self, key: &[u8]) -> usize {
        let mut low = 0;
        let mut high = self.blocks.len();
        while low < high {
            let middle = low + (high - low) / 2;
            if self.first(middle) <= key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.keys.len() + self.last.len() + 12 * self.blocks.len());
        for (number, block) in self.blocks.iter().enumerate() {
            bytes.extend(block.len.to_le_bytes());
            bytes.extend(block.crc.to_le_bytes());
            put_field(&mut bytes, self.first(number));
        }
        put_field(&mut bytes, &self.last);
        bytes
    }

    /// Decodes the index of a table with this footer.
    pub(super) fn decode(mut bytes: Bytes, footer: &Footer) -> Result<Self, FileError> {
        if xxh3_128(&bytes) != footer.hash {
            return damaged("the checksum of the table's index does not match");
        }

        let wrong = || FileError::Damaged("the table's index is invalid, although its checksum matches".into());
        let mut index = BlockIndex::default();
        let mut at = HEADER_LEN as u64;
        while at < footer.index_at {
            if bytes.remaining() < 8 {
                return Err(wrong());
            }
            let len = bytes.get_u32_le();
            let crc = bytes.get_u32_le();
            let first = take_field(&mut bytes).ok_or_else(wrong)?;
            index.push(&first, at, len, crc);
            at += u64::from(len);
            if len == 0 || index.is_full() {
                return Err(wrong());
            }
        }

        index.end(&take_field(&mut bytes).ok_or_else(wrong)?);
        if at != footer.index_at || !bytes.is_empty() {
            return Err(wrong());
        }
        Ok(index)
    }
}

fn put_field(bytes: &mut Vec<u8>, field: &[u8]) {
    encode_varint(field.len() as u64, bytes);
    bytes.extend_from_slice(field);
}

fn take_field(bytes: &mut Bytes) -> Option<Bytes> {
    let len = decode_varint(bytes).ok()?;
    (len <= bytes.len() as u64).then(|| bytes.split_to(len as usize))
}

/// Appends a row to a block.
pub(in super::super) fn put_row(block: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    put_field(block, key);
    put_field(block, value);
}

/// Takes the next row of a verified block. `None`: there is no further row.
pub(super) fn take_row(block: &mut Bytes) -> Result<Option<(Bytes, Bytes)>, FileError> {
    if block.is_empty() {
        return Ok(None);
    }
    let row = take_field(block).and_then(|key| Some((key, take_field(block)?)));
    row.map(Some).ok_or_else(|| FileError::Damaged("a block has an invalid row, although its checksum matches".into()))
}
