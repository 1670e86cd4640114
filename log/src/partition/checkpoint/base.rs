//! The base of a log, which is the checkpoint after which the purged log begins: how a checkpoint becomes the base, how the base is sent
//! and received as a Raft snapshot, and how it is read while the node is stopped.
//!
//! A base may name two more files: a *table* with the large part of a service's state, and an *archive* with earlier entries that are
//! still needed. A *replay* applies the log to an empty state, to compute a base at an entry that has no checkpoint.
use super::{
    Archive, ArchiveDamage, Base, CheckpointSummary, Checkpoints, DamagedBlock, LogStart, Owner, ReceivedSnapshot,
    RestoreError, Table,
    archive::{Patch, kept_entries},
    check_log,
    names::{FileKind, FileName},
    store::{ReadError, Store},
    writer,
};
use crate::{
    batch::Batch,
    halt::Halt,
    id::{Offset, PartitionId},
    partition::AppliedState,
    producer::KeyDigest,
    wal::{EntryKind, LogHash, PartitionLog},
    world::{self, Disk},
};
use bytes::Bytes;
use corduroy_proto::v1 as pb;
use prost::Message as _;
use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Maximum size of a chunk in bytes.
const CHUNK_BYTES: u64 = 512 << 10;
/// Bytes of entries that a replay reads at once.
const READ_BYTES: u64 = 1 << 20;
/// A replay ends after this many bytes, because it blocks the writing of other checkpoints, and holds its changes in memory.
const REPLAY_BYTES: u64 = 256 << 20;

/// Size of the whole snapshot that a chunk belongs to.
pub(crate) fn snapshot_bytes(chunk: &pb::SnapshotChunk) -> u64 {
    chunk.state_bytes.saturating_add(chunk.table_bytes).saturating_add(chunk.archive_bytes)
}

/// A verified base, to be sent in chunks: its encoded state, and then the files of its table and of its archive.
#[derive(Clone)]
pub(crate) struct BaseImage {
    last: Option<pb::LogId>,
    state: Bytes,
    files: [Option<Table>; 2],
    /// Replacements for the damaged blocks of the archive.
    patches: Vec<Patch>,
}

impl BaseImage {
    fn read(store: &Store, partition: PartitionId, index: u64) -> Result<Self, ReadError> {
        BaseImage::open(store, partition, &store.verify(partition, index)?)
    }

    /// Opens the files that a state names, and does not verify them.
    fn open(store: &Store, partition: PartitionId, state: &pb::PartitionSnapshot) -> Result<Self, ReadError> {
        let table = state.table.as_ref().map(|named| store.open_table(partition, named)).transpose()?;
        let archive = store.open_archive(partition, state)?.map(|Archive(file)| file);
        Ok(BaseImage { files: [table, archive], ..BaseImage::without_files(state) })
    }

    pub(crate) fn without_files(state: &pb::PartitionSnapshot) -> Self {
        BaseImage { last: state.last, state: state.encode_to_vec().into(), files: [None, None], patches: Vec::new() }
    }

    /// Index of its last entry.
    pub(crate) fn index(&self) -> u64 {
        self.last.map_or(0, |last| last.index)
    }

