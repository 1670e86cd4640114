//! The routing table: the known nodes, and the leader of each partition. No I/O.
//!
//! Nodes report leaders together with a term; of two reports, the one with the higher term is newer. After a leader
//! dies, the other nodes report it in the same term until they elect its successor. So after the loss of a leader,
//! reports of the same node and term count only if they come from that node itself: then only the connection had
//! failed. A lost leader is also removed from the table, because a topic that was deleted and created again starts with
//! low terms.
//!
//! Nodes join and leave a cluster, and their addresses change. So the list of nodes is always that of the last answer.
//! The configured addresses are used only if no node of the list answers.
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Mutex, MutexGuard, PoisonError, atomic::AtomicU64},
};
use tokio::{sync::Notify, time::Instant};

/// A node and its address for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeEndpoint {
    /// Id of the node, from 1.
    pub id: u64,
    /// gRPC address (`host:port`). Empty if it is unknown.
    pub grpc: String,
}

/// A partition and its leader, as the node that answered knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRoute {
    /// Partition number within the topic.
    pub partition: u32,
    /// Node id of the leader, if known.
    pub leader: Option<u64>,
    /// Raft term of the node that answered. 0 if it has no replica.
    pub term: u64,
    /// Ids of the nodes with a replica.
    pub replicas: Vec<u64>,
}

/// The nodes of the cluster and the partitions of one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// All nodes of the cluster, reachable or not.
    pub nodes: Vec<NodeEndpoint>,
    /// All partitions of the topic, in order. Empty if no topic was requested.
    pub partitions: Vec<PartitionRoute>,
}

impl Topology {
    /// Returns the gRPC address of a node, if it is known.
    ///
    /// ```
    /// # use corduroy_client::{NodeEndpoint, Topology};
    /// let node = NodeEndpoint { id: 2, grpc: "127.0.0.1:7002".into() };
    /// let topology = Topology { nodes: vec![node], ..Topology::default() };
    /// assert_eq!((topology.address(2), topology.address(3)), (Some("127.0.0.1:7002"), None));
    /// ```
    pub fn address(&self, node: u64) -> Option<&str> {
        self.nodes.iter().find(|n| n.id == node && !n.grpc.is_empty()).map(|n| n.grpc.as_str())
    }
}

/// A node that leads a partition, or was reported to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) address: String,
    /// 0 if it is unknown.
    pub(crate) term: u64,
}

/// A leader that failed or stopped leading, and when the client noticed.
#[derive(Clone, Debug)]
pub(crate) struct LostLeader {
    pub(crate) leader: Leader,
    pub(crate) since: Instant,
}

/// The routing table, shared by all tasks of a client.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    table: Mutex<RoutingTable>,
    /// Notifies waiting tasks when the table changes.
    pub(crate) changed: Notify,
    /// Maximum size of a batch in bytes: the setting `limits.batch` of the node that has answered last.
    pub(crate) batch_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct RoutingTable {
    /// The addresses that the user of the client has given.
    configured: Vec<String>,
    /// The nodes of the cluster, or `configured` until a node has reported all of them.
    endpoints: Vec<String>,
    rotation: usize,
    topics: HashMap<String, BTreeMap<u32, Route>>,
    /// Number of partitions by topic, where it is known.
    partitions: HashMap<String, u32>,
}

#[derive(Debug, Default)]
struct Route {
    leader: Option<Leader>,
    /// When this leader itself confirmed that it leads.
    confirmed: Option<Instant>,
    /// gRPC addresses of the replicas.
    replicas: Vec<String>,
}

impl Route {
    /// Takes a report about the leader, unless its term is old. `from_leader`: the reported leader sent it.
    fn apply_report(&mut self, report: Leader, from_leader: bool, now: Instant) {
        let newer = self.leader.as_ref().is_none_or(|known| report.term >= known.term);
        if !newer {
            return;
        }

        let same = self.leader.as_ref() == Some(&report);
        self.confirmed = if from_leader { Some(now) } else { self.confirmed.filter(|_| same) };
        self.leader = Some(report);
    }

    /// Returns the leader, unless it is the lost one and has not confirmed its leadership since.
    fn leader_after(&self, lost: Option<&LostLeader>) -> Option<&Leader> {
        let leader = self.leader.as_ref()?;
        let Some(lost) = lost else { return Some(leader) };

        let later = leader.term > lost.leader.term;
        let other = leader.term == lost.leader.term && leader.address != lost.leader.address;
        let alive = self.confirmed.is_some_and(|confirmed| confirmed > lost.since);
        (later || other || alive).then_some(leader)
    }
}

impl RoutingTable {
    /// The known nodes, and the configured addresses that are not among them.
    fn all_endpoints(&self) -> Vec<String> {
        let others = self.configured.iter().filter(|address| !self.endpoints.contains(address));
        self.endpoints.iter().chain(others).cloned().collect()
    }
}

