//! Frees disk space, once a second.
//!
//! - Leaders trim their partitions as far as the retention of the topic allows, but never beyond what a listening
//!   service has read (R39).
//! - Every replica purges the entries that nobody can read. `partition::retention` has both steps.
//! - Replicas of deleted topics, and replicas that have moved away, lose their logs and checkpoints.
//!
//! **Invariant**: nothing is deleted because of an old map. After a restart the map may lack that a retention was
//! removed, or that a replica has come back.
use super::{CLUSTER_TOPIC, Controller, TopicPlan};
use crate::{
    id::{NodeId, Offset, PartitionId},
    partition::Partition,
    world::World,
};
use corduroy_proto::{
    Retention,
    v1::{self as pb, peer_request, peer_response},
};
use futures::future::{join_all, try_join_all};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for asking a replica of a service how far it has read.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// `_cluster/0` keeps its events for this many checkpoint intervals, which is an hour by default. The map has all that
/// nodes need of them.
const CLUSTER_RETENTION: u32 = 6;

/// Frees disk space.
pub(crate) struct Cleaner<W: World> {
    controller: Arc<Controller<W>>,
}

impl<W: World> Cleaner<W> {
    pub(crate) fn new(controller: Arc<Controller<W>>) -> Self {
        Cleaner { controller }
    }

    /// Trims the partitions that this node leads, until it is dropped. This waits for other nodes.
    pub(crate) async fn run_trims(self) {
        loop {
            W::sleep(INTERVAL).await;
            let retentions = self.retentions();
            let mut trims = Vec::new();
            for partition in self.controller.hosted.all() {
                let retention = retentions.get(&partition.id().topic()).copied().unwrap_or_default();
                partition.set_retention(retention);
                if retention != Retention::ALL && partition.leader_term().is_some() {
                    trims.push(self.try_trim(partition, retention));
                } else {
                    partition.set_trim_waits_for(None);
                }
            }
            join_all(trims).await;
        }
    }

    /// Purges logs, and removes replicas that have left, until it is dropped.
    pub(crate) async fn run_purges(self) {
        loop {
            W::sleep(INTERVAL).await;
            for partition in self.controller.hosted.all() {
                let _files = self.controller.files.lock().await;
                if self.controller.hosted.partition(partition.id()).is_some_and(|open| open.is(&partition))
                    && let Err(error) = partition.purge().await
                {
                    tracing::warn!(partition = %partition.name(), %error, "cannot purge the log, retrying");
                }
            }
            if let Err(error) = self.remove_replicas().await {
                tracing::debug!(%error, "cannot remove the files of a replica that has left, retrying");
            }
        }
    }

    /// The retention of a partition, by the id of its topic.
    fn retentions(&self) -> BTreeMap<u32, Retention> {
        let age = self.controller.host.timing.checkpoint_interval.saturating_mul(CLUSTER_RETENTION);
        let cluster = (PartitionId::CLUSTER.topic(), Retention { age: Some(age), bytes: None });
        let of = |topic: &TopicPlan| {
            let share = |bytes: u64| bytes.div_ceil(topic.partitions.len().max(1) as u64);
            (topic.id, Retention { bytes: topic.retention.bytes.map(share), ..topic.retention })
        };
        self.controller.map.get().topics.values().map(of).chain([cluster]).collect()
    }

    async fn try_trim(&self, partition: Partition<W>, retention: Retention) {
        let reason = self.trim(&partition, retention).await.err();
        partition.set_trim_waits_for(reason);
    }

    /// Trims as far as possible. The error says why that is less than the retention allows.
    async fn trim(&self, partition: &Partition<W>, retention: Retention) -> Result<(), String> {
        let expired = partition.expired_offset(retention).await.map_err(|error| error.to_string())?;
        let Some(expired) = expired else { return check_size(partition, retention).await };
        self.controller.refresh_map().await.map_err(|error| error.to_string())?;
        let id = partition.id();
        if self.retentions().get(&id.topic()) != Some(&retention) {
            return Ok(());
        }
        // A new replica that gets the base must still find the entries after it.
        if self.controller.map.get().plan_of(id).is_some_and(|plan| plan.target.is_some()) {
            return Err("its replicas are being moved".into());
        }
        let slowest = self.slowest_listener(&partition.info().topic, id).await?.filter(|(read, _)| *read < expired);
        let offset = slowest.as_ref().map_or(expired, |(read, _)| *read);
        partition.trim(offset).await.map_err(|error| error.to_string())?;
        slowest.map_or(Ok(()), |(read, listener)| Err(format!("{listener} has read up to offset {read}")))
    }

