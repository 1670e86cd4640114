//! The *fold*: the state that every replica computes by applying a partition's log, entry by entry. It accepts or rejects each batch (the
//! *verdict*), and gives offsets to the records of accepted ones.
//!
//! The state of a service is not in the fold, but in a separate state machine (the *machine*). A *stamp* is the producer id, epoch and
//! sequence number by which a retry is recognized.
//!
//! ```text
//!   batch ──▶ check its conditions ──▶ rejected: nothing changes, no offset is used
//!                                 └──▶ accepted: updates end, offset index, producers, keys, cursors
//! ```
//!
//! **Invariant**: pure. The same log gives the same fold on every replica, also if the fold was stored and restored in between.
//! Replicas differ only in the rejected batches that they remember, because they purge at different times.
mod command_fence;
mod cursors;
mod keys;
mod offset_index;
mod producers;
mod shards;
mod trim_points;

pub(crate) use command_fence::CommandFence;
pub(crate) use cursors::CursorVerdict;
pub(crate) use keys::KeyIndex;
pub(crate) use offset_index::{LogPosition, OffsetIndex};
pub(crate) use producers::{Age, MAX_RUNS, MAX_SESSIONS, Producers};
pub(crate) use trim_points::{SIZE_STEPS, TrimPoint, UNCONFIRMED};

use self::{cursors::Cursors, producers::Session, shards::ShardedMap, trim_points::TrimPoints};
use crate::{
    batch::{Batch, Conditions, CursorChange},
    decoding::{ContentError, decode_exact},
    halt::Halt,
    id::{LogId, MAX_COUNTER, Offset, PartitionId, Term},
    partition::LimitUsage,
    producer::{ProducerId, ProducerStamp},
    raft::{ApplyResult, log_id_from_wire, log_id_to_wire},
    wal::{LogHash, frame::HEADER_LEN, log_hash},
};
use bytes::Bytes;
use corduroy_proto::{Cursor, Timestamp, v1 as pb};
use std::{ops::Range, sync::Arc};

/// Why a snapshot cannot be used, although its checksums match.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("the snapshot does not decode: {0}")]
    Encoding(#[from] ContentError),
    #[error("cannot use the state: {0}")]
    Machine(ContentError),
    #[error("cannot read its archive: {0}")]
    Archive(std::io::Error),
    #[error("invalid snapshot: {0}")]
    Invalid(&'static str),
    #[error("invalid snapshot: the offset index is not in order at offset {0}")]
    OffsetIndex(Offset),
}

impl SnapshotError {
    /// See [`ContentError::halt`].
    pub(crate) fn halt(&self) -> Option<fn(String) -> Halt> {
        match self {
            Self::Encoding(error) | Self::Machine(error) => error.halt(),
            Self::Archive(_) | Self::Invalid(_) | Self::OffsetIndex(_) => None,
        }
    }
}

/// What the fold of a partition tracks besides offsets. All partitions of a topic have the same options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FoldOptions {
    /// Track the offset of the last record of each key.
    pub key_index: bool,
    /// Number of partitions of the topic. With a key index, the leader takes only keys that belong to its partition.
    pub partitions: u32,
}

/// Whether a batch was accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Accepted. Entries without a batch always are.
    #[default]
    Accepted,
    /// Ignored by every replica, for this reason.
    Rejected(Rejection),
    /// An accepted batch of cursor changes, with the result of each change.
    Cursors(Vec<CursorVerdict>),
}

/// Why a batch was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The batch expects another end of the partition.
    End { actual: Offset },
    /// The batch expects another offset of the key's last record.
    Key { actual: Option<Offset> },
    /// The records of the batch were appended before, from offset `first` on. `None`: the offset is no longer known.
    Duplicate { first: Option<Offset> },
    /// Earlier records of the producer are missing, or the producer was forgotten.
    Sequence { expected: u64 },
    /// The producer has appended with a later epoch.
    Epoch { current: u32 },
    /// The partition cannot track another producer.
    Producers,
    /// A command batch of another term, or not the next one of this term.
    Fence { term: Term, next: u64 },
    /// A command batch that read a source from another offset than the next one, which is `at`.
    Source { partition: PartitionId, at: Offset },
}

