//! Sends events to one subscription, in rounds: first retries that are due, then new events. Each round ends with a
//! report to the webhook service.
//!
//! The groups of a round are sent concurrently, and the round ends with the slowest one. The calls of a group are made
//! one after the other, up to the first that fails.
use super::{
    Transport, WebhookRequest, WebhookResponse,
    event_reader::{self, EventReader},
    message, state,
};
use crate::{
    BodyFormat,
    proto::{
        self as pb, Attempt, Call, Cursor, Group, GroupReport, Outcome, Range, Report, Status, Subscription, Tried,
        command::Command,
    },
    rules::{Webhook, group_of_key, id_of},
};
use corduroy_log::{
    Log, LogError, Offset, Record,
    world::{Clock as _, World},
};
use corduroy_node::{
    LeaderClock, LoopReporter,
    client::{CommandError, CommandOptions, Services},
    service::Service as _,
    streams,
};
use corduroy_proto::runtime::Position;
use futures::{StreamExt as _, future};
use openraft_rt::Select3;
use std::{
    collections::{BTreeMap, VecDeque},
    pin::pin,
    sync::{Mutex, PoisonError},
    time::Duration,
};
use tokio::sync::watch;

/// Maximum number of events that a round sends.
const MAX_EVENTS: usize = 16;
/// Maximum number of pending calls. While there are as many, no new events are read; they stay in their topics.
const MAX_PENDING: usize = 1000;
/// If the subscription excludes all new records, progress is reported after this number of records, or after this time.
const MAX_UNREPORTED: u64 = 1000;
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after an error.
const PAUSE: Duration = Duration::from_secs(1);
/// Timeout for reading the event of a retry.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// What the senders of all subscriptions share, while this node leads.
pub(crate) struct SenderContext<'a, W: World> {
    pub services: &'a Services<W>,
    pub log: &'a Log<W>,
    pub transport: &'a Transport,
    pub formats: &'a [BodyFormat],
    pub time: Mutex<LeaderClock<W>>,
}

impl<W: World> SenderContext<'_, W> {
    fn body_of(&self, subscription: &Subscription, call: &Call, record: &Record) -> Option<Vec<u8>> {
        let decoder = self.services.decoder(&call.topic);
        message::body_of(&self.log.cluster(), &decoder, self.formats, subscription, call, record)
    }
}

/// Sends events to one subscription.
pub(crate) struct SubscriptionSender<'a, W: World> {
    context: &'a SenderContext<'a, W>,
    id: &'a str,
    reporter: LoopReporter<W>,
    /// The webhook service has accepted reports of this sender below this offset. Reads wait until this node's replica
    /// has applied them: with an older state, an event could pass an earlier one that waits in a group.
    min_offset: Offset,
}

/// An event to send.
struct OutgoingEvent {
    call: Call,
    /// `None` for a retry: the event must be read again first.
    body: Option<Vec<u8>>,
}

/// Events of one group, which are sent one after the other.
struct GroupQueue {
    group: String,
    /// The events are new: the service has no such group yet.
    is_new: bool,
    /// Number of failed calls for the first event.
    failed: u32,
    events: VecDeque<OutgoingEvent>,
}

/// The events of a round.
struct Round {
    queues: Vec<GroupQueue>,
    /// New events that wait behind pending calls. They are only reported.
    blocked: Vec<GroupReport>,
}

impl<W: World> SenderContext<'_, W> {
    /// Log time in microseconds. Unlike the wall clock it never jumps, so events do not expire early.
    fn now(&self) -> u64 {
        self.time.lock().unwrap_or_else(PoisonError::into_inner).now(self.log).0
    }
}

impl<'a, W: World> SubscriptionSender<'a, W> {
    pub(crate) fn new(context: &'a SenderContext<'a, W>, id: &'a str, reporter: LoopReporter<W>) -> Self {
        SubscriptionSender { context, id, reporter, min_offset: 0 }
    }

