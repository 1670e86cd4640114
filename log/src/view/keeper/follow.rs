//! Updating a view: new entries of each partition are processed in small steps.
//!
//! The *keeper* is the task that owns the view's store. With each change it stores the view's *position*: how far it has processed the
//! partition. It publishes its progress on the *board*, which has a *slot* per partition, for status requests and reads. A *view of
//! states* indexes the state of services instead of the log.
use super::{FollowedPartition, Keeper, Next, POLL_INTERVAL, Phase, READ_POLL_INTERVAL, Stage};
use crate::{
    id::PartitionId,
    limits::IDLE_PER_ROUND,
    view::{
        IndexedState, RebuildReason, View, ViewReader,
        change::{Change, PendingChanges},
        position::{POSITIONS, Position, partition_key},
        position_check::{PositionCheck, check_position, read_facts},
        source::{Progress, ViewError, ViewSource},
    },
    wal::Space,
    world::{Direction, Instant, StoreChange, StoreError},
};
use std::{io, ops::Bound, time::Duration};

/// Bytes of entries processed in one step, and bytes of changes applied in one batch.
const STEP_BYTES: u64 = 1 << 20;
/// Keys deleted in one step.
pub(super) const STEP_KEYS: usize = 1024;
/// How often applied changes are flushed to the operating system. Changes lost in a kill are read from the log again.
const FLUSH_INTERVAL: Duration = Duration::from_secs(5);
/// How often a view of states checks for new entries while no read waits. All changes of a key in this time are indexed as one.
const STATES_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a view may be ahead of the applied entries. After a restart it is ahead until a leader reports what is
/// committed.
const EARLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause after the log of a partition could not be read.
const READ_RETRY: Duration = Duration::from_secs(5);
/// How long a store must have worked until earlier failures are forgotten.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// The view does not match a log, so its store must be discarded.
pub(super) struct RebuildNeeded {
    reason: RebuildReason,
    why: String,
}

/// A partition with which the view cannot continue.
struct StuckPartition {
    id: PartitionId,
    why: String,
    /// When to try again. `None`: after the next start.
    until: Option<Instant>,
}

impl FollowedPartition {
    /// Whether the position of the view must be compared with the log of this partition.
    fn needs_check(&self) -> bool {
        match &self.stage {
            Stage::Unknown | Stage::Early { .. } => true,
            Stage::Stuck { until, .. } => until.is_some_and(|until| until <= Instant::now()),
            Stage::At(progress) => self.source.is_purged(progress),
        }
    }

    /// Whether the view has everything of this partition, or is stuck.
    fn is_complete(&self) -> bool {
        match &self.stage {
            Stage::At(progress) => progress.built().is_some() && self.source.ready() <= progress.next(),
            Stage::Stuck { .. } => true,
            Stage::Unknown | Stage::Early { .. } => false,
        }
    }
}

impl Keeper {
    pub(super) fn reset_stages(&mut self) {
        self.followed.values_mut().for_each(|followed| followed.stage = Stage::Unknown);
        self.board.lock().slots.values_mut().for_each(|slot| slot.built = 0);
    }

    pub(super) fn follow(&mut self) -> Next {
        let paused = self.wal.disk_space().space != Space::Plenty;
        if self.is_oversized(paused) {
            // The store has not failed, so the next one needs no pause.
            self.backoff = None;
            self.discard(RebuildReason::Oversized, "a new store frees the space of deleted records");
            return Next::More;
        }

        if let Some(gone) = self.deleted.first().copied()
            && let Err(error) = self.remove_partition(gone)
        {
            self.discard_failed(&error);
            return Next::More;
        }

        if let Err(RebuildNeeded { reason, why }) = self.check_partitions() {
            self.discard(reason, &why);
            return Next::More;
        }

        let idle = self.idle_time();
        self.board.lock().paused = paused;
        if paused {
            return if self.deleted.is_empty() { Next::Idle(POLL_INTERVAL) } else { Next::More };
        }

        match self.process_entries() {
            Err(error) => {
                self.discard_failed(&error);
                Next::More
            }
            Ok(true) => Next::More,
            Ok(false) if !self.deleted.is_empty() => Next::More,
            Ok(false) if matches!(self.phase, Phase::Building { .. }) && self.is_complete() => {
                self.publish();
                Next::More
            }
            Ok(false) => {
                self.maintain();
                match self.sweep() {
                    Ok(false) => return Next::Idle(idle),
                    Ok(true) => {}
                    Err(error) => self.discard_failed(&error),
                }
                Next::More
            }
        }
    }

