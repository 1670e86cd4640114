//! The data directory of a stopped node, and how to skip damage among the *trimmed* entries of a log. These are the entries
//! before the partition's *start*: deleted for readers, but still on disk. The *base* is the checkpoint after which the log
//! begins.
//!
//! ```text
//!   base │ trimmed ✗ trimmed │ start ... kept records ... checkpoint ... end
//! ```
//!
//! The offsets of later entries, and whether they were accepted, depend on the damaged one. A checkpoint after the damage has
//! both. If that checkpoint is before the start, it becomes the base. Otherwise a copy of it is relabelled as a checkpoint at
//! the start. It already has the effects of the entries from there to its real position, so these are reduced to their accepted
//! records (`Overlap`).
use crate::{
    batch::{Batch, BatchError},
    error::OpenError,
    id::{Offset, PartitionId},
    partition::{
        AppliedState, FoldOptions, Owner,
        checkpoint::{CheckpointSummary, OfflineCheckpoints, UnreadableCheckpoint},
        fold::TrimPoint,
    },
    raft::log_id_to_wire,
    wal::{EntryKind, Identity, OfflinePartition, OfflineWal, WalEntry, open_offline},
    world::Disk,
};
use bytes::Bytes;
use corduroy_proto::v1 as pb;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// Approximate bytes of entries to read at once.
pub(crate) const READ_BYTES: u64 = 1 << 20;

/// An open data directory, which stays locked.
pub(crate) struct StoppedNode {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub wal: OfflineWal,
    pub checkpoints: OfflineCheckpoints,
}

/// An intact checkpoint of a log.
pub(crate) struct StoredCheckpoint {
    /// Index of the last entry that it covers.
    pub index: u64,
    pub state: pb::PartitionSnapshot,
}

impl StoppedNode {
    pub(crate) fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, OpenError> {
        let wal = open_offline(disk, dir)?;
        let Identity { cluster, node, incarnation, .. } = *wal.identity();
        let checkpoints = OfflineCheckpoints::new(disk, dir, Owner { cluster, node, incarnation });
        Ok(StoppedNode { disk: disk.clone(), dir: dir.to_owned(), wal, checkpoints })
    }

    pub(crate) fn partition(&self, id: PartitionId) -> Option<OfflinePartition> {
        self.wal.partitions().into_iter().find(|found| found.id == id)
    }

    /// The checkpoint after which a log begins. `None` unless the log was purged.
    pub(crate) fn base(&self, id: PartitionId) -> Result<Option<pb::PartitionSnapshot>, UnreadableCheckpoint> {
        let purged = self.partition(id).and_then(|found| found.purged);
        purged.map(|purged| self.checkpoints.read(id, purged.index)).transpose()
    }

    /// The intact checkpoints whose last entry is in this log, newest first.
    pub(crate) fn checkpoints_of(&self, id: PartitionId) -> impl Iterator<Item = StoredCheckpoint> {
        self.checkpoints.intact(id).filter_map(move |state| {
            let last = CheckpointSummary::of(&state).last;
            (self.wal.log_id(id, last.index) == Some(last)).then_some(StoredCheckpoint { index: last.index, state })
        })
    }

    /// The last entry before the start of a partition. A trim counts even if it is not marked as committed: its
    /// records had expired. `None`: nothing is trimmed, or there is no checkpoint.
    pub(crate) fn last_trimmed(&self, id: PartitionId, options: FoldOptions) -> Option<TrimPoint> {
        let applied = AppliedState::new(options, None);
        applied.install(&self.checkpoints_of(id).next()?.state, None, None).ok()?;
        while let Ok(entries) = self.wal.entries(id, applied.next_index()..u64::MAX, READ_BYTES)
            && !entries.is_empty()
        {
            entries.into_iter().try_for_each(|entry| applied.apply_stored(entry).map(drop)).ok()?;
        }

        applied.last_trim_point(|at| at.end <= applied.start()).filter(|at| at.end > 0)
    }

    /// A base that covers the entry `damaged`, and no entry after `trimmed`. `None`: no checkpoint covers that entry.
    pub(crate) fn base_after(&self, id: PartitionId, damaged: u64, trimmed: TrimPoint) -> Option<LaterBase> {
        let usable = || self.checkpoints_of(id).take_while(|checkpoint| damaged <= trimmed.index.min(checkpoint.index));
        if let Some(StoredCheckpoint { state, .. }) = usable().find(|checkpoint| checkpoint.index <= trimmed.index) {
            return Some(LaterBase { state, overlap: None });
        }

        // All usable checkpoints are after the start, so move the oldest one back to there.
        let StoredCheckpoint { index: last, mut state } = usable().last()?;
        let overlap = Overlap { last, end: trimmed.end, rejected: std::mem::take(&mut state.voids) };
        state.archive = None;
        state.last = Some(log_id_to_wire(self.wal.log_id(id, trimmed.index)?));
        state.membership_id = state.membership_id.filter(|at| at.index <= trimmed.index).or(state.last);

        // The times stay, so that producers expire at the same entries as before.
        let pb::PartitionFold { time, age, bytes, .. } = state.fold?;
        let fold = pb::PartitionFold { time, age, bytes, ..Default::default() };
        state.fold = Some(pb::PartitionFold { start_offset: trimmed.end, end_offset: trimmed.end, ..fold });
        Some(LaterBase { state, overlap: Some(overlap) })
    }
}

/// A later checkpoint that replaces the base of a log and some trimmed entries after it, to skip damage in them.
pub(crate) struct LaterBase {
    pub state: pb::PartitionSnapshot,
    /// `None`: `state` is a checkpoint as it was written. Otherwise it was moved back, and the service state in it is too new
    /// to be used.
    pub overlap: Option<Overlap>,
}

/// The entries after a [`LaterBase`] whose effects on producers, keys and cursors are already in that base.
pub(crate) struct Overlap {
    /// Index of the last of these entries.
    last: u64,
    /// The offset of the next record.
    end: Offset,
    rejected: Vec<u64>,
}

impl Overlap {
    /// Reduces the next entry of the log to its accepted records, if the entry is within the overlap.
    pub(crate) fn rewrite(&mut self, entry: &mut WalEntry) -> Result<(), BatchError> {
        if entry.id.index > self.last || entry.kind != EntryKind::Batch {
            return Ok(());
        }

        let batch = Batch::from_verified(entry.payload.clone(), entry.crc)?;
        if self.rejected.binary_search(&entry.id.index).is_ok() || batch.added(self.end) == 0 {
            entry.kind = EntryKind::Blank;
            entry.payload = Bytes::new();
        } else {
            self.end += u64::from(batch.records());
            entry.payload = batch.only_records().bytes().clone();
        }
        entry.crc = crc32c::crc32c(&entry.payload);
        Ok(())
    }
}
