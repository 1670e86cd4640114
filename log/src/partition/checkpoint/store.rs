//! The `checkpoints` folder: writes, reads and removes checkpoints and their tables.
use super::{
    file::{self, FileError, Owner},
    names::{FileKind, FileName},
    table::{self, Table},
};
use crate::{
    error::OpenError,
    partition::fold::SnapshotError,
    topic::PartitionId,
    world::{Disk, DiskFile, Halt},
};
use bytes::Bytes;
use corduroy_proto::v1 as pb;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
};

/// Why a checkpoint cannot be read back.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

impl From<table::OpenError> for ReadError {
    fn from(error: table::OpenError) -> Self {
        match error {
            table::OpenError::Io(error) => ReadError::Io(error),
            table::OpenError::File(error) => ReadError::File(error),
        }
    }
}

/// Why a checkpoint could not be written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// The disk is full, or the file could not be created. Nothing has changed, and a later attempt may succeed.
    #[error("not written: {0}")]
    Refused(io::Error),
    /// Reading the new file back gave an error or other content.
    #[error("reading the new checkpoint back failed: {0}")]
    ReadBack(ReadError),
    /// The disk has failed, so its content is unknown.
    #[error(transparent)]
    Disk(io::Error),
}

/// The checkpoint files of one partition, by the index of their last entry.
#[derive(Debug, Default)]
struct PartitionFiles {
    /// The last checkpoint that was written or restored, and the table that it names.
    newest: Option<(u64, Option<u64>)>,
    /// Other checkpoints: the one before the newest, skipped ones, and ones not read yet.
    others: Vec<u64>,
    /// All tables.
    tables: BTreeSet<u64>,
}

/// The `checkpoints` folder of a data directory.
#[derive(Debug)]
pub(crate) struct Store<D: Disk> {
    disk: D,
    dir: PathBuf,
    owner: Owner,
    /// Halts the node when a table that is in use cannot be read.
    halt: fn(Halt),
    files: Mutex<BTreeMap<PartitionId, PartitionFiles>>,
}

impl<D: Disk> Store<D> {
    /// Opens the folder, or creates it. Removes files that were not written completely.
    pub(crate) fn open(disk: D, data_dir: &Path, owner: Owner, halt: fn(Halt)) -> Result<Self, OpenError> {
        let dir = data_dir.join("checkpoints");
        let open = || {
            disk.create_dir_all(&dir)?;
            let mut files: BTreeMap<PartitionId, PartitionFiles> = BTreeMap::new();
            for name in disk.list(&dir)? {
                match FileName::parse(&name) {
                    Some(FileName { kind: FileKind::Checkpoint, partition, index }) => {
                        files.entry(partition).or_default().others.push(index);
                    }
                    Some(FileName { kind: FileKind::Table, partition, index }) => {
                        files.entry(partition).or_default().tables.insert(index);
                    }
                    None if FileName::is_unfinished(&name) => disk.remove_file(&dir.join(&name))?,
                    None if FileName::is_set_aside(&name) => {}
                    None => tracing::warn!(folder = %dir.display(), name, "ignoring a file that is no checkpoint"),
                }
            }
            Ok(files)
        };
        match open() {
            Ok(files) => Ok(Store { disk, dir, owner, halt, files: Mutex::new(files) }),
            Err(source) => Err(OpenError::Io { what: "cannot open", path: dir, source }),
        }
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<PartitionId, PartitionFiles>> {
        self.files.lock().expect("no panic while it is locked")
    }

    pub(crate) fn path(&self, partition: PartitionId, index: u64) -> PathBuf {
        self.dir.join(FileName { kind: FileKind::Checkpoint, partition, index }.to_string())
    }

    fn table_path(&self, partition: PartitionId, index: u64) -> PathBuf {
        self.dir.join(FileName { kind: FileKind::Table, partition, index }.to_string())
    }

    /// Checkpoints of a partition that may be restored, newest first.
    pub(crate) fn candidates(&self, partition: PartitionId) -> Vec<u64> {
        let files = self.files();
        let Some(files) = files.get(&partition) else { return Vec::new() };
        // There is a newest one if the partition was open before in this process.
        let newest = files.newest.map(|(index, _)| index);
        let mut found: Vec<u64> = files.others.iter().copied().chain(newest).collect();
        found.sort_unstable();
        found.reverse();
        found
    }

    /// Makes this checkpoint the newest one.
    pub(crate) fn set_newest(&self, partition: PartitionId, index: u64, snapshot: &pb::PartitionSnapshot) {
        let mut files = self.files();
        let files = files.entry(partition).or_default();
        let before = files.newest.replace((index, table_of(snapshot))).map(|(before, _)| before);
        files.others.extend(before);
        files.others.retain(|other| *other != index);
    }

    /// Index of the last checkpoint that was written or restored.
    pub(crate) fn newest(&self, partition: PartitionId) -> Option<u64> {
        self.files().get(&partition)?.newest.map(|(index, _)| index)
    }

    /// The partitions that have checkpoints.
    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        self.files().keys().copied().collect()
    }