/// The state that every replica computes from the log of a partition, without the rules of services.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Fold {
    /// Records below this offset were trimmed.
    pub start: Offset,
    /// First offset that is not used yet.
    pub end: Offset,
    /// Log time of the last batch.
    pub time: Timestamp,
    /// Age of the partition at that batch. Idle producers expire by it.
    age: Age,
    /// Total size in bytes of all batches.
    pub bytes: u64,
    /// Total size in bytes of all accepted records. Nothing else counts towards a retention by size.
    pub record_bytes: u64,
    /// Total size in bytes of the entries that no reader and no machine sees, with their headers: cursor changes, rejected batches and
    /// entries without a batch.
    bookkeeping_bytes: u64,
    /// Total size in bytes of the accepted command batches without records, with their headers.
    eventless_bytes: u64,
    /// The last entry applied.
    pub last: Option<LogId>,
    /// Log hash after that entry.
    pub hash: LogHash,
    /// The last membership, encoded, and the entry it came from.
    pub membership: Option<(LogId, Bytes)>,
    pub offset_index: OffsetIndex,
    pub trim_points: TrimPoints,
    pub producers: Producers,
    /// `None`: the topic has no key index.
    pub keys: Option<KeyIndex>,
    cursors: Cursors,
    pub command_fence: CommandFence,
    /// Raft indexes of rejected batches, ascending. Leaves out those rejected for [`Rejection::End`], which readers recognize by the
    /// header.
    rejected: Arc<Vec<u64>>,
}

impl Fold {
    pub(crate) fn new(options: FoldOptions) -> Self {
        Fold { keys: options.key_index.then(KeyIndex::default), ..Fold::default() }
    }

    /// Applies an entry without a batch. `crc` is the CRC32C of its payload.
    pub(crate) fn apply_empty(&mut self, id: LogId, crc: u32) -> ApplyResult {
        self.advance(id, crc);
        self.bookkeeping_bytes += HEADER_LEN as u64;
        ApplyResult { base: self.end, end: self.end, time: self.time, verdict: Verdict::Accepted }
    }

    fn advance(&mut self, id: LogId, crc: u32) {
        self.hash = log_hash(&self.hash, id.index, id.term, crc);
        self.last = Some(id);
    }

    /// Applies a change of the members.
    pub(crate) fn change_membership(&mut self, id: LogId, encoded: Bytes) -> ApplyResult {
        let crc = crc32c::crc32c(&encoded);
        self.membership = Some((id, encoded));
        self.apply_empty(id, crc)
    }

    /// Applies a batch, or rejects it if its conditions do not hold.
    pub(crate) fn apply(&mut self, id: LogId, batch: &Batch) -> ApplyResult {
        self.advance(id, batch.crc());
        let base = self.end;
        let bytes = batch.bytes().len() as u64;
        self.offset_index.note(LogPosition { offset: self.end, index: id.index }, bytes);
        self.age = self.age_at(batch.time());
        self.time = self.time.max(batch.time());
        self.bytes += bytes;

        let verdict = match self.check(id.term, batch) {
            Ok(()) => self.accept(batch),
            Err(rejection) => {
                if !matches!(rejection, Rejection::End { .. }) {
                    Arc::make_mut(&mut self.rejected).push(id.index);
                }
                Verdict::Rejected(rejection)
            }
        };

        if self.end == base {
            let is_history = verdict == Verdict::Accepted;
            let total = if is_history { &mut self.eventless_bytes } else { &mut self.bookkeeping_bytes };
            *total += log_bytes(1, bytes);
        }

        let point = TrimPoint {
            index: id.index,
            end: self.end,
            time: self.time,
            log_bytes: log_bytes(id.index, self.bytes),
            record_bytes: self.record_bytes,
        };
        self.trim_points.push(point, batch.is_time_confirmed(), self.start);
        ApplyResult { base, end: self.end, time: batch.time(), verdict }
    }

