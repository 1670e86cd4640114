//! The tasks of a member of a consumer group: heartbeats, a reader for each partition, and commits.
//!
//! The response to a heartbeat lists the assigned partitions, each with a *fence* (a fencing token). The member writes the fence to the
//! group's cursor (its stored offset) in that partition, so that commits of earlier owners are refused. A partition that is no longer
//! listed is *revoked*. The member *releases* it by leaving it out of its heartbeats; then another member can get it.
//!
//! **Invariant**: a revoked partition is released only when the caller has finished its records, and their commit has ended.
use super::{GroupBuilder, TopicPartition};
use crate::{
    Error, Records, StartAt,
    client::ATTEMPT_TIMEOUT,
    consumer::{RETRY_PAUSE, forward_records, is_final},
    cursors::{Fence, Position},
    retry::CallKind,
};
use corduroy_proto::groups::{Assignment, HeartbeatRequest, groups_client::GroupsClient};
use futures::future::join_all;
use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Mutex, Notify, mpsc, watch},
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, timeout},
};

/// Bytes that nodes may send ahead of the caller, for each partition.
const CREDIT: u64 = 1 << 20;

/// What a reader has read, with its id.
pub(super) type Delivery = (u64, Result<Records, Error>);

#[derive(Debug)]
pub(super) struct Membership {
    options: GroupBuilder,
    /// The number of partitions of each topic when this member joined. Empty with [`StartAt::Start`], which needs none.
    first_counts: BTreeMap<String, u32>,
    id: String,
    state: watch::Sender<State>,
    deliveries: mpsc::Sender<Delivery>,
    /// Notified when partitions were released, so that the next heartbeat reports them at once.
    released: Notify,
    /// Held during a commit. Concurrent commits could overwrite a later offset with an earlier one.
    commit_lock: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    epoch: u64,
    /// The partitions of this member, by the ids of their readers. Ids are never reused.
    held: BTreeMap<u64, HeldPartition>,
    last_reader: u64,
    fenced: Vec<Assignment>,
    /// The records that the caller is processing.
    in_progress: Option<Batch>,
    /// The earliest time at which the session can expire. Until then, a partition moves only after this member has released it.
    session_end: Option<Instant>,
    /// The error of the last heartbeat, until the caller has got it.
    failure: Option<Error>,
}

#[derive(Debug)]
struct HeldPartition {
    assignment: Assignment,
    /// The position after the processed records. `None`: there is nothing new to commit.
    uncommitted: Option<Position>,
    /// Dropping it ends the reader. `None`: the partition is revoked.
    reader: Option<JoinSet<()>>,
}

#[derive(Clone, Copy, Debug)]
struct Batch {
    reader: u64,
    end: Position,
    since: Instant,
}

/// A processed position that is not committed yet.
struct PendingCommit {
    reader: u64,
    position: Position,
    assignment: Assignment,
}

impl State {
    fn pending_commits(&self) -> Vec<PendingCommit> {
        let pending = self.held.iter().filter_map(|(reader, held)| {
            Some(PendingCommit { reader: *reader, position: held.uncommitted?, assignment: held.assignment.clone() })
        });
        pending.collect()
    }

    /// Returns the readers of revoked partitions whose records the caller has finished.
    fn releasable(&self) -> impl Iterator<Item = u64> {
        let revoked = self.held.iter().filter(|(_, held)| held.reader.is_none()).map(|(reader, _)| *reader);
        revoked.filter(|reader| self.in_progress.is_none_or(|batch| batch.reader != *reader))
    }

    fn release(&mut self, reader: u64) {
        let in_progress = self.in_progress.map(|batch| batch.reader);
        assert_ne!(in_progress, Some(reader), "a partition is released while the caller processes its records");
        self.held.remove(&reader);
    }

    fn mark_processed(&mut self) {
        if let Some(batch) = self.in_progress
            && let Some(held) = self.held.get_mut(&batch.reader)
        {
            held.uncommitted = Some(batch.end);
        }
    }

    fn mark_fenced(&mut self, reader: u64, fence: u64) {
        if let Some(held) = self.held.get_mut(&reader)
            && held.reader.take().is_some()
        {
            self.fenced.push(Assignment { fence, ..held.assignment.clone() });
        }
    }
}

