//! The `checkpoints` folder: writes, reads and removes checkpoints, their tables and their archives.
//!
//! A *table* holds the large part of the state of a partition's state machine (the *machine*). The *base* is the checkpoint after which a
//! purged log begins, and its *archive* holds the earlier entries that are still needed. Each file is named by the Raft index of the last
//! entry that it covers.
use super::{
    archive::{Archive, ArchiveDamage, ArchivedEntry, DamagedBlock, LogStart},
    file::{self, FileError, Owner},
    names::{FileKind, FileName},
    summary::{CheckpointSummary, MIN_LOG_RATIO, bytes_on_disk, choose_kept, is_older, space_for_purges},
    table::{self, Table},
};
use crate::{
    decoding::decode_exact,
    error::OpenError,
    halt::Halt,
    id::{Offset, PartitionId},
    partition::{Image, TableImage, fold::SnapshotError},
    world::{Disk, DiskFile, Halter},
};
use bytes::Bytes;
use corduroy_proto::v1 as pb;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

mod transfer;

pub(crate) use transfer::ReceivedSnapshot;

/// Why a checkpoint cannot be read back.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("another version of the service has written it")]
    OtherVersion,
    /// Other replicas can repair this.
    #[error("records in its archive are damaged: {0}")]
    ArchiveBlock(io::Error),
}

impl ReadError {
    /// How the node must halt if the checkpoint is intact but belongs to another node or build. `None` for all other errors.
    pub(super) fn halt(&self) -> Option<fn(String) -> Halt> {
        match self {
            ReadError::File(FileError::Foreign(_)) => Some(Halt::WrongIdentity),
            ReadError::File(FileError::Newer(_)) => Some(Halt::UnknownEntry),
            ReadError::Snapshot(error) => error.halt(),
            ReadError::Io(_) | ReadError::File(_) | ReadError::OtherVersion | ReadError::ArchiveBlock(_) => None,
        }
    }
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

impl WriteError {
    /// The error of a write to a temporary file.
    fn of_unfinished(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull
            | io::ErrorKind::QuotaExceeded
            | io::ErrorKind::FileTooLarge
            | io::ErrorKind::InvalidInput => WriteError::Refused(error),
            _ => WriteError::Disk(error),
        }
    }
}

/// The checkpoint files of one partition, by the index of their last entry.
#[derive(Debug, Default)]
struct PartitionFiles {
    /// The checkpoints that may be used. `None`: not read yet.
    checkpoints: BTreeMap<u64, Option<CheckpointSummary>>,
    /// Checkpoints that a restore has skipped, or that were received and not installed.
    unused: BTreeSet<u64>,
    /// The last checkpoint that was written, restored or installed.
    newest: Option<u64>,
    /// The durable log begins after this checkpoint. Older checkpoints are of no use.
    base: Option<u64>,
    /// The log may soon begin after this checkpoint. The checkpoints from the base up to it must stay.
    next_base: Option<u64>,
    /// A received checkpoint and its table, which must stay because they may be installed.
    received: Option<u64>,
    /// The table that the machine uses. Its next checkpoint may name it.
    table_in_use: Option<u64>,
    /// Each transfer of the base to another node holds a clone, so the reference count tells whether one is running.
    transfers: Arc<()>,
    /// All tables.
    tables: BTreeSet<u64>,
    /// All archives. Each has the index of its checkpoint.
    archives: BTreeSet<u64>,
    /// The tables that could not be read before the last start, and are kept as evidence.
    damaged: BTreeSet<u64>,
}

/// Files that can be removed, by the index of their last entry.
struct UnneededFiles {
    checkpoints: BTreeSet<u64>,
    tables: BTreeSet<u64>,
}

impl PartitionFiles {
    fn add(&mut self, summary: CheckpointSummary) {
        let index = summary.last.index;
        self.unused.remove(&index);
        self.checkpoints.insert(index, Some(summary));
        self.newest = self.newest.max(Some(index));
    }

    /// Adds a checkpoint of the applied state itself.
    fn add_newest(&mut self, summary: CheckpointSummary) {
        self.add(summary);
        self.table_in_use = summary.table;
    }

