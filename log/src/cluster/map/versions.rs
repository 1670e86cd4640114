//! The versions that new kinds of entries wait for.
//!
//! ```text
//!   each node registers what its build can read ──▶ the leader of `_cluster/0` raises the cluster's versions to the
//!   lowest of all nodes ──▶ nodes may write what is new in them, and a build that does not know them halts
//! ```
use crate::id::Format;
use corduroy_proto::v1::NodeRegistered;

/// What a build can read, or what the nodes of a cluster may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Versions {
    /// Of the log itself: its entries, its snapshots, and the rules by which it applies entries.
    pub protocol: u32,
    /// Of the events of services.
    pub format: Format,
}

impl Versions {
    /// What every cluster begins with. It must be equal in all builds, because maps depend on it.
    const FIRST: Versions = Versions { protocol: 8, format: Format::FIRST };

    /// From the fields of a message, where 0 means the first version.
    pub(crate) fn new(protocol: u32, format: u32) -> Self {
        Versions { protocol, format: Format(format) }.max(Self::FIRST)
    }

    /// What the build of a node can read.
    pub(crate) fn of(node: &NodeRegistered) -> Self {
        Self::new(node.protocol, node.format)
    }

    /// The lower of each version.
    pub(crate) fn min(self, other: Self) -> Self {
        Versions { protocol: self.protocol.min(other.protocol), format: self.format.min(other.format) }
    }

    /// The higher of each version.
    pub(crate) fn max(self, other: Self) -> Self {
        Versions { protocol: self.protocol.max(other.protocol), format: self.format.max(other.format) }
    }

    /// Whether any version is higher than in `other`.
    pub(crate) fn exceeds(self, other: Self) -> bool {
        self.max(other) != other
    }

    /// Checks that a build that knows these versions can run in a cluster that uses the others.
    pub(crate) fn check(self, used: Self) -> Result<(), String> {
        let outdated = |what: &str, used: u32, known: u32| {
            Err(format!(
                "this cluster uses {what} {used}, but this build knows only those up to {known}: run a newer build"
            ))
        };
        if used.protocol > self.protocol {
            return outdated("protocol version", used.protocol, self.protocol);
        }
        if used.format > self.format {
            return outdated("event format", used.format.0, self.format.0);
        }
        Ok(())
    }
}

impl Default for Versions {
    fn default() -> Self {
        Self::FIRST
    }
}
