//! Backups of a running cluster, and how a new cluster is restored from one.
//!
//! ```text
//!   running cluster ── ContinuousBackup, back_up ──▶ repository ──┐
//!                                                                 ├── restore ──▶ data directory of the first node of a new cluster
//!   data directories of stopped nodes ────────────────────────────┘
//!
//!   increments    1 ─── 2 ─── 3 ─── 4 ─── 5 ─── 6 ─── 7 ─── 8        the new entries of all partitions, every ten seconds
//!   full backups  └─ A ─┘                 └───── B ─────┘            all entries, once a day. 2 to 6 build on A, 7 and 8 on B
//! ```
//!
//! A *repository* is a bucket or a directory with encrypted objects, which never change. A backup has one replica of each partition, as
//! it is stored: its entries, and its *base*, the checkpoint after which a purged log begins. Nearly each increment is a *restore point*.
//! The cluster does not pause for it, so its logs end at slightly different times. A restore cuts them where they fit together (`cut`).
//!
//! **Invariant**: a restore point is complete or absent. Its increment is stored after all objects that it names.
//! **Invariant**: a restored cluster has every record that was acknowledged before [`RestorePoint::as_of`], unless its
//! retention has deleted it.
//! **Invariant** (F46): no service of a restored cluster has read beyond the end of a partition that it reads.
//! **Invariant**: if a consumer's cursor commit is restored from a backup, so is everything that the consumer appended before
//! that commit.
//! **Invariant**: a restored cluster has another cluster id, so its nodes and those of the old one refuse each other.
//!
//! `docs/internals/design.md` has the reasons, and `docs/internals/disk-format.md` describes the objects.

// The repository.
mod store;

mod objects;

mod chain;

// In the cluster: the answers to a backup.
mod ends;

mod serve;

// Writing a backup.
mod copy;

mod full;

mod series;

mod clean;

mod once;

mod continuous;

// Reading one.
mod points;

mod download;

mod source;

mod unpack;

mod cut;

mod restore;

mod replay;

pub use continuous::{BackupStatus, ContinuousBackup};
pub use copy::BackupSource;
pub use corduroy_tls::BackupKey;
pub use objects::{Location, Repository};
pub use once::{BackupOptions, back_up};
pub use points::{ClusterBackup, PointQuery, RestorePoint, find_point, list_points};
#[doc(hidden)]
pub use replay::{BackupReplay, ReplayFailure, ReplayedLog};
pub use restore::{RestoreRequest, RestoreSummary, restore};
pub use series::DEFAULT_KEEP;
pub use source::RestoreSource;
pub use store::{DirectoryStore, Store, StoreError};

use crate::{
    error::OpenError,
    id::{ClusterId, Offset},
};
use corduroy_proto::Timestamp;
use std::{
    error::Error,
    fmt, io,
    path::{Path, PathBuf},
};

/// The last restore point that a backup has stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSummary {
    /// The cluster that was copied.
    pub cluster: ClusterId,
    /// The backup has everything that was acknowledged before this time, by the clocks of the cluster.
    pub as_of: Timestamp,
    /// The time by which a restore finds the point. If nothing has changed since the point, it is before `as_of`.
    pub point: Timestamp,
    /// Number of topics, without `_cluster`.
    pub topics: u32,
    /// Number of their partitions.
    pub partitions: u32,
    /// Approximate bytes that a restore downloads.
    pub bytes: u64,
    /// Bytes that were read from the cluster.
    pub new_bytes: u64,
    /// The partitions that may lack acknowledged records, because they were left out or not available.
    pub skipped: Vec<String>,
    /// For each partition of `_people`: the repository has none of its records below this offset. Empty if that is unknown.
    pub key_starts: Vec<Offset>,
    /// What needs attention, each as a sentence.
    pub warnings: Vec<String>,
}

/// A callback that gets the number of bytes that were just downloaded, replayed, or written to the new data directory.
pub type Progress<'a> = &'a mut (dyn FnMut(u64) + Send);

/// Why a backup or a restore failed. Earlier restore points are still complete.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The request cannot be carried out. The text says what to do.
    #[error("{0}")]
    Refused(String),
    /// A partition could not be read for a minute.
    #[error("cannot copy {partition}: {reason}. If it is lost for good, go on with --without {partition}")]
    Unavailable {
        /// `topic/partition`.
        partition: String,
        /// Why the last attempt failed.
        reason: String,
    },
    /// The error of the [`BackupSource`].
    #[error("{0}")]
    Source(Box<dyn Error + Send + Sync>),
    /// A request to the store has failed.
    #[error("cannot {action} {url}: {error}")]
    Store {
        /// `read`, `write`, `list` or `delete`.
        action: &'static str,
        /// The object or the folder.
        url: String,
        /// The last error.
        error: StoreError,
    },
    /// Another writer has stored the next increment in the repository with this URL.
    #[error("another backup has written to {0} at the same time")]
    Conflict(String),
    /// The object with this URL does not exist.
    #[error("{0} is missing")]
    Missing(String),
    /// An object or a file does not verify, or this build cannot read its content.
    #[error("{} is damaged: {reason}", path.display())]
    Damaged {
        /// The URL of the object, the file, or the directory.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// A file or a directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
}

impl BackupError {
    /// Whether an object is not as it was stored.
    fn is_damage(&self) -> bool {
        matches!(self, BackupError::Damaged { .. } | BackupError::Missing(_))
    }

    /// Adds a sentence on how to get around the damage.
    fn with_advice(self, advice: &str) -> Self {
        match self {
            BackupError::Damaged { path, reason } => {
                BackupError::Damaged { path, reason: format!("{reason}. {advice}") }
            }
            BackupError::Missing(_) => BackupError::Refused(format!("{self}. {advice}")),
            other => other,
        }
    }
}

/// A time in RFC 3339, with all of its digits.
fn show_time(time: Timestamp) -> String {
    let time = i64::try_from(time.0).ok().and_then(|micros| jiff::Timestamp::from_microsecond(micros).ok());
    time.unwrap_or(jiff::Timestamp::MAX).to_string()
}

fn damaged<E: fmt::Display>(path: &Path) -> impl FnOnce(E) -> BackupError {
    move |reason| BackupError::Damaged { path: path.to_owned(), reason: reason.to_string() }
}

fn failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    move |source| OpenError::Io { what, path: path.to_owned(), source }.into()
}
