//! HTTP routes of webhooks.
use super::{
    calls::target,
    rules::{Webhook, group_prefix, id_of, is_group},
};
use crate::{
    BodyFormat,
    config::WebhookConfig,
    proto::{self as pb, Status, command::Command, state::State},
};
use corduroy_log::Consistency;
use corduroy_node::{
    access::Right,
    http::{Answer, Call, HttpCall, Page, Problem, idempotency, pages, time},
    service::Contract as _,
};
use futures::future;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{mem, sync::Arc, time::Duration};

const CLOUD_EVENTS: &str = "cloudevents";
/// Maximum number of secrets that sign a call. Two, so that a secret can be rotated.
const MAX_SECRETS: usize = 2;
/// Groups per read.
const CHUNK: u32 = 1000;
/// Maximum length of `filter.key` in bytes. The node that sends webhooks keeps all subscriptions in memory.
const MAX_KEY: usize = 1000;

/// Body of `POST /_corduroy/webhooks`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CreateRequest {
    url: String,
    topics: Vec<String>,
    #[serde(default)]
    secrets: Vec<String>,
    #[serde(default)]
    filter: Filter,
    #[serde(default)]
    ordered: bool,
    max_age: Option<String>,
    format: Option<String>,
    from: Option<String>,
}

/// Selects events of the topics. Empty: all.
#[derive(Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
struct Filter {
    types: Vec<String>,
    key: Option<String>,
}

/// A subscription in responses.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SubscriptionJson {
    id: String,
    url: String,
    topics: Vec<String>,
    /// Names of the secrets.
    secrets: Vec<String>,
    filter: Filter,
    ordered: bool,
    max_age: Option<String>,
    format: String,
    state: &'static str,
    reason: Option<String>,
    created_at: String,
    /// Name of the credentials. Null if nobody signs in to the cluster.
    created_by: Option<String>,
    delivered: u64,
    results: Vec<AttemptJson>,
    /// Absent in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pending: Option<Vec<PendingCall>>,
}

/// A call and its result.
#[derive(Debug, Serialize, JsonSchema)]
struct AttemptJson {
    id: String,
    at: String,
    result: String,
}

/// A call that failed, or waits for an earlier one.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct PendingCall {
    pub id: String,
    pub failed: u32,
    /// Time of the next attempt, in microseconds since 1970. 0: now, or when the call before it is settled.
    #[serde(serialize_with = "time::serialize_some")]
    #[schemars(with = "Option<String>")]
    pub due: u64,
    pub result: Option<String>,
}

impl SubscriptionJson {
    fn of(found: pb::Subscription) -> Self {
        let result =
            |attempt: pb::Attempt| AttemptJson { id: attempt.id, at: time::show(attempt.at), result: attempt.result };
        let max_age = (found.max_age > 0).then(|| Duration::from_micros(found.max_age));
        SubscriptionJson {
            format: format_name(&found.format).to_owned(),
            state: match found.status() {
                Status::Active => "active",
                Status::Paused => "paused",
            },
            max_age: max_age.map(|age| humantime::format_duration(age).to_string()),
            reason: Some(found.reason).filter(|reason| !reason.is_empty()),
            created_at: time::show(found.created_at),
            created_by: Some(found.created_by).filter(|name| !name.is_empty()),
            filter: Filter { types: found.types, key: found.key },
            results: found.attempts.into_iter().map(result).collect(),
            id: found.id,
            url: found.url,
            topics: found.topics,
            secrets: found.secrets,
            ordered: found.ordered,
            delivered: found.delivered,
            pending: None,
        }
    }
}

/// The name of a format for clients. The default is stored as an empty text.
pub(crate) fn format_name(stored: &str) -> &str {
    if stored.is_empty() { CLOUD_EVENTS } else { stored }
}

fn config(call: &Call) -> &WebhookConfig {
    call.shared().expect("it is added with the routes")
}

