//! The status of a view: whether it can be read, how far it is, and how often and why it was rebuilt.
use crate::{
    id::{Offset, PartitionId},
    partition::AppliedState,
};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

/// Why a view was rebuilt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RebuildReason {
    /// There was no store, although the node is not new.
    Missing,
    /// The store did not open.
    Unopenable,
    /// The store was written by a build with another format.
    Version,
    /// A checksum did not match, or data was missing or unexpected.
    Damaged,
    /// An operation of the store returned an error.
    Failed,
    /// An operation of the store panicked.
    Panicked,
    /// The view has entries that the log does not have.
    AheadOfLog,
    /// The view has entries that were not applied on this node for a while.
    AheadOfApplied,
    /// The view was built from another log.
    OtherLog,
    /// The entries that the view needs next were purged.
    BehindPurge,
    /// Most of the store was for records that are deleted now.
    Oversized,
}

impl RebuildReason {
    /// All reasons.
    pub const ALL: [RebuildReason; 11] = [
        RebuildReason::Missing,
        RebuildReason::Unopenable,
        RebuildReason::Version,
        RebuildReason::Damaged,
        RebuildReason::Failed,
        RebuildReason::Panicked,
        RebuildReason::AheadOfLog,
        RebuildReason::AheadOfApplied,
        RebuildReason::OtherLog,
        RebuildReason::BehindPurge,
        RebuildReason::Oversized,
    ];

    /// The label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            RebuildReason::Missing => "missing",
            RebuildReason::Unopenable => "unopenable",
            RebuildReason::Version => "version",
            RebuildReason::Damaged => "damaged",
            RebuildReason::Failed => "failed",
            RebuildReason::Panicked => "panicked",
            RebuildReason::AheadOfLog => "ahead_of_log",
            RebuildReason::AheadOfApplied => "ahead_of_applied",
            RebuildReason::OtherLog => "other_log",
            RebuildReason::BehindPurge => "behind_purge",
            RebuildReason::Oversized => "oversized",
        }
    }
}

impl fmt::Display for RebuildReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The current activity of a view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ViewState {
    /// The store is being opened and verified.
    #[default]
    Opening,
    /// The view is being rebuilt. Partitions that are complete can be read.
    Rebuilding,
    /// The view follows the log.
    Following,
    /// The store keeps failing. It is retried after a pause.
    Failing,
}

impl fmt::Display for ViewState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ViewState::Opening => "opening",
            ViewState::Rebuilding => "rebuilding",
            ViewState::Following => "following",
            ViewState::Failing => "failing",
        })
    }
}

/// How far a view has processed a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewProgress {
    /// `topic/partition`.
    pub partition: String,
    /// The view has everything below this offset.
    pub built: Offset,
    /// The applied offset of the replica.
    pub end: Offset,
    /// Why the view does not continue with this partition, if it does not.
    pub trouble: Option<String>,
}

/// The status of one view of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewStatus {
    /// Name of the view.
    pub name: &'static str,
    /// Its current activity.
    pub state: ViewState,
    /// Whether it is paused, because the disk is nearly full.
    pub paused: bool,
    /// Its progress in each partition.
    pub partitions: Vec<ViewProgress>,
    /// How often it was rebuilt since the log was opened, by reason.
    pub rebuilds: Vec<(RebuildReason, u64)>,
    /// Why it was last rebuilt or failed.
    pub last: Option<String>,
}

impl ViewStatus {
    /// How many records it lags behind the applied offsets, over all partitions.
    pub fn behind(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.end.saturating_sub(partition.built)).sum()
    }

    /// How often it was rebuilt since the log was opened.
    pub fn rebuilt(&self) -> u64 {
        self.rebuilds.iter().map(|(_, times)| times).sum()
    }
}

impl fmt::Display for ViewStatus {
    /// One line of text.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let built: u64 = self.partitions.iter().map(|partition| partition.built.min(partition.end)).sum();
        let end: u64 = self.partitions.iter().map(|partition| partition.end).sum();
        write!(f, "{}, has {built} of {end} records of {} partitions", self.state, self.partitions.len())?;

        if self.rebuilt() > 0 {
            write!(f, ", rebuilt {} times", self.rebuilt())?;
        }
        if self.paused {
            f.write_str(", paused because the disk is nearly full")?;
        }
        if let Some(last) = &self.last {
            write!(f, " ({last})")?;
        }

        for ViewProgress { partition, trouble, .. } in &self.partitions {
            if let Some(trouble) = trouble {
                write!(f, "; {partition} is stuck: {trouble}")?;
            }
        }
        Ok(())
    }
}

/// The state of a partition in the [`Board`].
pub(super) struct Slot {
    pub name: String,
    pub applied: Arc<AppliedState>,
    pub built: Offset,
    pub trouble: Option<String>,
    /// Whether the view cannot be expected to continue soon.
    pub stuck: bool,
}

impl Slot {
    fn progress(&self) -> ViewProgress {
        ViewProgress {
            partition: self.name.clone(),
            built: self.built,
            end: self.applied.end(),
            trouble: self.trouble.clone(),
        }
    }
}

/// The status of a view, shared between its task and the callers that ask for the status.
#[derive(Default)]
pub(super) struct Board {
    inner: Mutex<BoardState>,
}

#[derive(Default)]
pub(super) struct BoardState {
    pub state: ViewState,
    pub paused: bool,
    pub slots: BTreeMap<PartitionId, Slot>,
    pub rebuilds: BTreeMap<RebuildReason, u64>,
    pub last: Option<String>,
}

impl Board {
    pub(super) fn lock(&self) -> MutexGuard<'_, BoardState> {
        self.inner.lock().expect("bookkeeping does not panic")
    }

    /// Whether a view has everything below `upto` of a partition, or should have it within moments because it follows
    /// the log.
    pub(super) fn is_close(&self, partition: PartitionId, upto: Offset) -> bool {
        let board = self.lock();
        let slot = board.slots.get(&partition);
        let has_it = slot.is_some_and(|slot| slot.built >= upto);
        let follows = board.state == ViewState::Following && !board.paused;
        has_it || (follows && slot.is_none_or(|slot| !slot.stuck))
    }

    pub(super) fn status(&self, name: &'static str) -> ViewStatus {
        let board = self.lock();
        ViewStatus {
            name,
            state: board.state,
            paused: board.paused,
            partitions: board.slots.values().map(Slot::progress).collect(),
            rebuilds: board.rebuilds.iter().map(|(reason, times)| (*reason, *times)).collect(),
            last: board.last.clone(),
        }
    }
}
