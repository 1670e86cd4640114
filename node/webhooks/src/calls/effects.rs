//! Carries out the two effects (work outside of a decision) that the webhook service asks for. `read` waits for new events of a
//! subscription, and returns a report: the offsets read and the calls to make. `call` sends the HTTP request for the first call of a
//! group. A group is a queue of pending calls: all those with one key if the subscription is ordered, otherwise a single call.
use super::{
    Transport, WebhookRequest, WebhookResponse,
    event_reader::{self, EventReader},
    message,
    state::StateReader,
};
use crate::{
    BodyFormat,
    proto::{
        self as pb, Attempt, Call, Cursor, GroupReport, Outcome, Range, Report, Status, Subscription, Tried,
        command::Command,
    },
    rules::{MakeCall, PARTITIONS_PER_GROUP, ReadEvents, Webhook, group_of_key, groups_per_decision, id_of},
};
use corduroy_log::{
    Log, LogError, PartitionId, Record, Timestamp,
    world::{self, Instant},
};
use corduroy_runtime::{
    calls::Services,
    service::{Contract as _, EffectResult, Job, decision_limit},
    streams,
};
use futures::StreamExt as _;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Maximum number of pending calls of a subscription. At this limit no new events are read; they stay in their topics.
const MAX_PENDING: usize = 1000;
/// If the subscription excludes all new records, progress is reported when the report is full, or after this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How often a reader that waits looks at its subscription.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for reading an event again.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of bodies that are kept for their first call, and the maximum bytes of each.
const KEPT_BODIES: usize = 4096;
const KEPT_BYTES: usize = 8 << 10;

/// The state that the effects on one node share. Both maps are only caches.
pub(crate) struct Functions {
    transport: Transport,
    formats: Vec<BodyFormat>,
    /// The reader of each subscription, kept between two of its reads.
    readers: Mutex<BTreeMap<String, EventReader>>,
    /// By subscription and id of the call.
    bodies: Mutex<BTreeMap<(String, String), Body>>,
}

/// What a request takes from its record.
struct Body {
    json: Vec<u8>,
    traceparent: Option<String>,
}

/// How much a report may have, so that its decision fits the limits of the node.
#[derive(Clone, Copy)]
struct Room {
    calls: usize,
    /// Each record may be of another partition, so this also limits the cursors.
    records: usize,
}

