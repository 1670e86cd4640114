//! Runs the coordinator of consumer groups while this node leads `_groups/0`, and stores its changes there.
//!
//! Each record is a whole group, packed. When most of them are outdated, all groups are appended again, and the records before are trimmed.
//!
//! **Invariant**: each append is conditional on the end offset that this coordinator knows, so an outdated coordinator cannot write.
//! After any error, the groups are loaded again.
use super::{
    AttemptError, Envelope, Groups, TOPIC,
    call_ids::AnsweredCalls,
    coordinator::{Coordinator, Now},
    packing::{pack, unpack},
};
use corduroy_log::{
    Consistency, LogError, NewRecord, Offset, Partition, Term, Timestamp,
    world::{self, Instant},
};
use corduroy_proto::groups::{Group, GroupAnswer, GroupCall};
use futures::future::join;
use prost::Message as _;
use std::{collections::BTreeMap, ops::Range, sync::atomic::Ordering, time::Duration};
use tokio::sync::mpsc;

/// Maximum number of waiting calls. All waiting calls are handled in one round, and share an append.
const MAX_CALLS: usize = 1024;
/// How often sessions are checked.
const TICK: Duration = Duration::from_millis(250);
/// One round advances the clock of sessions by at most this much. A coordinator that was paused could not receive heartbeats, so the
/// pause must not expire its members.
const LONGEST_ROUND: Duration = Duration::from_millis(500);
/// Outdated records are trimmed when their size exceeds that of the current records plus this many records of the largest size.
const OUTDATED_RECORDS: u64 = 4;
/// More than the bytes that a record has in a batch beside its key and its value.
const RECORD_OVERHEAD: u64 = 128;

/// The coordinator of one term.
struct Running {
    partition: Partition,
    term: Term,
    coordinator: Coordinator,
    /// The end of the partition, and the bytes of its records.
    end: Offset,
    stored_bytes: u64,
    /// Size of the largest record, and of the appends.
    record_bytes: u64,
    /// Size of all groups, at the last tick.
    group_bytes: u64,
    uptime: Duration,
    next_tick: Duration,
    last_round: Instant,
}

impl Groups {
    /// Answers the calls in the mailbox, until it is dropped.
    pub(crate) async fn run(&self) {
        let (sender, mut mailbox) = mpsc::channel(MAX_CALLS);
        self.mailbox.task.set(sender).expect("a mailbox is for one start of a node");
        join(Box::pin(self.answer_calls(&mut mailbox)), Box::pin(self.delete_unused())).await;
    }

    async fn answer_calls(&self, mailbox: &mut mpsc::Receiver<Envelope>) {
        let mut running = None;
        let mut answered = AnsweredCalls::default();
        let mut calls: Vec<Envelope> = Vec::new();
        loop {
            let pause = if running.is_some() { TICK } else { 4 * TICK };
            world::timeout(pause, mailbox.recv_many(&mut calls, MAX_CALLS)).await.ok();
            // Drop the calls whose senders have given up: they may have sent later calls.
            calls.retain(|envelope| !envelope.reply.is_closed());

            let answers = self.round(&mut running, &mut answered, &calls).await;
            answered.end_round(answers.is_ok());
            self.mailbox.bytes.store(running.as_ref().map_or(0, |running| running.group_bytes), Ordering::Relaxed);

            let replies = calls.drain(..).map(|envelope| envelope.reply);
            match answers {
                Ok(answers) => replies.zip(answers).for_each(|(reply, answer)| drop(reply.send(answer))),
                Err(error) => replies.for_each(|reply| drop(reply.send(Err(AttemptError::Log(error.clone()))))),
            }
        }
    }

    /// The partition and the term, if this node is the coordinator.
    pub(super) fn leadership(&self) -> Option<(Partition, Term)> {
        let partition = self.log.partition(TOPIC, 0).ok()?;
        partition.leader_term().map(|term| (partition, term))
    }

