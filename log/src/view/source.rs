//! Reads the log and the state of a partition for a view.
//!
//! A new view begins with a *walk* over what the log may no longer have. A view of the log walks over the *archive*: the entries that are
//! kept up to the *base*, the checkpoint after which a purged log begins. A view of states walks over the current state of the partition's
//! state machine (the *machine*). Then both follow the log.
use super::{
    IndexedState, View, ViewInput,
    change::{BatchChanges, Change, PendingChanges},
    position::{Position, StateProgress},
    states,
};
use crate::{
    batch::Batch,
    id::{LogId, Offset, PartitionId},
    partition::{AppliedState, checkpoint::ArchivedEntry},
    wal::{EntryKind, LogHash, PartitionLog, WalEntry, log_hash},
    world::{StoreError, ViewStore, panic_message},
};
use std::{
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

/// Steps of the walk over a state per call of [`ViewSource::process`].
const WALK_STEPS: usize = 4;

/// A partition, as views see it.
#[derive(Clone)]
pub(crate) struct ViewSource {
    pub id: PartitionId,
    /// `topic/partition`.
    pub name: String,
    pub topic: String,
    pub key_index: bool,
    pub applied: Arc<AppliedState>,
    pub log: PartitionLog,
    /// The indexed state that a machine derives from the log, if any.
    pub state: Option<Arc<dyn IndexedState>>,
}

/// How far a view has processed a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub last: Option<LogId>,
    pub end: Offset,
    pub hash: LogHash,
    pub sum: u128,
    pub state_progress: StateProgress,
}

impl From<Position> for Progress {
    fn from(Position { id, end, hash, sum, state_progress }: Position) -> Self {
        Progress { last: Some(id), end, hash, sum, state_progress }
    }
}

impl Progress {
    /// The position to store; `None` if nothing was processed.
    pub(super) fn position(&self) -> Option<Position> {
        let Progress { last, end, hash, sum, .. } = *self;
        last.map(|id| Position { id, end, hash, sum, state_progress: self.state_progress.clone() })
    }

    /// The offset below which the view has everything; `None` during the initial walk over a state or an archive.
    pub(super) fn built(&self) -> Option<Offset> {
        self.state_progress.walk.is_none().then_some(self.end)
    }

    /// Index of the next entry.
    pub(super) fn next(&self) -> u64 {
        self.last.map_or(0, |id| id.index + 1)
    }
}

/// What one entry adds to the [`Progress`] of a view.
#[derive(Default)]
struct EntryEffect {
    /// Number of records that the entry adds to the partition.
    added: u64,
    /// How much the sum of the partition's hashes changes.
    sum: u128,
}

/// Why a view cannot continue with a partition.
pub(super) enum ViewError {
    /// The view's store failed and must be rebuilt.
    Store(StoreError),
    /// The log cannot be read.
    Log(io::Error),
    /// The view's own code panicked.
    View(String),
}

impl From<StoreError> for ViewError {
    fn from(error: StoreError) -> Self {
        ViewError::Store(error)
    }
}

impl From<io::Error> for ViewError {
    fn from(error: io::Error) -> Self {
        ViewError::Log(error)
    }
}

impl ViewSource {
    /// Where a new view of the log starts: after the base, with a walk over its archive. `None`: not possible yet, because the base is
    /// just changing.
    pub(super) fn start(&self) -> io::Result<Option<Progress>> {
        let Some(base) = self.applied.base_with_archive() else { return Ok(Some(Progress::default())) };
        let index = base.summary.last.index;
        // After a power cut, the walk must find the archive again.
        if base.archive.is_some() && self.log.purged_durably() != Some(base.summary.last) {
            return Ok(None);
        }

        let found = self.log.log_id(index).zip(self.log.log_hash_at(index)?).filter(|_| self.ready() > index);
        let walk = base.archive.map(|_| Vec::new());
        let state_progress = StateProgress { walk, ..StateProgress::default() };
        Ok(found.map(|(last, hash)| Progress { last: Some(last), end: base.summary.end, hash, sum: 0, state_progress }))
    }

