//! Converts between protobuf messages and the types of the log. Payloads are moved, not copied.
use bytes::Bytes;
use corduroy_log::{
    Ack, AppendOptions, Consistency, Cursor, Expect, Header, LogError, NewRecord, PlacedBatch, ProducerId,
    ProducerStamp, Record, Role, Timestamp,
};
use corduroy_proto::v1::{self, append_request};

/// Converts the records of an append request.
pub fn new_records(records: Vec<v1::Record>) -> Vec<NewRecord> {
    records.into_iter().map(new_record).collect()
}

fn new_record(record: v1::Record) -> NewRecord {
    let headers = record.headers.into_iter().map(|h| Header { name: h.name, value: h.value }).collect();
    NewRecord { key: record.key, headers, value: record.value }
}

/// Total bytes of all keys, values and headers.
pub fn payload_bytes(records: &[v1::Record]) -> u64 {
    records.iter().map(|r| content_bytes(r.key.as_ref(), &r.headers, &r.value)).sum()
}

/// Total bytes of all keys, values and headers.
pub fn stored_bytes(records: &[v1::StoredRecord]) -> u64 {
    records.iter().map(|r| content_bytes(r.key.as_ref(), &r.headers, &r.value)).sum()
}

fn content_bytes(key: Option<&Bytes>, headers: &[v1::Header], value: &Bytes) -> u64 {
    let headers: usize = headers.iter().map(|h| h.name.len() + h.value.len()).sum();
    (key.map_or(0, Bytes::len) + headers + value.len()) as u64
}

/// Converts records for a reader.
pub fn stored_records(records: Vec<Record>) -> Vec<v1::StoredRecord> {
    records.into_iter().map(stored_record).collect()
}

fn stored_record(record: Record) -> v1::StoredRecord {
    v1::StoredRecord {
        offset: record.offset,
        time: Some(timestamp(record.time)),
        key: record.key,
        headers: record.headers.into_iter().map(|h| v1::Header { name: h.name, value: h.value }).collect(),
        value: record.value,
    }
}

/// Converts a batch without decoding its records.
pub fn encoded_batch(placed: PlacedBatch) -> v1::EncodedBatch {
    let PlacedBatch { base, batch } = placed;
    v1::EncodedBatch { base_offset: base, bytes: batch.bytes().clone(), crc: batch.crc() }
}

/// Converts a log time.
pub fn timestamp(time: Timestamp) -> prost_types::Timestamp {
    let seconds = i64::try_from(time.0 / 1_000_000).expect("microseconds in 64 bits are fewer than 2^63 seconds");
    let nanos = i32::try_from(time.0 % 1_000_000 * 1_000).expect("less than a second");
    prost_types::Timestamp { seconds, nanos }
}

/// The response to an append to the partition with this number.
pub fn append_response(partition: u32, ack: Ack) -> v1::AppendResponse {
    v1::AppendResponse {
        partition,
        first_offset: ack.first_offset,
        count: ack.count,
        term: ack.term,
        time: Some(timestamp(ack.time)),
    }
}

/// Converts the producer stamp and the condition of an append request.
///
/// # Errors
/// [`LogError::Invalid`] if the producer id is not 16 bytes long.
pub fn append_options(
    producer: Option<v1::ProducerStamp>,
    expect: Option<append_request::Expect>,
) -> Result<AppendOptions, LogError> {
    let stamp = |v1::ProducerStamp { id, epoch, sequence }| match <[u8; 16]>::try_from(&id[..]) {
        Ok(id) => Ok(ProducerStamp { producer: ProducerId(id), epoch, sequence }),
        Err(_) => Err(LogError::Invalid(format!("invalid producer id of {} bytes: expected 16", id.len()))),
    };
    let expect = expect.map(|expect| match expect {
        append_request::Expect::ExpectedOffset(end) => Expect::End(end),
        append_request::Expect::ExpectedKey(key) => Expect::LastOfKey(key.last_offset),
    });
    Ok(AppendOptions { producer: producer.map(stamp).transpose()?, expect })
}

/// Converts a consistency level. Unspecified values, and values of later protocol versions, become linearizable, the
/// strongest level. `session`: the offset that a session read must include.
pub fn consistency(wire: i32, session: u64) -> Consistency {
    match v1::Consistency::try_from(wire) {
        Ok(v1::Consistency::Stale) => Consistency::Stale,
        Ok(v1::Consistency::Session) => Consistency::Session(session),
        _ => Consistency::Linearizable,
    }
}

/// Converts a cursor with its name.
pub fn cursor(name: String, cursor: Cursor) -> v1::Cursor {
    v1::Cursor { name, offset: cursor.offset, fence: cursor.fence, time: Some(timestamp(cursor.time)) }
}

/// Converts the status of a partition.
pub fn partition_status(partition: &corduroy_log::Partition) -> v1::PartitionStatus {
    let info = partition.info();
    v1::PartitionStatus {
        role: role(info.role).to_owned(),
        topic: info.topic,
        partition: info.partition,
        leader: info.leader,
        term: info.term,
        replicas: info.replicas,
        start_offset: info.start,
        end_offset: info.end,
        bytes: partition.log_bytes(),
        trim_waits_for: partition.trim_waits_for().unwrap_or_default(),
    }
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Halted => "halted",
    }
}
