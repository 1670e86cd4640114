//! Sends appends and cursor calls (reads and changes of consumer offsets) from any node to the leader of their partition, and
//! repeats them until it answers.
//!
//! Each append leases a producer id from a pool, and uses it with a new epoch and sequence number 0; the three are its *stamp*. So
//! the partition recognizes repeated attempts, and concurrent appends need no order. If an append is given up, the higher epoch of
//! the next one with the same id fences it. Ids are reused, because a partition remembers each of them for a day. Commits and
//! deletions of cursors lease their stamps from the same pool.
mod cursors;
mod outcome;

use self::outcome::ForwardedAppend;
use crate::{
    batch::{Batch, BatchError, Conditions, EncodedRecords, KeyExpectation, seal},
    cluster::{ClusterMap, HostedPartitions, LeaderSearch},
    error::LogError,
    id::{NodeId, PartitionId},
    partition::{AppendOptions, Expect, NodeContext, Partition},
    peer::PeerError,
    producer::{ProducerId, ProducerStamp, digest_of},
    stop::StopSignal,
    world::{self, Instant, Rng},
};
use corduroy_proto::{
    Ack, NewRecord, Timestamp,
    v1::{self as pb, peer_request, peer_response},
};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Appends to one partition that may be in progress on a node. Further ones wait. Each needs a producer id, and a
/// partition remembers a limited number of those.
const MAX_APPENDS: usize = 256;
/// An attempt without an answer is given up after the timeout divided by this number: the leader may be cut off.
const ATTEMPTS: u32 = 10;
/// A change of a cursor or a topic may only replace the state from the time when it was requested. This node's copy of that state
/// may be behind, so the change may use the leader's state instead, if it learns of it within this time. A later answer could
/// include a newer change, which must not be undone. The value allows for a slow network.
pub(super) const LOOKUP_TIME: Duration = Duration::from_secs(1);

/// Appends to partitions at their leaders, for the application and for changes of the cluster map.
pub(crate) struct Appender {
    host: Arc<NodeContext>,
    hosted: Arc<HostedPartitions>,
    map: Arc<ClusterMap>,
    stopping: Arc<StopSignal>,
    producers: Mutex<BTreeMap<PartitionId, Arc<ProducerPool>>>,
}

/// A partition with the name of its topic. Displayed as `topic/partition`.
#[derive(Clone, Copy)]
pub(crate) struct NamedPartition<'a> {
    pub topic: &'a str,
    pub id: PartitionId,
}

impl fmt::Display for NamedPartition<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.id.partition())
    }
}

/// The time that all attempts of a call may take together.
#[derive(Clone, Copy)]
struct TimeLimit {
    began: Instant,
    timeout: Duration,
}

/// The producer ids for appends to one partition, and its last known leader.
#[derive(Debug)]
struct ProducerPool {
    /// One permit per append that may begin.
    free: Arc<Semaphore>,
    /// The ids that no append uses, each with the stamp of its next append.
    idle: Mutex<Vec<ProducerStamp>>,
    /// The node that accepted the last append. 0: none yet.
    leader: AtomicU64,
}

impl Default for ProducerPool {
    fn default() -> Self {
        let free = Arc::new(Semaphore::new(MAX_APPENDS));
        ProducerPool { free, idle: Mutex::default(), leader: AtomicU64::new(0) }
    }
}

/// The stamp of a write in progress. Dropping it returns the producer id.
struct LeasedStamp {
    pool: Arc<ProducerPool>,
    stamp: ProducerStamp,
    _permit: OwnedSemaphorePermit,
}

impl ProducerPool {
    async fn lease(self: Arc<Self>, rng: &dyn Rng) -> LeasedStamp {
        let permit = self.free.clone().acquire_owned().await.expect("the semaphore is never closed");
        let idle = self.idle.lock().expect("no panic while it is locked").pop();
        let new = || ProducerStamp { producer: ProducerId(rng.next_id()), epoch: 0, sequence: 0, wraps: false };
        LeasedStamp { stamp: idle.unwrap_or_else(new), pool: self, _permit: permit }
    }
}

impl Drop for LeasedStamp {
    fn drop(&mut self) {
        if let Some(epoch) = self.stamp.epoch.checked_add(1) {
            let next = ProducerStamp { epoch, ..self.stamp };
            self.pool.idle.lock().expect("no panic while it is locked").push(next);
        }
    }
}

impl Appender {
    pub(crate) fn new(
        host: Arc<NodeContext>,
        hosted: Arc<HostedPartitions>,
        map: Arc<ClusterMap>,
        stopping: Arc<StopSignal>,
    ) -> Self {
        Appender { host, hosted, map, stopping, producers: Mutex::default() }
    }

