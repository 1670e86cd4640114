//! `/_corduroy/inspect`: shows the state of an aggregate (the entity with one key in a service) at a point in time, and the
//! events behind it. The state is computed by replaying the log through `evolve`, the service's function from a state and an
//! event to the next state. Once a retention has deleted events, only the current state is known.
use super::{dead_letters as letters, timers};
use crate::{
    api::http::{Call, Json, Path, Problem, ProblemKind, Query, Routes, ServicePartition, get, idempotency, time},
    engine::calls::{AggregateHistory, HistoryEvent, ReplayEnd},
    security::access::Right,
    service::{CommandId, Decoder, partition_of},
};
use axum::http::StatusCode;
use corduroy_log::Timestamp;
use corduroy_proto::runtime::{query_call, step::Cause};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ops::Range;

pub(super) fn routes() -> Routes {
    // The handler checks the right to the service.
    let inspect = get(inspect)
        .signed_in()
        .summary("Get the state of an aggregate at a point in time")
        .query::<InspectQuery>()
        .json::<AggregateJson>(StatusCode::OK, "the state, computed from the log")
        .refuses(&["unknown-topic", "unknown-aggregate", "not-found", "no-longer-kept", "rule-violated"]);
    Routes::new().route("/_corduroy/inspect/{service}/{key}", inspect)
}

#[derive(Deserialize, JsonSchema)]
struct InspectQuery {
    /// The offset of the last event to include, or a time: 93, 2024-07-02T12:00:00Z. Default: now.
    at: Option<String>,
    /// Adds the events, at most the latest 1000.
    #[serde(default)]
    events: bool,
}

/// The state of an aggregate at a point in time, as JSON.
#[derive(Debug, Serialize, JsonSchema)]
struct AggregateJson {
    service: String,
    partition: u32,
    key: String,
    /// The last event of the partition that is included, and its log time.
    offset: Option<u64>,
    at: Option<String>,
    /// `null`: the aggregate did not exist any more.
    state: Value,
    /// The events of the partition before this offset are deleted. So the state is the current one, and no events are listed.
    #[serde(rename = "deletedBefore", skip_serializing_if = "Option::is_none")]
    deleted_before: Option<u64>,
    #[serde(flatten)]
    history: Option<History>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct History {
    /// Number of earlier events, which are not listed.
    earlier: u64,
    events: Vec<Event>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Event {
    offset: u64,
    at: String,
    term: Option<u64>,
    event: String,
    cause: String,
    data: Value,
}

impl Event {
    fn of(at: &ServicePartition<'_>, decoder: &Decoder, event: &HistoryEvent) -> Self {
        let message = decoder.event(&event.event);
        Event {
            offset: event.offset,
            at: time::show(event.time.0),
            term: event.term,
            event: message.name,
            cause: event.cause.as_ref().map_or_else(String::new, |cause| cause_text(at, cause)),
            data: message.data,
        }
    }
}

/// Describes the input that caused an event.
pub(crate) fn cause_text(at: &ServicePartition<'_>, cause: &Cause) -> String {
    match cause {
        Cause::Command(command) => {
            let id = CommandId::from_bytes(&command.id).map(idempotency::text_of).unwrap_or_default();
            let by = if command.principal.is_empty() { "" } else { " of " };
            format!("command {id}{by}{}", command.principal)
        }
        Cause::Source(source) if source.is_state => {
            format!("a state of {}/{} before {}", source.topic, source.partition, source.offset)
        }
        Cause::Source(source) => format!("{}/{} at {}", source.topic, source.partition, source.offset),
        Cause::Timer(id) => format!("timer {}", timers::id_of(at, *id)),
        Cause::Effect(id) => format!("effect {}", timers::id_of(at, *id)),
        Cause::Schedule(_) => "schedule".into(),
        Cause::Parked(key) => format!("input that was blocked by a dead letter of {key}"),
        Cause::Redrive(redrive) => format!("retry of dead letter {}", letters::id_of(at, redrive.letter)),
        Cause::Discard(discard) => format!("discard of dead letter {}", letters::id_of(at, discard.letter)),
        Cause::Skip(skip) => {
            let event = skip.event.clone().unwrap_or_default();
            format!("{}/{} at {} is {}", event.topic, event.partition, event.offset, event.why)
        }
        Cause::Cancel(cancel) => {
            let principal = cancel.command.as_ref().map_or("", |command| command.principal.as_str());
            let by = if principal.is_empty() { "" } else { " by " };
            format!("cancellation of timer {}{by}{principal}: {}", timers::id_of(at, cancel.timer), cancel.reason)
        }
    }
}

/// The point in time to show.
#[derive(Clone, Copy, Debug)]
enum Moment {
    Now,
    /// Offset of the last event to include.
    Offset(u64),
    /// In microseconds since 1970.
    Time(u64),
}

impl Moment {
    fn parse(text: Option<&str>) -> Result<Self, Problem> {
        match text {
            None => Ok(Moment::Now),
            Some(text) if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) => {
                Ok(Moment::Offset(text.parse().unwrap_or(u64::MAX)))
            }
            Some(text) => Ok(Moment::Time(time::parse("at", text)?)),
        }
    }
}

/// An aggregate at a point in time.
struct PastAggregate<'s> {
    at: ServicePartition<'s>,
    /// The key of the aggregate, even if the request used another name.
    key: String,
    replayed: AggregateHistory,
    /// The first offset that is kept. `None`: no event is deleted.
    deleted_before: Option<u64>,
}

