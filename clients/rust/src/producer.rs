//! The producer: pipelined, batched and idempotent appends to a topic.
//!
//! ```text
//! send ─▶ partition of the record ─▶ queue: waiting ─▶ numbered requests ─▶ one AppendStream to the leader
//!                                       ▲                   │
//!                                       └── deliveries ◀────┴── responses, in order
//! ```
//!
//! Each partition in use has a queue, and a task that sends its requests. While requests are in flight, new records are
//! collected for the next one. If none is in flight, a record is sent immediately.
//!
//! **Invariant**: records get their sequence numbers when they are put into a request. A request keeps its records and
//! numbers as long as it may have been appended. A partition accepts the numbers of a producer in order and each once,
//! so a request can be sent again, to any leader, until it is answered.
//!
//! **Invariant**: sequence numbers are reused for other records only in a new producer *epoch*, which numbers them from 0 again.
//! Before it begins, all requests of the old epoch that may have been appended fail with `UnknownOutcome`. A partition that has seen
//! the new epoch refuses older ones.
mod sender;

mod queue;

mod stream;

use crate::{Ack, Client, Error, NewRecord, partition_for_key};
use queue::{Job, Limits, Reply};
use std::{
    collections::{HashMap, HashSet},
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::Instant,
};

/// Estimated overhead of a record and of each header in a request, in bytes.
const RECORD_OVERHEAD: usize = 24;
/// Upper bound for the header of a batch, in bytes.
const BATCH_OVERHEAD: usize = 128;
/// Records are combined into requests of up to this many bytes, unless `limits.batch` of the cluster is lower.
const REQUEST_BYTES: usize = 512 << 10;
/// By how many bytes a request may exceed the limit of the cluster. Larger ones are refused here, because a node would end the
/// whole stream.
const REQUEST_SLACK: u64 = 512 << 10;
/// Records without a key go to the same partition until it has received this many bytes.
const STICKY_BYTES: usize = 64 << 10;
/// Maximum number of requests in flight to one partition. A partition remembers the last 128 of a producer.
const MAX_REQUESTS: usize = 64;

/// How records without a key are distributed to the partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keyless {
    /// Sends 64 KiB to one partition, then changes to a random one. This makes larger requests than round robin.
    #[default]
    Sticky,
    /// Sends each record to the next partition.
    RoundRobin,
}

/// Configures a [`Producer`]. Created by [`Client::producer`].
#[derive(Clone, Debug)]
pub struct ProducerBuilder {
    client: Client,
    topic: String,
    partition: Option<u32>,
    keyless: Keyless,
    linger: Option<Duration>,
    in_flight_bytes: usize,
    idempotent: bool,
    stop_at_failure: bool,
    limits: Limits,
}