    /// Appends records at the leader of a partition, as one batch and only once. Tries again for up to `timeout` while
    /// that may help. `replicas`: the nodes with replicas. Without a producer in the `options`, the append
    /// leases a producer id. Errors: as [`Log::append_if`].
    pub(crate) async fn append(
        &self,
        partition: NamedPartition<'_>,
        replicas: &[NodeId],
        options: &AppendOptions,
        records: &[NewRecord],
        timeout: Duration,
    ) -> Result<Ack, LogError> {
        let limit = TimeLimit { began: Instant::now(), timeout };
        let leased = self.lease(partition, timeout).await?;
        let options = AppendOptions { producer: options.producer.or(Some(leased.stamp)), ..options.clone() };

        let attempt = |node| self.append_at(node, partition, records, &options);
        self.at_leader(partition, replicas, limit, attempt).await
    }

    /// Takes the stamp for a write to a partition. Waits while too many are in progress.
    async fn lease(&self, partition: NamedPartition<'_>, timeout: Duration) -> Result<LeasedStamp, LogError> {
        world::timeout(timeout, self.pool(partition.id).lease(&*self.host.env.rng)).await.map_err(|_| {
            LogError::Unavailable(format!("{partition}: {MAX_APPENDS} earlier writes of this node are not answered"))
        })
    }

    fn pool(&self, id: PartitionId) -> Arc<ProducerPool> {
        self.producers.lock().expect("no panic while it is locked").entry(id).or_default().clone()
    }

    /// Makes attempts at the likely leader of a partition, until one has a final result, or the time is over.
    async fn at_leader<T, F: Future<Output = Result<T, LogError>> + Send>(
        &self,
        partition: NamedPartition<'_>,
        replicas: &[NodeId],
        TimeLimit { began, timeout }: TimeLimit,
        attempt: impl Fn(NodeId) -> F,
    ) -> Result<T, LogError> {
        if let Some(reason) = self.host.wal.halter().reason() {
            return Err(LogError::Stopped(format!("the log has halted: {reason}")));
        }

        let attempt_timeout = timeout / ATTEMPTS;
        let pool = self.pool(partition.id);
        let mut search = LeaderSearch::new(None);

        loop {
            let replicas = self.replicas(partition, replicas);
            let leader = self.likely_leader(partition.id, &pool, &replicas);
            let Some(node) = search.next_node(self.host.node, leader, &replicas) else {
                return Err(LogError::Unavailable(format!("{partition} has no replicas")));
            };

            let error = match world::timeout(attempt_timeout, attempt(node)).await {
                Ok(Ok(answer)) => {
                    pool.leader.store(node, Ordering::Relaxed);
                    return Ok(answer);
                }
                Ok(Err(error)) => error,
                Err(_) => LogError::UnknownOutcome(format!("{partition}: no answer within {attempt_timeout:.1?}")),
            };

            if let LogError::UnknownOutcome(why) = &error {
                search.set_doubt(why.clone());
            }
            let pause = search.failed(match error {
                LogError::NotLeader { leader, .. } => leader,
                // Only a leader returns these errors.
                LogError::Busy { .. } | LogError::Full { .. } => Some(node),
                _ => None,
            });

            let is_late = self.stopping.is_set() || began.elapsed() + attempt_timeout >= timeout;
            if !is_temporary(&error) || (is_late && !pause.is_zero()) {
                return Err(match error {
                    LogError::UnknownOutcome(_) => error,
                    error if search.doubt().is_some() => LogError::UnknownOutcome(error.to_string()),
                    error => error,
                });
            }
            world::sleep(pause).await;
        }
    }

    /// The leader that the local replica knows, or else the replica that accepted the last append, or else the preferred leader.
    fn likely_leader(&self, id: PartitionId, pool: &ProducerPool, replicas: &[NodeId]) -> Option<NodeId> {
        let last = pool.leader.load(Ordering::Relaxed);
        let guess = || replicas.iter().find(|replica| **replica == last).or(replicas.first()).copied();
        self.hosted.partition(id).and_then(|here| here.info().leader).or_else(guess)
    }

    /// Appends the records at a node, which accepts them if it is the leader.
    async fn append_at(
        &self,
        node: NodeId,
        partition: NamedPartition<'_>,
        records: &[NewRecord],
        options: &AppendOptions,
    ) -> Result<Ack, LogError> {
        if self.is_deleted(partition) {
            return Err(LogError::UnknownTopic(partition.topic.into()));
        }

        match self.hosted.partition(partition.id) {
            Some(here) if node == self.host.node => here.append_with(records, options).await,
            _ => self.send_to(node, partition, records, conditions(options, records)).await,
        }
    }

