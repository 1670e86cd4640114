//! The *keeper*: the task that owns a view's store. It opens, verifies, updates, reads and replaces the store.
//!
//! ```text
//!              ┌──────────────── anything wrong with the store ────────────────┐
//!              ▼                                                               │
//!   New ─▶ Waiting ─▶ Building (NAME.7.new) ─▶ closed, renamed ─▶ Verifying ─▶ Following (NAME.7)
//!    └──────────────────────── a store exists ────────────────────────▲
//! ```
//!
//! The task works in small steps and handles requests between them. It publishes its status on a `Board`, which other tasks read. The
//! *generation* of a store is the number in its name (7 above).
mod follow;
mod stores;
mod sweep;

use super::{
    View, ViewReader,
    scan::{Positions, Scan},
    source::{Progress, ViewSource},
    status::{Board, Slot},
};
use crate::{
    id::{Offset, PartitionId},
    wal::Wal,
    world::{self, Instant, StoreError, ViewStore, Views},
};
use corduroy_proto::Backoff;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// How often the task checks for new entries.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often the task checks for new entries while a read is waiting.
const READ_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A read that waits for the view.
pub(super) trait PendingRead: Send {
    /// Whether the caller has stopped waiting.
    fn is_abandoned(&self) -> bool;
    /// Reads and sends the result to the caller. Returns an error of the store.
    fn run(self: Box<Self>, reader: &ViewReader<'_>) -> Result<(), StoreError>;
}

/// A read that waits until the view has everything of a partition below `upto`.
struct QueuedRead {
    partition: PartitionId,
    upto: Offset,
    reading: Box<dyn PendingRead>,
}

/// Whether a partition was deleted.
pub(super) type IsDeleted = Arc<dyn Fn(PartitionId) -> bool + Send + Sync>;

/// A request to the task.
pub(super) enum Request {
    /// Follow this partition.
    Attach(ViewSource),
    /// Stop following this partition.
    Detach(PartitionId),
    /// Remove the data of deleted partitions.
    Forget(IsDeleted),
    /// Read when the view has everything of the partition below `upto`.
    Read { partition: PartitionId, upto: Offset, reading: Box<dyn PendingRead> },
    /// Close the store and end the task.
    Close(oneshot::Sender<()>),
}

/// The state of a partition in the view.
enum Stage {
    /// Not checked yet.
    Unknown,
    /// The view is ahead of the applied entries.
    Early { since: Instant },
    /// The view has everything up to this position.
    At(Progress),
    /// The view cannot continue. It is retried at `until`, if set. Everything below `built` can be read.
    Stuck { until: Option<Instant>, built: Option<Offset> },
}

struct FollowedPartition {
    source: ViewSource,
    stage: Stage,
    /// The keys of records below this offset were deleted.
    swept: Offset,
}

enum Phase {
    New,
    /// A new store will be created at `until`.
    Waiting {
        until: Instant,
    },
    Verifying {
        store: Box<dyn ViewStore>,
        scan: Scan,
    },
    Building {
        store: Box<dyn ViewStore>,
    },
    Following {
        store: Box<dyn ViewStore>,
        since: Instant,
    },
}

/// When to do the next step.
enum Next {
    More,
    Idle(Duration),
}

/// The task of one view; see the module documentation.
pub(super) struct Keeper {
    view: Arc<dyn View>,
    views: Arc<dyn Views>,
    /// The folder with the stores.
    dir: PathBuf,
    cache_bytes: u64,
    wal: Wal,
    /// Whether the data directory is new, so that a missing store is normal.
    is_new: bool,
    board: Arc<Board>,
    phase: Phase,
    /// Generation and path of the current store.
    generation: u64,
    path: PathBuf,
    /// The positions in the store.
    positions: Positions,
    followed: BTreeMap<PartitionId, FollowedPartition>,
    /// The partition that was processed last.
    last_processed: PartitionId,
    reads: Vec<QueuedRead>,
    is_deleted: Option<IsDeleted>,
    deleted: BTreeSet<PartitionId>,
    sweep: Option<sweep::Sweep>,
    /// The most bytes of indexes that this store has had at once.
    peak_bytes: u64,
    /// Since when a new store would save enough space.
    shrunk_since: Option<Instant>,
    /// Whether a partition has left this store since it was opened.
    has_lost_partition: bool,
    /// `None`: no store has failed lately.
    backoff: Option<Backoff>,
    /// Since when there are changes that were not flushed.
    unflushed_since: Option<Instant>,
}

impl Keeper {
    pub(super) fn new(
        view: Arc<dyn View>,
        views: Arc<dyn Views>,
        dir: PathBuf,
        cache_bytes: u64,
        wal: Wal,
        is_new: bool,
        board: Arc<Board>,
    ) -> Self {
        Keeper {
            view,
            views,
            dir,
            cache_bytes,
            wal,
            is_new,
            board,
            phase: Phase::New,
            generation: 0,
            path: PathBuf::new(),
            positions: Positions::new(),
            followed: BTreeMap::new(),
            last_processed: PartitionId::default(),
            reads: Vec::new(),
            is_deleted: None,
            deleted: BTreeSet::new(),
            sweep: None,
            peak_bytes: 0,
            shrunk_since: None,
            has_lost_partition: false,
            backoff: None,
            unflushed_since: None,
        }
    }

