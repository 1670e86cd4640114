//! Reports how far the keys of forgotten people have left the files of this node.
use super::Log;
use crate::{
    id::{NodeId, Offset, PartitionId},
    topic::PEOPLE_TOPIC,
};
use corduroy_proto::Timestamp;
use std::collections::BTreeMap;

impl Log {
    /// For each partition of [`PEOPLE_TOPIC`], an offset below which no file of this node has a record, or state that such a record has
    /// replaced. It may be too low, and is [`Offset::MAX`] if the node has nothing of the partition. Empty: the topic is unknown here.
    #[doc(hidden)]
    pub fn erased_key_offsets(&self) -> Vec<Offset> {
        let Some(topic) = self.topic(PEOPLE_TOPIC) else { return Vec::new() };
        (0..topic.partitions.len() as u32)
            .map(|number| self.erased_offset(PartitionId::new(topic.id, number)))
            .collect()
    }

    fn erased_offset(&self, id: PartitionId) -> Offset {
        let controller = self.controller();
        let host = &controller.host;
        let in_checkpoints = host.checkpoints.checkpoints().erased_offset(id);
        if let Some(replica) = controller.hosted.partition(id) {
            return replica.erased_in_wal().min(in_checkpoints.unwrap_or(0));
        }

        // The replica is not open yet, has left, or has never been here.
        let log = host.wal.partitions().contains(&id).then(|| host.wal.partition(id));
        let has_entries = log.is_some_and(|log| log.last_durable().is_some() || log.first_unerased().is_some());
        if has_entries || in_checkpoints.is_some() { 0 } else { Offset::MAX }
    }

    /// The nodes that were removed from the cluster, each with the time of its removal.
    #[doc(hidden)]
    pub fn removed_nodes(&self) -> BTreeMap<NodeId, Timestamp> {
        self.controller().map.get().removed.clone()
    }
}
