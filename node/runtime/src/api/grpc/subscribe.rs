//! Streams a partition to a subscriber, as encoded batches or as records. The subscriber grants credit in bytes, and
//! gets no more than that.
use super::{
    access::Caller, convert, error_codes::Failure, message_memory::ResponseMemory, message_size, turns::Metered,
};
use crate::{
    api::{reader::page, shared::Shared},
    security::access::{QuotaPermit, Share, charging_rest},
};
use bytes::Bytes;
use corduroy_log::{LogError, Partition, PlacedBatch, Record};
use corduroy_proto::v1::{self, subscribe_request::Message};
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream, Stream},
};
use std::iter;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// Approximate bytes of one answer. A larger batch gets an answer of its own.
const ANSWER_BYTES: u64 = 512 << 10;
/// Answers that may be queued for the connection, if there is enough memory. One more may wait for room in the queue.
const ANSWERS: usize = 4;
/// Bytes that an encoded batch costs in addition to its content.
const BATCH_OVERHEAD: u64 = 32;

/// Reads the first message of a stream, which must be the start message.
pub(super) async fn first(requests: &mut Streaming<v1::SubscribeRequest>) -> Result<v1::SubscribeStart, Status> {
    match requests.message().await?.and_then(|request| request.message) {
        Some(Message::Start(start)) => Ok(start),
        _ => {
            let error = LogError::Invalid("the first message of a subscription must be `start`".into());
            Err(Failure::new(&error, None).into_status())
        }
    }
}

/// The client of a subscription.
pub(super) struct Subscriber {
    pub(super) caller: Caller,
    pub(super) requests: Metered<Streaming<v1::SubscribeRequest>>,
    pub(super) memory: ResponseMemory,
    /// Counts the subscription among the waiting calls of the client.
    pub(super) _waiting: QuotaPermit,
}

/// Streams records until the client disconnects or may not read them any more, the partition closes, or the node stops.
pub(super) fn serve(
    shared: Shared,
    client: Subscriber,
    partition: Partition,
    start: v1::SubscribeStart,
    restore_id: u64,
) -> BoxStream<'static, Result<Bytes, Status>> {
    let (answers, outgoing) = mpsc::channel(ANSWERS);
    let credit = 0_i64.saturating_add_unsigned(start.credit_bytes);
    let share = client.caller.entrance().share();
    let task = SubscriptionTask { shared, client, partition, answers, credit }.run(start, restore_id);
    tokio::spawn(charging_rest(Box::pin(task), move |spent| share.charge(spent)));
    ReceiverStream::new(outgoing).boxed()
}

/// Serves one subscription.
struct SubscriptionTask {
    shared: Shared,
    client: Subscriber,
    partition: Partition,
    answers: mpsc::Sender<Result<Bytes, Status>>,
    /// Bytes that may still be sent. Answers are not split, so one may exceed the credit. Then this is negative, and
    /// the next grants make up for it first.
    credit: i64,
}

/// One answer, with its number of records for the metrics.
struct Answer {
    response: v1::SubscribeResponse,
    records: u64,
}

/// The answers of one read. Each is built when it is taken, so that only one has decoded records at a time.
type Answers = Box<dyn Iterator<Item = Result<Answer, LogError>> + Send>;

/// An answer that is ready to be sent.
struct EncodedAnswer {
    /// `Err`: there is no memory.
    message: Result<Bytes, Status>,
    used_bytes: u64,
    records: u64,
}

/// Reads the answers of a subscription, within the share of its client.
struct Reader {
    reads: BoxStream<'static, Result<Answers, LogError>>,
    /// The offset of the next read.
    next: u64,
    partition: Partition,
    restore_id: u64,
    share: Share,
    memory: ResponseMemory,
}

impl Reader {
    /// The answers one by one, so that each waits for credit separately.
    fn into_stream(self) -> BoxStream<'static, Result<EncodedAnswer, LogError>> {
        let reads = stream::unfold(self, |mut reader| async move {
            // Wait without a slot. If the partition is closed, the read says so.
            drop(reader.partition.wait_past(reader.next).await);
            let share = reader.share.clone();
            let _slot = share.read_slot().await;
            let answers = share.in_turns(reader.read()).await?;
            Some((answers, reader))
        });
        reads.flat_map(stream::iter).boxed()
    }

    /// The answers of the next read. Memory for all of them is reserved now. `None`: the last read has failed.
    async fn read(&mut self) -> Option<Vec<Result<EncodedAnswer, LogError>>> {
        Some(match self.reads.next().await? {
            Ok(answers) => answers.map(|answer| answer.map(|answer| self.encode(answer))).collect(),
            Err(error) => vec![Err(error)],
        })
    }

    fn encode(&mut self, Answer { mut response, records }: Answer) -> EncodedAnswer {
        self.next = response.next_offset;
        response.end_offset = self.partition.applied_offset();
        response.topic_id = self.partition.id().topic();
        response.restore_id = self.restore_id;
        EncodedAnswer { message: self.memory.encode(&response), used_bytes: response.used_bytes, records }
    }
}

