//! Batches: the content of Raft entries, encoded once.
//!
//! The leader encodes a batch when it accepts it. The same bytes, with the same checksum, then go to the WAL, to the followers
//! and to subscribers. The checksum is verified whenever the bytes are received or read from disk. The layout is defined in
//! [`corduroy_proto::batch`], which clients use, too. Only the kind that changes cursors (the stored offsets of consumers) is
//! defined here, because clients never see it:
//!
//! ```text
//! kind 2: for each change of a cursor
//!              kind u8 │ flags u8 │ name length u16 │ metadata length u32 │ offset u64 │ fence u64
//!              with flag 1: producer 16 bytes │ epoch u32 │ at least u64 │ at most u64; then the name and the metadata
//! ```
//!
//! The header may state `Conditions`. If one of them does not hold, the batch is *rejected*: it stays in the log, but its
//! records get no offsets. Every replica decides this in the same way (`partition::fold`).
//!
//! **Invariant**: a [`Batch`] has a header and cursor changes that this build understands, and at least one record or
//! cursor change, unless it is a command batch. The content of the records is only checked when they are read. Batches
//! are never rewritten, so nothing else looks inside.
mod command;
mod cursors;
mod records;

pub use corduroy_proto::batch::BatchError;

pub use command::CommandBatch;
pub(crate) use corduroy_proto::batch::{Conditions, KeyExpectation};
pub(crate) use cursors::{CallStamp, CursorChange, seal_cursors};
pub(crate) use records::{EncodedRecords, seal};

use crate::{error::LogError, id::Offset, limits::Limits};
use bytes::{Bytes, BytesMut};
use corduroy_proto::{
    NewRecord, Record, Timestamp,
    batch::{self as layout, BatchHeader, Kind},
};
use std::fmt;

/// An encoded batch. Cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct Batch(layout::Batch);

impl Batch {
    /// Checks records against the limits and encodes them as a batch of their own.
    ///
    /// # Errors
    /// [`LogError::Invalid`] without records; [`LogError::RecordTooLarge`]; [`LogError::BatchTooLarge`].
    pub fn encode(records: &[NewRecord], limits: &Limits, time: Timestamp) -> Result<Self, LogError> {
        Ok(seal([EncodedRecords::encode(records, Conditions::default(), limits)?], time))
    }

    /// Takes bytes from a disk or a peer, and verifies their checksum, header and cursor changes.
    pub fn verify(bytes: Bytes, crc: u32) -> Result<Self, BatchError> {
        layout::Batch::verify(bytes, crc).and_then(Self::checked)
    }

    /// Takes bytes whose checksum was already verified, and verifies the rest as [`Batch::verify`] does.
    pub(crate) fn from_verified(bytes: Bytes, crc: u32) -> Result<Self, BatchError> {
        layout::Batch::from_verified(bytes, crc).and_then(Self::checked)
    }

    fn checked(batch: layout::Batch) -> Result<Self, BatchError> {
        if batch.header().kind == Kind::Cursors {
            cursors::decode(&batch)?;
        }
        Ok(Batch(batch))
    }

    /// Adds the header and the checksum. `buffer` must begin with room for the header.
    fn seal(header: BatchHeader, buffer: BytesMut) -> Self {
        Batch(layout::Batch::seal(header, buffer))
    }

    /// The encoded batch, including the header.
    pub fn bytes(&self) -> &Bytes {
        self.0.bytes()
    }

    /// CRC32C of the encoded batch.
    pub fn crc(&self) -> u32 {
        self.0.crc()
    }

    /// Number of records. 0 for a batch of cursor changes.
    pub fn records(&self) -> u32 {
        self.0.count()
    }

    /// Size of its encoded records, without the header and the effects. 0 for a batch of cursor changes.
    pub(crate) fn record_bytes(&self) -> u64 {
        if self.records() == 0 { 0 } else { self.0.record_bytes().len() as u64 }
    }

    /// The conditions under which the batch is accepted.
    pub(crate) fn conditions(&self) -> &Conditions {
        &self.0.header().conditions
    }