    /// Size of all parts in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.state.len() as u64 + self.files.iter().flatten().map(Table::bytes).sum::<u64>()
    }

    /// The chunk at a byte position. The sender has to fill in its Raft vote. After the end it has no data. May block on a disk.
    pub(crate) fn chunk(&self, offset: u64) -> io::Result<pb::SnapshotChunk> {
        let state_bytes = self.state.len() as u64;
        let [table_bytes, archive_bytes] = self.files.each_ref().map(|file| file.as_ref().map_or(0, Table::bytes));
        let data = match offset.checked_sub(state_bytes) {
            None => self.state.slice(offset as usize..state_bytes.min(offset + CHUNK_BYTES) as usize),
            Some(at) => self.read_files(at)?,
        };
        Ok(pb::SnapshotChunk { vote: None, last: self.last, state_bytes, table_bytes, archive_bytes, offset, data })
    }

    /// The data of a chunk, by its position after the state.
    fn read_files(&self, at: u64) -> io::Result<Bytes> {
        let read = |file: &Table, at: u64, end: u64| file.read_file(at, CHUNK_BYTES.min(end - at) as usize);
        let [table, archive] = &self.files;
        if let Some(table) = table.as_ref().filter(|table| at < table.bytes()) {
            return read(table, at, table.bytes());
        }

        let at = at - table.as_ref().map_or(0, Table::bytes);
        let Some(archive) = archive.as_ref().filter(|archive| at < archive.bytes()) else { return Ok(Bytes::new()) };
        match self.patches.iter().find(|patch| patch.at >= at) {
            Some(patch) if patch.at == at => Ok(patch.bytes.clone()),
            next => read(archive, at, next.map_or(archive.bytes(), |patch| patch.at)),
        }
    }

    /// As [`BaseImage::chunk`], but the files are read on a blocking thread.
    pub(crate) async fn read_chunk(&self, offset: u64) -> io::Result<pb::SnapshotChunk> {
        if offset < self.state.len() as u64 {
            return self.chunk(offset);
        }
        let image = self.clone();
        world::spawn_blocking(move || image.chunk(offset)).await?
    }
}

impl Checkpoints {
    /// Finds the base of a purged log. `restored` is the checkpoint that was installed in `applied`.
    pub(super) fn restore_base(
        &self,
        log: &PartitionLog,
        applied: &AppliedState,
        restored: Option<CheckpointSummary>,
    ) -> Result<(), RestoreError> {
        let (partition, Some(purged)) = (log.id(), log.purged()) else { return Ok(()) };

        let base = match restored.filter(|restored| restored.last == purged && restored.archive_bytes == 0) {
            Some(summary) => Ok(Base { summary, archive: None }),
            None => {
                self.store.read(partition, purged.index).and_then(|state| open_base(&self.store, partition, &state))
            }
        };
        let base = base.map_err(|error| match lost_base(&self.store, partition, purged.index, error) {
            Ok(halt) => RestoreError::Halt(halt),
            Err(error) => RestoreError::Io(error),
        })?;

        self.store.set_summary(partition, base.summary);
        self.store.set_base(partition, purged.index);
        applied.set_base(base);
        Ok(())
    }

    /// The checkpoints of a partition, oldest first.
    pub(crate) async fn summaries(&self, partition: PartitionId) -> io::Result<Vec<CheckpointSummary>> {
        match self.store.summaries(partition) {
            Some(all) => Ok(all),
            None => self.run(move |store| store.read_summaries(partition)).await,
        }
    }

    /// The checkpoint after which the durable log begins.
    pub(crate) fn base(&self, partition: PartitionId) -> Option<CheckpointSummary> {
        self.store.base_summary(partition)
    }

    /// Verifies a checkpoint with all of its table, and keeps it from now on. Then the log may be purged up to it. A checkpoint that fails
    /// is never used again. With `start`, the entries from there up to the checkpoint are copied into its archive.
    pub(crate) async fn prepare_base(
        &self,
        log: &PartitionLog,
        applied: &Arc<AppliedState>,
        index: u64,
        start: Option<LogStart>,
    ) -> io::Result<Base> {
        let log = log.clone();
        self.run_for(applied, move |store, applied| prepare_base(store, &log, applied, index, start)).await
    }