    /// Where a new view of the state starts: at the last applied entry, with a walk over the state. `None`: not
    /// possible yet, because that entry is not on this node's disk.
    pub(super) fn start_of_state(&self, version: u32) -> io::Result<Option<Progress>> {
        let applied = self.applied.position();
        let Some(last) = applied.last else {
            // There is no state yet, so the log is complete.
            let state_progress = StateProgress { version, ..StateProgress::default() };
            return Ok(self.log.purged().is_none().then(|| Progress { state_progress, ..Progress::default() }));
        };
        if self.ready() <= last.index {
            return Ok(None);
        }

        let unknown = || io::Error::new(io::ErrorKind::NotFound, format!("no log hash is known after entry {last}"));
        let hash = self.log.log_hash_at(last.index)?.ok_or_else(unknown)?;
        let state_progress = StateProgress { version, visible_end: 0, walk: Some(Vec::new()) };
        Ok(Some(Progress { last: Some(last), end: applied.end, hash, sum: 0, state_progress }))
    }

    /// Whether the next entry of a view was purged.
    pub(super) fn is_purged(&self, progress: &Progress) -> bool {
        self.log.purged().is_some_and(|purged| purged.index >= progress.next())
    }

    /// The indexed state, if the view is one of states.
    pub(super) fn state_of(&self, view: &dyn View) -> Option<&dyn IndexedState> {
        self.state.as_deref().filter(|_| view.indexes_states())
    }

    /// One past the last entry that views may process: it is applied, and on this node's disk. A view ahead of the disk
    /// would not match the log after a power cut.
    pub(super) fn ready(&self) -> u64 {
        let durable = self.log.last_durable().map_or(0, |id| id.index + 1);
        self.applied.machine_next_index().min(durable)
    }

    /// Processes entries of about `max_bytes` and returns their size. `progress` always matches the changes in
    /// `pending`, also after an error.
    pub(super) fn process(
        &self,
        view: &dyn View,
        store: &dyn ViewStore,
        pending: &mut PendingChanges,
        progress: &mut Progress,
        max_bytes: u64,
    ) -> Result<u64, ViewError> {
        let Some(state) = self.state_of(view) else {
            if progress.built().is_none() {
                // Returning `max_bytes` tells the caller that there is more to do.
                return self.walk_archive(view, store, pending, progress, max_bytes).map(|()| max_bytes);
            }
            return self.process_entries(view, store, pending, progress, max_bytes);
        };

        if !self.walk(view, state, store, pending, progress)? {
            // There may be more of the state to walk over.
            return Ok(max_bytes);
        }

        let mut reached = progress.clone();
        let processed = self.process_entries(view, store, pending, &mut reached, max_bytes);

        let keys = std::mem::take(&mut pending.unindexed);
        let at = format_args!("at entries {}..{}", progress.next(), reached.next());
        let ((), changes) =
            self.collect_changes(view, store, pending, at, |change| states::index(state, keys, change))?;
        *progress = Progress { sum: reached.sum.wrapping_add(changes.sum), ..reached };
        changes.add_to(pending);
        self.update_visible_end(progress);
        processed
    }

    fn process_entries(
        &self,
        view: &dyn View,
        store: &dyn ViewStore,
        pending: &mut PendingChanges,
        progress: &mut Progress,
        max_bytes: u64,
    ) -> Result<u64, ViewError> {
        let next = progress.next();
        let entries = self.log.entries(next..self.ready(), max_bytes)?;
        let rejected = self.applied.rejected(next..next + entries.len() as u64);
        if self.is_purged(progress) {
            // The entries, or what is known of the rejected ones, may be incomplete. The next step notices the purge.
            return Ok(0);
        }

        let mut bytes = 0;
        for (index, entry) in (next..).zip(entries) {
            if entry.id.index != index {
                break;
            }

            bytes += entry.payload.len() as u64;
            let is_rejected = rejected.binary_search(&index).is_ok();
            let effect = self.process_entry(view, store, pending, progress, &entry, is_rejected)?;

            progress.last = Some(entry.id);
            progress.hash = log_hash(&progress.hash, index, entry.id.term, entry.crc);
            progress.end += effect.added;
            progress.sum = progress.sum.wrapping_add(effect.sum);
        }
        Ok(bytes)
    }

