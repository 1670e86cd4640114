//! Subscriptions: each chooses a replica to read from (its *source*), and moves to another when that one fails or lags.
//!
//! A replica on another node is read through a *feed*, a stream of batches with credit-based flow control (`crate::feed`).
use crate::{
    batch::{Batch, BatchError},
    cluster::NamedPartition,
    error::LogError,
    feed::{
        WINDOW_BYTES,
        connection::{Feed, FeedMessage},
        cost,
    },
    id::{NodeId, Offset, PartitionId},
    log::{Log, PartitionLocation},
    partition::{PlacedBatch, bounds_request},
    peer::{PeerError, ReplicaRequestError},
    rounds::begin_round,
    world,
};
use corduroy_proto::{
    Backoff, Consistency, Record, Timestamp,
    v1::{FeedBatch, bounds_response, peer_response},
};
use futures::stream::{self, BoxStream, Stream, StreamExt};
use openraft_rt::Select2;
use std::{fmt, ops::Range, pin::pin, time::Duration};

/// Approximate bytes returned at once when a local replica is read.
const LOCAL_BYTES: u64 = 256 << 10;
/// Pauses between attempts to find a replica. See [`Subscription::with_retry_pauses`].
const PAUSES: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(320));
/// How often a pause checks whether a node with a replica has reconnected.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Pauses without data after which the other replicas are asked whether they are ahead.
const LAG_CHECKS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));
/// How long a replica that is found to lag has to catch up.
const LAG_GRACE: Duration = Duration::from_millis(200);
/// Time limit for asking a replica for its applied offset.
const OFFSET_TIMEOUT: Duration = Duration::from_millis(500);

/// The records of one partition from an offset on, as they become readable. Works on any node of the cluster, with or
/// without a replica. Created by [`Log::subscribe`].
///
/// It reads from the local replica if there is one, otherwise from another node. If that node dies, stops or lags, it
/// continues with the next one. Every record comes once and in order, without gaps. At most 4 MiB are sent ahead of the
/// reader; the rest stays in the log.
pub struct Subscription {
    log: Log,
    topic: String,
    partition: u32,
    /// Distinguishes the topic from a later one with the same name.
    id: PartitionId,
    next: Offset,
    source: Option<Source>,
    /// Counter that selects the replica to try next.
    attempt: usize,
    pauses: Backoff,
    lag_checks: Backoff,
    reads_ahead: bool,
}

enum Source {
    Local(BoxStream<'static, Result<Vec<PlacedBatch>, LogError>>),
    Remote(PartitionId, Feed),
}

/// Why a source is given up.
enum SourceError {
    /// The source ended or could not be opened.
    Lost(String),
    /// The replica on this other node is ahead of the source.
    Lagging(NodeId),
    /// The partition begins at this later offset.
    Trimmed(Offset),
}

/// Why the batches of a feed are refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidBatches {
    #[error(transparent)]
    Damaged(#[from] BatchError),
    /// A batch leaves a gap, repeats records, or ends beyond the highest possible offset.
    #[error("received {batch} at offset {base}, expected offset {expected}")]
    Misplaced { batch: String, base: Offset, expected: Offset },
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("topic", &self.topic)
            .field("partition", &self.partition)
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}

impl Subscription {
    pub(crate) fn new(log: Log, topic: String, partition: u32, id: PartitionId, next: Offset) -> Self {
        // Start at different replicas on different nodes, to spread the load.
        let attempt = log.node() as usize;
        Subscription {
            log,
            topic,
            partition,
            id,
            next,
            source: None,
            attempt,
            pauses: PAUSES,
            lag_checks: LAG_CHECKS,
            reads_ahead: true,
        }
    }

    /// Sets the pause before the next replica is tried when none is available: the first pause, which doubles, and the
    /// longest one. The default is 5 ms and 320 ms. A pause ends early when a node with a replica reconnects.
    pub fn with_retry_pauses(self, first: Duration, longest: Duration) -> Self {
        Subscription { pauses: Backoff::new(first, longest), ..self }
    }

    /// Lets another node send records only when [`Subscription::next`] asks for them. So the subscription holds none between its
    /// calls, but needs a round trip for each.
    pub fn without_read_ahead(self) -> Self {
        Subscription { reads_ahead: false, ..self }
    }

