//! The write-ahead log (WAL): one ordered stream of frames per node, shared by all partitions, one sync per group
//! commit.
//!
//! A log file per partition would cost a sync per partition. So entries, votes, truncations, purges, committed
//! positions and peer identities of all partitions are frames of one stream:
//!
//! ```text
//!   PartitionLog  PartitionLog  Wal::save_peer         producers, on any thread
//!        │ append · vote · truncate · purge · committed
//!        ▼
//!   memory: logical state of the partition ─────────── what `last` and `entries` return, updated at once
//!        │
//!   queue ── all pending operations ─▶ writer          one task, on its own thread
//!                                      │ batch: headers, sequence numbers, links, payloads
//!                                      │ write · sync
//!                                      │ memory: locations of entries, votes
//!                                      └─▶ callbacks
//!
//!   DIR/wal/00000000000000000001.seg  ┐
//!   DIR/wal/00000000000000000002.seg  │ ◀─ read: verified every time
//!   DIR/wal/00000000000000000001.cold ┘ ◀─ cleaner: copies the live entries out of old files, and deletes these
//!                  │
//!   footers, and scan: valid batches ─▶ replay ─▶ recover: torn write or corruption? ─▶ memory      at open, and for tools
//! ```
//!
//! The main terms:
//!
//! - A *frame* is one checksummed item. A *batch* is the frames of one write and sync, not a batch of records.
//! - A *mark* states how far the WAL is durable. Every batch header has one, and an idle writer adds a batch with nothing else.
//! - A *segment* is a file of batches. When it is *sealed*, it gets a *footer* with the state of all partitions.
//! - A *cold file* has committed entries of one partition, copied out of old segments so that these can be deleted.
//!
//! Guarantees, with the ids of their rules in `docs/internals/faults.md`:
//!
//! **Invariant** (R1, R5): a caller gets `Ok` only after a sync that began after its last byte was written. Callbacks
//! of a partition run in the order of its calls.
//! **Invariant** (R4): operations on a partition reach the disk in the order of the calls. A vote is on disk before any
//! entry that is appended after it.
//! **Invariant** (R6, R13): synced bytes never change. A repair only restores the original bytes of a damaged payload
//! (`damage`). A conflict in a Raft log is resolved by a truncation frame. A file is cut only in recovery, only after its last
//! valid batch, and is never appended to afterwards.
//! **Invariant** (R9): only data after the last mark is ever cut. If durable data is damaged, the WAL does not open and
//! leaves every byte as it is.
//! **Invariant** (R15): the first error of a write, a sync or a rename stops the writer and halts the node.
//! **Invariant** (R18): data is verified each time it is read from disk.
//! **Invariant** (R8): a sealed segment has a footer, so a start reads only the newest segment in full.
//! **Invariant** (R14): a segment is deleted only when each of its entries has left its log, or is durable in a cold
//! file. Votes need no segment, because every footer repeats them.
//!
//! `docs/internals/disk-format.md` describes the files.

mod identity;

pub(crate) mod copies;

pub(crate) mod manifest;

pub(crate) mod frame;

pub(crate) mod payload;

mod log;

pub(crate) mod log_summary;

pub(crate) mod index;

pub(crate) mod durable;

pub(crate) mod memory;

pub(crate) mod queue;

pub(crate) mod write_batch;

mod fair_queue;

pub(crate) mod footer;

mod disk_timer;

pub(crate) mod relay;
mod writer;

pub(crate) mod rotation;

mod cleaner;

mod cold;

pub(crate) mod segment;

mod space;

pub(crate) mod supply;

pub(crate) mod scan;

pub(crate) mod replay;

pub(crate) mod recover;

mod salvage;

pub(crate) mod finish_recovery;

pub(crate) mod read;

mod damage;

mod scrub;

mod offline;

pub use damage::DamageReport;
pub(crate) use damage::DamagedPayload;
pub use frame::LogHash;
pub(crate) use frame::log_hash;
pub use identity::Identity;
pub use log::PartitionLog;
pub(crate) use offline::open_offline;
pub use offline::{OfflinePartition, OfflineWal, lock_offline, read_offline};
pub(crate) use scrub::ScrubPosition;
pub(crate) use segment::FileId;
pub use space::Space;
pub use supply::{DiskSpace, SupplyOptions};
pub(crate) use supply::{SpaceRequest, is_out_of_space};

