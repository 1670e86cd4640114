//! Records, as they are appended and read.
use crate::{id::Offset, time::Timestamp};
use bytes::Bytes;

pub use corduroy_proto::batch::{Header, Record as NewRecord, partition_for_key};

/// A record of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Position in the partition.
    pub offset: Offset,
    /// Log time of its batch. It never decreases within a partition.
    pub time: Timestamp,
    /// The entity that the record belongs to, if any.
    pub key: Option<Bytes>,
    /// Names with values, in order.
    pub headers: Vec<Header>,
    /// Content, any bytes. The log does not interpret it.
    pub value: Bytes,
}

impl Record {
    /// Bytes of key, value and headers together.
    pub fn size(&self) -> u64 {
        let headers: usize = self.headers.iter().map(|header| header.name.len() + header.value.len()).sum();
        (self.key.as_ref().map_or(0, Bytes::len) + self.value.len() + headers) as u64
    }
}
