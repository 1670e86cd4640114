//! Encodes and decodes the result of an append that one node has forwarded to the leader. The caller gets the error that it would
//! have got at the leader.
use crate::{
    batch::Conditions,
    error::{FreeSpace, LogError, Scope},
    id::NodeId,
    producer::ProducerStamp,
};
use corduroy_proto::{
    Ack, Timestamp,
    v1::{AppendBusy, AppendTooLarge, AppendedAt, DiskFull, KeyExpectation, records_appended::Outcome},
};
use std::time::Duration;

/// An append that was sent to another node. The response omits these fields, so the sender keeps them to rebuild the result.
pub(super) struct ForwardedAppend<'a> {
    /// The node that was asked.
    pub(super) node: NodeId,
    pub(super) topic: &'a str,
    pub(super) partition: u32,
    /// Number of records.
    pub(super) count: u32,
    pub(super) conditions: Conditions,
}

/// Encodes the result of an append for the node that has forwarded it.
pub(super) fn encode(result: Result<Ack, LogError>) -> Outcome {
    let error = match result {
        Ok(Ack { first_offset, term, time, .. }) => {
            return Outcome::Appended(AppendedAt { first_offset, term, time: time.0 });
        }
        Err(error) => error,
    };

    let micros = |time: Duration| time.as_micros() as u64;
    match error {
        LogError::NotLeader { leader, .. } => Outcome::NotLeader(leader.unwrap_or(0)),
        LogError::Unavailable(why) => Outcome::Unavailable(why),
        // To the caller, `Stopped` would mean that its own node has stopped.
        LogError::Stopped(_) => Outcome::Unavailable(error.to_string()),
        LogError::Invalid(why) => Outcome::Invalid(why),
        LogError::UnknownOutcome(why) => Outcome::Unknown(why),
        LogError::Busy { scope, in_flight, limit, retry_after, .. } => {
            let of_node = scope == Scope::Node;
            Outcome::Busy(AppendBusy { of_node, in_flight, limit, retry_after_micros: micros(retry_after) })
        }
        LogError::Full { node, room, retry_after, .. } => Outcome::Full(DiskFull {
            node,
            free: room.map(|room| room.free),
            needed: room.map_or(0, |room| room.needed),
            retry_after_micros: micros(retry_after),
        }),
        LogError::OffsetMismatch { actual, .. } => Outcome::OffsetMismatch(actual),
        LogError::AlreadyAppended { .. } => Outcome::AlreadyAppended(true),
        LogError::TooMany { what: "keys", limit, .. } => Outcome::TooManyKeys(limit),
        LogError::TooMany { what: "producers", limit, .. } => Outcome::TooManyProducers(limit),
        LogError::RecordTooLarge { index, size, limit } => {
            Outcome::TooLarge(AppendTooLarge { record: Some(index as u64), size, limit })
        }
        LogError::BatchTooLarge { size, limit } => Outcome::TooLarge(AppendTooLarge { record: None, size, limit }),
        LogError::KeyMismatch { actual, .. } => Outcome::KeyMismatch(KeyExpectation { last_offset: actual }),
        LogError::OutOfSequence { expected, .. } => Outcome::OutOfSequence(expected),
        LogError::ProducerFenced { current, .. } => Outcome::ProducerFenced(current),
        // An append at a partition never returns these errors.
        LogError::TooMany { .. }
        | LogError::CursorFenced { .. }
        | LogError::UnknownTopic(_)
        | LogError::TopicExists(_)
        | LogError::PartitionOutOfRange { .. }
        | LogError::NotHosted { .. }
        | LogError::OffsetOutOfRange { .. }
        | LogError::Trimmed { .. }
        | LogError::Restored { .. } => Outcome::Invalid(error.to_string()),
    }
}

impl ForwardedAppend<'_> {
    /// Decodes the outcome of this append. `None`: the response has none that this build knows.
    pub(super) fn decode(&self, outcome: Option<Outcome>) -> Result<Ack, LogError> {
        let partition = || format!("{}/{}", self.topic, self.partition);
        let unexpected = || LogError::UnknownOutcome(format!("unexpected response from node {}", self.node));
        Err(match outcome.ok_or_else(unexpected)? {
            Outcome::Appended(AppendedAt { first_offset, term, time }) => {
                let time = Timestamp(time);
                return Ok(Ack { partition: self.partition, first_offset, count: self.count, term, time });
            }
            Outcome::NotLeader(leader) => {
                let leader = Some(leader).filter(|leader| *leader != 0);
                LogError::NotLeader { asked: self.node, partition: partition(), leader }
            }
            Outcome::Unavailable(why) => LogError::Unavailable(why),
            Outcome::Invalid(why) => LogError::Invalid(why),
            Outcome::Unknown(why) => LogError::UnknownOutcome(why),
            Outcome::Busy(AppendBusy { of_node, in_flight, limit, retry_after_micros }) => {
                let scope = if of_node { Scope::Node } else { Scope::Partition };
                let retry_after = Duration::from_micros(retry_after_micros);
                LogError::Busy { partition: partition(), scope, in_flight, limit, retry_after }
            }
            Outcome::Full(DiskFull { node, free, needed, retry_after_micros }) => {
                let room = free.map(|free| FreeSpace { free, needed });
                let retry_after = Duration::from_micros(retry_after_micros);
                LogError::Full { node, partition: partition(), room, retry_after }
            }
            Outcome::OffsetMismatch(actual) => {
                let expected = self.conditions.end.ok_or_else(unexpected)?;
                LogError::OffsetMismatch { partition: partition(), expected, actual }
            }
            Outcome::KeyMismatch(KeyExpectation { last_offset: actual }) => {
                let expected = self.conditions.key.ok_or_else(unexpected)?.last;
                LogError::KeyMismatch { partition: partition(), expected, actual }
            }
            Outcome::OutOfSequence(expected) => {
                let ProducerStamp { producer, sequence, .. } = self.conditions.producer.ok_or_else(unexpected)?;
                LogError::OutOfSequence { partition: partition(), producer, sequence, expected }
            }
            Outcome::ProducerFenced(current) => {
                let ProducerStamp { producer, epoch, .. } = self.conditions.producer.ok_or_else(unexpected)?;
                LogError::ProducerFenced { partition: partition(), producer, epoch, current }
            }
            Outcome::AlreadyAppended(_) => {
                let stamp = self.conditions.producer.ok_or_else(unexpected)?;
                LogError::AlreadyAppended { partition: partition(), producer: stamp.producer, sequence: stamp.sequence }
            }
            Outcome::TooManyKeys(limit) => LogError::TooMany { what: "keys", partition: partition(), limit },
            Outcome::TooManyProducers(limit) => LogError::TooMany { what: "producers", partition: partition(), limit },
            Outcome::TooLarge(AppendTooLarge { record: Some(index), size, limit }) => {
                LogError::RecordTooLarge { index: index as usize, size, limit }
            }
            Outcome::TooLarge(AppendTooLarge { record: None, size, limit }) => LogError::BatchTooLarge { size, limit },
        })
    }
}