    /// The age that a batch with this log time would have.
    pub(crate) fn age_at(&self, time: Timestamp) -> Age {
        self.age.after(self.time, time)
    }

    /// Checks whether a batch is accepted, in an entry of this term. Duplicates are recognized before other conditions are checked, because
    /// those may fail as a result of the first attempt.
    pub(crate) fn check(&self, term: Term, batch: &Batch) -> Result<(), Rejection> {
        self.command_fence.check(term, batch)?;

        let Conditions { end, key, producer } = batch.conditions();
        if let Some(stamp) = producer {
            self.producers.check(stamp, batch.records().into(), self.age_at(batch.time()))?;
        }
        if end.is_some_and(|end| end != self.end) {
            return Err(Rejection::End { actual: self.end });
        }

        match (key, &self.keys) {
            (None, _) => Ok(()),
            (Some(expected), Some(keys)) => keys.check(expected),
            (Some(_), None) => Err(Rejection::Key { actual: None }),
        }
    }

    fn accept(&mut self, batch: &Batch) -> Verdict {
        let base = self.end;
        let records = u64::from(batch.records());
        self.end += records;
        self.record_bytes += batch.record_bytes();

        if let Some(stamp) = &batch.conditions().producer {
            self.producers.append(stamp, records, base, self.age);
        }
        if let Some(keys) = &mut self.keys {
            keys.note(batch, base);
        }
        self.command_fence.accept(batch);

        if records > 0 || batch.command_header().is_some() {
            return Verdict::Accepted;
        }

        let verdicts = batch.cursor_changes().into_iter().map(|change| self.change_cursor_once(change)).collect();
        self.offset_index.trim(self.start);
        Verdict::Cursors(verdicts)
    }

    /// Applies a cursor change, unless its stamp shows that an earlier attempt was applied, or that its sender has begun a later call.
    fn change_cursor_once(&mut self, change: CursorChange) -> CursorVerdict {
        let Some(stamp) = change.stamp().map(ProducerStamp::from) else { return self.change_cursor(change) };
        match self.producers.check(&stamp, 1, self.age) {
            Ok(()) => {
                let verdict = match self.cursors.is_overtaken(&change) {
                    true => self.verdict_without_effect(&change).unwrap_or(CursorVerdict::NotApplied),
                    false => self.change_cursor(change),
                };
                self.producers.append(&stamp, 1, verdict.outcome(), self.age);
                verdict
            }
            Err(Rejection::Duplicate { first: Some(outcome @ 1..) }) => {
                self.cursors.verdict_of_repeated(change, outcome, self.time)
            }
            Err(Rejection::Producers) => CursorVerdict::TooMany { what: "producers", limit: MAX_SESSIONS },
            Err(_) => self.verdict_without_effect(&change).unwrap_or(CursorVerdict::NotApplied),
        }
    }

    fn change_cursor(&mut self, change: CursorChange) -> CursorVerdict {
        if let (CursorChange::Trim { keys_below, .. }, Some(keys)) = (&change, &mut self.keys) {
            keys.forget_below(self.end.min(*keys_below));
        }
        if let CursorChange::Unconfirm { from } = change {
            self.trim_points.unconfirm(from);
        }
        self.cursors.change(change, &mut self.start, self.end, self.time)
    }

    /// Raft indexes of the rejected batches in this range, except those rejected for [`Rejection::End`].
    pub(crate) fn rejected(&self, range: Range<u64>) -> &[u64] {
        let at = |index| self.rejected.partition_point(|rejected| *rejected < index);
        &self.rejected[at(range.start)..at(range.end).max(at(range.start))]
    }

