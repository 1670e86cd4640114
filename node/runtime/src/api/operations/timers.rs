//! `/_corduroy/timers`: lists and cancels the pending timers and effects of all services. A timer is an input that a service has scheduled
//! for itself. An effect is a call to the outside; it is stored as a timer that is due at its next attempt.
use super::{Reason, hidden_text, partitions_of, required_reason};
use crate::{
    api::http::{
        Call, Command, Json, Limit, Path, Problem, ProblemKind, Query, Routes, ServicePartition, get, post, time,
    },
    engine::calls::derived_id,
    security::access::Right,
    service::{Content, state::stable_id},
};
use axum::http::StatusCode;
use corduroy_log::Log;
use corduroy_proto::runtime::{self as pb, command_call, query_call};
use futures::future;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(super) fn routes() -> Routes {
    let list = get(list)
        .summary("List timers")
        .query::<Limit>()
        .query::<Filter>()
        .json::<Vec<Timer>>(StatusCode::OK, "earliest first");
    let show = get(show)
        .summary("Get a timer or an effect")
        .json::<Timer>(StatusCode::OK, "it is pending")
        .refuses(&["unknown-timer"]);
    let cancel = post(cancel)
        .summary("Cancel a timer or an effect")
        .optional_body::<Reason>()
        .example(r#"{"reason":"it crashes the service"}"#)
        .json::<CancelledTimer>(StatusCode::OK, "cancelled; an effect is a dead letter now")
        .refuses(&["unknown-timer", "rule-violated"]);

    Routes::new()
        .route("/_corduroy/timers", list)
        .route("/_corduroy/timers/{id}", show)
        .route("/_corduroy/timers/{id}/cancel", cancel)
        .needs(Right::Operate)
}

#[derive(Deserialize, JsonSchema)]
struct Filter {
    /// Only those of this service.
    service: Option<String>,
    /// Only those of this aggregate.
    key: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Timer {
    /// An effect keeps it in all its attempts.
    pub id: String,
    /// `timer` or `effect`.
    pub kind: String,
    pub service: String,
    pub key: String,
    /// Its name, its schedule, or the attempts of an effect, for people.
    pub name: String,
    /// Why the last attempt of an effect has failed.
    pub error: Option<String>,
    /// Log time at which it fires, as RFC 3339.
    pub due: String,
    /// It is an effect that runs now, or waits for its turn.
    pub in_progress: bool,
    /// Name of the command that it sends to its service, or of the effect.
    pub command: String,
    /// The fields of the command.
    pub data: Value,
}

/// Lists the timers that are due next, earliest first.
async fn list(
    call: Call,
    Query(filter): Query<Filter>,
    Query(limit): Query<Limit>,
) -> Result<Json<Vec<Timer>>, Problem> {
    let limit = limit.rows()? as usize;
    let partitions = partitions_of(&call, filter.service.as_deref())?;
    let answers = partitions.iter().map(|at| call.query(*at, query_call::What::Timers(true)));
    let answers = future::try_join_all(answers).await?;

    let mut timers: Vec<_> = partitions
        .iter()
        .zip(answers)
        .flat_map(|(at, answer)| answer.timers.into_iter().map(move |timer| (at, timer)))
        .collect();
    if let Some(key) = &filter.key {
        timers.retain(|(at, timer)| timer.key == *key && hidden_text(&call, at.service).is_none());
    }
    timers.sort_by_key(|(_, timer)| timer.due);

    let log = call.log()?;
    Ok(Json(timers.into_iter().take(limit).map(|(at, timer)| Timer::new(&call, log, *at, timer)).collect()))
}

/// The parts of the id of a timer: `billing-2-t17` is number 17 of `billing/2`.
struct TimerId<'i> {
    at: ServicePartition<'i>,
    number: u64,
}

/// The id of a timer or an effect, as all commands and pages show it.
pub(super) fn id_of(at: &ServicePartition<'_>, number: u64) -> String {
    format!("{}-{}-t{number}", at.service, at.partition)
}

fn parse_id(id: &str) -> Option<TimerId<'_>> {
    let mut parts = id.rsplitn(3, '-');
    let number = parts.next()?.strip_prefix('t')?.parse().ok()?;
    let partition = parts.next()?.parse().ok()?;
    Some(TimerId { at: ServicePartition { service: parts.next()?, partition }, number })
}