    /// The offset of the next record. Subscribe here to resume after dropping this.
    pub fn next_offset(&self) -> Offset {
        self.next
    }

    /// Continues at a later offset, such as the start that [`LogError::Trimmed`] names. An earlier one has no effect.
    pub fn skip_to(&mut self, offset: Offset) {
        if offset > self.next {
            self.next = offset;
            self.source = None;
        }
    }

    /// The remote node that it currently reads from. `None`: it reads the local replica, or has no source.
    pub fn source_node(&self) -> Option<NodeId> {
        match &self.source {
            Some(Source::Remote(_, feed)) => Some(feed.node()),
            _ => None,
        }
    }

    /// Waits for the next records and returns at least one. Cancelling loses nothing. But the check for a lagging source runs only
    /// during this call, and begins after a second. If every call is cancelled sooner, the subscription does not notice that its
    /// source is cut off from the other replicas.
    ///
    /// # Errors
    /// [`LogError::UnknownTopic`] when the topic was deleted, also if there is a new one with its name;
    /// [`LogError::Stopped`] when this node is stopping; [`LogError::Unavailable`] if this build cannot decode a batch.
    /// [`LogError::Trimmed`] if the next record is no longer kept: see [`Subscription::skip_to`]. While no replica can be
    /// reached, it waits.
    pub async fn next(&mut self) -> Result<Vec<Record>, LogError> {
        let from = self.next;
        let batches = self.next_batches().await?;

        let records: Result<Vec<_>, _> = batches.iter().map(|placed| placed.records(from)).collect();
        records.map(|records| records.into_iter().flatten().collect()).map_err(|error| {
            // The next call reads these batches again.
            self.next = from;
            self.source = None;
            LogError::Unavailable(format!("{} is not readable from offset {from} on: {error}", self.name()))
        })
    }

    /// Like [`Subscription::next`], but returns whole batches, without decoding their records. The first batch may
    /// start before the requested offset: see [`PlacedBatch::records`].
    ///
    /// # Errors
    /// As [`Subscription::next`].
    pub async fn next_batches(&mut self) -> Result<Vec<PlacedBatch>, LogError> {
        loop {
            if self.source.is_none() {
                match self.open().await? {
                    Ok(source) => self.source = Some(source),
                    Err(trouble) => {
                        self.give_up(trouble).await?;
                        continue;
                    }
                }
            }

            let result = self.read_source().await;
            match result {
                Ok(batches) if batches.is_empty() => {}
                Ok(batches) => {
                    self.pauses.reset();
                    self.lag_checks.reset();
                    self.next = batches.last().map_or(self.next, PlacedBatch::end);
                    return Ok(batches);
                }
                Err(trouble) => self.give_up(trouble).await?,
            }
        }
    }

