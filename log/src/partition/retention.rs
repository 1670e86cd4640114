//! Shortens the log of a partition. `cluster::cleaner` calls this regularly.
//!
//! ```text
//!   purged entries │ base │ trimmed records │ start ... records ... end
//! ```
//!
//! The leader *trims*: it appends an entry that moves the start, and every replica refuses reads below it. Then each replica *purges* by
//! itself: it makes one of its checkpoints the *base*, and removes the entries up to it. The WAL deletes segments that have no entries left.
//!
//! **Invariant**: the base and the log after it have all records from the start on. So they are all that a new replica needs.
//! **Invariant** (R37): a checkpoint is read back, with its table, just before it becomes the base.
use super::{Partition, checkpoint::CheckpointSummary};
use crate::{
    batch::CursorChange,
    error::LogError,
    id::{Offset, PartitionId},
    topic::may_delete,
    world::World,
};
use corduroy_proto::Retention;
use std::io;

impl<W: World> Partition<W> {
    /// Size of this replica's applied log in bytes, with the headers of its entries. It includes trimmed records that are not purged yet.
    pub fn log_bytes(&self) -> u64 {
        self.total_bytes().saturating_sub(self.core.host.checkpoints.checkpoints().purged_bytes(self.id()))
    }

    /// The same, including purged entries.
    fn total_bytes(&self) -> u64 {
        let (last, bytes) = self.core.applied.progress();
        last.map_or(0, |last| CheckpointSummary::log_bytes_at(last, bytes))
    }

    /// At the leader: why records are kept although the retention lets them go, such as `receipt/2 has read up to offset 120000`.
    pub fn trim_waits_for(&self) -> Option<String> {
        self.core.trim_waits_for.lock().expect("no panic while it is locked").clone()
    }

    pub(crate) fn set_trim_waits_for(&self, reason: Option<String>) {
        *self.core.trim_waits_for.lock().expect("no panic while it is locked") = reason;
    }

    /// Tells the scheduler of checkpoints the retention of this partition alone.
    pub(crate) fn set_retention(&self, retention: Retention) {
        self.core.host.checkpoints.set_retention(self.id(), retention);
    }

    /// The highest offset below which the retention allows deleting records. `None` unless it is above the start.
    ///
    /// It is the end of a checkpoint, because these tell the time and the size of the log at an offset.
    pub(crate) async fn expired_offset(&self, retention: Retention) -> io::Result<Option<Offset>> {
        let core = &self.core;
        let checkpoints = core.host.checkpoints.checkpoints().summaries(core.id).await?;
        let size = self.total_bytes();
        let now = core.host.vitals.wall_clock();
        let is_expired =
            |at: &&CheckpointSummary| may_delete(retention, at.time, size.saturating_sub(at.log_bytes), now);
        Ok(checkpoints.iter().rfind(is_expired).map(|at| at.end).filter(|end| *end > core.applied.start()))
    }

    /// Size of the log from its start on, or more if the start is between two checkpoints.
    pub(crate) async fn kept_bytes(&self) -> io::Result<u64> {
        let checkpoints = self.core.host.checkpoints.checkpoints().summaries(self.id()).await?;
        let at_start = checkpoints.iter().rfind(|at| at.end <= self.core.applied.start());
        Ok(at_start.map_or(self.log_bytes(), |at| self.total_bytes().saturating_sub(at.log_bytes)))
    }

    /// At the leader: moves the start to `offset`, unless it is there already.
    ///
    /// # Errors
    /// As [`Partition::append`], but a disk that is nearly full is no error.
    pub(crate) async fn trim(&self, offset: Offset) -> Result<(), LogError> {
        if offset <= self.core.applied.start() {
            return Ok(());
        }
        self.core.propose_change(CursorChange::Trim { offset })?.await.map(drop)
    }

    /// The next offset that this partition's service reads of a source. `None`: it does not listen to the topic.
    ///
    /// # Errors
    /// The service does not run on this node.
    pub(crate) fn listener_offset(&self, topic: &str, source: PartitionId) -> Result<Option<Offset>, String> {
        let listens = self.core.applied.listens_to(topic).ok_or("this node does not run the service")?;
        Ok(listens.then(|| self.source_offset(source)))
    }

    /// Purges entries that nobody can read, if some of them keep a sealed segment from being deleted.
    pub(crate) async fn purge(&self) -> io::Result<()> {
        let core = &self.core;
        let log = core.log.wal();
        let checkpoints = core.host.checkpoints.checkpoints();
        self.expire_backup_lease();
        let after_base = core.applied.base().map(|base| base.index);
        // A leader postpones a purge while a follower is being sent these entries. With ever later bases it might never be done.
        let is_postponed =
            after_base != log.purged_durably().map(|purged| purged.index + 1) && self.leader_term().is_some();
        if is_postponed || checkpoints.is_base_held(core.id) || core.applied.has_stopped_checkpoints() {
            return Ok(());
        }
        checkpoints.remove_before_base(log).await?;
        if !log.is_sealed_up_to(u64::MAX) {
            return Ok(());
        }
        let start = core.applied.start();
        let frees_segment = |at: &CheckpointSummary| {
            Some(at.last.index) >= after_base && at.end <= start && log.is_sealed_up_to(at.last.index)
        };
        let candidates = checkpoints.summaries(core.id).await?.into_iter().filter(frees_segment);
        let Some(base) = candidates.take_while(|at| !core.applied.needs_entries_up_to(at.last.index)).last() else {
            return Ok(());
        };
        checkpoints.prepare_base(log, base.last.index).await?;
        core.applied.set_base(base.position());
        // The base is openraft's snapshot. When it learns of a new one, it purges the log up to there.
        core.raft.trigger().snapshot().await.map_err(io::Error::other)
    }
}
