//! Views: read models that follow the log and can always be rebuilt from it, or from the state that is derived from it.
//!
//! A view keeps key-value pairs in named *trees*. Its *position* in a partition is the last entry that it has processed. The *log hash* is
//! a running hash over all entries up to there.
//!
//! ```text
//!   log up to the applied offset                  reads: wait until the view has what they must see
//!        │                                                    ▲
//!        ▼                                                    │
//!   source ─▶ View::apply ─▶ Change ──▶ one batch: the changes and the position ──▶ store ──▶ ViewReader
//!        (your function)    (put, get)                                             (Views)
//!
//!   open ─▶ scan everything ─▶ compare with the log ─┬─ matches ─▶ continue at its position
//!                                                    └─ otherwise ─▶ remove it, build a new one beside, rename
//! ```
//!
//! The view of *states* (`states`) is a secondary index over the state that state machines (of services) derive from their logs. It reads
//! from the log which keys have changed, and everything else from the current state.
//!
//! A view belongs to a node. It covers the partitions this node hosts, each separately, in a store that guarantees
//! nothing ([`crate::world::Views`]): sled, which may be wrong or fail to open after a power cut. Each view has one
//! task on its own thread, where it may block. That task opens, verifies and updates the store and serves reads. So a
//! read sees only whole batches, and the problems of a store affect nothing else.
//!
//! **Invariant** (R42): a batch contains the changes, the position they reach, and the log hash at that position.
//! **Invariant** (R43): a store is removed and rebuilt if it fails to open, fails a checksum, lacks something, panics,
//! does not match the log or has another format. That is not an incident: it is counted and logged in one line.
//! **Invariant** (R44): no store is built under the name of a bad one. A new store has a name that was never used, and
//! gets its final name when it has everything the log has.
//! **Invariant** (R45): a view is never trusted as the truth. No service decides by one, and a lookup reads its results from the log or
//! the state.
//! **Invariant**: a read is served once the view has everything below the offset that the read must see, and not
//! before.
//! **Invariant**: appends do not wait for views. A view checks for newly applied entries a few times a second, or when
//! a read waits. It processes a limited amount at once, and pauses while the disk is nearly full.
//!
//! How missing data is found: every value has a hash of its tree, key and content, and the position of each partition
//! has the sum of all its hashes. A lost batch or an invented key changes the sum of what the scan finds.
//!
//! Not provided: views over several partitions (which may be on several nodes: merge the results), and views of purged
//! entries.

mod change;
mod position;
mod reader;

mod position_check;
mod scan;
mod source;

mod keeper;

mod set;
mod status;

pub(crate) mod states;
pub(crate) mod topics;

pub use change::Change;
pub use reader::ViewReader;
pub use states::{IndexedKey, IndexedState};
pub use status::{RebuildReason, ViewProgress, ViewState, ViewStatus};

pub(crate) use set::ViewSet;
pub(crate) use source::ViewSource;

use crate::{
    batch::{Batch, BatchError},
    id::{Offset, PartitionId},
    world::{StoreError, Tree},
};
use corduroy_proto::{Record, Timestamp};

/// A read model that is computed from the records of a partition.
///
/// It must be a pure function of the log: no clock, no randomness, no state of its own. What it needs later it puts
/// into its trees. The same records must give the same trees, however the changes are grouped into batches of the
/// store, so that a rebuild has the same result.
pub trait View: Send + Sync + 'static {
    /// Its name, which is also the name of its folder: up to 32 of a-z, 0-9 and `-`.
    fn name(&self) -> &'static str;
    /// Increase this when the format or the meaning of the trees changes. Views written by an older build are then
    /// rebuilt.
    fn version(&self) -> u32;
    /// Its trees. A name is up to 32 of a-z and `_`, and starts with a letter.
    fn trees(&self) -> &'static [Tree];
    /// Whether it covers this topic.
    fn covers(&self, topic: &str) -> bool;
    /// Whether it indexes the state of machines ([`IndexedState`]) instead of the log. Such a view starts with a walk
    /// over the state, then gets only the batches that follow. Views of applications keep the default.
    fn indexes_states(&self) -> bool {
        false
    }
    /// Processes a batch of the log. Batches come in order, each once.
    ///
    /// # Errors
    /// Only those that `change` returns: a view cannot refuse a batch. After a panic the view gets nothing more of this
    /// partition until the next start.
    fn apply(&self, input: &ViewInput<'_>, change: &mut Change<'_>) -> Result<(), StoreError>;
    /// The trees whose keys end with the offset of a record, as eight bytes, big-endian. Such a key is deleted in the
    /// background after its record was trimmed. A view that is rebuilt gets only the batches that are still in the log.
    fn trees_by_offset(&self) -> &'static [Tree] {
        &[]
    }
}

/// A batch of a partition's log, for a [`View`].
pub struct ViewInput<'a> {
    pub(crate) partition: PartitionId,
    pub(crate) topic: &'a str,
    pub(crate) key_index: bool,
    pub(crate) index: u64,
    pub(crate) base: Offset,
    pub(crate) added: u64,
    pub(crate) batch: &'a Batch,
    /// The indexed state that a machine derives from the log.
    pub(crate) state: Option<&'a dyn IndexedState>,
}

impl std::fmt::Debug for ViewInput<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ViewInput { partition, index, base, added, .. } = self;
        f.debug_struct("ViewInput")
            .field("partition", partition)
            .field("index", index)
            .field("base", base)
            .field("added", added)
            .finish_non_exhaustive()
    }
}

impl ViewInput<'_> {
    /// The partition of the batch.
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// The topic's name.
    pub fn topic(&self) -> &str {
        self.topic
    }

    /// Whether these records belong in a key index: the topic has one, and they are not trimmed yet.
    pub fn key_index(&self) -> bool {
        self.key_index
    }

    /// The effects of a command batch, even of a rejected one.
    #[doc(hidden)]
    pub fn effects(&self) -> bytes::Bytes {
        self.batch.effects()
    }

    /// Index of the batch in the Raft log.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Offset of its first record.
    pub fn base(&self) -> Offset {
        self.base
    }

    /// The number of records that the batch adds to the partition. 0 if it is rejected or changes only cursors.
    pub fn added(&self) -> u64 {
        self.added
    }

    /// Its log time.
    pub fn time(&self) -> Timestamp {
        self.batch.time()
    }

    /// Size of the batch in the log.
    pub fn bytes(&self) -> u64 {
        self.batch.bytes().len() as u64
    }

    /// The records it adds.
    ///
    /// # Errors
    /// If the batch does not decode. Then readers of the log cannot read it, either.
    pub fn records(&self) -> Result<Vec<Record>, BatchError> {
        if self.added == 0 { Ok(Vec::new()) } else { self.batch.decode(self.base) }
    }

    /// The keys of the records it adds, in order, with the offsets of the records. Faster than decoding the records.
    pub fn keys(&self) -> impl Iterator<Item = (Offset, &[u8])> {
        let counts = self.added > 0;
        self.batch.keys().filter(move |_| counts).map(|(number, key)| (self.base + number, key))
    }
}
