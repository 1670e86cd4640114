//! The sender task of a partition: it keeps a stream open to the leader, and follows leader changes.
//!
//! It receives *jobs* (the records of one `send` call) from the producer. The queue in `queue.rs` batches them into requests, and
//! decides which requests to send again.
use super::{
    ProducerBuilder,
    queue::{Job, PartitionQueue, StreamAction},
    stream::{AppendStream, failure},
};
use crate::{
    Client, Error,
    client::SILENCE_LIMIT,
    retry::{self, CallKind, NextStep, PAUSES},
    routes::{Leader, LostLeader},
};
use corduroy_proto::{
    Backoff,
    v1::{self, append_stream_response::Outcome},
};
use futures::{FutureExt as _, future::BoxFuture};
use std::time::Duration;
use tokio::{
    sync::mpsc,
    time::{Instant, Sleep, sleep, sleep_until},
};

/// Interval of checks for expired records and a silent leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// An unused stream is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of jobs taken from the channel at once.
const MAX_JOBS: usize = 256;

pub(super) struct PartitionSender {
    client: Client,
    topic: String,
    partition: u32,
    jobs: mpsc::UnboundedReceiver<Job>,
    /// All senders of `jobs` are gone.
    closed: bool,
    queue: PartitionQueue,
    linger: Option<Duration>,
    lost: Option<LostLeader>,
    /// Address of the leader according to the last node, to be tried next.
    hint: Option<String>,
    /// Number of consecutive hints followed, and of consecutive failures.
    hints: u32,
    failures: u32,
    backoff: Backoff,
}

/// Why a stream ended.
enum StreamEnd {
    /// The stream was idle, or the producer was closed or dropped.
    Done,
    /// The node refused a request or failed.
    Failed(Error),
    /// The node does not answer, and another node leads.
    LeaderChanged,
}

impl PartitionSender {
    pub(super) fn new(
        options: &ProducerBuilder,
        id: [u8; 16],
        partition: u32,
        jobs: mpsc::UnboundedReceiver<Job>,
    ) -> Self {
        let ProducerBuilder { client, topic, linger, idempotent, stop_at_failure, limits, .. } = options;
        let queue = PartitionQueue::new((topic, partition), idempotent.then_some(id), *limits, *stop_at_failure);
        PartitionSender {
            client: client.clone(),
            topic: topic.clone(),
            partition,
            jobs,
            closed: false,
            queue,
            linger: *linger,
            lost: None,
            hint: None,
            hints: 0,
            failures: 0,
            backoff: PAUSES,
        }
    }

    pub(super) async fn run(mut self) {
        while self.has_work().await {
            match self.leader().await {
                Some(Ok(leader)) => self.send_to(leader).await,
                Some(Err(error)) => self.queue.fail(&error),
                None => {}
            }
        }
    }

    /// Waits until there is something to send. Returns `false` if the producer was closed or dropped.
    async fn has_work(&mut self) -> bool {
        while self.queue.is_idle() {
            match self.jobs.recv().await {
                Some(job) => self.queue.push(job),
                None => return false,
            }
        }
        true
    }

    /// Finds the leader. Returns `None` if records expired first; then there may be nothing left to send.
    async fn leader(&mut self) -> Option<Result<Leader, Error>> {
        if let Some(address) = self.hint.take() {
            return Some(Ok(Leader { address, term: 0 }));
        }

        let deadline = self.queue.deadline()?;
        let found = self.client.find_leader_by(deadline, &self.topic, self.partition, self.lost.as_ref()).await;
        match found {
            Err(error) if Instant::now() >= deadline => {
                self.queue.expire(Instant::now(), &error);
                None
            }
            found => Some(found),
        }
    }

    /// Sends to one node until its stream ends, and prepares the choice of the next node.
    async fn send_to(&mut self, leader: Leader) {
        let end = match self.open(&leader).await {
            Ok(Some(stream)) => {
                let end = self.run_stream(stream, &leader).await;
                self.queue.on_stream_lost();
                end
            }
            Ok(None) => return,
            Err(end) => end,
        };

        match end {
            StreamEnd::Done => {}
            StreamEnd::LeaderChanged => self.forget_leader(leader),
            StreamEnd::Failed(error) => self.handle_failure(leader, &error).await,
        }
    }

