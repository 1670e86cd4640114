//! The task that joins queued appends into batches and proposes them to Raft.
//!
//! It proposes changes of cursors (the offsets of consumers) in the same way. A request that is certain to be rejected, or to have no
//! effect, is answered without a Raft entry. A *stamp* is the producer id, epoch and sequence number by which a retry is recognized.
use super::{
    AppendJob, MAX_IN_FLIGHT, QueueReceivers,
    sequencer::{SequenceCheck, Sequencer},
    settle::{InFlight, Jobs, OutcomeReceiver, refuse, settle},
};
use crate::{
    batch::{self, Batch, Conditions},
    error::LogError,
    id::Term,
    partition::{
        Core,
        cursors::{CursorJob, Intent},
        fold::{CursorVerdict, Rejection},
    },
    world,
};
use corduroy_proto::Timestamp;
use openraft::impls::ProgressResponder;
use openraft_rt::Select2;
use std::{
    collections::VecDeque,
    pin::pin,
    sync::{Arc, Mutex, Weak},
};
use tokio::sync::mpsc;

/// A batch of at least this many bytes takes no further appends: larger batches add latency but no throughput.
const BATCH_TARGET: usize = 512 << 10;
/// Cursor changes in one batch, at most.
const CURSOR_CHANGES: usize = 4096;

/// Starts the two tasks of a partition: the proposer, and the task that answers the callers. Both end when the partition is dropped.
pub(in crate::partition) fn start(core: &Arc<Core>, queues: QueueReceivers) {
    let (sender, in_flight) = mpsc::channel(MAX_IN_FLIGHT);
    let sequencer = Arc::new(Mutex::new(Sequencer::default()));
    let proposer = Proposer {
        core: Arc::downgrade(core),
        sequencer: sequencer.clone(),
        last_time: Timestamp::default(),
        taken: VecDeque::new(),
    };

    drop(world::spawn(proposer.run(queues, sender)));
    drop(world::spawn(settle(Arc::downgrade(core), sequencer, in_flight)));
}

struct Proposer {
    core: Weak<Core>,
    sequencer: Arc<Mutex<Sequencer>>,
    last_time: Timestamp,
    /// Jobs taken from the queue that did not fit into the last batch.
    taken: VecDeque<AppendJob>,
}

/// How to proceed with an append.
enum Admission {
    /// Propose the append.
    Next,
    /// The records were appended before. Answer as the first time.
    Duplicate,
    /// Refuse the append at once. The reason is final, so it is valid even if this leader has been deposed without knowing it.
    Refused(LogError),
    /// Refuse the append, but only after a majority has confirmed this leader: a newer leader may have the records that are missing here.
    RefusedIfLeader(LogError),
}

/// The next job of the proposer.
enum Work {
    Append(AppendJob),
    Cursors(CursorJob),
    Closed,
}

impl Proposer {
    async fn run(mut self, mut queues: QueueReceivers, in_flight: mpsc::Sender<InFlight>) {
        // Cursor changes take turns with appends. Otherwise they would wait for as long as appends are queued.
        let mut is_cursors_turn = false;
        loop {
            let next = if is_cursors_turn && let Ok(job) = queues.cursors.try_recv() {
                Work::Cursors(job)
            } else if let Some(job) = self.taken.pop_front() {
                Work::Append(job)
            } else {
                queues.next().await
            };
            is_cursors_turn = matches!(next, Work::Append(_));

            // While the proposer waits for a slot in the pipeline, the queue fills. That makes batches grow under load.
            let Ok(slot) = in_flight.reserve().await else { return };
            let Some(core) = self.core.upgrade() else { return };

            let proposed = match next {
                Work::Append(first) => self.append(&core, first, &mut queues.appends).await,
                Work::Cursors(first) => self.change_cursors(&core, first, &mut queues.cursors).await,
                Work::Closed => return,
            };
            if let Some(batch) = proposed {
                slot.send(batch);
            }
        }
    }

    /// Proposes the first job, joined with others from the queue. `None`: nothing was proposed.
    async fn append(
        &mut self,
        core: &Arc<Core>,
        first: AppendJob,
        queue: &mut mpsc::UnboundedReceiver<AppendJob>,
    ) -> Option<InFlight> {
        let term = match await_term_start(core).await {
            Ok(term) => term,
            Err(error) => {
                refuse(vec![first], &error);
                return None;
            }
        };

        self.advance_time(core);
        match self.classify(core, term, &first) {
            Admission::Next => {}
            Admission::Duplicate => return Some(InFlight { jobs: Jobs::Duplicate(first.into()), term, outcome: None }),
            Admission::Refused(error) => {
                refuse(vec![first], &error);
                return None;
            }
            Admission::RefusedIfLeader(error) => {
                drop(world::spawn(refuse_if_leader(core.clone(), term, first, error)));
                return None;
            }
        }

        let mut jobs = self.take_batch(first, queue, core.host.limits.batch_bytes as usize);
        self.note_proposed(&jobs);
        core.host.vitals.telemetry.queue.record(core.opened.elapsed().saturating_sub(jobs[0].queued_at));

        let records = jobs.iter_mut().map(|job| std::mem::take(&mut job.records));
        let batch: Batch = batch::seal(records, self.last_time);
        match self.propose(core, term, batch).await {
            Ok(outcome) => Some(InFlight { jobs: Jobs::Appends(jobs), term, outcome: Some(outcome) }),
            Err(error) => {
                let mut sequencer = self.sequencer.lock().expect("no panic while it is locked");
                for stamp in jobs.iter().filter_map(|job| job.conditions.producer) {
                    sequencer.note_settled(term, &stamp.producer, false);
                }
                drop(sequencer);
                refuse(jobs, &error);
                None
            }
        }
    }