impl Membership {
    pub(super) async fn join(
        options: GroupBuilder,
        deliveries: mpsc::Sender<Delivery>,
    ) -> Result<(Arc<Self>, JoinHandle<()>), Error> {
        let mut first_counts = BTreeMap::new();
        if options.start != StartAt::Start {
            for topic in &options.topics {
                first_counts.insert(topic.clone(), options.client.partitions(topic).await?);
            }
        }

        let id = format!("{:016x}", rand::random::<u64>());
        let state = watch::Sender::default();
        let membership = Arc::new(Membership {
            options,
            first_counts,
            id,
            state,
            deliveries,
            released: Notify::new(),
            commit_lock: Mutex::default(),
        });

        let pause = membership.heartbeat(&membership.options.topics).await?;
        Ok((membership.clone(), tokio::spawn(membership.run(pause))))
    }

    async fn run(self: Arc<Self>, pause: Duration) {
        tokio::select! {
            () = self.send_heartbeats(pause) => {}
            () = self.commit_and_release() => {}
        }

        self.state.send_modify(|state| state.held.values_mut().for_each(|held| held.reader = None));
        // If this fails, the session expires.
        drop(timeout(ATTEMPT_TIMEOUT, self.heartbeat(&[])).await);
    }

    /// Returns when the consumer is closed. A heartbeat is never cancelled: it could then arrive after the one that leaves the group.
    async fn send_heartbeats(self: &Arc<Self>, mut pause: Duration) {
        loop {
            tokio::select! {
                biased;
                () = self.deliveries.closed() => return,
                _ = timeout(pause, self.released.notified()) => {}
            }

            let is_stuck = self
                .state
                .borrow()
                .in_progress
                .is_some_and(|batch| batch.since.elapsed() > self.options.processing_timeout);
            match self.heartbeat(if is_stuck { &[] } else { &self.options.topics }).await {
                Ok(next) => pause = next,
                Err(error) => self.state.send_modify(|state| state.failure = Some(error)),
            }
        }
    }

    /// Sends a heartbeat, and starts and ends readers as its answer says. Returns the pause before the next one.
    async fn heartbeat(self: &Arc<Self>, topics: &[String]) -> Result<Duration, Error> {
        let GroupBuilder { client, group, session_timeout, .. } = &self.options;
        let request = {
            let state = self.state.borrow();
            &HeartbeatRequest {
                group: group.clone(),
                member: self.id.clone(),
                client: client.name().into(),
                topics: topics.into(),
                session_timeout_ms: session_timeout.as_millis().try_into().unwrap_or(u32::MAX),
                epoch: state.epoch,
                held: state.held.values().map(|held| held.assignment.clone()).collect(),
                fenced: state.fenced.clone(),
            }
        };

        let attempt_timeout = (*session_timeout / 5).clamp(ATTEMPT_TIMEOUT / 10, ATTEMPT_TIMEOUT);
        let send = |channel| async move {
            Ok((Instant::now(), GroupsClient::new(channel).heartbeat(request.clone()).await?.into_inner()))
        };
        let (sent, response) = client.call_any_node(("", 0), None, CallKind::Read, attempt_timeout, send).await?;

        self.state.send_modify(|state| {
            state.epoch = response.epoch;
            state.session_end = Some(sent + *session_timeout);
            state.failure = None;
            state.fenced.drain(..request.fenced.len());

            let mut new = HashSet::<Assignment>::from_iter(response.assigned);
            state.held.values_mut().filter(|held| !new.remove(&held.assignment)).for_each(|held| held.reader = None);
            for assignment in new {
                state.last_reader += 1;
                let reader = Some(JoinSet::from_iter([self.clone().read(state.last_reader, assignment.clone())]));
                state.held.insert(state.last_reader, HeldPartition { assignment, uncommitted: None, reader });
            }
        });

        Ok(Duration::from_millis(response.pause_ms.into()))
    }

    async fn read(self: Arc<Self>, reader: u64, assignment: Assignment) {
        let position = loop {
            let error = match self.claim(&assignment).await {
                Ok(position) => break position,
                Err(Error::CursorFenced { current, .. }) => {
                    return self.state.send_modify(|state| state.mark_fenced(reader, current));
                }
                Err(error) => error,
            };
            let is_last = is_final(&error);
            if self.deliveries.send((reader, Err(error))).await.is_err() || is_last {
                return;
            }
            sleep(RETRY_PAUSE).await;
        };

        let Assignment { topic, partition, .. } = assignment;
        let subscription = self.options.client.subscribe_at(&topic, partition, position).credit(CREDIT);
        forward_records(reader, (topic, partition), subscription, self.deliveries.clone()).await;
    }

