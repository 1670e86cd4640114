//! The page "Errors": the errors of all nodes, grouped.
use super::{
    format::{self, UtcTime},
    page_request::PageRequest,
};
use crate::{monitoring::alerts, security::access::Right};
use askama::Template;
use axum::response::Response;
use serde::Deserialize;

/// Groups that the page shows, at most.
const MAX_GROUPS: usize = 200;

#[derive(Template)]
#[template(path = "errors.html")]
struct Errors {
    groups: Vec<ErrorGroup>,
    /// Number of older groups.
    omitted: usize,
    /// The topic of the errors has no leader, so nodes cannot report any.
    is_incomplete: bool,
    may_operate: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ErrorGroup {
    fingerprint: String,
    kind: String,
    service: String,
    text: String,
    count: u64,
    first_at: UtcTime,
    last_at: UtcTime,
    nodes: Vec<u64>,
}

pub(super) async fn page(request: PageRequest) -> Response {
    let page = request.get::<Vec<ErrorGroup>>("/_corduroy/errors").await.map(|mut groups| {
        let omitted = groups.len().saturating_sub(MAX_GROUPS);
        groups.truncate(MAX_GROUPS);
        let is_incomplete = request.lacks_leader(alerts::TOPIC, 0);
        Errors { groups, omitted, is_incomplete, may_operate: request.has(Right::Operate) }
    });
    request.show("Errors", page)
}
