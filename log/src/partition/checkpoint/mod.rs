//! Checkpoints: the state of a partition after some entry, in a file, so that a restart applies only the entries after it.
//!
//! An *image* is a copy of that state in memory. A *machine* is the state machine of a service or of the cluster map. The *log hash* is a
//! running hash over all entries, which shows whether a checkpoint belongs to this log.
//!
//! ```text
//!   schedule ── due? ─▶ AppliedState::image ────▶ wait until the WAL has synced ─▶ writer ─▶ store ─▶ DIR/checkpoints/*.ckpt
//!    new segment,         copies the state,       all entries of the image         one file   temporary file, sync,
//!    bytes, time, stop    under the lock                                           at a time  rename, sync, read back;
//!                                                                                             a new *.rows file first
//!   restart ──▶ newest file that verifies *and* fits the WAL ─▶ AppliedState::install ─▶ apply the entries after it ─▶ Raft
//! ```
//!
//! **Invariant** (R36): a checkpoint contains no records. It has a few KiB, up to 1 MiB for a very long log, and the part of its machine's
//! state that is kept in memory. The other part is in a [`Table`], which several checkpoints may share.
//! **Invariant**: no checkpoint is ahead of the synced part of this node's WAL. Applied entries may be committed by the other replicas and
//! not yet be synced here. After a power cut, a checkpoint with them would be a state without its log. So the writer waits for the sync.
//! **Invariant** (R3): a file with the name of a checkpoint is complete and was read back. The previous checkpoint is kept until then.
//! **Invariant** (R38): a checkpoint is never evidence about the log. If it does not verify, or its log hash differs from that of the log,
//! it is skipped: the previous one is used, or in the end the log alone. Nothing is deleted because of it. A checkpoint of another node or
//! partition, or of a later version, halts the node.
//! **Invariant**: a purged log begins exactly after one checkpoint, its *base*. Replicas that lack purged entries get the base as their
//! snapshot. A node that has lost a base halts. As long as a log is not purged, its checkpoints can be lost without harm.
//! The base of a compacted log also has an [`Archive`], with the records before it.
mod archive;
mod base;
pub(crate) mod file;
mod names;
mod schedule;
mod scratch;
mod store;
mod summary;
mod table;
mod writer;

pub(crate) use archive::{Archive, ArchiveDamage, ArchivedEntry, Base, DamagedBlock, LogStart, has_whole_history};
pub(crate) use base::{BaseImage, OfflineCheckpoints, UnreadableCheckpoint, snapshot_bytes};
pub(super) use file::MAX_BODY as MAX_CHECKPOINT_BYTES;
pub(crate) use file::Owner;
pub(crate) use schedule::{Policy, Scheduler};
pub use scratch::ScratchTables;
pub(crate) use store::ReceivedSnapshot;
pub(crate) use summary::CheckpointSummary;
pub use table::Table;
#[cfg(any(test, feature = "testing"))]
pub(crate) use table::table_of;

use self::{
    file::FileError,
    store::{ReadError, Store},
    writer::Job,
};
use super::{AppliedState, Image, unreadable};
use crate::{
    error::OpenError,
    halt::Halt,
    id::{LogId, PartitionId},
    raft::log_id_from_wire,
    wal::PartitionLog,
    world::{self, Disk, Halter},
};
use corduroy_proto::v1 as pb;
use std::{fmt, io, path::Path, sync::Arc};
use tokio::sync::{mpsc, oneshot};

/// Checkpoints that may wait for the writer. Further callers wait until there is room.
const QUEUE_LEN: usize = 16;

/// The checkpoints of a node. Clones share them.
#[derive(Clone)]
pub(crate) struct Checkpoints {
    store: Arc<Store>,
    jobs: mpsc::Sender<Job>,
}

impl fmt::Debug for Checkpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkpoints").field("store", &self.store).finish_non_exhaustive()
    }
}

/// Why a partition cannot be restored.
#[derive(Debug)]
pub(crate) enum RestoreError {
    /// A checkpoint must not be skipped, or none was found for a purged log.
    Halt(Halt),
    /// The log cannot be read at the end of a checkpoint.
    Io(io::Error),
}

impl RestoreError {
    /// The reason for which the node must halt.
    pub(crate) fn into_halt(self, partition: &str) -> Halt {
        match self {
            RestoreError::Halt(halt) => halt,
            RestoreError::Io(error) => unreadable(partition, &error),
        }
    }
}

impl Checkpoints {
    /// Opens the `checkpoints` folder of a data directory, which the caller must have locked, and starts the writer.
    pub(crate) fn open(disk: Arc<dyn Disk>, data_dir: &Path, owner: Owner, halter: Halter) -> Result<Self, OpenError> {
        let store = Arc::new(Store::open(disk, data_dir, owner, halter)?);
        let (jobs, queue) = mpsc::channel(QUEUE_LEN);
        world::spawn_dedicated("checkpoints", writer::run(store.clone(), queue));
        Ok(Checkpoints { store, jobs })
    }

    /// Installs the newest checkpoint that verifies and fits the log into `applied`, which must be new. Returns its last entry.
    pub(crate) fn restore(&self, log: &PartitionLog, applied: &AppliedState) -> Result<Option<LogId>, RestoreError> {
        let mut is_rebuilt = false;
        let snapshot = self.restore_newest(log, applied, &mut is_rebuilt)?;
        self.store.set_restored(log.id(), snapshot.as_ref());
        let restored = snapshot.as_ref().map(CheckpointSummary::of);
        self.restore_base(log, applied, restored)?;

        if is_rebuilt {
            // They stay until the next checkpoint is written. So if the rebuild fails, the other version can start from them.
            tracing::info!(partition = %log.id(), "rebuilding the state from the log: its checkpoints are of another version");
        }

        Ok(restored.map(|restored| restored.last))
    }