impl SubscriptionTask {
    async fn run(mut self, start: v1::SubscribeStart, restore_id: u64) {
        self.shared.metrics().subscriptions.increment(1.0);

        let from = start.offset;
        let reads = if start.batches {
            let batches = self.partition.subscribe_batches(from, ANSWER_BYTES);
            batches.map(move |batches| batches.map(|batches| encode_batches(&batches, from))).boxed()
        } else {
            self.partition.subscribe(from, ANSWER_BYTES).map(|records| records.map(encode_records)).boxed()
        };
        let partition = self.partition.clone();
        let share = self.client.caller.entrance().share();
        let reader = Reader { reads, next: from, partition, restore_id, share, memory: self.client.memory.clone() };
        let outcome = self.feed(reader.into_stream()).await;

        if let Err(status) = outcome {
            // Fails only if the client has disconnected.
            let _ = self.answers.send(Err(status)).await;
        }
        self.shared.metrics().subscriptions.decrement(1.0);
    }

    /// Sends the answers of `source` while there is credit, until the subscription ends.
    async fn feed(
        &mut self,
        mut source: impl Stream<Item = Result<EncodedAnswer, LogError>> + Unpin,
    ) -> Result<(), Status> {
        let shared = self.shared.clone();
        let stopping = shared.stopping();
        let caller = self.client.caller.clone();
        let topic = self.partition.info().topic;
        let log = shared.log().map_err(|error| self.status(&error))?;
        let access_lost = caller.access_lost(log, &topic);
        tokio::pin!(stopping, access_lost);

        loop {
            tokio::select! {
                request = self.client.requests.try_next() => match request? {
                    None => return Ok(()),
                    Some(request) => self.grant(request)?,
                },
                answer = source.next(), if self.credit > 0 => match answer {
                    None => return Err(self.status(&LogError::Stopped("the partition was closed".into()))),
                    Some(Err(error)) => return Err(self.status(&error)),
                    Some(Ok(answer)) => if self.send(answer.message?, answer.used_bytes, answer.records).await.is_err() {
                        return Ok(());
                    },
                },
                () = &mut stopping => {
                    return Err(self.status(&LogError::Stopped(format!("node {} is shutting down", self.shared.node()))));
                }
                status = &mut access_lost => return Err(status),
                () = self.answers.closed() => return Ok(()),
            }
        }
    }

    fn grant(&mut self, request: v1::SubscribeRequest) -> Result<(), Status> {
        match request.message {
            Some(Message::CreditBytes(bytes)) => {
                self.credit = self.credit.saturating_add_unsigned(bytes);
                Ok(())
            }
            _ => {
                Err(self.status(&LogError::Invalid("after `start` a subscription accepts only `credit_bytes`".into())))
            }
        }
    }

    /// Queues an answer, and deducts its bytes from the credit. Fails only if the client has disconnected.
    async fn send(&mut self, message: Bytes, used_bytes: u64, records: u64) -> Result<(), ()> {
        self.credit = self.credit.saturating_sub_unsigned(used_bytes);
        self.shared.metrics().sent(records, used_bytes);

        // While memory is scarce, an answer waits until the queue is empty.
        let places = if self.client.memory.is_scarce() { ANSWERS } else { 1 };
        let mut reserved = self.answers.reserve_many(places).await.map_err(|_| ())?;
        reserved.next().expect("at least one was reserved").send(Ok(message));
        Ok(())
    }

    fn status(&self, error: &LogError) -> Status {
        Failure::new(error, self.shared.opened()).into_status()
    }
}