impl Routes {
    pub(crate) fn new(endpoints: Vec<String>) -> Self {
        let table = RoutingTable { configured: endpoints.clone(), endpoints, ..RoutingTable::default() };
        Routes { table: Mutex::new(table), ..Routes::default() }
    }

    /// Returns the addresses of all known nodes.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.lock().endpoints.clone()
    }

    /// Returns the addresses of all known nodes, and the configured ones, each once.
    pub(crate) fn all_endpoints(&self) -> Vec<String> {
        self.lock().all_endpoints()
    }

    /// Returns the endpoints in rotation, so that a dead node is tried once per round. `failures`: how many attempts of
    /// the same call have failed. After a whole round of them, the configured addresses are tried, too.
    pub(crate) fn next_endpoint(&self, failures: usize) -> String {
        let mut table = self.lock();
        let rotation = table.rotation;
        table.rotation = rotation.wrapping_add(1);
        let all = if failures < table.endpoints.len() { table.endpoints.clone() } else { table.all_endpoints() };
        all[rotation % all.len()].clone()
    }

    /// Returns the topics whose number of partitions is known.
    pub(crate) fn counted_topics(&self) -> Vec<String> {
        self.lock().partitions.keys().cloned().collect()
    }

    /// Returns the number of partitions of a topic, as last reported.
    pub(crate) fn partitions(&self, topic: &str) -> Option<u32> {
        self.lock().partitions.get(topic).copied()
    }

    /// Returns the leader of a partition, if known. With `lost`, the lost leader counts only if it has confirmed its
    /// leadership since.
    pub(crate) fn leader(&self, topic: &str, partition: u32, lost: Option<&LostLeader>) -> Option<Leader> {
        let table = self.lock();
        table.topics.get(topic)?.get(&partition)?.leader_after(lost).cloned()
    }

    /// Returns the leader, if it is another node with a later term than `than`.
    pub(crate) fn newer_leader(&self, topic: &str, partition: u32, than: &Leader) -> Option<Leader> {
        let leader = self.leader(topic, partition, None)?;
        (leader.address != than.address && leader.term > than.term).then_some(leader)
    }

    /// Records that a node accepted an append in this term, so it is the leader.
    pub(crate) fn confirm(&self, topic: &str, partition: u32, address: &str, term: u64) {
        let report = Leader { address: address.to_owned(), term };
        self.with_route(topic, partition, |route| route.apply_report(report, true, Instant::now()));
        self.changed.notify_waiters();
    }

    /// Removes a leader that failed or stopped leading, until a node reports it again.
    pub(crate) fn forget(&self, topic: &str, partition: u32, leader: &Leader) {
        self.with_route(topic, partition, |route| {
            if route.leader.as_ref().is_some_and(|known| known.address == leader.address && known.term <= leader.term) {
                route.leader = None;
            }
        });
    }

    /// Returns the known replica addresses of these partitions.
    pub(crate) fn replicas(&self, topic: &str, partitions: &BTreeSet<u32>) -> BTreeSet<String> {
        let table = self.lock();
        let routes = table.topics.get(topic);
        let of = |partition: &u32| routes.and_then(|routes| routes.get(partition)).map(|route| &route.replicas);
        partitions.iter().filter_map(of).flatten().cloned().collect()
    }

    /// Takes the topology that the node at address `by` reported.
    pub(crate) fn learn(&self, topic: &str, topology: &Topology, by: &str) {
        let now = Instant::now();
        let mut table = self.lock();

        // A node that has just started may not know all addresses yet.
        if !topology.nodes.is_empty() && topology.nodes.iter().all(|node| !node.grpc.is_empty()) {
            table.endpoints.clear();
        }
        for node in topology.nodes.iter().filter(|node| !node.grpc.is_empty()) {
            if !table.endpoints.contains(&node.grpc) {
                table.endpoints.push(node.grpc.clone());
            }
        }

        if let Some(count) = u32::try_from(topology.partitions.len()).ok().filter(|count| *count > 0) {
            table.partitions.insert(topic.to_owned(), count);
        }
        for reported in &topology.partitions {
            let route = table.topics.entry(topic.to_owned()).or_default().entry(reported.partition).or_default();
            route.replicas =
                reported.replicas.iter().filter_map(|node| topology.address(*node)).map(str::to_owned).collect();
            if let Some(address) = reported.leader.and_then(|leader| topology.address(leader)) {
                route.apply_report(Leader { address: address.to_owned(), term: reported.term }, address == by, now);
            }
        }

        drop(table);
        self.changed.notify_waiters();
    }

    fn with_route(&self, topic: &str, partition: u32, change: impl FnOnce(&mut Route)) {
        let mut table = self.lock();
        change(table.topics.entry(topic.to_owned()).or_default().entry(partition).or_default());
    }

    fn lock(&self) -> MutexGuard<'_, RoutingTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
