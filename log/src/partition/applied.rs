//! The state of a replica after all applied entries, and the applied offset, below which readers see records.
//!
//! The state has two parts. The *fold* is what every partition computes from its log: offsets, producers, keys and cursors. The optional
//! *machine* is the state machine of a service or of the cluster map. An *image* is a copy of both, for a checkpoint.
//!
//! If the machine of a service cannot apply an entry, the service *stops* on this replica: the machine is dropped, and the fold goes on.
//!
//! A *trim* raises the first readable offset to a *trim point*; a *purge* then removes entries. The *base* is the checkpoint after which a
//! purged log begins, and its *archive* is a file with the earlier entries that are still needed.
use super::{
    LimitUsage, Table,
    checkpoint::{Archive, ArchivedEntry, Base, LogStart, has_whole_history},
    fold::{
        CursorVerdict, Fold, FoldImage, FoldOptions, ImageEnd, LogPosition, Rejection, SnapshotError, TrimPoint,
        Verdict,
    },
    machine::{CommittedEntry, Machine, MachineImage, TableImage},
};
use crate::{
    batch::{Batch, BatchError, CursorChange},
    decoding::{ContentError, ServiceFault},
    deployment::Deployment,
    id::{LogId, Offset, PartitionId, Term},
    producer::{KeyDigest, ProducerId, ProducerStamp},
    raft::ApplyResult,
    topic::may_delete,
    view::IndexedState,
    wal::{EntryKind, LogHash, WalEntry},
    world::yield_now,
};
use bytes::Bytes;
use corduroy_proto::{Cursor, Retention, Timestamp, v1 as pb};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};
use tokio::sync::Notify;

/// A reader that has waited is expected back for this many entries.
const AWAITED_ENTRIES: u64 = 64;

/// Estimated disk space of one record in a key index, in bytes: its position in the view, and its key in the checkpoints.
const INDEX_BYTES: u64 = 256;
/// A checkpoint of at most this many bytes is not worth shrinking.
const SMALL_CHECKPOINT: u64 = 16 << 10;

/// The state of one replica. The Raft state machine updates it; everything else reads it.
///
/// **Invariant**: `end` is published only after everything below it is applied; it never decreases.
/// **Invariant**: fold and machine change under one lock, so a reader of both sees them at the same entry.
pub(crate) struct AppliedState {
    options: FoldOptions,
    state: Mutex<State>,
    /// The first offset that can be read. It never decreases.
    start: AtomicU64,
    /// Applied offset: the first offset that cannot be read yet.
    end: AtomicU64,
    /// Index of the last applied entry plus one.
    next_index: AtomicU64,
    /// The partition has stopped, so no further entry will be applied.
    closed: AtomicBool,
    /// The replica has left this node, so its files must not be written any more.
    checkpoints_stopped: AtomicBool,
    /// The partition belongs to a service, and has no machine: this node does not run the service, or it has stopped.
    lacks_machine: AtomicBool,
    stop: OnceLock<MachineStop>,
    /// A copy of the machine could not apply old entries, although the machine runs.
    cannot_replay: AtomicBool,
    changed: Notify,
    /// While `next_index` is below this, a reader has waited for one of the last entries.
    awaited_until: AtomicU64,
    /// Notified when a term begins, and when the partition or its service stops. Followers wait for that, and should not wake up for
    /// every entry.
    term_began: Notify,
}

/// Where and why a service has stopped.
struct MachineStop {
    /// Raft index of the first entry that the machine has not applied.
    index: u64,
    fault: ServiceFault,
}

struct State {
    fold: Fold,
    machine: Option<Box<dyn Machine>>,
    /// The log up to the base may be purged. Replicas have different bases, so the base is not part of the fold.
    base: Option<Base>,
    /// The machine has reported that it needs no entry below this index. Cached, because asking the machine may take long.
    unneeded_below: u64,
}

