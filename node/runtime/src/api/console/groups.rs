//! The page "Groups", and the page of one consumer group, which can reset its offsets and delete it.
use super::{
    HOME, PageError, format,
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
use serde_json::{Value, json};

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
    /// The same, for the form.
    confirmed: String,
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

/// The value of the field `confirmed`, with which a form sends back the offsets of its preview.
pub(super) fn confirmed_field(changes: &[OffsetChange]) -> String {
    json!(changes).to_string()
}

/// Reads the field `confirmed`, for the routes that reset offsets. Null: the form has none.
pub(super) fn read_confirmed(form: &[u8]) -> Result<Value, PageError> {
    match field(form, "confirmed").as_str() {
        "" => Ok(Value::Null),
        text => serde_json::from_str(text)
            .map_err(|error| PageError::invalid(format!("confirmed: expected the offsets of a preview: {error}"))),
    }
}

/// Shows the new offsets, or sets those in the field `confirmed`.
pub(super) async fn reset(request: PageRequest, Path(name): Path<String>, form: Bytes) -> Response {
    let back = format!("{HOME}/groups/{}", escaped(&name));
    let confirmed = match read_confirmed(&form) {
        Ok(confirmed) => confirmed,
        Err(error) => return request.finish(Err(error), &back),
    };
    let is_preview = confirmed.is_null();
    let topic = field(&form, "topic");
    let to = match field(&form, "time") {
        time if time.is_empty() => field(&form, "to"),
        time => format::in_utc(&time),
    };

    let only = Some(&topic).filter(|topic| !topic.is_empty());
    let body = json!({ "to": to, "topic": only, "dryRun": is_preview, "confirmed": confirmed });
    match request.post_and_read::<Vec<OffsetChange>>(&format!("{}/reset", route(&name)), None, &body).await {
        Ok(changes) if is_preview => {
            let confirmed = confirmed_field(&changes);
            let preview = ResetPreview { form_token: request.form_token(), name: &name, to, topic, changes, confirmed };
            request.show(&format!("Reset group {name}"), Ok(preview))
        }
        outcome => request.finish(outcome.map(drop), &back),
    }
}

pub(super) async fn delete(request: PageRequest, Path(name): Path<String>) -> Response {
    request.finish(request.delete(&route(&name)).await, &format!("{HOME}/groups"))
}
