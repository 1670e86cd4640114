//! Results and parameters of the calls on a partition.
use crate::{
    batch::{Batch, BatchError},
    id::{NodeId, Offset, PartitionId, Term},
};
use corduroy_proto::{
    Consistency, Record, Timestamp,
    v1::{BoundsRequest, peer_request},
};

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
        self.batch.decode_from(self.base, from).collect()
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

/// The request for the offsets of a partition. With `since`, the first offset is that of this log time.
pub(crate) fn bounds_request(consistency: Consistency, since: Option<Timestamp>) -> peer_request::Body {
    let (consistency, session_offset) = consistency.to_wire();
    peer_request::Body::Bounds(BoundsRequest { consistency, session_offset, since: since.map(|time| time.0) })
}
