//! An ordered, replicated, replayable event log inside your own process.
//!
//! Three processes that embed this crate form a cluster, without a broker or any other service. An acknowledged append
//! is on disk on a majority of them. Start with [`Log`]; [`Config`] describes the nodes.
//!
//! The path of a record:
//!
//! ```text
//!   Log ─▶ Partition ─▶ raft (openraft) ─▶ wal: one group commit for all partitions of the node ┐
//!            │                        └──▶ peer ─▶ the other nodes' wal                         ├─ a majority
//!            └◀── AppliedState: offsets, readers, subscribers ◀── commit ◀──────────────────────────┘
//! ```
//!
//! - [`backup`]: copies a running cluster into a directory or a bucket, and restores a new cluster from it.
//! - [`offline`]: reads the records of a node that is not running.
//! - [`world`]: disk, network, clock, randomness and tasks, for code that also runs in a simulation.

// Each module uses only those that are declared before it. A test checks that.

// Values.
mod id;

mod address;

mod limits;

mod timing;

mod halt;

mod decoding;

mod producer;

mod error;

mod topic;

mod deployment;

mod protocol;

mod access;

mod calls;

mod rounds;

mod connection_audit;

mod stop;

pub mod telemetry;

// Disk, network, clock, randomness and tasks. All later modules reach them only through these interfaces.
pub mod world;

// The formats of batches, and the write-ahead log: one set of segment files per node.
#[doc(hidden)]
pub mod batch;

#[doc(hidden)]
pub mod wal;

// What a node knows about disks, clocks and processes; its links to the other nodes.
mod vitals;

mod peer;

// One replica: appends, reads and offsets, the adapter to openraft, and views. These three use each other.
mod partition;

mod raft;

#[doc(hidden)]
pub mod view;

// All replicas of a node: the cluster map, subscriptions without a local replica, reactions to faults.
mod config;

mod cluster;

mod feed;

mod health;

mod repair;

// The port for other nodes, and the entry points.
mod server;

mod join;

mod log;

pub mod offline;

pub mod backup;

#[cfg(feature = "testing")]
pub mod testing;

pub use self::{
    access::AccessGrant,
    address::NodeAddress,
    cluster::{CLUSTER_TOPIC, Move},
    config::{Config, JoinedNode},
    connection_audit::{ConnectionAudit, ConnectionEvent, Refusals},
    error::{FreeSpace, LogError, OpenError, Scope},
    halt::Halt,
    id::{ClusterId, LogId, NodeId, Offset, PartitionId, Term, Vote},
    join::{JoinError, JoinRequest, join, saved_address},
    limits::Limits,
    log::{Leadership, Log, Member, MemberState, Readiness, Subscription, TopicSize},
    partition::{
        AppendOptions, CURSOR_NAME_BYTES, Expect, LimitUsage, Partition, PartitionInfo, PlacedBatch, ProjectionCursor,
        ReadResult, RetentionDelay, Role, check_cursor_name,
    },
    producer::{ProducerId, ProducerStamp},
    timing::{DiskTimeouts, Timing},
    topic::{PEOPLE_TOPIC, TOPIC_NAME_BYTES, Topic, check_name, check_topic_name},
    vitals::ClusterTime,
    world::{Env, OnHalt},
};
pub use corduroy_proto::{
    Ack, Consistency, Cursor, ErrorKind, Header, KeyPage, NewRecord, NewTopic, Record, Removal, Retention,
    ServiceBuild, TimeOffset, Timestamp, partition_for_key,
};

// For `corduroy-runtime`, which runs services on the log. Not part of the public API.
#[doc(hidden)]
pub use self::{
    batch::CommandBatch,
    calls::{CallError, Calls},
    cluster::LeaderSearch,
    decoding::{ContentError, ServiceFault, decode_exact},
    deployment::Deployment,
    partition::{
        CommandWriter, CommittedEntry, Machine, MachineFactory, MachineImage, ScratchTables, Table, TableImage,
        WriteOutcome,
    },
    peer::Reach,
    protocol::LATEST as LATEST_PROTOCOL,
    rounds::{MeterScope, Round, RoundMeter, begin_round},
    topic::check_not_people,
};
