//! Appends: checks, joining into batches, the pipeline to Raft, and the answers.
//!
//! A *stamp* is the producer id, epoch and sequence number of an append, by which a retry is recognized. A *low* disk has so little free
//! space that it refuses the appends of clients; its *headroom* is the space that it still grants to writes that lead to deletions.
//!
//! ```text
//!   submit ─▶ queue ─┐                                         ┌─▶ outcomes, in order ─▶ answers
//!                    ├─▶ proposer: joins queued jobs ──────────┤        settle
//!   cursors ─▶ queue ┘        sequencer: producers in flight   └─▶ Raft
//! ```
//!
//! One task per partition proposes batches, so appends keep the order of their queue. Each batch takes everything that is queued: batches
//! grow under load, and a single append is proposed at once when the partition is idle. Up to [`MAX_IN_FLIGHT`] batches are in flight. A
//! second task receives their outcomes in order and answers the callers.
//!
//! There are three outcomes: acknowledged; refused and certainly not appended; unknown. A batch is proposed only for the term in which it
//! was accepted, so if openraft refuses it before appending it, it is certain that it was not appended.
mod propose;
mod sequencer;
mod settle;

pub(super) use propose::start;
pub(super) use settle::await_outcome;

use super::{Core, Partition, cursors::CursorJob};
use crate::{
    batch::{Batch, Conditions, EncodedRecords, KeyExpectation},
    error::{FreeSpace, LogError, Scope},
    id::{Offset, PartitionId},
    limits::Limits,
    producer::{KeyDigest, ProducerId, ProducerStamp, digest_of},
    telemetry::AppendMetrics,
    vitals::{Budget, Permit},
    wal::{DiskSpace, Space},
    world,
};
use bytes::Bytes;
use corduroy_proto::{Ack, NewRecord, check_keys};
use futures::TryFutureExt as _;
use metrics::Counter;
use std::{any::Any, sync::Arc, time::Duration};
use tokio::sync::{mpsc, oneshot};

/// Batches in flight per partition, at most.
const MAX_IN_FLIGHT: usize = 64;
/// When to retry after [`LogError::Busy`].
const BUSY_RETRY: Duration = Duration::from_millis(20);
/// When to retry after [`LogError::Full`]: by then another replica may lead.
const FULL_RETRY: Duration = Duration::from_millis(250);

/// Options of an append.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppendOptions {
    /// Deduplicates repeated appends.
    pub producer: Option<ProducerStamp>,
    /// A condition. If it does not hold, nothing is appended.
    pub expect: Option<Expect>,
}

/// A condition that is checked at the append's position in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expect {
    /// The partition ends at this offset, so the first record gets this offset.
    End(Offset),
    /// The last record with the key of these records has this offset; `None`: there is none. All records must have the same key, and the
    /// topic a key index. Once retention has deleted the records of a key, the key has no last record again. So `None` keeps a key unique
    /// only within the retention.
    LastOfKey(Option<Offset>),
}

/// Accepts appends and cursor changes for the proposer, and limits the bytes in flight.
pub(crate) struct AppendQueue {
    queue: mpsc::UnboundedSender<AppendJob>,
    cursors: mpsc::UnboundedSender<CursorJob>,
    /// The limits of this partition and of the node.
    budgets: [ScopedBudget; 2],
}

/// A limit on the bytes in flight, and what it applies to.
struct ScopedBudget {
    scope: Scope,
    budget: Arc<Budget>,
}

impl ScopedBudget {
    fn take(&self, partition: &impl Fn() -> String, bytes: usize) -> Result<Permit, LogError> {
        self.budget.take(bytes as u64).map_err(|in_flight| LogError::Busy {
            partition: partition(),
            scope: self.scope,
            in_flight,
            limit: self.budget.limit(),
            retry_after: BUSY_RETRY,
        })
    }
}

/// The proposer's ends of the queues.
pub(crate) struct QueueReceivers {
    appends: mpsc::UnboundedReceiver<AppendJob>,
    cursors: mpsc::UnboundedReceiver<CursorJob>,
}

/// An accepted append that waits to be proposed or answered.
pub(crate) struct AppendJob {
    /// Moved out when the append becomes part of a batch.
    records: EncodedRecords,
    count: u32,
    /// Bytes of the keys, values and headers.
    bytes: u32,
    conditions: Conditions,
    reply: oneshot::Sender<Result<Ack, LogError>>,
    /// Share of the limits on bytes in flight, released when the append is answered.
    _admitted: [Permit; 2],
    /// See [`Partition::submit_keeping`].
    _kept: Option<Arc<dyn Any + Send + Sync>>,
    /// When the append was queued, counted from [`Core::opened`].
    queued_at: Duration,
}

