//! Results and parameters of the calls on a partition.
use crate::{
    batch::{Batch, BatchError},
    id::{NodeId, Offset, PartitionId, Term},
    record::Record,
    time::Timestamp,
};
use corduroy_proto::v1::{BoundsRequest, bounds_request};

/// Confirms an append: it is on disk at a majority of the replicas and applied at the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// Number of the partition in its topic.
    pub partition: u32,
    /// Offset of the first record. The others have the next offsets.
    pub first_offset: Offset,
    /// Number of records appended.
    pub count: u32,
    /// Raft term in which they were appended.
    pub term: Term,
    /// Log time of the records.
    pub time: Timestamp,
}

/// Which records a read is guaranteed to see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// All records acknowledged before the read began. Needs a majority of the replicas. While there is no leader, the read waits for the
    /// length of an election at most.
    Linearizable,
    /// All records below this offset. Pass the end of your last append or read to read your own writes, and never older data, on any
    /// replica. Waits until this replica has applied that far. Needs no majority.
    Session(Offset),
    /// The records that this replica has applied, without waiting.
    Stale,
}

/// The records of a read, and the bounds of the partition at that moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadResult {
    /// In offset order, without gaps. Empty if there is no record at the offset yet.
    pub records: Vec<Record>,
    /// First offset that is still stored.
    pub start: Offset,
    /// Applied offset of this replica: the first offset that could not be read.
    pub end: Offset,
}

/// A batch and its offset in the partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacedBatch {
    /// Offset of the first record.
    pub base: Offset,
    /// An accepted batch: each of its records has an offset.
    pub batch: Batch,
}

impl PlacedBatch {
    /// The offset after its last record.
    pub fn end(&self) -> Offset {
        self.base + u64::from(self.batch.records())
    }

    /// Decodes its records from offset `from` on.
    ///
    /// # Errors
    /// [`BatchError`] if the records do not match the header of the batch.
    pub fn records(&self, from: Offset) -> Result<Vec<Record>, BatchError> {
        let mut records = self.batch.decode(self.base)?;
        records.retain(|record| record.offset >= from);
        Ok(records)
    }
}

/// Raft role of this node in the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Accepts appends and replicates them.
    Leader,
    /// Replicates the leader's log.
    Follower,
    /// Asks the other replicas for their votes.
    Candidate,
    /// Replicates the log without having a vote.
    Learner,
    /// The Raft group has stopped on this node.
    Halted,
}

/// State of a partition, as one node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionInfo {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition in its topic.
    pub partition: u32,
    /// Topic number and partition number.
    pub id: PartitionId,
    /// The leader, if this node knows one.
    pub leader: Option<NodeId>,
    /// Raft term that this replica knows.
    pub term: Term,
    /// The nodes that have a replica, or get one now. The preferred leader is the first.
    pub replicas: Vec<NodeId>,
    /// First offset that is still stored.
    pub start: Offset,
    /// Applied offset of this replica.
    pub end: Offset,
    /// Raft role of this node.
    pub role: Role,
}

/// The request for the offsets of a partition with this consistency.
pub(crate) fn consistency_to_wire(consistency: Consistency) -> BoundsRequest {
    let consistency = match consistency {
        Consistency::Linearizable => bounds_request::Consistency::Linearizable(true),
        Consistency::Stale => bounds_request::Consistency::Stale(true),
        Consistency::Session(offset) => bounds_request::Consistency::SessionOffset(offset),
    };
    BoundsRequest { consistency: Some(consistency) }
}

/// An unknown value is read as the strongest consistency.
pub(crate) fn consistency_from_wire(request: &BoundsRequest) -> Consistency {
    match request.consistency {
        Some(bounds_request::Consistency::Stale(_)) => Consistency::Stale,
        Some(bounds_request::Consistency::SessionOffset(offset)) => Consistency::Session(offset),
        _ => Consistency::Linearizable,
    }
}