/// How far a replica has applied its log. All fields are of the same entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedPosition {
    /// The last applied entry.
    pub last: Option<LogId>,
    /// The applied offset.
    pub end: Offset,
    /// The log hash after the last applied entry.
    pub hash: LogHash,
    /// Total size in bytes of all applied batches.
    pub batch_bytes: u64,
}

impl AppliedPosition {
    fn of(fold: &Fold) -> Self {
        AppliedPosition { last: fold.last, end: fold.end, hash: fold.hash, batch_bytes: fold.bytes }
    }

    /// Raft index after the last applied entry.
    pub(crate) fn next_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }
}

impl AppliedState {
    pub(crate) fn new(options: FoldOptions, machine: Option<Box<dyn Machine>>) -> Self {
        AppliedState {
            options,
            state: Mutex::new(State { fold: Fold::new(options), machine, base: None, unneeded_below: 0 }),
            start: AtomicU64::new(0),
            end: AtomicU64::new(0),
            next_index: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            checkpoints_stopped: AtomicBool::new(false),
            lacks_machine: AtomicBool::new(false),
            stop: OnceLock::new(),
            cannot_replay: AtomicBool::new(false),
            changed: Notify::new(),
            awaited_until: AtomicU64::new(0),
            term_began: Notify::new(),
        }
    }

    /// A new, empty state of the same kind. `None`: its machine cannot create an empty copy of itself, or such a copy has failed.
    pub(crate) fn detached(&self) -> Option<Self> {
        if self.cannot_replay.load(Ordering::Acquire) || self.lacks_machine() {
            return None;
        }

        let machine = match &self.state().machine {
            Some(machine) => Some(machine.detached()?),
            None => None,
        };
        Some(AppliedState::new(self.options, machine))
    }

    /// Notes that a [detached](Self::detached) state could not apply the log. From now on the log is purged only up to checkpoints.
    pub(crate) fn forbid_replays(&self) {
        self.cannot_replay.store(true, Ordering::Release);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while it is locked")
    }

    /// Applies an entry without a batch, with which each term begins. `crc` is the CRC32C of its payload.
    pub(crate) fn apply_empty(&self, id: LogId, crc: u32) -> ApplyResult {
        let applied = self.state().fold.apply_empty(id, crc);
        self.next_index.store(id.index + 1, Ordering::Release);
        self.term_began.notify_waiters();
        applied
    }

    /// Applies a change of the members.
    pub(crate) fn change_membership(&self, id: LogId, encoded: Bytes) -> ApplyResult {
        let applied = self.state().fold.change_membership(id, encoded);
        self.next_index.store(id.index + 1, Ordering::Release);
        applied
    }

    /// Applies a batch, or rejects it if its conditions do not hold.
    pub(crate) fn apply(&self, id: LogId, batch: &Batch) -> ApplyResult {
        let mut state = self.state();
        let applied = state.fold.apply(id, batch);

        let accepted = !matches!(applied.verdict, Verdict::Rejected(_));
        let is_for_machine = accepted && (applied.end > applied.base || batch.command_header().is_some());
        let stopped =
            is_for_machine.then(|| self.apply_to_machine(&mut state, CommittedEntry { id, base: applied.base, batch }));
        if matches!(applied.verdict, Verdict::Cursors(_)) {
            self.start.fetch_max(state.fold.start, Ordering::AcqRel);
        }
        drop(state);
        drop(stopped);

        self.next_index.store(id.index + 1, Ordering::Release);
        self.end.store(applied.end, Ordering::Release);
        applied
    }

    /// Passes an entry to the machine, if there is one. Returns the machine if it has stopped at this entry.
    fn apply_to_machine(&self, state: &mut State, entry: CommittedEntry<'_>) -> Option<Box<dyn Machine>> {
        let fault = state.machine.as_mut()?.apply(entry).err()?;
        self.take_machine(state, fault)
    }

