//! The cluster map: the nodes, topics, places of replicas and access grants. Every node builds it from the events in the partition
//! `_cluster/0`.
//!
//! An *incarnation* is the random id of a node's data directory. The *plan* of a partition says where its replicas are and where
//! they should be. To *force* a partition is to continue it on one node after its majority is lost.
use super::{REPLICATION, runs_service};
use crate::{
    access::AccessGrants,
    batch::{Batch, BatchError},
    decoding::{ContentError, ServiceFault, decode_exact},
    deployment::Deployment,
    halt::Halt,
    id::{NodeId, Offset, PartitionId},
    limits::MAX_MEMBERS,
    partition::{CommittedEntry, Machine, MachineImage, Table},
    world::Halter,
};
use bytes::Bytes;
use corduroy_proto::{
    Timestamp,
    v1::{self as pb, ClusterEvent, cluster_event::Event},
};
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::{Notify, futures::Notified};

mod plan;
mod replay;
mod state;
mod versions;

pub(crate) use plan::{PartitionPlan, TopicPlan};
pub(crate) use replay::{MapReplay, MapReplayError};

/// Why the partitions of a node are being moved away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// An operator removes the node.
    Leaving,
    /// The node with this id has taken its address.
    Replaced(NodeId),
}

/// The map as of some offset. Deterministic: the same records give the same map on every node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Map {
    pub nodes: BTreeMap<NodeId, pb::NodeRegistered>,
    pub topics: BTreeMap<String, TopicPlan>,
    /// See [`Map::protocol`]. It never decreases.
    pub raised_protocol: u32,
    /// The builds of each service.
    pub deployments: BTreeMap<String, Deployment>,
    pub access: AccessGrants,
    /// Nodes whose partitions are being moved away.
    pub departing: BTreeMap<NodeId, Departure>,
    /// Nodes that have left, with the time. Their ids are never used again.
    pub removed: BTreeMap<NodeId, Timestamp>,
    /// Incarnations of the removed nodes. So their data directories cannot join again, not even by a late event.
    pub removed_incarnations: BTreeMap<NodeId, Bytes>,
    /// Nodes that joined the running cluster. Only they get partitions from others to even out the load.
    pub joined: BTreeSet<NodeId>,
    /// Each time that the cluster was restored from another one, oldest first.
    pub restores: Vec<pb::ClusterRestored>,
    /// The cluster is *held*: it was restored from a backup, and no operator has resumed it since. Until then no retention deletes
    /// records, and services execute nothing.
    pub is_held: bool,
    /// When the last hold ended. 0: none has.
    pub resumed_at: Timestamp,
    /// First offset that is not applied yet.
    pub next: Offset,
}

impl Map {
    /// Applies the event at `offset`. Events cannot be refused; one that contradicts the map changes nothing. Any event
    /// may have been proposed on an older map, and may come twice.
    pub(crate) fn apply(&mut self, offset: Offset, event: Event) {
        self.next = offset + 1;
        match event {
            Event::NodeRegistered(node) => self.register(node),
            Event::TopicCreated(topic) => self.create_topic(topic, offset),
            Event::TopicDeleted(deleted) => self.topics.retain(|_, topic| topic.id != deleted.topic_id),
            Event::ProtocolRaised(pb::ProtocolRaised { protocol }) => self.raise_protocol(protocol),
            Event::AccessGranted(granted) => self.access.grant(granted),
            Event::AccessRenewed(renewed) => self.access.renew(renewed),
            Event::AccessChanged(changed) => self.access.change(&changed.name, changed.rules),
            Event::AccessRevoked(revoked) => self.access.revoke(&revoked.name),
            Event::NodeJoined(joined) => self.join(joined),
            Event::NodeLeaves(pb::NodeLeaves { id }) => {
                if self.can_leave(id) {
                    self.departing.insert(id, Departure::Leaving);
                }
            }
            Event::NodeStays(pb::NodeStays { id }) => {
                if self.departing.get(&id) == Some(&Departure::Leaving) {
                    self.departing.remove(&id);
                }
            }
            Event::NodeRemoved(pb::NodeRemoved { id, time }) => self.remove(id, Timestamp(time)),
            Event::PartitionPlanned(planned) => self.plan(planned, offset),
            Event::PartitionPlaced(pb::PartitionPlaced { topic_id, partition, version }) => {
                if let Some(plan) = partition_plan(&mut self.topics, topic_id, partition) {
                    plan.reach_target(version);
                }
            }
            Event::TopicAltered(altered) => self.alter_topic(altered),
            Event::PartitionsAdded(added) => self.add_partitions(added),
            Event::CursorsInherited(pb::CursorsInherited { topic_id, partitions }) => {
                if let Some(topic) = self.topic_with_count(topic_id, partitions) {
                    topic.inherits_from = None;
                }
            }
            Event::PartitionForced(forced) => self.force(forced, offset),
            Event::ClusterRestored(restored) => self.restore(restored, offset),
            Event::ClusterResumed(pb::ClusterResumed { time }) => {
                self.is_held = false;
                self.resumed_at = Timestamp(time);
            }
        }

        self.update_deployments();
    }

