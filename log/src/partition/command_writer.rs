//! Writing command batches: what the executor of a service has decided, one Raft entry each.
//!
//! An executor runs at the leader of a partition. It decides on the *leader state*: the applied state plus its own batches in flight.
//!
//! ```text
//!   await_leadership() ─▶ term ─▶ command_writer(term) ─▶ state, sources ─▶ decide, write, decide, write ... ─▶ outcomes, in order
//!        ▲                                                                                                   │ rejected, refused, unknown
//!        └──────────────── wait until nothing is in flight, then open a new writer ◀─────────────────────────┘
//! ```
//!
//! **Invariant**: an accepted command batch was decided on exactly the state that results from the log before it.
//!
//! Two rules ensure this.
//!
//! 1. *Fencing*, in the log (`fold::command_fence`): a batch states its term, and its number among the command batches of that term. Every
//!    replica rejects it if its entry has another term, or if another number is next.
//! 2. *Confirm the first batch*, here: a [`CommandWriter`] writes no second batch until its first one was accepted.
//!
//! Fencing alone is not enough. A leader that loses contact with its followers for a moment reports the outcome of a batch as unknown. It
//! may continue to lead in the same term, with that batch still in its log. The next writer does not know of the batch and uses its number
//! again:
//!
//! ```text
//!   log     5, earlier writer     5, new writer     6, new writer
//!   result  accepted              rejected          accepted, although it was decided on a state that includes the rejected 5
//! ```
//!
//! That could charge a customer twice. Rule 2 prevents it. Opening a writer closes all earlier ones, so their batches come before the first
//! batch of the new writer in the log. If one of them was accepted after the new writer was opened, the new writer's first batch has the
//! wrong number and is rejected, and there is no second one. If that first batch is accepted, no batch of an earlier writer can be accepted
//! after it.
use super::{
    Core, Partition,
    append::await_outcome,
    fold::{Rejection, Verdict},
};
use crate::{
    batch::{Batch, CommandBatch},
    error::LogError,
    id::{Offset, PartitionId, Term},
    vitals::Permit,
    world,
};
use bytes::Bytes;
use corduroy_proto::Timestamp;
use openraft::impls::ProgressResponder;
use std::{
    fmt,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// How often a task that waits for leadership checks for it while no entry is applied.
const LEADERSHIP_CHECK: Duration = Duration::from_millis(250);

/// The outcome of a command batch that was committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The batch was accepted, and is applied here.
    Accepted {
        /// Offset of its first event. Without events: the next offset of the partition.
        base: Offset,
        /// The offset after its last event.
        end: Offset,
    },
    /// Every replica ignores the batch, for this reason. Nothing has changed, so decide again on the applied state.
    Rejected(String),
}

impl Partition {
    /// The term in which this replica leads, once all entries of earlier terms are applied here. `None` if it does not lead, or if no
    /// majority has answered it for a long time: what it decides then would not be committed.
    pub fn leader_term(&self) -> Option<Term> {
        self.active_term().filter(|term| !self.core.is_cut_off(*term))
    }

    fn active_term(&self) -> Option<Term> {
        let term = self.core.raft.as_leader().ok()?.term();
        (self.core.applied.term() >= term && self.core.end_reason().is_none()).then_some(term)
    }

    /// Waits until [`Partition::leader_term`] returns a term, and returns it. `None`: the partition has stopped, or this leader has lost
    /// contact with the majority; try again later.
    pub async fn await_leadership(&self) -> Option<Term> {
        loop {
            let started =
                self.core.applied.wait_for_term(|applied| applied.is_closed() || self.active_term().is_some());
            // openraft may report the leadership only after the first entry of the term was applied. Then no applied entry wakes this
            // task, because the next one would be its own.
            if world::timeout(LEADERSHIP_CHECK, started).await.is_ok() {
                return if self.core.applied.is_closed() { None } else { self.leader_term() };
            }
        }
    }

    /// The effects of an applied command batch, by the Raft index of its entry.
    ///
    /// # Errors
    /// [`LogError::Unavailable`] if the entry is no longer stored, or is no command batch.
    pub async fn effects(&self, index: u64) -> Result<Bytes, LogError> {
        self.core.effects_at(index).await
    }

    /// The Raft indexes of the applied entries that are kept. With a retention, old command batches without events may be missing.
    pub fn applied_indexes(&self) -> Range<u64> {
        let applied = &self.core.applied;
        applied.log_start().position.index..applied.next_index()
    }

