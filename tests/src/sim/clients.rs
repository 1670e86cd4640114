//! Clients that append, read and subscribe, and record every answer.
use super::{
    plan::{Operation, OperationKind},
    producers::{CursorRecord, ProducerState},
    run::{CallOutcome, Run, TOPIC},
    tally::Event,
    violation::Invariant,
};
use crate::checker::{Append, Consistency, Entry, Moment, Outcome, Read, RecordId, SessionId, ValueHash};
use corduroy_log::{Consistency as Ask, Log, LogError, NewRecord, NodeId, Record, world};
use futures::StreamExt as _;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Maximum number of attempts to append.
pub(super) const ATTEMPTS: u32 = 12;
/// Pause after a refusal that names no other node or time.
pub(super) const PAUSE: Duration = Duration::from_millis(60);

/// Partition number for the checker. Partitions of topics created during the run get numbers of their own.
pub(super) fn checker_number(topic: u64, partition: u32) -> u32 {
    if topic == 0 { partition } else { 1000 + topic as u32 * 10 + partition }
}

/// One client.
pub(super) struct Client {
    pub(super) run: Arc<Run>,
    pub(super) session: SessionId,
    /// The last known leader of each partition.
    pub(super) routes: BTreeMap<(String, u32), NodeId>,
    /// The first offset of each partition that this client has not seen.
    pub(super) known: BTreeMap<u32, u64>,
    pub(super) producers: BTreeMap<u32, ProducerState>,
    /// The last known offset of each key's last record, by partition and key number.
    pub(super) keys: BTreeMap<(u32, u64), Option<u64>>,
    pub(super) cursors: BTreeMap<u32, CursorRecord>,
    /// Nodes to which [`Client::append`] sends nothing.
    pub(super) avoided: Vec<NodeId>,
}

impl Client {
    pub(super) fn new(run: &Arc<Run>, number: u32) -> Self {
        Client {
            run: run.clone(),
            session: SessionId(number),
            routes: BTreeMap::new(),
            known: BTreeMap::new(),
            producers: BTreeMap::new(),
            keys: BTreeMap::new(),
            cursors: BTreeMap::new(),
            avoided: Vec::new(),
        }
    }

    /// Sets the node that is asked first.
    pub(super) fn set_route(&mut self, topic: &str, partition: u32, node: NodeId) {
        self.routes.insert((topic.to_owned(), partition), node);
    }

    /// Runs the client's operations of the plan, one after the other.
    pub(super) async fn work(mut self, operations: Vec<Operation>) {
        for operation in operations {
            self.run.sleep_until(operation.at).await;
            if self.run.is_over() {
                break;
            }
            let start = self.run.now();
            let done = self.perform(operation).await;
            self.run.state().operations.push((start, done));
        }
        self.record_unanswered();
    }

    async fn perform(&mut self, operation: Operation) -> bool {
        match operation.kind {
            OperationKind::Append { partition, records, bytes } => {
                self.append(TOPIC, 0, partition, records, bytes).await
            }
            OperationKind::AppendIf { partition } => self.append_if(partition).await,
            OperationKind::AppendIfKey { partition, key } => self.append_if_key(partition, key).await,
            OperationKind::Produce { partition, records, bytes, twice } => {
                self.produce(partition, records, bytes, twice).await
            }
            OperationKind::Cursor { partition, node, commits } => {
                self.use_cursor(partition, self.run.member_near(node), commits).await
            }
            OperationKind::ReadSession { partition, node } => {
                self.read_session(partition, self.run.member_near(node)).await
            }
            OperationKind::Read { partition, node, linearizable, back } => {
                self.read(partition, self.run.member_near(node), linearizable, back).await
            }
            OperationKind::Subscribe { partition, millis } => {
                self.subscribe(partition, Duration::from_millis(millis)).await
            }
            OperationKind::CreateTopic { partitions } => self.create_topic(operation.number as u64, partitions).await,
            OperationKind::DeleteTopic => self.delete_topic(operation.number as u64).await,
        }
    }

