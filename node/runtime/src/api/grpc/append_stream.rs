//! The gRPC method `AppendStream`: many appends over one stream, in order per partition.
//!
//! ```text
//! requests ─▶ reader: submit() fixes the position in the partition's order ─▶ queue of the partition ─▶ answers
//!                                                                             (awaits one append at a time)
//! ```
//!
//! **Invariant**: the answers of one partition are sent in the order of its requests.
//!
//! **Invariant**: after a failure that a retry might fix, the queue is broken: all later requests of its partition are
//! refused without an attempt. So a client that retries cannot append its records out of order. The same holds after a
//! request that failed before its partition was known: see [`FailedTargets`].
mod failed_targets;

use super::{
    access::Caller,
    error_codes::Failure,
    log::{RoutedAppend, route_append},
    turns::Metered,
};
use crate::{
    api::shared::Shared,
    security::access::{QuotaPermit, Share, charging_rest},
};
use corduroy_log::{Ack, LogError};
use corduroy_proto::v1::{self, append_stream_response::Outcome};
use failed_targets::{FailedTargets, Target};
use futures::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream::BoxStream};
use std::{
    collections::HashMap,
    ops::ControlFlow,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// Appends in flight per partition and stream. Their bytes are bounded by the partition.
const QUEUE_LENGTH: usize = 1024;
/// Answers that may wait for the connection.
const ANSWERS: usize = 1024;
/// Estimated bytes of an append whose answer is not sent, or of a target that has failed. And of the queue of a partition.
const ANSWER_BYTES: usize = 1 << 10;
const QUEUE_BYTES: usize = 4 << 10;
/// A stream reserves memory in steps of this many bytes. The first one is for the answers that are encoded.
const MEMORY_STEP: usize = 96 << 10;
/// How long a stopping node keeps reading requests and refusing them, so that clients know that these were not appended.
const REFUSAL_PERIOD: Duration = Duration::from_secs(1);

/// How often a stream checks that its token is still valid. Each append checks its own right.
const ACCESS_CHECK: Duration = Duration::from_secs(1);

type Answers = mpsc::Sender<Result<v1::AppendStreamResponse, Status>>;

/// Answers a stream of appends until the client ends it or the node stops. Fails if the client has used up its share of the memory.
pub(super) fn serve(
    shared: Shared,
    caller: Caller,
    requests: Metered<Streaming<v1::AppendStreamRequest>>,
) -> Result<BoxStream<'static, Result<v1::AppendStreamResponse, Status>>, Status> {
    let memory = StreamMemory { share: caller.entrance().share(), usage: Arc::default() };
    memory.add(MEMORY_STEP)?;

    let (answers, outgoing) = mpsc::channel(ANSWERS);
    let failed_targets = FailedTargets::default();
    let reader = Reader { shared, caller, answers, queues: HashMap::new(), failed_targets, memory: memory.clone() };
    let share = memory.share.clone();
    tokio::spawn(charging_rest(Box::pin(reader.run(requests)), move |spent| share.charge(spent)));
    Ok(ReceiverStream::new(outgoing).inspect(move |_| memory.remove(ANSWER_BYTES)).boxed())
}

/// Counts what a stream keeps against the share of its client, which may never take its answers.
#[derive(Clone)]
struct StreamMemory {
    share: Share,
    usage: Arc<Mutex<Usage>>,
}

#[derive(Default)]
struct Usage {
    bytes: usize,
    /// [`MEMORY_STEP`] bytes each.
    reserved: Vec<QuotaPermit>,
}

impl StreamMemory {
    /// Fails if the bytes so far do not fit into the share.
    fn add(&self, bytes: usize) -> Result<(), Status> {
        let mut usage = self.usage();
        usage.bytes += bytes;
        while usage.reserved.len() * MEMORY_STEP < usage.bytes {
            usage
                .reserved
                .push(self.share.reserve(MEMORY_STEP).ok_or_else(|| Failure::no_message_memory().into_status())?);
        }
        Ok(())
    }

    /// Counts bytes that are in use already. The next call of [`StreamMemory::add`] reserves them.
    fn add_later(&self, bytes: usize) {
        self.usage().bytes += bytes;
    }

