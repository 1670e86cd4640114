//! Applies the logs of a backup to the state machines of services, without a cluster.
//!
//! A purged log begins after a checkpoint, its *base*. Two files may belong to a base: a *table* with the service's state, and
//! an *archive* with the earlier entries that are still needed.
use super::{
    BackupError, Progress,
    chain::LogPart,
    damaged, failed,
    points::PointQuery,
    source::{OpenSource, RestoreSource, read_map},
};
use crate::{
    cluster::Map,
    decoding::ServiceFault,
    id::{Offset, PartitionId},
    partition::{
        AppliedState, Checkpoints, FoldOptions, Machine, Owner, ReceivedSnapshot, checkpoint::has_whole_history,
        fold::SnapshotError,
    },
    world::{Env, Halter, OnHalt},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::Path,
    sync::Arc,
};

/// An open backup. Its methods block their thread while they read files.
pub struct BackupReplay {
    source: OpenSource,
    map: Map,
    /// Holds the table of a base.
    checkpoints: Checkpoints,
}

impl BackupReplay {
    /// Downloads a restore point. `scratch` is an empty directory with space for it, and for the state of one partition.
    ///
    /// # Errors
    /// There is no such point, or it cannot be read.
    pub async fn open(
        query: &PointQuery,
        env: &Env,
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<Self, BackupError> {
        let disk = &env.disk;
        let source =
            OpenSource::open(&RestoreSource::Backup(query.clone()), env, scratch, &[], false, progress).await?;
        let log = source.log(PartitionId::CLUSTER, FoldOptions::default(), |_| true);
        let mut log = log.ok_or_else(|| BackupError::Refused("the backup has no cluster map".into()))?;
        let map = read_map(&mut log.read, &log.path)?.map;

        let owner = Owner { cluster: source.cluster(), node: 0, incarnation: [0; 16] };
        Ok(BackupReplay {
            source,
            map,
            checkpoints: Checkpoints::open(disk.clone(), scratch, owner, Halter::new(OnHalt::stop_log()))?,
        })
    }

    /// The partitions of all services, each with the name of its service.
    pub fn partitions(&self) -> impl Iterator<Item = (&str, PartitionId)> {
        let all = self.map.partitions().map(|(id, topic, _)| (topic, id));
        all.filter(|(topic, _)| self.map.topics[*topic].service.as_deref() == Some(topic))
    }

    /// The partitions of a topic. None if the backup does not have it.
    pub fn partitions_of(&self, topic: &str) -> impl Iterator<Item = PartitionId> {
        self.map.partitions().filter(move |(_, name, _)| *name == topic).map(|(id, ..)| id)
    }

    /// The name of the topic of a partition. `None`: it was deleted.
    pub fn topic_of(&self, partition: PartitionId) -> Option<&str> {
        self.map.partitions().find(|(id, ..)| *id == partition).map(|(_, name, _)| name)
    }

    /// The services that share a node with one of these.
    pub fn services_beside(&self, services: &[&str]) -> BTreeSet<&str> {
        let nodes = self.map.nodes.values().filter(|node| self.map.is_active(node.id));
        let shared = nodes.filter(|node| node.services.iter().any(|name| services.contains(&name.as_str())));
        shared.flat_map(|node| &node.services).map(String::as_str).collect()
    }

    /// Applies the base and the entries of a partition, up to the first that the machine cannot apply.
    ///
    /// # Errors
    /// The backup is damaged, or the base cannot be written.
    pub async fn apply(
        &self,
        topic: &str,
        id: PartitionId,
        mut machine: Option<Box<dyn Machine>>,
        progress: Progress<'_>,
    ) -> Result<Result<ReplayedLog, ReplayFailure>, BackupError> {
        let options = self.map.topics[topic].options();
        let Some(mut log) = self.source.log(id, options, |_| true).filter(|log| !log.is_skipped) else {
            return Ok(Err(ReplayFailure::NotInBackup));
        };

        machine.iter_mut().for_each(|machine| machine.set_scratch_tables(&self.checkpoints.scratch_tables(id)));
        let applied = AppliedState::new(options, machine);
        // Receive the base without the state machine, which may not need the state in it.
        let receiver = Arc::new(AppliedState::new(options, None));

        while applied.service_fault().is_none()
            && let Some(part) = (log.read)()?
        {
            match part {
                LogPart::Base(chunk) => {
                    progress(chunk.data.len() as u64);
                    let received = self.checkpoints.receive(id, &receiver, chunk).await;
                    if let Some(base) = received.map_err(failed("cannot unpack the base of", &log.path))? {
                        begin(&applied, base).map_err(damaged(&log.path))?;
                    }
                }
                LogPart::Entries(entries) => {
                    for entry in entries {
                        progress(entry.payload.len() as u64);
                        applied.apply_stored(entry).map_err(damaged(&log.path))?;
                        applied.limit_memory();
                    }
                }
            }
        }

        self.checkpoints.forget(id).await.map_err(failed("cannot remove the base of", &log.path))?;
        let replayed = ReplayedLog {
            offsets: applied.start()..applied.end(),
            sources: applied.source_offsets().into_iter().collect(),
        };
        Ok(applied.service_fault().map_or(Ok(replayed), |fault| Err(fault.clone().into())))
    }
}

/// A partition at the end of its log in a backup.
#[derive(Clone, Debug)]
pub struct ReplayedLog {
    /// The records that it keeps.
    pub offsets: Range<Offset>,
    /// If it belongs to a service: the next offset to read in each of its sources.
    pub sources: BTreeMap<PartitionId, Offset>,
}

/// Why a state machine has not reached the end of its log in a backup.
#[derive(Debug, thiserror::Error)]
pub enum ReplayFailure {
    /// The backup is partial.
    #[error("the backup was made without this partition")]
    NotInBackup,
    /// The machine cannot apply the base or an entry.
    #[error(transparent)]
    Service(#[from] ServiceFault),
}

/// Applies the history in the archive of a base. If the base lacks a part of its history, installs the stored state.
fn begin(applied: &AppliedState, base: ReceivedSnapshot) -> Result<(), SnapshotError> {
    match base.archive.filter(|_| has_whole_history(&base.state)) {
        Some(archive) => applied.rebuild(&base.state, &mut archive.entries_from(0)),
        None => applied.install(&base.state, base.table, None),
    }
}