    /// Stops the service. Drop the result after the lock is released: the destructor of a machine may run other code.
    #[must_use]
    fn take_machine(&self, state: &mut State, fault: ServiceFault) -> Option<Box<dyn Machine>> {
        let machine = state.machine.take()?;
        self.set_lacks_machine();
        self.stop.get_or_init(|| MachineStop { index: self.next_index(), fault });
        self.term_began.notify_waiters();
        Some(machine)
    }

    /// Stops the service on this replica, unless it has stopped already.
    pub(crate) fn stop_service(&self, fault: ServiceFault) {
        let machine = self.take_machine(&mut self.state(), fault);
        drop(machine);
    }

    /// Why the service has stopped on this replica, if it has.
    pub(crate) fn service_fault(&self) -> Option<&ServiceFault> {
        self.stop.get().map(|stop| &stop.fault)
    }

    /// Raft index after the last entry that the machine has applied.
    pub(crate) fn machine_next_index(&self) -> u64 {
        // In this order, because the stop is set before the index passes it.
        let next = self.next_index();
        self.stop.get().map_or(next, |stop| stop.index)
    }

    /// Notes that the partition belongs to a service, and has no machine.
    pub(crate) fn set_lacks_machine(&self) {
        self.lacks_machine.store(true, Ordering::Release);
    }

    /// Whether the partition belongs to a service, and has no machine. Then it writes no checkpoints, because they would lack the state
    /// of the service. It still stores the snapshots of its leader, which have that state.
    pub(crate) fn lacks_machine(&self) -> bool {
        self.lacks_machine.load(Ordering::Acquire)
    }

    /// See [`Machine::is_memory_full`].
    pub(crate) fn is_memory_full(&self) -> bool {
        self.state().machine.as_ref().is_some_and(|machine| machine.is_memory_full())
    }

    /// See [`Machine::limit_memory`].
    pub(crate) fn limit_memory(&self) {
        self.state().machine.iter_mut().for_each(|machine| machine.limit_memory());
    }

    /// Applies an entry as the WAL has it.
    pub(crate) fn apply_stored(
        &self,
        WalEntry { id, kind, payload, crc }: WalEntry,
    ) -> Result<ApplyResult, BatchError> {
        Ok(match kind {
            EntryKind::Blank => self.apply_empty(id, crc),
            EntryKind::Membership => self.change_membership(id, payload),
            EntryKind::Batch => self.apply(id, &Batch::from_verified(payload, crc)?),
        })
    }

