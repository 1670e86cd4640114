//! The WAL's writer, one per node. It takes all queued operations and writes as many as fit as one batch, with a fair share for
//! each partition ([`super::fair_queue`]). It syncs once, then updates the state in memory, and then calls the callbacks, those
//! of a partition in order.
//!
//! Batches go into the current *segment* file. A *rotation* seals that segment with a *footer* and begins the next one. The
//! footer holds the state of every partition and the locations of the segment's entries, so a restart need not read them.
//!
//! Two threads help the writer. The *supplier* preallocates the next segment. The *cleaner* deletes old segments, after it has
//! copied the entries that are still needed into *cold files*, each for one partition.
//!
//! **Invariant**: a callback gets `Ok` only after a sync that began after the last of its bytes was written.
//! **Invariant**: once nothing was written for [`MARK_AFTER`], the writer writes one *mark*, an empty batch which states that
//! everything before it is durable. After that, an idle node writes nothing.
//! **Invariant**: after the first error of a write, a sync or a rename, the writer stops: all pending and later
//! operations fail, and the node halts. Nothing is retried, because a later sync can succeed although pages were lost.
//! The only exception is a lack of space for the next segment, before anything is written to it: the writer waits for
//! space.
use super::{
    PeerIdentity, WalOptions, WalStats,
    damage::DamageList,
    disk_timer::DiskTimer,
    fair_queue::FairQueue,
    index::{Slot, TableCache},
    manifest::{Manifest, ManifestStore},
    memory::{Core, HotBudget},
    payload::{Mark, Position},
    queue::{Queue, TakeResult, Urgency},
    relay::Relay,
    replay::Files,
    segment::{FileId, Segments},
    supply::{Supply, VOTE_RESERVE_DIVISOR},
    write_batch::{BATCH_HEADER_LEN, Callback, Change, EncodedBatch, Frame, Op, Tail},
};
use crate::{
    halt::Halt,
    id::{NodeId, PartitionId},
    telemetry::LatencyHistogram,
    world::{self, DiskFile, DiskLock, Halter, Instant},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Notify, oneshot};

/// Time after the last batch until a mark is written, if no other batch follows.
const MARK_AFTER: Duration = Duration::from_millis(10);

/// State that the writer shares with the handles of the WAL.
pub(crate) struct Shared {
    pub queue: Queue<Op>,
    pub halter: Halter,
    pub segments: Segments,
    pub supply: Supply,
    /// All partitions that were recovered or opened.
    pub partitions: Mutex<BTreeMap<PartitionId, Arc<Core>>>,
    pub tables: TableCache,
    pub hot: HotBudget,
    pub peers: Mutex<BTreeMap<NodeId, PeerIdentity>>,
    pub stats: Mutex<WalStats>,
    pub sync_timer: OnceLock<Arc<LatencyHistogram>>,
    /// Locked while the manifest is written: by the writer for a new segment, by the cleaner for a *gap*, which
    /// is a range of deleted segments. The manifest records which segments must exist.
    pub manifest_store: Mutex<ManifestStore>,
    /// The manifest as of the last deletion, for readers that must not wait for the disk.
    pub manifest: Mutex<Manifest>,
    /// Numbers of the cold files.
    pub cold: Mutex<BTreeSet<u64>>,
    /// Notified when a file may have lost entries, and at the end.
    pub wake_cleaner: Notify,
    pub damage: DamageList,
    /// Bytes left for entries in the current segment.
    pub room: AtomicU64,
    /// Lock of the data directory, released when the writer, the supplier and the cleaner have ended.
    pub lock: Mutex<Option<Arc<Box<dyn DiskLock>>>>,
}