    fn create_topic(&mut self, topic: pb::TopicCreated, offset: Offset) {
        // Ids start at 1: topic 0 is `_cluster`.
        let id = u32::try_from(offset + 1).expect("the cluster map has fewer than 2^32 changes");

        let name = topic.name.clone();
        let topic = TopicPlan::new(id, topic);

        // A partition that was placed on a node that has left since might never start. If the node is still leaving, another one
        // must be able to take its replica.
        let has_enough_nodes = self.possible_replicas(&topic) >= topic.replication;
        let is_lost =
            |node: &NodeId| self.removed.contains_key(node) || (self.departing.contains_key(node) && !has_enough_nodes);
        if !topic.partitions.iter().flat_map(|plan| &plan.replicas).any(is_lost) {
            self.topics.entry(name).or_insert(topic);
        }
    }

    fn alter_topic(&mut self, altered: pb::TopicAltered) {
        let pb::TopicAltered { name, topic_id, replication, retention, alterations, is_paused, kafka } = altered;
        // A node may have begun to leave since the proposal.
        let possible = 1..=self.topics.get(&name).map_or(0, |topic| self.possible_replicas(topic));

        if let Some(topic) = self.topics.get_mut(&name).filter(|topic| topic.id == topic_id)
            && alterations.is_none_or(|seen| seen == topic.alterations)
        {
            topic.alterations = topic.alterations.wrapping_add(1);
            topic.replication = if possible.contains(&replication) { replication } else { topic.replication };
            topic.retention = retention.map_or(topic.retention, Into::into);
            topic.is_paused = is_paused.unwrap_or(topic.is_paused);
            topic.kafka = kafka.unwrap_or(topic.kafka);
        }
    }

    fn add_partitions(&mut self, pb::PartitionsAdded { topic_id, before, partitions }: pb::PartitionsAdded) {
        let mut replicas = partitions.iter().flat_map(|placed| &placed.replicas);
        if replicas.any(|node| self.removed.contains_key(node)) {
            return;
        }

        if let Some(topic) = self.topic_with_count(topic_id, before) {
            topic.grow(partitions);
        }
    }

    /// The topic with this id, if it has this number of partitions.
    fn topic_with_count(&mut self, id: u32, partitions: u32) -> Option<&mut TopicPlan> {
        self.topics.values_mut().find(|topic| topic.id == id && topic.partitions.len() == partitions as usize)
    }

    /// Applies a restore from a backup: all old nodes count as removed, and the first node of the new cluster gets every partition.
    fn restore(&mut self, restored: pb::ClusterRestored, offset: Offset) {
        for (id, old) in std::mem::take(&mut self.nodes) {
            self.removed.insert(id, Timestamp(restored.time));
            self.removed_incarnations.insert(id, old.incarnation);
        }

        let id = restored.node;
        let incarnation = restored.incarnation.clone();
        self.nodes.insert(id, pb::NodeRegistered { id, incarnation, ..pb::NodeRegistered::default() });
        for plan in self.topics.values_mut().flat_map(|topic| &mut topic.partitions) {
            plan.set_target(vec![id], offset);
            plan.reach_target(offset);
        }

        self.departing.clear();
        self.joined.clear();
        // Revoke all grants, because the backup may have some that were revoked after it was taken.
        self.access.revoke_for_restore();
        self.restores.push(restored);
        self.is_held = true;
    }

