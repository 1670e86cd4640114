//! Whether a node should get traffic, as far as its log is concerned: the checks of the cluster, peers, disk, views and
//! partitions.
use super::Log;
use crate::{
    cluster::{DamagedPartition, RUNNING, TopicPlan},
    id::{NodeId, PartitionId},
    partition::{Partition, Role},
    view::ViewStatus,
    wal::DiskSpace,
    world,
};
use corduroy_proto::v1::{NodeRegistered, ServiceStop, StoppedReplica};
use std::{collections::BTreeSet, time::Duration};

/// How often [`Log::ready`] checks.
const READINESS_INTERVAL: Duration = Duration::from_millis(5);

/// One condition of readiness.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// What is checked, such as `cluster`, `peer 2` or `order/3`.
    pub name: String,
    /// Whether the condition holds.
    pub ok: bool,
    /// The state as text.
    pub detail: String,
}

impl Log {
    /// Waits until this node should get traffic, that is, until all of [`Log::readiness`] holds. This may take any
    /// time, for example until another node is started. So use a timeout, and report [`Log::readiness`] when it
    /// expires.
    pub async fn ready(&self) {
        while !self.readiness().iter().all(|check| check.ok) {
            world::sleep(READINESS_INTERVAL).await;
        }
    }

    /// The conditions for sending traffic to this node: it is part of the cluster, and every partition that it serves
    /// has a leader. A full disk, views, replicas that move and, once the node has joined, lost peers are reported, too, but do
    /// not make it unready. These partitions may lack a leader without making the node unready:
    /// - those of services that this node does not run;
    /// - those that have lost their majority, while this node reaches most members;
    /// - if this node runs a service: `_cluster/0`, and partitions of no service that it shares with nodes that run other services.
    pub fn readiness(&self) -> Vec<Readiness> {
        let step = self.inner.controller.step();
        let detail = self.with_address_conflict(self.node(), step.into());
        let mut checks = vec![Readiness { name: "cluster".into(), ok: step == RUNNING, detail }];

        let mut connected = vec![self.node()];
        for (node, trouble) in self.inner.peers.health() {
            if trouble.is_none() {
                connected.push(node);
            }
            let ok = step == RUNNING || connected.contains(&node);
            checks.push(Readiness { name: format!("peer {node}"), ok, detail: self.describe_peer(node, trouble) });
        }

        checks.push(check_disk(self.disk_space()));
        checks.extend(self.views().iter().map(check_view));
        checks.extend(self.check_partitions(&connected));
        checks.extend(self.check_damage());
        checks.extend(self.stopped_services().iter().map(|stop| self.check_stopped_service(stop, &connected)));
        checks
    }

    /// Adds a hint to `detail` if the configuration and the cluster map have different addresses for a node.
    fn with_address_conflict(&self, node: NodeId, detail: String) -> String {
        match self.inner.controller.members.address_conflict(node) {
            Some(conflict) => format!("{detail}; {conflict}"),
            None => detail,
        }
    }

    /// The state of the links to a peer. `trouble`: why the consensus link is not connected.
    fn describe_peer(&self, node: NodeId, trouble: Option<String>) -> String {
        match (trouble, self.inner.peers.bulk_trouble(node)) {
            (Some(trouble), _) => self.with_address_conflict(node, format!("not connected: {trouble}")),
            (None, Some(trouble)) => format!("connected, but not for entries: {trouble}"),
            (None, None) => "connected".into(),
        }
    }

    /// A check for each replica on this node, and for each partition of its services that is out of reach.
    fn check_partitions(&self, connected: &[NodeId]) -> Vec<Readiness> {
        let optional = self.optional_partitions();
        let reaches_cluster = self.reaches_cluster(connected);

        let mut checks = Vec::new();
        for partition in self.partitions() {
            let mut check = check_partition(&partition, self.node(), connected);
            let is_excused =
                optional.contains(&partition.id()) || reaches_cluster && !reaches_majority(&partition, connected);
            // A halted replica is a fault of this node.
            check.ok |= is_excused && partition.info().role != Role::Halted;
            checks.push(check);
        }

        let remote = self.check_remote_partitions(connected).into_iter();
        checks.extend(remote.map(|check| Readiness { ok: reaches_cluster, ..check }));
        checks
    }

