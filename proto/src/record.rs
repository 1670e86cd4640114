//! Records as they are appended and read, and the confirmation of an append.
//!
//! The *log time* of a record is the time that the leader gave its batch, like Kafka's `LogAppendTime`.
//!
//! [`Header`] and [`NewRecord`] are also the messages `Header` and `Record` of `log.proto`.
use crate::{Timestamp, v1};
use bytes::Bytes;

/// A named value beside a record's payload. Names need not be unique.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Header {
    /// Name of the header.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Value of the header, any bytes.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The value is null, which differs from an empty one. Then `value` must be empty.
    #[prost(bool, tag = "3")]
    pub null_value: bool,
}

impl Header {
    /// A header whose value is not null.
    pub fn new(name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        Header { name: name.into(), value: value.into(), null_value: false }
    }
}

/// A record to append.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct NewRecord {
    /// What the record is about. `None` and empty are different keys.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub key: Option<Bytes>,
    /// Named values, in order.
    #[prost(message, repeated, tag = "2")]
    pub headers: Vec<Header>,
    /// The payload, any bytes.
    #[prost(bytes = "bytes", tag = "3")]
    pub value: Bytes,
    /// The payload is null, which differs from an empty one. Then `value` must be empty.
    #[prost(bool, tag = "4")]
    pub null_value: bool,
    /// When the event happened according to its producer, in milliseconds since 1970. The log only stores it: order, retention and
    /// searches use log time.
    #[prost(int64, optional, tag = "5")]
    pub event_time_ms: Option<i64>,
}

impl NewRecord {
    /// A record with a payload, without key and headers.
    ///
    /// ```
    /// # use corduroy_proto::NewRecord;
    /// assert_eq!(NewRecord::new("placed").value, "placed");
    /// ```
    pub fn new(value: impl Into<Bytes>) -> Self {
        NewRecord { value: value.into(), ..NewRecord::default() }
    }

    /// A record whose payload is null: a *tombstone*. By convention it says that its key was deleted. The log keeps the earlier records.
    ///
    /// ```
    /// # use corduroy_proto::NewRecord;
    /// assert_ne!(NewRecord::null().with_key("customer-7"), NewRecord::new("").with_key("customer-7"));
    /// ```
    pub fn null() -> Self {
        NewRecord { null_value: true, ..NewRecord::default() }
    }

    /// The record as it is read at this offset and log time.
    pub fn at(self, offset: u64, time: Timestamp) -> Record {
        let NewRecord { key, headers, value, null_value, event_time_ms } = self;
        Record { offset, time, key, headers, value, null_value, event_time_ms }
    }

    /// The same record with a key.
    ///
    /// ```
    /// # use corduroy_proto::NewRecord;
    /// assert_eq!(NewRecord::new("placed").with_key("customer-7").key.unwrap(), "customer-7");
    /// ```
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// The same record with one more header.
    ///
    /// ```
    /// # use corduroy_proto::NewRecord;
    /// let record = NewRecord::new("placed").with_header("trace", "4bf9");
    /// assert_eq!((&record.headers[0].name[..], &record.headers[0].value[..]), ("trace", &b"4bf9"[..]));
    /// ```
    pub fn with_header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push(Header::new(name, value));
        self
    }

    /// Bytes of key, value and headers together. Limits on the size of a record refer to this.
    ///
    /// ```
    /// # use corduroy_proto::NewRecord;
    /// assert_eq!(NewRecord::new("value").with_key("key").with_header("name", "v").size(), 5 + 3 + 5);
    /// ```
    pub fn size(&self) -> u64 {
        let headers: usize = self.headers.iter().map(|header| header.name.len() + header.value.len()).sum();
        (self.key.as_ref().map_or(0, Bytes::len) + self.value.len() + headers) as u64
    }
}

/// The partition of a key, in a topic with `partitions` partitions (at least 1). Kafka's Java client chooses the same one, and so
/// does librdkafka with `partitioner=murmur2_random`.
///
/// ```
/// # use corduroy_proto::partition_for_key;
/// assert!(partition_for_key(b"customer-7", 12) < 12);
/// ```
pub fn partition_for_key(key: &[u8], partitions: u32) -> u32 {
    (murmur2::murmur2(key, murmur2::KAFKA_SEED) & 0x7fff_ffff) % partitions.max(1)
}

/// A record whose key belongs to another partition than the one that its batch goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key of record {record} belongs to partition {belongs_to}, but its batch goes to partition {partition}")]
pub struct MisplacedKey {
    /// Number of the record in its batch, from 0.
    pub record: usize,
    /// The partition of its key.
    pub belongs_to: u32,
    /// The partition of the batch.
    pub partition: u32,
}