    /// All partitions except `_cluster/0`, each with the name of its topic.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (PartitionId, &str, &PartitionPlan)> {
        self.topics.iter().flat_map(|(name, topic)| {
            (0..).zip(&topic.partitions).map(|(number, plan)| (PartitionId::new(topic.id, number), name.as_str(), plan))
        })
    }

    /// The plan of a partition. `None` for `_cluster/0` and for deleted topics.
    pub(crate) fn plan_of(&self, id: PartitionId) -> Option<&PartitionPlan> {
        self.topics.values().find(|topic| topic.id == id.topic())?.partitions.get(id.partition() as usize)
    }

    fn register(&mut self, node: pb::NodeRegistered) {
        // An empty incarnation is a placeholder for a node that has never started.
        let is_other =
            |known: &pb::NodeRegistered| !known.incarnation.is_empty() && known.incarnation != node.incarnation;
        if !self.removed.contains_key(&node.id) && !self.nodes.get(&node.id).is_some_and(is_other) {
            self.nodes.insert(node.id, node);
        }
    }

    fn join(&mut self, pb::NodeJoined { node, replaces, least_id }: pb::NodeJoined) {
        let Some(mut node) = node else { return };
        let last = self.nodes.keys().chain(self.removed.keys()).max().copied().unwrap_or_default();
        let Some(next) = last.checked_add(1) else { return };
        if node.incarnation.is_empty() || self.node_with(&node.incarnation).is_some() {
            return;
        }

        node.id = next.max(least_id);
        let is_replaced = matches!(self.departing.get(&replaces), Some(Departure::Replaced(_)));
        if self.nodes.contains_key(&replaces) && !is_replaced {
            self.departing.insert(replaces, Departure::Replaced(node.id));
        } else if self.nodes.keys().filter(|member| self.is_active(**member)).count() >= MAX_MEMBERS {
            // Several members may admit nodes at the same time.
            return;
        }

        self.joined.insert(node.id);
        self.nodes.insert(node.id, node);
    }

    /// Whether an operator may remove a node: one at a time, never the last one, and none that a topic needs for its replication.
    /// Checked here, too, because another removal or more replicas may be proposed at the same time.
    fn can_leave(&self, node: NodeId) -> bool {
        let mut others = self.nodes.keys().filter(|other| **other != node);
        let needs_node =
            |topic: &TopicPlan| self.may_host(topic, node) && self.possible_replicas(topic) <= topic.replication;
        self.stays(node)
            && others.any(|other| self.stays(*other))
            && !self.departing.values().any(|departure| *departure == Departure::Leaving)
            && !self.topics.values().any(needs_node)
    }

    fn remove(&mut self, node: NodeId, time: Timestamp) {
        // Since the proposal, the node may have been kept after all, or may have got a partition.
        if self.is_unused(node) && self.departing.remove(&node).is_some() {
            self.joined.remove(&node);
            let incarnation = self.nodes.remove(&node).map(|node| node.incarnation).unwrap_or_default();
            self.removed.insert(node, time);
            self.removed_incarnations.insert(node, incarnation);
        }
    }

    fn plan(&mut self, planned: pb::PartitionPlanned, offset: Offset) {
        let pb::PartitionPlanned { topic_id, partition, replicas, replaces } = planned;
        let Some(plan) = partition_plan(&mut self.topics, topic_id, partition) else { return };

        let are_distinct = replicas.iter().collect::<BTreeSet<_>>().len() == replicas.len();
        // A node may have left since the proposal.
        let are_members = replicas.iter().all(|node| self.nodes.contains_key(node) || plan.hosts.contains(node));
        let is_new = plan.version == replaces && plan.order() != replicas;
        if is_new && are_members && are_distinct && !replicas.is_empty() {
            plan.set_target(replicas, offset);
        }
    }

    fn force(
        &mut self,
        pb::PartitionForced { topic_id, partition, node, replaces }: pb::PartitionForced,
        offset: Offset,
    ) {
        let plan = partition_plan(&mut self.topics, topic_id, partition);
        if let Some(plan) = plan.filter(|plan| plan.version == replaces && self.nodes.contains_key(&node)) {
            plan.set_target(vec![node], offset);
            plan.reach_target(offset);
            plan.founders.clear();
            plan.forced.push(node);
        }
    }

    /// The node with this incarnation: a member, or a node that has left.
    pub(crate) fn node_with(&self, incarnation: &[u8]) -> Option<NodeId> {
        let members = self.nodes.iter().map(|(id, node)| (id, &node.incarnation));
        let mut known = members.chain(&self.removed_incarnations).filter(|(_, known)| !known.is_empty());
        known.find(|(_, known)| known[..] == *incarnation).map(|(id, _)| *id)
    }

    /// Whether a node is registered, and its partitions are not being moved away.
    pub(crate) fn stays(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node) && !self.departing.contains_key(&node)
    }

    /// Number of partitions with a replica on the node.
    pub(crate) fn partitions_on(&self, node: NodeId) -> u32 {
        let partitions = self.topics.values().flat_map(|topic| &topic.partitions);
        partitions.filter(|plan| plan.replicas.contains(&node)).count() as u32
    }

    /// Whether the node is certain to have no replica: it is not among the hosts of any partition.
    pub(crate) fn is_unused(&self, node: NodeId) -> bool {
        let mut partitions = self.topics.values().flat_map(|topic| &topic.partitions);
        !partitions.any(|plan| plan.hosts.contains(&node))
    }

    /// Whether a member may vote in `_cluster/0`. A replaced member may not, and neither may a leaving one without replicas.
    /// Otherwise the majority that commits its removal could depend on it.
    pub(crate) fn is_active(&self, member: NodeId) -> bool {
        match self.departing.get(&member) {
            None => true,
            Some(Departure::Leaving) => !self.is_unused(member),
            Some(Departure::Replaced(_)) => false,
        }
    }

    /// Whether a node may get a replica of a topic.
    pub(crate) fn may_host(&self, topic: &TopicPlan, node: NodeId) -> bool {
        let runs = |known: &pb::NodeRegistered| match &topic.service {
            Some(service) => runs_service(known, service),
            None => !known.incarnation.is_empty(),
        };
        self.stays(node) && self.nodes.get(&node).is_some_and(runs)
    }

    /// Number of nodes that may get a replica of a topic.
    pub(crate) fn possible_replicas(&self, topic: &TopicPlan) -> u32 {
        self.nodes.keys().filter(|node| self.may_host(topic, **node)).count() as u32
    }

    /// Whether a node has announced its services, and the service of the topic is not among them.
    pub(crate) fn lacks_service(&self, topic: &TopicPlan, node: NodeId) -> bool {
        topic
            .service
            .as_ref()
            .zip(self.registration(node))
            .is_some_and(|(service, known)| !runs_service(known, service))
    }

    /// Whether a node has to give up its replicas of a topic.
    pub(crate) fn must_vacate(&self, topic: &TopicPlan, node: NodeId) -> bool {
        self.departing.contains_key(&node) || self.lacks_service(topic, node)
    }

    /// As [`PartitionPlan::order`], with nodes that lack the service last. As leaders they could not execute commands.
    pub(crate) fn leader_order(&self, topic: &TopicPlan, plan: &PartitionPlan) -> Vec<NodeId> {
        let mut order = plan.order().to_vec();
        order.sort_by_key(|node| self.lacks_service(topic, *node));
        order
    }

    /// What a node has announced. `None`: it has never started, or is no member.
    pub(crate) fn registration(&self, node: NodeId) -> Option<&pb::NodeRegistered> {
        self.nodes.get(&node).filter(|known| !known.incarnation.is_empty())
    }

    /// How many of `others` are in the zone of a node. The node itself does not count.
    pub(crate) fn zone_peers(&self, node: NodeId, others: &[NodeId]) -> usize {
        let zone_of = |node| self.nodes.get(&node).map(|known| &known.zone).filter(|zone| !zone.is_empty());
        let Some(zone) = zone_of(node) else { return 0 };
        others.iter().filter(|other| **other != node && zone_of(**other) == Some(zone)).count()
    }

    /// Number of pairs of these nodes that share a zone. The fewer, the better they are spread.
    pub(crate) fn zone_conflicts(&self, nodes: &[NodeId]) -> usize {
        nodes.iter().map(|node| self.zone_peers(*node, nodes)).sum::<usize>() / 2
    }

    /// Number of replicas that a partition should have, given its current `replicas`. If the topic sets no replication, the number
    /// grows with the cluster up to `REPLICATION`. It shrinks only if a node departs and no other node may take its place.
    pub(crate) fn wanted_replicas(&self, topic: &TopicPlan, replicas: &[NodeId]) -> usize {
        let possible = self.possible_replicas(topic);
        if topic.replication > 0 {
            // A restored cluster begins with one node.
            return (possible as usize).max(replicas.len()).min(topic.replication as usize);
        }

        let staying = replicas.iter().filter(|node| !self.departing.contains_key(node));
        staying.count().max(possible.min(REPLICATION) as usize)
    }
}

