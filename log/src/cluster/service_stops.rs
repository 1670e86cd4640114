//! The partitions of this node in which a service has *stopped*, because its code cannot apply the log.
//!
//! The node lists them in its registration in the cluster map. So all nodes know which replicas cannot lead.
use crate::{decoding::ServiceFault, id::PartitionId, partition::Partition, world};
use corduroy_proto::v1::StoppedReplica;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};
use tokio::sync::Notify;

/// Bytes of a reason that the cluster map stores. It may have the text of a panic.
const MAX_REASON: usize = 2048;

/// The stopped partitions of this node.
#[derive(Default)]
pub(super) struct ServiceStops {
    partitions: Mutex<BTreeMap<PartitionId, StoppedPartition>>,
    changed: Notify,
}

struct StoppedPartition {
    service: String,
    fault: ServiceFault,
}

impl ServiceStops {
    fn partitions(&self) -> MutexGuard<'_, BTreeMap<PartitionId, StoppedPartition>> {
        self.partitions.lock().expect("no panic while it is locked")
    }

    /// Adds a partition that was just opened, now or when its service stops.
    pub(super) fn watch(self: &Arc<Self>, partition: &Partition) {
        if let Some(fault) = partition.service_fault() {
            return self.add(partition, fault);
        }

        let stops = self.clone();
        let partition = partition.clone();
        drop(world::spawn(async move {
            if let Some(fault) = partition.await_service_fault().await {
                stops.add(&partition, fault);
            }
        }));
    }

    fn add(&self, partition: &Partition, fault: &ServiceFault) {
        tracing::error!(partition = %partition.name(), why = fault.why, "a service has stopped on this node");
        world::note_stopped_service(fault);
        partition.leave_service();

        let stopped = StoppedPartition { service: partition.info().topic, fault: fault.clone() };
        self.partitions().insert(partition.id(), stopped);
        self.changed.notify_one();
    }

    pub(super) fn contains(&self, id: PartitionId) -> bool {
        self.partitions().contains_key(&id)
    }

    /// Removes a partition that was closed.
    pub(super) fn remove(&self, id: PartitionId) {
        if self.partitions().remove(&id).is_some() {
            self.changed.notify_one();
        }
    }

    /// Resolves once a partition was added or removed. Only one task may wait.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// The list for the cluster map. It has one reason for each service, so that it stays small.
    pub(super) fn to_wire(&self) -> Vec<StoppedReplica> {
        let mut replicas: Vec<StoppedReplica> = Vec::new();
        for (id, StoppedPartition { service, fault }) in self.partitions().iter() {
            // The partitions of a topic are neighbours in the order of ids.
            let is_first = replicas.last().is_none_or(|last| last.service != *service);
            let why = if is_first { &fault.why[..fault.why.floor_char_boundary(MAX_REASON)] } else { "" };
            replicas.push(StoppedReplica {
                service: service.clone(),
                partition: id.partition(),
                why: why.into(),
                writer: fault.writer,
            });
        }
        replicas
    }
}
