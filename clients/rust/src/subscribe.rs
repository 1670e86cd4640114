//! Subscriptions: read one partition from an offset on, and wait for new records.
//!
//! Any replica can serve a subscription. A node that is cut off from the cluster looks like one without new records. So when its node
//! is silent, the subscription *probes* another replica: it asks for its end offset, and moves there if that replica has more records.
use crate::{Client, Consistency, Error, ReadOptions, Record, Timestamp, client::NodeSelector, cursors::Position};
use corduroy_proto::{
    Backoff,
    batch::{Batch, BatchError},
    v1::{self, subscribe_request::Message},
};
use std::time::Duration;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

/// Default flow-control credit: the bytes of records that a node may send ahead of the reader.
pub(crate) const CREDIT: u64 = 4 << 20;
/// Timeout of one attempt to open a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// After this time without a message from the node, the subscription probes another replica for newer records. The time
/// doubles with each probe that finds none.
const PROBE_AFTER: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));
/// Time for a node that is behind another replica to catch up, before the subscription leaves it.
const CATCH_UP_TIME: Duration = Duration::from_millis(200);
/// Timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Reads the records of one partition as they become readable: in order, each once, without gaps. Created by
/// [`Client::subscribe`].
///
/// If its node dies, stops responding or is partitioned from the cluster, the subscription continues at another node,
/// at the next offset. Flow control limits the buffered records to its credit.
#[derive(Debug)]
pub struct Subscription {
    client: Client,
    topic: String,
    /// Distinguishes the topic from a later one with the same name. 0 before the first response.
    topic_id: u32,
    /// Id of the cluster's last restore from a backup at the time when the offset `next` was read. `None`: unknown.
    restore_id: Option<u64>,
    partition: u32,
    next: u64,
    end: u64,
    only: Option<String>,
    credit: u64,
    stream: Option<RecordStream>,
    /// The next node to read from, because a probe found newer records there.
    ahead: Option<String>,
    /// A stream is being opened. If this is set when `next` starts, the previous call was cancelled before the node
    /// answered.
    opening: bool,
    /// When the node last sent something, and how long after that another replica is probed.
    last_heard: Instant,
    probe_after: Backoff,
    /// The running probe, at most one. It continues over several calls of `next`.
    probe: JoinSet<Option<String>>,
    /// Records were received. So the next offset is valid, and a replica that refuses it as out of range is only
    /// behind.
    received_any: bool,
}

#[derive(Debug)]
struct RecordStream {
    address: String,
    requests: mpsc::UnboundedSender<v1::SubscribeRequest>,
    answers: Streaming<v1::SubscribeResponse>,
}

impl Client {
    /// Subscribes to a partition, starting at `offset`. An offset beyond the end waits for new records. Connects at the
    /// first call of [`Subscription::next`]. [`Client::consumer`] reads all partitions of a topic, and supports
    /// cursors.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// client.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// let mut subscription = client.subscribe("orders", 0, 0);
    /// let records = subscription.next().await?;
    /// assert_eq!((records[0].offset, &records[0].value[..]), (0, &b"placed"[..]));
    /// # Ok(()) }) }
    /// ```
    pub fn subscribe(&self, topic: &str, partition: u32, offset: u64) -> Subscription {
        self.subscribe_at(topic, partition, Position { offset, ..Position::default() })
    }

    pub(crate) fn subscribe_at(&self, topic: &str, partition: u32, position: Position) -> Subscription {
        let Position { offset, topic_id, restore_id } = position;
        Subscription {
            client: self.clone(),
            topic: topic.to_owned(),
            topic_id,
            restore_id,
            partition,
            next: offset,
            end: 0,
            only: None,
            credit: CREDIT,
            stream: None,
            ahead: None,
            opening: false,
            last_heard: Instant::now(),
            probe_after: PROBE_AFTER,
            probe: JoinSet::new(),
            received_any: false,
        }
    }
}

impl Subscription {
    /// Reads only from the node with this gRPC address. If that node fails, the subscription fails.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let address = &client.topology("orders").await?.nodes[0].grpc;
    /// let subscription = client.subscribe("orders", 0, 0).at_node(address);
    /// # Ok(()) }) }
    /// ```
    pub fn at_node(mut self, address: impl Into<String>) -> Self {
        self.only = Some(address.into());
        self
    }