    /// The Raft index from which on no command batch is missing, not even one without events. 0: the replica has all.
    #[doc(hidden)]
    pub fn first_complete_index(&self) -> u64 {
        let Some(base) = self.core.applied.base_with_archive().map(|base| base.summary) else { return 0 };
        // A log that has only had bookkeeping is purged without a retention, and loses no command batch by that.
        let has_all = base.start.position.offset == 0 && base.eventless_bytes == 0;
        if has_all { 0 } else { base.start.history }
    }

    /// The accepted command batches from a Raft index on, with their indexes, also those without events. At least one if there is one,
    /// and about `max_bytes`.
    ///
    /// # Errors
    /// [`LogError::Trimmed`] if the entry is no longer kept; [`LogError::Unavailable`] if it is damaged.
    #[doc(hidden)]
    pub async fn command_batches(&self, from: u64, max_bytes: u64) -> Result<Vec<(u64, Batch)>, LogError> {
        self.core.command_batches(from, max_bytes).await
    }

    /// Number of the next command batch of a term, according to the applied entries.
    pub fn next_command_batch(&self, term: Term) -> u64 {
        self.core.applied.next_command_batch(term)
    }

    /// Next offset to read from a source, according to the applied entries. 0 if none of them has named the source.
    pub fn source_offset(&self, partition: PartitionId) -> Offset {
        self.core.applied.source_offset(partition)
    }

    /// Next offset to read, for every source that has been read.
    #[doc(hidden)]
    pub fn source_offsets(&self) -> Vec<(PartitionId, Offset)> {
        self.core.applied.source_offsets()
    }

    /// The current log time: the [estimate](crate::ClusterTime::estimate) of this node, but never earlier than the last applied batch.
    /// New command batches get this time or a later one.
    pub fn log_time(&self) -> Timestamp {
        self.core.host.vitals.time().estimate.max(self.core.applied.time())
    }

    /// Writes a command batch without setting or checking its term and number, as a faulty leader might.
    #[cfg(feature = "testing")]
    pub(crate) async fn write_unchecked(
        &self,
        batch: &CommandBatch,
    ) -> Result<impl Future<Output = Result<WriteOutcome, LogError>> + Send + use<>, LogError> {
        let prepared = self.core.prepare(batch, false)?;
        self.core.propose(batch.term, prepared).await
    }

    /// Opens a writer of command batches for a term in which this replica leads, and closes all its earlier writers. Read the state and the
    /// source offsets *after* this call: if something is applied between the two, the first batch is rejected.
    pub async fn command_writer(&self, term: Term) -> CommandWriter {
        let mut newest = self.core.newest_writer.lock().await;
        *newest += 1;
        let core = self.core.clone();
        let number = *newest;
        let next = core.applied.next_command_batch(term);
        CommandWriter { core, term, number, first: next, next, is_confirmed: Arc::default(), uses_headroom: false }
    }
}

/// Writes the command batches of one executor in one term. Open it with [`Partition::command_writer`].
pub struct CommandWriter {
    core: Arc<Core>,
    term: Term,
    /// Number among the writers of this replica. Only the newest one may write.
    number: u64,
    /// Number of its first batch in this term.
    first: u64,
    /// Number of its next batch.
    next: u64,
    is_confirmed: Arc<AtomicBool>,
    uses_headroom: bool,
}

impl fmt::Debug for CommandWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CommandWriter { core, term, next, .. } = self;
        write!(f, "CommandWriter({}, term {term}, batch {next})", core.name())
    }
}

impl CommandWriter {
    /// The term in which this writer writes.
    pub fn term(&self) -> Term {
        self.term
    }

    /// Number of the next batch among the command batches of this term.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Checks whether the disks have room for another batch, and whether a majority of the replicas takes entries.
    ///
    /// # Errors
    /// [`LogError::Full`], [`LogError::Unavailable`].
    pub fn check_accepts_appends(&self) -> Result<(), LogError> {
        self.core.check_accepts_appends()
    }

    /// Sets whether the next batches may be written although the disk is too low on space for appends. This is for batches that consume
    /// source records, which retention can then delete. Returns `false` if that is not wanted, or if less than a quarter of the minimum
    /// free space is left. The free space changes, so call this before each batch.
    pub fn use_headroom(&mut self, is_wanted: bool) -> bool {
        self.uses_headroom = is_wanted && self.core.host.vitals.has_headroom();
        self.uses_headroom
    }