impl ProducerBuilder {
    /// Sends all records to this partition. Default: the partition of the record's key ([`partition_for_key`]).
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let producer = client.producer("orders").partition(1).build();
    /// # Ok(()) }) }
    /// ```
    pub fn partition(mut self, partition: u32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets how records without a key are distributed. Default: [`Keyless::Sticky`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::Keyless;
    /// let producer = client.producer("orders").keyless(Keyless::RoundRobin).build();
    /// # Ok(()) }) }
    /// ```
    pub fn keyless(mut self, keyless: Keyless) -> Self {
        self.keyless = keyless;
        self
    }

    /// Sets how long to wait for more records before sending a request that is not full. Default: no wait. Records are
    /// batched anyway while other requests are in flight; lingering makes fewer and larger requests at low rates.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let producer = client.producer("orders").linger(std::time::Duration::from_millis(2)).build();
    /// # Ok(()) }) }
    /// ```
    pub fn linger(mut self, linger: Duration) -> Self {
        self.linger = Some(linger);
        self
    }

    /// Maximum bytes of unacknowledged records, over all partitions. [`Producer::send`] waits while the limit is
    /// reached. Default: the value of the client ([`crate::ClientBuilder::in_flight_bytes`]).
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let producer = client.producer("orders").in_flight_bytes(1 << 20).build();
    /// # Ok(()) }) }
    /// ```
    pub fn in_flight_bytes(mut self, bytes: usize) -> Self {
        self.in_flight_bytes = bytes.max(1);
        self
    }

    /// Maximum number of requests in flight to one partition, 1 to 64. Default: 8. Unless it is flushed, a request below 64 KiB also
    /// waits until it combines as many `send` or `send_batch` calls as all requests in flight together.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let producer = client.producer("orders").requests_in_flight(64).build();
    /// # Ok(()) }) }
    /// ```
    pub fn requests_in_flight(mut self, requests: usize) -> Self {
        self.limits.requests = requests.clamp(1, MAX_REQUESTS);
        self
    }

    /// Maximum number of records per request. A single [`Producer::send_batch`] can exceed it. Default: no limit except
    /// 512 KiB per request, or `limits.batch` if that is lower.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let one_by_one = client.producer("orders").records_per_request(1).build();
    /// # Ok(()) }) }
    /// ```
    pub fn records_per_request(mut self, records: usize) -> Self {
        self.limits.request_records = records.max(1);
        self
    }

    /// Sets whether records are numbered, so that they can be sent again if an answer is lost. Default: `true`. With
    /// `false`, a lost answer immediately gives an unknown outcome, and only one request at a time is in flight to a
    /// partition. Use `false` for producers that send only a few records, because a partition remembers a limited
    /// number of producers.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let producer = client.producer("orders").idempotent(false).build();
    /// # Ok(()) }) }
    /// ```
    pub fn idempotent(mut self, idempotent: bool) -> Self {
        self.idempotent = idempotent;
        self
    }

    /// After a record fails or has an unknown outcome, appends no later record to the same partition: the partition
    /// then has a prefix of the sent records. Later sends or their deliveries fail with [`Error::PrecedingFailed`]. Default: continue,
    /// and report the failure only in the delivery of that record.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let producer = client.producer("orders").stop_at_failure().build();
    /// # Ok(()) }) }
    /// ```
    pub fn stop_at_failure(mut self) -> Self {
        self.stop_at_failure = true;
        self
    }

    /// Settings for a producer that independent callers share.
    pub(crate) fn shared(mut self) -> Self {
        self.limits.requests = 16;
        self
    }

    /// Creates the producer. It connects when the first record is sent.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// let producer = client.producer("orders").build();
    /// let delivery = producer.send(NewRecord::new("placed").with_key("customer-7")).await?;
    /// let appended = delivery.await?;
    /// println!("at offset {} of partition {}", appended.first_offset, appended.partition);
    /// # Ok(()) }) }
    /// ```
    pub fn build(self) -> Producer {
        let free_bytes = Arc::new(Semaphore::new(self.in_flight_bytes.min(Semaphore::MAX_PERMITS)));
        let sticky = Sticky { partition: rand::random(), bytes: 0 };
        let state = Mutex::new(State {
            senders: HashMap::new(),
            sticky,
            round_robin: rand::random(),
            closed: false,
            stopped: HashSet::new(),
        });

        Producer { inner: Arc::new(Inner { id: rand::random(), state, free_bytes, options: self }) }
    }
}

/// Appends records to a topic, in order within each partition. Created by [`Client::producer`]. Clones share the
/// producer.
///
/// If a leader dies or a connection breaks, the producer sends unacknowledged records to the next leader until the
/// client's timeout. Records are never appended twice.
///
/// If the timeout expires while a record may have been appended, it fails with [`Error::UnknownOutcome`], and so do the
/// records that were in flight behind it. Later records continue in a new *epoch* of the producer, unless
/// [`ProducerBuilder::stop_at_failure`] is set. The partition then refuses the old epoch: once a record of the new
/// epoch is acknowledged, no record of the old one can still be appended.
#[derive(Clone, Debug)]
pub struct Producer {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    id: [u8; 16],
    options: ProducerBuilder,
    state: Mutex<State>,
    /// One permit per byte that the producer can still accept.
    free_bytes: Arc<Semaphore>,
}

#[derive(Debug)]
struct State {
    /// Channel to the sender task of each partition.
    senders: HashMap<u32, mpsc::UnboundedSender<Job>>,
    sticky: Sticky,
    round_robin: u32,
    closed: bool,
    /// Partitions that get no more records, because a record was refused before it was queued.
    stopped: HashSet<u32>,
}

#[derive(Debug)]
struct Sticky {
    partition: u32,
    bytes: usize,
}

impl Sticky {
    /// Returns the partition for a record of `bytes` bytes.
    fn next(&mut self, bytes: usize, partitions: u32) -> u32 {
        if self.bytes >= STICKY_BYTES {
            *self = Sticky { partition: rand::random(), bytes: 0 };
        }
        self.bytes += bytes;
        self.partition % partitions.max(1)
    }
}

/// A future of the append result: the partition, and the offset of the (first) record. Dropping it does not cancel the
/// append.
#[derive(Debug)]
pub struct Delivery(oneshot::Receiver<Result<Ack, Error>>);

impl Future for Delivery {
    type Output = Result<Ack, Error>;
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // The sender task answers everything that it accepted, unless its runtime shuts down.
        let lost = || Err(Error::UnknownOutcome("the runtime shut down before the append was acknowledged".into()));
        Pin::new(&mut self.0).poll(cx).map(|answer| answer.unwrap_or_else(|_| lost()))
    }
}

impl Client {
    /// Returns a builder for a producer of a topic.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// let producer = client.producer("orders").build();
    /// for number in 0..100 {
    ///     producer.send(NewRecord::new(format!("order {number}"))).await?;
    /// }
    /// producer.flush().await;
    /// # Ok(()) }) }
    /// ```
    pub fn producer(&self, topic: &str) -> ProducerBuilder {
        ProducerBuilder {
            client: self.clone(),
            topic: topic.to_owned(),
            partition: None,
            keyless: Keyless::default(),
            linger: None,
            in_flight_bytes: self.in_flight_bytes(),
            idempotent: true,
            stop_at_failure: false,
            limits: Limits { requests: 8, request_bytes: self.request_bytes(), request_records: usize::MAX },
        }
    }

