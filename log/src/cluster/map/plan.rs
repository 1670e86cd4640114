//! The topics of the cluster map (the replicated metadata), and where the replicas of their partitions are and should be.
//!
//! If a partition has lost its majority for good, an operator can *force* it: one node then continues as its only member.
use crate::{
    id::{NodeId, Offset, Term},
    partition::FoldOptions,
};
use bytes::Bytes;
use corduroy_proto::{Retention, v1 as pb};
use std::collections::BTreeSet;

/// The n-th force of a partition uses n times this number as its term. Elections never use up so many terms.
const TERMS_PER_FORCE: Term = 1_000_000_000;

/// A topic of the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicPlan {
    /// Derived from the offset of its creation, so it is never reused.
    pub id: u32,
    /// Random id of the request that created it. Distinguishes it from a topic of the same name that was created
    /// concurrently.
    pub request: Bytes,
    /// Number of replicas that each partition should have. 0: the default (`Map::wanted_replicas`).
    pub replication: u32,
    /// Whether its partitions index the last record of each key.
    pub key_index: bool,
    /// If set, only nodes that run this service get replicas.
    pub service: Option<String>,
    pub retention: Retention,
    pub kafka: pb::KafkaSettings,
    /// An operator has paused its service.
    pub is_paused: bool,
    /// How often its settings were altered.
    pub alterations: u64,
    /// The first added partition that may still lack the cursors of the older ones. `None`: none does.
    pub inherits_from: Option<u32>,
    pub partitions: Vec<PartitionPlan>,
}

impl TopicPlan {
    /// The topic that an event created, with its id.
    pub(super) fn new(id: u32, created: pb::TopicCreated) -> Self {
        TopicPlan {
            id,
            request: created.request_id,
            replication: created.replication,
            key_index: created.key_index,
            service: Some(created.service).filter(|service| !service.is_empty()),
            retention: created.retention.unwrap_or_default().into(),
            kafka: created.kafka.unwrap_or_default(),
            is_paused: false,
            alterations: 0,
            inherits_from: None,
            partitions: created.partitions.into_iter().map(|placed| PartitionPlan::new(placed.replicas)).collect(),
        }
    }

    /// Adds partitions. Each partition keeps its share of a retention by size: a smaller one would delete records at once.
    pub(super) fn grow(&mut self, added: Vec<pb::PartitionPlacement>) {
        let before = self.partitions.len() as u32;
        self.partitions.extend(added.into_iter().map(|placed| PartitionPlan::new(placed.replicas)));
        self.inherits_from.get_or_insert(before);

        let share = self.retention.bytes.map(|bytes| bytes.div_ceil(u64::from(before.max(1))));
        self.retention.bytes = share.map(|share| share.saturating_mul(self.partitions.len() as u64));
        self.alterations = self.alterations.wrapping_add(1);
    }

    /// The settings that its partitions need to apply batches (`partition::fold`).
    pub(crate) fn options(&self) -> FoldOptions {
        FoldOptions { key_index: self.key_index, partitions: self.partitions.len() as u32 }
    }

    /// Restores a topic from its form in a checkpoint, and returns it with its name.
    pub(super) fn restore(state: pb::TopicState) -> Option<(String, Self)> {
        let created = state.created?;
        let name = created.name.clone();
        let mut topic = TopicPlan {
            is_paused: state.is_paused,
            alterations: state.alterations,
            inherits_from: state.inherits_from,
            ..TopicPlan::new(state.id, created)
        };

        for (partition, state) in topic.partitions.iter_mut().zip(state.partitions) {
            partition.restore(state);
        }
        Some((name, topic))
    }

    pub(super) fn state(&self, name: &str) -> pb::TopicState {
        let founders = self.partitions.iter().map(|plan| pb::PartitionPlacement { replicas: plan.founders.clone() });
        let created = pb::TopicCreated {
            request_id: self.request.clone(),
            name: name.into(),
            replication: self.replication,
            key_index: self.key_index,
            service: self.service.clone().unwrap_or_default(),
            retention: (self.retention != Retention::ALL).then(|| self.retention.into()),
            kafka: (self.kafka != pb::KafkaSettings::default()).then_some(self.kafka),
            partitions: founders.collect(),
        };

        let partitions = self.partitions.iter().map(PartitionPlan::state).collect();
        pb::TopicState {
            id: self.id,
            created: Some(created),
            partitions,
            alterations: self.alterations,
            inherits_from: self.inherits_from,
            is_paused: self.is_paused,
        }
    }
}

/// Where the replicas of a partition are, and where they should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionPlan {
    /// Replicas at the creation of the partition. Only they may start the Raft group, with this list.
    pub founders: Vec<NodeId>,
    /// The nodes with a replica, the preferred leader first. Clients use these.
    pub replicas: Vec<NodeId>,
    /// Where the replicas should be. `None`: they are in place.
    pub target: Option<Vec<NodeId>>,
    /// Offset of the event that set the last target. 0: there was none.
    pub version: Offset,
    /// Every node that may have a replica: those in `replicas`, and those of every target that was set since `replicas` last
    /// changed. Such a node runs the partition.
    pub hosts: BTreeSet<NodeId>,
    /// For each permanent loss of the majority, the node that went on alone.
    pub forced: Vec<NodeId>,
}

impl PartitionPlan {
    /// A partition whose replicas are where they should be.
    pub(crate) fn new(replicas: Vec<NodeId>) -> Self {
        let hosts = replicas.iter().copied().collect();
        PartitionPlan { founders: replicas.clone(), replicas, target: None, version: 0, hosts, forced: Vec::new() }
    }

    /// The nodes that should have a replica, the preferred leader first: the target, or the replicas if there is none.
    pub(crate) fn order(&self) -> &[NodeId] {
        self.target.as_deref().unwrap_or(&self.replicas)
    }

    /// The term in which `node` has to continue alone, if the last force named it. The term is above all earlier terms, so messages
    /// of the lost replicas are rejected. A log whose last entry has at least this term has carried out the force.
    pub(crate) fn forced_term(&self, node: NodeId) -> Option<Term> {
        (self.forced.last() == Some(&node)).then_some(self.forced.len() as Term * TERMS_PER_FORCE)
    }

    /// Sets the target. The group may already have members of the last target, so those nodes stay hosts.
    pub(super) fn set_target(&mut self, target: Vec<NodeId>, version: Offset) {
        self.hosts.extend(&target);
        self.target = Some(target);
        self.version = version;
    }

    /// Records that the replicas have reached the target of this version. Ignored if there is a newer one.
    pub(super) fn reach_target(&mut self, version: Offset) {
        if self.version == version
            && let Some(target) = self.target.take()
        {
            self.hosts = target.iter().copied().collect();
            self.replicas = target;
        }
    }

    fn restore(&mut self, state: pb::PartitionState) {
        self.replicas = state.replicas;
        self.target = Some(state.target).filter(|target| !target.is_empty());
        self.version = state.version;
        self.forced = state.forced;
        self.hosts = state.hosts.into_iter().collect();
    }

    fn state(&self) -> pb::PartitionState {
        pb::PartitionState {
            replicas: self.replicas.clone(),
            target: self.target.clone().unwrap_or_default(),
            version: self.version,
            forced: self.forced.clone(),
            hosts: self.hosts.iter().copied().collect(),
        }
    }
}