    /// Maximum bytes of records that a node may send ahead of the reader. The buffer can exceed this by one response,
    /// of about 512 KiB. Default: 4 MiB. A change takes effect with the next connection.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let subscription = client.subscribe("orders", 0, 0).credit(64 << 10);
    /// # Ok(()) }) }
    /// ```
    pub fn credit(mut self, bytes: u64) -> Self {
        self.credit = bytes.max(1);
        self
    }

    /// Sets the [`Subscription::restore_id`] that was stored with the offset. If the cluster was restored since then, and
    /// has lost records before the offset, [`Subscription::next`] fails with [`Error::Restored`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let (offset, restore_id) = (7, 0); // From your database.
    /// let subscription = client.subscribe("orders", 0, offset).with_restore_id(restore_id);
    /// # Ok(()) }) }
    /// ```
    pub fn with_restore_id(mut self, restore_id: u64) -> Self {
        self.restore_id = Some(restore_id);
        self
    }

    /// Identifies the last restore of the cluster from a backup; 0 if there was none. Store it with
    /// [`Subscription::next_offset`]. `None` before the first response, unless it was set.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// client.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// let mut subscription = client.subscribe("orders", 0, 0);
    /// subscription.next().await?;
    /// assert_eq!(subscription.restore_id(), Some(0));
    /// # Ok(()) }) }
    /// ```
    pub fn restore_id(&self) -> Option<u64> {
        self.restore_id
    }

    /// 0 before the first response, unless it was set.
    pub(crate) fn topic_id(&self) -> u32 {
        self.topic_id
    }

    /// Returns the offset of the next record: where to resume after dropping the subscription.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// assert_eq!(client.subscribe("orders", 0, 7).next_offset(), 7);
    /// # Ok(()) }) }
    /// ```
    pub fn next_offset(&self) -> u64 {
        self.next
    }

    /// Returns the end of the partition as of the last response, or 0 before the first one. The difference to
    /// [`Subscription::next_offset`] is the lag of the reader.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// client.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// let mut subscription = client.subscribe("orders", 0, 0);
    /// subscription.next().await?;
    /// assert_eq!(subscription.end_offset() - subscription.next_offset(), 0);
    /// # Ok(()) }) }
    /// ```
    pub fn end_offset(&self) -> u64 {
        self.end
    }

    /// Continues at a later offset, such as the start that [`Error::Trimmed`] names. An earlier one has no effect.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// client.append("orders", Some(0), vec![NewRecord::new("placed"), NewRecord::new("paid")]).await?;
    /// let mut subscription = client.subscribe("orders", 0, 0);
    /// subscription.skip_to(1);
    /// assert_eq!(&subscription.next().await?[0].value[..], b"paid");
    /// # Ok(()) }) }
    /// ```
    pub fn skip_to(&mut self, offset: u64) {
        if offset > self.next {
            self.next = offset;
            self.stream = None;
        }
    }

