//! HTTP routes that manage webhooks. The service stores a webhook as a subscription, and its pending calls in queues called groups.
use super::{
    calls::target,
    rules::{Webhook, group_prefix, id_of, is_group},
};
use crate::{
    BodyFormat,
    config::WebhookConfig,
    proto::{self as pb, Status, command::Command, state::State},
};
use corduroy::{
    Caller, Contract as _, Json, Problem, Right, Routes,
    axum::{
        extract,
        http::{StatusCode, header},
        response::{IntoResponse, Response},
    },
    config::{parse_duration, show_duration},
    http::{Paging, Path, delete, get, names, patch, post, time},
    service::Consistency,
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

type Config = extract::State<Arc<WebhookConfig>>;

pub(crate) fn routes(config: WebhookConfig) -> Routes {
    const UNKNOWN: &[&str] = &["unknown-subscription"];
    const NEW_WEBHOOK: &str = r#"{"url":"http://127.0.0.1:9000/seats","topics":["seats"],"secrets":["main"],
        "filter":{"types":["SeatHeld"],"key":"7"},"ordered":false,"maxAge":"2days","format":"cloudevents","from":"latest"}"#;

    let list = get(list)
        .summary("List webhooks")
        .query::<Paging>()
        .json::<Vec<SubscriptionJson>>(StatusCode::OK, "one page of the list");
    let show = get(show)
        .summary("Get a webhook with its pending deliveries")
        .json::<SubscriptionJson>(StatusCode::OK, "the webhook")
        .refuses(UNKNOWN);
    let [list, show] = [list, show].map(|read| read.needs(Right::Operate));

    let create = post(create)
        .summary("Create a webhook")
        .body::<CreateRequest>()
        .example(NEW_WEBHOOK)
        .json::<SubscriptionJson>(StatusCode::CREATED, "created; it receives future events")
        .refuses(&["unknown-topic", "rule-violated"]);
    let update = patch(update)
        .summary("Pause, resume or update a webhook")
        .body::<UpdateRequest>()
        .example(r#"{"state":"active","url":"http://127.0.0.1:9001/seats","secrets":["next","main"]}"#)
        .json::<SubscriptionJson>(StatusCode::OK, "the updated webhook; when resumed, it receives the events it missed")
        .refuses(&["unknown-subscription", "rule-violated"]);
    let remove = delete(remove)
        .summary("Delete a webhook and its pending deliveries")
        .response(StatusCode::NO_CONTENT, "deleted")
        .refuses(UNKNOWN);
    let test = post(send_test)
        .summary("Send a test event to a webhook")
        .response(StatusCode::ACCEPTED, "sent; the response is among the results of the webhook")
        .refuses(&["unknown-subscription", "rule-violated"]);
    let [create, update, remove, test] =
        [create, update, remove, test].map(|change| change.needs(Right::Operate).needs(Right::Write(Webhook::NAME)));

    Routes::new()
        .route("/_corduroy/webhooks", [list, create])
        .route("/_corduroy/webhooks/{id}", [show, update, remove])
        .route("/_corduroy/webhooks/{id}/test", test)
        .built_in()
        .with_state(Arc::new(config))
}

/// Body of `POST /_corduroy/webhooks`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct CreateRequest {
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
#[serde(default, deny_unknown_fields)]
struct Filter {
    types: Vec<String>,
    key: Option<String>,
}

/// A subscription in responses.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct SubscriptionJson {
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
struct PendingCall {
    id: String,
    failed: u32,
    /// Time of the next attempt, in microseconds since 1970. 0: now, or when the call before it is settled.
    #[serde(serialize_with = "time::serialize_some")]
    #[schemars(with = "Option<String>")]
    due: u64,
    result: Option<String>,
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
            max_age: max_age.map(show_duration),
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
fn format_name(stored: &str) -> &str {
    if stored.is_empty() { CLOUD_EVENTS } else { stored }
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

/// A URL for the audit log and the console, without its query, which may have a secret.
pub(crate) fn without_query(url: &str) -> &str {
    url.split('?').next().unwrap_or_default()
}

fn check_url(url: &str, config: &WebhookConfig) -> Result<(), Problem> {
    target::check(url, &config.targets, config.loopback)
        .map(drop)
        .map_err(|error| Problem::rule("url", error.to_string()))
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
fn check_filter(webhooks: &Caller<Webhook>, wanted: &pb::Subscription) -> Result<(), Problem> {
    let services = wanted.topics.iter().filter(|topic| webhooks.services().names().contains(&topic.as_str()));
    let known: Vec<Vec<String>> = services.map(|topic| webhooks.services().decoder(topic).event_names()).collect();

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

async fn create(
    webhooks: Caller<Webhook>,
    config: Config,
    Json(wanted): Json<CreateRequest>,
) -> Result<impl IntoResponse, Problem> {
    let from_earliest = match wanted.from.as_deref() {
        None | Some("latest") => false,
        Some("earliest") => true,
        Some(_) => return Err(Problem::rule("from", "expected latest or earliest")),
    };
    let max_age = wanted.max_age.as_deref().map(parse_duration).transpose();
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
    let subscription = subscribe(&webhooks, &config, wanted, from_earliest).await?;

    let location = format!("/_corduroy/webhooks/{}", subscription.id);
    Ok((StatusCode::CREATED, [(header::LOCATION, location)], Json(SubscriptionJson::of(subscription))))
}

/// Maximum age of events as stored: in microseconds, 0 for unlimited.
fn max_age_micros(path: &str, max_age: Option<Duration>) -> Result<u64, Problem> {
    match max_age.map(|age| u64::try_from(age.as_micros()).unwrap_or(u64::MAX)) {
        None => Ok(0),
        Some(0) => Err(Problem::rule(path, "expected more than 0")),
        Some(micros) => Ok(micros),
    }
}

/// Creates a subscription, for new events or from the earliest one.
async fn subscribe(
    webhooks: &Caller<Webhook>,
    config: &WebhookConfig,
    mut wanted: pb::Subscription,
    from_earliest: bool,
) -> Result<pb::Subscription, Problem> {
    webhooks.audit(&format!("{} to {}", wanted.topics.join(","), without_query(&wanted.url)));
    if wanted.format == CLOUD_EVENTS {
        wanted.format.clear();
    }

    check_url(&wanted.url, config)?;
    check_secrets(&wanted.secrets, config)?;
    check_format(&wanted, config)?;
    let cursors = cursors(webhooks, &wanted.topics, from_earliest).await?;
    check_filter(webhooks, &wanted)?;

    let created_by = webhooks.principal().map(|principal| principal.name().to_owned()).unwrap_or_default();
    execute_and_get(webhooks, &webhooks.new_key(), Command::Create(pb::Subscription { cursors, created_by, ..wanted }))
        .await
}

/// Offsets from which a new subscription reads. The caller needs the right to read its topics.
async fn cursors(
    webhooks: &Caller<Webhook>,
    topics: &[String],
    from_earliest: bool,
) -> Result<Vec<pb::Cursor>, Problem> {
    if topics.is_empty() {
        return Err(Problem::rule("topics", "expected at least one topic"));
    }

    let log = webhooks.services().log()?;
    let mut partitions = Vec::new();
    for (at, name) in topics.iter().enumerate() {
        if name == Webhook::NAME {
            let why = "webhooks cannot subscribe to their own topic: each call would cause another one";
            return Err(Problem::rule(&format!("topics[{at}]"), why));
        }
        if topics[..at].contains(name) {
            return Err(Problem::rule(&format!("topics[{at}]"), "duplicate value"));
        }

        webhooks.require(Right::Read(name))?;
        let topic = log.find_topic(name).map_err(|error| corduroy::streams::of_topic(name, &error))?;
        partitions.extend((0..topic.partitions.len() as u32).map(|partition| (name, topic.id, partition)));
    }

    let cursor = |(name, topic_id, partition): (&String, u32, u32)| {
        let name = name.clone();
        async move {
            let ends = log.offsets(&name, partition, Consistency::Linearizable).await;
            let kept = ends.map_err(|error| Problem::of_read(&error, &format!("{name}/{partition}")))?;
            let offset = if from_earliest { kept.start } else { kept.end };
            Ok(pb::Cursor { topic: name, partition, offset, topic_id, restored_at: 0 })
        }
    };
    future::try_join_all(partitions.into_iter().map(cursor)).await
}

async fn execute(webhooks: &Caller<Webhook>, id: &str, command: Command) -> Result<pb::Reply, Problem> {
    webhooks.audit(id);
    webhooks.send(id, &pb::Command { command: Some(command) }).await
}

/// Executes a command after which the subscription exists, and returns it.
async fn execute_and_get(webhooks: &Caller<Webhook>, id: &str, command: Command) -> Result<pb::Subscription, Problem> {
    execute(webhooks, id, command).await?.subscription.ok_or_else(|| Problem::bug("the reply has no subscription"))
}

/// The subscription with this id. Operators need no right to read the service.
async fn find(webhooks: &Caller<Webhook>, id: &str) -> Result<Option<pb::Subscription>, Problem> {
    Ok(webhooks.unrestricted().get(id).await?.and_then(into_subscription))
}

fn into_subscription(state: pb::State) -> Option<pb::Subscription> {
    match state.state? {
        State::Subscription(subscription) => Some(subscription),
        State::Group(_) => None,
    }
}

async fn list(webhooks: Caller<Webhook>, paging: Paging) -> Result<Response, Problem> {
    let page = webhooks.unrestricted().list("", paging.after(), paging.limit()).await?;
    let subscriptions = page.rows.into_iter().filter_map(|row| into_subscription(row.state));

    // Groups sort after all subscriptions.
    let next = page.next.filter(|last| !is_group(last));
    Ok(paging.respond(Vec::from_iter(subscriptions.map(SubscriptionJson::of)), next))
}

/// Shows a subscription and all its pending calls. The list needs no paging: no new events are read while 1000 calls are pending.
async fn show(webhooks: Caller<Webhook>, Path(id): Path<String>) -> Result<Json<SubscriptionJson>, Problem> {
    let id = names::id("id", &id)?;
    let subscription = find(&webhooks, id).await?.ok_or_else(|| Problem::unknown("subscription", id))?;

    let mut calls = Vec::new();
    let mut next = Some(String::new());
    while let Some(after) = next {
        let page = webhooks.unrestricted().list(&group_prefix(id), after, CHUNK).await?;
        for row in page.rows {
            if let Some(State::Group(group)) = row.state.state {
                calls.extend(pending(group));
            }
        }
        next = page.next;
    }
    Ok(Json(SubscriptionJson { pending: Some(calls), ..SubscriptionJson::of(subscription) }))
}

/// Body of `PATCH /_corduroy/webhooks/{id}`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct UpdateRequest {
    state: Option<String>,
    url: Option<String>,
    secrets: Option<Vec<String>>,
}

/// Changes the fields that the request has. To send the events elsewhere, the caller needs the right to read their topics.
async fn update(
    webhooks: Caller<Webhook>,
    config: Config,
    Path(id): Path<String>,
    Json(UpdateRequest { state, url, secrets }): Json<UpdateRequest>,
) -> Result<Json<SubscriptionJson>, Problem> {
    let id = names::id("id", &id)?;
    let status = match state.as_deref() {
        None => None,
        Some("active") => Some(Status::Active),
        Some("paused") => Some(Status::Paused),
        Some(_) => return Err(Problem::rule("state", "expected active or paused")),
    };

    if let Some(status) = status {
        webhooks.audit(if status == Status::Active { "resume" } else { "pause" });
    }
    if secrets.is_some() {
        webhooks.audit("change secrets");
    }
    if let Some(url) = &url {
        webhooks.audit(&format!("to {}", without_query(url)));
        check_url(url, &config)?;
        for topic in find(&webhooks, id).await?.map(|found| found.topics).unwrap_or_default() {
            webhooks.require(Right::Read(&topic))?;
        }
    }
    check_secrets(secrets.as_deref().unwrap_or_default(), &config)?;

    let change =
        pb::Change { status: status.map(Into::into), url, secrets: secrets.map(|names| pb::Secrets { names }) };
    Ok(Json(SubscriptionJson::of(execute_and_get(&webhooks, id, Command::Change(change)).await?)))
}

/// Deletes a subscription and its pending calls.
async fn remove(webhooks: Caller<Webhook>, Path(id): Path<String>) -> Result<StatusCode, Problem> {
    execute(&webhooks, names::id("id", &id)?, Command::Delete(pb::Delete {})).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Sends a test event to the URL of a subscription, once.
async fn send_test(webhooks: Caller<Webhook>, Path(id): Path<String>) -> Result<impl IntoResponse, Problem> {
    execute(&webhooks, names::id("id", &id)?, Command::Test(pb::Test {})).await?;
    Ok((StatusCode::ACCEPTED, [(header::LOCATION, format!("/_corduroy/webhooks/{id}"))]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_fields_are_refused() {
        let errors = [
            serde_json::from_str::<CreateRequest>(r#"{"filtr":{}}"#).map(drop),
            serde_json::from_str::<CreateRequest>(r#"{"filter":{"typs":[]}}"#).map(drop),
            serde_json::from_str::<UpdateRequest>(r#"{"stat":"paused"}"#).map(drop),
        ];
        for error in errors {
            assert!(error.is_err_and(|error| error.to_string().starts_with("unknown field")));
        }
    }
}