    /// The size up to which records are combined into one request.
    fn request_bytes(&self) -> usize {
        match self.routes().batch_bytes.load(Ordering::Relaxed) {
            // No node has answered yet.
            0 => REQUEST_BYTES,
            limit => usize::try_from(limit).unwrap_or(usize::MAX).saturating_sub(BATCH_OVERHEAD).min(REQUEST_BYTES),
        }
    }
}

impl Producer {
    /// Queues a record. Waits while the limit of unacknowledged bytes is reached. When this returns, the position of
    /// the record in the order is fixed. The [`Delivery`] resolves to the result of the append.
    ///
    /// # Errors
    /// The record was not queued: [`Error::RecordTooLarge`]; [`Error::PrecedingFailed`] if the producer is closed;
    /// [`Error::UnknownTopic`] and the other errors of [`Client::partitions`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// let producer = client.producer("orders").partition(0).build();
    /// let (first, second) = (producer.send(NewRecord::new("a")).await?, producer.send(NewRecord::new("b")).await?);
    /// assert!(first.await?.first_offset < second.await?.first_offset);
    /// # Ok(()) }) }
    /// ```
    pub async fn send(&self, record: NewRecord) -> Result<Delivery, Error> {
        let size = encoded_size(&record);
        let partition = self.partition_for(&record, size).await?;
        self.check_size(size, Error::RecordTooLarge).map_err(|error| self.refuse(partition, error))?;
        self.enqueue(partition, vec![record], size).await
    }

