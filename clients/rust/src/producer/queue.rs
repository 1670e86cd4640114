//! The queue of one partition: batches records into numbered requests, and decides what to do after each response. No
//! I/O.
//!
//! ```text
//!   push ─▶ waiting ─▶ numbered requests: sent │ not sent ─▶ acknowledged or failed
//!                              ▲                │
//!                              └── stream lost or request refused: all requests become "not sent"
//! ```
//!
//! A request is *in doubt* if an earlier attempt may have been appended, or may still be. It is sent again unchanged.
//! If it expires before it is answered, its outcome is unknown. If a request is refused and not in doubt, it was not
//! appended, and neither was any later one, because the partition accepts numbers only in order.
//!
//! A request is *numbered* with the producer's id, its epoch and a sequence number, as in Kafka's idempotent producer. After a request
//! has failed, the queue starts a new epoch, which numbers the remaining requests from 0.
use crate::{Ack, Error};
use corduroy_proto::v1;
use std::{collections::VecDeque, mem, sync::Arc};
use tokio::{
    sync::{OwnedSemaphorePermit, oneshot},
    time::Instant,
};

/// Lower bound in bytes for `request_bytes`, which shrinks if the cluster refuses a batch as too large.
const MIN_REQUEST_BYTES: usize = 4 << 10;

/// A request of this size does not wait for more records.
const LARGE_REQUEST_BYTES: usize = 64 << 10;

/// Limits on requests in flight, and on the bytes and records per request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) requests: usize,
    pub(super) request_bytes: usize,
    pub(super) request_records: usize,
}

/// Records of one `send` call, which are appended together. Without records it is a flush marker.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) records: Vec<v1::Record>,
    pub(super) size: usize,
    pub(super) deadline: Instant,
    pub(super) reply: Reply,
}

/// The receiver of a job's result.
#[derive(Debug)]
pub(super) enum Reply {
    Delivery {
        reply: oneshot::Sender<Result<Ack, Error>>,
        /// Its share of the in-flight bytes, released with the answer.
        _room: OwnedSemaphorePermit,
    },
    /// A flush, which waits until everything before it is answered.
    Flush(oneshot::Sender<()>),
}

impl Reply {
    fn send(self, answer: Result<Ack, Error>) {
        // Sending fails if the caller no longer waits.
        match self {
            Reply::Delivery { reply, .. } => drop(reply.send(answer)),
            Reply::Flush(reply) => drop(reply.send(())),
        }
    }
}

/// A job whose records are part of a request.
#[derive(Debug)]
struct BatchedJob {
    /// Number of its records. 0: a flush marker.
    count: u32,
    reply: Reply,
}

/// A numbered request with the records of one or more jobs.
#[derive(Debug)]
struct Request {
    id: u64,
    sequence: u64,
    message: Arc<v1::AppendStreamRequest>,
    /// In the order of their records.
    jobs: Vec<BatchedJob>,
    deadline: Instant,
    in_doubt: bool,
}

impl Request {
    fn count(&self) -> u64 {
        self.jobs.iter().map(|job| u64::from(job.count)).sum()
    }

    fn deliveries(&self) -> usize {
        self.jobs.iter().filter(|job| job.count > 0).count()
    }

    fn fail(self, error: &Error) {
        self.jobs.into_iter().for_each(|job| job.reply.send(Err(error.clone())));
    }
}

/// What to do with the stream after a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StreamAction {
    /// Keep the stream open.
    Continue,
    /// Close it because of this error, and send the remaining requests on a new stream.
    Close(Error),
}

/// The queue of one partition; see the module documentation.
#[derive(Debug)]
pub(super) struct PartitionQueue {
    topic: String,
    partition: u32,
    /// `None`: records are not numbered. Then only one request is in flight at a time, and requests in doubt are not
    /// repeated.
    producer: Option<[u8; 16]>,
    epoch: u32,
    /// Sequence number of the next record.
    next: u64,
    next_id: u64,
    limits: Limits,
    /// Stop the queue after the first failure.
    stop_at_failure: bool,
    /// The error that stopped the queue. New jobs fail with it.
    stopped: Option<Error>,
    waiting: VecDeque<Job>,
    waiting_bytes: usize,
    /// Oldest first. The first `in_flight` of them are in flight on the current stream.
    requests: VecDeque<Request>,
    in_flight: usize,
    /// The last refusal from a node since the last acknowledgement.
    refusal: Option<Error>,
}

