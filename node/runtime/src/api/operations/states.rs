//! `/_corduroy/states`: lists the current states of the aggregates of a service (its entities, one per key).
use crate::{
    api::http::{Access, Call, Paging, Path, Problem, ProblemKind, Query, Routes, get},
    engine::calls::Selection,
    service::{Page, Raw},
};
use axum::{http::StatusCode, response::Response};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(super) fn routes() -> Routes {
    let list = get(list)
        .access(Access::Topic)
        .summary("List the current states of a service")
        .query::<Paging>()
        .query::<StatesQuery>()
        .json::<Vec<Aggregate>>(StatusCode::OK, "one page of the list, ordered by key")
        .refuses(&["unknown-topic"]);
    Routes::new().route("/_corduroy/states/{topic}", list)
}

#[derive(Deserialize, JsonSchema)]
struct StatesQuery {
    /// Only keys that begin with this.
    #[serde(default)]
    prefix: String,
}

#[derive(Serialize, JsonSchema)]
struct Aggregate {
    key: String,
    state: Value,
}

async fn list(
    call: Call,
    Path(service): Path<String>,
    Query(query): Query<StatesQuery>,
    paging: Paging,
) -> Result<Response, Problem> {
    let service = service.as_str();
    if !call.services().names().contains(&service) && call.service_partitions(Some(service)).is_empty() {
        return Err(
            Problem::new(ProblemKind::UNKNOWN_TOPIC, format!("service {service} does not exist")).with("id", service)
        );
    }

    let page = paging.fill(|after, limit| fetch(&call, service, &query.prefix, after, limit), |_| true).await?;
    let decoder = call.services().decoder(service);
    let rows = page.rows.into_iter().map(|row| Aggregate { key: row.key, state: decoder.state(&row.state.0).data });
    Ok(paging.respond(Vec::from_iter(rows), page.next))
}

async fn fetch(call: &Call, service: &str, prefix: &str, after: String, limit: u32) -> Result<Page<Raw>, Problem> {
    let page = call.list(service, 0..call.partitions(service)?, Selection::Prefix(prefix), after, limit).await?;
    Ok(page.decode()?)
}