    /// Handles calls and stores their changes. After an error `kept` is empty, so the next round loads the groups again.
    async fn round(
        &self,
        kept: &mut Option<Running>,
        answered: &mut AnsweredCalls,
        calls: &[Envelope],
    ) -> Result<Vec<Result<GroupAnswer, AttemptError>>, LogError> {
        let last = kept.take();
        let not_leader =
            || LogError::NotLeader { asked: self.log.node(), partition: format!("{TOPIC}/0"), leader: None };
        let (partition, term) = self.leadership().ok_or_else(not_leader)?;

        let limits = self.log.limits();
        let mut running = match last.filter(|last| last.term == term && last.end == partition.applied_offset()) {
            Some(running) => running,
            None => Running::load(partition, term, limits.record_bytes.min(limits.batch_bytes / 3)).await?,
        };

        // A clock that is behind must not make a group seem unused.
        let log_time = running.partition.log_time().max(self.log.time().latest.unwrap_or_default());
        let answers = running.handle(answered, calls, log_time);
        running.store().await?;

        *kept = Some(running);
        Ok(answers)
    }
}

impl Running {
    async fn load(partition: Partition, term: Term, record_bytes: u64) -> Result<Self, LogError> {
        let Range { start: mut end, end: stored_end } = partition.offsets(Consistency::Linearizable).await?;
        let mut latest = BTreeMap::new();
        let mut stored_bytes = 0;
        while end < stored_end {
            for record in partition.read(end, record_bytes, u32::MAX, Consistency::Stale).await?.records {
                end = record.offset + 1;
                stored_bytes += record.size();
                latest.insert(record.key, (!record.null_value).then_some(record.value));
            }
        }

        let groups: Result<Vec<_>, _> = latest.values().flatten().map(|value| Group::decode(&value[..])).collect();
        let groups =
            groups.map_err(|error| LogError::Unavailable(format!("{TOPIC} has an invalid record: {error}")))?;

        Ok(Running {
            partition,
            term,
            // Members may grow a group to half a record. The other half is reserved for the handovers of partitions that are added
            // when a member expires.
            coordinator: Coordinator::new(groups.into_iter().map(unpack), record_bytes as usize / 2),
            end,
            stored_bytes,
            record_bytes,
            group_bytes: 0,
            uptime: Duration::ZERO,
            next_tick: TICK,
            last_round: Instant::now(),
        })
    }

    fn handle(
        &mut self,
        answered: &mut AnsweredCalls,
        calls: &[Envelope],
        log_time: Timestamp,
    ) -> Vec<Result<GroupAnswer, AttemptError>> {
        self.uptime += std::mem::replace(&mut self.last_round, Instant::now()).elapsed().min(LONGEST_ROUND);
        let now = Now { uptime: self.uptime, log_time };

        let mut execute = |call: &GroupCall| {
            let answer = self.coordinator.handle(call, now);
            GroupAnswer { group: answer.group.map(pack), ..answer }
        };
        let answer = |Envelope { call, .. }: &Envelope| match call.id {
            Some(id) => answered.answer(id, self.term, || execute(call)),
            None => Ok(execute(call)),
        };
        let answers = calls.iter().map(answer).collect();

        if self.uptime >= self.next_tick {
            self.next_tick = self.uptime + TICK;
            self.coordinator.expire(now);
            self.group_bytes = self.coordinator.bytes() as u64;
        }
        answers
    }

    /// Appends the groups that have changed. If most records are outdated, appends all groups and trims the earlier records.
    async fn store(&mut self) -> Result<(), LogError> {
        let mut names = self.coordinator.take_changed();
        let must_compact = !names.is_empty()
            && self.stored_bytes > 2 * self.coordinator.bytes() as u64 + OUTDATED_RECORDS * self.record_bytes;
        let old_end = self.end;
        if must_compact {
            names.extend(self.coordinator.groups().map(|group| group.name.clone()));
            self.stored_bytes = 0;
        }

        while !names.is_empty() {
            let mut records = Vec::new();
            let mut bytes = 0;
            while bytes < self.record_bytes
                && let Some(name) = names.pop_first()
            {
                let group = self.coordinator.group(&name).cloned().map(pack);
                let record =
                    group.map_or_else(NewRecord::null, |group| NewRecord::new(group.encode_to_vec())).with_key(name);
                bytes += record.size() + RECORD_OVERHEAD;
                records.push(record);
            }
            self.end = self.partition.append_bookkeeping(self.end, &records).await?.end();
            self.stored_bytes += bytes;
        }

        if must_compact { self.partition.trim(old_end).await } else { Ok(()) }
    }
}