    /// Number of records that the batch adds to a partition that ends at `end`: none if the batch expects another end. The
    /// caller must know that the batch was not rejected for another reason.
    pub(crate) fn added(&self, end: Offset) -> u64 {
        if self.conditions().end.is_none_or(|expected| expected == end) { self.records().into() } else { 0 }
    }

    /// A batch with the same records and time, and without conditions or effects.
    pub(crate) fn only_records(&self) -> Self {
        let header =
            BatchHeader { kind: Kind::Records, conditions: Conditions::default(), command: None, ..*self.0.header() };
        let mut buffer = BytesMut::zeroed(header.len());
        buffer.extend_from_slice(self.0.record_bytes());
        Batch::seal(header, buffer)
    }

    /// Log time of its records.
    pub fn time(&self) -> Timestamp {
        Timestamp(self.0.header().time)
    }

    /// Whether the clocks of a majority of the nodes confirmed, when the batch was proposed, that its log time was not far
    /// behind the real time. If not, the batch may be younger than its time says, so retention must not count its age from that
    /// time.
    pub(crate) fn is_time_confirmed(&self) -> bool {
        !self.0.header().is_time_unconfirmed
    }

    /// The same batch, with a time that is or is not confirmed. Copies the batch if that is a change.
    pub(crate) fn with_time_confirmed(self, is_confirmed: bool) -> Self {
        if self.is_time_confirmed() == is_confirmed {
            return self;
        }
        let header = BatchHeader { is_time_unconfirmed: !is_confirmed, ..*self.0.header() };
        Batch::seal(header, BytesMut::from(&self.bytes()[..]))
    }

    /// Decodes the records. The first one gets the offset `base`. Keys and values share the memory of the batch.
    pub fn decode(&self, base: Offset) -> Result<Vec<Record>, BatchError> {
        self.decode_from(base, base).collect()
    }

    /// As [`Batch::decode`], but only the records from offset `from` on, and each one only when it is taken. Ends after an error.
    pub fn decode_from(&self, base: Offset, from: Offset) -> impl Iterator<Item = Result<Record, BatchError>> + use<> {
        let time = self.time();
        let first = from.max(base);
        let records = self.0.records().skip((first - base) as usize);
        records.zip(first..).map(move |(record, offset)| record.map(|record| record.at(offset, time)))
    }

    /// Decodes the records, to append them again.
    pub(crate) fn new_records(&self) -> Result<Vec<NewRecord>, BatchError> {
        self.0.records().collect()
    }

    /// The keys of its records, in order, each with the number of its record in the batch. Ends early if a record does not decode; reading
    /// the records then returns the error.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let records = if self.0.header().kind == Kind::Cursors { &[] } else { self.0.record_bytes() };
        layout::keys(records)
    }

    /// The highest [`Record::timestamp_ms`] of its records. `None`: it has no records.
    pub(crate) fn max_timestamp_ms(&self) -> Option<i64> {
        let records = if self.0.header().kind == Kind::Cursors { &[] } else { self.0.record_bytes() };
        let log_time = (self.time().0 / 1000).cast_signed();
        layout::event_times(records).map(|time| time.unwrap_or(log_time)).max()
    }

    /// Whether the batch can only free space, so that a full disk accepts it: the changes of a retention, and the empty
    /// command batch with which idempotency keys expire.
    pub(crate) fn only_frees_space(&self) -> bool {
        match self.0.header().kind {
            Kind::Records => false,
            Kind::Commands => self.records() == 0 && self.effects().is_empty() && self.sources().next().is_none(),
            Kind::Cursors => self.cursor_changes().iter().all(CursorChange::is_for_retention),
        }
    }

    /// The cursor changes. Empty for a batch of another kind.
    pub(crate) fn cursor_changes(&self) -> Vec<CursorChange> {
        match self.0.header().kind {
            Kind::Records | Kind::Commands => Vec::new(),
            Kind::Cursors => cursors::decode(&self.0).expect("they were encoded or verified here"),
        }
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.0.header().kind {
            Kind::Records => "records",
            Kind::Cursors => "cursor changes",
            Kind::Commands => "decided events",
        };
        write!(f, "{} {what} in {} bytes", self.0.header().count, self.bytes().len())
    }
}

#[cfg(test)]
mod tests;