    /// Reads and verifies a checkpoint.
    pub(crate) fn read(&self, partition: PartitionId, index: u64) -> Result<pb::PartitionSnapshot, ReadError> {
        let file = self.disk.open_read(&self.path(partition, index))?;
        let len = file.len()?;
        let mut header = [0; file::HEADER_LEN];
        if len >= file::HEADER_LEN as u64 {
            file.read_exact_at(0, &mut header)?;
        }
        // Checked before memory is allocated for the file.
        let expected = file::file_len(&self.owner, partition, &header)?;
        if len != expected {
            return Err(FileError::Damaged(format!("the file has {len} bytes, expected {expected}")).into());
        }
        let mut bytes = vec![0; len as usize];
        file.read_exact_at(0, &mut bytes)?;
        let body = file::decode_body(&self.owner, partition, &Bytes::from(bytes))?;
        let snapshot = pb::PartitionSnapshot::decode(body).map_err(SnapshotError::from)?;
        let last = snapshot.last.as_ref().map(|last| last.index);
        if last != Some(index) {
            return Err(FileError::Damaged(format!("ends with entry {last:?}, but its name says {index}")).into());
        }
        Ok(snapshot)
    }

    /// Opens the table that a checkpoint names.
    pub(crate) fn open_table(&self, partition: PartitionId, named: &pb::TableRef) -> Result<Table, ReadError> {
        let table = self.table(partition, named.index)?;
        match table.reference() == named {
            true => Ok(table),
            false => {
                let found = table.reference();
                Err(FileError::Damaged(format!("found the table {found:?}, expected {named:?}")).into())
            }
        }
    }

    fn table(&self, partition: PartitionId, index: u64) -> Result<Table, table::OpenError> {
        let path = self.table_path(partition, index);
        let file = self.disk.open_read(&path)?;
        let (disk, dir, halt) = (self.disk.clone(), self.dir.clone(), self.halt);
        // If several readers fail, only the first one can rename the file.
        let failed = Box::new(move |reason| {
            let aside = FileName::set_aside(&path);
            if disk.rename(&path, &aside).and_then(|()| disk.sync_dir(&dir)).is_ok() {
                tracing::error!(file = %aside.display(), "cannot read this table; renamed it to keep it as evidence");
            }
            halt(reason);
        });
        Table::open(file, &self.owner, partition, index, failed)
    }

    /// Writes the table for a new checkpoint, and reads all of it back. The steps are those of [`Store::write`].
    pub(crate) fn write_table(
        &self,
        partition: PartitionId,
        index: u64,
        rows: impl Iterator<Item = (Bytes, Bytes)>,
    ) -> Result<Table, WriteError> {
        let write = |file: &D::File| table::write(file, &self.owner, partition, index, rows);
        self.write_file(&self.table_path(partition, index), write)?;
        self.files().entry(partition).or_default().tables.insert(index);
        let read_back = self.table(partition, index).and_then(|table| table::verify(&table).map(|()| table));
        read_back.map_err(|error| {
            self.remove_table(partition, index);
            WriteError::ReadBack(error.into())
        })
    }

    /// Deletes a table that no checkpoint names.
    pub(crate) fn remove_table(&self, partition: PartitionId, index: u64) {
        self.files().entry(partition).or_default().tables.remove(&index);
        self.remove(std::iter::once(self.table_path(partition, index)));
    }