    /// As [`Checkpoints::prepare_base`], for an applied entry without a checkpoint. Applies the base and the log to `scratch`,
    /// which must be empty. After [`REPLAY_BYTES`] the replay ends, so the result may be at an earlier entry.
    /// With `erases_rows`, its table has no row that was replaced or removed.
    pub(crate) async fn replay_base(
        &self,
        log: &PartitionLog,
        applied: &Arc<AppliedState>,
        scratch: AppliedState,
        index: u64,
        start: Option<LogStart>,
        erases_rows: bool,
    ) -> io::Result<Base> {
        assert_eq!(scratch.next_index(), 0, "the state for a replay has applied entries");
        log.flushed().await?;

        let partition = log.id();
        let log = log.clone();
        self.run_for(applied, move |store, applied| {
            install_base(store, &log, &scratch)?;
            replay_entries(&log, applied, &scratch, index)?;
            scratch.drop_forgotten_keys(applied, |entries| keys_in_conditions(&log, entries))?;

            if let Some(fault) = scratch.service_fault() {
                applied.forbid_replays();
                return Err(io::Error::other(fault.clone()));
            }

            if erases_rows {
                scratch.erase_replaced_rows();
            }
            let image = scratch.image().expect("it has a base or an entry");
            let index = image.reached().index;

            let existing = store.read_summaries(partition)?.into_iter().find(|at| at.last.index == index);
            if existing.is_none_or(|at| erases_rows && at.may_have_replaced_rows(at.position())) {
                store.write_replayed(partition, image).map_err(|error| writer::report(store, partition, error))?;
            }

            prepare_base(store, &log, applied, index, start)
        })
        .await
    }

    /// Removes the checkpoints before the one after which the durable log begins.
    pub(crate) async fn remove_before_base(&self, log: &PartitionLog) -> io::Result<()> {
        let partition = log.id();
        let Some(base) = log.purged_durably().filter(|base| Some(base.index) > self.store.base(partition)) else {
            return Ok(());
        };

        self.run(move |store| {
            store.set_base(partition, base.index);
            store.remove_unneeded(partition);
            Ok(())
        })
        .await
    }

    /// Removes the files that are older than the base: damaged tables, and the checkpoints that a crash has left behind.
    pub(crate) async fn remove_outdated(&self, partition: PartitionId) -> io::Result<()> {
        self.run(move |store| {
            store.remove_outdated_evidence(partition);
            store.remove_unneeded(partition);
            Ok(())
        })
        .await
    }

    /// See [`Store::erased_offset`].
    pub(crate) fn erased_offset(&self, partition: PartitionId) -> Option<Offset> {
        self.store.erased_offset(partition)
    }

    /// Size of all checkpoints of a partition that were read or written, with their tables.
    pub(crate) fn bytes(&self, partition: PartitionId) -> u64 {
        self.store.bytes(partition)
    }

    /// Size of the newest checkpoint of a partition, without its table.
    pub(crate) fn newest_body_bytes(&self, partition: PartitionId) -> u64 {
        self.store.newest_body_bytes(partition)
    }

    /// The files of bases that are gone. Blocks on the disk.
    pub(crate) fn missing_files(&self) -> io::Result<Vec<PathBuf>> {
        self.store.missing_files()
    }

    /// Bytes that must stay free, so that every partition can get a new base.
    pub(crate) fn space_for_purges(&self) -> u64 {
        self.store.space_for_purges()
    }

    /// Makes space for a new base, by removing large checkpoints that no partition depends on.
    pub(crate) async fn make_space(&self) -> io::Result<()> {
        self.run(|store| store.partitions().into_iter().try_for_each(|partition| store.remove_fallback(partition)))
            .await
    }

    /// Removes the checkpoint before the newest one, if most of its keys were forgotten since.
    pub(crate) async fn remove_excess_keys(&self, partition: PartitionId, applied: &AppliedState) -> io::Result<()> {
        match self.store.summaries(partition).as_deref() {
            Some([_base, .., fallback, _]) if applied.has_excess_keys(fallback.bytes) => {
                self.run(move |store| store.remove_fallback(partition)).await
            }
            _ => Ok(()),
        }
    }

    /// Keeps the log from being purged further until the result is dropped. The receiver of the base needs the entries after it.
    pub(crate) fn hold_base(&self, partition: PartitionId) -> Arc<()> {
        self.store.hold_base(partition)
    }

    /// Whether a result of [`Checkpoints::hold_base`] exists.
    pub(crate) fn is_base_held(&self, partition: PartitionId) -> bool {
        self.store.is_base_held(partition)
    }