    /// Queues records that are appended atomically and contiguously. They must belong to one partition.
    ///
    /// # Errors
    /// As [`Producer::send`]; [`Error::Invalid`] if there are no records, or their keys belong to different partitions;
    /// [`Error::BatchTooLarge`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// let producer = client.producer("orders").partition(0).build();
    /// let appended = producer.send_batch(vec![NewRecord::new("a"), NewRecord::new("b")]).await?.await?;
    /// assert_eq!(appended.count, 2);
    /// # Ok(()) }) }
    /// ```
    pub async fn send_batch(&self, records: Vec<NewRecord>) -> Result<Delivery, Error> {
        let Some(first) = records.first() else {
            return Err(Error::Invalid("an append needs at least one record".into()));
        };

        let size = records.iter().map(encoded_size).sum();
        let partition = self.partition_for(first, size).await?;
        if self.inner.options.partition.is_none() {
            self.check_keys(partition, &records).await.map_err(|error| self.refuse(partition, error))?;
        }
        self.enqueue(partition, records, size).await
    }

    /// Splits records into batches for [`Producer::send_batch`] that fit into `limits.batch` of the cluster, and keeps their order.
    /// A record that does not fit gets a batch of its own.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// let producer = client.producer("orders").partition(0).build();
    /// for batch in producer.split(vec![NewRecord::new("placed"); 10]) {
    ///     producer.send_batch(batch).await?;
    /// }
    /// # Ok(()) }) }
    /// ```
    pub fn split(&self, records: Vec<NewRecord>) -> Vec<Vec<NewRecord>> {
        let mut batches: Vec<Vec<NewRecord>> = Vec::new();
        let mut bytes = 0;
        for record in records {
            let size = encoded_size(&record);
            match batches.last_mut() {
                Some(last) if bytes + size <= self.inner.options.limits.request_bytes => {
                    last.push(record);
                    bytes += size;
                }
                _ => {
                    batches.push(vec![record]);
                    bytes = size;
                }
            }
        }
        batches
    }

    /// Queues records for a partition, regardless of their keys.
    pub(crate) async fn send_to(&self, partition: u32, records: Vec<NewRecord>) -> Result<Delivery, Error> {
        if records.is_empty() {
            return Err(Error::Invalid("an append needs at least one record".into()));
        }
        let size = records.iter().map(encoded_size).sum();
        self.enqueue(partition, records, size).await
    }

    /// Waits until all records sent before are acknowledged or have failed.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::{ReadOptions, NewRecord};
    /// let producer = client.producer("orders").partition(0).build();
    /// for _ in 0..10 {
    ///     producer.send(NewRecord::new("placed")).await?;
    /// }
    /// producer.flush().await;
    /// assert_eq!(client.offsets("orders", 0, &ReadOptions::default()).await?.end, 10);
    /// # Ok(()) }) }
    /// ```
    pub async fn flush(&self) {
        let answers: Vec<_> = self.state().senders.values().filter_map(queue_flush).collect();
        for answer in answers {
            // An error means that the sender task has ended, so nothing is pending.
            let _ = answer.await;
        }
    }

    /// Closes the producer, and waits until all sent records are acknowledged or have failed.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// let producer = client.producer("orders").build();
    /// let delivery = producer.send(NewRecord::new("last")).await?;
    /// producer.close().await;
    /// delivery.await?;
    /// # Ok(()) }) }
    /// ```
    pub async fn close(&self) {
        let answers: Vec<_> = {
            let mut state = self.state();
            state.closed = true;
            state.senders.drain().filter_map(|(_, queue)| queue_flush(&queue)).collect()
        };
        for answer in answers {
            let _ = answer.await;
        }
    }

    fn check_size(&self, size: usize, too_large: fn(String) -> Error) -> Result<(), Error> {
        let limit = self.inner.options.client.routes().batch_bytes.load(Ordering::Relaxed);
        match size as u64 > limit + REQUEST_SLACK {
            true => Err(too_large(format!("the request has {size} bytes, and limits.batch of the cluster is {limit}"))),
            false => Ok(()),
        }
    }

