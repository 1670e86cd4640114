//! InitProducerId and Produce. A Kafka batch becomes one append. Its producer id, epoch and sequence become the `ProducerStamp` by which
//! the partition detects duplicates and gaps.
//!
//! A partition accepts any first sequence from a producer that it does not know, as Kafka clients expect. So if batch 1 fails, the
//! partition cannot detect that batch 2 overtakes it. Each connection prevents that with three rules:
//!
//! - Until a producer has succeeded in a partition, its batches are not pipelined.
//! - After a batch fails, later batches of its producer are refused until the failed one is repeated, for at most `FAILURE_MEMORY`.
//! - A batch of an unknown producer with a sequence above 0 is refused once, and accepted when it is repeated: an earlier batch may still
//!   be on its way to another node. Clients repeat batches in order, and assume that a success also covers all earlier batches.
//!
//! For the same reason, only a repeated batch gets the error OUT_OF_ORDER_SEQUENCE_NUMBER. After that error, librdkafka starts a new
//! epoch in all partitions and resends its batches, which duplicates those that are already stored.
use crate::{
    codec::{
        Code, Error,
        batch::{self, NO_TRANSACTIONS, Producer},
        messages::*,
    },
    context::{Context, arrange, flatten, millis},
};
use corduroy_log::{Ack, AppendOptions, LogError, NewRecord, ProducerStamp};
use corduroy_proto::v1::KafkaSettings;
use futures::{
    TryFutureExt as _,
    future::{BoxFuture, join_all},
};
use std::{
    collections::{HashMap, HashSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout_at};

/// Bounds on the time for which a request waits while a partition is busy.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a failed batch blocks later ones. After this time, the producer may have repeated it at another node.
const FAILURE_MEMORY: Duration = Duration::from_secs(2);
/// Partitions of which a connection remembers the last outcome.
const MAX_PARTITIONS: usize = 2048;
/// Bytes that the batches of one request may have when they are unpacked. The client sends further batches again.
const UNPACKED_BYTES: usize = 32 << 20;

pub(crate) fn init_producer(cx: &Context, request: InitProducerId) -> InitProducerIdResponse {
    match request.transactional_id {
        Some(_) => InitProducerIdResponse { error: refuse_transactions(cx).code, ..Default::default() },
        None => InitProducerIdResponse { id: rand::random_range(0..i64::MAX), epoch: 0, ..Default::default() },
    }
}

/// The error for a transactional request. With any other code, librdkafka would retry until its timeout.
pub(crate) fn refuse_transactions(cx: &Context) -> Error {
    cx.logged(Code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED.because(NO_TRANSACTIONS))
}

/// The last batch of an idempotent producer in each partition, on one connection.
#[derive(Default)]
pub(crate) struct Outcomes(Mutex<HashMap<(String, u32), Outcome>>);

#[derive(Clone, Copy)]
struct Outcome {
    producer: Producer,
    failed_at: Option<Instant>,
}

impl Outcome {
    fn blocks(&self, next: Producer) -> bool {
        let distance = next.sequence.wrapping_sub(self.producer.sequence) & i32::MAX;
        (1..1 << 30).contains(&distance) && self.failed_at.is_some_and(|at| at.elapsed() < FAILURE_MEMORY)
    }
}

impl Outcomes {
    /// The number of partitions for which it has allocated memory.
    pub(crate) fn capacity(&self) -> usize {
        self.lock().capacity()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(String, u32), Outcome>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn last(&self, topic: &str, index: u32, of: Producer) -> Option<Outcome> {
        self.lock()
            .get(&(topic.into(), index))
            .copied()
            .filter(|last| (last.producer.id, last.producer.epoch) == (of.id, of.epoch))
    }

    fn record(&self, topic: &str, index: u32, producer: Producer, code: Code) {
        let has_failed = ![Code::NONE, Code::DUPLICATE_SEQUENCE_NUMBER].contains(&code);
        if has_failed && self.last(topic, index, producer).is_some_and(|last| last.blocks(producer)) {
            return;
        }

        let mut outcomes = self.lock();
        if outcomes.len() >= MAX_PARTITIONS {
            outcomes.clear();
        }
        outcomes.insert((topic.into(), index), Outcome { producer, failed_at: has_failed.then(Instant::now) });
    }
}

/// A batch that is stored.
struct Appended {
    ack: Ack,
    /// The topic has `message.timestamp.type=LogAppendTime`.
    has_log_time: bool,
}

type PendingAck = BoxFuture<'static, Result<Appended, Error>>;

/// What is left for the batches of a request.
struct Budget {
    deadline: Instant,
    unpacked_bytes: usize,
}

/// Refuses a request that has several batches for one partition. Its response could not tell them apart.
fn check_distinct(request: &Produce) -> Result<(), Error> {
    let mut seen = HashMap::<&str, HashSet<u32>>::new();
    for topic in &request.topics {
        let seen = seen.entry(&topic.name).or_default();
        if !topic.partitions.iter().all(|partition| seen.insert(partition.index)) {
            return Err(Code::INVALID_REQUEST.because("a request must have exactly one batch for each partition"));
        }
    }
    Ok(())
}

/// Submits the batches of a request in order. Once this returns, the next request may be submitted. The returned future yields the
/// response.
pub(crate) async fn submit<'c>(
    cx: &Context,
    outcomes: &'c Outcomes,
    request: Produce,
) -> BoxFuture<'c, ProduceResponse> {
    let deadline = Instant::now() + millis(request.timeout_ms, MAX_TIMEOUT).max(MIN_TIMEOUT);
    let mut budget = Budget { deadline, unpacked_bytes: UNPACKED_BYTES };
    let distinct = check_distinct(&request).map_err(|error| cx.logged(error));
    let mut may_pipeline = true;
    let mut submitted = Vec::new();

    for (topic, partition) in flatten(&request.topics) {
        let allowed = distinct.clone().and_then(|()| check(cx, &request, topic));
        let producer = batch::producer(&partition.records).filter(|_| allowed.is_ok());
        let last = producer.and_then(|producer| outcomes.last(topic, partition.index, producer));
        let ack = match allowed {
            Ok(()) if last.zip(producer).is_some_and(|(last, next)| last.blocks(next)) => {
                Err(Code::NOT_LEADER_OR_FOLLOWER.because("not tried: an earlier batch of this producer has failed"))
            }
            Ok(()) => {
                let is_repeated =
                    last.zip(producer).is_some_and(|(last, next)| last.producer.sequence == next.sequence);
                submit_batch(cx, topic, partition, is_repeated, &mut budget).await
            }
            Err(error) => Err(error),
        };

        may_pipeline &= producer.is_none() || (ack.is_ok() && last.is_some_and(|last| last.failed_at.is_none()));
        submitted.push(async move {
            match ack {
                Ok(ack) => (producer, ack.await),
                Err(error) => (producer, Err(error)),
            }
        });
    }

    let response = async move {
        let mut results = Vec::new();
        for ((producer, ack), (topic, &ProducePartition { index, .. })) in
            join_all(submitted).await.into_iter().zip(flatten(&request.topics))
        {
            let result = to_result(index, ack);
            producer.inspect(|producer| outcomes.record(topic, index, *producer, result.error));
            results.push(result);
        }
        ProduceResponse { topics: arrange(&request.topics, results), ..Default::default() }
    };

    if may_pipeline { Box::pin(response) } else { Box::pin(std::future::ready(response.await)) }
}