    /// Drops the checkpoints that are not needed, and the tables that no kept checkpoint names. `all` are the usable checkpoints.
    fn drop_unneeded(&mut self, all: &[CheckpointSummary]) -> UnneededFiles {
        let fixed_end = all.partition_point(|at| Some(at.last.index) <= self.base.max(self.next_base));
        let (fixed, later) = all.split_at(fixed_end);
        let later = Vec::from_iter(later.iter().filter(|at| !self.is_outdated(at)).copied());
        let mut kept = choose_kept(&later, fixed.last().map_or(0, |at| at.log_bytes));
        kept.extend(fixed.iter().filter(|at| Some(at.last.index) >= self.base));

        let mut checkpoints = std::mem::take(&mut self.unused);
        checkpoints.extend(self.checkpoints.keys());
        self.checkpoints = kept.iter().map(|at| (at.last.index, Some(*at))).collect();
        checkpoints.retain(|index| !self.checkpoints.contains_key(index));
        self.unused.extend(self.received.and_then(|received| checkpoints.take(&received)));

        let is_named = |table: &u64| {
            [self.received, self.table_in_use].contains(&Some(*table)) || kept.iter().any(|at| at.table == Some(*table))
        };
        let (named, tables) = self.tables.iter().copied().partition(is_named);
        self.tables = named;

        UnneededFiles { checkpoints, tables }
    }

    fn base_summary(&self) -> Option<CheckpointSummary> {
        *self.checkpoints.get(&self.base?)?
    }

    /// Whether a checkpoint keeps a table on disk that may have rows which purged records have replaced or removed.
    fn is_outdated(&self, checkpoint: &CheckpointSummary) -> bool {
        let Some(base) = self.base_summary() else { return false };
        let newest = self.checkpoints.values().flatten().next_back();
        let is_needed = checkpoint.table == base.table || newest.is_some_and(|newest| newest.table == checkpoint.table);
        !is_needed && checkpoint.may_have_replaced_rows(base.start.position)
    }

    /// See [`Store::erased_offset`].
    fn erased_offset(&self) -> Offset {
        let Some(base) = self.base_summary() else { return 0 };
        let start = base.start.position;

        let mut others = self.checkpoints.keys().chain(&self.unused).chain(&self.archives);
        if others.any(|index| *index < base.last.index) || self.damaged.iter().any(|table| is_older(*table, start)) {
            return 0;
        }

        let trimmed_before = |table: &u64| {
            let naming = self.checkpoints.values().flatten().filter(|at| at.table == Some(*table));
            naming.map(|at| at.trimmed).max().unwrap_or(0)
        };
        let older = self.tables.iter().filter(|table| base.table != Some(**table) && is_older(**table, start));
        older.map(trimmed_before).fold(start.offset, Offset::min)
    }

    fn is_empty(&self) -> bool {
        let others = [&self.unused, &self.tables, &self.archives, &self.damaged];
        self.checkpoints.is_empty() && others.into_iter().all(BTreeSet::is_empty)
    }

    /// Drops the archives that no checkpoint names, and returns them.
    fn drop_unneeded_archives(&mut self) -> BTreeSet<u64> {
        let is_named = |index: &u64| {
            let summary = self.checkpoints.get(index).copied().flatten();
            self.received == Some(*index) || summary.is_some_and(|summary| summary.archive_bytes > 0)
        };
        let (named, archives) = self.archives.iter().copied().partition(is_named);
        self.archives = named;
        archives
    }
}

/// The `checkpoints` folder of a data directory.
#[derive(Debug)]
pub(crate) struct Store {
    disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    owner: Owner,
    /// Halts the node when a table that is in use cannot be read. `None`: the node does not run, and its files are only read.
    halter: Option<Halter>,
    pub(super) damage: Arc<ArchiveDamage>,
    files: Mutex<BTreeMap<PartitionId, PartitionFiles>>,
    /// Snapshots that are being received.
    transfers: Mutex<BTreeMap<PartitionId, transfer::Transfer>>,
}

impl Store {
    /// A store that knows no files yet.
    pub(super) fn new(disk: Arc<dyn Disk>, data_dir: &Path, owner: Owner, halter: Option<Halter>) -> Self {
        let dir = data_dir.join("checkpoints");
        Store { disk, dir, owner, halter, damage: Arc::default(), files: Mutex::default(), transfers: Mutex::default() }
    }

