//! Client operations with more state: appends with sequence numbers, which are retried until there is an answer;
//! appends on a condition about a key; and cursors.
use super::{
    clients::{ATTEMPTS, Client, PAUSE},
    kind::FaultKind,
    run::{CallOutcome, TOPIC},
    tally::Event,
    violation::Invariant,
};
use crate::checker::{Moment, Outcome, RecordId};
use corduroy_log::{
    Ack, AppendOptions, Consistency, Log, LogError, NewRecord, NodeId, ProducerId, ProducerStamp, partition_for_key,
};
use std::{collections::BTreeSet, time::Duration};

/// Number of keys. There are few, so that clients conflict.
pub(super) const KEYS: u64 = 3;

/// Producer state of a client for one partition.
#[derive(Default)]
pub(super) struct ProducerState {
    /// Sequence number of the next record.
    next: u64,
    /// Producer epoch. It increases when the partition has forgotten the producer.
    epoch: u32,
    /// Records that were sent, but not answered yet.
    pending: Option<PendingAppend>,
}

struct PendingAppend {
    sent: Vec<(RecordId, NewRecord)>,
    since: Moment,
}

/// What a client knows about its cursor in one partition.
#[derive(Default)]
pub(super) struct CursorRecord {
    /// The last acknowledged commit.
    acked: Option<u64>,
    /// Commits with an unknown outcome that may take effect after it.
    unknown: BTreeSet<u64>,
}

impl Client {
    /// A key that begins with this name, and belongs to this partition of [`TOPIC`].
    pub(super) fn key_in(&self, partition: u32, name: &str) -> Vec<u8> {
        let mut keys = (0..).map(|attempt| format!("{name}/{attempt}").into_bytes());
        keys.find(|key| partition_for_key(key, self.run.settings.partitions) == partition)
            .expect("there is no last key")
    }

    /// Appends records with sequence numbers, after all unanswered ones, which keep their numbers. `twice`: sends each
    /// attempt to two nodes at once.
    pub(super) async fn produce(&mut self, partition: u32, records: u32, bytes: u32, twice: bool) -> bool {
        let mut producer = self.producers.remove(&partition).unwrap_or_default();
        let before = producer.pending.is_some();
        let mut done = true;
        if before {
            done = self.send(partition, &mut producer, twice).await;
        }
        if done {
            let sent = (0..records).map(|_| self.record(partition, bytes)).collect();
            producer.pending = Some(PendingAppend { sent, since: self.run.moment() });
            done = self.send(partition, &mut producer, twice).await;
        }
        self.producers.insert(partition, producer);
        done
    }

    /// Sends the pending records until they are answered.
    async fn send(&mut self, partition: u32, producer: &mut ProducerState, twice: bool) -> bool {
        let nodes = self.run.machines();
        let route = (TOPIC.to_owned(), partition);
        let mut target = *self.routes.get(&route).unwrap_or(&nodes[self.session.0 as usize % nodes.len()]);
        let Some(PendingAppend { sent, since }) = producer.pending.take() else { return true };
        for attempt in 0..ATTEMPTS as usize {
            let other = nodes[(target as usize + attempt) % nodes.len()];
            let values: Vec<NewRecord> = sent.iter().map(|(_, record)| record.clone()).collect();
            let first = self.attempt(target, partition, producer, values.clone());
            let (first, second) = match twice {
                true => {
                    let second = self.attempt(other, partition, producer, values);
                    let (first, second) = futures::future::join(first, second).await;
                    (first, Some(second))
                }
                false => (first.await, None),
            };
            let answers: Vec<(NodeId, CallOutcome<Result<Ack, LogError>>)> =
                [(target, first)].into_iter().chain(second.map(|second| (other, second))).collect();
            let mut acked = answers.iter().filter_map(|(node, called)| match called {
                CallOutcome::Answered(Ok(ack)) => Some((*node, ack)),
                _ => None,
            });
            if let Some((node, ack)) = acked.next() {
                if let Some((_, again)) = acked.next()
                    && again.first_offset != ack.first_offset
                {
                    let one = ack.first_offset;
                    let two = again.first_offset;
                    self.run.fail(
                        Invariant::Answers,
                        format_args!("one append was acknowledged at offsets {one} and {two}"),
                    );
                }
                let known = self.known.entry(partition).or_default();
                *known = (*known).max(ack.first_offset + u64::from(ack.count));
                self.note_append(&sent, since, Outcome::Acked { partition, offset: ack.first_offset });
                self.run.state().tally.note(Event::Produced, 1);
                self.run.state().tally.note(Event::ProducedAgain, u64::from(attempt > 0));
                producer.next += sent.len() as u64;
                self.routes.insert(route, node);
                return true;
            }
            if self.is_forgotten(&answers) {
                self.note_append(&sent, since, Outcome::Unknown);
                *producer = ProducerState { epoch: producer.epoch + 1, ..ProducerState::default() };
                return false;
            }
            let (next, pause) = self.after(&answers[0].1, target, attempt, partition, producer.next);
            target = next;
            self.run.sim().sleep(pause).await;
        }
        self.routes.insert(route, target);
        producer.pending = Some(PendingAppend { sent, since });
        false
    }