impl Shared {
    /// The WAL's files for reading, with the cluster and node of `options` as the owner that each file must name.
    pub(crate) fn owned_by(&self, options: &WalOptions) -> Files<'_> {
        Files { segments: &self.segments, tables: &self.tables, cluster: options.cluster, node: options.node }
    }

    /// All segments and cold files that are not deleted.
    pub(crate) fn files(&self) -> Vec<FileId> {
        let newest = self.stats().segment;
        let mut files: Vec<FileId> = self.manifest().segments(newest).map(FileId::Segment).collect();
        files.extend(self.cold().iter().copied().map(FileId::Cold));
        files
    }

    /// Whether the cleaner has removed a file, or is about to.
    pub(crate) fn is_deleted(&self, file: FileId) -> bool {
        match file {
            FileId::Segment(number) => self.manifest().gap_of(number).is_some(),
            FileId::Cold(number) => !self.cold().contains(&number),
        }
    }

    pub(crate) fn stats(&self) -> MutexGuard<'_, WalStats> {
        self.stats.lock().expect("nothing panics while it holds the statistics")
    }

    pub(crate) fn cold(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.cold.lock().expect("nothing panics while it holds the cold files")
    }

    pub(crate) fn manifest_store(&self) -> MutexGuard<'_, ManifestStore> {
        self.manifest_store.lock().expect("nothing panics while it writes the manifest")
    }

    pub(crate) fn manifest(&self) -> MutexGuard<'_, Manifest> {
        self.manifest.lock().expect("nothing panics while it holds the manifest")
    }

    pub(crate) fn partitions(&self) -> MutexGuard<'_, BTreeMap<PartitionId, Arc<Core>>> {
        self.partitions.lock().expect("nothing panics while it holds the partitions")
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<Arc<Box<dyn DiskLock>>>> {
        self.lock.lock().expect("nothing panics while it holds the lock")
    }
}

/// Why the writer ends early.
pub(super) enum WriterError {
    /// There was no space for the pending operations, and the log was closed or the runtime ended.
    NoRoom(io::Error),
    Failed(io::Error),
}

impl From<io::Error> for WriterError {
    fn from(error: io::Error) -> Self {
        WriterError::Failed(error)
    }
}

/// The writer of a node.
pub(crate) struct Writer {
    pub shared: Arc<Shared>,
    pub commit_bytes: u64,
    /// Measures how long the disk has been busy.
    pub disk_timer: Arc<DiskTimer>,
    /// The current segment.
    pub file: Box<dyn DiskFile>,
    /// Length of the current segment in bytes.
    pub capacity: u64,
    pub tail: Tail,
    pub state: SegmentState,
    pub pending: FairQueue,
    /// Frames of the next batch. `waiting` has its callbacks.
    pub batch: Vec<Frame>,
    pub waiting: Vec<Callback>,
    pub idle: IdleState,
    pub(super) relay: Relay,
}

/// Whether the current segment accepts another batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentState {
    Open,
    /// Recovery cut the segment, so nothing may be appended. Its footer becomes the first batch of the next segment.
    Cut,
    /// The segment ends with its footer, at this position. There is no next segment yet.
    Sealed(Position),
}

/// Controls when an idle writer writes a mark.
#[derive(Default)]
pub(crate) struct IdleState {
    /// When the last batch became durable; `None` if a mark followed it. The timer reads it, too.
    unmarked: Arc<Mutex<Option<Instant>>>,
    /// Whether the timer is running. There is one at a time. It wakes the writer only when a mark is due.
    alarm: bool,
}

/// Time until a mark is due. `None`: nothing was written since the last one.
fn time_to_mark(unmarked: &Mutex<Option<Instant>>) -> Option<Duration> {
    let since = *unmarked.lock().expect("nothing panics while it holds the time");
    since.map(|since| MARK_AFTER.saturating_sub(since.elapsed()))
}

impl Writer {
    /// Runs until the queue is closed and empty, or until the disk fails. `helpers` report the end of the other threads.
    pub(crate) async fn run(mut self, helpers: [oneshot::Receiver<()>; 2], stopped: oneshot::Sender<()>) {
        self.publish_room();
        match self.write_batches().await {
            Ok(()) => {}
            // None of these operations was acknowledged, so the node need not halt.
            Err(WriterError::NoRoom(error)) => self.fail(&error),
            Err(WriterError::Failed(error)) => {
                self.fail(&error);
                self.shared.halter.halt(Halt::DiskFailed(format!(
                    "{}: {error}",
                    self.shared.segments.path(self.tail.at.segment).display()
                )));
            }
        }

        self.shared.supply.end();
        self.shared.wake_cleaner.notify_one();

        // The supplier and the cleaner use the directory, so its lock must outlast them.
        for helper in helpers {
            let _ = helper.await;
        }
        drop(self.shared.lock().take());
        self.relay.run(move || _ = stopped.send(()));
    }