impl AppendQueue {
    pub(crate) fn new(limit: u64, node: Arc<Budget>) -> (Self, QueueReceivers) {
        let (queue, appends) = mpsc::unbounded_channel();
        let (cursors, cursor_jobs) = mpsc::unbounded_channel();
        let budgets = [
            ScopedBudget { scope: Scope::Partition, budget: Budget::new(limit) },
            ScopedBudget { scope: Scope::Node, budget: node },
        ];
        (AppendQueue { queue, cursors, budgets }, QueueReceivers { appends, cursors: cursor_jobs })
    }

    /// Reserves `bytes` of the limits on bytes in flight, or fails with [`LogError::Busy`].
    pub(super) fn admit(&self, partition: impl Fn() -> String, bytes: usize) -> Result<[Permit; 2], LogError> {
        let [own, node] = &self.budgets;
        Ok([own.take(&partition, bytes)?, node.take(&partition, bytes)?])
    }

    /// Counts `bytes` as in flight even beyond the limits, for callers that have a limit of their own.
    pub(super) fn charge(&self, bytes: usize) -> [Permit; 2] {
        self.budgets.each_ref().map(|scoped| scoped.budget.charge(bytes as u64))
    }

    /// Queues a cursor change. `false`: the partition has stopped.
    pub(super) fn send_cursor(&self, job: CursorJob) -> bool {
        self.cursors.send(job).is_ok()
    }
}

impl Partition {
    /// Appends records with consecutive offsets. Only the leader accepts them; [`Log::append`](crate::Log::append) works
    /// on every node. [`LogError`] explains each error.
    pub async fn append(&self, records: Vec<NewRecord>) -> Result<Ack, LogError> {
        self.submit(&records)?.await
    }

    /// Appends records only if the first one gets the offset `expected`, that is, if the partition ends there. If several callers expect
    /// the same end, one of them succeeds. Repeating the call after an unknown outcome appends the records at most once.
    ///
    /// # Errors
    /// [`LogError::OffsetMismatch`] with the actual end; otherwise as [`Partition::append`].
    pub async fn append_if(&self, expected: Offset, records: Vec<NewRecord>) -> Result<Ack, LogError> {
        self.append_with(&records, &AppendOptions { expect: Some(Expect::End(expected)), ..Default::default() }).await
    }

    /// Appends records with this key only if the last record with this key has the offset `expected` (`None`: there is none). If several
    /// callers have read the same last record, one of them succeeds. Repeating the call after an unknown outcome appends the records at
    /// most once.
    ///
    /// # Errors
    /// [`LogError::KeyMismatch`] with the offset of the actual last record; [`LogError::Invalid`] if the topic has no key index or a record
    /// has another key; otherwise as [`Partition::append`].
    pub async fn append_if_key(
        &self,
        key: impl Into<Bytes>,
        expected: Option<Offset>,
        mut records: Vec<NewRecord>,
    ) -> Result<Ack, LogError> {
        let key = key.into();
        for record in &mut records {
            record.key.get_or_insert_with(|| key.clone());
        }

        if let Some(other) = records.iter().position(|record| record.key.as_ref() != Some(&key)) {
            return Err(LogError::Invalid(format!("record {other} has another key than the append")));
        }

        let options = AppendOptions { expect: Some(Expect::LastOfKey(expected)), ..Default::default() };
        self.append_with(&records, &options).await
    }

    /// Appends records with consecutive offsets, with options.
    ///
    /// An append whose stamp the partition has already seen gets the answer of the first attempt; its other options are ignored. The
    /// partition remembers stamps for 24 h after the producer's last append.
    ///
    /// # Errors
    /// See [`LogError`].
    pub async fn append_with(&self, records: &[NewRecord], options: &AppendOptions) -> Result<Ack, LogError> {
        self.submit_with(records, options)?.await
    }

    /// Accepts an append and returns the future of its answer. Records are appended in the order of these calls. If the call itself fails,
    /// nothing was appended, and the records can be submitted again.
    pub fn submit(
        &self,
        records: &[NewRecord],
    ) -> Result<impl Future<Output = Result<Ack, LogError>> + Send + use<>, LogError> {
        self.submit_with(records, &AppendOptions::default())
    }