    /// Runs until it is closed or all senders of requests are dropped.
    pub(super) async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Request>) {
        loop {
            loop {
                match requests.try_recv() {
                    Ok(Request::Close(done)) => return self.close(done),
                    Ok(request) => self.handle(request),
                    Err(mpsc::error::TryRecvError::Empty) => break,
                    Err(mpsc::error::TryRecvError::Disconnected) => return,
                }
            }

            let began = Instant::now();
            let next = self.step();
            self.serve_reads();

            let pause = match next {
                // Background work uses at most half of the time, so that the log has the rest.
                Next::More if self.reads.is_empty() => began.elapsed(),
                Next::More => Duration::ZERO,
                Next::Idle(pause) => pause,
            };

            if pause.is_zero() {
                world::yield_now().await;
                continue;
            }
            match world::timeout(pause, requests.recv()).await {
                Ok(Some(Request::Close(done))) => return self.close(done),
                Ok(Some(request)) => self.handle(request),
                Ok(None) => return,
                Err(_) => {}
            }
        }
    }

    fn close(self, done: oneshot::Sender<()>) {
        let closed = match self.phase {
            Phase::Following { store, .. } | Phase::Building { store } | Phase::Verifying { store, .. } => {
                store.close()
            }
            Phase::New | Phase::Waiting { .. } => Ok(()),
        };
        if let Err(error) = closed {
            tracing::warn!(view = self.view.name(), %error, "cannot close the view's store; the next start verifies it");
        }
        let _ = done.send(());
    }

    fn handle(&mut self, request: Request) {
        match request {
            Request::Attach(source) => {
                let name = source.name.clone();
                let applied = source.applied.clone();
                let slot = Slot { name, applied, built: 0, trouble: None, stuck: false };
                self.board.lock().slots.insert(source.id, slot);
                self.deleted.remove(&source.id);
                self.followed.insert(source.id, FollowedPartition { source, stage: Stage::Unknown, swept: 0 });
            }
            Request::Detach(partition) => {
                self.board.lock().slots.remove(&partition);
                self.followed.remove(&partition);
            }
            Request::Forget(is_deleted) => {
                self.is_deleted = Some(is_deleted);
                self.find_deleted();
            }
            Request::Read { partition, upto, reading } => self.reads.push(QueuedRead { partition, upto, reading }),
            Request::Close(done) => drop(done.send(())),
        }
    }

    /// Finds partitions in the store that were deleted.
    fn find_deleted(&mut self) {
        if let Some(is_deleted) = &self.is_deleted {
            let deleted = self.positions.keys().filter(|id| is_deleted(**id) && !self.followed.contains_key(id));
            self.deleted.extend(deleted);
        }
    }

    fn step(&mut self) -> Next {
        match &self.phase {
            Phase::New => {
                self.open_newest();
                Next::More
            }
            Phase::Waiting { until } => match *until - Instant::now() {
                Duration::ZERO => {
                    self.create();
                    Next::More
                }
                pause => Next::Idle(pause.min(POLL_INTERVAL)),
            },
            Phase::Verifying { .. } => {
                self.verify();
                Next::More
            }
            Phase::Building { .. } | Phase::Following { .. } => self.follow(),
        }
    }

    /// Serves the reads for which the view has enough.
    fn serve_reads(&mut self) {
        if self.reads.is_empty() {
            return;
        }

        let mut failed = None;
        for QueuedRead { partition, upto, reading } in std::mem::take(&mut self.reads) {
            if reading.is_abandoned() || !self.followed.contains_key(&partition) {
                continue;
            }

            let built = match self.followed.get(&partition).map(|followed| &followed.stage) {
                Some(Stage::At(progress)) => progress.built(),
                Some(Stage::Stuck { built, .. }) => *built,
                _ => None,
            };
            match self.store().filter(|_| failed.is_none() && built.is_some_and(|built| built >= upto)) {
                Some(store) => failed = reading.run(&ViewReader::new(store, partition)).err(),
                None => self.reads.push(QueuedRead { partition, upto, reading }),
            }
        }

        if let Some(error) = failed {
            self.discard_failed(&error);
        }
    }
}
