//! Access to the internal state of a replica, for checks that no client could make.
use crate::{
    batch::CommandBatch,
    error::LogError,
    id::{LogId, NodeId, Offset, PartitionId, Term, Vote},
    partition::{Partition, WriteOutcome},
    raft::from_log_id,
    vitals::GroupMembership,
};
use openraft::{ServerState, async_runtime::watch::WatchReceiver as _};
use std::fmt;

/// Reads the consensus state of one replica, without side effects and without waiting.
pub struct Probe {
    partition: Partition,
}

impl fmt::Debug for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Probe").field(&self.partition).finish()
    }
}

/// Consensus state of a replica, from [`Probe::status`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The term in which this replica leads; `None` if it does not lead.
    pub leader_term: Option<Term>,
    /// The current Raft term of this replica.
    pub term: Term,
    /// The last entry of its log that it knows to be committed.
    pub committed: Option<LogId>,
    /// Whether its Raft group has stopped.
    pub stopped: bool,
}

/// The last membership in the log of a replica, from [`Probe::membership`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaMembership {
    /// The entry that holds the membership.
    pub entry: LogId,
    /// The sets of voters. There are two while the members change.
    pub voters: Vec<Vec<NodeId>>,
}

impl Probe {
    /// A probe of a hosted partition.
    pub fn new(partition: Partition) -> Self {
        Probe { partition }
    }

    /// Id of the partition.
    pub fn id(&self) -> PartitionId {
        self.partition.id()
    }

    /// Name of the partition: `topic/partition`.
    pub fn name(&self) -> String {
        self.partition.name()
    }

    /// The state as openraft reports it.
    pub fn status(&self) -> ReplicaStatus {
        let metrics = self.partition.raft().metrics();
        let metrics = metrics.borrow_watched();
        ReplicaStatus {
            leader_term: (metrics.state == ServerState::Leader).then_some(metrics.current_term),
            term: metrics.current_term,
            committed: metrics.local_committed.as_ref().map(from_log_id),
            stopped: metrics.running_state.is_err(),
        }
    }

    /// The last membership in the log, committed or not. `None`: the group has no members yet.
    pub fn membership(&self) -> Option<ReplicaMembership> {
        let GroupMembership { voters, id, .. } = self.partition.membership();
        let sets = voters.into_iter().map(|set| set.into_iter().collect());
        id.map(|entry| ReplicaMembership { entry, voters: sets.collect() })
    }

    /// The last entry of the checkpoint from which the replica was restored at the node's start. `None` if there was
    /// none.
    pub fn restored(&self) -> Option<LogId> {
        self.partition.restored()
    }

    /// The last durable vote, as the WAL reports it.
    pub fn vote(&self) -> Option<Vote> {
        self.partition.wal().vote()
    }

    /// The last entry, durable or not.
    pub fn last(&self) -> Option<LogId> {
        self.partition.wal().last()
    }

    /// The last durable entry, as the WAL reports it.
    pub fn last_durable(&self) -> Option<LogId> {
        self.partition.wal().last_durable()
    }

    /// The last purged entry.
    pub fn purged(&self) -> Option<LogId> {
        self.partition.wal().purged()
    }

    /// The last entry of the log before the replica moved away from this node. `None` if it never did.
    pub fn last_before_reset(&self) -> Option<LogId> {
        self.partition.wal().last_before_reset()
    }

    /// Whether the node has closed this replica.
    pub fn is_closed(&self) -> bool {
        self.partition.is_closed()
    }

    /// Whether this replica is quiet, so that openraft sends and gets no heartbeats.
    pub fn is_quiet(&self) -> bool {
        self.partition.is_quiet()
    }

    /// Ends the Raft group without closing the replica, as a defect would.
    pub async fn halt(&self) {
        self.partition.raft().shutdown().await.expect("its task ends");
    }

    /// The id of the entry at an index; `None` if the log does not have it.
    pub fn log_id(&self, index: u64) -> Option<LogId> {
        self.partition.wal().log_id(index)
    }

    /// Writes a command batch without checking its term and number, which a [`CommandWriter`](crate::CommandWriter)
    /// never does.
    ///
    /// # Errors
    /// As [`CommandWriter::write`](crate::CommandWriter::write).
    pub async fn write_unchecked(
        &self,
        batch: &CommandBatch,
    ) -> Result<impl Future<Output = Result<WriteOutcome, LogError>> + Send + use<>, LogError> {
        self.partition.write_unchecked(batch).await
    }

    /// The applied offset: the first one that cannot be read yet.
    pub fn end(&self) -> Offset {
        self.partition.applied_offset()
    }
}