impl PartitionQueue {
    pub(super) fn new(
        (topic, partition): (&str, u32),
        producer: Option<[u8; 16]>,
        limits: Limits,
        stop_at_failure: bool,
    ) -> Self {
        let requests = if producer.is_some() { limits.requests } else { 1 };
        PartitionQueue {
            topic: topic.to_owned(),
            partition,
            producer,
            epoch: 0,
            next: 0,
            next_id: 1,
            limits: Limits { requests, ..limits },
            stop_at_failure,
            stopped: None,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            requests: VecDeque::new(),
            in_flight: 0,
            refusal: None,
        }
    }

    /// Adds a job at the end of the queue.
    pub(super) fn push(&mut self, job: Job) {
        if let Some(stopped) = &self.stopped {
            return job.reply.send(Err(stopped.clone()));
        }
        self.waiting_bytes += job.size;
        self.waiting.push_back(job);
        self.settle_flushes();
    }

    /// Whether nothing is waiting or in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.requests.is_empty()
    }

    /// Number of requests in flight on the current stream.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Deadline of the oldest job.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.requests.front().map(|request| request.deadline).or_else(|| self.waiting.front().map(|job| job.deadline))
    }

    /// Whether lingering can make the next request larger: it is not full, and no flush waits for it.
    pub(super) fn can_linger(&self) -> bool {
        let mut flushes = self.waiting.iter().rev().take_while(|job| job.records.is_empty());
        self.in_flight == self.requests.len()
            && self.waiting_bytes < self.limits.request_bytes
            && self.waiting.len() < self.limits.request_records
            && flushes.next().is_none()
    }

    /// Returns the next request for the stream, and counts it as sent.
    pub(super) fn next_to_send(&mut self) -> Option<Arc<v1::AppendStreamRequest>> {
        if self.in_flight == self.requests.len() {
            self.build_request()?;
        }
        let request = &self.requests[self.in_flight];
        self.in_flight += 1;
        Some(request.message.clone())
    }

    /// Whether to build a request from the waiting jobs now. Each request becomes a log entry, which costs as much as hundreds of small
    /// records. So a small request waits until it has as many jobs as all unanswered requests together.
    fn is_worth_a_request(&self) -> bool {
        let unanswered: usize = self.requests.iter().map(|request| request.jobs.len()).sum();
        self.waiting_bytes >= LARGE_REQUEST_BYTES || self.waiting.len() >= unanswered || !self.can_linger()
    }

    /// Builds a request from waiting jobs. Returns `None` if there are none, or they have to wait for requests in flight.
    fn build_request(&mut self) -> Option<()> {
        if self.requests.len() >= self.limits.requests || !self.is_worth_a_request() {
            return None;
        }

        let Limits { request_bytes, request_records, .. } = self.limits;
        let Job { mut records, size, deadline, reply } = self.waiting.pop_front()?;
        let mut bytes = size;
        let mut jobs = vec![BatchedJob { count: count(&records), reply }];
        while let Some(next) = self.waiting.front()
            && bytes + next.size <= request_bytes
            && records.len() + next.records.len() <= request_records
        {
            let job = self.waiting.pop_front().expect("the queue has a front");
            bytes += job.size;
            jobs.push(BatchedJob { count: count(&job.records), reply: job.reply });
            records.extend(job.records);
        }

        self.waiting_bytes -= bytes;
        self.push_request(records, jobs, deadline);
        // A flush behind an oversized job did not fit into its request, and must not become an empty one.
        self.settle_flushes();
        Some(())
    }

    fn push_request(&mut self, records: Vec<v1::Record>, jobs: Vec<BatchedJob>, deadline: Instant) {
        let id = self.next_id;
        let sequence = self.next;
        self.next_id += 1;
        self.next += records.len() as u64;

        let append = v1::AppendRequest {
            topic: self.topic.clone(),
            partition: Some(self.partition),
            producer: self.stamp(sequence),
            records,
            expect: None,
        };
        let message = Arc::new(v1::AppendStreamRequest { correlation_id: id, append: Some(append) });
        self.requests.push_back(Request { id, sequence, message, jobs, deadline, in_doubt: false });
    }

    fn stamp(&self, sequence: u64) -> Option<v1::ProducerStamp> {
        let id = self.producer?;
        Some(v1::ProducerStamp { id: id.to_vec().into(), epoch: self.epoch, sequence })
    }

    /// Handles the acknowledgement of a request.
    pub(super) fn on_acknowledged(&mut self, id: u64, appended: Ack) -> StreamAction {
        let Some(request) = self.take_answered(id) else { return self.unexpected_response(id) };

        let mut first_offset = appended.first_offset;
        for BatchedJob { count, reply } in request.jobs {
            reply.send(Ok(Ack { first_offset, count, ..appended }));
            first_offset += u64::from(count);
        }

        self.refusal = None;
        StreamAction::Continue
    }

    /// Handles an error response: the attempt appended nothing, or its outcome is unknown.
    pub(super) fn on_refused(&mut self, id: u64, error: Error) -> StreamAction {
        if self.in_flight == 0 || self.requests[0].id != id {
            return self.unexpected_response(id);
        }

        match &error {
            Error::AlreadyAppended(_) => {
                let request = self.take_answered(id).expect("the id was checked above");
                request.fail(&error);
                return StreamAction::Continue;
            }
            Error::UnknownOutcome(_) => self.doubt_in_flight(),
            // This attempt appended nothing, so it adds no doubt to the first request. The later requests are in doubt: they were
            // sent, and their responses will not be read.
            _ => {
                let before = self.requests[0].in_doubt;
                self.doubt_in_flight();
                self.requests[0].in_doubt = before;
            }
        }

        self.refusal = Some(error.clone());
        match &error {
            Error::UnknownOutcome(_) | Error::UnknownTopic(_) => {}
            error if error.is_retryable() => {}
            // The partition has forgotten the producer, or has lost records.
            Error::OutOfSequence { expected, .. }
                if !self.requests[0].in_doubt && *expected < self.requests[0].sequence =>
            {
                self.start_epoch();
            }
            Error::ProducerFenced { .. } => self.stop(&error),
            // Send the jobs one by one, to find the one that is invalid.
            Error::RecordTooLarge(_) | Error::BatchTooLarge(_) | Error::Invalid(_)
                if self.requests[0].deliveries() > 1 && !self.requests[0].in_doubt =>
            {
                if matches!(error, Error::BatchTooLarge(_)) {
                    // The batch limit of this cluster is lower than usual.
                    self.limits.request_bytes = (self.limits.request_bytes / 2).max(MIN_REQUEST_BYTES);
                }
                self.split_first();
            }
            _ => self.fail_first(&error),
        }

        self.fail_unnumbered();
        StreamAction::Close(error)
    }

    /// Handles the end of the stream: no further response will come.
    pub(super) fn on_stream_lost(&mut self) {
        self.doubt_in_flight();
        self.fail_unnumbered();
    }

    /// Fails all expired jobs, with the last refusal or else with `otherwise`. Returns `true` if one of them was in
    /// flight: then the stream must be closed, because its next response would have no request.
    pub(super) fn expire(&mut self, now: Instant, otherwise: &Error) -> bool {
        let mut was_in_flight = false;
        let error = self.refusal.clone().unwrap_or_else(|| otherwise.clone());

        while self.requests.front().is_some_and(|request| request.deadline <= now) {
            was_in_flight |= self.in_flight > 0;
            self.doubt_in_flight();
            self.fail_first(&error);
        }

        while self.waiting.front().is_some_and(|job| job.deadline <= now && !job.records.is_empty()) {
            let job = self.waiting.pop_front().expect("the queue has a front");
            self.waiting_bytes -= job.size;
            job.reply.send(Err(error.clone()));
            self.stop_after_failure();
        }

        self.settle_flushes();
        was_in_flight
    }

    /// Attaches flush markers at the front of the queue to the last request, or answers them if there is none.
    fn settle_flushes(&mut self) {
        while self.waiting.front().is_some_and(|job| job.records.is_empty()) {
            let job = self.waiting.pop_front().expect("the queue has a front");
            match self.requests.back_mut() {
                Some(last) => last.jobs.push(BatchedJob { count: 0, reply: job.reply }),
                None => job.reply.send(Ok(FLUSHED)),
            }
        }
    }

    /// Fails all jobs, because the partition cannot be reached at all, or this client is refused.
    pub(super) fn fail(&mut self, error: &Error) {
        self.doubt_in_flight();
        while !self.requests.is_empty() {
            self.fail_first(error);
        }

        for job in mem::take(&mut self.waiting) {
            job.reply.send(Err(error.clone()));
            self.stop_after_failure();
        }
        self.waiting_bytes = 0;
    }

    /// Handles a response that does not match the oldest request: closes the stream.
    fn unexpected_response(&mut self, id: u64) -> StreamAction {
        self.on_stream_lost();
        StreamAction::Close(Error::Protocol(format!("the response to request {id} came out of order")))
    }

    /// Removes and returns the first request, if the response `id` belongs to it.
    fn take_answered(&mut self, id: u64) -> Option<Request> {
        if self.in_flight == 0 || self.requests[0].id != id {
            return None;
        }
        self.in_flight -= 1;
        self.requests.pop_front()
    }

    /// Marks all requests in flight as in doubt and not sent, because the stream ends.
    fn doubt_in_flight(&mut self) {
        self.requests.iter_mut().take(self.in_flight).for_each(|request| request.in_doubt = true);
        self.in_flight = 0;
    }

    /// Fails requests in doubt if records are not numbered, because sending them again could append them twice.
    fn fail_unnumbered(&mut self) {
        while self.producer.is_none() && self.requests.front().is_some_and(|request| request.in_doubt) {
            let error = Error::UnknownOutcome("the connection was lost before the response".into());
            self.fail_first(&error);
        }
    }

    /// Fails the first request. If it is in doubt, fails also the requests in doubt behind it.
    fn fail_first(&mut self, error: &Error) {
        let Some(first) = self.requests.pop_front() else { return };
        if !first.in_doubt {
            // No later request was appended either, so the numbers can be reused in a new epoch.
            first.fail(error);
            self.start_epoch();
        } else {
            first.fail(&unknown_outcome(error));
            while self.requests.front().is_some_and(|request| request.in_doubt) {
                let next = self.requests.pop_front().expect("the queue has a front");
                next.fail(&unknown_outcome(error));
            }
            self.start_epoch();
        }
        self.stop_after_failure();
    }

    /// Stops the queue after a failure, if `stop_at_failure` is set.
    fn stop_after_failure(&mut self) {
        if self.stop_at_failure && self.stopped.is_none() {
            let behind = Error::PrecedingFailed("an earlier record failed".into());
            self.stop(&behind);
        }
    }

    /// Stops the queue for good, and fails all its jobs.
    fn stop(&mut self, error: &Error) {
        self.stopped = Some(error.clone());

        let mut in_doubt = true;
        for request in mem::take(&mut self.requests) {
            in_doubt &= request.in_doubt;
            request.fail(&if in_doubt { unknown_outcome(error) } else { error.clone() });
        }

        mem::take(&mut self.waiting).into_iter().for_each(|job| job.reply.send(Err(error.clone())));
        self.in_flight = 0;
        self.waiting_bytes = 0;
    }

    /// Starts a new epoch, and numbers the remaining requests from 0. The caller must already have failed each request that may have
    /// been appended. A remaining request may still be marked as in doubt, but only behind one that was certainly not appended.
    fn start_epoch(&mut self) {
        self.epoch = self.epoch.wrapping_add(1);
        self.next = 0;
        self.in_flight = 0;

        for at in 0..self.requests.len() {
            let sequence = self.next;
            let stamp = self.stamp(sequence);
            let request = &mut self.requests[at];
            request.sequence = sequence;
            request.in_doubt = false;
            if let Some(append) = Arc::make_mut(&mut request.message).append.as_mut() {
                append.producer = stamp;
            }
            self.next += request.count();
        }
    }

    /// Splits the first request, which was not appended, into one request per job.
    fn split_first(&mut self) {
        let Some(Request { message, jobs, deadline, .. }) = self.requests.pop_front() else { return };
        let append = Arc::unwrap_or_clone(message).append.unwrap_or_default();
        let behind = mem::take(&mut self.requests);

        let mut records = append.records.into_iter();
        for job in jobs {
            match (job.count, self.requests.back_mut()) {
                (0, Some(before)) => before.jobs.push(job),
                (count, _) => self.push_request(records.by_ref().take(count as usize).collect(), vec![job], deadline),
            }
        }

        self.requests.extend(behind);
        self.start_epoch();
    }
}

/// Placeholder result for flush markers, which ignore it.
const FLUSHED: Ack = Ack { partition: 0, first_offset: 0, count: 0, term: 0, time: crate::Timestamp(0) };

fn count(records: &[v1::Record]) -> u32 {
    u32::try_from(records.len()).expect("a request has fewer than 2^32 records")
}

fn unknown_outcome(error: &Error) -> Error {
    match error {
        Error::UnknownOutcome(_) => error.clone(),
        other => Error::UnknownOutcome(other.to_string()),
    }
}

#[cfg(test)]
mod tests;
