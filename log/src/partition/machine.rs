//! State machines that follow a partition's log: the cluster map, and the state of services.
//!
//! A machine may keep a large state on disk in a *table*: an immutable file of sorted rows, which is written with a checkpoint.
use super::{ScratchTables, Table};
use crate::{
    batch::Batch,
    decoding::{ContentError, ServiceFault},
    deployment::Deployment,
    id::{LogId, Offset, PartitionId},
    view::IndexedState,
};
use bytes::Bytes;
use std::{fmt, sync::Arc, time::Duration};

/// A committed and accepted entry, as a [`Machine`] gets it.
#[derive(Clone, Copy, Debug)]
pub struct CommittedEntry<'a> {
    /// Term and index of the entry.
    pub id: LogId,
    /// Offset of its first record. Without records: the next offset of the partition.
    pub base: Offset,
    /// Its records, or its command batch.
    pub batch: &'a Batch,
}

/// A copy of a machine's state at one entry, to be written into a checkpoint.
pub struct MachineImage {
    /// Encodes the part of the state that is not in the table. Called once, on the thread that writes the checkpoint.
    pub rest: Box<dyn FnOnce() -> Bytes + Send>,
    /// The part of the state that is kept in a file of its own.
    pub table: TableImage,
}

impl MachineImage {
    /// The image of a machine that keeps its whole state in memory.
    pub fn in_memory(rest: impl FnOnce() -> Bytes + Send + 'static) -> Self {
        MachineImage { rest: Box::new(rest), table: TableImage::None }
    }
}

/// The rows of a [`MachineImage`] that are stored in a [`Table`].
pub enum TableImage {
    /// The machine uses no table.
    None,
    /// The table that the machine uses already. All changes since it was written are in [`MachineImage::rest`].
    Unchanged(Table),
    /// Rows for a new table, in ascending order of unique keys. The number is passed to [`Machine::table_written`] with the new table.
    New(u64, Box<dyn Iterator<Item = (Bytes, Bytes)> + Send>),
}

/// A state machine that every replica of a partition runs over its log, in log order. Its state is part of the partition's checkpoints.
///
/// It must be deterministic: every replica must reach the same state, so it may use neither clock nor randomness. It must neither skip
/// an entry nor panic.
pub trait Machine: Send {
    /// Applies an entry. It gets all accepted batches with records, and all accepted command batches.
    ///
    /// # Errors
    /// The machine cannot apply this entry. The log drops the machine, and goes on storing the entries of the partition.
    fn apply(&mut self, entry: CommittedEntry<'_>) -> Result<(), ServiceFault>;

    /// Copies the current state, to be written later on another thread. No entry is applied during this call, so keep it short.
    fn freeze(&mut self) -> MachineImage;

    /// Whether more changed rows are in memory than the machine wants to keep there. Then a checkpoint is due, whose
    /// [`Machine::freeze`] should write a new table.
    fn is_memory_full(&self) -> bool {
        false
    }

    /// Makes the next [`Machine::freeze`] write a new table, if a record below this offset may have replaced or removed a row of the
    /// present one. The log calls it with the offset up to which records are deleted.
    fn erase_replaced_rows(&mut self, _below: Offset) {}

    /// The rows of [`TableImage::New`] with this number are on disk, in this table, so the machine can drop them from memory. It returns
    /// the dropped data, which is freed after the lock is released, so that applying does not wait for it. Not called if the table could
    /// not be written: then its rows are in no checkpoint.
    fn table_written(&mut self, _freeze: u64, _table: Table) -> Box<dyn Send> {
        Box::new(())
    }

    /// Checks whether [`Machine::install`] would accept this state.
    ///
    /// # Errors
    /// What is wrong with the state. [`ContentError::Unknown`] halts the node.
    fn check(&self, state: &[u8], table: Option<&Table>) -> Result<(), ContentError>;

    /// Replaces the state. After an error, the old state is unchanged.
    ///
    /// # Errors
    /// As [`Machine::check`]. After [`ContentError::Incompatible`] the log drops the machine, as after an error of [`Machine::apply`].
    fn install(&mut self, state: &[u8], table: Option<Table>) -> Result<(), ContentError>;

    /// Whether a start should skip this state, which another build has written, and apply the log instead. Once a retention has deleted
    /// entries, the checkpoint after which the log begins (its *base*) is installed in any case.
    fn prefers_replay(&self, _state: &[u8]) -> bool {
        false
    }

    /// Tells the machine the builds of its service. Called before any other method, and after each change of the cluster map.
    fn set_deployment(&mut self, _deployment: &Deployment) {}

    /// Tells the machine where it can put rows that do not fit into memory. Called before it gets a state or an entry.
    fn set_scratch_tables(&mut self, _tables: &ScratchTables) {}

    /// Moves rows into a scratch table, if too many are in memory. Called after each entry of a replay, during which no checkpoint is
    /// written. It may block on the disk.
    fn limit_memory(&mut self) {}

    /// Whether some node could not install a state of this machine. Then purges wait, because a base may be sent to any node.
    fn is_ahead_of_peers(&self) -> bool {
        false
    }

    /// Whether the machine may still read an entry up to this Raft index, with [`Partition::effects`](crate::Partition::effects). If not,
    /// the log may purge them once their records are trimmed. The default keeps the whole log.
    fn needs_entries_up_to(&self, _index: u64) -> bool {
        true
    }

    /// If the disk is low on space, trimmed entries of this age are purged even if [`Machine::needs_entries_up_to`] asks for them.
    /// Replicas may differ in this. `None`: they never are.
    fn needs_entries_for(&self) -> Option<Duration> {
        None
    }

    /// A new, empty machine of the same kind, which shares nothing with this one. The log uses it to compute the state at
    /// an earlier entry, so that it can purge up to there. With the default it can purge only up to its checkpoints.
    fn detached(&self) -> Option<Box<dyn Machine>> {
        None
    }

    /// Whether the leader of this partition reads a topic as a source. Retention keeps the records that it has not read.
    fn listens_to(&self, _topic: &str) -> bool {
        false
    }

    /// The state as input for the index behind [`Partition::find`](crate::Partition::find). `None`: it is not indexed.
    fn indexed_state(&self) -> Option<Arc<dyn IndexedState>> {
        None
    }
}

/// Creates the [`Machine`]s of a node's partitions.
#[derive(Clone, Default)]
pub struct MachineFactory(Option<Arc<Maker>>);

type Maker = dyn Fn(&str, PartitionId) -> Option<Box<dyn Machine>> + Send + Sync;

impl MachineFactory {
    /// `make` is called with the topic name and the id of each partition that is opened. It returns a new, empty machine, or `None` if the
    /// partition needs none. The partition then restores the machine's state.
    pub fn new(make: impl Fn(&str, PartitionId) -> Option<Box<dyn Machine>> + Send + Sync + 'static) -> Self {
        MachineFactory(Some(Arc::new(make)))
    }

    /// Whether a function was set.
    pub(crate) fn is_set(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn make(&self, topic: &str, partition: PartitionId) -> Option<Box<dyn Machine>> {
        self.0.as_ref().and_then(|make| make(topic, partition))
    }
}

impl fmt::Debug for MachineFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "MachineFactory(..)" } else { "MachineFactory(none)" })
    }
}
