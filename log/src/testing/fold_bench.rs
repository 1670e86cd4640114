//! The fold of one partition without a log below it, so that benchmarks measure applying alone.
use crate::{
    batch::{Batch, CommandBatch, Conditions, CursorChange, EncodedRecords, seal, seal_cursors},
    id::{LogId, Offset},
    limits::Limits,
    partition::{AppliedState, FoldOptions},
    producer::ProducerStamp,
};
use corduroy_proto::{NewRecord, Timestamp};
use prost::Message as _;
use std::sync::atomic::{AtomicU64, Ordering};

/// A replica's applied state, and constructors of batches for it. One thread applies; other threads may read meanwhile.
pub struct FoldBench {
    applied: AppliedState,
    next: AtomicU64,
}

/// One commit of a batch from [`FoldBench::cursor_commits`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorCommit {
    /// Name of the cursor.
    pub name: String,
    /// The next offset to read.
    pub offset: Offset,
}

impl FoldBench {
    /// An empty partition, with or without a key index.
    pub fn new(key_index: bool) -> Self {
        FoldBench {
            applied: AppliedState::new(FoldOptions { key_index, partitions: 1 }, None),
            next: AtomicU64::new(0),
        }
    }

    /// A batch of records, sealed as a leader does.
    ///
    /// # Panics
    /// When the batch exceeds the default limits.
    pub fn batch(records: &[NewRecord], producer: Option<ProducerStamp>) -> Batch {
        let conditions = Conditions { producer, ..Conditions::default() };
        let records = EncodedRecords::encode(records, conditions, &Limits::default()).expect("within the limits");
        seal([records], Timestamp(1_700_000_000_000_000))
    }

    /// A command batch, sealed as a leader does.
    ///
    /// # Panics
    /// When the batch exceeds the default limits.
    pub fn command_batch(batch: &CommandBatch) -> Batch {
        batch.seal(&Limits::default()).expect("within the limits")
    }

    /// A batch that commits cursors.
    pub fn cursor_commits(commits: &[CursorCommit]) -> Batch {
        let commit = |CursorCommit { name, offset }: &CursorCommit| CursorChange::Commit {
            stamp: None,
            name: name.clone(),
            offset: *offset,
            fence: 0,
            metadata: String::new(),
        };
        seal_cursors(&commits.iter().map(commit).collect::<Vec<_>>(), Timestamp(1_700_000_000_000_000))
    }

    /// Applies the next batch and returns the applied offset.
    pub fn apply(&self, batch: &Batch) -> Offset {
        let id = LogId { term: 1, index: self.next.fetch_add(1, Ordering::Relaxed) };
        self.applied.apply(id, batch).end
    }

    /// Builds the content of a checkpoint, possibly while another thread applies, and returns its size in bytes.
    pub fn checkpoint(&self) -> usize {
        self.applied.snapshot().map_or(0, |snapshot| snapshot.encoded_len())
    }
}
