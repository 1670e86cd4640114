//! A change of a partition's leader, and its reason.
use crate::id::{NodeId, Term};
use corduroy_proto::Timestamp;
use std::time::Duration;

/// A partition has got a new leader, or its leader works again, as one of its replicas saw it. The first leader of a new partition is no change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderChange {
    /// When the replica noticed it, by its wall clock.
    pub time: Timestamp,
    /// Name of the partition, such as `orders/2`.
    pub partition: String,
    /// The term of the new leader.
    pub term: Term,
    /// The new leader.
    pub leader: NodeId,
    /// The leader before it. `None`: the replica has known none since it was opened.
    pub previous: Option<NodeId>,
    /// Why the previous leader does not lead any more.
    pub reason: ElectionReason,
    /// From the last sign of the previous leader to the first one of the new leader. A leader that failed may have worked for up to one
    /// heartbeat of this time. `None` without a previous leader.
    pub leaderless: Option<Duration>,
}

/// Why a partition needed a new leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionReason {
    /// The leader stopped answering: it was paused, overloaded or cut off, or its machine failed.
    Timeout,
    /// The process of the leader ended without a shutdown.
    ProcessDied,
    /// The leader handed over, because its node had to halt, for example after finding corruption.
    Halted,
    /// The leader reached no majority for a while, and then went on in the same term. Only the leader reports this.
    MajorityLost,
    /// The disk of the leader was too slow, or its entries reached no majority.
    SlowWrites,
    /// The disk of the leader was nearly full.
    DiskFull,
    /// The clock of the leader was far from the others'.
    WrongClock,
    /// The leader handed over, because its node was stopping.
    Shutdown,
    /// The leader handed over to the preferred node, or because its replica moves.
    Rebalance,
    /// The new leader has known no other one since it started.
    Start,
}

impl ElectionReason {
    /// All reasons.
    pub const ALL: [Self; 10] = [
        Self::Timeout,
        Self::ProcessDied,
        Self::Halted,
        Self::MajorityLost,
        Self::SlowWrites,
        Self::DiskFull,
        Self::WrongClock,
        Self::Shutdown,
        Self::Rebalance,
        Self::Start,
    ];

    /// Its name in metrics and log lines, such as `process-died`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::ProcessDied => "process-died",
            Self::Halted => "halted",
            Self::MajorityLost => "majority-lost",
            Self::SlowWrites => "slow-writes",
            Self::DiskFull => "disk-full",
            Self::WrongClock => "wrong-clock",
            Self::Shutdown => "shutdown",
            Self::Rebalance => "rebalance",
            Self::Start => "start",
        }
    }

    /// Whether a fault has caused it.
    pub fn is_fault(self) -> bool {
        !matches!(self, Self::Shutdown | Self::Rebalance | Self::Start)
    }
}
