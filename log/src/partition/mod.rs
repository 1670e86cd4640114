//! One partition of one node: append, read, subscribe.
//!
//! `Partition` is the handle of a replica, and `Core` is the state that its clones and tasks share. The submodules add methods to both.
//!
//! ```text
//!   submit ──▶ queue ──▶ proposer ──▶ Raft ──▶ WAL, followers ──▶ commit ──▶ AppliedState ──▶ Ack
//!    checks,              joins queued appends into one batch,          │
//!    encodes              assigns the log time, pipelines               └──▶ readers, subscribers
//! ```
//!
//! On a restart, a replica loads its newest `checkpoint`, applies the committed entries after it and joins its Raft group.
//!
//! The leader does not assign offsets. Every replica computes the same ones from the batches in the log (`AppliedState`). Readers see only
//! records below the *applied offset*, so uncommitted records are never visible.
//!
//! **Invariant**: an [`Ack`] is sent after the entry is on disk at a majority and applied here. Appends to one partition are acknowledged
//! in the order in which they were submitted, and get ascending offsets in that order.
mod append;
mod applied;
mod archive_repair;
mod backup;
pub(crate) mod checkpoint;
mod command_writer;
mod copy_limit;
mod cursors;
pub(crate) mod fold;
mod leader_changes;
mod leadership;
mod limit_usage;
mod lookup;
mod machine;
mod members;
mod quiet;
mod read;
mod retention;
mod service;
mod snapshot;
mod subscribe;
mod types;

pub use append::{AppendOptions, Expect};
#[cfg(any(test, feature = "testing"))]
pub(crate) use checkpoint::table_of;
pub use checkpoint::{ScratchTables, Table};
pub use command_writer::{CommandWriter, WriteOutcome};
pub use cursors::{CURSOR_NAME_BYTES, ProjectionCursor, check_cursor_name};
pub(crate) use cursors::{ChangeResult, Intent};
pub use limit_usage::LimitUsage;
pub use machine::{CommittedEntry, Machine, MachineFactory, MachineImage, TableImage};
pub use retention::RetentionDelay;
pub use types::{PartitionInfo, PlacedBatch, ReadResult, Role};

pub(crate) use append::{AppendQueue, check_key_placement};
pub(crate) use applied::{AppliedState, Image};
pub(crate) use archive_repair::BlockRepair;
pub(crate) use checkpoint::{Checkpoints, Owner, Policy, ReceivedSnapshot, Scheduler};
pub(crate) use copy_limit::CopyLimit;
pub(crate) use fold::FoldOptions;
pub(crate) use retention::PurgeRules;
pub(crate) use types::bounds_request;

use crate::{
    error::LogError,
    halt::Halt,
    id::{LogId, NodeId, Offset, PartitionId},
    limits::Limits,
    peer::Peers,
    raft::{self, CommitClock, LogStore, Network, Raft, RaftConfig, StateMachine, StreamFloor},
    timing::Timing,
    view::{ViewSet, ViewSource},
    vitals::{Budget, QuietGroups, Vitals, Voters},
    wal::{PartitionLog, Wal},
    world::{Env, Instant},
};
use futures::FutureExt as _;
use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use std::{
    fmt, io,
    sync::{Arc, Mutex},
};

/// The parts of a node that all its partitions share.
pub(crate) struct NodeContext {
    pub node: NodeId,
    pub env: Env,
    pub wal: Wal,
    pub peers: Arc<Peers>,
    pub checkpoints: Scheduler,
    pub views: ViewSet,
    pub raft_config: Arc<RaftConfig>,
    pub limits: Limits,
    pub timing: Timing,
    /// Limits the bytes accepted from clients and not yet committed, over all partitions.
    pub in_flight: Arc<Budget>,
    /// Limits the bytes per second sent to new replicas, over all partitions.
    pub copy_limit: Arc<CopyLimit>,
    pub vitals: Arc<Vitals>,
    pub quiet: Arc<QuietGroups<Instant>>,
    pub backup: backup::BackupPosition,
}

/// This node's replica of a partition. Clones share it.
#[derive(Clone)]
pub struct Partition {
    core: Arc<Core>,
}

