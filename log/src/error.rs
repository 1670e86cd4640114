//! Errors, grouped by what the caller should do next.
use crate::{
    halt::Halt,
    id::{LogId, NodeId, Offset, PartitionId, Vote},
    producer::ProducerId,
};
use corduroy_proto::ErrorKind;
use std::{fmt, io, path::PathBuf, time::Duration};

/// Why an operation of the log failed. [`LogError::kind`] says what to do next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// Another node leads the partition: ask that one. Nothing was appended.
    #[error("node {asked} does not lead {partition}{}", leader.map_or(String::from(" and no leader is known"), |l| format!(", node {l} does")))]
    NotLeader {
        /// The node that was asked.
        asked: NodeId,
        /// `topic/partition`.
        partition: String,
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Too much is in flight. Nothing was appended; try again after `retry_after`.
    #[error("{partition} is busy: {in_flight} bytes are in flight in {scope}, the limit is {limit}")]
    Busy {
        /// `topic/partition`.
        partition: String,
        /// Which limit is reached.
        scope: Scope,
        /// Bytes accepted but not yet committed.
        in_flight: u64,
        /// The limit on `in_flight`.
        limit: u64,
        /// How long to wait before the next attempt.
        retry_after: Duration,
    },
    /// The disk of a node is full. Nothing was appended; reads continue. Try again after `retry_after`: another replica
    /// may lead by then. If none can, the node accepts appends again once there is space.
    #[error("no space for {partition} on the disk of node {node}{}", room.map_or(String::new(), describe_room))]
    Full {
        /// The node without space.
        node: NodeId,
        /// `topic/partition`.
        partition: String,
        /// Free and required space. `None`: the disk is not the leader's.
        room: Option<FreeSpace>,
        /// How long to wait before the next attempt.
        retry_after: Duration,
    },
    /// A conditional append expected another end of the partition. Nothing was appended.
    #[error("{partition} ends at offset {actual}, but the append expected {expected}")]
    OffsetMismatch {
        /// `topic/partition`.
        partition: String,
        /// The end offset that the caller expected.
        expected: Offset,
        /// The actual end offset.
        actual: Offset,
    },
    /// A conditional append expected the key's last record at another offset. Nothing was appended.
    #[error("the key has {} in {partition}, but the append expected {}", last_record(actual), last_record(expected))]
    KeyMismatch {
        /// `topic/partition`.
        partition: String,
        /// The offset that the caller expected; `None`: no record.
        expected: Option<Offset>,
        /// The actual offset; `None`: no record.
        actual: Option<Offset>,
    },
    /// Earlier records of the producer are missing, because their append failed or because the producer was forgotten
    /// (24 h after its last append). It is also returned if the producer has used these sequence numbers for other records. Nothing
    /// was appended; continue with the sequence number `expected`.
    #[error("{partition} expects record {expected} of producer {producer} next, not record {sequence}")]
    OutOfSequence {
        /// `topic/partition`.
        partition: String,
        /// The producer that appended.
        producer: ProducerId,
        /// Number of the first record of the append.
        sequence: u64,
        /// Number of the record that must come next.
        expected: u64,
    },
    /// A newer instance of the producer has appended, with a higher epoch. Nothing was appended, and nothing with this
    /// epoch will be.
    #[error("producer {producer} is fenced: {partition} has its epoch {current}, the append has {epoch}")]
    ProducerFenced {
        /// `topic/partition`.
        partition: String,
        /// The producer that appended.
        producer: ProducerId,
        /// The epoch of the append.
        epoch: u32,
        /// The producer's current epoch.
        current: u32,
    },
    /// The partition has these records already, but no longer knows their offsets, because the append is more than 128
    /// appends ago, or was trimmed.
    #[error("{partition} has record {sequence} of producer {producer} already, but no longer knows its offset")]
    AlreadyAppended {
        /// `topic/partition`.
        partition: String,
        /// The producer that appended.
        producer: ProducerId,
        /// Number of the first record of the append.
        sequence: u64,
    },
    /// Another consumer has taken over the cursor (a stored consumer offset), and has raised its fence, which is a fencing token.
    /// Nothing was changed; stop consuming, or take the cursor back.
    #[error(
        "cursor {name:?} of {partition} has fence {current}, the request has {fence}: it was deleted, or another consumer or a group has taken it over"
    )]
    CursorFenced {
        /// `topic/partition`.
        partition: String,
        /// Name of the cursor.
        name: String,
        /// The fence in the request.
        fence: u64,
        /// The current fence of the cursor.
        current: u64,
    },
    /// The partition has reached its limit of keys, cursors or the like. Nothing was changed.
    #[error("{partition} has reached its limit of {limit} {what}")]
    TooMany {
        /// What there are too many of, in plural.
        what: &'static str,
        /// `topic/partition`.
        partition: String,
        /// Maximum number of them.
        limit: u64,
    },
    /// The append may have happened, or may still happen.
    #[error("unknown outcome: {0}")]
    UnknownOutcome(String),
    /// Temporarily impossible: no majority of the replicas responds or takes entries, or the result of an earlier
    /// append is not known yet. Nothing happened; try again a little later.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// The topic does not exist.
    #[error("no topic named {0:?}")]
    UnknownTopic(String),
    /// A topic with this name exists already.
    #[error("a topic named {0:?} exists already")]
    TopicExists(String),
    /// The topic has no such partition.
    #[error("topic {topic:?} has no partition {partition}: the last one is {}", .count.saturating_sub(1))]
    PartitionOutOfRange {
        /// Name of the topic.
        topic: String,
        /// The requested partition.
        partition: u32,
        /// The number of partitions.
        count: u32,
    },
    /// This node has no replica of the partition; the nodes in `replicas` do.
    #[error("node {asked} holds no replica of {partition}; nodes {replicas:?} do")]
    NotHosted {
        /// The node that was asked.
        asked: NodeId,
        /// `topic/partition`.
        partition: String,
        /// The nodes with replicas.
        replicas: Vec<NodeId>,
    },
    /// A record is larger than the limit (key, value and headers together).
    #[error("record {index} of the request has {size} bytes, the limit is {limit}")]
    RecordTooLarge {
        /// Position in the request, from 0.
        index: usize,
        /// Bytes of key, value and headers.
        size: u64,
        /// Maximum size of a record in bytes.
        limit: u64,
    },
    /// The records of one request exceed the limit for a batch.
    #[error("the request has {size} bytes, the limit for a batch is {limit}")]
    BatchTooLarge {
        /// Bytes of the encoded batch.
        size: u64,
        /// Maximum size of a batch in bytes.
        limit: u64,
    },
    /// The offset is past the end of the partition.
    #[error("offset {offset} is past the end of {partition}, which is {end}")]
    OffsetOutOfRange {
        /// `topic/partition`.
        partition: String,
        /// The requested offset.
        offset: Offset,
        /// The end of the partition: the first offset without a record.
        end: Offset,
    },
    /// The records at the offset were deleted, as the retention of the topic allows. Continue at `start`.
    #[error("{partition} begins at offset {start}: earlier records are no longer kept")]
    Trimmed {
        /// `topic/partition`.
        partition: String,
        /// The first offset that is kept.
        start: Offset,
    },
    /// The cluster was restored from a backup, and may have lost records that the reader has read. New records reuse the offsets of
    /// the lost ones. Discard what was read from `end` on, and continue there.
    #[error(
        "the cluster was restored, and {topic}/{partition} may have changed from offset {end} on: read again from there"
    )]
    Restored {
        /// Name of the topic.
        topic: String,
        /// Number of the partition.
        partition: u32,
        /// The records before this offset are unchanged.
        end: Offset,
    },
    /// The request is invalid, for the reason given.
    #[error("{0}")]
    Invalid(String),
    /// The node is shutting down, or the partition was closed for the reason given.
    #[error("stopped: {0}")]
    Stopped(String),
}