/// The plan of a partition, by the id of its topic.
fn partition_plan(topics: &mut BTreeMap<String, TopicPlan>, topic: u32, partition: u32) -> Option<&mut PartitionPlan> {
    topics.values_mut().find(|plan| plan.id == topic)?.partitions.get_mut(partition as usize)
}

/// This node's map, shared between its updater and its readers.
#[derive(Debug, Default)]
pub(crate) struct ClusterMap {
    map: Mutex<Map>,
    changed: Notify,
    removals: AtomicU64,
    /// Called for an event that this build does not know.
    halter: Halter,
}

impl ClusterMap {
    pub(crate) fn new(halter: Halter) -> Self {
        ClusterMap { halter, ..ClusterMap::default() }
    }

    pub(crate) fn get(&self) -> MutexGuard<'_, Map> {
        self.map.lock().expect("folding does not panic")
    }

    /// Number of nodes that have left the cluster. If it has changed, a connection may belong to one of them.
    pub(crate) fn removals(&self) -> u64 {
        self.removals.load(Ordering::Acquire)
    }

    /// Tells the readers that the map has changed.
    fn publish(&self) {
        let removals = self.get().removed.len() as u64;
        self.removals.store(removals, Ordering::Release);
        self.changed.notify_waiters();
    }

    /// Resolves after the next change, counted from this call.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Waits until `ready` returns a value. It is called again after every change.
    pub(crate) async fn wait<T>(&self, ready: impl Fn(&Map) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if let Some(found) = ready(&self.get()) {
                return found;
            }
            changed.await;
        }
    }

    /// The state machine that updates this map from the records of `_cluster/0`.
    pub(crate) fn machine(self: &Arc<Self>) -> Box<dyn Machine> {
        Box::new(MapUpdater { map: self.clone() })
    }
}