    /// The pause after a step that found nothing to do. A read ends the pause.
    fn idle_time(&self) -> Duration {
        // Each step looks at all partitions.
        let rounds = self.followed.len().div_ceil(IDLE_PER_ROUND).max(1) as u32;
        match self.reads.is_empty() {
            false => READ_POLL_INTERVAL,
            true if self.view.indexes_states() => STATES_POLL_INTERVAL.max(POLL_INTERVAL * rounds),
            true if self.unflushed_since.is_some() => POLL_INTERVAL,
            true => POLL_INTERVAL * rounds,
        }
    }

    /// Finds out for new partitions where the view continues.
    pub(super) fn check_partitions(&mut self) -> Result<(), RebuildNeeded> {
        for (id, followed) in self.followed.iter_mut().filter(|(_, followed)| followed.needs_check()) {
            if self.deleted.contains(id) {
                continue;
            }

            let since = match followed.stage {
                Stage::Early { since } => since,
                _ => Instant::now(),
            };
            let (stage, trouble) = match start_position(&*self.view, &followed.source, self.positions.get(id)) {
                // Not known yet, so it is checked again in the next step.
                Ok(None) => continue,
                Ok(Some((PositionCheck::Matches, progress))) => (Stage::At(progress), None),
                Ok(Some((PositionCheck::Early, _))) if since.elapsed() < EARLY_TIMEOUT => {
                    (Stage::Early { since }, Some("the view is ahead of what is applied on this node".to_owned()))
                }
                Ok(Some((PositionCheck::Early, _))) => {
                    let name = &followed.source.name;
                    let why = format!("the view was ahead of what is applied in {name} for {EARLY_TIMEOUT:?}");
                    return Err(RebuildNeeded { reason: RebuildReason::AheadOfApplied, why });
                }
                // Only this partition begins again, at its base.
                Ok(Some((PositionCheck::Rebuild(RebuildReason::BehindPurge, why), _))) => {
                    self.deleted.insert(*id);
                    (Stage::Unknown, Some(why))
                }
                Ok(Some((PositionCheck::Rebuild(reason, why), _))) => return Err(RebuildNeeded { reason, why }),
                Err(error) => {
                    let until = Some(Instant::now() + READ_RETRY);
                    (Stage::Stuck { until, built: None }, Some(error.to_string()))
                }
            };

            if let Some(slot) = self.board.lock().slots.get_mut(id) {
                slot.trouble = trouble;
                slot.stuck = matches!(stage, Stage::Stuck { .. });
                if let Stage::At(progress) = &stage {
                    slot.built = progress.built().unwrap_or(0);
                }
            }
            followed.stage = stage;
        }
        Ok(())
    }

    /// Processes new entries, one partition after the other, up to the size of one batch. Returns whether that size was
    /// reached, so that there may be more.
    pub(super) fn process_entries(&mut self) -> Result<bool, StoreError> {
        let mut pending = PendingChanges::default();
        let mut moved: Vec<(PartitionId, Progress)> = Vec::new();
        let mut stuck = Vec::new();
        let mut bytes = 0;
        let mut enough = false;

        {
            let Some(store) = self.store() else { return Ok(false) };
            let after = self.followed.range((Bound::Excluded(self.last_processed), Bound::Unbounded));
            let upto = self.followed.range((Bound::Unbounded, Bound::Included(self.last_processed)));
            for (id, FollowedPartition { source, stage, .. }) in after.chain(upto) {
                let Stage::At(from) = stage else { continue };
                let ready = source.ready();
                if ready <= from.next() && from.built().is_some() {
                    continue;
                }

                let mut progress = from.clone();
                let left = STEP_BYTES.saturating_sub(bytes).max(1);
                match source.process(&*self.view, store, &mut pending, &mut progress, left) {
                    Ok(taken) => bytes += taken,
                    Err(ViewError::Store(error)) => return Err(error),
                    Err(ViewError::Log(error)) => {
                        let until = Some(Instant::now() + READ_RETRY);
                        stuck.push(StuckPartition { id: *id, why: error.to_string(), until });
                    }
                    Err(ViewError::View(why)) => stuck.push(StuckPartition { id: *id, why, until: None }),
                }

                // A read ends before its limit, at the first entry that does not fit.
                let has_more = from.next() < progress.next() && progress.next() < ready;
                moved.push((*id, progress));
                enough = has_more || bytes >= STEP_BYTES || pending.bytes() as u64 >= STEP_BYTES;
                if enough {
                    break;
                }
            }
        }

        let Some((last, _)) = moved.last() else { return Ok(false) };
        self.last_processed = *last;
        self.apply(pending, &moved)?;

        for StuckPartition { id, why, until } in stuck {
            tracing::error!(view = self.view.name(), partition = %id, why, "the view cannot continue with a partition");
            self.mark_stuck(id, why, until);
        }
        Ok(enough)
    }