    /// Reads the base to send it. Halts the node if it is damaged beyond repair, so that another replica leads.
    pub(crate) async fn read_base(&self, partition: PartitionId, index: u64) -> io::Result<BaseImage> {
        self.run(move |store| {
            let read = BaseImage::read(store, partition, index);
            read.map_err(|error| match lost_base(store, partition, index, error) {
                Ok(halt) if store.is_base(partition, index) => {
                    let error = io::Error::new(io::ErrorKind::InvalidData, halt.to_string());
                    store.halt(halt);
                    error
                }
                Ok(_) => io::Error::other("the base has changed"),
                Err(error) => error,
            })
        })
        .await
    }

    /// Reads the base of a log, if it has one. Returns the reason to halt if it is damaged.
    pub(crate) async fn verify_base(&self, partition: PartitionId) -> io::Result<Option<Halt>> {
        self.run(move |store| {
            let Some(index) = store.base(partition) else { return Ok(None) };
            store.verify(partition, index).err().map(|error| lost_base(store, partition, index, error)).transpose()
        })
        .await
    }

    /// The blocks of archives that reads and the scrub have found damaged.
    pub(crate) fn archive_damage(&self) -> &ArchiveDamage {
        &self.store.damage
    }

    /// Writes the bytes that a damaged block had, at its position.
    pub(crate) async fn repair_archive(&self, block: DamagedBlock, at: u64, bytes: Bytes) -> io::Result<()> {
        self.run(move |store| store.repair_archive(block, at, &bytes)).await
    }

    /// Adds a chunk to the snapshot that is being received. After the last one, returns the snapshot, which is verified and on disk. Its
    /// files stay until [`Checkpoints::end_transfer`].
    pub(crate) async fn receive(
        &self,
        partition: PartitionId,
        applied: &Arc<AppliedState>,
        chunk: pb::SnapshotChunk,
    ) -> io::Result<Option<ReceivedSnapshot>> {
        self.run_for(applied, move |store, applied| {
            store.receive(partition, applied, chunk).map_err(|error| writer::report(store, partition, error))
        })
        .await
    }

    /// Makes a received snapshot the base and the state of a replica.
    ///
    /// One WAL frame makes the change take effect. After a crash before that frame is durable, the old log is still there, and the
    /// checkpoint is skipped because it is ahead of that log. After a later crash, both the new log and the checkpoint are there.
    pub(crate) async fn install(
        &self,
        log: &PartitionLog,
        applied: &Arc<AppliedState>,
        ReceivedSnapshot { state, table, archive }: ReceivedSnapshot,
    ) -> io::Result<()> {
        let partition = log.id();
        let base = CheckpointSummary::of(&state);
        let hash = LogHash::try_from(&state.log_hash[..]).map_err(io::Error::other)?;

        applied.set_base(Base { summary: base, archive: archive.clone() });
        log.install(base.last, hash).await?;

        self.run_for(applied, move |store, applied| {
            store.set_base(partition, base.last.index);
            match applied.rebuilds_from(&state) {
                true => store.add_newest_without_its_table(partition, &state),
                false => store.add_newest(partition, &state),
            }
            applied.install(&state, table, archive.as_ref()).map_err(io::Error::other)
        })
        .await
    }

    /// Ends a transfer, whether its snapshot was installed or not.
    pub(crate) fn end_transfer(&self, partition: PartitionId) {
        self.store.end_transfer(partition);
    }
}

/// Installs the base of a log in `scratch`, if the log has one.
fn install_base(store: &Store, log: &PartitionLog, scratch: &AppliedState) -> io::Result<()> {
    let Some(purged) = log.purged() else { return Ok(()) };
    let partition = log.id();

    let base = store.read(partition, purged.index).map_err(io::Error::other)?;
    let table = base.table.as_ref().map(|named| store.open_table(partition, named)).transpose();
    let archive = store.open_archive(partition, &base).map_err(io::Error::other)?;

    scratch.install(&base, table.map_err(io::Error::other)?, archive.as_ref()).map_err(io::Error::other)?;
    scratch.forget_rejected_below(log.purged_durably().map_or(0, |purged| purged.index + 1));
    Ok(())
}

