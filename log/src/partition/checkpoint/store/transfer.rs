//! Puts a snapshot together from its chunks, and writes it as a checkpoint of this node.
//!
//! A snapshot has up to three parts, in this order: the encoded state, a *table* (the file with the large part of a service's state), and
//! an *archive* (the file with earlier entries that are still needed).
use super::{Archive, FileName, Store, Table, WriteError, file, table};
use crate::{
    decoding::decode_exact,
    id::PartitionId,
    partition::{AppliedState, checkpoint::snapshot_bytes, fold::SnapshotError},
    world::DiskFile,
};
use bytes::Bytes;
use corduroy_proto::v1 as pb;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::MutexGuard,
};

/// A snapshot of another node that is verified and on this node's disk, but not installed yet.
#[derive(Debug)]
pub(crate) struct ReceivedSnapshot {
    pub state: pb::PartitionSnapshot,
    pub table: Option<Table>,
    pub archive: Option<Archive>,
}

/// The chunks of a snapshot so far. The state is in memory, and the table and the archive in temporary files.
#[derive(Debug)]
pub(super) struct Transfer {
    /// The next chunk, without its data.
    expected: pb::SnapshotChunk,
    state: Vec<u8>,
    table: Option<Box<dyn DiskFile>>,
    archive: Option<Box<dyn DiskFile>>,
}

impl Transfer {
    /// Index of the last entry of the snapshot.
    fn index(&self) -> u64 {
        self.expected.last.as_ref().map_or(0, |last| last.index)
    }
}

fn invalid(what: impl ToString) -> WriteError {
    WriteError::Refused(io::Error::new(io::ErrorKind::InvalidData, what.to_string()))
}

