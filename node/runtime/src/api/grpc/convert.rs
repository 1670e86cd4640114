//! Converts between protobuf messages and the types of the log. Payloads are moved, not copied.
use crate::security::access::Principal;
use bytes::Bytes;
use corduroy_log::{AppendOptions, Expect, LogError, PlacedBatch, ProducerId, ProducerStamp, Record, Role};
use corduroy_proto::v1::{self, append_request};

/// Total bytes of all keys, values and headers.
pub fn stored_bytes(records: &[v1::StoredRecord]) -> u64 {
    records.iter().map(record_bytes).sum()
}

fn record_bytes(record: &v1::StoredRecord) -> u64 {
    let headers: usize = record.headers.iter().map(|header| header.name.len() + header.value.len()).sum();
    (record.key.as_ref().map_or(0, Bytes::len) + headers + record.value.len()) as u64
}

/// Converts records for a reader.
pub fn stored_records(records: Vec<Record>) -> Vec<v1::StoredRecord> {
    records.into_iter().map(Into::into).collect()
}

/// Converts a batch without decoding its records.
pub fn encoded_batch(placed: PlacedBatch) -> v1::EncodedBatch {
    let PlacedBatch { base, batch } = placed;
    v1::EncodedBatch { base_offset: base, bytes: batch.bytes().clone(), crc: batch.crc() }
}

/// Converts the producer stamp and the condition of an append request.
///
/// # Errors
/// [`LogError::Invalid`] if the producer id is not 16 bytes long.
pub fn append_options(
    sender: &Principal,
    producer: Option<v1::ProducerStamp>,
    expect: Option<append_request::Expect>,
) -> Result<AppendOptions, LogError> {
    let expect = expect.map(|expect| match expect {
        append_request::Expect::ExpectedOffset(end) => Expect::End(end),
        append_request::Expect::ExpectedKey(key) => Expect::LastOfKey(key.last_offset),
    });
    Ok(AppendOptions { producer: producer.map(|stamp| producer_stamp(sender, stamp)).transpose()?, expect })
}

fn producer_stamp(sender: &Principal, stamp: v1::ProducerStamp) -> Result<ProducerStamp, LogError> {
    let v1::ProducerStamp { id, epoch, sequence } = stamp;
    Ok(ProducerStamp { producer: producer_id(sender, &id)?, epoch, sequence, wraps: false })
}

/// The producer id that the log stores. It is derived from the sender and the 16 bytes that the client has chosen.
pub fn producer_id(sender: &Principal, chosen: &[u8]) -> Result<ProducerId, LogError> {
    match chosen.len() {
        16 => Ok(sender.producer_id(chosen)),
        length => Err(LogError::Invalid(format!("invalid producer id of {length} bytes: expected 16"))),
    }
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
        bytes: partition.log_bytes() + partition.index_bytes(),
        state_bytes: partition.state_bytes(),
        retention_delay: partition.retention_delay().map(|delay| delay.to_string()).unwrap_or_default(),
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