/// Refuses a format that the program does not have, or that does not fit the topics.
fn check_format(wanted: &pb::Subscription, config: &WebhookConfig) -> Result<(), Problem> {
    match config.formats.iter().find(|format| format.name == wanted.format) {
        Some(BodyFormat { name, topic, .. }) if wanted.topics != [*topic] => {
            Err(Problem::rule("topics", format!("format {name} requires the topic {topic} and no other")))
        }
        None if !wanted.format.is_empty() => {
            let others: String = config.formats.iter().map(|format| format!(" or {}", format.name)).collect();
            Err(Problem::rule("format", format!("expected {CLOUD_EVENTS}{others}")))
        }
        _ => Ok(()),
    }
}

/// The pending calls of a group.
fn pending(group: pb::Group) -> impl Iterator<Item = PendingCall> {
    // Only the first call was attempted, so the time, failures and result of the group are its own.
    let mut due = group.due;
    let mut failed = group.failed;
    let mut result = Some(group.result).filter(|result| !result.is_empty());
    group.calls.into_iter().map(move |call| PendingCall {
        id: id_of(&call),
        failed: mem::take(&mut failed),
        due: mem::take(&mut due),
        result: result.take(),
    })
}

/// A URL for the audit log. Its query may have a secret.
fn without_query(url: &str) -> &str {
    url.split('?').next().unwrap_or_default()
}

fn check_url(url: &str, config: &WebhookConfig) -> Result<(), Problem> {
    target::check(url, &config.targets, config.loopback).map(drop).map_err(|why| Problem::rule("url", why))
}

fn check_secrets(secrets: &[String], config: &WebhookConfig) -> Result<(), Problem> {
    if let Some((at, name)) = secrets.iter().enumerate().find(|(_, name)| config.secrets.get(name).is_none()) {
        let why = format!("secret {name} is not in webhook.secrets: add it to the configuration of the nodes");
        return Err(Problem::rule(&format!("secrets[{at}]"), why));
    }
    if secrets.len() > MAX_SECRETS {
        return Err(Problem::rule("secrets", format!("expected at most {MAX_SECRETS} secrets")));
    }
    Ok(())
}

/// Refuses a filter that no event of the topics can match.
fn check_filter(call: &Call, wanted: &pb::Subscription) -> Result<(), Problem> {
    let services = wanted.topics.iter().filter(|topic| call.services().names().contains(&topic.as_str()));
    let known: Vec<Vec<String>> = services.map(|topic| call.services().decoder(topic).event_names()).collect();
    for (at, name) in wanted.types.iter().enumerate() {
        let wrong = |why: String| Err(Problem::rule(&format!("filter.types[{at}]"), why));
        // A service need not list the names of its events.
        if !known.iter().any(|names| names.is_empty() || names.contains(name)) {
            return wrong(format!("event {name} does not exist in {}", wanted.topics.join(", ")));
        }
        if wanted.types[..at].contains(name) {
            return wrong("duplicate value".into());
        }
    }
    match &wanted.key {
        Some(key) if key.len() > MAX_KEY => {
            Err(Problem::rule("filter.key", format!("expected at most {MAX_KEY} bytes")))
        }
        _ => Ok(()),
    }
}

pub(crate) async fn create(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let wanted: CreateRequest = request.json()?;
    let from_earliest = match wanted.from.as_deref() {
        None | Some("latest") => false,
        Some("earliest") => true,
        Some(_) => return Err(Problem::rule("from", "expected latest or earliest")),
    };
    let max_age = wanted.max_age.as_deref().map(humantime::parse_duration).transpose();
    let max_age = max_age.map_err(|_| Problem::malformed("maxAge", "expected a duration such as 2days"))?;
    let wanted = pb::Subscription {
        topics: wanted.topics,
        url: wanted.url,
        secrets: wanted.secrets,
        types: wanted.filter.types,
        key: wanted.filter.key,
        ordered: wanted.ordered,
        max_age: max_age_micros("maxAge", max_age)?,
        format: wanted.format.unwrap_or_default(),
        ..pb::Subscription::default()
    };
    let subscription = subscribe(&request.call, wanted, from_earliest).await?;
    let location = format!("/_corduroy/webhooks/{}", subscription.id);
    Ok(Answer::json(&SubscriptionJson::of(subscription)).created(&location))
}