    /// The lowest offset up to which a partition of a service has read a source, and the name of that partition. `None`: no
    /// service listens.
    async fn slowest_listener(&self, topic: &str, source: PartitionId) -> Result<Option<(Offset, String)>, String> {
        let request = pb::SourceOffsetRequest { source: source.0, topic: topic.into() };
        let mut asks = Vec::new();
        for (name, plan) in &self.controller.map.get().topics {
            let may_listen = plan.service.as_ref() == Some(name) && topic != CLUSTER_TOPIC;
            for (partition, number) in plan.partitions.iter().zip(0..).filter(|_| may_listen) {
                let id = PartitionId::new(plan.id, number);
                asks.push(self.ask(format!("{name}/{number}"), id, partition.replicas.clone(), &request));
            }
        }
        Ok(try_join_all(asks).await?.into_iter().flatten().min())
    }

    /// Asks a partition of a service how far it has read, and adds its name. Any replica that runs the service will do, because its answer can
    /// only be too low.
    async fn ask(
        &self,
        name: String,
        listener: PartitionId,
        replicas: Vec<NodeId>,
        request: &pb::SourceOffsetRequest,
    ) -> Result<Option<(Offset, String)>, String> {
        if let Some(here) = self.controller.hosted.partition(listener)
            && let Ok(offset) = here.listener_offset(&request.topic, PartitionId(request.source))
        {
            return Ok(offset.zip(Some(name)));
        }
        for link in replicas.into_iter().filter_map(|node| self.controller.host.peers.link(node)) {
            let answer = link.request(listener, peer_request::Body::SourceOffset(request.clone()), ASK_TIMEOUT).await;
            if let Ok(peer_response::Body::SourceOffset(answer)) = answer {
                return Ok(answer.offset.zip(Some(name)));
            }
        }
        Err(format!("no replica of {name} says how far it has read"))
    }

    /// Removes the logs and checkpoints of partitions that this node does not run any more. Their votes stay.
    async fn remove_replicas(&self) -> io::Result<()> {
        let Controller { host, hosted, map, .. } = &*self.controller;
        let checkpoints = host.checkpoints.checkpoints();
        let has_left = |id: &PartitionId| {
            let is_host = || map.get().plan_of(*id).is_some_and(|plan| plan.hosts.contains(&host.node));
            *id != PartitionId::CLUSTER && hosted.partition(*id).is_none() && !is_host()
        };
        let has_log = |id: &PartitionId| host.wal.partition(*id).last().is_some();
        let stored = host.wal.partitions().into_iter().filter(has_log).chain(checkpoints.partitions());
        let left: BTreeSet<PartitionId> = stored.filter(has_left).collect();
        if left.is_empty() {
            return Ok(());
        }
        self.controller.refresh_map().await.map_err(io::Error::other)?;
        let _files = self.controller.files.lock().await;
        for id in left.into_iter().filter(has_left) {
            tracing::info!(partition = %id, "removing the files of a partition that was deleted or moved away");
            if has_log(&id) {
                host.wal.partition(id).reset().await?;
            }
            checkpoints.forget(id).await?;
        }
        Ok(())
    }
}

/// For a partition that cannot be trimmed: says why, if it has more than twice its retention.
async fn check_size<W: World>(partition: &Partition<W>, retention: Retention) -> Result<(), String> {
    let Some(limit) = retention.bytes else { return Ok(()) };
    if partition.kept_bytes().await.map_err(|error| error.to_string())? / 2 <= limit {
        return Ok(());
    }
    Err("records are deleted up to a checkpoint, and the next one would leave too few. A time as retention deletes them".into())
}