    fn remove(&self, bytes: usize) {
        let mut usage = self.usage();
        usage.bytes = usage.bytes.saturating_sub(bytes);
        let steps = usage.bytes.div_ceil(MEMORY_STEP);
        usage.reserved.truncate(steps);
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the requests of one stream and submits them to their partitions.
struct Reader {
    shared: Shared,
    caller: Caller,
    answers: Answers,
    /// By topic and partition.
    queues: HashMap<String, HashMap<u32, AnswerQueue>>,
    failed_targets: FailedTargets,
    memory: StreamMemory,
}

/// The appends to one partition that wait for their answers.
#[derive(Clone)]
struct AnswerQueue {
    pending: mpsc::Sender<PendingAppend>,
    /// Set by a failure after which later appends must be refused.
    broken: Arc<AtomicBool>,
}

/// A submitted append.
struct PendingAppend {
    /// Correlation id, chosen by the client.
    id: u64,
    answer: BoxFuture<'static, Result<Ack, LogError>>,
}

impl Reader {
    async fn run(mut self, mut requests: Metered<Streaming<v1::AppendStreamRequest>>) {
        let shared = self.shared.clone();
        let stopping = async move {
            shared.stopping().await;
            tokio::time::sleep(REFUSAL_PERIOD).await;
        };
        tokio::pin!(stopping);
        let mut checks = tokio::time::interval(ACCESS_CHECK);
        checks.reset();
        let share = self.memory.share.clone();

        loop {
            let request = tokio::select! {
                request = requests.try_next() => request,
                () = &mut stopping => return,
                _ = checks.tick() => match self.caller.require_any_right() {
                    Ok(()) => continue,
                    Err(failure) => Err(failure.into_status()),
                },
                // The client has disconnected.
                () = self.answers.closed() => return,
            };
            match request {
                Ok(Some(request)) => {
                    // Only this takes turns, so that an idle stream does not count as an active client.
                    if share.in_turns(pin!(self.take(request))).await.is_break() {
                        return;
                    }
                }
                Ok(None) => return,
                Err(status) => {
                    let _ = self.answers.send(Err(status)).await;
                    return;
                }
            }
        }
    }

    /// Submits or refuses the append of a request. `Break`: the stream must end.
    async fn take(&mut self, request: v1::AppendStreamRequest) -> ControlFlow<()> {
        if let Err(status) = self.memory.add(ANSWER_BYTES) {
            // Fails only if the client has disconnected.
            let _ = self.answers.send(Err(status)).await;
            return ControlFlow::Break(());
        }

        let id = request.correlation_id;
        let append = request.append.unwrap_or_default();
        let target = Target { topic: append.topic.clone(), partition: append.partition };
        if self.failed_targets.blocks(&target) {
            self.refuse(id, Failure::preceding()).await;
            return ControlFlow::Continue(());
        }

        match self.caller.renew().and_then(|()| route_append(&self.shared, &self.caller, append)) {
            Err(failure) => {
                let remembered = if failure.breaks_order() {
                    self.memory.add_later(ANSWER_BYTES);
                    self.failed_targets.insert(target)
                } else {
                    Ok(())
                };
                self.refuse(id, *failure).await;
                if let Err(full) = remembered {
                    // Targets that are not remembered would not be blocked, and order would be lost.
                    let _ = self.answers.send(Err(Failure::too_many_failed(full.to_string()).into_status())).await;
                    return ControlFlow::Break(());
                }
            }
            Ok(append) => {
                let queue = self.queue(target.topic, append.number);
                self.enqueue(queue, append, id).await;
            }
        }
        ControlFlow::Continue(())
    }

    /// The queue of a partition. It is created when first used.
    fn queue(&mut self, topic: String, partition: u32) -> AnswerQueue {
        let begin = || {
            self.memory.add_later(QUEUE_BYTES);
            start_queue(self.shared.clone(), self.answers.clone())
        };
        self.queues.entry(topic).or_default().entry(partition).or_insert_with(begin).clone()
    }

    /// Submits an append, which fixes its position in the partition, and adds it to the queue.
    async fn enqueue(&self, queue: AnswerQueue, append: RoutedAppend, id: u64) {
        if queue.broken.load(Ordering::Acquire) {
            return self.refuse(id, Failure::preceding()).await;
        }

        let answer: BoxFuture<'static, _> = match self.submit(append).await {
            Ok(answer) => answer,
            Err(error) => {
                if Failure::new(&error, None).breaks_order() {
                    // The queue would notice only when it sends this answer. The next request must be refused already.
                    queue.broken.store(true, Ordering::Release);
                }
                Box::pin(std::future::ready(Err(error)))
            }
        };

        // Cannot fail: the queue ends only after this reader.
        let _ = queue.pending.send(PendingAppend { id, answer }).await;
    }

    /// Submits an append to its partition. While the client's window is full or the partition is busy, no further request is read,
    /// which slows the client down. Gives up after the append timeout, or if the rights of the client change.
    async fn submit(&self, append: RoutedAppend) -> Result<BoxFuture<'static, Result<Ack, LogError>>, LogError> {
        let timeout = self.shared.append_timeout();
        let deadline = Instant::now() + timeout;
        let RoutedAppend { topic, number, partition, records, options, memory: _memory } = append;
        let place = self.caller.entrance().begin_append(&topic, number, &records, timeout).await?;

        let has_same_rights = || self.shared.opened().is_some_and(|log| self.caller.principal.is_unchanged(log));
        loop {
            match place.submit(&partition, &records, &options) {
                Ok(answer) => return Ok(Box::pin(answer)),
                Err(LogError::Busy { retry_after, .. }) if Instant::now() < deadline && has_same_rights() => {
                    tokio::time::sleep(retry_after).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn refuse(&self, id: u64, failure: Failure) {
        // Fails only if the client has disconnected.
        let _ = self.answers.send(Ok(failed(id, failure))).await;
    }
}

/// Creates a queue and starts its task.
fn start_queue(shared: Shared, answers: Answers) -> AnswerQueue {
    let (pending, queue) = mpsc::channel(QUEUE_LENGTH);
    let broken = Arc::new(AtomicBool::new(false));
    tokio::spawn(answer_in_order(shared, queue, Arc::clone(&broken), answers));
    AnswerQueue { pending, broken }
}

/// Awaits the appends of a queue one at a time, and sends their answers. Ends after the reader, with the last answer.
async fn answer_in_order(
    shared: Shared,
    mut queue: mpsc::Receiver<PendingAppend>,
    broken: Arc<AtomicBool>,
    answers: Answers,
) {
    while let Some(PendingAppend { id, answer }) = queue.recv().await {
        let answer = match answer.await {
            Ok(ack) => v1::AppendStreamResponse { correlation_id: id, outcome: Some(Outcome::Ok(ack.into())) },
            Err(error) => {
                let failure = Failure::new(&error, shared.opened());
                if failure.breaks_order() {
                    broken.store(true, Ordering::Release);
                }
                failed(id, failure)
            }
        };

        // Fails only if the client has disconnected.
        let _ = answers.send(Ok(answer)).await;
    }
}

fn failed(id: u64, failure: Failure) -> v1::AppendStreamResponse {
    let outcome = Some(Outcome::Failed(failure.into_append_failure()));
    v1::AppendStreamResponse { correlation_id: id, outcome }
}
