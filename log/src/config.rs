//! Configuration of a node's log: its identity, the other nodes, limits and timeouts.
use crate::{
    address::NodeAddress,
    calls::Calls,
    connection_audit::ConnectionAudit,
    error::OpenError,
    id::{ClusterId, NodeId},
    limits::{Limits, MAX_MEMBERS},
    partition::MachineFactory,
    protocol,
    telemetry::Recorder,
    timing::{DiskTimeouts, Timing},
    world::OnHalt,
};
use corduroy_proto::v1::{ServiceBuild, SharedSetting};
use std::path::PathBuf;

/// A node that has joined a running cluster, as [`join`](fn@crate::join) returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedNode {
    /// The id that the cluster gave it.
    pub id: NodeId,
    /// Random id of its data directory.
    pub incarnation: [u8; 16],
    /// All nodes when it joined, including this one. Empty if it is one of the nodes with which the cluster began.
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
    /// Set if the node has joined a running cluster: see [`Config::joined()`]. Such a node never initializes a Raft group: it waits
    /// until a leader adds it.
    pub joined: Option<JoinedNode>,
    /// Address on which this node listens for other nodes (host:port), such as `0.0.0.0:7100`. `None`: its own address
    /// in `nodes`.
    pub listen: Option<String>,
    /// A name for nodes that may fail together, such as a rack. The replicas of a partition are spread over zones. Empty:
    /// this node shares a zone with no other.
    pub zone: String,
    /// The address of its port for Kafka clients, which the runtime serves. Empty: it has none.
    #[doc(hidden)]
    pub kafka: String,
    /// The settings that should be equal on all nodes. The log only publishes them. The runtime sets and compares them.
    #[doc(hidden)]
    pub shared_settings: Vec<SharedSetting>,
    /// The services this node runs. Topics of other services get no replicas here, and lose those that they have.
    pub services: Vec<String>,
    /// The build of each of these services: the id of its executable, and its versions. The runtime sets it.
    #[doc(hidden)]
    pub builds: Vec<ServiceBuild>,
    /// The latest protocol version that this node reports to the others. Tests change it to simulate another build.
    #[doc(hidden)]
    pub protocol: u32,
    /// Limits on records, memory, files and partitions.
    pub limits: Limits,
    /// Heartbeats, elections, timeouts and checkpoints.
    pub timing: Timing,
    /// State machines that are applied with the logs of partitions. They determine the replicated state, so all nodes
    /// must use the same.
    #[doc(hidden)]
    pub machines: MachineFactory,
    /// Handles calls from other nodes ([`Log::call`](crate::Log::call)).
    #[doc(hidden)]
    pub calls: Calls,
    /// Is notified of each connection that the peer port refuses, and of each node that this one admits to the cluster.
    pub audit: ConnectionAudit,
    /// Gets the [metrics](crate::telemetry). Default: the global recorder.
    pub recorder: Recorder,
    /// What happens when the node stops itself after a fatal error ([`Halt`](crate::Halt)). Default: the process ends.
    pub on_halt: OnHalt,
}

impl Config {
    /// A node without services, with default limits and timeouts. `cluster` and `nodes` must be the same on all
    /// nodes; `dir` must belong to this node alone.
    pub fn new(dir: impl Into<PathBuf>, cluster: ClusterId, node: NodeId, nodes: Vec<NodeAddress>) -> Self {
        Config {
            dir: dir.into(),
            cluster,
            node,
            nodes,
            joined: None,
            listen: None,
            zone: String::new(),
            kafka: String::new(),
            shared_settings: Vec::new(),
            services: Vec::new(),
            builds: Vec::new(),
            protocol: protocol::LATEST,
            limits: Limits::default(),
            timing: Timing::default(),
            machines: MachineFactory::default(),
            calls: Calls::default(),
            audit: ConnectionAudit::default(),
            recorder: Recorder::default(),
            on_halt: OnHalt::default(),
        }
    }

    /// A cluster of one node, for development and tests. It listens on a free loopback port, so no other node can join.
    pub fn single(dir: impl Into<PathBuf>) -> Self {
        Config::new(dir, ClusterId(*b"corduroy, single"), 1, vec![NodeAddress::new(1, "127.0.0.1:0")])
    }

    /// As [`Config::new`], for a node that has joined a running cluster. `address`: its addresses, with any id.
    pub fn joined(dir: impl Into<PathBuf>, cluster: ClusterId, node: JoinedNode, address: NodeAddress) -> Self {
        let own = NodeAddress { id: node.id, ..address };
        Config { joined: Some(node), ..Config::new(dir, cluster, own.id, vec![own]) }
    }

    /// Checks the configuration, as opening the log does, but touches no file.
    ///
    /// # Errors
    /// [`OpenError::Config`], which says what is wrong.
    pub fn check(&self) -> Result<(), OpenError> {
        self.check_nodes()?;
        check_limits(&self.limits)?;
        check_disk_timeouts(self.timing.disk)
    }

    fn check_nodes(&self) -> Result<(), OpenError> {
        let mut ids: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        if !ids.contains(&self.node) {
            return invalid(format!("node {} is not among the configured nodes {ids:?}", self.node));
        }
        if ids.contains(&0) {
            return invalid("node id 0 is invalid: ids start at 1".into());
        }
        if ids.len() > MAX_MEMBERS {
            return invalid(format!("{} nodes are configured, and {MAX_MEMBERS} are the maximum", ids.len()));
        }

        ids.sort_unstable();
        if let Some(twice) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
            return invalid(format!("node {} is configured twice", twice[0]));
        }
        Ok(())
    }
}

fn check_limits(limits: &Limits) -> Result<(), OpenError> {
    if limits.record_bytes >= limits.batch_bytes || limits.batch_bytes > limits.segment_bytes / 2 {
        return invalid(format!(
            "limits: a record ({} bytes) must be smaller than a batch ({}), and a batch at most half a segment ({})",
            limits.record_bytes, limits.batch_bytes, limits.segment_bytes
        ));
    }
    // The thresholds for free space and for deleting files are multiples of the segment size.
    if limits.segment_bytes > 4 << 30 {
        return invalid(format!("limits: segment_bytes is {}, the maximum is 4 GiB", limits.segment_bytes));
    }

    if limits.node_in_flight_bytes < limits.in_flight_bytes {
        return invalid(format!(
            "limits: node_in_flight_bytes ({}) must not be smaller than in_flight_bytes ({})",
            limits.node_in_flight_bytes, limits.in_flight_bytes
        ));
    }
    if limits.min_free_percent > 50 {
        return invalid(format!("limits: min_free_percent is {}, the maximum is 50", limits.min_free_percent));
    }
    Ok(())
}

fn check_disk_timeouts(DiskTimeouts { overdue, stuck, failed }: DiskTimeouts) -> Result<(), OpenError> {
    if overdue.is_zero() || overdue >= stuck || stuck >= failed {
        return invalid(format!(
            "timing: a disk must be overdue ({overdue:?}) before it is stuck ({stuck:?}), and stuck before it has failed \
             ({failed:?})"
        ));
    }
    Ok(())
}

fn invalid(why: String) -> Result<(), OpenError> {
    Err(OpenError::Config(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_larger_than_4_gib_is_refused() {
        let mut config = Config::single("data");
        config.limits.segment_bytes = 4 << 30;
        config.check().unwrap();

        config.limits.segment_bytes = u64::MAX;
        assert!(config.check().is_err_and(|error| error.to_string().contains("the maximum is 4 GiB")));
    }
}
