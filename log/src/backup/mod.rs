//! Backups of a running cluster, and how a new cluster is restored from one.
//!
//! ```text
//!   running cluster ── back_up ──▶ backup directory ──┐
//!                                                     ├── restore ──▶ data directory of the first node of a new cluster
//!   data directories of stopped nodes ────────────────┘
//! ```
//!
//! A backup has one replica of each partition, as it is stored (`copy`): its entries, and its *base*, the checkpoint after
//! which a purged log begins. The cluster does not pause for it, so the copies end at different times. A restore cuts them
//! where they fit together (`cut`).
//!
//! **Invariant**: a backup is complete or absent. `backup.toml` is replaced last, and the bytes that it names never
//! change.
//! **Invariant**: a restored cluster has every record that was acknowledged before [`BackupSummary::as_of`], unless its
//! retention has deleted it.
//! **Invariant** (F46): no service of a restored cluster has read beyond the end of a partition that it reads.
//! **Invariant**: if a consumer's cursor commit is restored from a backup, so is everything that the consumer appended before
//! that commit.
//! **Invariant**: a restored cluster has another cluster id, so its nodes and those of the old one refuse each other.
//!
//! `docs/decisions/0014-backups.md` has the reasons, and `docs/internals/disk-format.md` describes the files.
mod copy;
mod cut;
mod file;
mod manifest;
mod replay;
mod restore;
mod serve;
mod source;
mod unpack;

pub use copy::{BackupOptions, BackupSource, BackupSummary, back_up};
#[doc(hidden)]
pub use replay::{BackupReplay, ReplayFailure, ReplayedLog};
pub use restore::{RestoreRequest, RestoreSummary, restore};
pub use source::RestoreSource;

use crate::error::OpenError;
use std::{
    error::Error,
    fmt, io,
    path::{Path, PathBuf},
};

/// A callback that gets the number of bytes that were just read from the cluster, or written to the new data directory.
pub type Progress<'a> = &'a mut (dyn FnMut(u64) + Send);

/// Why a backup or a restore failed. An earlier backup in the same directory is still complete.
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
    /// A file does not verify, or this build cannot read its content.
    #[error("{} is damaged: {reason}", path.display())]
    Damaged {
        /// The file or directory.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// A file or a directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
}

fn damaged<E: fmt::Display>(path: &Path) -> impl FnOnce(E) -> BackupError {
    move |reason| BackupError::Damaged { path: path.to_owned(), reason: reason.to_string() }
}

fn failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    move |source| OpenError::Io { what, path: path.to_owned(), source }.into()
}