impl Store {
    pub(super) fn transfers(&self) -> MutexGuard<'_, BTreeMap<PartitionId, Transfer>> {
        self.transfers.lock().expect("no panic while it is locked")
    }

    /// The temporary files of the table and of the archive that are being received. They use the index 0, which no real table or archive
    /// has: entry 0 is the initial membership.
    fn transfer_paths(&self, partition: PartitionId) -> [PathBuf; 2] {
        [self.table_path(partition, 0), self.archive_path(partition, 0)].map(|path| FileName::unfinished(&path))
    }

    /// Adds a chunk. Returns the snapshot after the last one, if `applied` would accept it. An error ends the transfer.
    pub(crate) fn receive(
        &self,
        partition: PartitionId,
        applied: &AppliedState,
        mut chunk: pb::SnapshotChunk,
    ) -> Result<Option<ReceivedSnapshot>, WriteError> {
        let data = std::mem::take(&mut chunk.data);
        let running = self.transfers().remove(&partition).filter(|running| running.expected == chunk);
        let added = match running {
            Some(running) => self.add(partition, running, &data),
            None if chunk.offset == 0 && chunk.state_bytes <= file::MAX_BODY => {
                self.add(partition, Transfer { expected: chunk, state: Vec::new(), table: None, archive: None }, &data)
            }
            None => Err(invalid(format!("unexpected chunk at byte {} of a snapshot", chunk.offset))),
        };

        let received = added.and_then(|transfer| {
            if transfer.expected.offset < snapshot_bytes(&transfer.expected) {
                self.transfers().insert(partition, transfer);
                return Ok(None);
            }
            self.complete(partition, applied, transfer).map(Some)
        });

        if received.is_err() {
            self.abort_transfer(partition);
        }
        received
    }

    fn add(&self, partition: PartitionId, mut transfer: Transfer, data: &[u8]) -> Result<Transfer, WriteError> {
        let pb::SnapshotChunk { offset, state_bytes, table_bytes, archive_bytes, .. } = transfer.expected;
        let len = data.len() as u64;
        let position_in = |first: u64, bytes: u64| offset.checked_sub(first).filter(|at| at + len <= bytes);
        let [table_path, archive_path] = self.transfer_paths(partition);

        if position_in(0, state_bytes).is_some() {
            transfer.state.extend_from_slice(data);
        } else if let Some(at) = position_in(state_bytes, table_bytes) {
            transfer.table = Some(self.write_chunk(transfer.table, &table_path, at, data)?);
        } else if let Some(at) = position_in(state_bytes.saturating_add(table_bytes), archive_bytes) {
            transfer.archive = Some(self.write_chunk(transfer.archive, &archive_path, at, data)?);
        } else {
            return Err(invalid(format!("the chunk at byte {offset} of a snapshot is too long")));
        }

        transfer.expected.offset += len;
        Ok(transfer)
    }

    /// Writes to a temporary file, which the first chunk creates.
    fn write_chunk(
        &self,
        file: Option<Box<dyn DiskFile>>,
        side: &Path,
        at: u64,
        data: &[u8],
    ) -> Result<Box<dyn DiskFile>, WriteError> {
        let file = file.map_or_else(|| self.create_unfinished(side), Ok)?;
        file.write_all_at(at, &[data]).map_err(WriteError::of_unfinished)?;
        Ok(file)
    }

    /// Verifies a complete snapshot, and gives its files their names.
    fn complete(
        &self,
        partition: PartitionId,
        applied: &AppliedState,
        transfer: Transfer,
    ) -> Result<ReceivedSnapshot, WriteError> {
        let index = transfer.index();
        let refused = |error: SnapshotError| self.refuse_snapshot(partition, error);
        let state = decode_exact::<pb::PartitionSnapshot>(Bytes::from(transfer.state));
        let mut state = state.map_err(|error| refused(error.into()))?;
        if state.last != transfer.expected.last || self.newest(partition) >= Some(index) {
            return Err(invalid(format!(
                "expected a new snapshot up to entry {index}, found one up to {:?}",
                state.last
            )));
        }

        let [table_side, archive_side] = self.transfer_paths(partition);
        let mut table = None;
        if let Some(file) = transfer.table {
            self.adopt_file(file, &table_side, &self.table_path(partition, index), partition, index)?;
            table = Some(self.read_table_back(partition, index)?);
        }
        let mut archive = None;
        if let Some(file) = transfer.archive {
            self.adopt_file(file, &archive_side, &self.archive_path(partition, index), partition, index)?;
            archive = Some(self.read_archive_back(partition, index)?);
        }

        // The table was stored under the index of the snapshot, because this node may have a different table under the sender's index.
        state.table.iter_mut().for_each(|named| named.index = index);
        if table.as_ref().map(Table::reference) != state.table.as_ref() {
            return Err(invalid("the snapshot names another table than it has"));
        }
        let named = state.archive.as_ref().map(|named| named.file.as_ref());
        if archive.as_ref().map(|Archive(file)| Some(file.reference())) != named {
            return Err(invalid("the snapshot names another archive than it has"));
        }

        applied.check(&state, table.as_ref()).map_err(refused)?;
        self.write_checkpoint(partition, &state)?;

        let mut files = self.files();
        let files = files.entry(partition).or_default();
        files.received = Some(index);
        files.unused.insert(index);
        Ok(ReceivedSnapshot { state, table, archive })
    }

    /// The error for a snapshot that cannot be used. Halts the node if the snapshot needs a later build.
    fn refuse_snapshot(&self, partition: PartitionId, error: SnapshotError) -> WriteError {
        // Halt here, because this node may never see the purged entries that would show that the cluster uses a later version.
        if let Some(reason) = error.halt() {
            self.halt(reason(format!("the leader of partition {partition} has sent a snapshot; {error}")));
        }
        invalid(error)
    }

    /// Replaces the sender's header of a received table or archive by this node's, syncs the file, and renames it from `side` to `path`.
    fn adopt_file(
        &self,
        file: Box<dyn DiskFile>,
        side: &Path,
        path: &Path,
        partition: PartitionId,
        index: u64,
    ) -> Result<(), WriteError> {
        let header = table::header(&self.owner, partition, index);
        file.write_all_at(0, &[&header]).and_then(|()| file.sync_all()).map_err(WriteError::of_unfinished)?;
        self.rename(side, path)
    }

    /// Lets the files of the received snapshot be removed, unless it was installed.
    pub(crate) fn end_transfer(&self, partition: PartitionId) {
        if let Some(files) = self.files().get_mut(&partition) {
            files.received = None;
        }
    }

    /// Drops the chunks of a snapshot, if there are any.
    pub(super) fn abort_transfer(&self, partition: PartitionId) {
        self.transfers().remove(&partition);
        // If this fails, the next transfer or the next start removes the files.
        for side in self.transfer_paths(partition) {
            if self.disk.exists(&side).unwrap_or(false) {
                let _ = self.disk.remove_file(&side);
            }
        }
    }
}