    /// Marks the partition as stopped and wakes all waiting tasks.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.changed.notify_waiters();
        self.term_began.notify_waiters();
    }

    /// Whether the partition has stopped.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Forbids writing or receiving further checkpoints.
    pub(crate) fn stop_checkpoints(&self) {
        self.checkpoints_stopped.store(true, Ordering::Release);
    }

    /// Whether [`AppliedState::stop_checkpoints`] was called.
    pub(crate) fn has_stopped_checkpoints(&self) -> bool {
        self.checkpoints_stopped.load(Ordering::Acquire)
    }

    /// Wakes all tasks that wait for entries to be applied.
    pub(crate) fn publish(&self) {
        self.changed.notify_waiters();
    }

    /// The first offset that can be read. While a snapshot is being installed, it is above the applied offset.
    pub(crate) fn start(&self) -> Offset {
        self.start.load(Ordering::Acquire)
    }

    /// The start according to the applied trims, which is equal on all replicas.
    pub(crate) fn trimmed(&self) -> Offset {
        self.state().fold.start
    }

    /// Moves the start of this replica alone, ahead of a trim.
    pub(crate) fn raise_start(&self, offset: Offset) {
        self.start.fetch_max(offset, Ordering::AcqRel);
    }

    /// The last trim point that meets a condition. All earlier ones must meet it, too.
    pub(crate) fn last_trim_point(&self, condition: impl Fn(&TrimPoint) -> bool) -> Option<TrimPoint> {
        let state = self.state();
        let points = state.fold.trim_points.all();
        points[..points.partition_point(condition)].last().copied()
    }

    /// Total size in bytes of all accepted records, including trimmed ones.
    pub(crate) fn record_bytes(&self) -> u64 {
        self.state().fold.record_bytes
    }

    /// Approximate size of the key index for the records from this offset on. 0 without one.
    pub(crate) fn index_bytes(&self, from: Offset) -> u64 {
        if self.has_key_index() { self.end().saturating_sub(from).saturating_mul(INDEX_BYTES) } else { 0 }
    }

    /// Whether a checkpoint of this size has far more keys than the records that are kept, as after a large trim.
    pub(crate) fn has_excess_keys(&self, bytes: u64) -> bool {
        self.has_key_index() && bytes > SMALL_CHECKPOINT + (self.kept_bytes() + self.index_bytes(self.start())) / 8
    }

    /// Shrinks the key index of this older state, which is about to become the base of the running state `current`: drops the keys that
    /// trims have since removed from `current`, if they are many. `conditions` returns the keys on which the batches in a range of entries
    /// have a condition. Those keys stay, so that a replay from the base accepts and rejects the same batches.
    pub(crate) fn drop_forgotten_keys(
        &self,
        current: &AppliedState,
        conditions: impl FnOnce(Range<u64>) -> io::Result<BTreeSet<KeyDigest>>,
    ) -> io::Result<()> {
        let bytes = self.state().fold.keys.as_ref().map_or(0, |keys| keys.bytes());
        if !current.has_excess_keys(bytes) {
            return Ok(());
        }

        let (known, end) = {
            let fold = &current.state().fold;
            (fold.keys.clone().unwrap_or_default(), fold.last.map_or(0, |last| last.index + 1))
        };
        let named = conditions(self.next_index()..end)?;

        if let Some(keys) = &mut self.state().fold.keys {
            keys.retain(|key| known.last(key).is_some() || named.contains(key));
        }
        Ok(())
    }

    /// Approximate size of the log from its start on.
    pub(crate) fn kept_bytes(&self) -> u64 {
        let bytes_below = |offset| self.last_trim_point(|at| at.end <= offset).map_or(0, |at| at.log_bytes);
        bytes_below(Offset::MAX).saturating_sub(bytes_below(self.start()))
    }

    /// The last trim point up to which neither readers nor the machine need an entry.
    pub(crate) fn last_unneeded_point(&self) -> Option<TrimPoint> {
        let State { fold, machine, unneeded_below, .. } = &mut *self.state();
        let points = fold.trim_points.all();
        let is_unneeded =
            |at: &TrimPoint| at.end <= self.start() && !is_needed(machine.as_deref(), unneeded_below, at.index);
        points[..points.partition_point(is_unneeded)].last().copied()
    }

    /// Frees the memory of the keys that trims have forgotten. Yields after each shard, so that entries can be applied meanwhile.
    pub(crate) async fn sweep_keys(&self) {
        let shards = self.state().fold.keys.as_mut().map(|keys| keys.take_unswept());
        for shard in shards.unwrap_or_default() {
            self.state().fold.keys.iter_mut().for_each(|keys| keys.sweep(shard));
            yield_now().await;
        }
    }

    /// The applied offset.
    pub(crate) fn end(&self) -> Offset {
        self.end.load(Ordering::Acquire)
    }

    /// Log time of the last applied batch.
    pub(crate) fn time(&self) -> Timestamp {
        self.state().fold.time
    }

    /// The last applied entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.state().fold.last
    }

    /// How far the log is applied.
    pub(crate) fn position(&self) -> AppliedPosition {
        AppliedPosition::of(&self.state().fold)
    }

    /// How far the log is applied, and the encoded membership there. That is empty if there is none yet.
    pub(crate) fn position_and_membership(&self) -> (AppliedPosition, Bytes) {
        let fold = &self.state().fold;
        (AppliedPosition::of(fold), fold.membership.as_ref().map(|(_, encoded)| encoded.clone()).unwrap_or_default())
    }

    /// The machine's state as input for its index, if it has one.
    pub(crate) fn indexed_state(&self) -> Option<Arc<dyn IndexedState>> {
        self.state().machine.as_ref()?.indexed_state()
    }

    /// Term of the last applied entry.
    pub(crate) fn term(&self) -> Term {
        self.last().map_or(0, |id| id.term)
    }

    /// The last membership, encoded, and the entry it came from.
    pub(crate) fn membership(&self) -> Option<(LogId, Bytes)> {
        self.state().fold.membership.clone()
    }

    /// Whether these records are the next ones of their producer, at log time `now`.
    pub(crate) fn check_producer(&self, stamp: &ProducerStamp, records: u64, now: Timestamp) -> Result<(), Rejection> {
        let state = self.state();
        state.fold.producers.check(stamp, records, state.fold.age_at(now))
    }

    /// The sequence number of a producer's next record. `None`: it has no session at log time `now`.
    pub(crate) fn next_sequence(&self, producer: &ProducerId, now: Timestamp) -> Option<u64> {
        let state = self.state();
        state.fold.producers.live_session(producer, state.fold.age_at(now)).map(|session| session.next)
    }

    /// What the partition keeps track of besides offsets.
    pub(crate) fn options(&self) -> FoldOptions {
        self.options
    }

    /// Number of the next command batch of a term.
    pub(crate) fn next_command_batch(&self, term: Term) -> u64 {
        self.state().fold.command_fence.next(term)
    }

    /// Next offset to read from a source.
    pub(crate) fn source_offset(&self, partition: PartitionId) -> Offset {
        self.state().fold.command_fence.source_offset(partition)
    }

    /// Next offset to read, for every source that has been read.
    pub(crate) fn source_offsets(&self) -> Vec<(PartitionId, Offset)> {
        self.state().fold.command_fence.source_offsets().collect()
    }

    /// The offset of the last record with a key. `None` if there is none, or if the topic has no key index.
    pub(crate) fn last_of_key(&self, key: &KeyDigest) -> Option<Offset> {
        self.state().fold.keys.as_ref()?.last(key)
    }

    /// Number of keys in the key index.
    pub(crate) fn keys(&self) -> usize {
        self.state().fold.keys.as_ref().map_or(0, |keys| keys.len())
    }

    /// How full the tables of the fold are, at log time `now`.
    pub(crate) fn limit_usage(&self, now: Timestamp) -> Vec<LimitUsage> {
        self.state().fold.limit_usage(now)
    }

    /// The cursor with this name.
    pub(crate) fn cursor(&self, name: &str) -> Option<Cursor> {
        self.state().fold.cursor(name)
    }

    /// See [`Fold::verdict_without_effect`].
    pub(crate) fn verdict_without_effect(&self, change: &CursorChange) -> Option<CursorVerdict> {
        self.state().fold.verdict_without_effect(change)
    }

    /// The offsets of the cursors whose names begin with a prefix.
    pub(crate) fn cursor_offsets(&self, prefix: &str) -> BTreeMap<String, Offset> {
        let state = self.state();
        let cursors = state.fold.cursors().filter(|(name, _)| name.starts_with(prefix));
        cursors.map(|(name, cursor)| (name.clone(), cursor.offset)).collect()
    }

    /// All cursors, sorted by name.
    pub(crate) fn cursors(&self) -> BTreeMap<String, Cursor> {
        // Sorted after the lock is released.
        let cursors = Vec::from_iter(self.state().fold.cursors().map(|(name, cursor)| (name.clone(), cursor.clone())));
        BTreeMap::from_iter(cursors)
    }

    /// Raft indexes of the batches in this range that were rejected for a reason other than [`Rejection::End`]: that one can be recognized
    /// from the header of the batch.
    pub(crate) fn rejected(&self, range: Range<u64>) -> Vec<u64> {
        self.state().fold.rejected(range).to_vec()
    }

    /// See [`Fold::forget_rejected_below`].
    pub(crate) fn forget_rejected_below(&self, index: u64) {
        self.state().fold.forget_rejected_below(index);
    }

    /// A position in the Raft log at or before the entry with this offset, from which to search for it. `None` if the offset is purged.
    pub(crate) fn seek(&self, offset: Offset) -> Option<LogPosition> {
        let state = self.state();
        let first = state.base.as_ref().map(|base| base.summary.start.position);
        let found = state.fold.offset_index.seek(offset).into_iter().chain(first).max_by_key(|mark| mark.index);
        found.filter(|mark| mark.offset <= offset)
    }

    /// As [`AppliedState::seek`], for a Raft index.
    pub(crate) fn seek_index(&self, index: u64) -> Option<LogPosition> {
        let first = self.log_start().position;
        let found = self.state().fold.offset_index.seek_index(index).filter(|mark| mark.index > first.index);
        Some(found.unwrap_or(first)).filter(|mark| mark.index <= index)
    }

    /// The position after the base. The log before it may be purged. `None`: there is no base, so the log is complete.
    pub(crate) fn base(&self) -> Option<LogPosition> {
        self.state().base.as_ref().map(|base| base.summary.position())
    }

    /// The base, with its archive.
    pub(crate) fn base_with_archive(&self) -> Option<Base> {
        self.state().base.clone()
    }

    /// The beginning of the entries that this replica keeps, in its log or in its archive.
    pub(crate) fn log_start(&self) -> LogStart {
        self.state().base.as_ref().map(|base| base.summary.start).unwrap_or_default()
    }

    /// Moves the base forward, before the log is purged.
    pub(crate) fn set_base(&self, base: Base) {
        let mut state = self.state();
        if state.base.as_ref().is_none_or(|before| before.summary.last.index < base.summary.last.index) {
            self.start.fetch_max(base.summary.start.position.offset, Ordering::AcqRel);
            state.base = Some(base);
        }
    }

    /// A Raft index below which the machine reads no entry any more.
    pub(crate) fn first_needed_index(&self) -> u64 {
        let State { fold, machine, unneeded_below, .. } = &mut *self.state();
        let points = fold.trim_points.all();
        let unneeded = points.partition_point(|at| !is_needed(machine.as_deref(), unneeded_below, at.index));
        points[..unneeded].last().map_or(0, |at| at.index + 1)
    }

    /// Whether the machine may still read an entry up to this index.
    pub(crate) fn needs_entries_up_to(&self, index: u64) -> bool {
        let State { machine, unneeded_below, .. } = &mut *self.state();
        is_needed(machine.as_deref(), unneeded_below, index)
    }

    /// Counts entries as unneeded that are older than [`Machine::needs_entries_for`].
    pub(crate) fn release_old_entries(&self, now: Timestamp) {
        let State { fold, machine, unneeded_below, .. } = &mut *self.state();
        let needed = Retention { age: machine.as_ref().and_then(|machine| machine.needs_entries_for()), bytes: None };
        if let Some(last) = fold.trim_points.all().iter().rfind(|at| may_delete(needed, at.time, 0, Some(now))) {
            *unneeded_below = (last.index + 1).max(*unneeded_below);
        }
    }

    pub(crate) fn set_deployment(&self, deployment: &Deployment) {
        self.state().machine.iter_mut().for_each(|machine| machine.set_deployment(deployment));
    }

    /// See [`Machine::is_ahead_of_peers`].
    pub(crate) fn is_ahead_of_peers(&self) -> bool {
        self.state().machine.as_ref().is_some_and(|machine| machine.is_ahead_of_peers())
    }

    /// See [`Machine::prefers_replay`].
    pub(crate) fn prefers_replay(&self, snapshot: &pb::PartitionSnapshot) -> bool {
        self.state().machine.as_ref().is_some_and(|machine| machine.prefers_replay(&snapshot.machine))
    }

    /// Whether the machine reads a topic as a source. `None`: there is no machine.
    pub(crate) fn listens_to(&self, topic: &str) -> Option<bool> {
        self.state().machine.as_ref().map(|machine| machine.listens_to(topic))
    }

    /// Whether the topic has a key index.
    pub(crate) fn has_key_index(&self) -> bool {
        self.options.key_index
    }

    /// Raft index after the last applied entry. Readers stop here.
    pub(crate) fn next_index(&self) -> u64 {
        self.next_index.load(Ordering::Acquire)
    }

    /// Waits until `ready` returns true. It is called again after every change.
    pub(crate) async fn wait(&self, ready: impl Fn(&Self) -> bool) {
        let ready = |applied: &Self| {
            let is_ready = ready(applied);
            if !is_ready {
                applied.awaited_until.store(applied.next_index() + AWAITED_ENTRIES, Ordering::Relaxed);
            }
            is_ready
        };
        self.wait_on(&self.changed, ready).await;
    }

    /// Whether a task waits for entries, or has done so lately.
    pub(crate) fn is_awaited(&self) -> bool {
        self.next_index() < self.awaited_until.load(Ordering::Relaxed)
    }

    /// As [`AppliedState::wait`], but `ready` is called again only when a term begins, or the partition or its service stops.
    pub(crate) async fn wait_for_term(&self, ready: impl Fn(&Self) -> bool) {
        self.wait_on(&self.term_began, ready).await;
    }

    async fn wait_on(&self, changed: &Notify, ready: impl Fn(&Self) -> bool) {
        loop {
            let changed = changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if ready(self) {
                return;
            }
            changed.await;
        }
    }

    /// Copies the current state; `None` if nothing has been applied, or the machine is lacking. No entry is applied meanwhile, so little
    /// is copied: 1 MiB of the offset index at most, and what the machine copies in [`Machine::freeze`].
    ///
    /// The table of the image has no row that a trimmed record has replaced or removed.
    pub(crate) fn image(&self) -> Option<Image> {
        let State { fold, machine, .. } = &mut *self.state();
        if self.lacks_machine() {
            return None;
        }

        machine.iter_mut().for_each(|machine| machine.erase_replaced_rows(fold.start));
        Some(Image { fold: fold.image()?, machine: machine.as_mut().map(|machine| machine.freeze()) })
    }

    /// Makes the next image leave out all rows that an applied record has replaced or removed.
    pub(crate) fn erase_replaced_rows(&self) {
        let State { fold, machine, .. } = &mut *self.state();
        machine.iter_mut().for_each(|machine| machine.erase_replaced_rows(fold.end));
    }

    /// The current state in the form of a checkpoint without a table.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn snapshot(&self) -> Option<pb::PartitionSnapshot> {
        Some(self.image()?.encode(None))
    }

    /// Tells the machine that the rows of its image with this number are on disk, in this table.
    pub(crate) fn table_written(&self, freeze: u64, table: Table) {
        let garbage = self.state().machine.as_mut().map(|machine| machine.table_written(freeze, table));
        drop(garbage);
    }

    /// Whether the machine must replay the archive of this base, because another build has written the machine state in the base.
    pub(crate) fn rebuilds_from(&self, snapshot: &pb::PartitionSnapshot) -> bool {
        has_whole_history(snapshot) && self.prefers_replay(snapshot)
    }

    /// Whether [`AppliedState::install`] would accept the snapshot.
    pub(crate) fn check(&self, snapshot: &pb::PartitionSnapshot, table: Option<&Table>) -> Result<(), SnapshotError> {
        Fold::restore(snapshot, self.options)?;
        if self.rebuilds_from(snapshot) {
            return Ok(());
        }

        let state = self.state();
        let checked = state.machine.as_ref().map_or(Ok(()), |machine| machine.check(&snapshot.machine, table));
        match checked {
            // The service stops, and the replica needs the snapshot nevertheless.
            Ok(()) | Err(ContentError::Incompatible(_)) => Ok(()),
            Err(error) => Err(SnapshotError::Machine(error)),
        }
    }

    /// Replaces the state by that of a snapshot. After an error, the old state is unchanged, unless the archive is damaged.
    pub(crate) fn install(
        &self,
        snapshot: &pb::PartitionSnapshot,
        table: Option<Table>,
        archive: Option<&Archive>,
    ) -> Result<(), SnapshotError> {
        if let Some(archive) = archive.filter(|_| self.rebuilds_from(snapshot)) {
            return self.rebuild(snapshot, &mut archive.entries_from(self.next_index()));
        }

        let fold = Fold::restore(snapshot, self.options)?;
        let mut state = self.state();
        let stopped = match state.machine.as_mut().map(|machine| machine.install(&snapshot.machine, table)) {
            None | Some(Ok(())) => None,
            Some(Err(ContentError::Incompatible(fault))) => self.take_machine(&mut state, fault),
            Some(Err(error)) => return Err(SnapshotError::Machine(error)),
        };

        self.replace_fold(state, fold);
        drop(stopped);
        Ok(())
    }

    /// As [`AppliedState::install`], but the machine keeps its state, and applies the entries from there up to the snapshot.
    pub(crate) fn rebuild(
        &self,
        snapshot: &pb::PartitionSnapshot,
        entries: &mut dyn Iterator<Item = io::Result<ArchivedEntry>>,
    ) -> Result<(), SnapshotError> {
        let fold = Fold::restore(snapshot, self.options)?;
        let mut state = self.state();

        let mut stopped = None;
        for entry in entries {
            let ArchivedEntry { id, base, batch } = entry.map_err(SnapshotError::Archive)?;
            stopped = self.apply_to_machine(&mut state, CommittedEntry { id, base, batch: &batch });
            let Some(machine) = state.machine.as_mut() else { break };
            machine.limit_memory();
        }

        self.replace_fold(state, fold);
        drop(stopped);
        Ok(())
    }

    fn replace_fold(&self, mut state: MutexGuard<'_, State>, fold: Fold) {
        let next_index = fold.last.map_or(0, |id| id.index + 1);
        self.next_index.store(next_index, Ordering::Release);
        self.end.store(fold.end, Ordering::Release);
        self.start.fetch_max(fold.start, Ordering::AcqRel);
        state.fold = fold;
        drop(state);

        self.publish();
        self.term_began.notify_waiters();
    }
}

