//! Decides when to write checkpoints.
//!
//! A restart has to apply all entries after the last checkpoint. So a partition gets a new one after a number of bytes, after some time,
//! when the WAL begins a new segment, and when the node stops, but never without a change. It also gets one when its machine has too
//! many changed rows in memory. Checkpoints are written one at a time, with pauses that are much longer than the writing, to leave the
//! disk to the WAL.
use super::Checkpoints;
use crate::{
    id::PartitionId,
    partition::{AppliedState, applied::AppliedPosition, fold::ImageEnd},
    wal::{PartitionLog, Wal},
    world::{self, Instant},
};
use std::{
    collections::BTreeMap,
    io,
    ops::Bound,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// How often to check whether a checkpoint is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two checkpoints of one partition, including failed attempts.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum pause after a checkpoint of any partition.
const PAUSE: Duration = Duration::from_millis(5);
/// The pause after a checkpoint, as a multiple of the time that the checkpoint took.
const IDLE_FACTOR: u32 = 9;
/// Time for checkpoints on a clean stop. For partitions that get none, the next start has to apply more entries.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(2);

/// Limits on the entries that a restart has to apply. The values are `Limits::checkpoint_bytes` and `Timing::checkpoint_interval`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    /// Size of the partition's batches since its last checkpoint.
    pub bytes: u64,
    pub interval: Duration,
}

/// Changes of a partition since its last checkpoint.
#[derive(Clone, Copy, Debug)]
struct SinceCheckpoint {
    changed: bool,
    bytes: u64,
    elapsed: Duration,
    /// The WAL has begun a new segment.
    sealed: bool,
    /// The machine has too many changed rows in memory.
    is_memory_full: bool,
}

impl Policy {
    fn is_due(&self, since: &SinceCheckpoint) -> bool {
        let enough =
            since.sealed || since.is_memory_full || since.bytes >= self.bytes || since.elapsed >= self.interval;
        since.changed && since.elapsed >= MIN_INTERVAL && enough
    }
}

/// A partition, and the state of its last checkpoint.
struct WatchedPartition {
    applied: Arc<AppliedState>,
    log: PartitionLog,
    index: Option<u64>,
    bytes: u64,
    segment: u64,
    at: Instant,
}

impl WatchedPartition {
    fn since(&self, segment: u64) -> SinceCheckpoint {
        let position = self.applied.position();
        SinceCheckpoint {
            changed: position.last.map(|id| id.index) > self.index && !self.applied.lacks_machine(),
            bytes: position.batch_bytes.saturating_sub(self.bytes),
            elapsed: self.at.elapsed(),
            sealed: segment > self.segment,
            is_memory_full: self.applied.is_memory_full(),
        }
    }
}

/// Writes checkpoints of all partitions of a node when they are due. Clones share one scheduler.
#[derive(Clone)]
pub(crate) struct Scheduler {
    inner: Arc<Inner>,
}

struct Inner {
    checkpoints: Checkpoints,
    wal: Wal,
    policy: Policy,
    watched: Mutex<BTreeMap<PartitionId, WatchedPartition>>,
    closed: AtomicBool,
}

impl Scheduler {
    /// Starts the scheduler, without partitions.
    pub(crate) fn start(checkpoints: Checkpoints, wal: Wal, policy: Policy) -> Self {
        let watched = Mutex::default();
        let closed = AtomicBool::new(false);
        let scheduler = Scheduler { inner: Arc::new(Inner { checkpoints, wal, policy, watched, closed }) };
        drop(world::spawn(scheduler.clone().run()));
        scheduler
    }

    pub(crate) fn checkpoints(&self) -> &Checkpoints {
        &self.inner.checkpoints
    }