fn to_result(index: u32, ack: Result<Appended, Error>) -> ProduceResult {
    match ack {
        Ok(Appended { ack, has_log_time }) => {
            let append_time = if has_log_time { (ack.time.0 / 1000).cast_signed() } else { -1 };
            ProduceResult { index, offset: ack.first_offset.cast_signed(), append_time, ..Default::default() }
        }
        Err(Error { code, text }) => ProduceResult { index, error: code, text: Some(text), ..Default::default() },
    }
}

fn check(cx: &Context, request: &Produce, topic: &str) -> Result<(), Error> {
    if request.transactional_id.is_some() {
        return Err(refuse_transactions(cx));
    }
    if !(-1..=1).contains(&request.acks) {
        return Err(Code::INVALID_REQUIRED_ACKS.because("acks must be 0, 1 or all"));
    }
    check_append(cx, topic)
}

fn check_append(cx: &Context, topic: &str) -> Result<(), Error> {
    cx.session.entrance().check_append(topic).map_err(|error| cx.topic_refusal(error))
}

async fn submit_batch(
    cx: &Context,
    topic: &str,
    request: &ProducePartition,
    is_repeated: bool,
    budget: &mut Budget,
) -> Result<PendingAck, Error> {
    let partition = cx.led_partition(topic, request.index)?;
    let settings = cx.log().kafka_settings(topic);
    check_batch_size(settings, topic, &request.records).map_err(|error| cx.logged(error))?;
    let deadline = budget.deadline;
    if budget.unpacked_bytes == 0 {
        let text = format!("not tried: the batches before it have {UNPACKED_BYTES} bytes when they are unpacked");
        return Err(Code::REQUEST_TIMED_OUT.because(text));
    }

    let bytes = request.records.clone();
    let limit = cx.log().limits().batch_bytes as usize;
    let memory = timeout_at(deadline, cx.session.memory(batch::decoding_bytes(&bytes, limit)))
        .await
        .ok()
        .filter(|_| Instant::now() < deadline);
    let memory = memory.ok_or_else(|| Code::REQUEST_TIMED_OUT.because("the node is busy"))?;

    let is_costly = batch::is_costly(&bytes);
    let decode = move || (batch::decode(bytes, limit), memory);
    let (decoded, _memory) = match is_costly {
        true => cx.session.share().compute(decode).await.map_err(|error| Code::INVALID_RECORD.because(error))?,
        false => decode(),
    };
    // An invalid batch may have been unpacked up to the limit.
    let invalid_bytes = if is_costly { limit } else { 0 };
    let bytes = decoded.as_ref().map_or(invalid_bytes, |(_, records)| records.iter().map(unpacked_bytes).sum());
    budget.unpacked_bytes = budget.unpacked_bytes.saturating_sub(bytes);

    let (producer, mut records) = decoded.map_err(|error| cx.logged(error))?;
    check_record_sizes(&records, cx.log().limits().record_bytes).map_err(|error| cx.logged(error))?;
    let has_log_time = settings.uses_log_time;
    if has_log_time {
        records.iter_mut().for_each(|record| record.event_time_ms = None);
    }

    let options = AppendOptions { producer: producer.map(|producer| to_stamp(cx, producer)), expect: None };
    let may_overtake = |stamp: ProducerStamp| stamp.sequence > 0 && !partition.knows_producer(&stamp.producer);
    if !is_repeated && options.producer.is_some_and(may_overtake) {
        return Err(refuse_early_batch());
    }

    let translate = move |error| match error {
        LogError::OutOfSequence { .. } if !is_repeated => refuse_early_batch(),
        error => Error::from(error),
    };
    let time_left = deadline.saturating_duration_since(Instant::now());
    let place = cx.session.entrance().begin_append(topic, request.index, &records, time_left).await?;
    loop {
        // The right may have ended while the batch waited.
        check_append(cx, topic)?;
        match place.submit(&partition, &records, &options) {
            // Retry here: after an error, a producer that is not idempotent would resend this batch behind later ones.
            Err(LogError::Busy { retry_after, .. }) if Instant::now() < deadline => sleep(retry_after).await,
            ack => return Ok(Box::pin(ack?.map_ok(move |ack| Appended { ack, has_log_time }).map_err(translate))),
        }
    }
}