    /// Whether this writer takes another batch now. After its first batch, it takes none until that batch was accepted.
    pub fn is_ready(&self) -> bool {
        self.next == self.first || self.is_confirmed.load(Ordering::Acquire)
    }

    /// Writes the next batch, and sets its term and number. Batches enter the log in the order of these calls. You need not wait for the
    /// outcome before you write the next batch, if the writer [is ready](CommandWriter::is_ready). But do await every outcome: only
    /// awaiting the first one makes the writer ready.
    ///
    /// # Errors
    /// An error of this call means that nothing was written: [`LogError::BatchTooLarge`], [`LogError::RecordTooLarge`] or
    /// [`LogError::Invalid`]; [`LogError::Full`], unless the batch is empty or may [use the headroom](Self::use_headroom);
    /// [`LogError::Stopped`]; [`LogError::Unavailable`] if the writer is not ready or a later
    /// one was opened. The outcome may be [`LogError::NotLeader`]: the batch was not appended; or [`LogError::UnknownOutcome`]: it may
    /// still be accepted. After any error or a rejected batch, open a new writer.
    pub async fn write(
        &mut self,
        batch: CommandBatch,
    ) -> Result<impl Future<Output = Result<WriteOutcome, LogError>> + Send + use<>, LogError> {
        let core = self.core.clone();
        let not_now = |why: &str| Err(LogError::Unavailable(format!("{}: {why}", core.name())));
        if !self.is_ready() {
            return not_now("the first command batch of this writer has not been accepted yet");
        }

        let batch = CommandBatch { term: self.term, sequence: self.next, ..batch };
        let prepared = core.prepare(&batch, self.uses_headroom)?;
        // Count the batch before the first await. If the caller drops this future, the number stays unused, so later batches are rejected.
        self.next += 1;

        let newest = core.newest_writer.lock().await;
        if *newest != self.number {
            return not_now("a later writer of command batches was opened");
        }
        let outcome = core.propose(batch.term, prepared).await?;
        drop(newest);

        let is_confirmed = self.is_confirmed.clone();
        Ok(async move {
            let result = outcome.await?;
            if matches!(result, WriteOutcome::Accepted { .. }) {
                is_confirmed.store(true, Ordering::Release);
            }
            Ok(result)
        })
    }
}

/// A checked and encoded command batch, with its share of the limits on bytes in flight.
struct PreparedBatch {
    batch: Batch,
    admitted: [Permit; 2],
}

impl Core {
    fn prepare(&self, batch: &CommandBatch, uses_headroom: bool) -> Result<PreparedBatch, LogError> {
        let batch = batch.seal(&self.host.limits)?;
        match self.check_accepts_appends() {
            Err(LogError::Full { .. }) if uses_headroom || batch.only_frees_space() => {}
            checked => checked?,
        }

        // This never fails as busy: an executor has only a few batches in flight, and must not starve beside clients that append.
        let admitted = self.appends.charge(batch.bytes().len());
        Ok(PreparedBatch { batch, admitted })
    }

    async fn propose(
        self: &Arc<Self>,
        term: Term,
        PreparedBatch { batch, admitted }: PreparedBatch,
    ) -> Result<impl Future<Output = Result<WriteOutcome, LogError>> + Send + use<>, LogError> {
        let core = self.clone();
        core.wake_for_write().await;

        let (responder, outcome) = ProgressResponder::complete_only();
        let proposed = core.raft.write(core.mark_unconfirmed_time(batch)).with_leader(term).responder(responder).await;
        proposed.map_err(|fatal| LogError::Stopped(format!("{}: {fatal}", core.name())))?;

        Ok(async move {
            let _admitted = admitted;
            let applied = await_outcome(&core, term, outcome).await?.data;
            Ok(match applied.verdict {
                Verdict::Rejected(rejection) => WriteOutcome::Rejected(rejection_reason(&core, rejection)),
                Verdict::Accepted | Verdict::Cursors(_) => {
                    WriteOutcome::Accepted { base: applied.base, end: applied.end }
                }
            })
        })
    }
}

fn rejection_reason(core: &Arc<Core>, rejection: Rejection) -> String {
    match rejection {
        Rejection::Fence { term, next } => {
            format!("{}: the next command batch of term {term} has number {next}", core.name())
        }
        Rejection::Source { partition, at } => {
            format!("{}: the next offset of source {partition} is {at}", core.name())
        }
        other => format!("{}: {other:?}", core.name()),
    }
}