/// Parses an id, and checks that its partition exists.
fn locate<'i>(call: &Call, id: &'i str) -> Result<TimerId<'i>, Problem> {
    let parsed = parse_id(id).ok_or_else(|| unknown(id))?;
    if call.service_partitions(Some(parsed.at.service)).contains(&parsed.at) { Ok(parsed) } else { Err(unknown(id)) }
}

fn unknown(id: &str) -> Problem {
    let detail = format!("no timer or effect {id} is pending: `timers` lists those that are");
    Problem::new(ProblemKind::UNKNOWN_TIMER, detail).with("id", id)
}

async fn show(call: Call, Path(id): Path<String>) -> Result<Json<Timer>, Problem> {
    let TimerId { at, number } = locate(&call, &id)?;
    let timer = call.query(at, query_call::What::Timer(number)).await?.timers.pop().ok_or_else(|| unknown(&id))?;
    Ok(Json(Timer::new(&call, call.log()?, at, timer)))
}

#[derive(Serialize, JsonSchema)]
struct CancelledTimer {
    id: String,
    state: &'static str,
    reason: String,
}

async fn cancel(
    call: Call,
    Path(id): Path<String>,
    request: Option<Json<Reason>>,
) -> Result<Json<CancelledTimer>, Problem> {
    let reason = required_reason(request)?;
    call.audit_object(&format!("({reason})"));
    let TimerId { at, number } = locate(&call, &id)?;

    let what = command_call::What::Cancel(pb::CancelCall { timer: number, reason: reason.clone() });
    call.send(Command { id: derived_id(call.command_id("timers"), &id), at, key: "", what, user: None }).await?;
    Ok(Json(CancelledTimer { id, state: "cancelled", reason }))
}

impl Timer {
    fn new(call: &Call, log: &Log, at: ServicePartition<'_>, timer: pb::Timer) -> Self {
        let command = match &timer.effect {
            Some(effect) => Content::of_effect(&effect.name, &timer.command),
            None => call.services().decoder(at.service).command(&timer.command),
        };
        let is_running = !log.is_service_held(at.service) && !log.is_paused(at.service);
        let in_progress = timer.effect.is_some() && timer.due <= call.now().0 && is_running;

        let timer = Timer {
            id: id_of(&at, stable_id(&timer)),
            kind: if timer.effect.is_some() { "effect" } else { "timer" }.to_owned(),
            service: at.service.to_owned(),
            name: name_of(&timer) + if in_progress { ", in progress" } else { "" },
            in_progress,
            error: timer.effect.map(|effect| effect.error).filter(|error| !error.is_empty()),
            due: time::show(timer.due),
            command: command.name,
            data: command.data,
            key: timer.key,
        };

        let Some(hidden) = hidden_text(call, at.service) else { return timer };
        let error = timer.error.map(|_| hidden.clone());
        Timer { key: hidden.clone(), name: hidden, error, data: Value::Null, ..timer }
    }
}

fn name_of(timer: &pb::Timer) -> String {
    match &timer.effect {
        Some(_) if timer.tries == 0 => "effect".into(),
        Some(_) => format!("effect, attempt {}", timer.tries + 1),
        None if timer.name.is_empty() => "retry".into(),
        None if timer.schedule.is_empty() => timer.name.clone(),
        None if timer.name.starts_with('_') => timer.schedule.clone(),
        None => format!("{}: {}", timer.name, timer.schedule),
    }
}