pub(crate) struct Core {
    id: PartitionId,
    topic: String,
    /// Where the replicas should be, the preferred leader first.
    order: Mutex<Arc<[NodeId]>>,
    /// The replicas that must leave the leadership to others, because of their build of the service.
    followers_only: Mutex<Vec<NodeId>>,
    voters: Arc<Voters>,
    host: Arc<NodeContext>,
    raft: Raft,
    /// State of the Raft group, as openraft publishes it.
    metrics: raft::Metrics,
    log: LogStore,
    applied: Arc<AppliedState>,
    appends: AppendQueue,
    leadership: leadership::Leadership,
    last_leader: leader_changes::LastLeader,
    /// Number of the newest [`CommandWriter`]. Locked while a command batch is sent to Raft, so that no batch of an earlier writer can
    /// follow one of a later writer.
    newest_writer: tokio::sync::Mutex<u64>,
    /// Locked while a chunk of a snapshot is handled, and after the last one until the snapshot is installed.
    receiving: tokio::sync::Mutex<()>,
    /// Keeps the log from being purged while a backup reads it.
    backup: tokio::sync::Mutex<backup::BackupLeases>,
    retention: Mutex<retention::RetentionState>,
    stream_floor: Arc<StreamFloor>,
    opened: Instant,
    /// Number of committed entries that were applied on top of the checkpoint when the partition opened.
    replayed: u64,
    /// Last entry in the checkpoint from which the replica was restored, if any.
    restored: Option<LogId>,
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Partition").field("id", &self.core.id).field("topic", &self.core.topic).finish_non_exhaustive()
    }
}

impl Partition {
    /// Recovers this node's replica from its checkpoint and the log after it, and starts its Raft group. The partition
    /// may have been closed on this node before, even by the same process.
    ///
    /// # Errors
    /// The reason for which the node must halt. It need not halt if the cause is a damaged entry whose repair the WAL waits for. Opening
    /// the WAL reads little of the log, so damage in other places is found here.
    pub(crate) async fn open(
        host: Arc<NodeContext>,
        id: PartitionId,
        topic: String,
        order: Vec<NodeId>,
        options: FoldOptions,
        mut machine: Option<Box<dyn Machine>>,
        lacks_service: bool,
    ) -> Result<Self, Halt> {
        let scratch = host.checkpoints.checkpoints().scratch_tables(id);
        machine.iter_mut().for_each(|machine| machine.set_scratch_tables(&scratch));
        let applied = Arc::new(AppliedState::new(options, machine));
        if lacks_service {
            applied.set_lacks_machine();
        }

        let wal = host.wal.partition(id);
        let name = format!("{topic}/{}", id.partition());
        let restored = restore_checkpoint(&host, &wal, &applied, &name).await?;
        let at_checkpoint = applied.position();

        let log = LogStore::new(wal, CommitClock::new(host.node, host.vitals.telemetry.clone()));
        let machine = StateMachine::new(applied.clone(), log.clone(), host.checkpoints.checkpoints().clone());
        let replayed = machine.catch_up().await.map_err(|error| unreadable(&name, &error))?;
        let voters = machine.check_tail().await.map_err(|error| unreadable(&name, &error))?;

        // Not before the replay has ended, because a new checkpoint would replace those of another state version.
        host.checkpoints.watch(applied.clone(), log.wal().clone(), at_checkpoint);

        let voters = Arc::new(Voters::new(voters));
        let stream_floor = Arc::<StreamFloor>::default();
        let network = Network::new(id, voters.clone(), stream_floor.clone(), &host);
        let raft = Raft::new(host.node, host.raft_config.clone(), network, log.clone(), machine).await;
        // `check_tail` has just read the same entries without an error, so an error of openraft means that they contradict each other.
        let raft = raft.map_err(|fatal| Halt::Corrupt(format!("{name} cannot start: {fatal}")))?;

        let (appends, queues) = AppendQueue::new(host.limits.in_flight_bytes, host.in_flight.clone());
        let metrics = raft.metrics();
        let core = Arc::new(Core {
            id,
            topic,
            order: Mutex::new(order.into()),
            followers_only: Mutex::default(),
            voters,
            host,
            raft,
            metrics,
            log,
            applied,
            appends,
            leadership: leadership::Leadership::default(),
            last_leader: Mutex::default(),
            newest_writer: tokio::sync::Mutex::default(),
            receiving: tokio::sync::Mutex::default(),
            backup: tokio::sync::Mutex::default(),
            retention: Mutex::default(),
            stream_floor,
            opened: Instant::now(),
            replayed,
            restored,
        });

        append::start(&core, queues);
        core.host.views.attach(&core.source());
        Ok(Partition { core })
    }

