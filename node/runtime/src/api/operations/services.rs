//! `/_corduroy/services`: lists, pauses and resumes services. While a service is paused, none of its rules run.
//!
//! A service can also *skip* an event of a source (a topic that it reads). That event becomes a dead letter, and no rule sees it.
use super::{Reason, required_reason};
use crate::{
    api::http::{Call, Command, Json, Path, Problem, ProblemKind, Routes, ServicePartition, get, post},
    engine::calls::derived_id,
    security::access::Right,
};
use axum::http::StatusCode;
use corduroy_log::CLUSTER_TOPIC;
use corduroy_proto::runtime::{self as pb, command_call, query_call};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) fn routes() -> Routes {
    const OF_CHANGES: &[&str] = &["unknown-topic", "rule-violated"];
    const OF_EVENTS: &[&str] = &["unknown-topic", "rule-violated", "event-already-read"];
    let list =
        get(list).summary("List services").json::<Vec<ServiceJson>>(StatusCode::OK, "all that have started, by name");
    let show = get(show)
        .summary("Get a service")
        .json::<ServiceJson>(StatusCode::OK, "the service")
        .refuses(&["unknown-topic"]);
    let pause = post(pause)
        .summary("Pause a service")
        .json::<ServiceJson>(StatusCode::OK, "paused; its leaders stop within a second")
        .refuses(OF_CHANGES);
    let resume =
        post(resume).summary("Resume a service").json::<ServiceJson>(StatusCode::OK, "resumed").refuses(OF_CHANGES);
    let show_event = get(show_event)
        .summary("Find the partitions of a service that have not read an event")
        .json::<UnreadEvent>(StatusCode::OK, "at least one can still skip it")
        .refuses(OF_EVENTS);
    let skip = post(skip)
        .summary("Skip an event of a source")
        .optional_body::<Reason>()
        .example(r#"{"reason":"it crashes the service"}"#)
        .json::<UnreadEvent>(StatusCode::OK, "these partitions keep it as a dead letter when they reach it")
        .refuses(OF_EVENTS);

    Routes::new()
        .route("/_corduroy/services", list)
        .route("/_corduroy/services/{name}", show)
        .route("/_corduroy/services/{name}/pause", pause)
        .route("/_corduroy/services/{name}/resume", resume)
        .route("/_corduroy/services/{name}/events/{topic}/{partition}/{offset}", show_event)
        .route("/_corduroy/services/{name}/events/{topic}/{partition}/{offset}/skip", skip)
        .needs(Right::Operate)
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ServiceJson {
    pub name: String,
    /// `running`; `paused`; `held`: the cluster was restored, and is not resumed yet; `stopped`: no node runs it; or
    /// `partly-stopped`: no node runs some of its partitions.
    pub state: String,
    pub partitions: u32,
}

impl ServiceJson {
    fn of(call: &Call, name: &str) -> Result<Self, Problem> {
        let log = call.log()?;
        let partitions = count_partitions(call, name)?;
        let state = match log.stopped_partitions(name) {
            _ if log.is_paused(name) => "paused",
            _ if log.is_service_held(name) => "held",
            0 => "running",
            stopped if stopped < partitions => "partly-stopped",
            _ => "stopped",
        };
        Ok(ServiceJson { name: name.to_owned(), state: state.to_owned(), partitions })
    }
}

/// The number of partitions of a service. An unknown service is refused.
fn count_partitions(call: &Call, service: &str) -> Result<u32, Problem> {
    call.log()?;
    match call.service_partitions(Some(service)).len() {
        0 => {
            let detail = format!("service {service} does not exist: `services list` shows all that do");
            Err(Problem::new(ProblemKind::UNKNOWN_TOPIC, detail).with("id", service))
        }
        count => Ok(count as u32),
    }
}

/// Waits until this node knows every pause that another one has confirmed, unless the client accepts stale data.
async fn refresh_map(call: &Call) -> Result<(), Problem> {
    call.log()?.offsets(CLUSTER_TOPIC, 0, call.consistency_without_session()).await?;
    Ok(())
}

async fn list(call: Call) -> Result<Json<Vec<ServiceJson>>, Problem> {
    refresh_map(&call).await?;
    let names = call.services().started();
    names.iter().map(|name| ServiceJson::of(&call, name)).collect::<Result<Vec<_>, _>>().map(Json)
}

async fn show(call: Call, Path(name): Path<String>) -> Result<Json<ServiceJson>, Problem> {
    refresh_map(&call).await?;
    ServiceJson::of(&call, &name).map(Json)
}

async fn pause(call: Call, Path(name): Path<String>) -> Result<Json<ServiceJson>, Problem> {
    set_paused(&call, &name, true).await
}

async fn resume(call: Call, Path(name): Path<String>) -> Result<Json<ServiceJson>, Problem> {
    set_paused(&call, &name, false).await
}

async fn set_paused(call: &Call, name: &str, is_paused: bool) -> Result<Json<ServiceJson>, Problem> {
    // A request that has waited at this node must not undo a later one.
    call.entrance().confirm_recent().await?;
    count_partitions(call, name)?;

    Box::pin(call.log()?.set_paused(name, is_paused)).await?;
    ServiceJson::of(call, name).map(Json)
}

/// An event of a source of the service `name`.
#[derive(Deserialize)]
struct EventPath {
    name: String,
    topic: String,
    partition: u32,
    offset: u64,
}

#[derive(Serialize, JsonSchema)]
struct UnreadEvent {
    service: String,
    /// Its topic, partition and offset, such as `seats/0/17`.
    event: String,
    /// The partitions of the service that have not read it yet.
    partitions: Vec<u32>,
}

impl EventPath {
    /// Checks that the service and the event exist. Returns the partitions of the service.
    async fn locate(&self, call: &Call) -> Result<Vec<ServicePartition<'_>>, Problem> {
        let EventPath { name, topic, partition, offset } = self;
        let count = count_partitions(call, name)?;

        let end = call.log()?.offsets(topic, *partition, call.consistency_without_session()).await?.end;
        if *offset >= end {
            let why = format!("{topic}/{partition} has no event at offset {offset}: its next one gets {end}");
            return Err(Problem::rule("offset", why));
        }
        Ok((0..count).map(|partition| ServicePartition { service: name, partition }).collect())
    }

    /// The response, if these partitions have not read the event.
    fn unread_by(&self, partitions: Vec<u32>) -> Result<Json<UnreadEvent>, Problem> {
        let event = format!("{}/{}/{}", self.topic, self.partition, self.offset);
        if partitions.is_empty() {
            let detail = format!("all partitions of service {} have read {event} already", self.name);
            return Err(Problem::new(ProblemKind::EVENT_ALREADY_READ, detail));
        }
        Ok(Json(UnreadEvent { service: self.name.clone(), event, partitions }))
    }
}

async fn show_event(call: Call, Path(event): Path<EventPath>) -> Result<Json<UnreadEvent>, Problem> {
    let mut unread = Vec::new();
    for at in event.locate(&call).await? {
        let cursors = call.query(at, query_call::What::Sources(true)).await?.sources;
        let cursor = cursors.iter().find(|cursor| cursor.topic == event.topic && cursor.partition == event.partition);
        if cursor.is_none_or(|cursor| cursor.offset <= event.offset) {
            unread.push(at.partition);
        }
    }
    event.unread_by(unread)
}

async fn skip(
    call: Call,
    Path(event): Path<EventPath>,
    request: Option<Json<Reason>>,
) -> Result<Json<UnreadEvent>, Problem> {
    let reason = required_reason(request)?;
    call.audit_object(&format!("({reason})"));
    let skip = pb::SkipCall { topic: event.topic.clone(), partition: event.partition, offset: event.offset, reason };

    let mut unread = Vec::new();
    for at in event.locate(&call).await? {
        let id = derived_id(call.command_id("services"), &at.to_string());
        match call.send(Command { id, at, key: "", what: command_call::What::Skip(skip.clone()), user: None }).await {
            Ok(_) => unread.push(at.partition),
            // The event may stop only the partition that it is routed to.
            Err(problem) if problem.is(ProblemKind::EVENT_ALREADY_READ) => {}
            Err(problem) => return Err(problem),
        }
    }
    event.unread_by(unread)
}
