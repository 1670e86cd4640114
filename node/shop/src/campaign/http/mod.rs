//! HTTP routes of campaigns and their events. The handlers take a [`Kind`], because both
//! are read and changed in the same way.
//!
//! By default a node answers from its own replica without asking a majority, since responses may be cached anyway. It
//! gets newer data if the session or the request requires that, and for its first response after a start. Lists are
//! read from the replica, too, and not from a view. So once a node has applied a change, it never returns the state
//! before it (INV-32).
//!
//! Whether an entry is live is calculated for each request. The time is that of the node's clock, or the log time of
//! the data if that is later: a slow clock cannot undo a start that is in the log.
//!
//! - `requests`: parses bodies and conditions. `listing`: lists.
mod caching;
mod listing;
mod requests;

pub(crate) use listing::{all, live, of_campaign};
pub(crate) use requests::EntryRequest;

use self::caching::ETag;
use super::rules::{Campaign, campaign_key, event_key, next_change};
use crate::dates;
use axum::http::header;
use corduroy_node::http::{Answer, Call, HttpCall, Problem};
use corduroy_shop_proto::campaign::{self as pb, command::Command};
use schemars::JsonSchema;
use serde::Serialize;
use std::{sync::Arc, time::Duration};

/// Kind of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Campaign,
    Event,
}

impl Kind {
    /// Name in error names, such as `unknown-campaign`.
    fn name(self) -> &'static str {
        match self {
            Kind::Campaign => "campaign",
            Kind::Event => "event",
        }
    }

    fn key(self, id: u64) -> String {
        match self {
            Kind::Campaign => campaign_key(id),
            Kind::Event => event_key(id),
        }
    }

    /// The id in the path of the request.
    fn id(self, request: &HttpCall) -> Result<u64, Problem> {
        let text = request.param("id");
        if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(Problem::malformed("id", "expected a number such as 0, 1 or 2"));
        }
        text.parse().map_err(|_| Problem::unknown(self.name(), text))
    }
}

/// A campaign or an event in responses.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct EntryJson<'a> {
    id: u64,
    name: &'a str,
    start_date: String,
    end_date: String,
    created_on: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    campaign_event_id: Option<u64>,
}

impl<'a> EntryJson<'a> {
    fn of(entry: &'a pb::Entry) -> Self {
        EntryJson {
            id: entry.id,
            name: &entry.name,
            start_date: dates::show(entry.start),
            end_date: dates::show(entry.end),
            created_on: dates::show(entry.created),
            tenant: entry.tenant.as_deref(),
            campaign_event_id: entry.campaign,
        }
    }
}

/// The response with a single entry.
fn entry_answer(entry: &pb::Entry) -> Answer {
    Answer::json(&EntryJson::of(entry)).header(header::ETAG, &ETag::of_version(entry.version).to_string())
}

/// Number of seconds for which a response may be cached that is valid until `until`. `None`: it must not be cached.
fn cache_seconds(call: &Call, max_age: Duration, until: Option<u64>) -> Option<u64> {
    // A request for the newest data must not get a cached response, so its own response is not cached either.
    let is_cacheable = !call.is_linearizable::<Campaign>(0);
    let left = until.map_or(u64::MAX, |until| until.saturating_sub(call.now()) / 1_000_000);
    is_cacheable.then_some(left.min(max_age.as_secs()))
}

pub(crate) async fn one(request: Arc<HttpCall>, kind: Kind, max_age: Duration) -> Result<Answer, Problem> {
    let entry = find(&request.call, kind, kind.id(&request)?).await?;
    let seconds = cache_seconds(&request.call, max_age, next_change(&entry, request.call.now()));
    caching::cacheable(entry_answer(&entry), &ETag::of_version(entry.version), seconds, request.headers())
}

/// The campaign or event with this id.
pub(crate) async fn find(call: &Call, kind: Kind, id: u64) -> Result<pb::Entry, Problem> {
    let found = call.get::<Campaign>(&kind.key(id)).await?;
    found.ok_or_else(|| Problem::unknown(kind.name(), &id.to_string()))
}

/// Creates a campaign or event.
pub(crate) async fn create_entry(call: &Call, kind: Kind, create: pb::Create) -> Result<pb::Entry, Problem> {
    // It has no key yet: the service assigns the id.
    execute_and_get(call, kind.name(), Command::Create(create)).await
}

/// Changes the fields that are set in `change`.
pub(crate) async fn update_entry(call: &Call, kind: Kind, id: u64, change: pb::Change) -> Result<pb::Entry, Problem> {
    execute_and_get(call, &kind.key(id), Command::Patch(change)).await
}

/// Deletes an event, or a campaign with its events.
pub(crate) async fn delete_entry(
    call: &Call,
    kind: Kind,
    id: u64,
    condition: Option<pb::Condition>,
) -> Result<(), Problem> {
    execute(call, &kind.key(id), Command::Delete(pb::Delete { condition })).await.map(drop)
}

async fn execute(call: &Call, key: &str, command: Command) -> Result<Option<pb::Entry>, Problem> {
    Ok(call.command::<Campaign>(key, &pb::Command { command: Some(command) }).await?.entry)
}

/// Executes a command after which the entry exists, and returns it.
async fn execute_and_get(call: &Call, key: &str, command: Command) -> Result<pb::Entry, Problem> {
    execute(call, key, command).await?.ok_or_else(|| Problem::defect("campaign or event"))
}

/// Replaces field names of the service in a problem with those of the JSON body.
fn with_json_names(problem: Problem) -> Problem {
    let problem = problem.with_renamed_path("start", "startDate").with_renamed_path("end", "endDate");
    problem.with_renamed_path("campaign", "campaignEventId")
}

pub(crate) async fn create(request: Arc<HttpCall>, kind: Kind) -> Result<Answer, Problem> {
    let entry = create_entry(&request.call, kind, requests::create(&request, kind)?).await.map_err(with_json_names)?;
    Ok(entry_answer(&entry).created(&format!("{}/{}", request.path(), entry.id)))
}

pub(crate) async fn replace(request: Arc<HttpCall>, kind: Kind) -> Result<Answer, Problem> {
    let id = kind.id(&request)?;
    let change = requests::replace(&request, kind)?;
    let replaced = execute_and_get(&request.call, &kind.key(id), Command::Replace(change)).await;
    Ok(entry_answer(&replaced.map_err(with_json_names)?))
}

pub(crate) async fn patch(request: Arc<HttpCall>, kind: Kind) -> Result<Answer, Problem> {
    let id = kind.id(&request)?;
    let change = requests::patch(&request, kind)?;
    Ok(entry_answer(&update_entry(&request.call, kind, id, change).await.map_err(with_json_names)?))
}

pub(crate) async fn delete(request: Arc<HttpCall>, kind: Kind) -> Result<Answer, Problem> {
    let id = kind.id(&request)?;
    let condition = requests::condition(&request)?;
    delete_entry(&request.call, kind, id, condition).await.map_err(with_json_names)?;
    Ok(Answer::no_content())
}