    /// Returns the next records, at least one. Waits until there are some. This method is cancel safe.
    ///
    /// # Errors
    /// `UnknownTopic`, also if the topic was deleted and created again; `PartitionOutOfRange`; `Protocol` if a node
    /// skips an offset or sends a corrupt batch; and retryable errors if no node accepts the subscription within the
    /// client's timeout. `Trimmed` if the next record is no longer kept: see [`Subscription::skip_to`]. `Restored`
    /// if records that it has returned were lost: subscribe again. It can be called again after other errors.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// client.append("orders", Some(0), vec![NewRecord::new("placed"), NewRecord::new("paid")]).await?;
    /// let records = client.subscribe("orders", 0, 1).next().await?;
    /// assert_eq!(&records[0].value[..], b"paid");
    /// # Ok(()) }) }
    /// ```
    pub async fn next(&mut self) -> Result<Vec<Record>, Error> {
        let mut deadline = Instant::now() + self.client.timeout();
        let client = self.client.clone();
        let topic = self.topic.clone();
        let only = self.only.clone();
        let mut selector = NodeSelector::new(&client, (&topic, self.partition), only.as_deref());
        if self.opening {
            selector.skip_leader();
        }

        loop {
            let address = match (&self.stream, &self.ahead) {
                (Some(stream), _) => stream.address.clone(),
                (None, Some(ahead)) => ahead.clone(),
                (None, None) => selector.next(),
            };
            let error = match self.receive(&address).await {
                Ok(records) if records.is_empty() => {
                    // The node is alive, but has no new records.
                    selector.succeeded();
                    deadline = Instant::now() + client.timeout();
                    continue;
                }
                Ok(records) => {
                    self.probe_after.reset();
                    return Ok(records);
                }
                Err(error) => error,
            };

            // The timeout limits the attempts to connect. The time on an open stream does not count, however long it was idle.
            if self.stream.take().is_some() {
                deadline = Instant::now() + client.timeout();
            }
            if self.ahead.as_ref().is_some_and(|ahead| *ahead != address) {
                continue;
            }
            self.ahead = None;

            let behind = self.received_any && matches!(error, Error::OffsetOutOfRange(_));
            let error = if behind { Error::Unavailable(error.to_string()) } else { error };
            match selector.failed(&error, &address) {
                Some(pause) if Instant::now() + pause < deadline => sleep(pause).await,
                _ => return Err(selector.conclude(error)),
            }
        }
    }

