//! The partitions that run on this node. Each is *quiet* (idle, with heartbeats that bypass Raft: see `partition::quiet`) or *awake*.
use crate::{
    id::{NodeId, PartitionId},
    partition::Partition,
    peer::OnConnect,
    vitals::{QuietGroup, QuietGroups},
    world::Instant,
};
use corduroy_proto::v1::NodeProgress;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// The partitions of this node by id, shared by peers, clients and the controller.
#[derive(Debug, Default)]
pub(crate) struct HostedPartitions {
    partitions: Mutex<BTreeMap<PartitionId, Partition>>,
    pub quiet: Arc<QuietGroups<Instant>>,
}

impl HostedPartitions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PartitionId, Partition>> {
        self.partitions.lock().expect("bookkeeping does not panic")
    }

    pub(crate) fn partition(&self, id: PartitionId) -> Option<Partition> {
        self.lock().get(&id).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Partition> {
        self.lock().values().cloned().collect()
    }

    /// How far each replica has applied and stored its log.
    pub(crate) fn progress(&self) -> NodeProgress {
        NodeProgress { replicas: self.all().iter().map(Partition::progress).collect() }
    }

    /// The partitions among `ids` that do not run on this node.
    pub(crate) fn others(&self, mut ids: Vec<PartitionId>) -> Vec<PartitionId> {
        let partitions = self.lock();
        ids.retain(|id| !partitions.contains_key(id));
        ids
    }

    /// The partitions that are not quiet.
    pub(crate) fn awake(&self) -> Vec<Partition> {
        self.quiet.awake().into_iter().filter_map(|id| self.partition(id)).collect()
    }

    /// The partitions that a background task looks at in a round: all that are awake, and a share of the quiet ones that rotates
    /// with `round`.
    pub(crate) fn due(&self, round: usize) -> Vec<Partition> {
        self.quiet.due(round).into_iter().filter_map(|id| self.partition(id)).collect()
    }

    /// Handles the heartbeat in which a leader lists its quiet groups. Returns those that cannot be quiet here. `patience`: the
    /// extra time that is allowed because that node is slow.
    pub(crate) fn follow_quietly(
        &self,
        leader: NodeId,
        groups: Vec<QuietGroup>,
        patience: Duration,
    ) -> Vec<QuietGroup> {
        let mut others = self.quiet.record_heartbeat(leader, groups, Instant::now(), patience);
        others.retain(|(id, last)| !self.partition(*id).is_some_and(|here| here.quiesce_follower(leader, *last)));
        others
    }

    /// Lets replication to a peer resume when the link to it opens. The callback holds a weak reference, because
    /// partitions hold the links.
    pub(crate) fn on_connect(self: &Arc<Self>) -> OnConnect {
        let hosted = Arc::downgrade(self);
        Arc::new(move |peer| {
            for partition in hosted.upgrade().map(|hosted| hosted.awake()).unwrap_or_default() {
                partition.replicate_now(peer);
            }
        })
    }

    pub(crate) fn insert(&self, partition: Partition) {
        self.quiet.insert(partition.id(), Instant::now());
        self.lock().insert(partition.id(), partition);
    }

    pub(crate) fn remove(&self, id: PartitionId) -> Option<Partition> {
        self.quiet.remove(id);
        self.lock().remove(&id)
    }
}
