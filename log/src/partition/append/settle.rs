//! The task that receives the outcomes of batches, in order, and answers the callers.
//!
//! The *verdict* of a committed batch says whether the replicas accepted or rejected it when they applied it. A *duplicate* is a retry of
//! an append, recognized by its *stamp* (producer id, epoch, sequence number); it gets the answer of the first attempt.
use super::{AppendJob, sequencer::Sequencer};
use crate::{
    batch::{Conditions, EncodedRecords, seal},
    error::LogError,
    id::Term,
    partition::{
        Core,
        cursors::CursorJob,
        fold::{Rejection, Verdict},
    },
    raft::{ApplyResult, TypeConfig},
    world::{self, Instant, Tasks},
};
use corduroy_proto::Ack;
use openraft::{
    error::ClientWriteError,
    raft::{ClientWriteResponse, ClientWriteResult},
};
use openraft_rt::{AsyncRuntime, Select2};
use std::{
    sync::{Arc, Mutex, Weak},
    time::Duration,
};
use tokio::sync::mpsc;

/// How often to check whether the leader of a batch without an outcome still leads.
const LEADERSHIP_CHECK: Duration = Duration::from_millis(100);

type Outcome = ClientWriteResult<TypeConfig>;
pub(in crate::partition) type OutcomeReceiver =
    <<Tasks as AsyncRuntime>::Oneshot as openraft_rt::Oneshot>::Receiver<Outcome>;

/// A proposed batch that waits for its outcome.
pub(super) struct InFlight {
    pub jobs: Jobs,
    pub term: Term,
    /// `None`: nothing was proposed, because the append is a duplicate.
    pub outcome: Option<OutcomeReceiver>,
}

/// The jobs to answer.
pub(super) enum Jobs {
    Appends(Vec<AppendJob>),
    /// A repeated append. It is answered after everything before it, which includes its first attempt.
    Duplicate(Box<AppendJob>),
    Cursors(Vec<CursorJob>),
}

pub(super) fn refuse(jobs: Vec<AppendJob>, error: &LogError) {
    for job in jobs {
        job.reply.send(Err(error.clone())).ok();
    }
}

/// Answers the jobs of each batch in the order of their proposals, until the partition is dropped.
pub(super) async fn settle(
    core: Weak<Core>,
    sequencer: Arc<Mutex<Sequencer>>,
    mut in_flight: mpsc::Receiver<InFlight>,
) {
    while let Some(InFlight { jobs, term, outcome }) = in_flight.recv().await {
        let Some(core) = core.upgrade() else { return };
        let outcome = match outcome {
            Some(outcome) => Some(await_outcome(&core, term, outcome).await),
            None => None,
        };

        match (jobs, outcome) {
            (Jobs::Appends(jobs), Some(outcome)) => {
                update_sequencer(&sequencer, term, &jobs, &outcome);
                core.answer_appends(jobs, outcome.map(|response| response.data), term);
            }
            (Jobs::Cursors(jobs), Some(outcome)) => {
                if outcome.is_ok() {
                    let mut sequencer = sequencer.lock().expect("no panic while it is locked");
                    jobs.iter().for_each(|job| sequencer.note_cursor_applied(term, job.change.name()));
                }
                core.answer_cursors(jobs, outcome.map(|response| response.data));
            }
            (Jobs::Duplicate(job), _) => core.answer_duplicate(*job),
            (Jobs::Appends(_) | Jobs::Cursors(_), None) => unreachable!("these jobs are always proposed"),
        }
    }
}

pub(in crate::partition) type Response = Result<ClientWriteResponse<TypeConfig>, LogError>;

/// Tells the sequencer whether the batch was accepted.
fn update_sequencer(sequencer: &Mutex<Sequencer>, term: Term, jobs: &[AppendJob], outcome: &Response) {
    let accepted = outcome.as_ref().is_ok_and(|response| response.data.verdict == Verdict::Accepted);
    let mut sequencer = sequencer.lock().expect("no panic while it is locked");
    for stamp in jobs.iter().filter_map(|job| job.conditions.producer) {
        sequencer.note_settled(term, &stamp.producer, accepted);
    }
}