    /// Converts the subscription into a [`futures::Stream`], which ends after the first error.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// use futures::StreamExt as _;
    /// client.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// let mut stream = Box::pin(client.subscribe("orders", 0, 0).into_stream());
    /// assert_eq!(stream.next().await.expect("the stream ends only after an error")?.len(), 1);
    /// # Ok(()) }) }
    /// ```
    pub fn into_stream(self) -> impl futures::Stream<Item = Result<Vec<Record>, Error>> + Send {
        futures::stream::unfold(Some(self), |subscription| async {
            let mut subscription = subscription?;
            match subscription.next().await {
                Ok(records) => Some((Ok(records), Some(subscription))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }

    /// Receives one response, and opens a stream if there is none. Returns no records if the node is alive but has
    /// nothing new.
    async fn receive(&mut self, address: &str) -> Result<Vec<Record>, Error> {
        if self.stream.is_none() {
            self.opening = true;
            let opened = self.open(address).await;
            self.opening = false;
            self.stream = Some(opened?);
            self.ahead = None;
            self.mark_alive();
        }

        let stream = self.stream.as_mut().expect("it was opened above");
        let answer = loop {
            tokio::select! {
                biased;
                answer = stream.answers.message() => {
                    break answer.map_err(|status| Error::from_status(&status, address))?;
                }
                Some(asked) = self.probe.join_next() => match asked.ok().flatten() {
                    Some(ahead) => {
                        let text = format!("{address} sends no new records, but {ahead} has some");
                        self.ahead = Some(ahead);
                        return Err(Error::Unavailable(text));
                    }
                    None => {
                        self.last_heard = Instant::now();
                        self.probe_after.next_pause();
                        return Ok(Vec::new());
                    }
                },
                () = sleep_until(self.last_heard + self.probe_after.pause()),
                    if self.only.is_none() && self.probe.is_empty() => {
                    let client = self.client.clone();
                    let topic = self.topic.clone();
                    let partition = self.partition;
                    self.probe.spawn(find_replica_ahead(client, topic, partition, address.to_owned(), self.next));
                }
            }
        };

        self.mark_alive();
        let answer = answer.ok_or_else(|| Error::Lost(format!("{address} ended the stream")))?;

        if answer.used_bytes > 0 {
            let stream = self.stream.as_ref().expect("it was opened above");
            // If the stream is closed, the next read reports it.
            let message = Some(Message::CreditBytes(answer.used_bytes));
            let _ = stream.requests.send(v1::SubscribeRequest { message });
        }

        self.accept(answer, address).inspect_err(|_| self.stream = None)
    }

    /// Records that the node is alive, and cancels the probe.
    fn mark_alive(&mut self) {
        self.last_heard = Instant::now();
        if !self.probe.is_empty() {
            self.probe = JoinSet::new();
        }
    }

    async fn open(&mut self, address: &str) -> Result<RecordStream, Error> {
        // Unbounded, but it holds at most one credit message per response.
        let (requests, outgoing) = mpsc::unbounded_channel();
        let start = v1::SubscribeStart {
            topic: self.topic.clone(),
            partition: self.partition,
            offset: self.next,
            credit_bytes: self.credit,
            batches: true,
            topic_id: self.topic_id,
            restore_id: self.restore_id,
        };
        let message = Some(Message::Start(start));
        requests.send(v1::SubscribeRequest { message }).expect("the receiver is still open");

        let mut node = self.client.pool().log(address)?;
        let answers = timeout(OPEN_TIMEOUT, node.subscribe(UnboundedReceiverStream::new(outgoing)))
            .await
            .map_err(|_| Error::Timeout(format!("{address} did not answer within {OPEN_TIMEOUT:?}")))?
            .map_err(|status| Error::from_status(&status, address))?
            .into_inner();
        Ok(RecordStream { address: address.to_owned(), requests, answers })
    }

    /// Verifies and decodes a response, checks that it starts at the next offset, and advances that. Nodes without
    /// support for encoded batches send single records.
    fn accept(&mut self, answer: v1::SubscribeResponse, address: &str) -> Result<Vec<Record>, Error> {
        let mut records: Vec<Record> = answer.records.into_iter().map(Into::into).collect();
        for batch in answer.batches {
            let offset = batch.base_offset;
            let damaged =
                |error| Error::Protocol(format!("{address} sent an invalid batch at offset {offset}: {error}"));
            decode(batch, self.next, &mut records).map_err(damaged)?;
        }

        let gap = (self.next..).zip(&records).find(|(expected, record)| record.offset != *expected);
        if let Some((expected, record)) = gap {
            let got = record.offset;
            return Err(Error::Protocol(format!("{address} sent offset {got}, expected {expected}")));
        }

        self.next += records.len() as u64;
        self.end = answer.end_offset.max(self.next);
        self.topic_id = answer.topic_id;
        self.restore_id = Some(answer.restore_id);
        self.received_any |= !records.is_empty();
        Ok(records)
    }
}

/// Probes a random replica other than `address` for records from offset `next` on. Returns its address if it has some,
/// after the node at `address` had [`CATCH_UP_TIME`] to send them. `None`: the probed replica has none, or did not
/// answer.
async fn find_replica_ahead(
    client: Client,
    topic: String,
    partition: u32,
    address: String,
    next: u64,
) -> Option<String> {
    let probe = async {
        let replicas = client.routes().replicas(&topic, &[partition].into());
        let others: Vec<String> = replicas.into_iter().filter(|replica| *replica != address).collect();
        let other = others.get(rand::random_range(0..others.len().max(1)))?;
        let options =
            ReadOptions { consistency: Consistency::Stale, node: Some(other.clone()), ..ReadOptions::default() };
        Some((other.clone(), timeout(PROBE_TIMEOUT, client.offsets(&topic, partition, &options)).await.ok()?.ok()?))
    };

    let Some((other, offsets)) = probe.await else {
        // The replicas are unknown, or may have moved. The next probe uses the result.
        drop(timeout(PROBE_TIMEOUT, client.topology(&topic)).await);
        return None;
    };

    if offsets.end <= next {
        return None;
    }
    sleep(CATCH_UP_TIME).await;
    Some(other)
}

/// Verifies the checksum of a batch, and pushes its records from offset `from` on to `into`.
fn decode(batch: v1::EncodedBatch, from: u64, into: &mut Vec<Record>) -> Result<(), BatchError> {
    let v1::EncodedBatch { base_offset, bytes, crc } = batch;
    let batch = Batch::verify(bytes, crc)?;
    let time = Timestamp(batch.header().time);

    let records = batch.records();
    into.reserve(records.size_hint().0);
    for (offset, record) in (base_offset..).zip(records) {
        let record = record?;
        if offset >= from {
            into.push(record.at(offset, time));
        }
    }
    Ok(())
}
