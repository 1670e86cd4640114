//! Identifiers: nodes, clusters, topics, partitions, offsets and log positions.
use std::{fmt, str::FromStr};

/// A node's id in its cluster, from 1. It is never reused after the node's disk is lost.
pub type NodeId = u64;

/// Position of a record in its partition: dense, from 0.
pub type Offset = u64;

/// A Raft term. It has at most one leader.
pub type Term = u64;

/// The highest index, offset or count that a snapshot may contain. No real log grows this far, and even a log that starts at this
/// value cannot overflow a `u64`. So additions to these numbers need no overflow check.
pub(crate) const MAX_COUNTER: u64 = u64::MAX / 2;

/// Id of a cluster. WAL frames, handshakes and snapshots contain it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ClusterId(pub [u8; 16]);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        uuid::Uuid::from_bytes(self.0).fmt(f)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for ClusterId {
    type Err = uuid::Error;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(ClusterId(*uuid::Uuid::parse_str(text)?.as_bytes()))
    }
}

/// Id of a partition: the topic's id in the high 32 bits, and the partition's number in the low 32 bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct PartitionId(pub u64);

impl PartitionId {
    /// `_cluster/0`, the partition with the cluster's metadata (the cluster map).
    pub const CLUSTER: PartitionId = PartitionId(0);

    /// Partition `partition` of the topic with id `topic`.
    pub const fn new(topic: u32, partition: u32) -> Self {
        PartitionId((topic as u64) << 32 | partition as u64)
    }

    /// The topic's id.
    pub const fn topic(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// The partition's number in its topic.
    pub const fn partition(self) -> u32 {
        self.0 as u32
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic(), self.partition())
    }
}

impl fmt::Debug for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A position in a partition's Raft log. Not an offset: blank entries and membership changes have a log id but no
/// offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogId {
    /// Term of the leader that created the entry.
    pub term: Term,
    /// Index in the Raft log, from 0.
    pub index: u64,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// The candidate that a replica voted for in a term; once committed, the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Vote {
    /// The term of the vote.
    pub term: Term,
    /// The candidate that got the vote.
    pub node: NodeId,
    /// Whether a majority has granted it, so that the node is the leader of the term.
    pub committed: bool,
}
