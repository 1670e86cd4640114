//! Configuration of a node's log: its identity, the other nodes, limits and timeouts.
use crate::{
    calls::Calls,
    partition::MachineFactory,
    refusals::RefusedConnections,
    topic::{ClusterId, Format, NodeId},
};
use corduroy_proto::v1::NodeRegistered;
use std::{path::PathBuf, time::Duration};

/// A node and its addresses (host:port). The log itself uses only `peer`. The others are stored in the cluster map, so
/// that clients can get them from any node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// Id of the node.
    pub id: NodeId,
    /// Address for other nodes.
    pub peer: String,
    /// Address for gRPC clients; empty if it serves none.
    pub grpc: String,
    /// Address for HTTP clients; empty if it serves none.
    pub http: String,
    /// Address for operators; empty if it serves none.
    pub admin: String,
}

impl NodeAddress {
    /// A node that serves only other nodes, at this address (host:port).
    pub fn new(id: NodeId, peer: impl Into<String>) -> Self {
        NodeAddress { id, peer: peer.into(), grpc: String::new(), http: String::new(), admin: String::new() }
    }

    /// A registration without incarnation and services.
    pub(crate) fn to_wire(&self) -> NodeRegistered {
        let NodeAddress { id, peer, grpc, http, admin } = self.clone();
        NodeRegistered { id, peer, grpc, http, admin, ..NodeRegistered::default() }
    }

    pub(crate) fn from_wire(node: NodeRegistered) -> Self {
        let NodeRegistered { id, peer, grpc, http, admin, .. } = node;
        NodeAddress { id, peer, grpc, http, admin }
    }
}

/// A node that has joined a running cluster, as [`join`](fn@crate::join) returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedNode {
    /// The id that the cluster gave it.
    pub id: NodeId,
    /// Random id of its data directory.
    pub incarnation: [u8; 16],
    /// All nodes when it joined, including this one. Empty if it is a first node of the cluster.
    pub nodes: Vec<NodeAddress>,
}

/// Configuration of one node's log. [`Config::new`] takes what is required; the other fields have defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// The data directory. Created if missing, and locked while open.
    pub dir: PathBuf,
    /// Id of the cluster, equal on all of its nodes.
    pub cluster: ClusterId,
    /// Id of this node, which must be in `nodes`.
    pub node: NodeId,
    /// The nodes with which the cluster begins, including this one. For a node that has joined later: this node alone.
    /// Addresses here take precedence over those that nodes have registered. A node that is added here later does not
    /// become a member: it must [`join`](fn@crate::join).
    pub nodes: Vec<NodeAddress>,
    /// Set if the node has joined a running cluster: see [`Config::joined()`]. Then it never starts a Raft group.
    pub joined: Option<JoinedNode>,
    /// Address on which this node listens for other nodes (host:port), such as `0.0.0.0:7100`. `None`: its own address
    /// in `nodes`.
    pub listen: Option<String>,
    /// The services this node runs. Topics of other services get no replicas here. Empty: all services.
    pub services: Vec<String>,
    /// The latest event format that this build knows. [`Log::format`](crate::Log::format) rises to it once every node
    /// knows it.
    pub format: Format,
    /// Limits on records, memory, files and partitions.
    pub limits: Limits,
    /// Heartbeats, elections, timeouts and checkpoints.
    pub timing: Timing,
    /// State machines that are applied with the logs of partitions. They determine the replicated state, so all nodes
    /// must use the same.
    pub machines: MachineFactory,
    /// Handles calls from other nodes ([`Log::call`](crate::Log::call)).
    pub calls: Calls,
    /// Gets the connections that the port for other nodes refuses.
    pub refused: RefusedConnections,
}

impl Config {
    /// A node that can host all topics, with default limits and timeouts. `cluster` and `nodes` must be the same on all
    /// nodes; `dir` must belong to this node alone.
    pub fn new(dir: impl Into<PathBuf>, cluster: ClusterId, node: NodeId, nodes: Vec<NodeAddress>) -> Self {
        Config {
            dir: dir.into(),
            cluster,
            node,
            nodes,
            joined: None,
            listen: None,
            services: Vec::new(),
            format: Format::FIRST,
            limits: Limits::default(),
            timing: Timing::default(),
            machines: MachineFactory::default(),
            calls: Calls::default(),
            refused: RefusedConnections::default(),
        }
    }

    /// As [`Config::new`], for a node that has joined a running cluster. `address`: its addresses, with any id.
    pub fn joined(dir: impl Into<PathBuf>, cluster: ClusterId, node: JoinedNode, address: NodeAddress) -> Self {
        let own = NodeAddress { id: node.id, ..address };
        Config { joined: Some(node), ..Config::new(dir, cluster, own.id, vec![own]) }
    }

    /// Checks the configuration. The error says what is wrong.
    pub(crate) fn check(&self) -> Result<(), String> {
        let mut ids: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        if !ids.contains(&self.node) {
            return Err(format!("node {} is not among the configured nodes {ids:?}", self.node));
        }
        if ids.contains(&0) {
            return Err("node id 0 is invalid: ids start at 1".into());
        }
        ids.sort_unstable();
        if let Some(twice) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("node {} is configured twice", twice[0]));
        }
        let limits = &self.limits;
        if limits.record_bytes >= limits.batch_bytes || limits.batch_bytes > limits.segment_bytes / 2 {
            return Err(format!(
                "limits: a record ({} bytes) must be smaller than a batch ({}), and a batch at most half a segment ({})",
                limits.record_bytes, limits.batch_bytes, limits.segment_bytes
            ));
        }
        if limits.node_in_flight_bytes < limits.in_flight_bytes {
            return Err(format!(
                "limits: node_in_flight_bytes ({}) must not be smaller than in_flight_bytes ({})",
                limits.node_in_flight_bytes, limits.in_flight_bytes
            ));
        }
        if limits.min_free_percent > 50 {
            return Err(format!("limits: min_free_percent is {}, the maximum is 50", limits.min_free_percent));
        }
        let DiskTimeouts { overdue, stuck, failed } = self.timing.disk;
        if overdue.is_zero() || overdue >= stuck || stuck >= failed {
            return Err(format!(
                "timing: a disk must be overdue ({overdue:?}) before it is stuck ({stuck:?}), and stuck before it has failed \
                 ({failed:?})"
            ));
        }
        Ok(())
    }
}