    /// Whether this replica has applied an append of the producer, and still remembers that. If not, a producer whose sequence
    /// [wraps](ProducerStamp::wraps) may begin anywhere.
    pub fn knows_producer(&self, producer: &ProducerId) -> bool {
        self.core.applied.next_sequence(producer, self.log_time()).is_some()
    }

    /// As [`Partition::submit`], with options.
    pub fn submit_with(
        &self,
        records: &[NewRecord],
        options: &AppendOptions,
    ) -> Result<impl Future<Output = Result<Ack, LogError>> + Send + use<>, LogError> {
        self.submit_keeping(records, options, None)
    }

    /// As [`Partition::submit_with`]. Keeps a value for as long as the append counts as in flight, even if its future is dropped or not
    /// polled. A caller with a limit of its own passes its permit.
    #[doc(hidden)]
    pub fn submit_keeping(
        &self,
        records: &[NewRecord],
        options: &AppendOptions,
        kept: Option<Arc<dyn Any + Send + Sync>>,
    ) -> Result<impl Future<Output = Result<Ack, LogError>> + Send + use<>, LogError> {
        let failures = self.core.append_metrics().map_or_else(Counter::noop, |metrics| metrics.failures.clone());
        let answer = self.core.check_accepts_appends().and_then(|()| self.enqueue(records, options, kept));
        Ok(answer.inspect_err(|_| failures.increment(1))?.inspect_err(move |_| failures.increment(1)))
    }

    /// As [`Partition::append_if`], for the records with which consumers coordinate. They are accepted even if the disk is low on space,
    /// so that consumers can drain a topic before its retention is shortened.
    #[doc(hidden)]
    pub async fn append_bookkeeping(&self, expected: Offset, records: &[NewRecord]) -> Result<Ack, LogError> {
        self.core.check_accepts_bookkeeping()?;
        let options = AppendOptions { expect: Some(Expect::End(expected)), ..Default::default() };
        self.enqueue(records, &options, None)?.await
    }

    fn enqueue(
        &self,
        records: &[NewRecord],
        options: &AppendOptions,
        kept: Option<Arc<dyn Any + Send + Sync>>,
    ) -> Result<impl Future<Output = Result<Ack, LogError>> + Send + use<>, LogError> {
        let core = &self.core;
        let conditions = core.conditions(records, options)?;
        let bytes = u32::try_from(records.iter().map(NewRecord::size).sum::<u64>()).unwrap_or(u32::MAX);
        let records = EncodedRecords::encode(records, conditions, &core.host.limits)?;

        // The size of the job itself counts, too, so that the budget also limits the length of the queue.
        let admitted = core.appends.admit(|| core.name(), records.size() + size_of::<AppendJob>())?;

        let (reply, answer) = oneshot::channel();
        let count = records.records();
        let job = AppendJob {
            records,
            count,
            bytes,
            conditions,
            reply,
            _admitted: admitted,
            _kept: kept,
            queued_at: core.opened.elapsed(),
        };
        core.appends.queue.send(job).map_err(|_| LogError::Stopped(format!("{} has stopped", core.name())))?;

        Ok(core.await_answer(answer))
    }
}

/// Refuses keys of other partitions in a topic with a key index. Reads and conditions by key look only in the partition of the key.
pub(crate) fn check_key_placement(
    topic: &str,
    records: &[NewRecord],
    partition: u32,
    partitions: u32,
) -> Result<(), LogError> {
    check_keys(records, partition, partitions).map_err(|misplaced| {
        LogError::Invalid(format!(
            "topic {topic:?} has a key index, and {misplaced}. Let the key choose the partition; give librdkafka \
             partitioner=murmur2_random"
        ))
    })
}

impl Core {
    /// `None` for internal topics, whose appends are not counted.
    fn append_metrics(&self) -> Option<&AppendMetrics> {
        (!self.topic.starts_with('_')).then_some(&self.host.vitals.telemetry.appends)
    }