    /// Appends at the leader, and follows it when it changes. Stops after an unknown outcome, because a retry could
    /// duplicate the records.
    pub(super) async fn append(
        &mut self,
        topic: &str,
        topic_number: u64,
        partition: u32,
        records: u32,
        bytes: u32,
    ) -> bool {
        let nodes = self.run.machines();
        let route = (topic.to_owned(), partition);
        let mut target = *self.routes.get(&route).unwrap_or(&nodes[self.session.0 as usize % nodes.len()]);
        for attempt in 0..ATTEMPTS as usize {
            if self.avoided.contains(&target) {
                let mut others = nodes.iter().filter(|node| !self.avoided.contains(node)).cycle();
                target = *others.nth(attempt).expect("not all nodes are avoided");
            }
            let sent: Vec<(RecordId, NewRecord)> = (0..records).map(|_| self.record(partition, bytes)).collect();
            let start = self.run.moment();
            let name = topic.to_owned();
            let values = sent.iter().map(|(_, record)| record.clone()).collect();
            let called = self
                .run
                .call(target, async move |log: Log| log.partition(&name, partition)?.append(values).await)
                .await;
            let (outcome, next) = match called {
                CallOutcome::Answered(Ok(ack)) => {
                    let number = checker_number(topic_number, partition);
                    let known = self.known.entry(number).or_default();
                    *known = (*known).max(ack.first_offset + u64::from(ack.count));
                    (Outcome::Acked { partition: number, offset: ack.first_offset }, None)
                }
                CallOutcome::Answered(Err(LogError::UnknownOutcome(_))) | CallOutcome::Lost => (Outcome::Unknown, None),
                CallOutcome::Answered(Err(LogError::NotLeader { leader: Some(leader), .. })) => {
                    (Outcome::Refused, Some((self.run.machine_of(leader), Duration::from_millis(2))))
                }
                CallOutcome::Answered(Err(LogError::NotHosted { replicas, .. })) => {
                    let replica = self.run.machine_of(replicas[attempt % replicas.len()]);
                    (Outcome::Refused, Some((replica, Duration::from_millis(2))))
                }
                CallOutcome::Answered(Err(LogError::Full { node, .. })) => {
                    let machine = self.run.machine_of(node);
                    *self.run.state().full.entry(machine).or_default() += 1;
                    (Outcome::Refused, Some((nodes[(target as usize + attempt) % nodes.len()], PAUSE)))
                }
                CallOutcome::Answered(Err(LogError::Busy { retry_after, .. })) => {
                    (Outcome::Refused, Some((target, retry_after)))
                }
                CallOutcome::Answered(Err(_)) | CallOutcome::NotRunning => {
                    (Outcome::Refused, Some((nodes[(target as usize + attempt) % nodes.len()], PAUSE)))
                }
            };
            self.note_append(&sent, start, outcome);
            let Some((next, pause)) = next else {
                // After an unknown outcome the next append starts at another node.
                let is_unknown = outcome == Outcome::Unknown;
                self.routes.insert(route, if is_unknown { nodes[target as usize % nodes.len()] } else { target });
                return matches!(outcome, Outcome::Acked { .. });
            };
            target = next;
            self.run.sim().sleep(pause).await;
        }
        self.routes.insert(route, target);
        false
    }

    /// Appends on the condition that the partition ends where this client expects. Retries once with the offset from
    /// the refusal.
    async fn append_if(&mut self, partition: u32) -> bool {
        let route = (TOPIC.to_owned(), partition);
        let Some(&target) = self.routes.get(&route) else {
            // The leader is unknown. An append without a condition finds it.
            return self.append(TOPIC, 0, partition, 1, 20).await;
        };
        for _ in 0..2 {
            let expected = self.known.get(&partition).copied().unwrap_or(0);
            let (id, sent) = self.record(partition, 20);
            let start = self.run.moment();
            let value = sent.clone();
            let called = self
                .run
                .call(target, async move |log: Log| {
                    log.partition(TOPIC, partition)?.append_if(expected, vec![value]).await
                })
                .await;
            let (outcome, end) = match &called {
                CallOutcome::Answered(Ok(ack)) if ack.first_offset != expected => {
                    let at = ack.first_offset;
                    let what = format_args!(
                        "partition {partition}: an append that was only allowed at offset {expected} is at {at}"
                    );
                    self.run.fail(Invariant::Answers, what);
                    return false;
                }
                CallOutcome::Answered(Ok(_)) => (Outcome::Acked { partition, offset: expected }, Some(expected + 1)),
                CallOutcome::Answered(Err(LogError::OffsetMismatch { actual, .. })) => {
                    (Outcome::Refused, Some(*actual))
                }
                CallOutcome::Answered(Err(LogError::UnknownOutcome(_))) | CallOutcome::Lost => (Outcome::Unknown, None),
                CallOutcome::Answered(Err(_)) | CallOutcome::NotRunning => (Outcome::Refused, None),
            };
            self.note_append(&[(id, sent)], start, outcome);
            let Some(end) = end else {
                self.routes.remove(&route);
                return self.append(TOPIC, 0, partition, 1, 20).await;
            };
            self.known.insert(partition, end);
            if outcome != Outcome::Refused {
                return true;
            }
        }
        // Other clients were faster twice. That is a valid result, too.
        true
    }