/// Asks a machine whether it needs an entry up to this index. If it does not, raises `unneeded_below`.
fn is_needed(machine: Option<&dyn Machine>, unneeded_below: &mut u64, index: u64) -> bool {
    if index >= *unneeded_below && !machine.is_some_and(|machine| machine.needs_entries_up_to(index)) {
        *unneeded_below = index + 1;
    }
    index >= *unneeded_below
}

/// A copy of a partition's state at one entry, to be written as a checkpoint.
pub(crate) struct Image {
    fold: FoldImage,
    machine: Option<MachineImage>,
}

impl Image {
    pub(crate) fn reached(&self) -> ImageEnd {
        self.fold.reached()
    }

    /// Takes out the rows of the machine. They are written first, because the checkpoint names their table.
    pub(crate) fn take_table(&mut self) -> TableImage {
        let table = self.machine.as_mut().map(|machine| std::mem::replace(&mut machine.table, TableImage::None));
        table.unwrap_or(TableImage::None)
    }

    /// Encodes everything but the rows. `table` names the table that holds them.
    pub(crate) fn encode(self, table: Option<pb::TableRef>) -> pb::PartitionSnapshot {
        let machine = self.machine.map(|machine| (machine.rest)()).unwrap_or_default();
        pb::PartitionSnapshot { machine, table, ..self.fold.encode() }
    }
}