    /// Forgets the rejected batches below a Raft index. The log must be durably purged up to there.
    pub(crate) fn forget_rejected_below(&mut self, index: u64) {
        if !self.rejected(0..index).is_empty() {
            self.rejected = Arc::new(self.rejected(index..u64::MAX).to_vec());
        }
    }

    pub(crate) fn cursor(&self, name: &str) -> Option<Cursor> {
        self.cursors.by_name.get(name).cloned()
    }

    /// The verdict of a cursor change that would have no effect now, and so needs no entry. `None`: it has one.
    pub(crate) fn verdict_without_effect(&self, change: &CursorChange) -> Option<CursorVerdict> {
        self.cursors.verdict_without_effect(change, self.end)
    }

    /// How full the tables of producers and cursors are, at log time `now`.
    pub(crate) fn limit_usage(&self, now: Timestamp) -> Vec<LimitUsage> {
        [self.producers.limit_usage(self.age_at(now)), self.cursors.limit_usage()].concat()
    }

    /// All cursors, with their names.
    pub(crate) fn cursors(&self) -> impl Iterator<Item = (&String, &Cursor)> {
        self.cursors.by_name.iter()
    }

    /// A copy for a checkpoint, which is cheap to create. `None` if nothing has been applied.
    pub(crate) fn image(&self) -> Option<FoldImage> {
        let last = self.last?;
        Some(FoldImage {
            last,
            start: self.start,
            end: self.end,
            time: self.time,
            age: self.age,
            bytes: self.bytes,
            record_bytes: self.record_bytes,
            bookkeeping_bytes: self.bookkeeping_bytes,
            eventless_bytes: self.eventless_bytes,
            hash: self.hash,
            membership: self.membership.clone(),
            offset_index: self.offset_index.clone(),
            trim_points: self.trim_points.clone(),
            producers: self.producers.image(),
            keys: self.keys.clone(),
            cursors: self.cursors.clone(),
            command_fence: self.command_fence.clone(),
            rejected: self.rejected.clone(),
        })
    }

    pub(crate) fn restore(snapshot: &pb::PartitionSnapshot, options: FoldOptions) -> Result<Self, SnapshotError> {
        let fold = snapshot.fold.as_ref().ok_or(SnapshotError::Invalid("the fold is missing"))?;
        let last = snapshot.last.as_ref().ok_or(SnapshotError::Invalid("the last entry is missing"))?;
        let hash = LogHash::try_from(&snapshot.log_hash[..]);
        let hash = hash.map_err(|_| SnapshotError::Invalid("the log hash is missing"))?;
        let membership = snapshot.membership_id.as_ref().map(|id| (log_id_from_wire(id), snapshot.membership.clone()));
        decode_exact::<pb::Membership>(snapshot.membership.clone())?;

        if !snapshot.voids.is_sorted() {
            return Err(SnapshotError::Invalid("the rejected batches are not in order"));
        }
        if fold.start_offset > fold.end_offset {
            return Err(SnapshotError::Invalid("the start is after the end"));
        }
        check_counters(snapshot, fold, last.index)?;

        let end = TrimPoint {
            index: last.index,
            end: fold.end_offset,
            time: UNCONFIRMED,
            log_bytes: log_bytes(last.index, fold.bytes),
            record_bytes: fold.record_bytes,
        };
        Ok(Fold {
            start: fold.start_offset,
            end: fold.end_offset,
            time: Timestamp(fold.time),
            age: Age(fold.age),
            bytes: fold.bytes,
            record_bytes: fold.record_bytes,
            bookkeeping_bytes: fold.bookkeeping_bytes,
            eventless_bytes: fold.eventless_bytes,
            last: Some(log_id_from_wire(last)),
            hash,
            membership,
            offset_index: OffsetIndex::restore(fold)?,
            trim_points: TrimPoints::restore(&fold.trim_points, end)?,
            producers: Producers::restore(&snapshot.producers)?,
            keys: options.key_index.then(|| KeyIndex::restore(&snapshot.keys)).transpose()?,
            cursors: Cursors::restore(&snapshot.cursors),
            command_fence: CommandFence::restore(snapshot.decisions.as_ref())?,
            rejected: Arc::new(snapshot.voids.clone()),
        })
    }
}