    /// Fences the earlier owners of a partition. Returns where to read from.
    async fn claim(&self, Assignment { topic, partition, fence }: &Assignment) -> Result<Position, Error> {
        let GroupBuilder { client, group, start, .. } = &self.options;
        // All records of a partition that was added later are new.
        let is_added = self.first_counts.get(topic).is_some_and(|count| partition >= count);
        let start = if is_added { StartAt::Start } else { *start };

        let position = start.unless_cursor(client, (topic, *partition), group).await?.position;
        client.commit_position((topic, *partition), group, position, Fence::Claimed(*fence), "").await?;
        Ok(position)
    }

    async fn commit_and_release(&self) {
        let interval = self.options.commit_every;
        loop {
            let releasable = self.wait(|state| state.releasable().next().is_some());
            drop(timeout(interval.unwrap_or(Duration::MAX), releasable).await);

            let released: Vec<u64> = self.state.borrow().releasable().collect();
            if interval.is_some() {
                // The next round tries again, or the next owner repeats the records.
                drop(self.commit().await);
            }

            if !released.is_empty() {
                self.state.send_modify(|state| released.iter().for_each(|reader| state.release(*reader)));
                self.released.notify_one();
            }
        }
    }

    async fn commit(&self) -> Result<(), Error> {
        let _guard = self.commit_lock.lock().await;
        let pending = self.state.borrow().pending_commits();
        join_all(pending.into_iter().map(|commit| self.commit_one(commit))).await.into_iter().collect()
    }

    async fn commit_one(&self, commit: PendingCommit) -> Result<(), Error> {
        let GroupBuilder { client, group, .. } = &self.options;
        let PendingCommit { reader, position, assignment } = commit;
        let Assignment { topic, partition, fence } = assignment;
        let result = client.commit_position((&topic, partition), group, position, Fence::Owned(fence), "").await;

        self.state.send_modify(|state| match (&result, state.held.get_mut(&reader)) {
            (Ok(_), Some(held)) => drop(held.uncommitted.take_if(|processed| processed.offset == position.offset)),
            (Err(Error::CursorFenced { current, .. }), _) => state.mark_fenced(reader, *current),
            _ => {}
        });
        result.map(drop)
    }

    async fn wait(&self, holds: impl FnMut(&State) -> bool) {
        drop(self.state.subscribe().wait_for(holds).await);
    }

    /// Waits until the session is certainly alive. A member that was paused must not process what it had read before.
    pub(super) async fn confirmed(&self) {
        self.wait(|state| state.session_end.is_some_and(|end| Instant::now() < end)).await;
    }

    /// Waits until a heartbeat has failed.
    pub(super) async fn failure(&self) -> Error {
        loop {
            self.wait(|state| state.failure.is_some()).await;
            let mut failure = None;
            self.state.send_modify(|state| failure = state.failure.take());
            if let Some(failure) = failure {
                return failure;
            }
        }
    }

    /// Marks the records before `end` as in progress. Returns `false` if their partition is revoked: the caller must not get them.
    pub(super) fn begin_records(&self, reader: u64, end: Position) -> bool {
        self.state.send_if_modified(|state| {
            let is_read = state.held.get(&reader).is_some_and(|held| held.reader.is_some());
            state.in_progress = is_read.then(|| Batch { reader, end, since: Instant::now() });
            is_read
        })
    }

    pub(super) fn finish_records(&self) {
        self.state.send_modify(|state| {
            state.mark_processed();
            state.in_progress = None;
        });
    }

    pub(super) async fn commit_returned(&self) -> Result<(), Error> {
        self.state.send_modify(State::mark_processed);
        self.commit().await
    }

    pub(super) fn forget_partitions(&self) {
        self.state.send_modify(|state| state.held.clear());
    }

    pub(super) fn partitions(&self) -> Vec<TopicPartition> {
        let state = self.state.borrow();
        let read = state.held.values().filter(|held| held.reader.is_some());
        let mut partitions =
            Vec::from_iter(read.map(|held| TopicPartition {
                topic: held.assignment.topic.clone(),
                partition: held.assignment.partition,
            }));
        partitions.sort();
        partitions
    }
}
