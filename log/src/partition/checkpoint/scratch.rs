//! *Scratch tables*: files of sorted rows that belong to no checkpoint. A state machine moves its rows into them while it replays a
//! log or migrates a state, so that its memory stays bounded. They are deleted while they are open, so no crash leaves one behind.
use super::{Checkpoints, Table, store::Store};
use crate::id::PartitionId;
use bytes::Bytes;
use std::{io, sync::Arc};

/// Writes the scratch tables of one partition.
#[derive(Clone, Debug)]
pub struct ScratchTables {
    store: Arc<Store>,
    partition: PartitionId,
}

impl ScratchTables {
    /// Writes rows, which must be in ascending order of unique keys. Blocks the thread.
    ///
    /// # Errors
    /// The disk is full, or has failed.
    pub fn write(&self, rows: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> io::Result<Table> {
        self.store.write_scratch_table(self.partition, rows)
    }
}

impl Checkpoints {
    pub(crate) fn scratch_tables(&self, partition: PartitionId) -> ScratchTables {
        ScratchTables { store: self.store.clone(), partition }
    }
}