/// Refuses a snapshot whose counters are so high that they could overflow.
fn check_counters(
    snapshot: &pb::PartitionSnapshot,
    fold: &pb::PartitionFold,
    last_index: u64,
) -> Result<(), SnapshotError> {
    let command_batches = snapshot.decisions.as_ref().map_or(0, |decisions| decisions.count);
    let totals = [last_index, fold.end_offset, fold.bytes, fold.record_bytes, fold.age, command_batches];
    let since_mark = [fold.batches_since_mark, fold.bytes_since_mark];
    let unread = [fold.bookkeeping_bytes, fold.eventless_bytes];

    if totals.into_iter().chain(since_mark).chain(unread).any(|counter| counter > MAX_COUNTER) {
        return Err(SnapshotError::Invalid("an index, offset or count is 2^63 or higher"));
    }
    Ok(())
}

/// Size of a log up to this index whose batches have `batch_bytes`. The frame headers count, because they may be larger than the batches.
pub(crate) fn log_bytes(index: u64, batch_bytes: u64) -> u64 {
    batch_bytes.saturating_add(index.saturating_mul(HEADER_LEN as u64))
}

/// A copy of a fold at one entry. It shares the maps with the fold until they change.
pub(crate) struct FoldImage {
    last: LogId,
    start: Offset,
    end: Offset,
    time: Timestamp,
    age: Age,
    bytes: u64,
    record_bytes: u64,
    bookkeeping_bytes: u64,
    eventless_bytes: u64,
    hash: LogHash,
    membership: Option<(LogId, Bytes)>,
    offset_index: OffsetIndex,
    trim_points: TrimPoints,
    producers: ShardedMap<ProducerId, Session>,
    keys: Option<KeyIndex>,
    cursors: Cursors,
    command_fence: CommandFence,
    rejected: Arc<Vec<u64>>,
}

/// Where an image of a partition ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ImageEnd {
    /// Index of the last entry in the image.
    pub index: u64,
    /// Total size in bytes of all batches up to that entry.
    pub batch_bytes: u64,
}

impl FoldImage {
    pub(crate) fn reached(&self) -> ImageEnd {
        ImageEnd { index: self.last.index, batch_bytes: self.bytes }
    }

    /// Encodes the fold. The state of the machine is left empty.
    pub(crate) fn encode(self) -> pb::PartitionSnapshot {
        let (membership_id, membership) = self.membership.unzip();
        let fold = pb::PartitionFold {
            start_offset: self.start,
            end_offset: self.end,
            time: self.time.0,
            age: self.age.0,
            bytes: self.bytes,
            record_bytes: self.record_bytes,
            bookkeeping_bytes: self.bookkeeping_bytes,
            eventless_bytes: self.eventless_bytes,
            marks: self.offset_index.encode().collect(),
            thinned: self.offset_index.thinned,
            batches_since_mark: self.offset_index.batches,
            bytes_since_mark: self.offset_index.bytes,
            trim_points: self.trim_points.encode(),
        };

        pb::PartitionSnapshot {
            last: Some(log_id_to_wire(self.last)),
            log_hash: Bytes::copy_from_slice(&self.hash),
            membership_id: membership_id.map(log_id_to_wire),
            membership: membership.unwrap_or_default(),
            fold: Some(fold),
            machine: Bytes::new(),
            producers: self.producers.iter().map(producers::encode).collect(),
            cursors: self.cursors.encode(),
            keys: self.keys.map(|keys| keys.encode()).unwrap_or_default(),
            voids: self.rejected.to_vec(),
            decisions: (self.command_fence != CommandFence::default()).then(|| self.command_fence.encode()),
            table: None,
            archive: None,
        }
    }
}

#[cfg(test)]
mod tests;