impl LogError {
    /// What the caller can do next.
    ///
    /// ```
    /// use corduroy_log::{ErrorKind, LogError};
    ///
    /// assert_eq!(LogError::Unavailable("no majority".into()).kind(), ErrorKind::Unavailable);
    /// assert_eq!(LogError::UnknownTopic("oders".into()).kind(), ErrorKind::Rejected);
    /// ```
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::NotLeader { .. }
            | Self::NotHosted { .. }
            | Self::Busy { .. }
            | Self::Full { .. }
            | Self::Unavailable(_)
            | Self::Stopped(_) => ErrorKind::Unavailable,
            Self::UnknownOutcome(_) => ErrorKind::UnknownOutcome,
            Self::OffsetMismatch { .. }
            | Self::KeyMismatch { .. }
            | Self::OutOfSequence { .. }
            | Self::ProducerFenced { .. }
            | Self::AlreadyAppended { .. }
            | Self::CursorFenced { .. }
            | Self::TopicExists(_) => ErrorKind::Conflict,
            Self::OffsetOutOfRange { .. } | Self::Trimmed { .. } | Self::Restored { .. } => ErrorKind::OutOfRange,
            Self::TooMany { .. }
            | Self::UnknownTopic(_)
            | Self::PartitionOutOfRange { .. }
            | Self::RecordTooLarge { .. }
            | Self::BatchTooLarge { .. }
            | Self::Invalid(_) => ErrorKind::Rejected,
        }
    }
}