    pub(super) fn mark_stuck(&mut self, id: PartitionId, why: String, until: Option<Instant>) {
        if let Some(followed) = self.followed.get_mut(&id) {
            let built = if let Stage::At(progress) = &followed.stage { progress.built() } else { None };
            followed.stage = Stage::Stuck { until, built };
        }
        if let Some(slot) = self.board.lock().slots.get_mut(&id) {
            slot.trouble = Some(why);
            slot.stuck = true;
        }
    }

    /// Writes changes and the positions that they reach in one atomic batch, so that they always match (R42).
    pub(super) fn apply(
        &mut self,
        pending: PendingChanges,
        moved: &[(PartitionId, Progress)],
    ) -> Result<(), StoreError> {
        let positions: Vec<_> = moved.iter().filter_map(|(id, progress)| Some((*id, progress.position()?))).collect();
        let mut changes = pending.into_changes();
        changes.extend(positions.iter().map(|(id, position)| position.change(*id)));
        match &mut self.phase {
            Phase::Building { store } | Phase::Following { store, .. } => store.apply(changes)?,
            _ => return Ok(()),
        }

        self.unflushed_since.get_or_insert_with(Instant::now);
        self.positions.extend(positions);

        let mut board = self.board.lock();
        for (id, progress) in moved {
            if let Some(followed) = self.followed.get_mut(id) {
                followed.stage = Stage::At(progress.clone());
            }
            if let Some(slot) = board.slots.get_mut(id) {
                slot.built = progress.built().unwrap_or(0);
            }
        }
        Ok(())
    }

    /// Whether the view has everything of all partitions, except those that are stuck.
    pub(super) fn is_complete(&self) -> bool {
        self.followed.values().all(FollowedPartition::is_complete)
    }

    /// Deletes a part of the data of a partition, and at the end its position.
    pub(super) fn remove_partition(&mut self, partition: PartitionId) -> Result<(), StoreError> {
        let (Some(position), Some(store)) = (self.positions.get(&partition).cloned(), self.store()) else {
            self.deleted.remove(&partition);
            return Ok(());
        };

        let before = PendingChanges::default();
        let mut change = Change::new(store, &before, partition, self.view.trees());
        let reader = ViewReader::new(store, partition);
        let everything = (Bound::Unbounded, Bound::Unbounded);
        for tree in self.view.trees() {
            for (key, _) in reader.range(tree, everything, Direction::Ascending, STEP_KEYS)? {
                change.delete(tree, &key)?;
            }
        }

        let changes = change.finish();
        let sum = position.sum.wrapping_add(changes.sum);
        let mut pending = PendingChanges::default();
        changes.add_to(&mut pending);
        if !pending.is_empty() {
            // The zero hash matches no log. So the half-deleted data is not used if the partition returns before the rest is deleted.
            let progress = Progress { sum, hash: [0; 16], ..position.into() };
            self.apply(pending, &[(partition, progress)])?;
            self.followed.entry(partition).and_modify(|followed| followed.stage = Stage::Unknown);
            return Ok(());
        }

        let gone = StoreChange { tree: POSITIONS, key: partition_key(partition, &[]), value: None };
        if let Phase::Building { store } | Phase::Following { store, .. } = &mut self.phase {
            store.apply(vec![gone])?;
        }
        self.positions.remove(&partition);
        self.deleted.remove(&partition);
        tracing::debug!(view = self.view.name(), %partition, "removed the data of a deleted partition");
        Ok(())
    }

    /// Does maintenance while there is nothing to process: flushes, and forgets old failures.
    pub(super) fn maintain(&mut self) {
        if let Phase::Following { since, .. } = &self.phase
            && since.elapsed() >= STABLE_AFTER
        {
            self.backoff = None;
        }

        if self.unflushed_since.is_none_or(|since| since.elapsed() < FLUSH_INTERVAL) {
            return;
        }

        self.unflushed_since = None;
        let flushed = match &mut self.phase {
            Phase::Building { store } | Phase::Following { store, .. } => store.flush(),
            _ => Ok(()),
        };
        if let Err(error) = flushed {
            self.discard_failed(&error);
        }
    }
}

/// Checks where a view continues with a partition, and whether it can. `None`: not known yet.
fn start_position(
    view: &dyn View,
    source: &ViewSource,
    position: Option<&Position>,
) -> io::Result<Option<(PositionCheck, Progress)>> {
    let version = source.state_of(view).map(IndexedState::version);
    let Some(position) = position else {
        let start = match version {
            Some(version) => source.start_of_state(version)?,
            None => source.start()?,
        };
        return Ok(start.map(|start| (PositionCheck::Matches, start)));
    };

    let check = match version {
        Some(version) if version != position.state_progress.version => {
            let why = format!("the index keys of {} were written by another build", source.name);
            PositionCheck::Rebuild(RebuildReason::Version, why)
        }
        _ => check_position(source.id, position, &read_facts(&source.log, position, source.applied.next_index())?),
    };
    Ok(Some((check, position.clone().into())))
}