    /// Whether the partition has forgotten the producer, because a leader's wall clock jumped by more than a day.
    fn is_forgotten(&self, answers: &[(NodeId, CallOutcome<Result<Ack, LogError>>)]) -> bool {
        let forgotten = |called: &CallOutcome<_>| {
            matches!(called, CallOutcome::Answered(Err(LogError::OutOfSequence { expected: 0, .. })))
        };
        let jumps = self.run.settings.kinds.contains(&FaultKind::ClockJump);
        jumps && answers.iter().any(|(_, called)| forgotten(called))
    }

    fn attempt(
        &self,
        node: NodeId,
        partition: u32,
        producer: &ProducerState,
        values: Vec<NewRecord>,
    ) -> impl Future<Output = CallOutcome<Result<Ack, LogError>>> + use<> {
        let run = self.run.clone();
        let mut id = [0x5e; 16];
        id[..4].copy_from_slice(&self.session.0.to_le_bytes());
        let stamp =
            ProducerStamp { producer: ProducerId(id), epoch: producer.epoch, sequence: producer.next, wraps: false };
        let options = AppendOptions { producer: Some(stamp), expect: None };
        async move {
            run.call(node, async move |log: Log| log.partition(TOPIC, partition)?.append_with(&values, &options).await)
                .await
        }
    }

    /// Node and pause before the next attempt. A refusal because of a sequence number is a violation, because this
    /// client neither skips nor repeats numbers.
    fn after(
        &self,
        called: &CallOutcome<Result<Ack, LogError>>,
        target: NodeId,
        attempt: usize,
        partition: u32,
        sequence: u64,
    ) -> (NodeId, Duration) {
        let nodes = self.run.machines();
        let elsewhere = (nodes[(target as usize + attempt) % nodes.len()], PAUSE);
        let CallOutcome::Answered(Err(error)) = called else { return elsewhere };
        match error {
            LogError::NotLeader { leader: Some(leader), .. } => {
                (self.run.machine_of(*leader), Duration::from_millis(2))
            }
            LogError::NotHosted { replicas, .. } => {
                (self.run.machine_of(replicas[attempt % replicas.len()]), Duration::from_millis(2))
            }
            LogError::Busy { retry_after, .. } => (target, *retry_after),
            LogError::Unavailable(_) => (target, Duration::from_millis(10)),
            LogError::Full { node, .. } => {
                let machine = self.run.machine_of(*node);
                *self.run.state().full.entry(machine).or_default() += 1;
                elsewhere
            }
            LogError::OutOfSequence { .. }
            | LogError::AlreadyAppended { .. }
            | LogError::ProducerFenced { .. }
            | LogError::TooMany { .. } => {
                let what = format_args!("partition {partition}: record {sequence} of a producer was refused: {error}");
                self.run.fail(Invariant::Answers, what);
                elsewhere
            }
            _ => elsewhere,
        }
    }

    /// Records unanswered appends with an unknown outcome. Each may be in the log once.
    pub(super) fn record_unanswered(&mut self) {
        for (_, producer) in std::mem::take(&mut self.producers) {
            if let Some(PendingAppend { sent, since }) = producer.pending {
                self.note_append(&sent, since, Outcome::Unknown);
            }
        }
    }

    /// Appends on the condition that the last record of the key is where this client expects. Retries with the offset
    /// from the refusal.
    pub(super) async fn append_if_key(&mut self, partition: u32, number: u64) -> bool {
        let route = (TOPIC.to_owned(), partition);
        let Some(&target) = self.routes.get(&route) else {
            return self.append(TOPIC, 0, partition, 1, 20).await;
        };
        let key = self.key_in(partition, &format!("key-{number}"));
        for _ in 0..3 {
            let expected = self.keys.get(&(partition, number)).copied().flatten();
            let (id, sent) = self.record(partition, 20);
            let sent = sent.with_key(key.clone());
            let start = self.run.moment();
            let (own_key, value) = (key.clone(), sent.clone());
            let called = self.run.call(target, async move |log: Log| {
                log.partition(TOPIC, partition)?.append_if_key(own_key, expected, vec![value]).await
            });
            let (outcome, last) = match called.await {
                CallOutcome::Answered(Ok(ack)) => {
                    (Outcome::Acked { partition, offset: ack.first_offset }, Some(Some(ack.first_offset)))
                }
                CallOutcome::Answered(Err(LogError::KeyMismatch { actual, .. })) => (Outcome::Refused, Some(actual)),
                CallOutcome::Answered(Err(LogError::UnknownOutcome(_))) | CallOutcome::Lost => (Outcome::Unknown, None),
                CallOutcome::Answered(Err(_)) | CallOutcome::NotRunning => (Outcome::Refused, None),
            };
            self.note_append(&[(id, sent)], start, outcome);
            self.run.state().keyed.insert(id, (key.clone(), expected));
            let Some(last) = last else {
                self.routes.remove(&route);
                return self.append(TOPIC, 0, partition, 1, 20).await;
            };
            self.keys.insert((partition, number), last);
            if outcome != Outcome::Refused {
                self.run.state().tally.note(Event::Keyed, 1);
                return true;
            }
        }
        // Other clients were faster. That is a valid result, too.
        true
    }