    /// Processes the next entries of the archive. The position of the walk is the Raft index of the last one.
    fn walk_archive(
        &self,
        view: &dyn View,
        store: &dyn ViewStore,
        pending: &mut PendingChanges,
        progress: &mut Progress,
        max_bytes: u64,
    ) -> Result<(), ViewError> {
        let last = progress.state_progress.walk.as_deref().and_then(<[u8]>::first_chunk);
        let indexes = last.map_or(0, |last| u64::from_be_bytes(*last) + 1)..progress.next();
        let archive = self.applied.base_with_archive().and_then(|base| base.archive);
        let entries = archive.map(|archive| archive.read(indexes, max_bytes)).transpose()?.unwrap_or_default();

        if entries.is_empty() {
            progress.state_progress.walk = None;
        }
        for entry in entries {
            let sum = self.process_batch(view, store, pending, &entry, entry.batch.records().into())?;
            progress.sum = progress.sum.wrapping_add(sum);
            progress.state_progress.walk = Some(entry.id.index.to_be_bytes().into());
        }
        Ok(())
    }

    /// Walks over the next part of the state. Returns whether the walk is complete.
    fn walk(
        &self,
        view: &dyn View,
        state: &dyn IndexedState,
        store: &dyn ViewStore,
        pending: &mut PendingChanges,
        progress: &mut Progress,
    ) -> Result<bool, ViewError> {
        for _ in 0..WALK_STEPS {
            let Some(after) = progress.state_progress.walk.clone() else { return Ok(true) };
            let walk = |change: &mut Change<'_>| states::walk(state, &after, change);
            let (rest, changes) =
                self.collect_changes(view, store, pending, format_args!("while walking over the state"), walk)?;

            progress.sum = progress.sum.wrapping_add(changes.sum);
            changes.add_to(pending);
            progress.state_progress.walk = rest;
            self.update_visible_end(progress);
        }
        Ok(progress.state_progress.walk.is_none())
    }

    /// Records that the view may show the effects of all entries applied so far, because it reads the current state, which may be ahead of
    /// its position.
    fn update_visible_end(&self, progress: &mut Progress) {
        progress.state_progress.visible_end = self.applied.position().next_index();
    }

    /// Processes one entry.
    fn process_entry(
        &self,
        view: &dyn View,
        store: &dyn ViewStore,
        pending: &mut PendingChanges,
        progress: &Progress,
        entry: &WalEntry,
        is_rejected: bool,
    ) -> Result<EntryEffect, ViewError> {
        if entry.kind != EntryKind::Batch {
            return Ok(EntryEffect::default());
        }

        let batch = Batch::from_verified(entry.payload.clone(), entry.crc);
        let batch = batch
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("entry {}: {error}", entry.id)))?;

        let added = if is_rejected { 0 } else { batch.added(progress.end) };
        let entry = ArchivedEntry { id: entry.id, base: progress.end, batch };
        let sum = self.process_batch(view, store, pending, &entry, added)?;
        Ok(EntryEffect { added, sum })
    }

    /// Processes a batch that adds this many records. Returns the change of the hash sum.
    fn process_batch(
        &self,
        view: &dyn View,
        store: &dyn ViewStore,
        pending: &mut PendingChanges,
        entry: &ArchivedEntry,
        added: u64,
    ) -> Result<u128, ViewError> {
        let input = ViewInput {
            partition: self.id,
            topic: &self.topic,
            // The keys of trimmed records would only be deleted again, and the store would keep their space.
            key_index: self.key_index && entry.base + added > self.applied.trimmed(),
            index: entry.id.index,
            base: entry.base,
            added,
            batch: &entry.batch,
            state: self.state.as_deref(),
        };

        let at = format_args!("at entry {}", entry.id);
        let ((), changes) = self.collect_changes(view, store, pending, at, |change| view.apply(&input, change))?;
        let sum = changes.sum;
        changes.add_to(pending);
        Ok(sum)
    }

    /// Runs the view's code on a new [`Change`], and catches its panics.
    fn collect_changes<T>(
        &self,
        view: &dyn View,
        store: &dyn ViewStore,
        before: &PendingChanges,
        at: fmt::Arguments<'_>,
        run: impl FnOnce(&mut Change<'_>) -> Result<T, StoreError>,
    ) -> Result<(T, BatchChanges), ViewError> {
        let mut change = Change::new(store, before, self.id, view.trees());
        let result = catch_unwind(AssertUnwindSafe(|| run(&mut change)));
        let value = result.map_err(|payload| {
            ViewError::View(format!("the view panicked {at}: {}", panic_message(payload.as_ref())))
        })??;
        Ok((value, change.finish()))
    }
}