    fn restore_newest(
        &self,
        log: &PartitionLog,
        applied: &AppliedState,
        is_rebuilt: &mut bool,
    ) -> Result<Option<pb::PartitionSnapshot>, RestoreError> {
        let partition = log.id();
        for index in self.store.candidates(partition) {
            let path = self.store.path(partition, index);
            match self.try_restore(log, index, applied).map_err(RestoreError::Io)? {
                Ok(snapshot) => return Ok(Some(snapshot)),
                Err(ReadError::OtherVersion) => *is_rebuilt = true,
                Err(why) => {
                    if let Some(halt) = why.halt() {
                        return Err(RestoreError::Halt(halt(format!("{}: {why}", path.display()))));
                    }
                    tracing::error!(file = %path.display(), %why, "checkpoint skipped for an older one, or for the log");
                }
            }
        }

        match log.purged() {
            None => Ok(None),
            Some(purged) => Err(RestoreError::Halt(Halt::Corrupt(format!(
                "partition {partition}: the log was purged up to entry {purged}, but no valid checkpoint covers it"
            )))),
        }
    }

    /// `Ok(Err(_))`: the checkpoint cannot be used. The caller decides whether to skip it or to halt.
    fn try_restore(
        &self,
        log: &PartitionLog,
        index: u64,
        applied: &AppliedState,
    ) -> io::Result<Result<pb::PartitionSnapshot, ReadError>> {
        let partition = log.id();
        let snapshot = match self.store.read(partition, index) {
            Ok(snapshot) => snapshot,
            Err(error) => return Ok(Err(error)),
        };

        if let Err(why) = check_log(log, &snapshot)? {
            return Ok(Err(why.into()));
        }

        let is_base = log.purged().is_some_and(|base| base.index == index);
        if !is_base && applied.prefers_replay(&snapshot) {
            return Ok(Err(ReadError::OtherVersion));
        }

        Ok(self.install_restored(partition, &snapshot, is_base, applied).map(|()| snapshot))
    }

    /// Opens the files that a checkpoint names, and installs the checkpoint in `applied`.
    fn install_restored(
        &self,
        partition: PartitionId,
        snapshot: &pb::PartitionSnapshot,
        is_base: bool,
        applied: &AppliedState,
    ) -> Result<(), ReadError> {
        let table = snapshot.table.as_ref().map(|named| self.store.open_table(partition, named)).transpose()?;
        let archive = if is_base { self.store.open_archive(partition, snapshot)? } else { None };
        Ok(applied.install(snapshot, table, archive.as_ref())?)
    }

    /// Writes a checkpoint from an image of the applied state. Applied entries may be committed by the other replicas alone, so this first
    /// waits until they are synced here, too (R36).
    pub(crate) async fn take(&self, log: &PartitionLog, applied: &Arc<AppliedState>, image: Image) -> io::Result<()> {
        log.flushed().await?;
        let partition = log.id();
        self.run_for(applied, move |store, applied| writer::save(store, partition, applied, image)).await
    }

    /// Runs a job on the writer's thread, after all earlier ones.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (done, answer) = oneshot::channel();
        // The receiver may be gone.
        let job = Job::Run(Box::new(move |store| drop(done.send(work(store)))));
        let closed = || io::Error::other("the checkpoint writer has stopped");
        self.jobs.send(job).await.map_err(|_| closed())?;
        answer.await.unwrap_or_else(|_| Err(closed()))
    }

    /// As [`Checkpoints::run`], unless the replica takes no more checkpoints.
    async fn run_for<T: Send + 'static>(
        &self,
        applied: &Arc<AppliedState>,
        work: impl FnOnce(&Store, &AppliedState) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let applied = applied.clone();
        let run = move |store: &Store| match applied.has_stopped_checkpoints() {
            true => Err(io::Error::other("the replica has left this node")),
            false => work(store, &applied),
        };
        self.run(run).await
    }

    /// The partitions that have files.
    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        self.store.partitions()
    }

    /// Removes the files of a partition that has left this node. Its log must be reset first, because it may need its base.
    pub(crate) async fn forget(&self, partition: PartitionId) -> io::Result<()> {
        self.run(move |store| {
            store.forget(partition);
            Ok(())
        })
        .await
    }

    /// Completes all queued jobs and stops the writer.
    pub(crate) async fn close(&self) {
        let (done, answer) = oneshot::channel();
        if self.jobs.send(Job::Close { done }).await.is_ok() {
            let _ = answer.await;
        }
    }
}

/// Checks that the log has the last entry of the checkpoint, with the same log hash. `Ok(Err(_))` tells why not.
fn check_log(log: &PartitionLog, snapshot: &pb::PartitionSnapshot) -> io::Result<Result<(), FileError>> {
    let last = snapshot.last.as_ref().map(log_id_from_wire).unwrap_or_default();
    let found = log.log_id(last.index);
    if found != Some(last) {
        let purged = log.purged();
        let end = log.last();
        return Ok(file::damaged(format!(
            "it ends with entry {last}, but the log has {found:?} at this index (whole log: ({purged:?}, {end:?}])"
        )));
    }

    let hash = log.log_hash_at(last.index)?;
    Ok(match hash {
        Some(hash) if hash[..] == snapshot.log_hash[..] => Ok(()),
        _ => file::damaged(format!("the log hash after entry {last} is {hash:x?}, not {:x?}", snapshot.log_hash)),
    })
}

#[cfg(test)]
mod tests;
