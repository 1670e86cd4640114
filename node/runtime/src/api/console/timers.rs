//! The console page with the timers and effects that are due next.
use crate::api::console::{List, PageRequest, ROWS, UtcTime};
use askama::Template;
use axum::response::Response;
use serde::Deserialize;

#[derive(Template)]
#[template(path = "timers.html")]
struct Page {
    list: List<Timer>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Timer {
    id: String,
    service: String,
    key: String,
    name: String,
    error: Option<String>,
    due: UtcTime,
    in_progress: bool,
    command: String,
    data: serde_json::Value,
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let found = request.list(&format!("/_corduroy/timers?limit={ROWS}")).await;
    request.show("Timers and effects", found.map(|list| Page { list }))
}
