//! The consistency of reads, and their results.
//!
//! *Log time* is the time that the leader gave a record's batch.
use crate::{Record, Timestamp, v1};
use std::sync::Arc;

/// Which records a read is guaranteed to see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// All records acknowledged before the read began. Needs a majority of the replicas. While there is no leader, the read waits for the
    /// length of an election at most.
    #[default]
    Linearizable,
    /// All records below this offset. Pass [`Ack::end`](crate::Ack::end), or the offset after the last record read,
    /// to read your own writes, and never older data. Any replica answers once it has applied that far.
    Session(u64),
    /// The records that the replica has applied, without waiting. Needs no majority.
    Stale,
}

impl Consistency {
    /// The fields `consistency` and `session_offset` of a request.
    #[doc(hidden)]
    pub fn to_wire(self) -> (i32, u64) {
        match self {
            Consistency::Linearizable => (v1::Consistency::Linearizable.into(), 0),
            Consistency::Session(offset) => (v1::Consistency::Session.into(), offset),
            Consistency::Stale => (v1::Consistency::Stale.into(), 0),
        }
    }

    /// Reads the fields of a request. A level that is missing or unknown becomes the strongest.
    #[doc(hidden)]
    pub fn from_wire(consistency: i32, session_offset: u64) -> Self {
        match v1::Consistency::try_from(consistency) {
            Ok(v1::Consistency::Stale) => Consistency::Stale,
            Ok(v1::Consistency::Session) => Consistency::Session(session_offset),
            _ => Consistency::Linearizable,
        }
    }
}

/// The offset at which a time begins in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeOffset {
    /// Offset of the first record with this log time or a later one. Equal to `end` if there is none yet.
    pub offset: u64,
    /// First offset that is kept. If it is above 0 and equal to `offset`, records since that time may have been deleted.
    pub start: u64,
    /// The end of the partition at the time of the read: the first offset that was not readable yet.
    pub end: u64,
}

/// Records with one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPage {
    /// In offset order.
    pub records: Vec<Record>,
    /// Offset to continue from: all records of the key between the requested offset and this one are in `records`.
    pub next: u64,
    /// First offset that is kept. Earlier records of the key are deleted.
    pub start: u64,
    /// The end of the partition at the time of the read. If `next` is equal to it, there are no more records of the key yet.
    pub end: u64,
}

/// The stored position of a consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Next offset to process: everything below it is done.
    pub offset: u64,
    /// Fencing token, raised when another consumer takes over the cursor. A commit with a lower fence is refused; one with a higher
    /// fence replaces this value.
    pub fence: u64,
    /// Log time of the last change.
    pub time: Timestamp,
    /// The text that the consumer gave with its last commit, or an empty one.
    pub metadata: Arc<str>,
}

impl Cursor {
    /// The message for a cursor with this name.
    #[doc(hidden)]
    pub fn to_wire(self, name: String) -> v1::Cursor {
        v1::Cursor {
            name,
            offset: self.offset,
            fence: self.fence,
            time: Some(self.time.into()),
            metadata: self.metadata.to_string(),
        }
    }
}

impl From<&v1::Cursor> for Cursor {
    fn from(cursor: &v1::Cursor) -> Self {
        Cursor {
            offset: cursor.offset,
            fence: cursor.fence,
            time: cursor.time.unwrap_or_default().into(),
            metadata: cursor.metadata.as_str().into(),
        }
    }
}

/// How far a partition was written or read. A read with [`Consistency::Session`] of this offset sees everything before it.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct PartitionOffset {
    /// Name of the topic, which for a service is its own name.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Number of the partition.
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// The offset after the last record.
    #[prost(uint64, tag = "3")]
    pub offset: u64,
}