/// Applies the log to `scratch`, up to the entry `last` or for [`REPLAY_BYTES`]. `applied` is the state of the running replica.
fn replay_entries(log: &PartitionLog, applied: &AppliedState, scratch: &AppliedState, last: u64) -> io::Result<()> {
    let limit = scratch.position().batch_bytes + REPLAY_BYTES;
    while scratch.next_index() <= last && scratch.position().batch_bytes < limit {
        let next = scratch.next_index();
        let entries = log.entries(next..last + 1, READ_BYTES)?;
        if applied.is_closed() || entries.first().is_none_or(|first| first.id.index != next) {
            return Err(io::Error::other("the replica has stopped, or has got a snapshot"));
        }

        for entry in entries {
            scratch.apply_stored(entry).map_err(io::Error::other)?;
            scratch.limit_memory();
        }
    }
    Ok(())
}

/// The keys that the conditions of the batches in a range of entries name.
fn keys_in_conditions(log: &PartitionLog, mut rest: Range<u64>) -> io::Result<BTreeSet<KeyDigest>> {
    let mut keys = BTreeSet::new();
    while !rest.is_empty() {
        let entries = log.entries(rest.clone(), READ_BYTES)?;
        if entries.first().is_none_or(|first| first.id.index != rest.start) {
            return Err(io::Error::other("the replica has got a snapshot"));
        }

        rest.start += entries.len() as u64;
        for entry in entries.into_iter().filter(|entry| entry.kind == EntryKind::Batch) {
            let batch = Batch::from_verified(entry.payload, entry.crc).map_err(io::Error::other)?;
            keys.extend(batch.conditions().key.as_ref().map(|expected| expected.key));
        }
    }
    Ok(keys)
}

fn prepare_base(
    store: &Store,
    log: &PartitionLog,
    applied: &AppliedState,
    index: u64,
    start: Option<LogStart>,
) -> io::Result<Base> {
    let partition = log.id();
    let mut state = verify_for_base(store, log, index)?;
    // A crash after a rebuild can leave such a checkpoint behind.
    if applied.prefers_replay(&state) {
        store.reject(partition, index);
        return Err(io::Error::other(ReadError::OtherVersion));
    }

    // A checkpoint has an archive already if the node stopped before its purge.
    if state.archive.take().is_some() {
        store.rewrite(partition, &state).map_err(|error| writer::report(store, partition, error))?;
    }

    if let Some(start) = start {
        let stopped = || Err(io::Error::other("the replica has stopped"));
        let entries = kept_entries(log, applied.base_with_archive(), &state, start)?;
        let entries = entries.map(|entry| if applied.is_closed() { stopped() } else { entry });
        store
            .add_archive(partition, &state, start, entries)
            .map_err(|error| writer::report(store, partition, error))?;
        state = store.read(partition, index).map_err(io::Error::other)?;
    }

    let base = open_base(store, partition, &state).map_err(io::Error::other)?;
    store.set_next_base(partition, index);
    Ok(base)
}