/// Applies `max.message.bytes`, which is for a batch as it is sent.
fn check_batch_size(settings: KafkaSettings, topic: &str, batch: &[u8]) -> Result<(), Error> {
    match settings.max_batch_bytes {
        Some(limit) if batch.len() > limit as usize => Err(Code::MESSAGE_TOO_LARGE
            .because(format!("a batch for {topic} has more than {limit} bytes: raise max.message.bytes of the topic"))),
        _ => Ok(()),
    }
}

/// The log would refuse such a record too, but not explain why compression does not help.
fn check_record_sizes(records: &[NewRecord], limit: u64) -> Result<(), Error> {
    match records.iter().any(|record| record.size() > limit) {
        true => Err(Code::MESSAGE_TOO_LARGE.because(format!(
            "a record has more than {limit} bytes when it is unpacked, as it is stored: raise limits.record on all nodes"
        ))),
        false => Ok(()),
    }
}

/// Empty records and headers count, too.
fn unpacked_bytes(record: &NewRecord) -> usize {
    record.size() as usize + 8 * (1 + record.headers.len())
}

fn to_stamp(cx: &Context, Producer { id, epoch, sequence }: Producer) -> ProducerStamp {
    ProducerStamp {
        producer: cx.session.principal().producer_id(&id.to_be_bytes()),
        epoch: epoch as u32,
        sequence: sequence as u64,
        wraps: true,
    }
}

/// An error that makes the client wait for its batches in flight to other nodes, and then resend all of them in order.
fn refuse_early_batch() -> Error {
    Code::NOT_LEADER_OR_FOLLOWER.because("not appended: send the earlier batches first, or this one again")
}
