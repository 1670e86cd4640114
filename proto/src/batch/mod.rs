//! Batches: the payload of one Raft entry, sent unchanged to subscribers.
//!
//! The leader encodes a batch when it accepts it, and computes its checksum once. The same bytes and checksum go to
//! disks, followers and subscribers, and are verified on each arrival. This module has only the format; `corduroy_log`
//! gives it its meaning. `docs/internals/disk-format.md` documents every byte, and golden tests enforce it.
//!
//! A batch holds appended records, or changes of cursors (the stored offsets of consumers), or it is a *command batch*: what the
//! leader of a service has decided together (see `command.rs`). *Log time* is the time that the leader gives a batch.
//!
//! ```text
//! header       version u8 = 1 │ kind u8 │ flags u16 │ count u32 │ log time u64 (µs since 1970)
//!   flag 1     expected end u64
//!   flag 2     producer 16 bytes │ epoch u32 │ flags u32 (1: the sequence wraps) │ sequence u64
//!   flag 4     digest of a key 16 bytes │ offset of its last record u64 (all ones: it has none)
//!   flag 8     no bytes: the log time is unconfirmed
//! kind 1: each record
//!              value length u32 │ key length u32 (FFFF_FFFF: no key) │ headers u16 │ flags u16 (1: the value is null)
//!              with flag 2: event time i64 (ms since 1970); then the key;
//!              then each header: name length u16, value length u32 (FFFF_FFFF: null), name, value; then the value
//! kind 2: cursor changes, which only nodes decode (`corduroy_log::batch`)
//! kind 3: a command batch: term u64 │ sequence u64 │ sources u16 │ 0 u16 │ effects u32
//!              then each source: partition u64 │ from u64 │ to u64; then the effects;
//!              then its events, as records of kind 1
//! ```
//!
//! **Invariant**: a [`Batch`] has a valid header, and at least one record or change unless it is a command batch. Its
//! records are checked only when they are read.
mod command;

mod header;

mod producer;

mod records;

pub use command::SourceAdvance;
pub use header::{BatchHeader, CommandHeader, Conditions, KeyExpectation, Kind};
pub use producer::{KeyDigest, ProducerId, ProducerStamp};
pub use records::{Records, event_times, keys, put_record, record_len};

use bytes::{Bytes, BytesMut};

/// An encoded batch. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    bytes: Bytes,
    crc: u32,
    header: BatchHeader,
}

/// Why bytes are not a valid batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The batch has fewer bytes than its header or a length field says.
    #[error("batch ends after {0} bytes in the middle of a {1}")]
    Short(usize, &'static str),
    /// Written by a later version. Such a batch must not be skipped.
    #[error("unknown batch version {version}, kind {kind} or flags {flags:#06x}")]
    Unknown {
        /// Version byte of the header.
        version: u8,
        /// Kind byte of the header.
        kind: u8,
        /// Flags of the header.
        flags: u16,
    },
    /// The checksum does not match.
    #[error("batch checksum is {actual:#010x}, expected {expected:#010x}")]
    Checksum {
        /// Checksum of the bytes.
        actual: u32,
        /// Checksum stored or sent with them.
        expected: u32,
    },
    /// The batch has no records and no changes.
    #[error("batch is empty")]
    Empty,
    /// A header name that is not UTF-8.
    #[error("record {0} has a header name that is not UTF-8")]
    HeaderName(u32),
    /// Reserved bits of a record are set. A later version may use them, so they must not be ignored.
    #[error("record {0} has reserved bits set")]
    Reserved(u32),
    /// Reserved bits of the header are set.
    #[error("the batch header has reserved bits set")]
    ReservedHeader,
    /// A cursor change is invalid.
    #[error("cursor change {0}: {1}")]
    Cursor(u32, &'static str),
    /// Bytes after the last record.
    #[error("{0} unexpected bytes after the last record of the batch")]
    Trailing(usize),
}

impl Batch {
    /// Decodes bytes from a disk or another node, after verifying the checksum and the header.
    ///
    /// # Errors
    /// [`BatchError::Checksum`], and the errors of an invalid header.
    pub fn verify(bytes: Bytes, crc: u32) -> Result<Self, BatchError> {
        let actual = crc32c::crc32c(&bytes);
        if actual != crc {
            return Err(BatchError::Checksum { actual, expected: crc });
        }
        Self::from_verified(bytes, crc)
    }

    /// Decodes bytes whose checksum was already verified.
    ///
    /// # Errors
    /// The errors of an invalid header.
    pub fn from_verified(bytes: Bytes, crc: u32) -> Result<Self, BatchError> {
        let header = BatchHeader::decode(&bytes)?;
        let batch = Batch { bytes, crc, header };
        if batch.records_begin() > batch.bytes.len() {
            return Err(BatchError::Short(batch.bytes.len(), "command section"));
        }
        Ok(batch)
    }

    /// Completes a batch: writes the header into the space before the encoded content, and computes the checksum.
    ///
    /// # Panics
    /// When the buffer is shorter than the header.
    pub fn seal(header: BatchHeader, mut buffer: BytesMut) -> Self {
        header.encode(&mut buffer[..header.len()]);
        let bytes = buffer.freeze();
        let crc = crc32c::crc32c(&bytes);
        Batch { bytes, crc, header }
    }

    /// The encoded bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// CRC32C of the bytes.
    pub fn crc(&self) -> u32 {
        self.crc
    }

    /// The decoded header.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Number of records. 0 for a batch of cursor changes.
    pub fn count(&self) -> u32 {
        match self.header.kind {
            Kind::Records | Kind::Commands => self.header.count,
            Kind::Cursors => 0,
        }
    }

    /// The records in order. They share the memory of the batch. None for a batch of cursor changes.
    pub fn records(&self) -> Records {
        Records::new(self.bytes.clone(), self.records_begin(), self.count(), self.header.kind)
    }

    fn records_begin(&self) -> usize {
        self.header.len() + self.header.command.map_or(0, |command| command.prelude())
    }

    /// The encoded records or cursor changes.
    pub fn record_bytes(&self) -> &[u8] {
        &self.bytes[self.records_begin()..]
    }

    /// The bytes after the header.
    pub fn content(&self) -> &[u8] {
        &self.bytes[self.header.len()..]
    }
}

#[cfg(test)]
mod tests;
