//! Halts: the reasons for which a node stops itself, each with a name and an exit code.
use crate::id::NodeId;
use std::fmt;

/// Why a node stops itself. Operators rely on the names: they appear on stderr and determine the exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// A durable write or sync failed; what is on disk since the last sync is unknown.
    DiskFailed(String),
    /// Bytes that were durable do not verify.
    Corrupt(String),
    /// This node's data is lost or older than what it once confirmed. Its id must not be used again.
    DataLoss(String),
    /// The data directory belongs to another node or another cluster.
    WrongIdentity(String),
    /// An entry of a kind this build does not know.
    UnknownEntry(String),
    /// This build cannot continue from the data that another build has written.
    IncompatibleBuild(String),
    /// The node has left its cluster.
    Removed(String),
}

impl Halt {
    /// The halt of a node that has left its cluster.
    pub(crate) fn removed(node: NodeId) -> Self {
        Halt::Removed(format!("node {node} has left the cluster; its directory may be deleted"))
    }

    /// The name that operators and monitoring match on.
    pub fn name(&self) -> &'static str {
        match self {
            Halt::DiskFailed(_) => "DISK_FAILED",
            Halt::Corrupt(_) => "CORRUPT",
            Halt::DataLoss(_) => "DATA_LOSS",
            Halt::WrongIdentity(_) => "WRONG_IDENTITY",
            Halt::UnknownEntry(_) => "UNKNOWN_ENTRY",
            Halt::IncompatibleBuild(_) => "INCOMPATIBLE_BUILD",
            Halt::Removed(_) => "REMOVED",
        }
    }

    /// The exit code of a process that halts for this reason; documented in `corduroy help exit-codes`.
    pub fn exit_code(&self) -> i32 {
        match self {
            Halt::DiskFailed(_) => 70,
            Halt::Corrupt(_) => 71,
            Halt::DataLoss(_) => 72,
            Halt::WrongIdentity(_) => 73,
            Halt::UnknownEntry(_) => 74,
            Halt::IncompatibleBuild(_) => 76,
            Halt::Removed(_) => 0,
        }
    }

    /// What happened, as text.
    pub fn detail(&self) -> &str {
        match self {
            Halt::DiskFailed(detail)
            | Halt::Corrupt(detail)
            | Halt::DataLoss(detail)
            | Halt::WrongIdentity(detail)
            | Halt::UnknownEntry(detail)
            | Halt::IncompatibleBuild(detail)
            | Halt::Removed(detail) => detail,
        }
    }
}

impl fmt::Display for Halt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name(), self.detail())
    }
}
