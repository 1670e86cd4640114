//! Deletes the keys of trimmed records (those that retention has deleted) from a view, in small steps. One such pass is a *sweep*.
//!
//! A store reuses that space, but does not give it back. So a store that has lost many keys is built again.
use super::{FollowedPartition, Keeper, Stage, follow::STEP_KEYS};
use crate::{
    id::{Offset, PartitionId},
    view::{
        ViewReader,
        change::{Change, PendingChanges},
        source::{Progress, ViewSource},
    },
    world::{Direction, Instant, StoreError},
};
use std::{ops::Bound, time::Duration};

/// Bytes that the indexes of a service are assumed to take for each byte of its state.
const INDEX_PER_STATE: u64 = 4;
/// How long a store must stay oversized before it is rebuilt; new keys may reuse the space meanwhile. Without this wait, a busy topic with
/// a short retention would cause a rebuild at each trim, and reads are refused during a rebuild.
const REUSE_TIME: Duration = Duration::from_secs(60);

/// A walk over the keys of one partition.
pub(super) struct Sweep {
    partition: PartitionId,
    /// Keys of records below this offset are deleted.
    start: Offset,
    /// Number of the current tree in [`View::trees_by_offset`](crate::view::View::trees_by_offset).
    tree: usize,
    /// The last key of that tree that was visited.
    after: Option<Vec<u8>>,
}

impl FollowedPartition {
    /// A sweep reads all keys, so it waits until a third of them can go.
    fn needs_sweep(&self) -> bool {
        let start = self.source.applied.start();
        let end = self.source.applied.end();
        matches!(self.stage, Stage::At(_)) && start > self.swept && start - self.swept >= end.saturating_sub(start) / 2
    }
}

impl Keeper {
    /// Whether to rebuild the store to free space. The saving must exceed one WAL segment and, unless the disk is low on space, also the
    /// cost of reading all logs again.
    pub(super) fn is_oversized(&mut self, is_low: bool) -> bool {
        let loses_partition =
            self.deleted.iter().any(|id| self.positions.contains_key(id) && !self.followed.contains_key(id));
        if self.view.trees_by_offset().is_empty() {
            // The space that a partition takes in such a view is not known exactly.
            self.has_lost_partition |= loses_partition;
            if is_low && self.has_lost_partition {
                return true;
            }
        }

        // A stored partition that is neither followed nor deleted means that the node is starting or stopping.
        let is_closed = |id| !self.followed.contains_key(id) && !self.deleted.contains(id);
        if self.positions.keys().any(is_closed) {
            return false;
        }

        let sources = || self.followed.values().map(|followed| &followed.source);
        let bytes: u64 = sources().map(|source| self.estimate_bytes(source)).sum();
        self.peak_bytes = self.peak_bytes.max(bytes);
        let saved = self.peak_bytes - bytes;

        let logs = sources().filter(|_| !self.view.indexes_states());
        let cost = || bytes + logs.map(|source| source.applied.kept_bytes()).sum::<u64>() / 4;
        let has_shrunk = saved > self.wal.segment_bytes() && (is_low || saved > cost());
        self.shrunk_since = has_shrunk.then(|| self.shrunk_since.unwrap_or_else(Instant::now));
        self.shrunk_since.is_some_and(|since| is_low || loses_partition || since.elapsed() >= REUSE_TIME)
    }

    /// Approximate bytes that a partition needs in this view. 0 if that is not known.
    fn estimate_bytes(&self, source: &ViewSource) -> u64 {
        let applied = &source.applied;
        match source.state_of(&*self.view) {
            Some(state) => INDEX_PER_STATE * state.bytes(),
            None if self.view.trees_by_offset().is_empty() => 0,
            None => applied.index_bytes(applied.trimmed().max(applied.log_start().position.offset)),
        }
    }

    /// A new sweep of the first partition that needs one.
    fn next_sweep(&self) -> Option<Sweep> {
        let (&partition, followed) = self.followed.iter().find(|(_, followed)| followed.needs_sweep())?;
        Some(Sweep { partition, start: followed.source.applied.start(), tree: 0, after: None })
    }

    /// Does one step of a sweep. Returns whether there was anything to do.
    pub(super) fn sweep(&mut self) -> Result<bool, StoreError> {
        let trees = self.view.trees_by_offset();
        let Some(sweep) = self.sweep.take().or_else(|| self.next_sweep()) else { return Ok(false) };
        let Sweep { partition, start, .. } = sweep;
        let Some(followed) = self.followed.get_mut(&partition) else { return Ok(true) };
        let (Stage::At(progress), Some(&tree)) = (&followed.stage, trees.get(sweep.tree)) else {
            followed.swept = start;
            return Ok(true);
        };
        let progress = progress.clone();

        let Some(store) = self.store() else { return Ok(false) };
        let from = sweep.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let reader = ViewReader::new(store, partition);
        let mut pairs = reader.range(tree, (from, Bound::Unbounded), Direction::Ascending, STEP_KEYS)?;

        let before = PendingChanges::default();
        let mut change = Change::new(store, &before, partition, self.view.trees());
        for (key, _) in &pairs {
            if key.last_chunk().is_some_and(|offset| u64::from_be_bytes(*offset) < start) {
                change.delete(tree, key)?;
            }
        }

        let changes = change.finish();
        let sum = progress.sum.wrapping_add(changes.sum);
        let mut pending = PendingChanges::default();
        changes.add_to(&mut pending);
        if !pending.is_empty() {
            self.apply(pending, &[(partition, Progress { sum, ..progress })])?;
        }

        self.sweep = Some(match pairs.pop() {
            Some((last, _)) => Sweep { after: Some(last), ..sweep },
            None => Sweep { tree: sweep.tree + 1, after: None, ..sweep },
        });
        Ok(true)
    }
}
