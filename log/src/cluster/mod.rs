//! The cluster map (the replicated metadata: members, topics, places of replicas and access), and the tasks that act on it.
//!
//! ```text
//!   create_topic ──▶ leader of _cluster/0 ──▶ its log ──▶ apply on every node ──▶ Map ──▶ Controller: opens partitions
//! ```
//!
//! `_cluster/0` is a partition like any other, replicated on every node. Its records are events, and the [`map`] is
//! built from them. Nothing else decides which partitions exist: a node opens and closes partitions according to its
//! map.
//!
//! The map says who is a member and where replicas should be. The leader of `_cluster/0` decides it, and the leader of
//! each partition changes the members of its Raft group to match:
//!
//! ```text
//!   join, remove, alter ──▶ Map ──▶ Planner, at the leader of _cluster/0 ──▶ the target of a partition ──▶ Map
//!                            ▲                                                                              │
//!                            └── the target is reached ◀── Mover, at the leader of the partition ◀──────────┘
//! ```
//!
//! Nothing else is remembered, so a crash at any point does no harm: the next leader compares the map with the
//! group, and takes the next step.
//!
//! - [`placement`] chooses the nodes and the preferred leader of each partition when its topic is created.
//! - Elections decide who leads; afterwards leadership moves back to the preferred nodes ([`balance`]).
//! - [`planner`] moves replicas away from nodes that leave, and to nodes that have joined; [`removal`] checks whether a
//!   node may leave; [`admission`] decides whether one may join.
//! - [`voters`] chooses the members that vote in `_cluster/0`.
//! - [`retention`] frees disk space: it applies the retention of topics, and removes replicas that have left this node.
//! - [`members`] are the nodes of the cluster. A cluster begins with the configured ones. Before such a node starts any
//!   Raft group, it asks every other node whether its id is free ([`controller`]). After that it needs only a majority.
mod admission;
mod appender;
mod balance;
mod controller;
mod hosted;
mod leader_choice;
mod leader_search;
mod map;
mod members;
mod mover;
mod placement;
mod planner;
mod removal;
mod retention;
mod service_stops;
mod topics;
mod voters;

pub use leader_search::LeaderSearch;
pub use mover::Move;

pub(crate) use appender::{Appender, NamedPartition};
pub(crate) use balance::LeadershipBalancer;
pub(crate) use controller::{Controller, DamagedPartition, DataDir, RUNNING};
pub(crate) use hosted::HostedPartitions;
#[cfg(feature = "testing")]
pub(crate) use map::cluster_events;
pub(crate) use map::{ClusterMap, Departure, Map, MapReplay, MapReplayError, PartitionPlan, TopicPlan};
pub(crate) use members::Members;
pub(crate) use mover::Mover;
pub(crate) use placement::{Candidates, REPLICATION, candidates, check_topic, place, runs_service};
pub(crate) use planner::{Planner, pending_moves, waiting_moves};
pub(crate) use removal::{LostPartition, check_keeping, check_removal, lost_in_move, lost_partitions};
pub(crate) use retention::RetentionTask;
pub(crate) use topics::topic;

/// Name of the topic that holds the cluster map.
pub const CLUSTER_TOPIC: &str = "_cluster";