    /// Waits for the answer to a queued job, up to the append timeout.
    pub(super) fn await_answer<T: Send + 'static>(
        &self,
        answer: oneshot::Receiver<Result<T, LogError>>,
    ) -> impl Future<Output = Result<T, LogError>> + Send + use<T> {
        let name = self.name();
        let timeout = self.host.timing.append_timeout;
        async move {
            match world::timeout(timeout, answer).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) => Err(LogError::UnknownOutcome(format!("{name} stopped before it answered"))),
                Err(_) => Err(LogError::UnknownOutcome(format!("{name} did not answer within {timeout:?}"))),
            }
        }
    }

    /// Marks the time of a batch as unconfirmed, unless a majority of the clocks shows that log time is not behind the real time.
    /// Retention does not count the age of records from an unconfirmed time. Call it before proposing.
    pub(super) fn mark_unconfirmed_time(&self, batch: Batch) -> Batch {
        let is_confirmed = self.host.vitals.time().confirms(batch.time().max(self.applied.time()));
        batch.with_time_confirmed(is_confirmed)
    }

    /// Converts the options to the conditions in the header of the batch.
    fn conditions(&self, records: &[NewRecord], options: &AppendOptions) -> Result<Conditions, LogError> {
        if let Some(ProducerStamp { sequence, .. }) =
            options.producer.filter(|stamp| stamp.wrapped(stamp.sequence) != stamp.sequence)
        {
            return Err(LogError::Invalid(format!(
                "invalid sequence number {sequence}: those that wrap are below 2^31"
            )));
        }

        let mut conditions = Conditions { producer: options.producer, ..Conditions::default() };
        match options.expect {
            None => {}
            Some(Expect::End(end)) => conditions.end = Some(end),
            Some(Expect::LastOfKey(last)) => {
                conditions.key = Some(KeyExpectation { key: self.only_key(records)?, last });
            }
        }

        if self.applied.options().key_index {
            check_key_placement(&self.topic, records, self.id.partition(), self.applied.options().partitions)?;
            self.check_key_limit(records, &self.host.limits)?;
        }
        Ok(conditions)
    }

    /// The key of the records, which must be the same for all of them.
    fn only_key(&self, records: &[NewRecord]) -> Result<KeyDigest, LogError> {
        if !self.applied.options().key_index {
            let topic = &self.topic;
            return Err(LogError::Invalid(format!(
                "topic {topic:?} has no key index. To append by key, create the topic with a key index"
            )));
        }

        let key = records.first().and_then(|record| record.key.as_ref());
        let key = key.ok_or_else(|| LogError::Invalid("record 0 has no key, but the append expects one".into()))?;
        match records.iter().position(|record| record.key.as_ref() != Some(key)) {
            Some(other) => Err(LogError::Invalid(format!("record {other} has another key than record 0"))),
            None => Ok(digest_of(key)),
        }
    }

    /// Refuses records with new keys if the key index is full.
    fn check_key_limit(&self, records: &[NewRecord], limits: &Limits) -> Result<(), LogError> {
        if (self.applied.keys() as u64) < limits.keys {
            return Ok(());
        }

        let mut keys = records.iter().filter_map(|record| record.key.as_ref());
        if keys.all(|key| self.applied.last_of_key(&digest_of(key)).is_some()) {
            return Ok(());
        }

        Err(LogError::TooMany { what: "keys", partition: self.name(), limit: limits.keys })
    }

    /// Refuses an append if the disks have no room for it (R66), or if no majority takes entries (R68). Followers do not check this,
    /// because they refuse with the name of the leader anyway. Changes of the cluster map are small, and one may free the disk, so they
    /// are accepted as long as the WAL can write at all.
    pub(super) fn check_accepts_appends(&self) -> Result<(), LogError> {
        let vitals = &self.host.vitals;
        let is_map = self.id == PartitionId::CLUSTER;
        let lacks_space = if is_map { vitals.waits_for_space() } else { vitals.space() != Space::Plenty };
        let here = lacks_space.then_some(self.host.node);
        let Some(node) = here.or_else(|| vitals.low_majority(&self.voters).filter(|_| !is_map)) else {
            return self.stall_reason().map_or(Ok(()), |why| Err(LogError::Unavailable(why)));
        };

        if self.raft.as_leader().is_err() {
            return Ok(());
        }

        let room =
            here.map(|_| vitals.disk_space()).map(|DiskSpace { free, resume, .. }| FreeSpace { free, needed: resume });
        Err(LogError::Full { node, partition: self.name(), room, retry_after: FULL_RETRY })
    }

    /// As [`Core::check_accepts_appends`], for the writes that consumers need to make progress. These may use the headroom of a low disk.
    pub(super) fn check_accepts_bookkeeping(&self) -> Result<(), LogError> {
        match self.check_accepts_appends() {
            Err(LogError::Full { .. }) if self.host.vitals.has_headroom() => Ok(()),
            checked => checked,
        }
    }
}

#[cfg(test)]
mod tests;