/// Maximum age of events as stored: in microseconds, 0 for unlimited.
pub(crate) fn max_age_micros(path: &str, max_age: Option<Duration>) -> Result<u64, Problem> {
    match max_age.map(|age| u64::try_from(age.as_micros()).unwrap_or(u64::MAX)) {
        None => Ok(0),
        Some(0) => Err(Problem::rule(path, "expected more than 0")),
        Some(micros) => Ok(micros),
    }
}

/// Creates a subscription, for new events or from the earliest one.
pub(crate) async fn subscribe(
    call: &Call,
    mut wanted: pb::Subscription,
    from_earliest: bool,
) -> Result<pb::Subscription, Problem> {
    let config = config(call);
    call.audit_object(&format!("{} to {}", wanted.topics.join(","), without_query(&wanted.url)));
    if wanted.format == CLOUD_EVENTS {
        wanted.format.clear();
    }
    check_url(&wanted.url, config)?;
    check_secrets(&wanted.secrets, config)?;
    check_format(&wanted, config)?;
    let cursors = cursors(call, &wanted.topics, from_earliest).await?;
    check_filter(call, &wanted)?;
    let created_by = call.principal().name().to_owned();
    let id = idempotency::text_of(call.command_id(Webhook::NAME));
    execute_and_get(call, &id, Command::Create(pb::Subscription { cursors, created_by, ..wanted })).await
}

/// Offsets from which a new subscription reads. The caller needs the right to read its topics.
async fn cursors(call: &Call, topics: &[String], from_earliest: bool) -> Result<Vec<pb::Cursor>, Problem> {
    if topics.is_empty() {
        return Err(Problem::rule("topics", "expected at least one topic"));
    }
    let log = call.log()?;
    let mut partitions = Vec::new();
    for (at, name) in topics.iter().enumerate() {
        if name == Webhook::NAME {
            let why = "webhooks cannot subscribe to their own topic: each call would cause another one";
            return Err(Problem::rule(&format!("topics[{at}]"), why));
        }
        if topics[..at].contains(name) {
            return Err(Problem::rule(&format!("topics[{at}]"), "duplicate value"));
        }
        call.principal().require(Right::Read(name))?;
        let topic = log.find_topic(name).map_err(|error| corduroy_node::streams::of_topic(name, &error))?;
        partitions.extend((0..topic.partitions.len() as u32).map(|partition| (name, topic.id, partition)));
    }
    let cursor = |(name, topic_id, partition): (&String, u32, u32)| {
        let name = name.clone();
        async move {
            let ends = log.offsets(&name, partition, Consistency::Linearizable).await;
            let (first, end) = ends.map_err(|error| Problem::of_read(&error, &format!("{name}/{partition}")))?;
            let offset = if from_earliest { first } else { end };
            Ok(pb::Cursor { topic: name, partition, offset, topic_id, restored_at: 0 })
        }
    };
    future::try_join_all(partitions.into_iter().map(cursor)).await
}

async fn execute(call: &Call, id: &str, command: Command) -> Result<pb::Reply, Problem> {
    call.audit_object(id);
    call.command::<Webhook>(id, &pb::Command { command: Some(command) }).await
}

/// Executes a command after which the subscription exists, and returns it.
async fn execute_and_get(call: &Call, id: &str, command: Command) -> Result<pb::Subscription, Problem> {
    execute(call, id, command).await?.subscription.ok_or_else(|| Problem::defect("subscription"))
}

pub(crate) async fn all(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let (subscriptions, more) = page_of(&request.call, &Page::of(&request)?).await?;
    Ok(pages::answer(&request, &(subscriptions.into_iter().map(SubscriptionJson::of).collect::<Vec<_>>(), more)))
}

/// A page of subscriptions, and the id after which the next page begins, if there is one.
pub(crate) async fn page_of(call: &Call, page: &Page) -> Result<(Vec<pb::Subscription>, Option<String>), Problem> {
    let limit = u32::try_from(page.limit()).unwrap_or(u32::MAX);
    let (found, more) = call.scan::<Webhook>(0, "", page.after(), limit).await?;
    // Groups sort after all subscriptions.
    let more = found.last().map(|(key, _)| key.clone()).filter(|last| more && !is_group(last));
    let subscription = |(_, state): (String, pb::State)| match state.state {
        Some(State::Subscription(found)) => Some(found),
        Some(State::Group(_)) | None => None,
    };
    Ok((found.into_iter().filter_map(subscription).collect(), more))
}