    fn watched(&self) -> MutexGuard<'_, BTreeMap<PartitionId, WatchedPartition>> {
        self.inner.watched.lock().expect("no panic while it is locked")
    }

    /// Adds a partition whose last checkpoint is at `position`.
    pub(crate) fn watch(&self, applied: Arc<AppliedState>, log: PartitionLog, position: AppliedPosition) {
        let segment = self.inner.wal.stats().segment;
        let at = Instant::now();
        let index = position.last.map(|id| id.index);
        let watched = WatchedPartition { index, bytes: position.batch_bytes, segment, at, applied, log };
        self.watched().insert(watched.log.id(), watched);
    }

    /// Stops writing checkpoints of a partition that was closed on this node. The existing ones stay.
    pub(crate) fn unwatch(&self, partition: PartitionId) {
        let watched = self.watched().remove(&partition);
        // Not before the lock is released, because the destructor of a machine may run other code.
        if let Some(watched) = watched {
            watched.applied.stop_checkpoints();
        }
    }

    /// Writes a last checkpoint of every changed partition, as far as time allows. The partitions must have stopped.
    pub(crate) async fn close(&self) {
        self.inner.closed.store(true, Ordering::Release);

        let changed: Vec<PartitionId> = {
            let segment = self.inner.wal.stats().segment;
            self.watched().iter().filter(|(_, watched)| watched.since(segment).changed).map(|(id, _)| *id).collect()
        };
        let all = async {
            for partition in changed {
                self.checkpoint(partition).await;
            }
        };
        if world::timeout(SHUTDOWN_LIMIT, all).await.is_err() {
            tracing::info!("no time left for checkpoints; the next start applies more of the log instead");
        }

        self.inner.checkpoints.close().await;
        self.watched().clear();
    }

    async fn run(self) {
        let mut last = None;
        let mut pause = CHECK_INTERVAL;
        loop {
            world::sleep(pause).await;
            if self.inner.closed.load(Ordering::Acquire) {
                return;
            }

            pause = match self.next_due(last) {
                Some(partition) => {
                    let began = Instant::now();
                    let taken = self.checkpoint(partition).await;
                    last = Some(partition);
                    // The usual reason for a failure is a full disk, which affects all partitions, so wait.
                    if taken { PAUSE.max(began.elapsed() * IDLE_FACTOR) } else { CHECK_INTERVAL }
                }
                None => CHECK_INTERVAL,
            };
        }
    }

    /// The next partition that is due, in the order of ids from `last` on, starting over at the end.
    fn next_due(&self, last: Option<PartitionId>) -> Option<PartitionId> {
        let segment = self.inner.wal.stats().segment;
        let watched = self.watched();
        let after = last.map_or(Bound::Unbounded, Bound::Excluded);
        let upto = last.map_or(Bound::Excluded(PartitionId(0)), Bound::Included);
        let mut circle = watched.range((after, Bound::Unbounded)).chain(watched.range((Bound::Unbounded, upto)));
        circle.find(|(_, watched)| self.inner.policy.is_due(&watched.since(segment))).map(|(id, _)| *id)
    }

    /// Writes a checkpoint of a partition. Returns whether this succeeded.
    async fn checkpoint(&self, partition: PartitionId) -> bool {
        let Some((applied, log)) =
            self.watched().get(&partition).map(|watched| (watched.applied.clone(), watched.log.clone()))
        else {
            return false;
        };

        let segment = self.inner.wal.stats().segment;
        let taken = self.take(&applied, &log).await;
        if let Err(error) = &taken {
            tracing::debug!(%partition, %error, "no checkpoint");
        }

        if let Some(watched) = self.watched().get_mut(&partition) {
            watched.at = Instant::now();
            if let Ok(end) = &taken {
                watched.index = Some(end.index);
                watched.bytes = end.batch_bytes;
                watched.segment = segment;
            }
        }

        taken.is_ok()
    }

    /// Writes a checkpoint of the current state, and returns where it ends.
    async fn take(&self, applied: &Arc<AppliedState>, log: &PartitionLog) -> io::Result<ImageEnd> {
        let nothing = || io::Error::new(io::ErrorKind::NotFound, "no entry has been applied");
        let image = applied.image().ok_or_else(nothing)?;
        let reached = image.reached();
        self.inner.checkpoints.take(log, applied, image).await?;
        Ok(reached)
    }
}

#[cfg(test)]
#[path = "tests/schedule.rs"]
mod tests;