use self::{
    cleaner::Cleaner,
    disk_timer::DiskTimer,
    durable::DurableState,
    fair_queue::FairQueue,
    index::TableCache,
    memory::{Core, HotBudget, State},
    queue::{Queue, Urgency},
    read::Reader,
    recover::Depth,
    replay::Files,
    segment::Segments,
    supply::Supply,
    write_batch::Op,
    writer::{IdleState, Shared, Writer},
};
use crate::{
    error::OpenError,
    id::{ClusterId, LogId, NodeId, PartitionId},
    world::{self, Disk, DiskLock, Halter},
};
use bytes::Bytes;
use futures::{FutureExt, future};
use std::{
    fmt,
    future::Future,
    io,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::oneshot;

/// Location and limits of a WAL. Sizes are in bytes.
#[derive(Clone, Debug)]
pub struct WalOptions {
    /// The node's data directory; the segments are in its folder `wal`.
    pub dir: PathBuf,
    /// Written into each frame. Frames of another cluster are refused.
    pub cluster: ClusterId,
    /// Written into each frame. Frames of another node are refused.
    pub node: NodeId,
    /// Length of a segment file. A batch that does not fit gets a longer one.
    pub segment_bytes: u64,
    /// Maximum size of one write. A larger entry is written alone.
    pub commit_bytes: u64,
    /// Recent entries to keep in memory per partition. Entries that are not durable yet stay in memory even above this
    /// limit.
    pub hot_tail_bytes: u64,
    /// The same limit for all partitions together. Above it, the largest partitions drop entries first.
    pub hot_tail_total_bytes: u64,
    /// Memory for the locations of entries in sealed segments, for all partitions together.
    pub index_cache_bytes: u64,
    /// Preallocates the next segment and monitors free space. `None`: each segment is created when it is needed.
    pub supply: Option<SupplyOptions>,
    /// Called when a write or a sync fails.
    pub halter: Halter,
}

/// What this node knows about a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Node id of the peer.
    pub node: NodeId,
    /// Random id of its data directory. Another value under the same node id means another disk.
    pub incarnation: [u8; 16],
    /// Number of times its data directory was opened.
    pub boot_epoch: u64,
    /// Sequence number of the last frame of its WAL that the peer reported as durable.
    pub confirmed: u64,
}

/// Kind of a Raft entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// The empty entry that begins a leader's term.
    Blank,
    /// A membership change.
    Membership,
    /// A batch of records.
    Batch,
}

/// A Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalEntry {
    /// Term and index.
    pub id: LogId,
    /// Kind of the entry.
    pub kind: EntryKind,
    /// Content, which the WAL does not interpret.
    pub payload: Bytes,
    /// CRC32C of `payload`, computed once by the creator of the entry.
    pub crc: u32,
}

/// Counters since the WAL was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    /// Batches written, including marks.
    pub batches: u64,
    /// Frames written, including batch headers.
    pub frames: u64,
    /// Bytes of written batches, with headers and padding.
    pub bytes: u64,
    /// Successful syncs.
    pub syncs: u64,
    /// Segments deleted.
    pub deleted_segments: u64,
    /// Bytes of entries that were copied out of old files, so that these could be deleted.
    pub relocated_bytes: u64,
    /// Bytes in files that no log needs now, without the two newest segments.
    pub garbage_bytes: u64,
    /// Number of the current segment, from 1.
    pub segment: u64,
    /// Sequence number of the last durable frame. It has no gaps and never decreases, not even across restarts. So a
    /// directory with a lower number than its peers were told is an older copy.
    pub durable_sequence: u64,
    /// Duration of the last sync.
    pub last_sync: Duration,
}

/// The write-ahead log of one node. Clones share the same log.
///
/// If the last clone is dropped without [`Wal::close`], the writer finishes the queued operations and then ends. The
/// directory must stay locked until then; see [`Wal::hold_lock`]. Only [`Wal::close`] reports the end.
#[derive(Clone)]
pub struct Wal {
    inner: Arc<Inner>,
}

struct Inner {
    options: WalOptions,
    shared: Arc<Shared>,
    disk_timer: Arc<DiskTimer>,
    stopped: future::Shared<oneshot::Receiver<()>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.shared.queue.close();
    }
}

impl fmt::Debug for Wal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wal").field("dir", &self.inner.options.dir).finish_non_exhaustive()
    }
}

