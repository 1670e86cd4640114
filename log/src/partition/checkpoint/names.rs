//! The file names of checkpoints, their tables (large service state) and their archives (entries kept from a purged log). Pure.
use crate::id::PartitionId;
use std::{
    fmt,
    path::{Path, PathBuf},
};

/// `<partition>-<index of the last entry>.ckpt`, `.rows` or `.archive`, with 16 hexadecimal digits for the partition and 20 decimal ones for the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileName {
    pub kind: FileKind,
    pub partition: PartitionId,
    pub index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
    Checkpoint,
    Table,
    Archive,
}

impl FileKind {
    fn extension(self) -> &'static str {
        match self {
            FileKind::Checkpoint => "ckpt",
            FileKind::Table => "rows",
            FileKind::Archive => "archive",
        }
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:020}.{}", self.partition.0, self.index, self.kind.extension())
    }
}

/// Suffix of a file that is still being written.
const UNFINISHED: &str = ".new";
/// Suffix of a file that could not be read.
const ASIDE: &str = ".damaged";

impl FileName {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (stem, extension) = name.split_once('.')?;
        let kind = [FileKind::Checkpoint, FileKind::Table, FileKind::Archive]
            .into_iter()
            .find(|kind| kind.extension() == extension)?;

        let (partition, index) = stem.split_once('-')?;
        let partition = PartitionId(u64::from_str_radix(partition, 16).ok()?);
        let found = FileName { kind, partition, index: index.parse().ok()? };
        (found.to_string() == name).then_some(found)
    }

    pub(super) fn unfinished(path: &Path) -> PathBuf {
        with_suffix(path, UNFINISHED)
    }

    /// Whether this is a file that was not written completely.
    pub(super) fn is_unfinished(name: &str) -> bool {
        name.strip_suffix(UNFINISHED).is_some_and(|name| FileName::parse(name).is_some())
    }

    pub(super) fn set_aside(path: &Path) -> PathBuf {
        with_suffix(path, ASIDE)
    }

    /// The original name of a file that could not be read and is kept as evidence.
    pub(super) fn parse_set_aside(name: &str) -> Option<Self> {
        FileName::parse(name.strip_suffix(ASIDE)?)
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
