//! The partitions that run on this node.
use crate::{id::PartitionId, partition::Partition, peer::OnConnect, world::World};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

/// The partitions of this node by id, shared by peers, clients and the controller.
#[derive(Debug)]
pub(crate) struct HostedPartitions<W: World> {
    partitions: Mutex<BTreeMap<PartitionId, Partition<W>>>,
}

impl<W: World> Default for HostedPartitions<W> {
    fn default() -> Self {
        HostedPartitions { partitions: Mutex::default() }
    }
}

impl<W: World> HostedPartitions<W> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PartitionId, Partition<W>>> {
        self.partitions.lock().expect("bookkeeping does not panic")
    }

    pub(crate) fn partition(&self, id: PartitionId) -> Option<Partition<W>> {
        self.lock().get(&id).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Partition<W>> {
        self.lock().values().cloned().collect()
    }

    /// Lets replication to a peer resume when the link to it opens. Weak, because partitions hold the links.
    pub(crate) fn on_connect(self: &Arc<Self>) -> OnConnect {
        let hosted = Arc::downgrade(self);
        Arc::new(move |peer| {
            for partition in hosted.upgrade().map(|hosted| hosted.all()).unwrap_or_default() {
                partition.replicate_now(peer);
            }
        })
    }

    pub(crate) fn insert(&self, partition: Partition<W>) {
        self.lock().insert(partition.id(), partition);
    }

    pub(crate) fn remove(&self, id: PartitionId) -> Option<Partition<W>> {
        self.lock().remove(&id)
    }
}
