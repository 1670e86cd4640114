//! `/_corduroy/services`: lists, pauses and resumes services. While a service is paused, none of its rules run.
use crate::{
    api::http::{Call, Json, Path, Problem, ProblemKind, Routes, get, post},
    security::access::Right,
};
use axum::http::StatusCode;
use corduroy_log::CLUSTER_TOPIC;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) fn routes() -> Routes {
    const OF_CHANGES: &[&str] = &["unknown-topic", "rule-violated"];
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

    Routes::new()
        .route("/_corduroy/services", list)
        .route("/_corduroy/services/{name}", show)
        .route("/_corduroy/services/{name}/pause", pause)
        .route("/_corduroy/services/{name}/resume", resume)
        .needs(Right::Operate)
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ServiceJson {
    pub name: String,
    /// `running`, `paused`, or `held`: the cluster was restored, and is not resumed yet.
    pub state: String,
    pub partitions: u32,
}

impl ServiceJson {
    fn of(call: &Call, name: &str) -> Result<Self, Problem> {
        let log = call.log()?;
        let state = match (log.is_paused(name), log.is_held()) {
            (true, _) => "paused",
            (false, true) => "held",
            (false, false) => "running",
        };
        Ok(ServiceJson { name: name.to_owned(), state: state.to_owned(), partitions: count_partitions(call, name)? })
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