struct MapUpdater {
    map: Arc<ClusterMap>,
}

impl Machine for MapUpdater {
    fn apply(&mut self, CommittedEntry { base, batch, .. }: CommittedEntry<'_>) -> Result<(), ServiceFault> {
        match cluster_events(base, batch) {
            Ok(events) => events.into_iter().for_each(|(offset, event)| self.map.get().apply(offset, event)),
            // Skipping an event of a later version would make the maps of the nodes differ.
            Err(what) => self.map.halter.halt(Halt::UnknownEntry(format!("_cluster/0: {what}"))),
        }
        self.map.publish();
        Ok(())
    }

    fn freeze(&mut self) -> MachineImage {
        let state = pb::ClusterState::from(&*self.map.get());
        MachineImage::in_memory(move || state.encode_to_vec().into())
    }

    fn check(&self, state: &[u8], _: Option<&Table>) -> Result<(), ContentError> {
        decode_exact::<pb::ClusterState>(state).map(drop)
    }

    fn install(&mut self, state: &[u8], _: Option<Table>) -> Result<(), ContentError> {
        let state: pb::ClusterState = decode_exact(state)?;
        *self.map.get() = state.into();
        self.map.publish();
        Ok(())
    }

    fn needs_entries_up_to(&self, _: u64) -> bool {
        false
    }

    fn detached(&self) -> Option<Box<dyn Machine>> {
        Some(Arc::new(ClusterMap::new(self.map.halter.clone())).machine())
    }
}

/// Why this build cannot read the events in a batch of `_cluster/0`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EventError {
    #[error("batch at offset {0}: {1}")]
    Batch(Offset, BatchError),
    #[error("empty cluster event at offset {0}")]
    Empty(Offset),
    #[error("cluster event at offset {0}: {1}")]
    Content(Offset, ContentError),
}

/// The events in a batch of `_cluster/0`.
pub(crate) fn cluster_events(base: Offset, batch: &Batch) -> Result<Vec<(Offset, Event)>, EventError> {
    let records = batch.decode(base).map_err(|error| EventError::Batch(base, error))?;

    let mut events = Vec::with_capacity(records.len());
    for record in records {
        let offset = record.offset;
        match decode_exact::<ClusterEvent>(&record.value[..]).map(|decoded| decoded.event) {
            Ok(Some(event)) => events.push((offset, event)),
            Ok(None) => return Err(EventError::Empty(offset)),
            Err(error) => return Err(EventError::Content(offset, error)),
        }
    }
    Ok(events)
}

#[cfg(test)]
mod tests;
