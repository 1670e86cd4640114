//! The methods of `Log` for backups and restores. They serve replicas to a backup, and tell readers whether their stored
//! offsets have survived a restore. They also query and end the *hold*: a restored cluster runs no services and no retention
//! until it is resumed.
use super::ends::{read_ends, read_replica_at};
use crate::{
    cluster::CLUSTER_TOPIC,
    error::LogError,
    id::{NodeId, Offset, PartitionId},
    log::Log,
    peer::MemberList as _,
    topic::PEOPLE_TOPIC,
};
use corduroy_proto::{
    Consistency, Timestamp,
    v1::{
        ClusterRestored, ClusterResumed, ReadReplicaRequest, ReadReplicaResponse, cluster_event::Event,
        read_replica_request::Part as Wanted, read_replica_response::Part,
    },
};
use prost::Message as _;

impl Log {
    /// Answers a request of [`back_up`](super::back_up), from this node's replica or that of another node. The answer
    /// has all data of the partition, so only administrators may ask. Failures are part of the response.
    #[doc(hidden)]
    pub async fn read_replica(&self, request: ReadReplicaRequest) -> ReadReplicaResponse {
        let answer = |part| ReadReplicaResponse { node: self.node(), part: Some(part) };
        if let Some(Wanted::AllEnds(_)) = request.part {
            return answer(match Box::pin(read_ends(self)).await {
                Ok(ends) => Part::AllEnds(ends.encode_to_vec().into()),
                Err(error) => Part::Retry(error.to_string()),
            });
        }

        let id = PartitionId(request.partition);
        // This node may not know a new topic yet.
        if self.replicas_of(id).is_none()
            && let Err(error) = self.controller().refresh_map().await
        {
            return answer(Part::Retry(error.to_string()));
        }
        let Some(mut nodes) = self.replicas_of(id) else { return answer(Part::Deleted(true)) };

        nodes.retain(|node| request.node == 0 || *node == request.node);
        nodes.sort_by_key(|node| *node != self.node());

        let mut reasons = Vec::new();
        for node in nodes {
            match read_replica_at(self, node, request).await {
                Ok(ReadReplicaResponse { part: Some(Part::Retry(why)), .. }) => reasons.push(why),
                Ok(response) => return response,
                Err(error) => reasons.push(error.to_string()),
            }
        }
        answer(Part::Retry(if reasons.is_empty() { "the replica has moved".into() } else { reasons.join("; ") }))
    }

    fn replicas_of(&self, id: PartitionId) -> Option<Vec<NodeId>> {
        match id {
            PartitionId::CLUSTER => Some(self.controller().members.active()),
            _ => self.controller().map.get().plan_of(id).map(|plan| plan.replicas.clone()),
        }
    }

    /// Whether this cluster was restored, and not [resumed](Log::resume_cluster) since. While it is held, no retention deletes
    /// records, and [services](Log::is_service_held) execute nothing. Reads, appends and commits work.
    ///
    /// A node that has a replica of a topic knows of the hold. It may learn of the end of the hold a moment late.
    pub fn is_held(&self) -> bool {
        self.controller().map.get().is_held
    }

    /// Whether the [hold](Log::is_held) stops a service. It stops all but [`PEOPLE_TOPIC`]: an operator must be able to repeat an
    /// erasure that the backup lacked, before effects run again. That service has no sources, timers or effects.
    pub fn is_service_held(&self, service: &str) -> bool {
        self.is_held() && service != PEOPLE_TOPIC
    }

    /// As [`Log::is_held`], but asks a majority before it returns `true`.
    ///
    /// # Errors
    /// [`LogError::Unavailable`].
    pub async fn confirm_held(&self) -> Result<bool, LogError> {
        if self.is_held() {
            self.offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await?;
        }
        Ok(self.is_held())
    }