impl Wal {
    /// Opens the WAL of a data directory, which the caller has locked: recovers the state, repairs the files, and
    /// starts the writer.
    ///
    /// # Errors
    /// [`Halt`](crate::halt::Halt) `Corrupt` if durable bytes do not verify (nothing is changed), `DataLoss` if
    /// segments are missing, `WrongIdentity` if the files belong to another node, `UnknownEntry` if a newer build wrote
    /// them, `DiskFailed` if a write or sync failed. `Io` if a file cannot be read.
    pub fn open(disk: &Arc<dyn Disk>, options: WalOptions) -> Result<Self, OpenError> {
        let segments = Segments::new(disk.clone(), &options.dir);
        let tables = TableCache::new(options.index_cache_bytes);
        let files = Files { segments: &segments, tables: &tables, cluster: options.cluster, node: options.node };
        let mut recovered = recover::recover(files, Depth::Footers)?;
        let supply = Supply::new(options.supply, options.segment_bytes);
        let ready = recovered.repair(files, &supply)?;

        let hot = HotBudget::new(options.hot_tail_bytes, options.hot_tail_total_bytes);
        let core = |(id, durable)| (id, Core::new(id, State::new(durable, hot.clone())));
        let stats = WalStats {
            segment: ready.tail.at.segment,
            durable_sequence: ready.tail.durable.sequence,
            ..WalStats::default()
        };
        let shared = Arc::new(Shared {
            queue: Queue::new(),
            halter: options.halter.clone(),
            segments,
            supply,
            partitions: Mutex::new(recovered.replay.partitions.into_iter().map(core).collect()),
            tables,
            hot,
            peers: Mutex::new(recovered.replay.peers),
            stats: Mutex::new(stats),
            sync_timer: Default::default(),
            manifest: Mutex::new(ready.manifest.get().clone()),
            manifest_store: Mutex::new(ready.manifest),
            cold: Mutex::new(recovered.cold.into_iter().collect()),
            wake_cleaner: Default::default(),
            damage: Default::default(),
            room: AtomicU64::new(0),
            lock: Mutex::default(),
        });

        let disk_timer = Arc::new(DiskTimer::default());
        let writer = Writer {
            shared: shared.clone(),
            commit_bytes: options.commit_bytes,
            disk_timer: disk_timer.clone(),
            file: ready.file,
            capacity: ready.capacity,
            tail: ready.tail,
            state: ready.state,
            pending: FairQueue::default(),
            batch: Vec::new(),
            waiting: Vec::new(),
            idle: IdleState::default(),
            relay: relay::Relay::start(),
        };

        let (stopping, stopped) = oneshot::channel();
        let (ended, supplier) = oneshot::channel();
        match options.supply {
            Some(_) => world::spawn_dedicated("wal-supply", supply::run(shared.clone(), ended)),
            None => drop(ended),
        }
        let (ended, cleaner) = oneshot::channel();
        world::spawn_dedicated("wal-cleaner", Cleaner::new(shared.clone(), options.clone()).run(ended));
        world::spawn_dedicated("wal", writer.run([supplier, cleaner], stopping));

        Ok(Wal { inner: Arc::new(Inner { options, shared, disk_timer, stopped: stopped.shared() }) })
    }

    /// Records the duration of each later sync of a batch.
    pub(crate) fn time_syncs(&self, timer: Arc<crate::telemetry::LatencyHistogram>) {
        self.inner.shared.sync_timer.get_or_init(|| timer);
    }

    /// Returns the log of a partition, which is empty if the partition is new.
    ///
    /// # Panics
    /// If `id` is one of the three highest ids, which are reserved for frames that belong to no partition.
    pub fn partition(&self, id: PartitionId) -> PartitionLog {
        assert!(id.0 < frame::FOOTERS, "partition id {id} is reserved for frames that belong to no partition");
        let shared = &self.inner.shared;
        let mut partitions = shared.partitions();
        let empty = || Core::new(id, State::new(DurableState::default(), shared.hot.clone()));
        let core = partitions.entry(id).or_insert_with(empty);
        PartitionLog::new(self.clone(), core.clone())
    }

    /// The usual size of a segment.
    pub(crate) fn segment_bytes(&self) -> u64 {
        self.inner.options.segment_bytes
    }