    /// A failed check for each partition that waits for a repair, and a note if there is unrepaired damage.
    fn check_damage(&self) -> Vec<Readiness> {
        let mut checks: Vec<Readiness> = self.inner.controller.damaged().values().map(check_damaged).collect();

        // The data that is not damaged can still be read.
        let damage = self.damage().unrepaired.into_iter().next();
        checks.extend(damage.map(|detail| Readiness { name: "damage".into(), ok: true, detail }));
        checks
    }

    /// The services that have stopped on this node, because their code cannot apply the log.
    #[doc(hidden)]
    pub fn stopped_services(&self) -> Vec<ServiceStop> {
        let stopped = self.inner.controller.registration().stopped;
        let map = self.inner.map.get();
        let of_service = |replicas: &[StoppedReplica]| ServiceStop {
            service: replicas[0].service.clone(),
            partitions: replicas.iter().map(|replica| replica.partition).collect(),
            why: replicas[0].why.clone(),
            writer_nodes: map.nodes_with_build(replicas[0].writer),
        };
        stopped.chunk_by(|a, b| a.service == b.service).map(of_service).collect()
    }

    /// The number of partitions of a service that no replica runs: on each of them the service has stopped, or the node is out of
    /// reach.
    #[doc(hidden)]
    pub fn stopped_partitions(&self, service: &str) -> u32 {
        let map = self.inner.map.get();
        let away = self.disconnected_peers();
        let runs = |node: &NodeId, partition: u32| {
            let Some(known) = map.registration(*node).filter(|_| !away.contains_key(node)) else { return false };
            let has_stopped = known.stopped.iter().any(|stop| stop.service == service && stop.partition == partition);
            known.services.iter().any(|name| name == service) && !has_stopped
        };

        let of_service = map.partitions().filter(|(_, name, _)| *name == service);
        of_service.filter(|(id, _, plan)| !plan.hosts.iter().any(|node| runs(node, id.partition()))).count() as u32
    }

    /// The services of which this node leads no partition, because too few replicas have its build yet.
    #[doc(hidden)]
    pub fn waiting_builds(&self) -> BTreeSet<String> {
        let stopped = self.stopped_services();
        let runs =
            |topic: &String| self.services().contains(topic) && stopped.iter().all(|stop| stop.service != *topic);

        let following = self.partitions().into_iter().filter(|partition| !partition.may_lead());
        following.map(|partition| partition.info().topic).filter(runs).collect()
    }

    /// A service that has stopped makes the node unready only if an earlier build of it runs on another node. That ends a rolling
    /// update at its first bad node. And it never makes all nodes unready, which would take their other services away, too.
    fn check_stopped_service(&self, stop: &ServiceStop, connected: &[NodeId]) -> Readiness {
        // Without its stops, so that this node is among those that are compared.
        let own = NodeRegistered { stopped: Vec::new(), ..self.inner.controller.registration() };
        let running = self.inner.map.get().replica_builds(&stop.service, stop.partitions[0], connected, &own).running;
        let is_earliest = running.values().min() == running.get(&own.id);
        Readiness {
            name: format!("service {}", stop.service),
            ok: is_earliest,
            detail: "has stopped: `status` says why".into(),
        }
    }

    /// Whether this node reaches a majority of the members. If so, an unreachable partition does not make it unready, because other
    /// nodes could not serve that partition either.
    fn reaches_cluster(&self, connected: &[NodeId]) -> bool {
        let members = self.inner.members.active();
        2 * members.iter().filter(|member| connected.contains(member)).count() > members.len()
    }