    /// Whether both are the same replica, and not one that was closed and opened again.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.core, &other.core)
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.core.raft
    }

    /// The partition's log in the WAL, for checks.
    #[cfg(feature = "testing")]
    pub(crate) fn wal(&self) -> &PartitionLog {
        self.core.log.wal()
    }

    /// Whether [`Partition::stop`] was called.
    #[cfg(feature = "testing")]
    pub(crate) fn is_closed(&self) -> bool {
        self.core.applied.is_closed()
    }

    /// Last entry in the checkpoint from which the replica was restored, if any.
    pub(crate) fn restored(&self) -> Option<LogId> {
        self.core.restored
    }

    /// Number of entries that were applied on top of the checkpoint when the partition opened.
    pub(crate) fn replayed(&self) -> u64 {
        self.core.replayed
    }

    /// Why the Raft group has ended although nobody stopped it. `None`: it runs, or was stopped.
    pub(crate) fn halt_reason(&self) -> Option<String> {
        self.core.end_reason().filter(|_| !self.core.applied.is_closed())
    }

    pub(crate) async fn stop(&self) {
        self.core.applied.close();
        self.core.host.views.detach(self.core.id);
        if let Err(error) = self.core.raft.shutdown().await {
            tracing::warn!(partition = %self.name(), %error, "the Raft group did not stop cleanly");
        }
        self.wake();
    }

    /// Topic number and partition number.
    pub fn id(&self) -> PartitionId {
        self.core.id
    }

    /// Topic name and partition number, such as `order/2`.
    pub fn name(&self) -> String {
        self.core.name()
    }

    /// First offset that cannot be read yet on this replica.
    pub fn applied_offset(&self) -> Offset {
        self.core.applied.end()
    }

    /// Current state of this replica, as this node knows it. Contacts no other node.
    pub fn info(&self) -> PartitionInfo {
        let core = &self.core;
        let has_ended = core.end_reason().is_some();
        let bounds = core.bounds();
        let metrics = core.metrics.borrow_watched();
        let role = match (has_ended, metrics.state) {
            (true, _) | (_, ServerState::Shutdown) => Role::Halted,
            (_, ServerState::Leader) => Role::Leader,
            (_, ServerState::Follower) => Role::Follower,
            (_, ServerState::Candidate) => Role::Candidate,
            (_, ServerState::Learner) => Role::Learner,
        };

        PartitionInfo {
            topic: core.topic.clone(),
            partition: core.id.partition(),
            id: core.id,
            // A halted replica does not learn of new leaders.
            leader: metrics.current_leader.filter(|_| !has_ended),
            term: metrics.current_term,
            replicas: self.order().to_vec(),
            start: bounds.start,
            end: bounds.end,
            role,
        }
    }
}

/// Installs the newest checkpoint of a partition in `applied`. Returns the last entry of that checkpoint.
async fn restore_checkpoint(
    host: &NodeContext,
    wal: &PartitionLog,
    applied: &Arc<AppliedState>,
    name: &str,
) -> Result<Option<LogId>, Halt> {
    if wal.last() != wal.last_durable() {
        // openraft assumes that everything it finds is synced. After a restart it is, but not if the partition was
        // closed a moment ago.
        wal.flushed().await.map_err(|error| unreadable(name, &error))?;
    }
    host.checkpoints.checkpoints().restore(wal, applied).map_err(|error| error.into_halt(name))
}

/// The halt reason for a partition whose files cannot be read when it opens.
fn unreadable(partition: &str, error: &io::Error) -> Halt {
    let what = format!("{partition} cannot be opened: {error}");
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Halt::Corrupt(what),
        _ => Halt::DiskFailed(what),
    }
}

impl Core {
    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.id.partition())
    }

    /// Why the Raft group has ended. `None`: it runs.
    fn end_reason(&self) -> Option<String> {
        let mut metrics = self.metrics.clone();
        if let Err(error) = &metrics.borrow_and_update().running_state {
            return Some(error.to_string());
        }

        // A panic leaves the metrics as they were, and closes their channel.
        let is_closed = matches!(metrics.changed().now_or_never(), Some(Err(_)));
        is_closed.then(|| "its Raft task has panicked".to_owned())
    }

    /// Refuses a request if the Raft group has ended.
    fn check_running(&self) -> Result<(), LogError> {
        let Some(why) = self.end_reason() else { return Ok(()) };
        // The node sends heartbeats for a quiet (idle) replica without openraft. They must end, so that the followers elect another
        // leader.
        self.wake();
        Err(LogError::Stopped(format!("{} on node {}: {why}", self.name(), self.host.node)))
    }

    /// The partition as input for views.
    fn source(&self) -> ViewSource {
        ViewSource {
            id: self.id,
            name: self.name(),
            topic: self.topic.clone(),
            key_index: self.applied.has_key_index(),
            applied: self.applied.clone(),
            log: self.log.wal().clone(),
            state: self.applied.indexed_state(),
        }
    }

    fn not_leader(&self, leader: Option<NodeId>) -> LogError {
        // Never name this node as the leader: it has just refused the request because it does not lead.
        let leader = leader.filter(|leader| *leader != self.host.node);
        LogError::NotLeader { asked: self.host.node, partition: self.name(), leader }
    }
}
