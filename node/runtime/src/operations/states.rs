//! Lists the current states of the aggregates of a service.
use crate::http::{Answer, HttpCall, Page, Problem, pages};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use std::sync::Arc;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Aggregate {
    key: String,
    state: Value,
}

pub(super) async fn all(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let service = request.param("topic");
    if !request.call.services().names().contains(&service) && request.call.service_partitions(Some(service)).is_empty()
    {
        return Err(Problem::new("unknown-topic", format!("service {service} does not exist")).with("id", service));
    }
    let prefix = request.query("prefix").unwrap_or_default();
    let (found, more) = request.call.list(service, prefix, &Page::of(&request)?).await?;
    let decoder = request.call.services().decoder(service);
    let rows = found.into_iter().map(|(key, state)| Aggregate { key, state: decoder.state(&state).data });
    Ok(pages::answer(&request, &(rows.collect(), more)))
}