    /// All partitions that were recovered or opened, in order.
    pub fn partitions(&self) -> Vec<PartitionId> {
        self.inner.shared.partitions().keys().copied().collect()
    }

    /// The durable identities of peers, by node id.
    pub fn peers(&self) -> Vec<PeerIdentity> {
        self.inner.shared.peers.lock().expect("nothing panics while it holds the peers").values().copied().collect()
    }

    /// Saves the identity of a peer. When the future resolves, it is durable and [`Wal::peers`] returns it.
    pub fn save_peer(&self, peer: PeerIdentity) -> impl Future<Output = io::Result<()>> + Send + 'static {
        let (done, answer) = log::completion();
        if let Err(op) = self.push(Op::Peer { peer, done }, Urgency::Now) {
            op.fail(self.stopped_error());
        }
        answer
    }

    /// Keeps the data directory locked until the writer has ended, which may be after the last clone was dropped.
    /// Otherwise another process could open the directory and write to the same files.
    pub fn hold_lock(&self, lock: Arc<Box<dyn DiskLock>>) {
        *self.inner.shared.lock() = Some(lock);
    }

    /// Writes all queued operations and a final mark, and stops the writer. Later operations fail.
    pub fn close(&self) -> impl Future<Output = ()> + Send + 'static {
        self.inner.shared.queue.close();
        self.inner.stopped.clone().map(drop)
    }

    /// Counters since the WAL was opened.
    pub fn stats(&self) -> WalStats {
        *self.inner.shared.stats()
    }

    /// Marks the data directory as lost or outdated, so that it is never opened again. Durable when it returns.
    ///
    /// # Errors
    /// Any error of the disk. The node halts either way.
    pub fn mark_lost(&self, why: &str) -> io::Result<()> {
        identity::mark_lost(self.inner.shared.segments.disk(), &self.inner.options.dir, why)
    }

    /// Free space and its thresholds, as last measured.
    pub fn disk_space(&self) -> DiskSpace {
        self.inner.shared.supply.report()
    }

    /// Whether the disk has space for writes of clients, as last measured.
    pub fn space(&self) -> Space {
        self.inner.shared.supply.space()
    }

    /// Whether there is space for writes that lead to deletions, even if clients are refused.
    pub(crate) fn has_headroom(&self) -> bool {
        self.inner.shared.supply.has_headroom()
    }

    /// Bytes of entries that can still be written: the larger of the room in the current segment and the room in further ones.
    pub(crate) fn room(&self) -> u64 {
        let Shared { room, supply, .. } = &*self.inner.shared;
        room.load(Ordering::Relaxed).max(supply.room())
    }

    /// Halts the log to which this WAL belongs.
    pub(crate) fn halter(&self) -> &Halter {
        &self.inner.shared.halter
    }

    /// Whether the writer has no space even for the smallest segment.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.inner.shared.supply.is_blocked()
    }

    /// Refuses writes of clients while they would leave less than this many bytes for checkpoints.
    pub(crate) fn keep_free(&self, bytes: u64) {
        self.inner.shared.supply.keep_free(bytes);
    }

    /// Asks the thread that preallocates files to delete a preallocated file, for a caller that needs space in order to free more.
    /// The caller must need no more than the low threshold.
    pub(crate) fn request_space(&self) -> SpaceRequest {
        self.inner.shared.supply.request_space(0)
    }

    /// Writes the committed positions now, instead of along with the next batch. Does not wait for that.
    pub(crate) fn write_committed_positions(&self) {
        // If the writer has stopped, it has halted the node or has written the positions already.
        drop(self.push(Op::WriteCommitted, Urgency::Now));
    }

    /// How long the disk has been busy with the current batch; `None` if it is idle. Waiting for free space does not
    /// count.
    pub fn disk_busy_time(&self) -> Option<Duration> {
        self.inner.disk_timer.elapsed()
    }

    fn push(&self, op: Op, urgency: Urgency) -> Result<(), Op> {
        self.inner.shared.queue.push(op, urgency)
    }

    fn stopped_error(&self) -> io::Error {
        io::Error::other(if self.inner.shared.queue.is_poisoned() {
            "the write-ahead log failed"
        } else {
            "the write-ahead log is closed"
        })
    }

    fn reader(&self, partition: PartitionId) -> Reader<'_> {
        Reader { files: self.inner.shared.owned_by(&self.inner.options), partition }
    }
}

#[cfg(test)]
mod tests;