    /// Commits this client's cursor, or fetches it and compares it with the last commit.
    pub(super) async fn use_cursor(&mut self, partition: u32, node: NodeId, commits: bool) -> bool {
        let name = format!("client-{}", self.session.0);
        if !commits {
            return self.fetch_cursor(partition, node, name).await;
        }
        let route = (TOPIC.to_owned(), partition);
        let nodes = self.run.machines();
        let target = *self.routes.get(&route).unwrap_or(&nodes[0]);
        let offset = self.known.get(&partition).copied().unwrap_or(0);
        // Every second client lets a node find the leader.
        let is_forwarded = self.session.0 % 2 == 1;
        let target = if is_forwarded { node } else { target };
        let called = self.run.call(target, async move |log: Log| match is_forwarded {
            true => log.commit_cursor(TOPIC, partition, &name, offset, 0, "").await,
            false => log.partition(TOPIC, partition)?.commit_cursor(&name, offset, 0).await,
        });
        let called = called.await;
        let kept = self.cursors.entry(partition).or_default();
        match called {
            CallOutcome::Answered(Ok(_)) => {
                kept.acked = Some(offset);
                // The request of a node that has given up may still be on its way.
                kept.unknown.retain(|_| is_forwarded);
                self.run.state().tally.note(Event::CursorCommitted, 1);
                true
            }
            CallOutcome::Answered(Err(LogError::UnknownOutcome(_))) | CallOutcome::Lost => {
                kept.unknown.insert(offset);
                self.routes.remove(&route);
                false
            }
            CallOutcome::Answered(Err(LogError::NotLeader { leader: Some(leader), .. })) => {
                self.routes.insert(route, self.run.machine_of(leader));
                true
            }
            CallOutcome::Answered(Err(LogError::NotHosted { replicas, .. })) => {
                self.routes.insert(route, self.run.machine_of(replicas[0]));
                true
            }
            CallOutcome::Answered(Err(error @ (LogError::CursorFenced { .. } | LogError::TooMany { .. }))) => {
                self.run.fail(Invariant::Answers, format_args!("the only client of a cursor was refused: {error}"));
                false
            }
            _ => {
                self.routes.remove(&route);
                false
            }
        }
    }

    async fn fetch_cursor(&mut self, partition: u32, node: NodeId, name: String) -> bool {
        let called = self.run.call(node, async move |log: Log| {
            log.partition(TOPIC, partition)?.cursor(&name, Consistency::Linearizable).await
        });
        let found = match called.await {
            CallOutcome::Answered(Ok(found)) => found.map(|cursor| cursor.offset),
            CallOutcome::Answered(Err(LogError::NotHosted { .. })) => return true,
            _ => return false,
        };
        let kept = self.cursors.entry(partition).or_default();
        if found != kept.acked && !found.is_some_and(|found| kept.unknown.contains(&found)) {
            let CursorRecord { acked, unknown } = kept;
            let what = format_args!(
                "partition {partition}: a cursor is at {found:?}; the last acknowledged commit was {acked:?}, later ones with unknown outcome {unknown:?}"
            );
            self.run.fail(Invariant::Answers, what);
        }
        self.run.state().tally.note(Event::CursorFetched, 1);
        true
    }

    /// Reads with the client's session token, at any replica.
    pub(super) async fn read_session(&mut self, partition: u32, node: NodeId) -> bool {
        let seen = self.known.get(&partition).copied().unwrap_or(0);
        let start = self.run.moment();
        let offset = seen.saturating_sub(10);
        let called = self.run.call(node, async move |log: Log| {
            log.partition(TOPIC, partition)?.read(offset, 16 << 10, 50, Consistency::Session(seen)).await
        });
        let read = match called.await {
            CallOutcome::Answered(Ok(read)) => read,
            CallOutcome::Answered(Err(LogError::NotHosted { .. })) => return true,
            _ => return false,
        };
        if read.end < seen {
            let end = read.end;
            self.run.fail(
                Invariant::Answers,
                format_args!("a session that has seen offsets below {seen} reads only up to {end}"),
            );
        }
        self.known.insert(partition, read.end.max(seen));
        self.note_read(partition, start, crate::checker::Consistency::Stale, &read.records, read.end);
        self.run.state().tally.note(Event::SessionRead, 1);
        true
    }
}