/// The offset of a key's last record, as part of a sentence.
fn last_record(last: &Option<Offset>) -> String {
    last.map_or_else(|| "no record".into(), |offset| format!("its last record at offset {offset}"))
}

/// What a limit applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// One partition: others may still accept appends.
    Partition,
    /// All partitions of the node together.
    Node,
    /// The part of those that one client may use. The log has no such limit, but the ports of a node do.
    Client,
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Scope::Partition => "the partition",
            Scope::Node => "all partitions of the leader's node",
            Scope::Client => "the share of this client",
        })
    }
}

/// Free space in the file system of a data directory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeSpace {
    /// Free space now.
    pub free: u64,
    /// Free space that is needed before appends are accepted again.
    pub needed: u64,
}

/// Why this node does not serve a request of another node. The other node gets the text.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error("partition {0} is not running here")]
    PartitionNotRunning(PartitionId),
    #[error("this node does not run the service")]
    ServiceNotRunning,
    #[error("this node's disk is full")]
    DiskFull,
    #[error("busy: {0} appends are not on disk yet")]
    TooManyAppends(u64),
    #[error("busy: {used} bytes are not on disk yet, the limit is {limit}")]
    TooManyBytes { used: u64, limit: u64 },
    #[error("busy: {0} feeds are open on this connection")]
    TooManyFeeds(usize),
    #[error("{partition} ends at offset {end} here")]
    OffsetOutOfRange { partition: String, end: Offset },
    #[error("this replica lacks these entries")]
    MissingEntries,
    #[error("these entries are more than a block")]
    BlockTooLarge,
    #[error("the snapshot has no last entry")]
    SnapshotWithoutEntry,
    #[error("a snapshot up to entry {last} cannot come from a node with the vote {vote:?}")]
    SnapshotVote { last: LogId, vote: Vote },
    #[error("this node handles no calls")]
    NoCallHandler,
    /// The application has refused a call with this text.
    #[error("{0}")]
    CallRefused(String),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Why a node's log could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process uses the data directory.
    #[error("the data directory {} is in use by another process", .0.display())]
    Locked(PathBuf),
    /// The node must not run with this data, for the reason in [`Halt`].
    #[error("{0}")]
    Halt(Halt),
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
    /// The node cannot listen at its address for peers.
    #[error("cannot listen for peers on {address}: {source}")]
    Listen {
        /// Address for peers, from the configuration.
        address: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// An operation on a file failed.
    #[error("{what} {}: {source}", path.display())]
    Io {
        /// What failed, such as `cannot open`.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

fn describe_room(FreeSpace { free, needed }: FreeSpace) -> String {
    match free < needed {
        true => format!(": {free} bytes are free, appends need {needed}"),
        false => format!(": {free} bytes are free, so it may lack inodes or have reached a quota"),
    }
}
