//! An ordered, replicated, replayable event log inside your own process.
//!
//! Three processes that embed this crate form a cluster, without a broker or any other service. An acknowledged append
//! is on disk on a majority of them. Start with [`Log`]; [`config::Config`] describes the nodes.
//!
//! The path of a record through the modules:
//!
//! ```text
//!   Log ─▶ Partition ─▶ raft (openraft) ─▶ wal: one group commit for all partitions of the node ┐
//!            │                        └──▶ peer ─▶ the other nodes' wal                         ├─ a majority
//!            └◀── AppliedState: offsets, readers, subscribers ◀── commit ◀──────────────────────────┘
//! ```
//!
//! - [`log`], [`topic`], [`record`], [`producer`], [`batch`], [`config`], [`error`]: the types that callers use.
//! - [`partition`]: append, read and subscribe; assigns offsets to records.
//! - [`view`]: read models that follow the log and are rebuilt from it if anything is wrong with them.
//! - `raft`: the adapter to openraft.
//! - [`wal`]: the write-ahead log, one set of segment files per node; `docs/internals/disk-format.md` describes its format.
//! - `peer`: messages between nodes.
//! - [`feed`]: subscriptions to partitions without a local replica.
//! - `calls`: calls between nodes for the application.
//! - `cluster`: the cluster map, which is itself a partition, and what is derived from it. `access`: the tokens in it.
//! - `join`: how a new node joins a running cluster.
//! - `health`: reactions to slow and full disks, dead processes and wrong clocks.
//! - `repair`: scrubs the disk, and repairs damaged entries from other nodes.
//! - `refusals`: limits the warnings about refused connections.
//! - [`backup`]: copies a running cluster into a directory, and restores a new cluster from it.
//! - [`offline`]: reads the records of a node that is not running.
//! - [`world`]: disk, network, clock, randomness, tasks and stores for views. Everything above is a function of these.
pub mod batch;
pub mod config;
pub mod error;
pub mod log;
pub mod producer;
pub mod record;
mod retention;
pub mod topic;

pub mod partition;

pub mod view;

mod raft;

pub mod wal;

mod peer;

pub mod feed;

mod calls;

mod access;
mod cluster;

mod join;

mod health;
mod repair;

mod refusals;

pub mod backup;
pub mod offline;

pub mod world;

#[cfg(feature = "testing")]
pub mod testing;

pub use access::AccessGrant;
pub use batch::CommandBatch;
pub use calls::{CallError, Calls};
pub use cluster::CLUSTER_TOPIC;
pub use config::{Config, JoinedNode};
pub use error::{LogError, OpenError};
pub use feed::Subscription;
pub use join::{JoinError, JoinRequest, join, saved_address};
pub use log::{Log, Member, MemberState, Move, NewTopic, PinnedSpace, Removal, Topic};
pub use partition::{
    Ack, AppendOptions, CommandWriter, CommittedEntry, Consistency, Cursor, Expect, KeyPage, Machine, MachineFactory,
    MachineImage, Partition, PlacedBatch, Table, TableImage, TimeOffset, WriteOutcome,
};
pub use producer::{ProducerId, ProducerStamp};
pub use record::{Header, NewRecord, Record, partition_for_key};
pub use refusals::RefusedConnections;
pub use retention::Retention;