    async fn write_batches(&mut self) -> Result<(), WriterError> {
        let mut ops = Vec::new();
        loop {
            let queue = &self.shared.queue;
            let taken = if self.pending.is_empty() {
                self.relay.wait(queue.take(&mut ops)).await
            } else {
                queue.take_now(&mut ops)
            };
            for op in ops.drain(..) {
                self.pending.add(op);
            }

            self.pending.take(self.commit_bytes, &mut self.batch, &mut self.waiting);
            if self.pending.is_empty() && (!self.batch.is_empty() || taken == TakeResult::Last) {
                // The committed position of each partition is deferred, because it is not worth a sync of its own.
                self.batch.extend(self.pending.take_deferred());
            }
            self.commit().await?;

            // The cleaner never touches the two newest segments. It asks for an early rotation when purged entries in them must
            // leave the disk: their erasure deadline has come, or space is low.
            if self.pending.rotate.take() == Some(self.tail.at.segment) {
                self.disk_timer.start();
                // Length of the next segment: shorter than usual if the disk could get low on space.
                let wanted = self.shared.supply.early_segment_bytes();
                self.rotate(BATCH_HEADER_LEN + self.footer_len(), Some(wanted)).await?;
                self.mark().await?;
                self.publish_room();
            }
            if !self.pending.marks.is_empty() {
                self.mark().await?;
                let marks = mem::take(&mut self.pending.marks);
                self.complete(marks);
            }

            if self.pending.is_empty() {
                if taken == TakeResult::Last {
                    return Ok(self.mark().await?);
                }
                self.mark_when_idle().await?;
            }
        }
    }

    /// Writes and syncs the batch, applies it in memory, and calls its callbacks.
    async fn commit(&mut self) -> Result<(), WriterError> {
        if !self.batch.is_empty() {
            let len = BATCH_HEADER_LEN + self.batch.iter().map(Frame::len).sum::<u64>();
            self.disk_timer.start();

            let footer = self.footer_len();
            // Keep room for the footer, but leave most of a small segment to entries. It then grows when it is sealed (`rotation.rs`).
            let end = self.capacity - footer.min(self.capacity / 4);
            if self.state != SegmentState::Open || self.tail.at.offset + len > end {
                self.rotate(len + footer, None).await?;
            }

            let segment = self.tail.at.segment;
            let offsets = self.write_batch().await?;
            self.disk_timer.stop();
            assert_eq!(self.tail.durable.at, self.tail.at, "callbacks must wait until all that was written is synced");

            self.publish_room();
            self.apply(segment, &offsets);
            if self.shared.hot.is_exceeded() {
                self.evict_largest();
            }
        }

        let waiting = mem::take(&mut self.waiting);
        self.complete(waiting);
        Ok(())
    }

    /// Reports success to these callbacks.
    fn complete(&self, callbacks: Vec<Callback>) {
        if !callbacks.is_empty() {
            self.relay.run(move || callbacks.into_iter().for_each(|done| done(Ok(()))));
        }
    }

    /// Writes and syncs the batch. Returns the offset of each frame in the segment.
    pub(super) async fn write_batch(&mut self) -> io::Result<Vec<u64>> {
        let at = self.tail.at.offset;
        let encoded = EncodedBatch::new(&self.batch, &mut self.tail);
        self.file.write_all_at(at, &encoded.pieces())?;

        let began = Instant::now();
        self.file.sync_data().await?;
        let took = began.elapsed();

        *self.idle.unmarked.lock().expect("nothing panics while it holds the time") =
            (!self.batch.is_empty()).then(|| began + took);
        self.tail.durable = Mark { at: self.tail.at, sequence: self.tail.sequence - 1 };

        if let Some(timer) = self.shared.sync_timer.get() {
            timer.record(took);
        }
        let mut stats = self.shared.stats();
        stats.batches += 1;
        stats.frames += 1 + self.batch.len() as u64;
        stats.bytes += encoded.len;
        stats.syncs += 1;
        stats.last_sync = took;
        stats.durable_sequence = self.tail.durable.sequence;
        Ok(encoded.offsets)
    }

    /// Publishes how many bytes of entries still fit into the segment, without its footer and the part kept for votes.
    fn publish_room(&self) {
        let kept = self.footer_len() + self.capacity / VOTE_RESERVE_DIVISOR;
        let room = self.capacity.saturating_sub(self.tail.at.offset + kept);
        self.shared.room.store(if self.state == SegmentState::Open { room } else { 0 }, Ordering::Relaxed);
    }