/// Encodes batches. One that is too large for a message is sent as records, from offset `from` on.
fn encode_batches(batches: &[PlacedBatch], from: u64) -> Answers {
    let is_small = |placed: &PlacedBatch| placed.batch.bytes().len() as u64 <= ANSWER_BYTES;
    let mut answers: Vec<Answers> = Vec::new();
    for batches in batches.chunk_by(|one, next| is_small(one) && is_small(next)) {
        match batches {
            [large] if large.batch.bytes().len() > message_size::LIST_BYTES => {
                answers.push(encode_in_pages(large.clone(), from));
            }
            _ => answers.push(Box::new(iter::once(Ok(batch_answer(batches))))),
        }
    }
    Box::new(answers.into_iter().flatten())
}

fn encode_in_pages(batch: PlacedBatch, from: u64) -> Answers {
    let mut records = page::decode(vec![batch], from);
    let pages = iter::from_fn(move || -> Option<Answers> {
        match page::take_page(&mut records, message_size::LIST_BYTES as u64, usize::MAX) {
            Ok(page) if page.is_empty() => None,
            Ok(page) => Some(encode_records(page)),
            Err(error) => Some(Box::new(iter::once(Err(error)))),
        }
    });
    Box::new(pages.flatten())
}

fn batch_answer(batches: &[PlacedBatch]) -> Answer {
    let response = v1::SubscribeResponse {
        next_offset: batches.last().map_or(0, PlacedBatch::end),
        used_bytes: batches.iter().map(|placed| placed.batch.bytes().len() as u64 + BATCH_OVERHEAD).sum(),
        batches: batches.iter().cloned().map(convert::encoded_batch).collect(),
        ..Default::default()
    };
    Answer { response, records: batches.iter().map(|placed| u64::from(placed.batch.records())).sum() }
}

fn encode_records(records: Vec<Record>) -> Answers {
    let mut answers = Vec::new();
    let mut records = convert::stored_records(records);
    while !records.is_empty() {
        let excess = message_size::split_off_excess(&mut records);
        answers.push(record_answer(records));
        records = excess;
    }
    Box::new(answers.into_iter().map(Ok))
}

fn record_answer(records: Vec<v1::StoredRecord>) -> Answer {
    let next_offset = records.last().map_or(0, |last| last.offset + 1);
    let count = records.len() as u64;
    // Each record costs one more byte of credit. Otherwise empty records would be unlimited.
    let used_bytes = convert::stored_bytes(&records) + count;
    let response = v1::SubscribeResponse { records, next_offset, used_bytes, ..Default::default() };
    Answer { response, records: count }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_log::{Limits, NewRecord, Timestamp, batch::Batch};
    use prost::Message as _;

    /// Consecutive batches, each with a number of records and the size of their values.
    fn batches(sizes: &[(usize, usize)]) -> Vec<PlacedBatch> {
        let limits = Limits { record_bytes: u64::MAX, batch_bytes: u64::MAX, ..Limits::default() };
        let mut base = 0;
        let mut batches = Vec::new();
        for (records, bytes) in sizes {
            let records = vec![NewRecord::new(vec![b'x'; *bytes]); *records];
            let batch = Batch::encode(&records, &limits, Timestamp(1)).expect("there are no limits");
            batches.push(PlacedBatch { base, batch });
            base += records.len() as u64;
        }
        batches
    }

    #[test]
    fn answers_with_batches_fit_the_default_limit_of_clients() {
        // The second batch does not fit beside the first, and the third does not fit at all.
        let batches = batches(&[(4, 125_000), (4, 998_576), (5, 1_000_000), (1, 10), (1, 10)]);
        let answers = encode_batches(&batches, 2).collect::<Result<Vec<_>, _>>().expect("the batches are valid");
        let sent = answers.iter().map(|Answer { response, records }| {
            assert!(response.encoded_len() < 4 << 20, "{} bytes", response.encoded_len());
            (response.batches.len(), response.records.len(), *records, response.next_offset)
        });
        assert_eq!(sent.collect::<Vec<_>>(), [(1, 0, 4, 4), (1, 0, 4, 8), (0, 4, 4, 12), (0, 1, 1, 13), (2, 0, 2, 15)]);
    }

    #[test]
    fn large_batch_is_sent_from_the_requested_offset_on() {
        let answers: Result<Vec<_>, _> = encode_batches(&batches(&[(5, 1_000_000)]), 2).collect();
        let answers = answers.expect("the batch is valid");
        let offsets: Vec<u64> =
            answers.iter().flat_map(|answer| &answer.response.records).map(|record| record.offset).collect();
        assert_eq!(offsets, [2, 3, 4]);
    }
}