    /// Converts this into a [`Stream`], which ends after the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Vec<Record>, LogError>> + Send {
        stream::unfold(Some(self), |subscription| async {
            let mut subscription = subscription?;
            match subscription.next().await {
                Ok(records) => Some((Ok(records), Some(subscription))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }

    /// Waits for batches from the source, which must be open.
    async fn read_source(&mut self) -> Result<Vec<PlacedBatch>, SourceError> {
        match self.source.as_mut().expect("the caller has opened a source") {
            Source::Local(batches) => match batches.next().await {
                Some(Ok(batches)) => Ok(batches),
                Some(Err(LogError::Trimmed { start, .. })) => Err(SourceError::Trimmed(start)),
                Some(Err(error)) => Err(SourceError::Lost(error.to_string())),
                None => Err(SourceError::Lost("the partition was closed on this node".into())),
            },
            Source::Remote(..) => self.next_remote().await,
        }
    }

    /// Opens a source. The inner error is the reason why none is available now.
    async fn open(&mut self) -> Result<Result<Source, SourceError>, LogError> {
        if self.log.is_stopping() {
            return Err(LogError::Stopped(format!("node {} is stopping", self.log.node())));
        }
        let PartitionLocation { id, replicas } = self.log.find(&self.topic, self.partition)?;
        if id != self.id {
            return Err(LogError::UnknownTopic(self.topic.clone()));
        }

        if replicas.contains(&self.log.node()) {
            let here = self.log.partition(&self.topic, self.partition);
            return Ok(here
                .map(|here| Source::Local(here.subscribe_batches(self.next, LOCAL_BYTES)))
                .map_err(|error| SourceError::Lost(error.to_string())));
        }

        // Prefer a replica whose node answers pings: a connection to a silent node would take seconds to fail.
        let replica = |attempt: usize| replicas[attempt % replicas.len()];
        let mut next_attempts = (0..replicas.len()).map(|later| self.attempt.wrapping_add(later));
        let answering = next_attempts.find(|attempt| self.log.peers().router().answers(replica(*attempt)));
        self.attempt = answering.unwrap_or(self.attempt);

        let node = replica(self.attempt);
        // Any credit is good for one message.
        let window = if self.reads_ahead { WINDOW_BYTES } else { 1 };
        let feed = self.log.feeds().open(node, id, self.next, window).await;
        Ok(feed.map(|feed| Source::Remote(id, feed)).map_err(|error| SourceError::Lost(error.to_string())))
    }

    /// Drops the source. Pauses before the next attempt, unless another replica is known to be ahead. Fails if
    /// another replica would not help.
    async fn give_up(&mut self, trouble: SourceError) -> Result<(), LogError> {
        let from = self.source_node();
        self.source = None;

        match trouble {
            SourceError::Lost(why) => {
                tracing::debug!(partition = %self.name(), node = from, why, "the source of a subscription is gone, trying the next replica");
                self.attempt = self.attempt.wrapping_add(1);
                let pause = world::sleep(self.pauses.next_pause());
                let reconnection = wait_for_reconnection(&self.log, &self.topic, self.partition);
                let ended = world::select2(pin!(pause), pin!(reconnection)).await;
                if matches!(ended, Select2::Second(())) {
                    self.pauses.reset();
                }
            }
            SourceError::Lagging(ahead) => {
                tracing::info!(partition = %self.name(), node = from, ahead, "a subscription moves from a lagging replica to one that is ahead");
                self.attempt = self.replica_index(ahead);
            }
            SourceError::Trimmed(start) => return Err(LogError::Trimmed { partition: self.name(), start }),
        }
        Ok(())
    }

    fn replica_index(&self, node: NodeId) -> usize {
        let replicas = self.log.replica_nodes(&self.topic, self.partition);
        replicas.iter().position(|replica| *replica == node).unwrap_or(0)
    }

    /// Waits for batches from the remote source, or until another replica is found to be ahead.
    async fn next_remote(&mut self) -> Result<Vec<PlacedBatch>, SourceError> {
        let Some(Source::Remote(id, feed)) = &mut self.source else { return Ok(Vec::new()) };
        let id = *id;
        let node = feed.node();
        let next = self.next;

        let other_is_ahead =
            find_replica_ahead(&self.log, NamedPartition { topic: &self.topic, id }, node, next, &mut self.lag_checks);
        let heard = world::select2(pin!(feed.next()), pin!(other_is_ahead)).await;

        match heard {
            Select2::First(Some(FeedMessage::Batches(batches))) => {
                let batches = accept(batches, next).map_err(|error| SourceError::Lost(error.to_string()))?;
                match self.reads_ahead {
                    true => feed.grant(cost(&batches)),
                    false => feed.grant_later(cost(&batches)),
                }
                Ok(batches)
            }
            Select2::First(Some(FeedMessage::End(why))) => Err(SourceError::Lost(why)),
            Select2::First(Some(FeedMessage::Trimmed(start))) => Err(SourceError::Trimmed(start)),
            Select2::First(None) => Err(SourceError::Lost(format!("the connection to node {node} is lost"))),
            Select2::Second(ahead) => Err(SourceError::Lagging(ahead)),
        }
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

/// Asks the replicas other than `source` in turn, until one has the record at offset `next`. Returns the node of that replica.
async fn find_replica_ahead(
    log: &Log,
    partition: NamedPartition<'_>,
    source: NodeId,
    next: Offset,
    pauses: &mut Backoff,
) -> NodeId {
    for asked in 0.. {
        world::sleep(pauses.pause()).await;
        pauses.next_pause();

        let replicas = log.replica_nodes(partition.topic, partition.id.partition());
        let others: Vec<NodeId> = replicas.into_iter().filter(|replica| *replica != source).collect();
        let Some(other) = others.get(asked % others.len().max(1)) else { continue };
        if log.remote_end(*other, partition.id).await.is_some_and(|end| end > next) {
            world::sleep(LAG_GRACE).await;
            return *other;
        }
    }
    unreachable!("the range has no end")
}

/// Waits until a node with a replica that is disconnected now has reconnected.
async fn wait_for_reconnection(log: &Log, topic: &str, partition: u32) {
    let replicas = log.replica_nodes(topic, partition);
    let is_disconnected = |node: &NodeId| log.peers().link(*node).is_some_and(|link| link.session().is_none());
    let disconnected: Vec<NodeId> = replicas.into_iter().filter(is_disconnected).collect();
    while disconnected.iter().all(is_disconnected) {
        world::sleep(POLL_INTERVAL).await;
    }
}

/// Verifies batches, and that the first one contains offset `next` and the others follow without gaps.
pub(crate) fn accept(batches: Vec<FeedBatch>, next: Offset) -> Result<Vec<PlacedBatch>, InvalidBatches> {
    let mut accepted: Vec<PlacedBatch> = Vec::with_capacity(batches.len());
    for FeedBatch { base, payload, crc } in batches {
        let batch = Batch::verify(payload, crc)?;
        let placed = PlacedBatch { base, batch };

        let follows = match accepted.last() {
            Some(before) => base == before.end(),
            None => (base..base.saturating_add(placed.batch.records().into())).contains(&next),
        };
        if !follows || base.checked_add(placed.batch.records().into()).is_none() {
            return Err(InvalidBatches::Misplaced { batch: placed.batch.to_string(), base, expected: next });
        }
        accepted.push(placed);
    }
    Ok(accepted)
}

impl Log {
    /// The applied offset of a replica on another node. `None` if it does not respond in time.
    async fn remote_end(&self, node: NodeId, partition: PartitionId) -> Option<Offset> {
        let request = bounds_request(Consistency::Stale, None);
        match self.peers().link(node)?.request(partition, request, OFFSET_TIMEOUT).await {
            Ok(peer_response::Body::Bounds(answer)) => match answer.outcome {
                Some(bounds_response::Outcome::Bounds(bounds)) => Some(bounds.end),
                _ => None,
            },
            _ => None,
        }
    }

    /// As [`Partition::offsets_since`](crate::Partition::offsets_since), from this node's replica, or else from the first
    /// one that responds.
    pub(crate) async fn offsets_since(
        &self,
        topic: &str,
        partition: u32,
        since: Option<Timestamp>,
        consistency: Consistency,
    ) -> Result<Range<Offset>, LogError> {
        let PartitionLocation { id, mut replicas } = self.find(topic, partition)?;
        if replicas.contains(&self.node()) {
            let (start, end) = self.partition(topic, partition)?.offsets_since(since, consistency).await?;
            return Ok(start..end);
        }

        let _round = begin_round(id).await;
        replicas.sort_by_key(|node| !self.peers().router().answers(*node));
        let mut reason = "it has no replica".to_owned();
        for node in replicas {
            match self.offsets_on(node, id, since, consistency).await {
                Ok(offsets) => return Ok(offsets),
                Err(error) => reason = error.to_string(),
            }
        }
        Err(LogError::Unavailable(format!("{topic}/{partition}: {reason}")))
    }

    /// Asks another node for the offsets of its replica.
    async fn offsets_on(
        &self,
        node: NodeId,
        id: PartitionId,
        since: Option<Timestamp>,
        consistency: Consistency,
    ) -> Result<Range<Offset>, ReplicaRequestError> {
        let link = self.peers().link(node).ok_or(ReplicaRequestError::NoLink(node))?;
        let answer = link.request(id, bounds_request(consistency, since), self.timing().read_timeout).await?;

        let outcome = match answer {
            peer_response::Body::Bounds(answer) => answer.outcome,
            _ => None,
        };
        match outcome {
            Some(bounds_response::Outcome::Bounds(bounds)) => Ok(bounds.start..bounds.end),
            Some(bounds_response::Outcome::Failed(why)) => Err(ReplicaRequestError::Refused(why)),
            None => Err(PeerError::Unexpected(node).into()),
        }
    }
}