    /// Opens the folder, or creates it. Removes files that were not written completely.
    pub(crate) fn open(disk: Arc<dyn Disk>, data_dir: &Path, owner: Owner, halter: Halter) -> Result<Self, OpenError> {
        let store = Store::new(disk, data_dir, owner, Some(halter));
        match store.scan_folder() {
            Ok(files) => Ok(Store { files: Mutex::new(files), ..store }),
            Err(source) => Err(OpenError::Io { what: "cannot open", path: store.dir, source }),
        }
    }

    /// Creates the folder if needed, removes unfinished files, and returns the other files.
    fn scan_folder(&self) -> io::Result<BTreeMap<PartitionId, PartitionFiles>> {
        let Store { disk, dir, .. } = self;
        disk.create_dir_all(dir)?;

        let mut files: BTreeMap<PartitionId, PartitionFiles> = BTreeMap::new();
        for name in disk.list(dir)? {
            match FileName::parse(&name) {
                Some(FileName { kind: FileKind::Checkpoint, partition, index }) => {
                    files.entry(partition).or_default().checkpoints.insert(index, None);
                }
                Some(FileName { kind: FileKind::Table, partition, index }) => {
                    files.entry(partition).or_default().tables.insert(index);
                }
                Some(FileName { kind: FileKind::Archive, partition, index }) => {
                    files.entry(partition).or_default().archives.insert(index);
                }
                None if FileName::is_unfinished(&name) => disk.remove_file(&dir.join(&name))?,
                None => match FileName::parse_set_aside(&name) {
                    Some(FileName { partition, index, .. }) => {
                        files.entry(partition).or_default().damaged.insert(index);
                    }
                    None => tracing::warn!(folder = %dir.display(), name, "ignoring a file that is no checkpoint"),
                },
            }
        }
        Ok(files)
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

    fn archive_path(&self, partition: PartitionId, index: u64) -> PathBuf {
        self.dir.join(FileName { kind: FileKind::Archive, partition, index }.to_string())
    }

    /// Checkpoints of a partition that may be restored, newest first.
    pub(crate) fn candidates(&self, partition: PartitionId) -> Vec<u64> {
        let files = self.files();
        let Some(files) = files.get(&partition) else { return Vec::new() };
        let all: BTreeSet<u64> = files.checkpoints.keys().chain(&files.unused).copied().collect();
        all.into_iter().rev().collect()
    }

    /// Records the result of a restore: the checkpoint that was used, if any. All newer ones were skipped.
    pub(crate) fn set_restored(&self, partition: PartitionId, restored: Option<&pb::PartitionSnapshot>) {
        let mut files = self.files();
        let files = files.entry(partition).or_default();
        let restored = restored.map(CheckpointSummary::of);

        let skipped = files.checkpoints.split_off(&restored.map_or(0, |restored| restored.last.index));
        files.unused.extend(skipped.into_keys());

        files.newest = None;
        restored.into_iter().for_each(|restored| files.add_newest(restored));
    }

    /// Index of the last checkpoint that was written, restored or installed.
    pub(crate) fn newest(&self, partition: PartitionId) -> Option<u64> {
        self.files().get(&partition)?.newest
    }

    /// The checkpoint after which the durable log begins, as far as the store was told.
    pub(crate) fn base(&self, partition: PartitionId) -> Option<u64> {
        self.files().get(&partition)?.base
    }

    pub(crate) fn base_summary(&self, partition: PartitionId) -> Option<CheckpointSummary> {
        self.files().get(&partition)?.base_summary()
    }

    /// An offset below which no file has a record, or a row that such a record has replaced. This assumes that the base has none.
    /// `None`: the partition has no files.
    pub(crate) fn erased_offset(&self, partition: PartitionId) -> Option<Offset> {
        // An unfinished transfer may be that of any earlier base.
        if self.transfers().contains_key(&partition) {
            return Some(0);
        }
        self.files().get(&partition).filter(|files| !files.is_empty()).map(PartitionFiles::erased_offset)
    }

    /// Removes the damaged tables that are older than the first entry which the partition keeps.
    pub(crate) fn remove_outdated_evidence(&self, partition: PartitionId) {
        let Some(start) = self.base_summary(partition).map(|base| base.start.position) else { return };
        let mut outdated = self.files().entry(partition).or_default().damaged.clone();
        outdated.retain(|table| is_older(*table, start));

        self.remove_damaged(partition, &outdated);
        self.files().entry(partition).or_default().damaged.retain(|table| !outdated.contains(table));
    }

    fn remove_damaged(&self, partition: PartitionId, tables: &BTreeSet<u64>) {
        self.remove(tables.iter().map(|index| FileName::set_aside(&self.table_path(partition, *index))));
    }

    /// The files of bases that are gone. A start does not need the other checkpoints.
    pub(crate) fn missing_files(&self) -> io::Result<Vec<PathBuf>> {
        let mut missing = Vec::new();
        for partition in self.partitions() {
            for path in self.base_paths(partition) {
                // In this order, because a base is replaced or forgotten before its files are removed.
                if !self.disk.exists(&path)? && self.base_paths(partition).contains(&path) {
                    missing.push(path);
                }
            }
        }
        Ok(missing)
    }

    /// The checkpoint, the table and the archive of the base, as far as it has them.
    fn base_paths(&self, partition: PartitionId) -> Vec<PathBuf> {
        let Some(base) = self.base_summary(partition) else { return Vec::new() };

        let mut paths = vec![self.path(partition, base.last.index)];
        paths.extend(base.table.map(|table| self.table_path(partition, table)));
        paths.extend((base.archive_bytes > 0).then(|| self.archive_path(partition, base.last.index)));
        paths
    }

    /// Whether the log begins after this checkpoint, or soon will.
    pub(crate) fn is_base(&self, partition: PartitionId, index: u64) -> bool {
        self.files().get(&partition).is_some_and(|files| files.base.max(files.next_base) == Some(index))
    }

    /// Records that the durable log begins after this checkpoint.
    pub(crate) fn set_base(&self, partition: PartitionId, index: u64) {
        let mut files = self.files();
        let files = files.entry(partition).or_default();
        files.base = files.base.max(Some(index));
    }

    /// Keeps a checkpoint until a later one is the base.
    pub(crate) fn set_next_base(&self, partition: PartitionId, index: u64) {
        self.files().entry(partition).or_default().next_base = Some(index);
    }

    pub(crate) fn hold_base(&self, partition: PartitionId) -> Arc<()> {
        self.files().entry(partition).or_default().transfers.clone()
    }

    pub(crate) fn is_base_held(&self, partition: PartitionId) -> bool {
        self.files().get(&partition).is_some_and(|files| Arc::strong_count(&files.transfers) > 1)
    }

    /// Removes the checkpoint before the newest one, if it is large compared to the log. Should the newest one be damaged, a start
    /// then takes longer.
    pub(crate) fn remove_fallback(&self, partition: PartitionId) -> io::Result<()> {
        let [.., fallback, _] = self.read_summaries(partition)?[..] else { return Ok(()) };
        let base = self.files().get(&partition).and_then(|files| files.base.max(files.next_base));
        let since = fallback.log_bytes.saturating_sub(self.base_summary(partition).map_or(0, |base| base.log_bytes));

        if Some(fallback.last.index) > base && fallback.bytes > since / MIN_LOG_RATIO {
            self.reject(partition, fallback.last.index);
            self.remove_unneeded(partition);
        }
        Ok(())
    }

    /// Marks a checkpoint as unusable. It is removed with the unneeded ones.
    pub(crate) fn reject(&self, partition: PartitionId, index: u64) {
        let mut files = self.files();
        let files = files.entry(partition).or_default();
        files.checkpoints.remove(&index);
        files.unused.insert(index);
    }

    /// The checkpoints of a partition, oldest first. `None` if some were not read yet.
    pub(crate) fn summaries(&self, partition: PartitionId) -> Option<Vec<CheckpointSummary>> {
        self.files().get(&partition).map_or(Some(Vec::new()), |files| files.checkpoints.values().copied().collect())
    }

    /// As [`Store::summaries`], but reads the checkpoints that were not read yet. A start skips them, to be quick.
    pub(crate) fn read_summaries(&self, partition: PartitionId) -> io::Result<Vec<CheckpointSummary>> {
        let known = self.files().get(&partition).map(|files| files.checkpoints.clone()).unwrap_or_default();
        for (index, _) in known.into_iter().filter(|(_, summary)| summary.is_none()) {
            match self.read(partition, index) {
                Ok(snapshot) => self.set_summary(partition, CheckpointSummary::of(&snapshot)),
                Err(ReadError::Io(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Err(error) => {
                    tracing::error!(file = %self.path(partition, index).display(), %error, "cannot use an old checkpoint");
                    self.reject(partition, index);
                }
            }
        }
        Ok(self.summaries(partition).unwrap_or_default())
    }

    pub(crate) fn set_summary(&self, partition: PartitionId, summary: CheckpointSummary) {
        self.files().entry(partition).or_default().checkpoints.insert(summary.last.index, Some(summary));
    }

    pub(crate) fn bytes(&self, partition: PartitionId) -> u64 {
        let files = self.files();
        files.get(&partition).map_or(0, |files| bytes_on_disk(files.checkpoints.values().flatten().copied().collect()))
    }

    pub(crate) fn newest_body_bytes(&self, partition: PartitionId) -> u64 {
        let files = self.files();
        let newest = files.get(&partition).and_then(|files| files.checkpoints.values().flatten().next_back());
        newest.map_or(0, |newest| newest.body_bytes)
    }

    /// See [`space_for_purges`].
    pub(crate) fn space_for_purges(&self) -> u64 {
        space_for_purges(self.files().values().map(|files| files.checkpoints.values().flatten().copied().collect()))
    }

    /// The partitions that have checkpoints.
    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        self.files().iter().filter(|(_, files)| !files.is_empty()).map(|(partition, _)| *partition).collect()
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
        let snapshot = decode_exact::<pb::PartitionSnapshot>(body).map_err(SnapshotError::from)?;

        let last = snapshot.last.as_ref().map(|last| last.index);
        if last != Some(index) {
            return Err(FileError::Damaged(format!("ends with entry {last:?}, but its name says {index}")).into());
        }
        Ok(snapshot)
    }

    /// Reads a checkpoint, and all of its table and its archive.
    pub(crate) fn verify(&self, partition: PartitionId, index: u64) -> Result<pb::PartitionSnapshot, ReadError> {
        let snapshot = self.read(partition, index)?;
        if let Some(named) = &snapshot.table {
            table::verify(&self.open_table(partition, named)?)?;
        }
        if let Some(Archive(file)) = self.open_archive(partition, &snapshot)? {
            file.scrub().map_err(ReadError::ArchiveBlock)?;
        }
        Ok(snapshot)
    }

    /// Opens the table that a checkpoint names.
    pub(crate) fn open_table(&self, partition: PartitionId, named: &pb::TableRef) -> Result<Table, ReadError> {
        check_reference(self.table(partition, named.index)?, named)
    }

    /// Opens the archive of a checkpoint, if it has one.
    pub(crate) fn open_archive(
        &self,
        partition: PartitionId,
        snapshot: &pb::PartitionSnapshot,
    ) -> Result<Option<Archive>, ReadError> {
        let Some(archive) = &snapshot.archive else { return Ok(None) };
        let named = archive.file.as_ref().ok_or(SnapshotError::Invalid("the archive has no file"))?;
        let Archive(file) = self.archive(partition, named.index).map_err(|error| match error {
            table::OpenError::Io(error) if error.kind() != io::ErrorKind::NotFound => ReadError::Io(error),
            error => FileError::Damaged(format!("its file .archive cannot be opened: {error}")).into(),
        })?;
        check_reference(file, named).map(Archive).map(Some)
    }

    pub(super) fn archive(&self, partition: PartitionId, index: u64) -> Result<Archive, table::OpenError> {
        let path = self.archive_path(partition, index);
        let file = self.disk.open_read(&path)?;
        let damage = self.damage.clone();
        let failed = Box::new(move |number, _| {
            let what = format!("{}: block {number} cannot be read, or has another checksum", path.display());
            damage.report(DamagedBlock { partition, base: index, number }, what);
        });
        Table::open(file, &self.owner, partition, index, failed).map(Archive)
    }

    /// Halts the node, unless the store only reads the directory of a stopped one.
    pub(super) fn halt(&self, reason: Halt) {
        if let Some(halter) = &self.halter {
            halter.halt(reason);
        }
    }

    /// Writes the bytes that a damaged block had, at its position.
    pub(super) fn repair_archive(&self, block: DamagedBlock, at: u64, bytes: &[u8]) -> io::Result<()> {
        let file = self.disk.open(&self.archive_path(block.partition, block.base))?;
        file.write_all_at(at, &[bytes])?;
        file.sync_all()
    }

    fn table(&self, partition: PartitionId, index: u64) -> Result<Table, table::OpenError> {
        let path = self.table_path(partition, index);
        let file = self.disk.open_read(&path)?;

        let disk = self.disk.clone();
        let dir = self.dir.clone();
        let halter = self.halter.clone();
        // If several readers fail, only the first one can rename the file.
        let failed = Box::new(move |_, reason| {
            let Some(halter) = &halter else { return };
            let aside = FileName::set_aside(&path);
            if disk.rename(&path, &aside).and_then(|()| disk.sync_dir(&dir)).is_ok() {
                tracing::error!(file = %aside.display(), "cannot read this table; renamed it to keep it as evidence");
            }
            halter.halt(reason);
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
        let write = |file: &dyn DiskFile| table::write(file, &self.owner, partition, index, rows);
        self.write_file(&self.table_path(partition, index), write)?;
        self.read_table_back(partition, index)
    }

    /// Writes a table that has no name in the directory. It is not synced, because it ends with the process.
    pub(super) fn write_scratch_table(
        &self,
        partition: PartitionId,
        rows: &mut dyn Iterator<Item = (Bytes, Bytes)>,
    ) -> io::Result<Table> {
        let path = FileName::unfinished(&self.table_path(partition, table::SCRATCH_INDEX));
        let file = self.create_unfinished(&path).map_err(io::Error::other)?;
        self.disk.remove_file(&path)?;
        table::write(&*file, &self.owner, partition, table::SCRATCH_INDEX, rows)?;

        let halter = self.halter.clone();
        let failed = Box::new(move |_, reason: Halt| halter.iter().for_each(|halter| halter.halt(reason.clone())));
        Table::open(file, &self.owner, partition, table::SCRATCH_INDEX, failed).map_err(io::Error::other)
    }

    /// Reads all of a new table, and removes it if it does not verify.
    fn read_table_back(&self, partition: PartitionId, index: u64) -> Result<Table, WriteError> {
        self.files().entry(partition).or_default().tables.insert(index);
        let read_back = self.table(partition, index).and_then(|table| table::verify(&table).map(|()| table));
        read_back.map_err(|error| {
            self.remove_table(partition, index);
            WriteError::ReadBack(error.into())
        })
    }

    /// Writes an archive that begins at `start`, and then rewrites the checkpoint to name it. The checkpoint must not be the base yet.
    pub(super) fn add_archive(
        &self,
        partition: PartitionId,
        snapshot: &pb::PartitionSnapshot,
        start: LogStart,
        entries: impl Iterator<Item = io::Result<ArchivedEntry>>,
    ) -> Result<(), WriteError> {
        let index = CheckpointSummary::of(snapshot).last.index;
        let path = self.archive_path(partition, index);
        let side = FileName::unfinished(&path);

        let mut failure = None;
        let entries = entries.map_while(|entry| entry.map_err(|error| failure = Some(error)).ok());
        let rows = entries.map(|entry| entry.encode());
        self.write_unfinished(&side, |file| table::write(file, &self.owner, partition, index, rows))?;
        if let Some(error) = failure {
            self.remove(std::iter::once(side));
            return Err(WriteError::Refused(error));
        }
        self.rename(&side, &path)?;

        let Archive(file) = self.read_archive_back(partition, index)?;
        self.rewrite(partition, &pb::PartitionSnapshot { archive: Some(start.encode(&file)), ..snapshot.clone() })
    }

    /// Reads all of a new archive. If it does not verify, no checkpoint will name it, so it is removed when the next checkpoint is
    /// written.
    fn read_archive_back(&self, partition: PartitionId, index: u64) -> Result<Archive, WriteError> {
        self.files().entry(partition).or_default().archives.insert(index);
        let verified = self.archive(partition, index).and_then(|archive| table::verify(&archive.0).map(|()| archive));
        verified.map_err(|error| WriteError::ReadBack(error.into()))
    }

    /// Replaces the file of a checkpoint that is not the base. After an error the checkpoint may be gone.
    pub(super) fn rewrite(&self, partition: PartitionId, snapshot: &pb::PartitionSnapshot) -> Result<(), WriteError> {
        let summary = CheckpointSummary::of(snapshot);
        let written = self.write_checkpoint(partition, snapshot);
        match written {
            Ok(()) => self.set_summary(partition, summary),
            Err(WriteError::ReadBack(_)) => self.reject(partition, summary.last.index),
            Err(WriteError::Refused(_) | WriteError::Disk(_)) => {}
        }
        written
    }

    /// Deletes a table that no checkpoint names.
    pub(crate) fn remove_table(&self, partition: PartitionId, index: u64) {
        self.files().entry(partition).or_default().tables.remove(&index);
        self.remove(std::iter::once(self.table_path(partition, index)));
    }

    /// Writes a checkpoint and reads it back. Only then removes those that are not needed any more.
    pub(crate) fn write(&self, partition: PartitionId, snapshot: &pb::PartitionSnapshot) -> Result<(), WriteError> {
        self.write_checkpoint(partition, snapshot)?;
        self.add_newest(partition, snapshot);
        Ok(())
    }

    /// Writes a checkpoint of a replayed state, which may be older than others. Removes nothing.
    pub(super) fn write_replayed(&self, partition: PartitionId, mut image: Image) -> Result<(), WriteError> {
        let index = image.reached().index;
        let table = match image.take_table() {
            TableImage::None => None,
            TableImage::Unchanged(table) => Some(table),
            TableImage::New(_, rows) => {
                let differs = || WriteError::Refused(io::Error::other("a table with other rows has the same name"));
                Some(self.find_or_write_table(partition, index, rows)?.ok_or_else(differs)?)
            }
        };

        let snapshot = image.encode(table.map(|table| table.reference().clone()));
        self.write_checkpoint(partition, &snapshot)?;
        self.files().entry(partition).or_default().add(CheckpointSummary::of(&snapshot));
        Ok(())
    }

    /// As [`Store::write_table`], for an entry that may have a table already. That one stays, because checkpoints may name it.
    /// `None`: it has other rows.
    pub(super) fn find_or_write_table(
        &self,
        partition: PartitionId,
        index: u64,
        rows: impl Iterator<Item = (Bytes, Bytes)>,
    ) -> Result<Option<Table>, WriteError> {
        if !self.files().entry(partition).or_default().tables.contains(&index) {
            return self.write_table(partition, index, rows).map(Some);
        }

        let table = self.table(partition, index).map_err(|error| WriteError::ReadBack(error.into()))?;
        Ok(table.range(&[]).eq(rows).then_some(table))
    }

    /// Records that the machine has switched to a table without writing a checkpoint, and removes the files that are not needed any more.
    pub(super) fn set_table_in_use(&self, partition: PartitionId, index: u64) {
        self.files().entry(partition).or_default().table_in_use = Some(index);
        self.remove_unneeded(partition);
    }

    /// Writes the file of a checkpoint and reads it back.
    ///
    /// The order of the steps matters (R3): the file is written and synced under a temporary name, then renamed, then the folder is synced.
    fn write_checkpoint(&self, partition: PartitionId, snapshot: &pb::PartitionSnapshot) -> Result<(), WriteError> {
        let index = snapshot.last.as_ref().map_or(0, |last| last.index);
        let body = snapshot.encode_to_vec();
        if body.len() as u64 > file::MAX_BODY {
            let what = format!("the checkpoint has {} bytes, the limit is {}", body.len(), file::MAX_BODY);
            return Err(WriteError::Refused(io::Error::new(io::ErrorKind::FileTooLarge, what)));
        }

        let head = file::encode_header(&self.owner, partition, &body);
        self.write_file(&self.path(partition, index), |file| file.write_all_at(0, &[&head, &body]))?;
        // Reading it back needs as much memory again.
        drop(body);

        let read_back = match self.read(partition, index) {
            Ok(found) if found == *snapshot => Ok(()),
            Ok(_) => Err(FileError::Damaged("the content differs from what was written".into()).into()),
            Err(error) => Err(error),
        };
        if read_back.is_err() {
            // Nothing depends on the new file yet, so it can be deleted.
            self.remove(std::iter::once(self.path(partition, index)));
        }
        read_back.map_err(WriteError::ReadBack)
    }

    /// Writes a file that is complete and durable before it gets its name.
    fn write_file(&self, path: &Path, write: impl FnOnce(&dyn DiskFile) -> io::Result<()>) -> Result<(), WriteError> {
        let side = FileName::unfinished(path);
        self.write_unfinished(&side, write)?;
        self.rename(&side, path)
    }

    fn rename(&self, side: &Path, path: &Path) -> Result<(), WriteError> {
        self.disk.rename(side, path).map_err(WriteError::Disk)?;
        self.disk.sync_dir(&self.dir).map_err(WriteError::Disk)
    }

    /// Writes a temporary file. Nothing depends on it, so a full disk only means that there is no new checkpoint.
    fn write_unfinished(
        &self,
        side: &Path,
        write: impl FnOnce(&dyn DiskFile) -> io::Result<()>,
    ) -> Result<(), WriteError> {
        let written = self
            .create_unfinished(side)
            .and_then(|file| write(&*file).and_then(|()| file.sync_all()).map_err(WriteError::of_unfinished));
        if let Err(WriteError::Refused(_)) = &written {
            // Frees the space. If this fails, the next attempt or the next start removes the file.
            let _ = self.disk.remove_file(side);
        }
        written
    }

    /// Creates a temporary file, in place of an earlier one.
    fn create_unfinished(&self, side: &Path) -> Result<Box<dyn DiskFile>, WriteError> {
        if self.disk.exists(side).map_err(WriteError::Refused)? {
            self.disk.remove_file(side).map_err(WriteError::Refused)?;
        }
        self.disk.create_new(side).map_err(WriteError::Refused)
    }

    /// Makes a verified checkpoint the newest one, and removes those that are not needed any more.
    pub(crate) fn add_newest(&self, partition: PartitionId, snapshot: &pb::PartitionSnapshot) {
        self.files().entry(partition).or_default().add_newest(CheckpointSummary::of(snapshot));
        self.remove_unneeded(partition);
    }

    /// As [`Store::add_newest`], for a checkpoint whose table the machine does not use, because it has kept its own state.
    pub(crate) fn add_newest_without_its_table(&self, partition: PartitionId, snapshot: &pb::PartitionSnapshot) {
        self.files().entry(partition).or_default().add(CheckpointSummary::of(snapshot));
        self.remove_unneeded(partition);
    }

    /// Removes the checkpoints that neither a restart nor a purge needs, and the tables and archives that no kept checkpoint names.
    pub(crate) fn remove_unneeded(&self, partition: PartitionId) {
        let all = match self.read_summaries(partition) {
            Ok(all) => all,
            Err(error) => {
                return tracing::warn!(%partition, %error, "cannot read an old checkpoint, so none is removed");
            }
        };

        let UnneededFiles { checkpoints, tables } = self.files().entry(partition).or_default().drop_unneeded(&all);
        self.remove(checkpoints.into_iter().map(|index| self.path(partition, index)));
        self.remove(tables.into_iter().map(|index| self.table_path(partition, index)));

        let archives = self.files().entry(partition).or_default().drop_unneeded_archives();
        self.remove(archives.into_iter().map(|index| self.archive_path(partition, index)));
    }

    /// Removes all files of a partition that has left this node.
    pub(crate) fn forget(&self, partition: PartitionId) {
        self.abort_transfer(partition);
        let checkpoints = self.candidates(partition);
        let Some(files) = self.files().remove(&partition) else { return };

        self.remove(checkpoints.into_iter().map(|index| self.path(partition, index)));
        self.remove(files.tables.into_iter().map(|index| self.table_path(partition, index)));
        self.remove(files.archives.into_iter().map(|index| self.archive_path(partition, index)));
        self.remove_damaged(partition, &files.damaged);
    }

    /// Deletes files. A file that cannot be deleted, or reappears after a power cut, does no harm, because the newest checkpoint is used.
    fn remove(&self, paths: impl Iterator<Item = PathBuf>) {
        for path in paths {
            if let Err(error) = self.disk.remove_file(&path) {
                tracing::warn!(file = %path.display(), %error, "cannot remove an old checkpoint");
            }
        }
    }
}

fn check_reference(table: Table, named: &pb::TableRef) -> Result<Table, ReadError> {
    match table.reference() {
        found if found == named => Ok(table),
        found => Err(FileError::Damaged(format!("found the table {found:?}, expected {named:?}")).into()),
    }
}

#[cfg(test)]
#[path = "tests/store.rs"]
mod tests;