/// Reads a checkpoint with its files, and compares it with the log.
fn verify_for_base(store: &Store, log: &PartitionLog, index: u64) -> io::Result<pb::PartitionSnapshot> {
    let partition = log.id();
    let verified = match store.verify(partition, index) {
        Ok(snapshot) => check_log(log, &snapshot)?.map(|()| snapshot).map_err(ReadError::File),
        Err(ReadError::Io(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(error) => Err(error),
    };

    verified.map_err(|why| {
        store.reject(partition, index);
        io::Error::new(io::ErrorKind::InvalidData, format!("{}: {why}", store.path(partition, index).display()))
    })
}

fn open_base(store: &Store, partition: PartitionId, state: &pb::PartitionSnapshot) -> Result<Base, ReadError> {
    Ok(Base { summary: CheckpointSummary::of(state), archive: store.open_archive(partition, state)? })
}

/// The reason to halt for a base that cannot be read. Returns an error instead if the base may be intact, or can be repaired.
fn lost_base(store: &Store, partition: PartitionId, index: u64, error: ReadError) -> io::Result<Halt> {
    let halt = match error {
        ReadError::Io(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        ReadError::ArchiveBlock(error) => return Err(error),
        _ => error.halt().unwrap_or(Halt::Corrupt),
    };

    let path = store.path(partition, index);
    Ok(halt(format!("{}: {error}; the log of partition {partition} begins after this checkpoint", path.display())))
}

/// Why a checkpoint of a stopped node, or one of its files, cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", file.display())]
pub(crate) struct UnreadableCheckpoint {
    file: PathBuf,
    error: ReadError,
}

/// The checkpoints of a node that is not running. Changes nothing.
pub(crate) struct OfflineCheckpoints {
    store: Store,
    names: Vec<FileName>,
}

impl OfflineCheckpoints {
    pub(crate) fn new(disk: &Arc<dyn Disk>, data_dir: &Path, owner: Owner) -> Self {
        let store = Store::new(disk.clone(), data_dir, owner, None);
        // A failed listing is ignored here. If a base is needed, reading it reports the error.
        let names = disk.list(&store.dir).unwrap_or_default().iter().filter_map(|name| FileName::parse(name)).collect();
        OfflineCheckpoints { store, names }
    }

    /// The checkpoints of a partition that verify, newest first.
    pub(crate) fn intact(&self, partition: PartitionId) -> impl Iterator<Item = pb::PartitionSnapshot> {
        let own =
            self.names.iter().filter(move |name| name.partition == partition && name.kind == FileKind::Checkpoint);
        own.rev().filter_map(move |name| self.read(partition, name.index).ok())
    }

    pub(crate) fn read(
        &self,
        partition: PartitionId,
        index: u64,
    ) -> Result<pb::PartitionSnapshot, UnreadableCheckpoint> {
        self.store.read(partition, index).map_err(|error| self.with_path(partition, index, error))
    }

    /// Opens the archive of a checkpoint, if there is one. The checkpoint itself may be damaged.
    pub(crate) fn archive(&self, partition: PartitionId, index: u64) -> Result<Option<Archive>, UnreadableCheckpoint> {
        let name = FileName { kind: FileKind::Archive, partition, index };
        let archive = self.names.contains(&name).then(|| self.store.archive(partition, index)).transpose();
        archive.map_err(|error| UnreadableCheckpoint { file: name.to_string().into(), error: error.into() })
    }

    /// Reads a checkpoint with its table and its archive.
    pub(crate) fn image(&self, partition: PartitionId, index: u64) -> Result<BaseImage, UnreadableCheckpoint> {
        BaseImage::read(&self.store, partition, index).map_err(|error| self.with_path(partition, index, error))
    }

    /// As [`OfflineCheckpoints::image`], but damaged blocks of the archive are taken from other archives of the partition.
    pub(crate) fn repaired_image(&self, partition: PartitionId, index: u64, others: &[Archive]) -> Option<BaseImage> {
        let Err(ReadError::ArchiveBlock(_)) = self.store.verify(partition, index) else { return None };
        let state = self.read(partition, index).ok()?;
        let archive = self.store.open_archive(partition, &state).ok()??;
        let patches = archive.patches_from(&CheckpointSummary::of(&state), others)?;
        Some(BaseImage { patches, ..BaseImage::open(&self.store, partition, &state).ok()? })
    }

    /// A checkpoint as the base of a log that has no records before it. `None`: its table is damaged.
    pub(crate) fn image_without_records(
        &self,
        partition: PartitionId,
        mut state: pb::PartitionSnapshot,
    ) -> Option<BaseImage> {
        state.archive = None;
        state.fold.iter_mut().for_each(|fold| fold.start_offset = fold.end_offset);
        let image = BaseImage::open(&self.store, partition, &state).ok()?;
        image.files.iter().flatten().all(|table| table.damaged_blocks().next().is_none()).then_some(image)
    }

    fn with_path(&self, partition: PartitionId, index: u64, error: ReadError) -> UnreadableCheckpoint {
        UnreadableCheckpoint { file: self.store.path(partition, index), error }
    }
}