    async fn change_cursors(
        &mut self,
        core: &Arc<Core>,
        first: CursorJob,
        queue: &mut mpsc::UnboundedReceiver<CursorJob>,
    ) -> Option<InFlight> {
        let mut size = first.change.len();
        let mut jobs = vec![first];
        while jobs.len() < CURSOR_CHANGES
            && size < BATCH_TARGET
            && let Ok(job) = queue.try_recv()
        {
            size += job.change.len();
            jobs.push(job);
        }

        let term = match await_term_start(core).await {
            Ok(term) => term,
            Err(error) => {
                jobs.into_iter().for_each(|job| job.refuse(&error));
                return None;
            }
        };
        let jobs = self.answer_changes_without_effect(core, term, jobs);
        if jobs.is_empty() {
            return None;
        }

        self.advance_time(core);
        let changes: Vec<_> = jobs.iter().map(|job| job.change.clone()).collect();
        match self.propose(core, term, batch::seal_cursors(&changes, self.last_time)).await {
            Ok(outcome) => Some(InFlight { jobs: Jobs::Cursors(jobs), term, outcome: Some(outcome) }),
            Err(error) => {
                jobs.into_iter().for_each(|job| job.refuse(&error));
                None
            }
        }
    }

    /// Answers the changes that need no entry, such as the commits of an idle consumer. Returns the others, which count as in flight.
    fn answer_changes_without_effect(&self, core: &Arc<Core>, term: Term, jobs: Vec<CursorJob>) -> Vec<CursorJob> {
        let mut sequencer = self.sequencer.lock().expect("no panic while it is locked");
        sequencer.start_term(term);

        let mut answers = Vec::new();
        let mut to_propose = Vec::new();
        for job in jobs {
            // A change with a stamp needs an entry even without an effect: its stamp in the log keeps delayed retries from being applied.
            let may_skip = job.change.stamp().is_none() && sequencer.is_cursor_settled(job.change.name());
            match core.applied.verdict_without_effect(&job.change).filter(|_| may_skip) {
                Some(verdict) => answers.push((job, verdict)),
                None if job.intent == Intent::Probe => answers.push((job, CursorVerdict::NotApplied)),
                None => {
                    sequencer.note_cursor_proposed(job.change.name());
                    to_propose.push(job);
                }
            }
        }

        if !answers.is_empty() {
            drop(world::spawn(answer_if_leader(core.clone(), term, answers)));
        }
        to_propose
    }

    /// Sets the log time of the next batch. Everything of earlier terms is applied, so log time cannot decrease.
    fn advance_time(&mut self, core: &Core) {
        self.last_time = core.host.vitals.time().estimate.max(core.applied.time()).max(self.last_time);
    }

    async fn propose(&self, core: &Core, term: Term, batch: Batch) -> Result<OutcomeReceiver, LogError> {
        let (responder, outcome) = ProgressResponder::complete_only();
        match core.raft.write(core.mark_unconfirmed_time(batch)).with_leader(term).responder(responder).await {
            Ok(()) => Ok(outcome),
            Err(fatal) => Err(LogError::Stopped(format!("{}: {fatal}", core.name()))),
        }
    }

    /// Decides how to proceed with an append.
    fn classify(&self, core: &Core, term: Term, job: &AppendJob) -> Admission {
        if let Some(stamp) = &job.conditions.producer {
            let mut sequencer = self.sequencer.lock().expect("no panic while it is locked");
            sequencer.start_term(term);
            let records = u64::from(job.count);
            match sequencer.check(stamp, records, || core.applied.check_producer(stamp, records, self.last_time)) {
                SequenceCheck::Next => {}
                SequenceCheck::Duplicate => return Admission::Duplicate,
                SequenceCheck::Rejected(rejection @ (Rejection::Sequence { .. } | Rejection::Producers)) => {
                    return Admission::RefusedIfLeader(core.rejection_error(rejection, &job.conditions));
                }
                SequenceCheck::Rejected(rejection) => {
                    return Admission::Refused(core.rejection_error(rejection, &job.conditions));
                }
                SequenceCheck::Busy => {
                    let producer = stamp.producer;
                    return Admission::Refused(LogError::Unavailable(format!(
                        "{}: earlier appends of producer {producer} are still in progress",
                        core.name()
                    )));
                }
            }
        }

        let rejection = core.known_rejection(&job.conditions);
        match rejection {
            // A newer leader may have trimmed the key's last record.
            Some(rejection @ Rejection::Key { .. }) if job.conditions.key.is_some_and(|key| key.last.is_none()) => {
                Admission::RefusedIfLeader(core.rejection_error(rejection, &job.conditions))
            }
            Some(rejection) => Admission::Refused(core.rejection_error(rejection, &job.conditions)),
            None => Admission::Next,
        }
    }

