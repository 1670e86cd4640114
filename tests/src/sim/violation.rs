//! The invariants of a run.
use crate::checker::Rule;
use std::fmt;

/// The invariants. The shrinker only accepts plans that break the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// The product's code does not panic.
    NoPanic,
    /// Nodes start, and form a cluster.
    Start,
    /// A partition has at most one leader per term.
    OneLeader,
    /// All replicas have the same committed entries.
    EqualLogs,
    /// Term, vote and commit never decrease, and a node votes once in a term.
    NothingGoesBack,
    /// A Raft group stops only because of a fault.
    GroupsRun,
    /// A node halts only because of a fault, and for the matching reason.
    Halts,
    /// A fault has its direct effect, such as a dead process.
    FaultsWork,
    /// Committed entries are durable on a majority of the voters, and no durable entry has a later term than the vote
    /// on the same disk.
    Durable,
    /// No two leaders could be elected by different nodes, and a node gets a vote only when it has caught up.
    Voters,
    /// A node has one data directory, its id is never used again, and all replicas of a partition have the same first
    /// entry.
    Identity,
    /// Changes of the members are completed in time, and then nothing moves.
    Members,
    /// A damaged WAL is refused and left unchanged, or opens with every committed entry.
    Damage,
    /// Answers are correct: a subscription has no gaps, and a conditional append is at its offset.
    Answers,
    /// A healed majority elects leaders, serves, agrees and becomes ready in time.
    Liveness,
    /// All replicas agree after all nodes have recovered.
    Settling,
    /// Lookups by key and time match the logs, and the views of all replicas are equal.
    Views,
    /// All replicas of a topic with a retention refuse reads before its start, and have all records from there on.
    Retention,
    /// A backup has all records from before it began, and no others than the cluster.
    Backup,
    /// A rule of the log checker.
    Log(Rule),
    /// Enough happened in the run.
    Vacuous,
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant.
    pub invariant: Invariant,
    /// Where and how it was violated.
    pub detail: String,
}

impl Violation {
    pub(super) fn new(invariant: Invariant, detail: impl fmt::Display) -> Self {
        Violation { invariant, detail: detail.to_string() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.invariant, self.detail)
    }
}

/// `Err` ends the run.
pub(super) type CheckResult = Result<(), Violation>;
