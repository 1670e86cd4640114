//! Lists the running checkouts, and the events of an order in all services.
use crate::{
    dates, ids,
    order::{
        lookup,
        rules::{Order, StatusNames, of_status, participant_name, step},
    },
};
use corduroy_log::LogError;
use corduroy_node::{
    client::Services,
    http::{Answer, Call, Chunk, HttpCall, Page, Problem, pages},
    service::{Contract as _, partition_of},
};
use corduroy_shop_proto::order::{self as pb, Status, state::State};
use futures::{StreamExt as _, stream};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Events of an order that are read at a time.
const READS: usize = 8;
/// Time limit for reading one event.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The index lists orders with a running checkout under this status.
const PENDING: &str = "Pending";

/// The checkout of an order, as JSON.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Saga {
    order_id: String,
    attempt: u32,
    state: &'static str,
    /// The service it is waiting for.
    step: Option<&'static str>,
    since: Option<String>,
    deadline: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeline: Option<Vec<EventJson>>,
}

/// One event of the timeline, as JSON.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct EventJson {
    /// `None`: the event is no longer kept.
    at: Option<String>,
    partition: String,
    offset: u64,
    event: String,
    term: Option<u64>,
    /// Milliseconds since the previous event.
    took_ms: u64,
}

impl Saga {
    fn of(order: &pb::Order) -> Self {
        let running = matches!(order.status(), Status::Reserving | Status::Releasing);
        Saga {
            order_id: order.id.clone(),
            attempt: order.attempt,
            state: StatusNames::of(order).own,
            step: step(order).map(participant_name),
            since: running.then(|| dates::show(order.since)),
            deadline: (order.deadline != 0).then(|| dates::show(order.deadline)),
            timeline: None,
        }
    }
}

pub(crate) async fn all(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let older = request.query("older").map(humantime::parse_duration).transpose();
    let older = older.map_err(|_| Problem::malformed("older", "expected a duration such as 30s"))?;
    let (orders, more) = page_of(&request.call, request.query("state"), older, &Page::of(&request)?).await?;
    Ok(pages::answer(&request, &(orders.iter().map(Saga::of).collect::<Vec<_>>(), more)))
}

/// A page of orders with a running checkout, and the key after which the next page starts. `state` and `older` are
/// optional filters: the state of the checkout, and its minimum age.
pub(crate) async fn page_of(
    call: &Call,
    state: Option<&str>,
    older: Option<Duration>,
    page: &Page,
) -> Result<(Vec<pb::Order>, Option<String>), Problem> {
    ids::one_of("state", state, &["reserving", "releasing"])?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let before = older.map(|older| u64::try_from(now.saturating_sub(older).as_micros()).unwrap_or(u64::MAX));
    let keep = |order: &pb::Order| {
        matches!(order.status(), Status::Reserving | Status::Releasing)
            && state.is_none_or(|state| StatusNames::of(order).own.eq_ignore_ascii_case(state))
            && before.is_none_or(|before| order.since <= before)
    };
    let by = of_status(PENDING);
    let fetch = async |partition, after: String, size| {
        let (found, horizon) = pages::fetch_aggregates::<Order>(call, Some(&by), partition, &after, size).await?;
        let row = |(key, state): (String, pb::State)| match state.state {
            Some(State::Order(order)) => Some((key, order)),
            Some(State::Alias(_)) | None => None,
        };
        Ok(Chunk { rows: found.into_iter().filter_map(row).collect(), horizon })
    };
    page.collect(call.partitions::<Order>()?, fetch, keep).await
}

/// The checkout of an order, running or not, with its timeline.
pub(crate) async fn one(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let order = lookup::order(&request, "order").await?;
    let entries = timeline(&request.call, &order).await?;
    let mut before = None;
    let events = entries.into_iter().map(|entry| {
        let took_ms = entry.time.zip(before).map_or(0, |(time, before)| time.saturating_sub(before) / 1000);
        before = entry.time;
        EventJson {
            at: entry.time.map(dates::show),
            partition: format!("{}/{}", entry.topic, entry.partition),
            offset: entry.offset,
            event: entry.event,
            term: entry.term,
            took_ms,
        }
    });
    Ok(Answer::json(&Saga { timeline: Some(events.collect()), ..Saga::of(&order) }))
}

/// The events of an order, and the latest answer of each participant, sorted by log time.
pub(crate) async fn timeline(call: &Call, order: &pb::Order) -> Result<Vec<TimelineEntry>, Problem> {
    let home = partition_of(&order.id, call.partitions::<Order>()?);
    let mut reads = Vec::new();
    for offset in &order.history {
        reads.push(read(call.services(), Order::NAME, home, *offset));
    }
    for hold in order.holds.iter().filter(|hold| hold.position > 0) {
        reads.push(read(call.services(), participant_name(hold.participant()), hold.partition, hold.position - 1));
    }
    let mut entries: Vec<TimelineEntry> = Vec::new();
    let mut reads = stream::iter(reads).buffered(READS);
    while let Some(entry) = reads.next().await {
        entries.push(entry.map_err(|error| Problem::of_read(&error, &format!("{}/{home}", Order::NAME)))?);
    }
    entries.sort_by_key(|entry| entry.time);
    Ok(entries)
}

/// An event of a timeline.
pub(crate) struct TimelineEntry {
    pub topic: &'static str,
    pub partition: u32,
    pub offset: u64,
    /// Log time, in microseconds. `None`: the event is no longer kept.
    pub time: Option<u64>,
    pub event: String,
    pub term: Option<u64>,
}

/// Reads the event at an offset of any partition.
async fn read(
    services: &Services,
    topic: &'static str,
    partition: u32,
    offset: u64,
) -> Result<TimelineEntry, LogError> {
    let mut subscription = services.log()?.subscribe(topic, partition, offset)?;
    let missing = || LogError::Unavailable(format!("{topic}/{partition} returned no event at offset {offset}"));
    let batches = match tokio::time::timeout(READ_TIMEOUT, subscription.next_batches()).await.map_err(|_| missing())? {
        Err(LogError::Trimmed { .. }) => {
            return Ok(TimelineEntry {
                topic,
                partition,
                offset,
                time: None,
                event: "no longer kept".into(),
                term: None,
            });
        }
        batches => batches?,
    };
    let placed = batches.first().ok_or_else(missing)?;
    let record = placed.records(offset).ok().and_then(|records| records.into_iter().next()).ok_or_else(missing)?;
    Ok(TimelineEntry {
        topic,
        partition,
        offset: record.offset,
        time: Some(record.time.0),
        event: services.decoder(topic).event(&record.value).name,
        term: placed.batch.term(),
    })
}