/// Computes the state of an aggregate at a point in time. The caller needs the right to read the service.
async fn aggregate_at<'s>(
    call: &Call,
    service: &'s str,
    key: &str,
    moment: Moment,
) -> Result<PastAggregate<'s>, Problem> {
    call.principal().require(Right::Read(service))?;
    let partitions = u32::try_from(call.service_partitions(Some(service)).len()).unwrap_or(u32::MAX);
    if partitions == 0 {
        return Err(Problem::unknown("topic", service));
    }
    if !call.services().names().contains(&service) {
        let detail =
            format!("this node lacks the rules of service {service}: ask a node that runs it, as `members` shows");
        return Err(Problem::new(ProblemKind::NOT_FOUND, detail).with("id", service).with("service", service));
    }

    let key = match call.state().key_lookups.get(service) {
        Some(lookup) => lookup(call.clone(), key.to_owned()).await?,
        None => key.to_owned(),
    };
    let at = ServicePartition { service, partition: partition_of(&key, partitions) };
    let kept = call.offsets(at).await?;
    if kept.start > 0 && matches!(moment, Moment::Now) {
        let replayed = current_state(call, at, &key).await?;
        return Ok(PastAggregate { at, key, replayed, deleted_before: Some(kept.start) });
    }

    let end = replay_end(at, kept, moment)?;
    let replayed = Box::pin(call.services().replay(service, at.partition, &key, end)).await;
    let replayed = replayed.map_err(|error| Problem::of_read(&error, &at.to_string()))?;

    if replayed.state.is_none() && replayed.events.is_empty() {
        let when = match moment {
            Moment::Now => String::new(),
            Moment::Offset(offset) => format!(" up to offset {offset}"),
            Moment::Time(time) => format!(" up to {}", time::show(time)),
        };
        let detail = format!("{key} has no events in {at}{when}");
        return Err(Problem::new(ProblemKind::UNKNOWN_AGGREGATE, detail).with("id", key));
    }
    Ok(PastAggregate { at, key, replayed, deleted_before: None })
}

/// The state that the service has now, without events.
async fn current_state(call: &Call, at: ServicePartition<'_>, key: &str) -> Result<AggregateHistory, Problem> {
    let mut answer = call.query(at, query_call::What::Get(key.to_owned())).await?;
    let Some(aggregate) = answer.aggregates.pop() else {
        let detail =
            format!("{key} has no state in {at} now. Whether it had one is unknown, because events are deleted");
        return Err(Problem::new(ProblemKind::UNKNOWN_AGGREGATE, detail).with("id", key));
    };

    let last = answer.end.checked_sub(1).map(|offset| (offset, Timestamp(answer.time)));
    Ok(AggregateHistory { state: Some(aggregate.state), last, ..AggregateHistory::default() })
}

async fn inspect(
    call: Call,
    Path((service, key)): Path<(String, String)>,
    Query(query): Query<InspectQuery>,
) -> Result<Json<AggregateJson>, Problem> {
    let moment = Moment::parse(query.at.as_deref())?;
    let PastAggregate { at, key, replayed, deleted_before } = aggregate_at(&call, &service, &key, moment).await?;

    let decoder = call.services().decoder(at.service);
    let history = query.events.then(|| History {
        earlier: replayed.earlier,
        events: replayed.events.iter().map(|event| Event::of(&at, &decoder, event)).collect(),
    });
    Ok(Json(AggregateJson {
        service: at.service.to_owned(),
        partition: at.partition,
        key,
        offset: replayed.last.map(|(offset, _)| offset),
        at: replayed.last.map(|(_, time)| time::show(time.0)),
        state: replayed.state.map_or(Value::Null, |state| decoder.state(&state).data),
        deleted_before,
        history,
    }))
}

/// Where the replay of a partition ends.
///
/// # Errors
/// The first events of the partition have been deleted, or the requested offset does not exist yet.
fn replay_end(at: ServicePartition<'_>, kept: Range<u64>, moment: Moment) -> Result<ReplayEnd, Problem> {
    let Range { start, end } = kept;
    if start > 0 {
        let why = format!(
            "the events before offset {start} of {at} are deleted, so only the current state is known: leave out `at`"
        );
        return Err(Problem::new(ProblemKind::NO_LONGER_KEPT, why)
            .with("partition", at.to_string())
            .with("start", start));
    }

    let all = ReplayEnd { end, time: Timestamp(u64::MAX) };
    match moment {
        Moment::Now => Ok(all),
        Moment::Offset(offset) if offset >= end => {
            Err(Problem::rule("at", format!("offset {offset} is past the end of {at}, which is {end}")))
        }
        Moment::Offset(offset) => Ok(ReplayEnd { end: offset + 1, ..all }),
        Moment::Time(time) => Ok(ReplayEnd { time: Timestamp(time), ..all }),
    }
}
