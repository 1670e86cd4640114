//! The page "Groups", and the page of one consumer group, which can reset its offsets and delete it.
use super::{
    HOME, format,
    page_request::{FormToken, PageRequest, field},
};
use crate::{
    api::{
        http::escaped,
        operations::groups::{Group, GroupSummary, OffsetChange},
    },
    security::access::{Right, consumer_of},
};
use askama::Template;
use axum::{body::Bytes, extract::Path, response::Response};
use serde_json::json;

#[derive(Template)]
#[template(path = "groups.html")]
struct Groups {
    groups: Vec<GroupSummary>,
}

#[derive(Template)]
#[template(path = "group.html")]
struct Details {
    form_token: FormToken,
    group: Group,
    topics: Vec<String>,
    may_change: bool,
}

/// The offsets that a reset would set, with the form that confirms it.
#[derive(Template)]
#[template(path = "group_reset.html")]
struct ResetPreview<'a> {
    form_token: FormToken,
    name: &'a str,
    /// As the route takes it.
    to: String,
    /// Empty: all topics of the group.
    topic: String,
    changes: Vec<OffsetChange>,
}

fn route(name: &str) -> String {
    format!("/_corduroy/groups/{}", escaped(name))
}

pub(super) async fn page(request: PageRequest) -> Response {
    request.show("Groups", request.get("/_corduroy/groups").await.map(|groups| Groups { groups }))
}

pub(super) async fn one(request: PageRequest, Path(name): Path<String>) -> Response {
    let details = request.get::<Group>(&route(&name)).await.map(|group| {
        let mut topics = Vec::from_iter(group.partitions.iter().map(|partition| partition.topic.clone()));
        topics.dedup();
        let may_read = topics.iter().all(|topic| request.has(Right::Read(topic)));
        let may_change = may_read && request.has(Right::Cursor(consumer_of(&name)));
        Details { form_token: request.form_token(), group, topics, may_change }
    });
    request.show(&format!("Group {name}"), details)
}

/// Shows the new offsets, or sets them if the form has the field `confirmed`.
pub(super) async fn reset(request: PageRequest, Path(name): Path<String>, form: Bytes) -> Response {
    let is_confirmed = !field(&form, "confirmed").is_empty();
    let topic = field(&form, "topic");
    let to = match field(&form, "time") {
        time if time.is_empty() => field(&form, "to"),
        time => format::in_utc(&time),
    };

    let body = json!({ "to": to, "topic": Some(&topic).filter(|topic| !topic.is_empty()), "dryRun": !is_confirmed });
    match request.post_and_read(&format!("{}/reset", route(&name)), None, &body).await {
        Ok(changes) if !is_confirmed => {
            let preview = ResetPreview { form_token: request.form_token(), name: &name, to, topic, changes };
            request.show(&format!("Reset group {name}"), Ok(preview))
        }
        outcome => request.finish(outcome.map(drop), &format!("{HOME}/groups/{}", escaped(&name))),
    }
}

pub(super) async fn delete(request: PageRequest, Path(name): Path<String>) -> Response {
    request.finish(request.delete(&route(&name)).await, &format!("{HOME}/groups"))
}