    /// Applies the durable batch in memory, before its callbacks are called.
    fn apply(&mut self, segment: u64, offsets: &[u64]) {
        assert_eq!(self.batch.len(), offsets.len(), "each frame of the batch must have been written");

        let mut frames = self.batch.drain(..).zip(offsets).peekable();
        while let Some((frame, _)) = frames.peek() {
            let Some(core) = frame.core.clone() else {
                if let Some((Frame { change: Change::Peer(peer), .. }, _)) = frames.next() {
                    self.shared.peers.lock().expect("nothing panics while it holds the peers").insert(peer.node, peer);
                }
                continue;
            };

            // Lock once for consecutive frames of one partition, as an append makes them.
            let mut state = core.lock();
            while let Some((frame, offset)) =
                frames.next_if(|(frame, _)| frame.core.as_ref().is_some_and(|c| Arc::ptr_eq(c, &core)))
            {
                if matches!(frame.change, Change::Purge { .. } | Change::Reset) {
                    self.shared.wake_cleaner.notify_one();
                }
                match frame.change {
                    Change::Entry(..) => {
                        let slot = Slot::new(*offset, frame.payload.len() as u32);
                        state.entry_written(frame.id, frame.crc, segment, slot);
                    }
                    Change::Vote(vote) => state.vote_written(vote),
                    Change::Truncate(hash) => state.truncate_written(frame.id.index, hash),
                    Change::Purge { upto_hash, .. } => state.purge_written(frame.id, upto_hash),
                    Change::Reset => state.reset_written(frame.id),
                    Change::Committed => state.committed_written(frame.id),
                    Change::Peer(_) | Change::Footer => {}
                }
            }
        }
    }

    /// Shrinks the largest hot tails, so that all together are within their limit. A *hot tail* is the newest entries of a
    /// partition, kept in memory.
    fn evict_largest(&self) {
        let partitions = self.shared.partitions();
        let limit = self.shared.hot.tail_limit(partitions.values().map(|core| core.lock().hot_bytes()).collect());
        for core in partitions.values() {
            core.lock().evict(limit);
        }
    }

    /// Writes a mark if it is due. Otherwise starts the timer for it.
    async fn mark_when_idle(&mut self) -> io::Result<()> {
        // `pending.alarm`: the timer has fired. `idle.alarm`: it is running.
        if mem::take(&mut self.pending.alarm) {
            self.idle.alarm = false;
        }
        if self.idle.alarm {
            return Ok(());
        }

        let Some(left) = time_to_mark(&self.idle.unmarked) else { return Ok(()) };
        if left.is_zero() {
            return self.mark().await;
        }

        self.idle.alarm = true;
        let shared = self.shared.clone();
        let unmarked = self.idle.unmarked.clone();
        // Run the timer in a task, because the writer's thread may outlive the runtime.
        drop(world::spawn(async move {
            while let Some(left) = time_to_mark(&unmarked)
                && !left.is_zero()
            {
                world::sleep(left).await;
            }
            // If the queue is closed, the writer is about to end.
            drop(shared.queue.push(Op::Alarm, Urgency::Now));
        }));
        Ok(())
    }

    /// Writes a mark, which states that everything before it is durable. So the next recovery treats damage before it as
    /// corruption, not as a torn write.
    async fn mark(&mut self) -> io::Result<()> {
        if self.state == SegmentState::Open && self.tail.at.offset + BATCH_HEADER_LEN <= self.capacity {
            self.disk_timer.start();
            self.write_batch().await?;
            self.disk_timer.stop();
        }
        Ok(())
    }

    /// Fails all pending operations, and closes the queue for later ones.
    fn fail(&mut self, error: &io::Error) {
        let waiting = Vec::from_iter(self.waiting.drain(..).chain(self.pending.take_waiters()));
        let queued = self.shared.queue.poison();
        let error = io::Error::new(error.kind(), error.to_string());

        self.relay.run(move || {
            waiting.into_iter().for_each(|done| done(Err(copy_error(&error))));
            queued.into_iter().for_each(|op| op.fail(copy_error(&error)));
        });
    }
}

/// Copies an error for another callback.
fn copy_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("the write-ahead log failed: {error}"))
}