    /// Decides by the error of a node which node to try next, and pauses if needed.
    async fn handle_failure(&mut self, leader: Leader, error: &Error) {
        if error.is_denied() {
            // Every node refuses this client, so the requests behind the failed one fail, too.
            return self.queue.fail(error);
        }

        self.failures += 1;
        // No pause after the first failure: there may be a new leader already.
        let pause = if self.failures == 1 { Duration::ZERO } else { retry::pause(&mut self.backoff) };

        match retry::next_step(error, CallKind::Idempotent, &leader.address) {
            NextStep::After(busy) => self.pause(busy).await,
            NextStep::Follow(address) if self.hints < 2 && !self.is_lost(&address) => {
                self.hints += 1;
                self.hint = Some(address);
            }
            // The failed request was invalid, and its caller has the error. The next requests can go to the same node.
            NextStep::GiveUp => self.pause(pause).await,
            NextStep::Elsewhere | NextStep::Follow(_) => {
                self.hints = 0;
                self.forget_leader(leader);
                self.pause(pause).await;
            }
        }
    }

    fn forget_leader(&mut self, leader: Leader) {
        self.client.routes().forget(&self.topic, self.partition, &leader);
        self.lost = Some(LostLeader { leader, since: Instant::now() });
    }

    fn is_lost(&self, address: &str) -> bool {
        self.lost.as_ref().is_some_and(|lost| lost.leader.address == address)
    }

    async fn pause(&mut self, pause: Duration) {
        if pause.is_zero() {
            return;
        }

        let until = Instant::now() + pause;
        match self.queue.deadline().filter(|deadline| *deadline < until) {
            Some(deadline) => {
                sleep_until(deadline).await;
                self.expire();
            }
            None => sleep(pause).await,
        }
    }

    fn expire(&mut self) -> bool {
        let timeout = self.client.timeout();
        let topic = &self.topic;
        let partition = self.partition;
        let otherwise = Error::Timeout(format!("{topic}/{partition} accepted no append within {timeout:?}"));
        self.queue.expire(Instant::now(), &otherwise)
    }

    /// Opens a stream. Returns `None` if records expired first.
    async fn open(&mut self, leader: &Leader) -> Result<Option<AppendStream>, StreamEnd> {
        let Some(deadline) = self.queue.deadline() else { return Ok(None) };
        let client = self.client.clone();
        let topic = self.topic.clone();
        let partition = self.partition;

        tokio::select! {
            biased;
            opened = AppendStream::open(&client, leader) => opened.map(Some).map_err(StreamEnd::Failed),
            () = leader_replaced(&client, &topic, partition, leader) => Err(StreamEnd::LeaderChanged),
            () = sleep_until(deadline) => {
                self.expire();
                Ok(None)
            }
        }
    }