impl Room {
    fn of(log: &Log) -> Self {
        let groups = groups_per_decision(Some(decision_limit(log.limits())));
        Room { calls: groups, records: groups * PARTITIONS_PER_GROUP }
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Functions {
    pub(crate) fn new(transport: Transport, formats: Vec<BodyFormat>) -> Self {
        Functions { transport, formats, readers: Mutex::default(), bodies: Mutex::default() }
    }

    /// Waits until there is something to report for a subscription, or until it is deleted.
    pub(crate) async fn read(&self, job: Job<ReadEvents>) -> EffectResult<ReadEvents> {
        loop {
            match self.next_report(StateReader::of(&job), &job.key).await {
                Ok(report) => return Ok(pb::Command { command: Some(Command::Report(report)) }),
                // Retry here at a fixed interval, without backoff: a deleted topic must not delay the other topics of the subscription.
                Err(error) => {
                    tracing::warn!(subscription = job.key, %error, "cannot read the events of a webhook; retrying")
                }
            }
            world::sleep(4 * POLL_INTERVAL).await;
        }
    }

    async fn next_report(&self, state: StateReader<'_>, id: &str) -> Result<Report, LogError> {
        let services = state.services;
        let log = services.log()?;
        let room = Room::of(log);
        let began = Instant::now();
        let mut kept = lock(&self.readers).remove(id);
        while let Some(subscription) = state.subscription(id).await? {
            let reader = kept.take().filter(|reader| reader.continues(&subscription.cursors));
            let reader = kept.insert(reader.unwrap_or_else(|| EventReader::new(log, &subscription.cursors)));

            // Check this after the reader has opened the topics. Otherwise it could read a recreated topic from a cursor of the old one.
            // Cursors that do not fit come in the next report.
            let mut recreated = Vec::from_iter(event_reader::recreated(log, &subscription.cursors).take(room.records));
            if recreated.is_empty() {
                recreated = event_reader::restored(log, &subscription);
            }
            if !recreated.is_empty() {
                return Ok(Report { recreated, ..Report::default() });
            }

            let added = Vec::from_iter(event_reader::added(log, &subscription.cursors).take(room.records));
            if !added.is_empty() {
                return Ok(Report { added, ..Report::default() });
            }

            let free = match subscription.status() {
                Status::Active => MAX_PENDING.saturating_sub(state.pending_calls(id).await?.len()),
                Status::Paused => 0,
            };
            let groups =
                self.new_calls(services, &subscription, reader, Room { calls: room.calls.min(free), ..room }).await?;

            // The subscription may have been paused during the wait. Then its events stay in their topics.
            if state.subscription(id).await?.is_none_or(|now| now.status() == Status::Paused) {
                kept = None;
                lock(&self.bodies).retain(|(subscription, _), _| subscription != id);
                continue;
            }

            let enough = if began.elapsed() < REPORT_INTERVAL { room.records as u64 } else { 1 };
            if !groups.is_empty() || reader.unreported() >= enough {
                let at = log.env().clock.now().0;
                let attempts =
                    reader.take_missed().iter().map(|missed| record_missed(services, id, missed, at)).collect();
                let report = Report { ranges: reader.take_unreported(), groups, attempts, ..Report::default() };
                lock(&self.readers).extend(kept.map(|reader| (id.to_owned(), reader)));
                return Ok(report);
            }
        }
        Ok(Report::default())
    }

    /// Waits up to `POLL_INTERVAL` for an event. Returns calls for the events that are available then, as far as there is `room`.
    async fn new_calls(
        &self,
        services: &Services,
        subscription: &Subscription,
        reader: &mut EventReader,
        mut room: Room,
    ) -> Result<Vec<GroupReport>, LogError> {
        if room.calls == 0 {
            world::sleep(POLL_INTERVAL).await;
            return Ok(Vec::new());
        }

        let mut groups: Vec<GroupReport> = Vec::new();
        let mut next = world::timeout(POLL_INTERVAL, reader.next()).await.ok().transpose()?;
        while let Some((Cursor { topic, partition, offset, topic_id, .. }, record)) = next {
            let call = Call { topic, partition, offset, time: record.time.0, topic_id, ..Call::default() };
            if let Some(body) = self.body_of(services, subscription, &call, &record)? {
                self.keep_body(subscription, &call, body);

                let key = record.key.as_deref().map(String::from_utf8_lossy).filter(|_| subscription.ordered);
                let group = key.map_or_else(|| id_of(&call), |key| group_of_key(&call, &key));
                match groups.iter_mut().find(|other| other.group == group) {
                    Some(same) => same.calls.push(call),
                    None => groups.push(GroupReport { group, calls: vec![call] }),
                }
                room.calls -= 1;
            }
            next = if room.calls > 0 && reader.unreported() < room.records as u64 { reader.ready()? } else { None };
        }
        Ok(groups)
    }

    /// `None`: the subscription excludes the record.
    fn body_of(
        &self,
        services: &Services,
        subscription: &Subscription,
        call: &Call,
        record: &Record,
    ) -> Result<Option<Body>, LogError> {
        let decoder = services.decoder(&call.topic);
        let json = message::body_of(&services.log()?.cluster(), &decoder, &self.formats, subscription, call, record);
        Ok(json.map(|json| Body { json, traceparent: streams::traceparent_of(record) }))
    }

    fn keep_body(&self, subscription: &Subscription, call: &Call, body: Body) {
        let mut bodies = lock(&self.bodies);
        // Clear the cache when it is full: if another leader makes a call, nothing else removes its body here.
        if bodies.len() == KEPT_BODIES {
            bodies.clear();
        }
        if body.json.len() <= KEPT_BYTES {
            bodies.insert((subscription.id.clone(), id_of(call)), body);
        }
    }

    /// Makes the first call of a group, with the current settings of its subscription.
    pub(crate) async fn call(&self, job: Job<MakeCall>) -> EffectResult<MakeCall> {
        let services = job.services();
        let state = StateReader::of(&job);
        let subscription = state.subscription(&job.key).await?.filter(|found| found.status() == Status::Active);
        let group = state.group(&job.data.group).await?;
        let call = group.calls.first().cloned();

        let is_expired = |max_age: u64, call: &Call| {
            max_age > 0 && job.time.0.saturating_sub(call.time) > max_age && group.failed == 0 && call.redriven == 0
        };
        let log = services.log()?;
        let response = match (&subscription, &call) {
            (Some(_), Some(call)) if is_lost(log, call) => {
                no_call(Outcome::Lost, "a restore has lost the event".into())
            }
            (Some(found), Some(call)) if is_expired(found.max_age, call) => no_call(Outcome::Expired, "too old".into()),
            (Some(found), Some(call)) => match self.request(services, found, call).await {
                Ok(request) => (self.transport)(request).await,
                Err(error) => no_call(Outcome::Failed, format!("the event cannot be read: {error}")),
            },
            _ => no_call(Outcome::Skipped, String::new()),
        };

        let tried = Tried {
            call,
            group: job.data.group,
            outcome: response.outcome.into(),
            result: response.result,
            retry_after: u64::try_from(response.retry_after.as_micros()).unwrap_or(u64::MAX),
        };
        Ok(pb::Command { command: Some(Command::Tried(tried)) })
    }

    async fn request(
        &self,
        services: &Services,
        subscription: &Subscription,
        call: &Call,
    ) -> Result<WebhookRequest, LogError> {
        let log = services.log()?;
        let id = id_of(call);
        let kept = lock(&self.bodies).remove(&(subscription.id.clone(), id.clone()));
        let body = match kept {
            Some(body) => Some(body),
            None => match world::timeout(READ_TIMEOUT, read_again(log, call)).await {
                Ok(record) => {
                    record?.map(|record| self.body_of(services, subscription, call, &record)).transpose()?.flatten()
                }
                Err(_) => return Err(LogError::Unavailable(format!("reading event {id} timed out"))),
            },
        };
        let body = body.ok_or_else(|| LogError::Unavailable(format!("event {id} does not exist any more")))?;

        Ok(WebhookRequest {
            body: body.json,
            traceparent: body.traceparent,
            // Events after a restore may have offsets that the receiver has seen from the old cluster.
            id: restore_before(log, call.time).map(|restore| format!("{id}~{}", restore / 1_000_000)).unwrap_or(id),
            url: subscription.url.clone(),
            timestamp: log.env().clock.now().0 / 1_000_000,
            secrets: subscription.secrets.clone(),
            content_type: message::media_type_of(&self.formats, subscription, &call.topic),
        })
    }
}

fn no_call(outcome: Outcome, result: String) -> WebhookResponse {
    WebhookResponse { outcome, result, retry_after: Duration::ZERO }
}

/// Raises an alert for events that the retention of their topic has deleted before they were read. Returns an entry for
/// the latest deliveries.
fn record_missed(services: &Services, id: &str, missed: &Range, at: u64) -> Attempt {
    let Range { topic, partition, from, to } = missed;
    let result = format!("{} events of {topic}/{partition} were deleted before they were sent", to - from);
    services.loops().record_missed_events(Webhook::NAME, format!("webhook {id}: {result}"));
    Attempt { id: format!("{partition}-{from}"), at, result }
}

/// The time of the last restore of the cluster before an event with this log time.
fn restore_before(log: &Log, time: u64) -> Option<u64> {
    log.restore_times().into_iter().map(|restore| restore.0).rfind(|restore| *restore <= time)
}

/// Whether the old cluster has queued this call for an event that its backup lacks.
fn is_lost(log: &Log, call: &Call) -> bool {
    let topic = log.topic(&call.topic).filter(|topic| [0, topic.id].contains(&call.topic_id));
    let end =
        topic.and_then(|topic| log.restored_end(PartitionId::new(topic.id, call.partition), Timestamp(call.time)));
    end.is_some_and(|end| call.offset >= end)
}

/// The record of a call. `None`: another record has its position now.
async fn read_again(log: &Log, call: &Call) -> Result<Option<Record>, LogError> {
    if event_reader::successor(log, &call.topic, call.topic_id).is_some() {
        return Ok(None);
    }

    let mut records = streams::follow_partition(log, &call.topic, call.partition, call.offset, streams::OnTrim::Fail)?;
    let record = records.next().await.transpose()?.map(|found| found.record);
    Ok(record.filter(|record| {
        record.offset == call.offset && restore_before(log, record.time.0) == restore_before(log, call.time)
    }))
}