    fn note_proposed(&self, jobs: &[AppendJob]) {
        let stamped = jobs.iter().filter_map(|job| Some((job.conditions.producer?, job.count)));
        let mut sequencer = self.sequencer.lock().expect("no panic while it is locked");
        stamped.for_each(|(stamp, count)| sequencer.note_proposed(&stamp, count.into()));
    }

    /// Takes queued appends that can be joined with the first one, up to the size of a batch.
    fn take_batch(
        &mut self,
        first: AppendJob,
        queue: &mut mpsc::UnboundedReceiver<AppendJob>,
        limit: usize,
    ) -> Vec<AppendJob> {
        let mut size = first.conditions.header_len() + first.records.size();
        let mut next_conditions = first.records.next_conditions();
        let mut jobs = vec![first];

        while let Some(wanted) = next_conditions
            && size < BATCH_TARGET
        {
            let Some(job) = self.taken.pop_front().or_else(|| queue.try_recv().ok()) else { break };
            if job.conditions != wanted || size + job.records.size() > limit {
                self.taken.push_front(job);
                break;
            }

            size += job.records.size();
            next_conditions = job.records.next_conditions();
            jobs.push(job);
        }
        jobs
    }
}

/// Refuses an append after a majority has confirmed that this node still leads in `term`.
async fn refuse_if_leader(core: Arc<Core>, term: Term, job: AppendJob, error: LogError) {
    let answer = confirm_in_time(&core, term).await.err().unwrap_or(error);
    refuse(vec![job], &answer);
}

/// Answers cursor changes after a majority has confirmed that this node still leads in `term`. A newer leader may have other cursors.
async fn answer_if_leader(core: Arc<Core>, term: Term, answers: Vec<(CursorJob, CursorVerdict)>) {
    match confirm_in_time(&core, term).await {
        Ok(()) => answers.into_iter().for_each(|(job, verdict)| job.answer(verdict)),
        Err(error) => answers.into_iter().for_each(|(job, _)| job.refuse(&error)),
    }
}

async fn confirm_in_time(core: &Core, term: Term) -> Result<(), LogError> {
    match world::timeout(core.host.timing.read_timeout, core.confirm_leadership(term)).await {
        Ok(confirmed) => confirmed,
        Err(_) => {
            Err(LogError::Unavailable(format!("{}: no majority confirmed that this node is the leader", core.name())))
        }
    }
}

impl QueueReceivers {
    /// Waits for the next job of either queue.
    async fn next(&mut self) -> Work {
        let QueueReceivers { appends, cursors } = self;
        let next = world::select2(pin!(appends.recv()), pin!(cursors.recv())).await;
        match next {
            Select2::First(Some(job)) => Work::Append(job),
            Select2::Second(Some(job)) => Work::Cursors(job),
            Select2::First(None) | Select2::Second(None) => Work::Closed,
        }
    }
}

/// The term in which this node leads, once all entries of earlier terms are applied.
async fn await_term_start(core: &Core) -> Result<Term, LogError> {
    let term = core.raft.as_leader().map_err(|elsewhere| core.not_leader(elsewhere.leader_id))?.term();
    core.wake_for_write().await;
    core.check_running()?;

    let started = core.applied.wait(|applied| applied.term() >= term);
    match world::timeout(core.answer_limit(), started).await {
        Ok(()) => Ok(term),
        Err(_) => Err(core.not_leader(None)),
    }
}

impl Core {
    /// The reason why an append is certain to be rejected, so that it needs no entry. The end of a partition and the last offset of a key
    /// never decrease, so an expectation below them is certain to fail. One above them must be proposed, because batches in flight may
    /// fulfil it.
    fn known_rejection(&self, conditions: &Conditions) -> Option<Rejection> {
        let end = self.applied.end();
        if conditions.end.is_some_and(|expected| expected < end || expected == u64::MAX) {
            return Some(Rejection::End { actual: end });
        }

        let expected = conditions.key?;
        let actual = self.applied.last_of_key(&expected.key);
        (actual > expected.last).then_some(Rejection::Key { actual })
    }
}