    /// The current replicas of a partition: they may have moved since `known`.
    fn replicas(&self, NamedPartition { topic, id }: NamedPartition<'_>, known: &[NodeId]) -> Vec<NodeId> {
        let map = self.map.get();
        let plan = map.topics.get(topic).filter(|plan| plan.id == id.topic());
        let partition = plan.and_then(|plan| plan.partitions.get(id.partition() as usize));
        partition.map_or_else(|| known.to_vec(), |partition| partition.replicas.clone())
    }

    /// Whether the topic was deleted. There may be a new one with its name.
    fn is_deleted(&self, NamedPartition { topic, id }: NamedPartition<'_>) -> bool {
        id != PartitionId::CLUSTER && self.map.get().topics.get(topic).is_none_or(|plan| plan.id != id.topic())
    }

    /// Sends the records to another node, which appends them if it is the leader.
    async fn send_to(
        &self,
        node: NodeId,
        partition: NamedPartition<'_>,
        records: &[NewRecord],
        conditions: Conditions,
    ) -> Result<Ack, LogError> {
        let batch = seal([EncodedRecords::encode(records, conditions, &self.host.limits)?], Timestamp::default());
        let append = pb::AppendRecords { batch: batch.bytes().clone(), crc: batch.crc() };
        let outcome = match self.request(node, partition, peer_request::Body::Append(append)).await? {
            peer_response::Body::Append(answer) => answer.outcome,
            _ => None,
        };

        let NamedPartition { topic, id } = partition;
        ForwardedAppend { node, topic, partition: id.partition(), count: batch.records(), conditions }.decode(outcome)
    }

    async fn request(
        &self,
        node: NodeId,
        partition: NamedPartition<'_>,
        request: peer_request::Body,
    ) -> Result<peer_response::Body, LogError> {
        let not_open = || LogError::Unavailable(format!("{partition} is not open on node {node}"));
        let link = self.host.peers.bulk(node).ok_or_else(not_open)?;
        if let Some(session) = link.session() {
            // Otherwise the queue of a slow connection would fill with attempts that were given up.
            session.wait_for_room().await;
        }

        link.request(partition.id, request, self.host.timing.append_timeout).await.map_err(|error| match error {
            PeerError::NotConnected(_) | PeerError::OwnDiskStuck(_) | PeerError::Unavailable(..) => {
                LogError::Unavailable(error.to_string())
            }
            _ => LogError::UnknownOutcome(error.to_string()),
        })
    }
}

/// Whether another attempt may succeed.
fn is_temporary(error: &LogError) -> bool {
    matches!(
        error,
        LogError::NotLeader { .. }
            | LogError::Busy { .. }
            | LogError::Full { .. }
            | LogError::Unavailable(_)
            | LogError::UnknownOutcome(_)
            | LogError::Stopped(_)
    )
}

impl Partition {
    /// Appends records for another node, which believes that this one is the leader.
    pub(crate) async fn answer_append(&self, append: pb::AppendRecords) -> pb::RecordsAppended {
        let appended = match decode(append) {
            Ok((records, options)) => self.append_with(&records, &options).await,
            // The batch was damaged on the way. The sender still has the records.
            Err(damage) => Err(LogError::Unavailable(damage.to_string())),
        };
        pb::RecordsAppended { outcome: Some(outcome::encode(appended)) }
    }
}

fn decode(append: pb::AppendRecords) -> Result<(Vec<NewRecord>, AppendOptions), BatchError> {
    let batch = Batch::verify(append.batch, append.crc)?;
    Ok((batch.new_records()?, options(batch.conditions())))
}

/// The options of an append, as they travel in the header of its batch. The leader checks the keys of the records.
fn conditions(options: &AppendOptions, records: &[NewRecord]) -> Conditions {
    let key = || digest_of(records.first().and_then(|record| record.key.as_deref()).unwrap_or_default());
    let (end, key) = match options.expect {
        Some(Expect::End(end)) => (Some(end), None),
        Some(Expect::LastOfKey(last)) => (None, Some(KeyExpectation { key: key(), last })),
        None => (None, None),
    };
    Conditions { end, key, producer: options.producer }
}

fn options(&Conditions { end, key, producer }: &Conditions) -> AppendOptions {
    AppendOptions { producer, expect: end.map(Expect::End).or(key.map(|key| Expect::LastOfKey(key.last))) }
}

#[cfg(test)]
mod tests;