/// Limits on sizes, in bytes unless noted otherwise.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Largest record: key, value and headers together.
    pub record_bytes: u64,
    /// Largest batch, which is also the largest append request and the largest Raft entry.
    pub batch_bytes: u64,
    /// Bytes accepted but not yet committed, per partition. Above this, appends are refused as busy.
    pub in_flight_bytes: u64,
    /// The same for all partitions of the node together. Also the limit on entries received from leaders on other nodes
    /// that are not yet on disk.
    pub node_in_flight_bytes: u64,
    /// Size of a WAL segment.
    pub segment_bytes: u64,
    /// Largest write of one group commit.
    pub commit_bytes: u64,
    /// Recent entries kept in memory, per partition.
    pub hot_tail_bytes: u64,
    /// The same for all partitions together. Above this, the largest tails are shortened first.
    pub hot_tail_total_bytes: u64,
    /// Memory for the positions of entries in sealed WAL segments, for all partitions together. Eight bytes per entry;
    /// the rest is loaded when needed.
    pub index_cache_bytes: u64,
    /// Bytes per second of old entries that this node sends to new replicas, for all partitions together. Entries that
    /// are appended during the copy do not count.
    pub move_bytes_per_second: u64,
    /// Bytes per second that the scrub reads, at most.
    pub scrub_bytes_per_second: u64,
    /// Read cache of each view. 0: this node keeps no views, so it cannot look up records by key or by time.
    pub view_cache_bytes: u64,
    /// A partition gets a checkpoint after at most this many bytes of batches.
    pub checkpoint_bytes: u64,
    /// Maximum number of partitions per topic, and of partitions hosted by a node.
    pub partitions: u32,
    /// Maximum number of keys per partition, for topics with a key index. Each takes about 50 bytes. Appends with
    /// further keys are refused.
    pub keys: u64,
    /// Size of a file that is deleted when the disk is full, so that votes and entries in flight can still be written.
    /// 0: no such file.
    pub reserve_bytes: u64,
    /// Appends are refused as full if less than this share of the file system is free, and always below two segments.
    pub min_free_percent: u8,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            record_bytes: 1 << 20,
            batch_bytes: 4 << 20,
            in_flight_bytes: 16 << 20,
            node_in_flight_bytes: 128 << 20,
            segment_bytes: 128 << 20,
            commit_bytes: 4 << 20,
            hot_tail_bytes: 16 << 20,
            hot_tail_total_bytes: 256 << 20,
            index_cache_bytes: 32 << 20,
            move_bytes_per_second: 50 << 20,
            scrub_bytes_per_second: 20 << 20,
            view_cache_bytes: 16 << 20,
            checkpoint_bytes: 256 << 20,
            partitions: 1024,
            keys: 1_000_000,
            reserve_bytes: 16 << 20,
            min_free_percent: 5,
        }
    }
}

/// Timeouts and intervals. The heartbeat and election times must be the same on all nodes.
#[derive(Clone, Debug)]
pub struct Timing {
    /// Interval between heartbeats of a leader.
    pub heartbeat: Duration,
    /// A follower that hears no leader asks for votes after a random time between `election_min` and `election_max`.
    pub election_min: Duration,
    /// See `election_min`. Also the length of a leader's lease on its followers' votes.
    pub election_max: Duration,
    /// Timeout of an append. After it the outcome is unknown.
    pub append_timeout: Duration,
    /// Timeout of a linearizable read.
    pub read_timeout: Duration,
    /// A partition that has changed gets a checkpoint after at most this time.
    pub checkpoint_interval: Duration,
    /// The scrub reads and verifies all stored data once in this time.
    pub scrub_interval: Duration,
    /// When a slow disk is treated as overdue, stuck and failed.
    pub disk: DiskTimeouts,
}

/// Time limits for one write or sync of the WAL. Each must be longer than the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskTimeouts {
    /// After this time the node sends neither heartbeats nor entries, so that others take over, if a majority of them
    /// has faster disks.
    pub overdue: Duration,
    /// After this time the node transfers its leaderships. A leader also gives up if no majority has taken entries for
    /// three times as long.
    pub stuck: Duration,
    /// After this time the node halts with `DISK_FAILED`.
    pub failed: Duration,
}

impl Default for DiskTimeouts {
    fn default() -> Self {
        DiskTimeouts {
            overdue: Duration::from_millis(200),
            stuck: Duration::from_secs(2),
            failed: Duration::from_secs(10),
        }
    }
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(250),
            election_max: Duration::from_millis(350),
            append_timeout: Duration::from_secs(10),
            read_timeout: Duration::from_secs(5),
            disk: DiskTimeouts::default(),
            checkpoint_interval: Duration::from_secs(600),
            scrub_interval: Duration::from_secs(7 * 86_400),
        }
    }
}