    /// Creates a record that contains its id and has the given size. With a key index, most records have one of a few
    /// keys.
    pub(super) fn record(&self, partition: u32, bytes: u32) -> (RecordId, NewRecord) {
        const KEYS: u64 = 9;
        let id = self.run.next_id();
        let mut value = id.0.get().to_string().into_bytes();
        value.push(b' ');
        value.resize((bytes as usize).max(value.len()), b'.');
        let record = NewRecord::new(value);
        match id.0.get() % KEYS {
            key if key > 0 && self.run.settings.key_index => {
                // Other topics have no key index, and may have more partitions.
                let indexed = partition % self.run.settings.partitions;
                (id, record.with_key(self.key_in(indexed, &format!("key {key}"))))
            }
            _ => (id, record),
        }
    }

    pub(super) fn note_append(&self, sent: &[(RecordId, NewRecord)], start: Moment, outcome: Outcome) {
        let end = self.run.moment();
        let appends = sent.iter().enumerate().map(|(i, (id, record))| Append {
            session: self.session,
            id: *id,
            value: ValueHash::of(record.key.as_deref(), [], &record.value),
            start,
            end,
            outcome: match outcome {
                Outcome::Acked { partition, offset } => Outcome::Acked { partition, offset: offset + i as u64 },
                other => other,
            },
        });
        self.run.state().appends.extend(appends);
    }

    async fn read(&mut self, partition: u32, node: NodeId, linearizable: bool, back: u64) -> bool {
        let known = self.known.get(&partition).copied().unwrap_or(0);
        let (ask, promise) = match linearizable {
            true => (Ask::Linearizable, Consistency::Linearizable),
            false => (Ask::Stale, Consistency::Stale),
        };
        let offset = known.saturating_sub(back);
        let start = self.run.moment();
        let called = self
            .run
            .call(node, async move |log: Log| log.partition(TOPIC, partition)?.read(offset, 16 << 10, 50, ask).await)
            .await;
        let read = match called {
            CallOutcome::Answered(Ok(read)) => read,
            // This replica may be behind, or the node may have no replica. Both are valid answers.
            CallOutcome::Answered(Err(LogError::OffsetOutOfRange { .. })) => return !linearizable,
            CallOutcome::Answered(Err(LogError::NotHosted { .. })) => return true,
            _ => return false,
        };
        let known = self.known.entry(partition).or_default();
        *known = (*known).max(read.end);
        self.note_read(partition, start, promise, &read.records, read.end);
        true
    }

    pub(super) fn note_read(
        &self,
        partition: u32,
        start: Moment,
        consistency: Consistency,
        records: &[Record],
        end_offset: u64,
    ) {
        let session = self.session;
        let end = self.run.moment();
        let records = records.iter().map(entry).collect();
        let read = Read { session, start, end, partition, consistency, records, end_offset };
        self.run.state().reads.push(read);
    }

    /// Follows a partition, and continues at another node when one fails. There must be no gap and no duplicate.
    async fn subscribe(&mut self, partition: u32, lasts: Duration) -> bool {
        let until = self.run.now() + lasts;
        let nodes = self.run.machines();
        let mut next = 0;
        let mut turn = partition as usize;
        while self.run.now() < until && !self.run.is_over() {
            let node = nodes[turn % nodes.len()];
            turn += 1;
            let Some(log) = self.run.cluster.log(node) else {
                self.run.sim().sleep(PAUSE).await;
                continue;
            };
            let Ok(followed) = log.partition(TOPIC, partition) else {
                self.run.sim().sleep(PAUSE).await;
                continue;
            };
            drop(log);
            let mut records = followed.subscribe(next, 8 << 10);
            drop(followed);
            while self.run.now() < until && self.run.cluster.log(node).is_some() {
                let start = self.run.moment();
                match world::timeout(Duration::from_secs(1), records.next()).await {
                    Ok(Some(Ok(got))) => next = self.take_subscribed(partition, start, next, &got),
                    Ok(_) => break,
                    // Nothing new arrived. The replica may be cut off.
                    Err(_) => break,
                }
            }
        }
        true
    }

    fn take_subscribed(&mut self, partition: u32, start: Moment, next: u64, got: &[Record]) -> u64 {
        let first = got.first().map_or(next, |record| record.offset);
        if first != next || got.is_empty() {
            self.run.fail(
                Invariant::Answers,
                format_args!(
                    "a subscription of partition {partition} got {} records from offset {first}, but {next} was next",
                    got.len()
                ),
            );
        }
        let end = first + got.len() as u64;
        self.run.state().tally.note(Event::Subscribed, got.len() as u64);
        self.note_read(partition, start, Consistency::Stale, got, end);
        end
    }
}

/// Converts a record for the checker.
pub(super) fn entry(record: &Record) -> Entry {
    let text = record.value.split(|byte| *byte == b' ').next().unwrap_or_default();
    let id = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).and_then(RecordId::new);
    let value = ValueHash::of(record.key.as_deref(), [], &record.value);
    Entry { offset: record.offset, id, value, time: record.time.0 }
}