    /// Sends until the subscription is paused or deleted. `changed` must be notified when it changes.
    pub(crate) async fn run(mut self, mut changed: watch::Receiver<()>) -> watch::Receiver<()> {
        let mut reader = None;
        loop {
            // Before the state is read: a later change starts another round.
            changed.borrow_and_update();
            match self.round(&mut reader, &mut changed).await {
                Ok(true) => {}
                Ok(false) => return changed,
                Err(error) => {
                    tracing::warn!(subscription = self.id, %error, "sending webhooks failed; retrying");
                    // Still reported as healthy: the cause is elsewhere, so this node can get traffic.
                    self.reporter.report(true, format!("retries after an error: {error}"));
                    reader = None;
                    W::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Sends and reports once. `false`: the subscription is paused or deleted.
    async fn round(
        &mut self,
        reader: &mut Option<EventReader>,
        changed: &mut watch::Receiver<()>,
    ) -> Result<bool, LogError> {
        let subscription = state::subscription(self.context.services, self.id, self.min_offset).await?;
        let Some(subscription) = subscription.filter(|found| found.status() == Status::Active) else {
            return Ok(false);
        };
        let groups = state::groups(self.context.services, self.id, self.min_offset).await?;
        let events = reader.get_or_insert_with(|| EventReader::new(self.context.log, &subscription.cursors));
        // Checked after the reader has found the topics. So it does not read a later topic from an old cursor.
        let mut recreated = event_reader::recreated(self.context.log, &subscription.cursors);
        if recreated.is_empty() {
            recreated = event_reader::restored(self.context.log, &subscription);
        }
        if !recreated.is_empty() {
            *reader = None;
            if !self.report(Report { recreated, ..Report::default() }).await {
                W::sleep(PAUSE).await;
            }
            return Ok(true);
        }
        let Some(round) = self.collect(&subscription, &groups, events, changed).await? else { return Ok(true) };
        let Round { queues, blocked } = round;
        let sent = queues.into_iter().map(|queue| self.send_queue(&subscription, queue));
        let attempts = events.take_missed().iter().map(|missed| self.record_missed(missed)).collect();
        let mut report = Report { groups: blocked, attempts, ..Report::default() };
        for of_queue in future::join_all(sent).await {
            report.groups.extend(of_queue.groups);
            report.attempts.extend(of_queue.attempts);
            report.delivered += of_queue.delivered;
            report.gone |= of_queue.gone;
        }
        if report != Report::default() || events.unreported() > 0 {
            report.ranges = events.take_unreported();
            if !self.report(report).await {
                // The next round sends the same events again. Do not flood the receiver with them.
                *reader = None;
                W::sleep(PAUSE).await;
            }
        }
        Ok(true)
    }

    /// Raises an alert for events that the retention of their topic has deleted before they were sent. Returns an entry
    /// for the latest deliveries.
    fn record_missed(&self, Range { topic, partition, from, to }: &Range) -> Attempt {
        let result = format!("{} events of {topic}/{partition} were deleted before they were sent", to - from);
        self.context.services.loops().record_missed_events(Webhook::NAME, format!("webhook {}: {result}", self.id));
        Attempt { id: format!("{partition}-{from}"), at: self.context.now(), result }
    }

    /// Waits until a retry is due or there is a new event, and returns the events of the next round. A round without
    /// events only reports progress. `None`: the subscription has changed.
    async fn collect(
        &self,
        subscription: &Subscription,
        groups: &BTreeMap<String, Group>,
        reader: &mut EventReader,
        changed: &mut watch::Receiver<()>,
    ) -> Result<Option<Round>, LogError> {
        let due = groups.iter().filter(|(_, group)| group.timer == 0 && !group.parked).filter_map(|(name, group)| {
            let events = VecDeque::from([OutgoingEvent { call: group.calls.first()?.clone(), body: None }]);
            Some(GroupQueue { group: name.clone(), is_new: false, failed: group.failed, events })
        });
        let mut round = Round { queues: due.take(MAX_EVENTS).collect(), blocked: Vec::new() };
        let waiting: usize = groups.values().map(|group| group.calls.len()).sum();
        self.reporter.report(true, format!("{waiting} pending calls"));
        let mut room = MAX_PENDING.saturating_sub(waiting).min(MAX_EVENTS - round.queues.len());
        if round.queues.is_empty() {
            let next = async {
                match room {
                    0 => future::pending().await,
                    _ => self.next_event(subscription, reader).await,
                }
            };
            let pause = W::sleep(REPORT_INTERVAL);
            let next = match W::select3(pin!(changed.changed()), pin!(next), pin!(pause)).await {
                Select3::First(_) => return Ok(None),
                Select3::Second(next) => next?,
                Select3::Third(()) => None,
            };
            let Some((event, record)) = next else { return Ok(Some(round)) };
            room -= 1;
            round.add(subscription, groups, event, &record);
        }
        while room > 0 && reader.unreported() < MAX_UNREPORTED {
            let Some((at, record)) = reader.ready()? else { break };
            if let Some(event) = self.to_send(subscription, &at, &record) {
                room -= 1;
                round.add(subscription, groups, event, &record);
            }
        }
        Ok(Some(round))
    }

    /// Waits for the next event that the subscription does not exclude. `None`: it excluded many, so progress should be
    /// reported first.
    async fn next_event(
        &self,
        subscription: &Subscription,
        reader: &mut EventReader,
    ) -> Result<Option<(OutgoingEvent, Record)>, LogError> {
        while reader.unreported() < MAX_UNREPORTED {
            let (at, record) = reader.next().await?;
            if let Some(event) = self.to_send(subscription, &at, &record) {
                return Ok(Some((event, record)));
            }
        }
        Ok(None)
    }

    /// The event of a new record. `None`: the subscription excludes it.
    fn to_send(&self, subscription: &Subscription, at: &Cursor, record: &Record) -> Option<OutgoingEvent> {
        let Cursor { topic, partition, offset, topic_id, .. } = at.clone();
        let call = Call { topic, partition, offset, time: record.time.0, topic_id, ..Call::default() };
        let body = self.context.body_of(subscription, &call, record)?;
        Some(OutgoingEvent { call, body: Some(body) })
    }

    /// Sends the events of a group, up to the first that fails.
    async fn send_queue(&self, subscription: &Subscription, mut queue: GroupQueue) -> Report {
        let mut report = Report::default();
        while let Some(mut event) = queue.events.pop_front() {
            if !report.attempts.is_empty() && !self.is_active().await {
                // It was paused or deleted since the last call. The remaining events stay pending.
                let calls = std::iter::once(event).chain(queue.events).map(|event| event.call).collect();
                report.groups.push(GroupReport { group: queue.group, calls, tried: None });
                break;
            }
            let age = self.context.now().saturating_sub(event.call.time);
            let is_late = subscription.max_age > 0 && age > subscription.max_age;
            let response = if is_late && queue.failed == 0 && event.call.redriven == 0 {
                WebhookResponse { outcome: Outcome::Expired, result: "too old".into(), retry_after: Duration::ZERO }
            } else {
                self.send(subscription, &event.call, event.body.take()).await
            };
            let id = id_of(&event.call);
            report.attempts.push(Attempt { id, at: self.context.now(), result: response.result.clone() });
            report.delivered += u64::from(response.outcome == Outcome::Delivered);
            if queue.is_new && response.outcome == Outcome::Delivered {
                continue;
            }
            report.gone = response.outcome == Outcome::Gone;
            let tried = Tried {
                call: Some(event.call.clone()),
                failed: queue.failed,
                outcome: response.outcome.into(),
                result: response.result,
                retry_after: u64::try_from(response.retry_after.as_micros()).unwrap_or(u64::MAX),
            };
            let new = std::iter::once(event).chain(queue.events.drain(..)).filter(|_| queue.is_new);
            let calls = new.map(|event| event.call).collect();
            report.groups.push(GroupReport { group: queue.group, calls, tried: Some(tried) });
            break;
        }
        report
    }

    async fn is_active(&self) -> bool {
        let found = state::subscription(self.context.services, self.id, self.min_offset).await;
        found.is_ok_and(|found| found.is_some_and(|found| found.status() == Status::Active))
    }

    /// Makes a call. Reads the event first if there is no body.
    async fn send(&self, subscription: &Subscription, call: &Call, body: Option<Vec<u8>>) -> WebhookResponse {
        let body = match body {
            Some(body) => Ok(body),
            None => {
                let read = W::timeout(READ_TIMEOUT, self.read_body(subscription, call)).await;
                read.unwrap_or_else(|_| Err(LogError::Unavailable(format!("reading event {} timed out", id_of(call)))))
            }
        };
        match body {
            Ok(body) => {
                let request = WebhookRequest {
                    url: subscription.url.clone(),
                    id: self.message_id(call),
                    timestamp: self.context.log.env().clock.now().0 / 1_000_000,
                    secrets: subscription.secrets.clone(),
                    content_type: message::media_type_of(self.context.formats, subscription, &call.topic),
                    body,
                };
                (self.context.transport)(request).await
            }
            Err(error) => {
                let result = format!("the event cannot be read: {error}");
                WebhookResponse { outcome: Outcome::Failed, result, retry_after: Duration::ZERO }
            }
        }
    }

    /// The id that the receiver sees. Events after a restore may have offsets that it has seen from the old cluster.
    fn message_id(&self, call: &Call) -> String {
        match self.restore_before(call.time) {
            Some(restore) => format!("{}~{}", id_of(call), restore / 1_000_000),
            None => id_of(call),
        }
    }

    /// The time of the last restore of the cluster before an event with this log time.
    fn restore_before(&self, time: u64) -> Option<u64> {
        self.context.log.restore_times().into_iter().map(|restore| restore.0).rfind(|restore| *restore <= time)
    }

    /// Reads the event of a retry again, and returns its body.
    async fn read_body(&self, subscription: &Subscription, call: &Call) -> Result<Vec<u8>, LogError> {
        let none = || LogError::Unavailable(format!("event {} does not exist any more", id_of(call)));
        if event_reader::successor(self.context.log, &call.topic, call.topic_id).is_some() {
            return Err(none());
        }
        let mut records = streams::follow_partition(
            self.context.log,
            &call.topic,
            call.partition,
            call.offset,
            streams::OnTrim::Fail,
        )?;
        let (_, record) = records.next().await.ok_or_else(none)??;
        let body = self.context.body_of(subscription, call, &record);
        let is_same =
            record.offset == call.offset && self.restore_before(record.time.0) == self.restore_before(call.time);
        body.filter(|_| is_same).ok_or_else(none)
    }

    /// Sends a report to the webhook service until it is answered. `false`: it was refused, because another node has
    /// reported later results, or the subscription was deleted.
    async fn report(&mut self, report: Report) -> bool {
        let options = CommandOptions::new(self.context.services.new_id());
        let command = pb::Command { command: Some(Command::Report(report)) };
        loop {
            match self.context.services.command::<Webhook>(self.id, &command, &options).await {
                Ok(accepted) => {
                    self.wait_for(&accepted.positions);
                    return true;
                }
                Err(CommandError::Refused(refusal)) => {
                    self.wait_for(&refusal.positions);
                    return false;
                }
                Err(CommandError::Mismatch) => return false,
                // If this node is not the leader any more, this sender is dropped soon.
                Err(error) => tracing::debug!(subscription = self.id, %error, "sending a report again"),
            }
            W::sleep(PAUSE).await;
        }
    }

    /// Makes later reads wait for the result of a report.
    fn wait_for(&mut self, positions: &[Position]) {
        let own = positions.iter().filter(|position| position.topic == Webhook::NAME);
        self.min_offset = own.fold(self.min_offset, |offset, position| offset.max(position.offset));
    }
}

impl Round {
    /// Adds a new event: to the queue of its group, or to `blocked` if the group has pending calls.
    fn add(
        &mut self,
        subscription: &Subscription,
        groups: &BTreeMap<String, Group>,
        event: OutgoingEvent,
        record: &Record,
    ) {
        let key = record.key.as_deref().map(String::from_utf8_lossy).filter(|_| subscription.ordered);
        let group = match key {
            Some(key) => group_of_key(&event.call, &key),
            None => id_of(&event.call),
        };
        if groups.contains_key(&group) {
            self.blocked.push(GroupReport { group, calls: vec![event.call], tried: None });
            return;
        }
        match self.queues.iter_mut().find(|queue| queue.group == group) {
            Some(queue) => queue.events.push_back(event),
            None => self.queues.push(GroupQueue { group, is_new: true, failed: 0, events: [event].into() }),
        }
    }
}
