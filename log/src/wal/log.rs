//! The log of one partition, as its Raft group uses it: a handle to the WAL that all partitions share. Each change updates the
//! state in memory, and queues an operation for the WAL's writer.
use super::{
    Wal, WalEntry,
    frame::LogHash,
    memory::{Core, State},
    queue::Urgency,
    read::Reader,
    write_batch::{Callback, Op},
};
use crate::{
    id::{LogId, PartitionId, Vote},
    world::Halter,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::{fmt, future::Future, io, ops::Range, sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// How often a read is tried if its file is gone. An attempt fails only if a whole round of the cleaner runs during it.
const READ_ATTEMPTS: u32 = 8;

/// The log of one partition. Clones share the same log.
///
/// Calls take effect, and reach the disk, in the order in which they are made. [`PartitionLog::last`] and
/// [`PartitionLog::entries`] reflect appends and truncations at once, before they are durable.
///
/// **Invariant**: a crash keeps a prefix of the calls.
#[derive(Clone)]
pub struct PartitionLog {
    wal: Wal,
    core: Arc<Core>,
}

impl fmt::Debug for PartitionLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartitionLog").field("id", &self.core.id()).finish_non_exhaustive()
    }
}

impl PartitionLog {
    pub(super) fn new(wal: Wal, core: Arc<Core>) -> Self {
        PartitionLog { wal, core }
    }

    /// Halts the log to which this partition belongs.
    pub(crate) fn halter(&self) -> &Halter {
        self.wal.halter()
    }

    /// Id of the partition.
    pub fn id(&self) -> PartitionId {
        self.core.id()
    }

    /// The last durable vote.
    pub fn vote(&self) -> Option<Vote> {
        self.core.lock().vote()
    }

    /// The last position given to [`PartitionLog::save_committed`]. After a restart, it may be an earlier one.
    pub fn committed(&self) -> Option<LogId> {
        self.core.lock().committed()
    }

    /// The last purged entry.
    pub fn purged(&self) -> Option<LogId> {
        self.core.lock().log().purged
    }

    /// The last entry whose purge is durable.
    pub(crate) fn purged_durably(&self) -> Option<LogId> {
        self.core.lock().durable().log.purged
    }

    /// The last entry, durable or not. If the log is empty, the last purged entry.
    pub fn last(&self) -> Option<LogId> {
        self.core.lock().log().last
    }

    /// The last durable entry. If the durable log is empty, the last purged entry.
    pub(crate) fn last_durable(&self) -> Option<LogId> {
        self.core.lock().durable().log.last
    }

    /// The log id of the entry at `index`. `None` unless the entry is in the log or is the last purged one.
    pub fn log_id(&self, index: u64) -> Option<LogId> {
        self.core.lock().log().log_id(index)
    }

    /// A hash over all entries up to [`PartitionLog::last`]. It is equal on every replica with the same log.
    pub fn log_hash(&self) -> LogHash {
        self.core.lock().log().hash
    }

    /// Appends entries. The first one must follow [`PartitionLog::last`]; an empty log may begin at any index.
    ///
    /// `done` is called once: with `Ok` when all entries are durable, after the callbacks of all earlier calls for this
    /// partition; or with an error if the writer has stopped. It must not block.
    ///
    /// # Panics
    /// If the entries do not follow the last one. Then the caller's log and this one have diverged.
    pub fn append(&self, mut entries: Vec<WalEntry>, done: Box<dyn FnOnce(io::Result<()>) + Send>) {
        // A payload can be a small part of a large buffer, such as that of a connection. The hot tail would keep all of that
        // buffer in memory, and count only the part.
        for entry in &mut entries {
            entry.payload = Bytes::copy_from_slice(&entry.payload);
        }

        let mut state = self.core.lock();
        let entries = state.append(self.core.id(), entries);
        let refused = self.push(Op::Append { core: self.core.clone(), entries, done }, Urgency::Now);
        drop(state);
        self.fail_refused(refused);
    }