/// A subscription and all its pending calls. There are few more than 1000, because then the sender reads no new events.
pub(crate) async fn find(call: &Call, id: &str) -> Result<(pb::Subscription, Vec<PendingCall>), Problem> {
    let found = match call.get::<Webhook>(id).await?.and_then(|state| state.state) {
        Some(State::Subscription(found)) => found,
        Some(State::Group(_)) | None => return Err(Problem::unknown("subscription", id)),
    };
    let prefix = group_prefix(id);
    let mut after = String::new();
    let mut calls = Vec::new();
    loop {
        let (groups, more) = call.scan::<Webhook>(0, &prefix, &after, CHUNK).await?;
        after = groups.last().map(|(key, _)| key.clone()).unwrap_or_default();
        let groups = groups.into_iter().filter_map(|(_, state)| match state.state {
            Some(State::Group(group)) => Some(group),
            Some(State::Subscription(_)) | None => None,
        });
        calls.extend(groups.flat_map(pending));
        if !more {
            return Ok((found, calls));
        }
    }
}

pub(crate) async fn one(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let (found, pending) = find(&request.call, request.id("id")?).await?;
    Ok(Answer::json(&SubscriptionJson { pending: Some(pending), ..SubscriptionJson::of(found) }))
}

/// Body of `PATCH /_corduroy/webhooks/{id}`.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct UpdateRequest {
    state: Option<String>,
    url: Option<String>,
    secrets: Option<Vec<String>>,
}

pub(crate) async fn change(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let UpdateRequest { state, url, secrets } = request.json()?;
    let status = match state.as_deref() {
        None => None,
        Some("active") => Some(Status::Active.into()),
        Some("paused") => Some(Status::Paused.into()),
        Some(_) => return Err(Problem::rule("state", "expected active or paused")),
    };
    let change = pb::Change { status, url, secrets: secrets.map(|names| pb::Secrets { names }) };
    let subscription = update(&request.call, request.id("id")?, change).await?;
    Ok(Answer::json(&SubscriptionJson::of(subscription)))
}

/// Changes the fields of a subscription that are set in `change`. To send its events elsewhere, the caller needs the
/// right to read its topics.
pub(crate) async fn update(call: &Call, id: &str, change: pb::Change) -> Result<pb::Subscription, Problem> {
    let config = config(call);
    if change.status.is_some() {
        call.audit_object(if change.status() == Status::Active { "resume" } else { "pause" });
    }
    if change.secrets.is_some() {
        call.audit_object("change secrets");
    }
    if let Some(url) = &change.url {
        call.audit_object(&format!("to {}", without_query(url)));
        check_url(url, config)?;
        if let Some(State::Subscription(found)) = call.get::<Webhook>(id).await?.and_then(|state| state.state) {
            found.topics.iter().try_for_each(|topic| call.principal().require(Right::Read(topic)))?;
        }
    }
    change.secrets.as_ref().map_or(Ok(()), |secrets| check_secrets(&secrets.names, config))?;
    execute_and_get(call, id, Command::Change(change)).await
}

pub(crate) async fn remove(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    delete(&request.call, request.id("id")?).await?;
    Ok(Answer::no_content())
}

/// Deletes a subscription and its pending calls.
pub(crate) async fn delete(call: &Call, id: &str) -> Result<(), Problem> {
    execute(call, id, Command::Delete(pb::Delete {})).await.map(drop)
}

pub(crate) async fn test(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let id = request.id("id")?;
    send_test(&request.call, id).await?;
    Ok(Answer::accepted_empty(&format!("/_corduroy/webhooks/{id}")))
}

/// Sends a test event to the URL of a subscription, once.
pub(crate) async fn send_test(call: &Call, id: &str) -> Result<(), Problem> {
    execute(call, id, Command::Test(pb::Test {})).await.map(drop)
}