impl Core {
    fn answer_appends(&self, jobs: Vec<AppendJob>, outcome: Result<ApplyResult, LogError>, term: Term) {
        let ApplyResult { base, end, time, verdict } = match outcome {
            Ok(applied) => applied,
            Err(error) => return refuse(jobs, &error),
        };

        match verdict {
            Verdict::Accepted => {
                let records: u64 = jobs.iter().map(|job| u64::from(job.count)).sum();
                assert_eq!(base + records, end, "a batch of {records} records got the offsets {base}..{end}");

                let partition = self.id.partition();
                let mut first_offset = base;
                for job in jobs {
                    let count = job.count;
                    if let Some(metrics) = self.append_metrics() {
                        metrics.count_committed(count, job.bytes, self.opened.elapsed().saturating_sub(job.queued_at));
                    }
                    job.reply.send(Ok(Ack { partition, first_offset, count, term, time })).ok();
                    first_offset += u64::from(count);
                }
            }
            Verdict::Rejected(Rejection::Duplicate { .. }) => {
                jobs.into_iter().for_each(|job| self.answer_duplicate(job));
            }
            // The batch has joined repeated appends with new ones: their first attempts had timed out, and were committed later.
            Verdict::Rejected(Rejection::Sequence { expected })
                if jobs[0].conditions.producer.is_some_and(|stamp| stamp.distance_from(expected) < 0) =>
            {
                jobs.into_iter().for_each(|job| self.answer_duplicate(job));
            }
            Verdict::Rejected(rejection) => {
                for job in jobs {
                    let error = self.rejection_error(rejection, &job.conditions);
                    job.reply.send(Err(error)).ok();
                }
            }
            Verdict::Cursors(_) => unreachable!("a batch of records has no cursor changes"),
        }
    }

    fn answer_duplicate(&self, job: AppendJob) {
        let answer = match self.first_answer(job.conditions, job.count, job.records) {
            Err(LogError::Trimmed { .. }) => {
                Err(self.rejection_error(Rejection::Duplicate { first: None }, &job.conditions))
            }
            answer => answer,
        };
        job.reply.send(answer).ok();
    }

    /// The answer to the first attempt of a repeated append, from the applied state.
    fn first_answer(&self, conditions: Conditions, count: u32, records: EncodedRecords) -> Result<Ack, LogError> {
        let Some(stamp) = conditions.producer else { unreachable!("only appends with a stamp can be duplicates") };
        let now = self.applied.time();
        let first_offset = match self.applied.check_producer(&stamp, count.into(), now) {
            Err(Rejection::Duplicate { first: Some(first_offset) }) => first_offset,
            Err(rejection @ Rejection::Duplicate { first: None }) => {
                return Err(self.rejection_error(rejection, &conditions));
            }
            // The first attempt has failed in the meantime, or this one has failed with its batch.
            _ => {
                let why = format!("{}: an earlier attempt of producer {} failed", self.name(), stamp.producer);
                return Err(LogError::Unavailable(why));
            }
        };
        let (id, batch) = self.entry_at(first_offset)?;

        // Compare the records, because a producer uses its numbers twice if it restarts in the same epoch, or after a restore.
        // A job that was proposed has no records left. It needs no comparison: its numbers were unused when it was proposed.
        if records.records() > 0 {
            let records = seal([records], now).new_records().map_err(|error| LogError::Invalid(error.to_string()))?;
            if !self.has_records(first_offset, &records)? {
                let expected = stamp.wrapped(self.applied.next_sequence(&stamp.producer, now).unwrap_or(0));
                return Err(self.rejection_error(Rejection::Sequence { expected }, &conditions));
            }
        }

        Ok(Ack { partition: self.id.partition(), first_offset, count, term: id.term, time: batch.time() })
    }