    /// Writes a checkpoint and reads it back. Only then removes the older ones, except the previous one.
    ///
    /// The order of the steps matters (R3): the file is written and synced under a temporary name, then renamed, then the folder is synced.
    pub(crate) fn write(&self, partition: PartitionId, snapshot: &pb::PartitionSnapshot) -> Result<(), WriteError> {
        let index = snapshot.last.as_ref().map_or(0, |last| last.index);
        let body = snapshot.encode_to_vec();
        if body.len() as u64 > file::MAX_BODY {
            let what = format!("the checkpoint has {} bytes, the limit is {}", body.len(), file::MAX_BODY);
            return Err(WriteError::Refused(io::Error::new(io::ErrorKind::FileTooLarge, what)));
        }
        let head = file::encode_header(&self.owner, partition, &body);
        self.write_file(&self.path(partition, index), |file| file.write_all_at(0, &[&head, &body]))?;
        let read_back = match self.read(partition, index) {
            Ok(found) if found == *snapshot => Ok(()),
            Ok(_) => Err(FileError::Damaged("the content differs from what was written".into()).into()),
            Err(error) => Err(error),
        };
        match read_back {
            Ok(()) => self.supersede(partition, index, table_of(snapshot)),
            // Nothing depends on the new file yet, so it can be deleted.
            Err(_) => self.remove(std::iter::once(self.path(partition, index))),
        }
        read_back.map_err(WriteError::ReadBack)
    }

    /// Writes a file that is complete and durable before it gets its name.
    fn write_file(&self, path: &Path, write: impl FnOnce(&D::File) -> io::Result<()>) -> Result<(), WriteError> {
        let side = FileName::unfinished(path);
        self.write_unfinished(&side, write)?;
        self.disk.rename(&side, path).map_err(WriteError::Disk)?;
        self.disk.sync_dir(&self.dir).map_err(WriteError::Disk)
    }

    /// Writes a temporary file. Nothing depends on it, so a full disk only means that there is no new checkpoint.
    fn write_unfinished(&self, side: &Path, write: impl FnOnce(&D::File) -> io::Result<()>) -> Result<(), WriteError> {
        let write = || -> Result<(), WriteError> {
            if self.disk.exists(side).map_err(WriteError::Refused)? {
                self.disk.remove_file(side).map_err(WriteError::Refused)?;
            }
            let file = self.disk.create_new(side).map_err(WriteError::Refused)?;
            write(&file).and_then(|()| file.sync_all()).map_err(|error| match error.kind() {
                io::ErrorKind::StorageFull
                | io::ErrorKind::QuotaExceeded
                | io::ErrorKind::FileTooLarge
                | io::ErrorKind::InvalidInput => WriteError::Refused(error),
                _ => WriteError::Disk(error),
            })
        };
        let written = write();
        if let Err(WriteError::Refused(_)) = &written {
            // Frees the space. If this fails, the next attempt or the next start removes the file.
            let _ = self.disk.remove_file(side);
        }
        written
    }

    /// Makes a verified checkpoint the newest one. Removes all others except the previous newest one, and all tables that neither of the
    /// two names.
    fn supersede(&self, partition: PartitionId, index: u64, table: Option<u64>) {
        let (mut gone, tables) = {
            let mut files = self.files();
            let files = files.entry(partition).or_default();
            let previous = files.newest.replace((index, table)).filter(|(previous, _)| *previous != index);
            let kept = [table, previous.and_then(|(_, table)| table)];
            let tables: Vec<u64> = files.tables.iter().copied().filter(|found| !kept.contains(&Some(*found))).collect();
            files.tables.retain(|found| kept.contains(&Some(*found)));
            (std::mem::replace(&mut files.others, previous.into_iter().map(|(index, _)| index).collect()), tables)
        };
        gone.retain(|other| *other != index);
        self.remove(gone.into_iter().map(|index| self.path(partition, index)));
        self.remove(tables.into_iter().map(|index| self.table_path(partition, index)));
    }

    /// Removes all checkpoints of a deleted partition.
    pub(crate) fn forget(&self, partition: PartitionId) {
        let Some(files) = self.files().remove(&partition) else { return };
        let newest = files.newest.map(|(index, _)| index);
        self.remove(files.others.into_iter().chain(newest).map(|index| self.path(partition, index)));
        self.remove(files.tables.into_iter().map(|index| self.table_path(partition, index)));
    }

    /// Deletes files. One that cannot be deleted, or returns after a power cut, does no harm, because the newest checkpoint is used.
    fn remove(&self, paths: impl Iterator<Item = PathBuf>) {
        for path in paths {
            if let Err(error) = self.disk.remove_file(&path) {
                tracing::warn!(file = %path.display(), %error, "cannot remove an old checkpoint");
            }
        }
    }
}

fn table_of(snapshot: &pb::PartitionSnapshot) -> Option<u64> {
    snapshot.table.as_ref().map(|table| table.index)
}

#[cfg(test)]
#[path = "tests/store.rs"]
mod tests;