    /// Counts records that are not queued as a failure of their partition.
    fn refuse(&self, partition: u32, error: Error) -> Error {
        if self.inner.options.stop_at_failure {
            self.state().stopped.insert(partition);
        }
        error
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the partition for a record, or for a batch that starts with it.
    async fn partition_for(&self, record: &NewRecord, size: usize) -> Result<u32, Error> {
        let ProducerBuilder { client, topic, partition, keyless, .. } = &self.inner.options;
        if let Some(partition) = partition {
            return Ok(*partition);
        }

        let partitions = client.partitions(topic).await?;
        Ok(match (&record.key, keyless) {
            (Some(key), _) => partition_for_key(key, partitions),
            (None, Keyless::Sticky) => self.state().sticky.next(size, partitions),
            (None, Keyless::RoundRobin) => {
                let mut state = self.state();
                state.round_robin = state.round_robin.wrapping_add(1);
                state.round_robin % partitions.max(1)
            }
        })
    }

    /// Checks that all keys of a batch belong to this partition.
    async fn check_keys(&self, partition: u32, records: &[NewRecord]) -> Result<(), Error> {
        let ProducerBuilder { client, topic, .. } = &self.inner.options;
        let partitions = client.partitions(topic).await?;
        corduroy_proto::check_keys(records, partition, partitions)
            .map_err(|misplaced| Error::Invalid(misplaced.to_string()))
    }

    async fn enqueue(&self, partition: u32, records: Vec<NewRecord>, size: usize) -> Result<Delivery, Error> {
        self.check_size(size, Error::BatchTooLarge).map_err(|error| self.refuse(partition, error))?;

        let Inner { options, free_bytes, .. } = &*self.inner;
        let share = u32::try_from(size.min(options.in_flight_bytes)).unwrap_or(u32::MAX);
        let room = Arc::clone(free_bytes).acquire_many_owned(share).await.map_err(|_| closed())?;

        let (reply, answer) = oneshot::channel();
        let deadline = Instant::now() + options.client.timeout();
        let job = Job { records, size, deadline, reply: Reply::Delivery { reply, _room: room } };
        self.queue(partition)?.send(job).map_err(|_| closed())?;
        Ok(Delivery(answer))
    }

    /// Returns the channel to the sender task of a partition, and starts the task at the first use.
    fn queue(&self, partition: u32) -> Result<mpsc::UnboundedSender<Job>, Error> {
        let mut state = self.state();
        if state.closed {
            return Err(closed());
        }
        if state.stopped.contains(&partition) {
            return Err(Error::PrecedingFailed("not appended: an earlier record failed".into()));
        }

        Ok(state.senders.entry(partition).or_insert_with(|| self.spawn_sender(partition)).clone())
    }

    fn spawn_sender(&self, partition: u32) -> mpsc::UnboundedSender<Job> {
        let (jobs, incoming) = mpsc::unbounded_channel();
        tokio::spawn(sender::PartitionSender::new(&self.inner.options, self.inner.id, partition, incoming).run());
        jobs
    }
}

/// Queues a flush marker. The returned channel resolves when everything queued before it is answered.
fn queue_flush(queue: &mpsc::UnboundedSender<Job>) -> Option<oneshot::Receiver<()>> {
    let (reply, answer) = oneshot::channel();
    let job = Job { records: Vec::new(), size: 0, deadline: Instant::now(), reply: Reply::Flush(reply) };
    queue.send(job).is_ok().then_some(answer)
}

fn closed() -> Error {
    Error::PrecedingFailed("not sent: the producer is closed".into())
}

/// Estimates the encoded size of a record in bytes.
fn encoded_size(record: &NewRecord) -> usize {
    record.size() as usize + RECORD_OVERHEAD * (1 + record.headers.len())
}