    fn answer_cursors(&self, jobs: Vec<CursorJob>, outcome: Result<ApplyResult, LogError>) {
        match outcome.map(|applied| applied.verdict) {
            Ok(Verdict::Cursors(verdicts)) if verdicts.len() == jobs.len() => {
                for (job, verdict) in jobs.into_iter().zip(verdicts) {
                    job.answer(verdict);
                }
            }
            Ok(other) => unreachable!("a batch of cursor changes has no conditions, but got the verdict {other:?}"),
            Err(error) => jobs.into_iter().for_each(|job| job.refuse(&error)),
        }
    }

    /// The error for a rejected append.
    pub(super) fn rejection_error(&self, rejection: Rejection, conditions: &Conditions) -> LogError {
        let partition = self.name();
        let stamp = || conditions.producer.expect("only appends with a stamp are rejected for it");
        match rejection {
            Rejection::End { actual } => {
                let expected = conditions.end.expect("only appends that expect an end are rejected for it");
                LogError::OffsetMismatch { partition, expected, actual }
            }
            Rejection::Key { actual } => {
                LogError::KeyMismatch { partition, expected: conditions.key.and_then(|key| key.last), actual }
            }
            Rejection::Duplicate { .. } => {
                LogError::AlreadyAppended { partition, producer: stamp().producer, sequence: stamp().sequence }
            }
            Rejection::Sequence { expected } => {
                let producer = stamp().producer;
                let sequence = stamp().sequence;
                LogError::OutOfSequence { partition, producer, sequence, expected }
            }
            Rejection::Epoch { current } => {
                LogError::ProducerFenced { partition, producer: stamp().producer, epoch: stamp().epoch, current }
            }
            Rejection::Fence { .. } | Rejection::Source { .. } => unreachable!("an append is no command batch"),
            Rejection::Producers => {
                LogError::TooMany { what: "producers", partition, limit: crate::partition::fold::MAX_SESSIONS as u64 }
            }
        }
    }
}

/// Waits for the outcome of a batch. If the leader was deposed, the outcome may never arrive; if it is cut off or its entries reach no
/// majority, it arrives too late for the caller. In these cases this returns [`LogError::UnknownOutcome`].
pub(in crate::partition) async fn await_outcome(core: &Core, term: Term, mut outcome: OutcomeReceiver) -> Response {
    let start = Instant::now();
    let mut deposed = false;
    loop {
        let cut_off = || format!("{}: the leader of term {term} is cut off from a majority", core.name());
        // Once no majority answers or takes entries, the remaining batches are given up without waiting again.
        let hopeless = core.stall_reason().or_else(|| core.is_cut_off(term).then(cut_off));
        let time_limit = if hopeless.is_some() { Duration::ZERO } else { LEADERSHIP_CHECK };
        let time_limit = world::sleep(time_limit);

        match world::select2(&mut outcome, std::pin::pin!(time_limit)).await {
            Select2::First(Ok(Ok(response))) => return Ok(response),
            Select2::First(Ok(Err(ClientWriteError::ForwardToLeader(elsewhere)))) => {
                return Err(core.not_leader(elsewhere.leader_id));
            }
            Select2::First(Ok(Err(error))) => {
                return Err(LogError::UnknownOutcome(format!("{}: {error}", core.name())));
            }
            Select2::First(Err(_)) => return Err(LogError::UnknownOutcome(format!("{} stopped", core.name()))),
            Select2::Second(()) if deposed => {
                let text =
                    format!("{}: the leader of term {term} was deposed before the append was committed", core.name());
                return Err(LogError::UnknownOutcome(text));
            }
            Select2::Second(()) => match hopeless {
                Some(why) => return Err(LogError::UnknownOutcome(why)),
                None => deposed = core.raft.as_leader().map_or(true, |leader| leader.term() != term),
            },
        }

        if start.elapsed() > core.host.timing.append_timeout {
            return Err(LogError::UnknownOutcome(format!("{}: not committed in time", core.name())));
        }
    }
}

impl Core {
    /// Whether this node still considers itself the leader of `term`, but no majority has answered it for a long time. Never true
    /// for the only voter, which is a majority by itself.
    pub(in crate::partition) fn is_cut_off(&self, term: Term) -> bool {
        let limit = self.answer_limit();
        self.unanswered().is_some_and(|unanswered| unanswered.term == term && unanswered.since.elapsed() > limit)
    }
}