    /// Saves a vote. When the future resolves, it is durable and [`PartitionLog::vote`] returns it.
    pub fn save_vote(&self, vote: Vote) -> impl Future<Output = io::Result<()>> + Send + 'static {
        let (done, answer) = completion();
        let state = self.core.lock();
        let refused = self.push(Op::Vote { core: self.core.clone(), vote, done }, Urgency::Now);
        drop(state);
        self.fail_refused(refused);
        answer
    }

    /// Records that entries up to `committed` are committed. It does not wait: the position is written along with the
    /// next batch, so a restart may find an older one. `None` has no effect.
    pub fn save_committed(&self, committed: Option<LogId>) {
        let Some(id) = committed else { return };
        let mut state = self.core.lock();
        state.set_committed(id);
        let refused = self.push(Op::Committed { core: self.core.clone(), id }, Urgency::Deferred);
        drop(state);
        self.fail_refused(refused);
    }

    /// Removes all entries after `last_kept`, or all entries if it is `None`. The change is visible at once. When the
    /// future resolves, this and all earlier calls are durable, even if there was nothing to remove. It may fail
    /// for committed entries, and then changes nothing.
    ///
    /// # Panics
    /// If purged entries would have to be removed.
    pub fn truncate_after(&self, last_kept: Option<u64>) -> impl Future<Output = io::Result<()>> + Send + 'static {
        let (done, answer) = completion();
        let first_removed = last_kept.map_or(0, |index| index + 1);
        let mut state = self.core.lock();

        let purged = state.log().purged;
        let next = state.log().next();
        let keeps_purged = purged.is_none_or(|purged| first_removed > purged.index);
        assert!(
            keeps_purged,
            "partition {}: cannot truncate from {first_removed} on, purged up to {purged:?}",
            self.id()
        );

        let first_removed = first_removed.max(state.log().first());
        if first_removed >= next {
            let refused = self.push_barrier(done);
            drop(state);
            self.fail_refused(refused);
            return answer;
        }

        let kept_hash = match state.may_truncate_from(first_removed) {
            true => first_removed.checked_sub(1).map_or(Ok([0; 16]), |kept| self.hash_at(&state, kept)),
            false => Err(io::Error::other(format!("cannot truncate the committed entry {first_removed}"))),
        };
        let hash = match kept_hash {
            Ok(hash) => hash,
            Err(error) => {
                drop(state);
                done(Err(error));
                return answer;
            }
        };

        state.truncate(first_removed, hash);
        let refused = self.push(Op::Truncate { core: self.core.clone(), first_removed, hash, done }, Urgency::Now);
        drop(state);
        self.fail_refused(refused);
        answer
    }

    /// Removes all entries up to `upto`. The change is visible at once, and durable when the future resolves. Nothing
    /// happens if `upto` was purged before. If `upto` is after [`PartitionLog::last`], this equals
    /// [`PartitionLog::install`] with a log hash of zeros.
    pub fn purge(&self, upto: LogId) -> impl Future<Output = io::Result<()>> + Send + 'static {
        self.install(upto, [0; 16])
    }

    /// Purges the log after a snapshot was installed. If `upto` is after [`PartitionLog::last`], the log becomes empty
    /// and continues after `upto` with the log hash `hash`, which comes from the snapshot. Otherwise this equals
    /// [`PartitionLog::purge`].
    pub fn install(&self, upto: LogId, hash: LogHash) -> impl Future<Output = io::Result<()>> + Send + 'static {
        let (done, answer) = completion();
        let mut state = self.core.lock();

        if upto.index + 1 < state.log().first() || state.log().purged.is_some_and(|purged| upto.index <= purged.index) {
            let refused = self.push_barrier(done);
            drop(state);
            self.fail_refused(refused);
            return answer;
        }

        let upto_hash = if upto.index < state.log().next() { self.hash_at(&state, upto.index) } else { Ok(hash) };
        let upto_hash = match upto_hash {
            Ok(upto_hash) => upto_hash,
            Err(error) => {
                drop(state);
                done(Err(error));
                return answer;
            }
        };

        state.purge(upto, upto_hash);
        let hash = state.log().hash;
        let refused = self.push(Op::Purge { core: self.core.clone(), upto, upto_hash, hash, done }, Urgency::Now);
        drop(state);
        self.fail_refused(refused);
        answer
    }

    /// Empties the log of a replica that has left this node: no entries, nothing purged, nothing committed. The vote
    /// stays. The change is visible at once, and durable when the future resolves.
    pub fn reset(&self) -> impl Future<Output = io::Result<()>> + Send + 'static {
        let (done, answer) = completion();
        let mut state = self.core.lock();
        let last = state.log().last.unwrap_or_default();
        state.reset();
        let refused = self.push(Op::Reset { core: self.core.clone(), last, done }, Urgency::Now);
        drop(state);
        self.fail_refused(refused);
        answer
    }

    /// The highest entry that any durable [`PartitionLog::reset`] has removed.
    pub fn last_before_reset(&self) -> Option<LogId> {
        self.core.lock().durable().last_before_reset
    }

    /// Whether any entry is in a file other than the current segment.
    pub(crate) fn has_sealed_entries(&self) -> bool {
        !self.core.lock().durable().index.extents().is_empty()
    }

    /// Sets the time within which the bytes of purged entries must leave the disk. `None`: only their space matters.
    pub(crate) fn erase_within(&self, time: Option<Duration>) {
        self.core.lock().erase_within = time;
    }

    /// The lowest index of an entry that has left the log, and whose bytes may still be on the disk. `None`: there is no such entry.
    pub(crate) fn first_unerased(&self) -> Option<u64> {
        self.core.lock().first_unerased()
    }

    /// Whether purged entries are still on the disk well after the time of [`PartitionLog::erase_within`], or the cleaner
    /// has no space to remove them.
    pub(crate) fn is_erasure_overdue(&self) -> bool {
        self.core.lock().is_erasure_overdue
    }

    /// Reads the entries in `range` that are in the log, in order: at least one if there is any, and at most about
    /// `max_bytes` of payload. Recent entries come from memory. Others are read from disk and verified.
    pub fn entries(&self, range: Range<u64>, max_bytes: u64) -> io::Result<Vec<WalEntry>> {
        let read = Self::read_again_if_deleted(|| {
            let located = self.core.lock().locate(range.clone(), max_bytes);
            self.reader().entries(located, max_bytes)
        });
        read.inspect_err(|error| self.wal.damage().report(error))
    }

    /// Waits a few seconds for the repair of the damage that caused `error`. Returns the error if there was no repair.
    pub(crate) fn await_repair(&self, error: io::Error) -> BoxFuture<'_, io::Result<()>> {
        // Boxed, because it is rare.
        Box::pin(self.wal.await_repair(error))
    }

    /// Repeats a read that failed because the cleaner deleted the file after the read had located its entries.
    fn read_again_if_deleted<T>(read: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let is_deleted =
            |result: &io::Result<T>| matches!(result, Err(error) if error.kind() == io::ErrorKind::NotFound);
        (1..READ_ATTEMPTS).map(|_| read()).find(|result| !is_deleted(result)).unwrap_or_else(&read)
    }

    /// Whether the entry at `index` is in memory now.
    pub(crate) fn is_in_memory(&self, index: u64) -> bool {
        index >= self.core.lock().hot_start()
    }

    /// The log hash after the entry at `index`. `None` unless the entry is in the log or is the last purged one.
    pub(crate) fn log_hash_at(&self, index: u64) -> io::Result<Option<LogHash>> {
        Self::read_again_if_deleted(|| {
            let at = {
                let state = self.core.lock();
                state.log().log_id(index).map(|_| state.hash_at(index))
            };
            at.map(|at| self.reader().hash(at, index)).transpose()
        })
        .inspect_err(|error| self.wal.damage().report(error))
    }

    /// Resolves when all earlier appends to this log are durable on this node.
    pub(crate) fn flushed(&self) -> impl Future<Output = io::Result<()>> + Send + 'static {
        let (done, answer) = completion();
        self.append(Vec::new(), done);
        answer
    }

    fn hash_at(&self, state: &State, index: u64) -> io::Result<LogHash> {
        self.reader().hash(state.hash_at(index), index).inspect_err(|error| self.wal.damage().report(error))
    }

    fn reader(&self) -> Reader<'_> {
        self.wal.reader(self.core.id())
    }

    /// Queues an operation. The caller must hold the partition's lock, so that the queue has the same order as the
    /// changes of the state.
    fn push(&self, op: Op, urgency: Urgency) -> Result<(), Op> {
        self.wal.push(op, urgency)
    }

    /// Queues an operation that writes nothing. `done` is called when all earlier calls are durable.
    fn push_barrier(&self, done: Callback) -> Result<(), Op> {
        self.push(Op::Append { core: self.core.clone(), entries: Vec::new(), done }, Urgency::Now)
    }

    /// Reports an operation that the queue refused as failed. The caller must not hold the lock, because the callback
    /// may use the log.
    fn fail_refused(&self, refused: Result<(), Op>) {
        if let Err(op) = refused {
            op.fail(self.wal.stopped_error());
        }
    }
}

/// Creates a callback and a future of its result.
pub(super) fn completion() -> (Callback, impl Future<Output = io::Result<()>> + Send + 'static) {
    let (sender, receiver) = oneshot::channel();
    let done: Callback = Box::new(move |result| {
        // The caller may have dropped the future.
        let _ = sender.send(result);
    });
    let answer = async move { receiver.await.unwrap_or_else(|_| Err(io::Error::other("the write-ahead log is gone"))) };
    (done, answer)
}