    /// Sends requests and receives responses until the stream ends.
    async fn run_stream(&mut self, mut stream: AppendStream, leader: &Leader) -> StreamEnd {
        let mut leader = leader.clone();
        let check = sleep(CHECK_INTERVAL);
        tokio::pin!(check);
        let mut last_response = Instant::now();
        let mut idle = false;
        let mut successor: Option<BoxFuture<'static, Leader>> = None;
        let mut lingering: Option<std::pin::Pin<Box<Sleep>>> = None;
        let mut jobs = Vec::with_capacity(MAX_JOBS);

        loop {
            self.take_queued_jobs(&mut jobs);
            if self.closed && self.queue.is_idle() {
                return StreamEnd::Done;
            }

            if self.may_send(&mut lingering) && !self.send_requests(&stream, &mut last_response) {
                return StreamEnd::Failed(Error::Lost(format!("the stream to {} is closed", leader.address)));
            }
            if idle && !self.queue.is_idle() {
                idle = false;
                check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
            }

            tokio::select! {
                answer = stream.answer(&leader.address) => {
                    let answer = match answer {
                        Ok(answer) => answer,
                        Err(error) => return StreamEnd::Failed(error),
                    };
                    last_response = Instant::now();
                    successor = None;
                    if let StreamAction::Close(error) = self.handle_response(answer, &mut leader) {
                        return StreamEnd::Failed(error);
                    }
                }
                job = self.jobs.recv(), if !self.closed => match job {
                    Some(job) => self.queue.push(job),
                    None => self.closed = true,
                },
                () = &mut check => {
                    let now = Instant::now();
                    idle = self.queue.is_idle();
                    check.as_mut().reset(now + if idle { IDLE_TIMEOUT } else { CHECK_INTERVAL });

                    if self.queue.deadline().is_some_and(|deadline| deadline <= now) && self.expire() {
                        return StreamEnd::Failed(Error::Timeout(format!("{} did not answer", leader.address)));
                    }
                    if idle && now - last_response > IDLE_TIMEOUT {
                        return StreamEnd::Done;
                    }
                    if self.queue.in_flight() > 0 && now - last_response > SILENCE_LIMIT && successor.is_none() {
                        successor = Some(self.watch_for_successor(&leader));
                    }
                }
                _ = async { successor.as_mut().expect("the branch is enabled").await }, if successor.is_some() => {
                    return StreamEnd::LeaderChanged;
                }
                () = async { lingering.as_mut().expect("the branch is enabled").await }, if lingering.is_some() => {}
            }
        }
    }

    /// Sends the requests that are ready. Returns `false` if the stream is closed.
    fn send_requests(&mut self, stream: &AppendStream, last_response: &mut Instant) -> bool {
        // If no response was due, the leader's silence counts from now.
        let was_idle = self.queue.in_flight() == 0;
        while let Some(request) = self.queue.next_to_send() {
            if was_idle {
                *last_response = Instant::now();
            }
            if !stream.send(request) {
                return false;
            }
        }
        true
    }

    /// Returns a future that resolves when another node leads in a later term.
    fn watch_for_successor(&self, leader: &Leader) -> BoxFuture<'static, Leader> {
        let client = self.client.clone();
        let topic = self.topic.clone();
        let partition = self.partition;
        let leader = leader.clone();
        async move { client.newer_leader(&topic, partition, &leader).await }.boxed()
    }

    fn take_queued_jobs(&mut self, jobs: &mut Vec<Job>) {
        while self.jobs.recv_many(jobs, MAX_JOBS).now_or_never().is_some_and(|taken| taken > 0) {
            jobs.drain(..).for_each(|job| self.queue.push(job));
        }
    }

    /// Whether to send now, instead of lingering for more records.
    fn may_send(&self, lingering: &mut Option<std::pin::Pin<Box<Sleep>>>) -> bool {
        let Some(linger) = self.linger.filter(|_| self.queue.can_linger() && !self.closed) else {
            *lingering = None;
            return true;
        };

        match lingering {
            Some(until) if until.is_elapsed() => {
                *lingering = None;
                true
            }
            Some(_) => false,
            None => {
                *lingering = (!self.queue.is_idle()).then(|| Box::pin(sleep(linger)));
                false
            }
        }
    }

    fn handle_response(&mut self, answer: v1::AppendStreamResponse, leader: &mut Leader) -> StreamAction {
        let id = answer.correlation_id;
        match answer.outcome {
            Some(Outcome::Ok(ok)) => {
                if leader.term != ok.term {
                    leader.term = ok.term;
                    self.client.routes().confirm(&self.topic, self.partition, &leader.address, ok.term);
                }

                self.lost = None;
                self.hints = 0;
                self.failures = 0;
                self.backoff.reset();
                self.queue.on_acknowledged(id, ok.into())
            }
            Some(Outcome::Failed(failed)) => self.queue.on_refused(id, failure(failed)),
            None => self.queue.on_refused(id, Error::UnknownOutcome("the response of the node has no outcome".into())),
        }
    }
}

/// Resolves when another node leads, at the earliest after [`SILENCE_LIMIT`].
async fn leader_replaced(client: &Client, topic: &str, partition: u32, leader: &Leader) {
    sleep(SILENCE_LIMIT).await;
    client.newer_leader(topic, partition, leader).await;
}