/// The partition for records that are appended as one batch: that of their keys, or 0 if none has a key.
///
/// # Errors
/// The keys belong to different partitions. In a single partition, the records of some key would lose their order.
///
/// ```
/// # use corduroy_proto::{NewRecord, partition_for_batch};
/// let keyed = |key: &'static str| NewRecord::new("placed").with_key(key);
/// assert_eq!(partition_for_batch(&[NewRecord::new("note"), keyed("c")], 4), Ok(2));
/// assert!(partition_for_batch(&[keyed("a"), keyed("c")], 4).is_err());
/// ```
pub fn partition_for_batch(records: &[NewRecord], partitions: u32) -> Result<u32, MisplacedKey> {
    let first_key = records.iter().find_map(|record| record.key.as_deref());
    let partition = first_key.map_or(0, |key| partition_for_key(key, partitions));
    check_keys(records, partition, partitions).map(|()| partition)
}

/// Checks that the keys of all records belong to this one of `partitions` partitions.
///
/// # Errors
/// The first record whose key belongs to another partition.
pub fn check_keys(records: &[NewRecord], partition: u32, partitions: u32) -> Result<(), MisplacedKey> {
    for (record, NewRecord { key, .. }) in records.iter().enumerate() {
        match key.as_deref().map(|key| partition_for_key(key, partitions)) {
            Some(belongs_to) if belongs_to != partition => return Err(MisplacedKey { record, belongs_to, partition }),
            _ => {}
        }
    }
    Ok(())
}

/// A record of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Position in the partition. Offsets start at 0 and have no gaps.
    pub offset: u64,
    /// Log time of its batch. It never decreases within a partition.
    pub time: Timestamp,
    /// The entity that the record belongs to, if any.
    pub key: Option<Bytes>,
    /// Names with values, in order.
    pub headers: Vec<Header>,
    /// Content, any bytes. The log does not interpret it.
    pub value: Bytes,
    /// See [`NewRecord::null_value`].
    pub null_value: bool,
    /// See [`NewRecord::event_time_ms`].
    pub event_time_ms: Option<i64>,
}

impl Record {
    /// Bytes of key, value and headers together.
    pub fn size(&self) -> u64 {
        let headers: usize = self.headers.iter().map(|header| header.name.len() + header.value.len()).sum();
        (self.key.as_ref().map_or(0, Bytes::len) + self.value.len() + headers) as u64
    }

    /// Bytes that the record counts as in a page: its [size](Record::size) plus 32, at least 128, and 64 more for each header. So the
    /// limit of a page also bounds the memory and the work for records and headers that are empty.
    pub fn page_bytes(&self) -> u64 {
        (self.size() + 32).max(128) + 64 * self.headers.len() as u64
    }

    /// The timestamp that Kafka clients see, in milliseconds since 1970: the event time, or else the log time.
    pub fn timestamp_ms(&self) -> i64 {
        self.event_time_ms.unwrap_or((self.time.0 / 1000).cast_signed())
    }
}

impl From<Record> for NewRecord {
    fn from(Record { key, headers, value, null_value, event_time_ms, .. }: Record) -> Self {
        NewRecord { key, headers, value, null_value, event_time_ms }
    }
}

impl From<v1::StoredRecord> for Record {
    fn from(
        v1::StoredRecord { offset, time, key, headers, value, null_value, event_time_ms }: v1::StoredRecord,
    ) -> Self {
        Record { offset, time: time.unwrap_or_default().into(), key, headers, value, null_value, event_time_ms }
    }
}

impl From<Record> for v1::StoredRecord {
    fn from(Record { offset, time, key, headers, value, null_value, event_time_ms }: Record) -> Self {
        v1::StoredRecord { offset, time: Some(time.into()), key, headers, value, null_value, event_time_ms }
    }
}

/// Confirms an append: it is on disk at a majority of the replicas and applied at the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// Number of the partition in its topic.
    pub partition: u32,
    /// Offset of the first record. The others have the next offsets.
    pub first_offset: u64,
    /// Number of records appended.
    pub count: u32,
    /// Raft term in which they were appended.
    pub term: u64,
    /// Log time of the records.
    pub time: Timestamp,
}

impl Ack {
    /// The offset after the last record: the end of the partition right after the append.
    pub fn end(&self) -> u64 {
        self.first_offset + u64::from(self.count)
    }
}

impl From<v1::AppendResponse> for Ack {
    fn from(v1::AppendResponse { partition, first_offset, count, term, time }: v1::AppendResponse) -> Self {
        Ack { partition, first_offset, count, term, time: time.unwrap_or_default().into() }
    }
}

impl From<Ack> for v1::AppendResponse {
    fn from(Ack { partition, first_offset, count, term, time }: Ack) -> Self {
        v1::AppendResponse { partition, first_offset, count, term, time: Some(time.into()) }
    }
}