    /// Ends the [hold](Log::is_held) of a restored cluster, for good. Returns whether it was held.
    ///
    /// # Errors
    /// [`LogError::Unavailable`]; [`LogError::UnknownOutcome`].
    pub async fn resume_cluster(&self) -> Result<bool, LogError> {
        // A node that has just joined may not have the map yet.
        self.offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await?;
        if !self.is_held() {
            return Ok(false);
        }

        let now = self.time();
        let time = now.latest.unwrap_or(now.estimate).0;
        self.change_map(Event::ClusterResumed(ClusterResumed { time })).await.map(|()| true)
    }

    /// When the last [hold](Log::is_held) ended. `None`: none has.
    pub fn resumed_at(&self) -> Option<Timestamp> {
        Some(self.controller().map.get().resumed_at).filter(|time| time.0 > 0)
    }

    /// When this cluster was restored from another one, oldest first. Restored records have an earlier log time, and new
    /// records have no earlier one.
    pub fn restore_times(&self) -> Vec<Timestamp> {
        self.controller().map.get().restores.iter().map(|restore| Timestamp(restore.time)).collect()
    }

    /// The lowest end of a partition at a restore after `since`. `None`: there was no such restore. A reader that has kept
    /// its offset elsewhere since then must go back to that end: from there on, this cluster has other records than the old
    /// one.
    pub fn restored_end(&self, partition: PartitionId, since: Timestamp) -> Option<Offset> {
        lowest_end(&self.controller().map.get().restores, partition, since)
    }

    /// Identifies the last restore of this cluster; 0 if there was none. A reader that stores offsets outside of the log
    /// stores this with them, for [`Log::check_offset`].
    ///
    /// # Errors
    /// [`LogError::Unavailable`] while a new node has not copied the cluster map.
    pub fn restore_id(&self) -> Result<u64, LogError> {
        let map = self.controller().map.get();
        let node = self.node();
        // A restore removes all nodes, so this node was added after the last one. A map that knows this node therefore has all
        // restores.
        if self.controller().members.has_joined() && !map.nodes.contains_key(&node) && !map.removed.contains_key(&node)
        {
            return Err(LogError::Unavailable(format!("node {node} does not have the cluster map yet")));
        }
        Ok(map.restores.last().map_or(0, |restore| restore.time))
    }

    /// Checks that a reader can continue at the offset that it has stored with this [`Log::restore_id`]. If so, the reader
    /// stores the current id from then on.
    ///
    /// # Errors
    /// [`LogError::Restored`] if some of the records before `offset` may be lost; [`LogError::UnknownTopic`]; and as
    /// [`Log::restore_id`].
    pub fn check_offset(&self, topic: &str, partition: u32, offset: Offset, restore_id: u64) -> Result<(), LogError> {
        if self.restore_id()? == restore_id {
            return Ok(());
        }

        let map = self.controller().map.get();
        let id = match map.topics.get(topic) {
            Some(plan) => PartitionId::new(plan.id, partition),
            None if topic == CLUSTER_TOPIC => PartitionId::CLUSTER,
            None => return Err(LogError::UnknownTopic(topic.into())),
        };

        let is_known = restore_id == 0 || map.restores.iter().any(|restore| restore.time == restore_id);
        let end = lowest_end(&map.restores, id, Timestamp(restore_id));
        // An unknown restore has created another cluster, which may have no record in common with this one.
        let end = end.filter(|_| is_known).unwrap_or_default();
        if offset <= end { Ok(()) } else { Err(LogError::Restored { topic: topic.into(), partition, end }) }
    }
}

/// As [`Log::restored_end`].
fn lowest_end(restores: &[ClusterRestored], partition: PartitionId, since: Timestamp) -> Option<Offset> {
    restores.iter().filter(|restore| restore.time > since.0).map(|restore| end_at_restore(restore, partition)).min()
}

/// The end of a partition at a restore; 0 if it had no records.
fn end_at_restore(restore: &ClusterRestored, partition: PartitionId) -> Offset {
    restore.ends.iter().find(|end| end.partition == partition.0).map_or(0, |end| end.offset)
}
