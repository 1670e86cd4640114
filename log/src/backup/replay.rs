//! Applies the logs of a backup to the state machines of services, without a cluster.
//!
//! A purged log begins after a checkpoint, its *base*. Two files may belong to a base: a *table* with the service's state, and
//! an *archive* with the earlier entries that are still needed.
use super::{
    BackupError, Progress, damaged, failed,
    file::LogPart,
    source::{OpenSource, RestoreSource, read_map},
};
use crate::{
    cluster::Map,
    decoding::ServiceFault,
    id::PartitionId,
    partition::{
        AppliedState, Checkpoints, FoldOptions, Machine, Owner, ReceivedSnapshot, checkpoint::has_whole_history,
        fold::SnapshotError,
    },
    world::{Disk, Halter, OnHalt},
};
use std::{path::Path, sync::Arc};

/// An open backup. Its methods block their thread while they read files.
pub struct BackupReplay {
    source: OpenSource,
    map: Map,
    /// Holds the table of a base.
    checkpoints: Checkpoints,
}

impl BackupReplay {
    /// Opens the backup in `dir`. `scratch` is an empty directory with space for the state of one partition.
    ///
    /// # Errors
    /// `dir` has no complete backup, or its cluster map cannot be read.
    pub fn open(disk: &Arc<dyn Disk>, dir: &Path, scratch: &Path) -> Result<Self, BackupError> {
        let source = OpenSource::open(disk, &RestoreSource::Backup(dir.into()))?;
        let log = source.log(PartitionId::CLUSTER, FoldOptions::default(), |_| true);
        let mut log = log.ok_or("it has no cluster map").map_err(damaged(dir))?;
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

    /// Applies the base and the entries of one of the [partitions](Self::partitions), up to the first that the machine cannot apply.
    ///
    /// # Errors
    /// The backup is damaged, or the base cannot be written.
    pub async fn apply(
        &self,
        (topic, id): (&str, PartitionId),
        mut machine: Box<dyn Machine>,
        progress: Progress<'_>,
    ) -> Result<Result<(), ReplayFailure>, BackupError> {
        let options = self.map.topics[topic].options();
        let Some(mut log) = self.source.log(id, options, |_| true).filter(|log| !log.is_skipped) else {
            return Ok(Err(ReplayFailure::NotInBackup));
        };

        machine.set_scratch_tables(&self.checkpoints.scratch_tables(id));
        let applied = AppliedState::new(options, Some(machine));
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
        Ok(applied.service_fault().map_or(Ok(()), |fault| Err(fault.clone().into())))
    }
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
