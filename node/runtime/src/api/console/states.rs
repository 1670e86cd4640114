//! The console page "States", which lists the aggregates of a service (its entities, one per key), and the page with the events
//! of one aggregate.
use super::{
    format::UtcTime,
    page_request::{List, PageRequest, ROWS},
    topics::indented,
};
use crate::api::http::escaped;
use askama::Template;
use axum::{extract::Path, response::Response};
use serde::Deserialize;
use serde_json::value::RawValue;

#[derive(Template)]
#[template(path = "states.html")]
struct States<'a> {
    services: Vec<&'a str>,
    /// Empty: there are no services.
    service: &'a str,
    prefix: &'a str,
    list: List<Aggregate>,
}

#[derive(Deserialize)]
struct Aggregate {
    key: String,
    state: Box<RawValue>,
}

#[derive(Deserialize, Template)]
#[template(path = "history.html")]
struct History {
    service: String,
    key: String,
    partition: u32,
    state: Box<RawValue>,
    /// The events before this offset are deleted.
    #[serde(rename = "deletedBefore")]
    deleted_before: Option<u64>,
    /// Number of events that are not listed.
    earlier: u64,
    events: Vec<Event>,
}

#[derive(Deserialize)]
struct Event {
    offset: u64,
    at: UtcTime,
    event: String,
    cause: String,
    data: Box<RawValue>,
}

pub(super) async fn page(request: PageRequest) -> Response {
    let services = request.readable_services();
    let services: Vec<&str> = services.iter().map(String::as_str).collect();
    let service = request.query("service").or(services.first().copied()).unwrap_or_default();

    let [prefix, after] = ["prefix", "after"].map(|name| request.query(name).unwrap_or_default());
    let path = format!(
        "/_corduroy/states/{}?limit={ROWS}&prefix={}&after={}",
        escaped(service),
        escaped(prefix),
        escaped(after)
    );

    let list = if service.is_empty() { Ok(List { rows: Vec::new(), next: None }) } else { request.list(&path).await };
    request.show("States", list.map(|list| States { services, service, prefix, list }))
}

pub(super) async fn history(request: PageRequest, Path((service, key)): Path<(String, String)>) -> Response {
    let path = format!("/_corduroy/inspect/{}/{}?events=true", escaped(&service), escaped(&key));
    request.show(&format!("{service}/{key}"), request.get::<History>(&path).await)
}