    /// The partitions that may lack a leader without making this node unready.
    fn optional_partitions(&self) -> BTreeSet<PartitionId> {
        let map = self.inner.map.get();
        let runs_service = map.topics.values().any(|topic| self.runs_service_of(topic));
        let is_foreign = |node: &NodeId| map.registration(*node).is_some_and(|known| known.services != self.services());

        let optional = map.partitions().filter(|(_, name, plan)| match &map.topics[*name].service {
            Some(service) => !self.services().contains(service),
            None => runs_service && plan.hosts.iter().any(is_foreign),
        });
        optional.map(|(id, ..)| id).chain(runs_service.then_some(PartitionId::CLUSTER)).collect()
    }

    /// A failed check for each partition of this node's services that is on other nodes, and out of reach.
    fn check_remote_partitions(&self, connected: &[NodeId]) -> Vec<Readiness> {
        let map = self.inner.map.get();
        let mut checks = Vec::new();
        for (id, name, plan) in map.partitions().filter(|(_, name, _)| self.runs_service_of(&map.topics[*name])) {
            let reached = plan.replicas.iter().filter(|node| connected.contains(node)).count();
            if !plan.replicas.contains(&self.node()) && 2 * reached <= plan.replicas.len() {
                let detail = format!("this node reaches {reached} of {} replicas", plan.replicas.len());
                checks.push(Readiness { name: format!("{name}/{}", id.partition()), ok: false, detail });
            }
        }
        checks
    }

    fn runs_service_of(&self, topic: &TopicPlan) -> bool {
        topic.service.as_ref().is_some_and(|service| self.services().contains(service))
    }
}

/// Reads continue with a full disk, so the node keeps its traffic.
fn check_disk(DiskSpace { space, free, total, low, .. }: DiskSpace) -> Readiness {
    let detail = format!("space {space}: {free} of {total} bytes are free, appends are refused below {low}");
    Readiness { name: "disk".into(), ok: true, detail }
}

/// If a view fails, the log and everything that needs no view continue.
fn check_view(view: &ViewStatus) -> Readiness {
    Readiness { name: format!("view {}", view.name), ok: true, detail: view.to_string() }
}

fn check_damaged(DamagedPartition { name, reason }: &DamagedPartition) -> Readiness {
    Readiness { name: name.clone(), ok: false, detail: format!("waits for a repair: {reason}") }
}

fn reaches_majority(partition: &Partition, connected: &[NodeId]) -> bool {
    partition.voters().has_majority(|voter| connected.contains(&voter))
}

/// Whether a partition works, as far as `node` knows. `connected`: the nodes that it reaches, itself included.
fn check_partition(partition: &Partition, node: NodeId, connected: &[NodeId]) -> Readiness {
    let info = partition.info();
    let voters = partition.voters();

    let (ok, detail) = match (info.role, info.leader) {
        (Role::Halted, _) => {
            let why = partition.halt_reason().unwrap_or_else(|| "it was stopped".into());
            (false, format!("halted: {why}; restart this node"))
        }
        // Other replicas serve the partition. This replica is being added or removed, which may take any time.
        _ if !info.replicas.contains(&node) => (true, format!("moves away from this node, applied to {}", info.end)),
        _ if !voters.contains(node) && info.id != PartitionId::CLUSTER => {
            (true, format!("is copied to this node, applied to {}", info.end))
        }
        (_, None) => (false, format!("no leader in term {}", info.term)),
        // Raft remembers the last leader of a term, so check here whether it is still connected.
        (_, Some(leader)) if !connected.contains(&leader) => {
            (false, format!("led by node {leader} in term {}, which is not connected", info.term))
        }
        (Role::Leader, _) if !voters.has_majority(|voter| connected.contains(&voter)) => {
            let voters = voters.in_order(&info.replicas);
            let reached = voters.iter().filter(|voter| connected.contains(voter)).count();
            (false, format!("led by this node, which reaches {reached} of {} replicas", voters.len()))
        }
        (_, Some(leader)) => (true, format!("led by node {leader} in term {}, applied to {}", info.term, info.end)),
    };

    Readiness { name: partition.name(), ok, detail }
}
