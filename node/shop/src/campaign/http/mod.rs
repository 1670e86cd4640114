//! HTTP routes of marketing campaigns and their events, such as a night sale. Both are called entries. They are read and changed in the
//! same way, so the handlers take a [`Kind`].
//!
//! By default a node answers from its own replica without asking a majority, since responses may be cached anyway. It
//! gets newer data if the session or the request requires that, and for its first response after a start. Lists are
//! read from the replica, too, and not from a view. So once a node has applied a change, it never returns the state
//! before it (INV-32).
//!
//! Whether an entry is live is calculated for each request. The time is that of the node's clock, or the log time of
//! the data if that is later: a slow clock cannot undo a start that is in the log.
//!
//! The credentials of a tenant reach only its own campaigns, with their events and offers. These handlers filter what it reads, and
//! the rules check its commands.
//!
//! - `requests`: parses bodies and conditions. `listing`: lists. `offers`: personal offers.
mod caching;
mod listing;
mod offers;
mod requests;

use self::{caching::ETag, listing::EntryQuery, requests::EntryRequest};
use super::rules::{Campaign, campaign_key, event_key, next_change};
use crate::dates;
use corduroy::{
    axum::{
        http::{HeaderMap, Uri, header},
        response::{IntoResponse as _, Response},
    },
    http::{Endpoint, Freshness, Paging},
    prelude::*,
    service::Consistency,
};
use corduroy_shop_proto::campaign::{self as pb, command::Command};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};

const READ: Right<'_> = Right::TenantRead("campaign");
const WRITE: Right<'_> = Right::TenantWrite("campaign");

/// All routes of campaigns and their events. `max_age`: how long responses may be cached.
pub(crate) fn routes(max_age: Duration) -> Routes {
    let events_of = cacheable(get(listing::of_campaign))
        .summary("List the events of a campaign")
        .query::<Paging>()
        .json::<Vec<EntryJson<'_>>>(StatusCode::OK, "one page of the list")
        .refuses(&["unknown-campaign"]);
    let campaigns = routes_of(Kind::Campaign, "/campaign-events").route("/campaign-events/{id}/events", events_of);
    let events = routes_of(Kind::Event, "/events");

    let mut routes = Routes::new()
        .merge(campaigns.with_state(Resource { kind: Kind::Campaign, max_age }))
        .merge(events.with_state(Resource { kind: Kind::Event, max_age }))
        .merge(offers::routes())
        .path_parameter("id", &json!({ "type": "integer", "minimum": 0, "maximum": i64::MAX, "examples": [0] }));
    // The reference systems, whose APIs the shop reimplements (`tests/shop/coverage.md`), serve campaigns under two names.
    for rest in ["", "/live", "/{id}", "/{id}/events"] {
        routes = routes.alias(&format!("/event-campaigns{rest}"), &format!("/campaign-events{rest}"));
    }
    routes
}

/// The routes that both kinds have, at this path and below it.
fn routes_of(kind: Kind, path: &str) -> Routes<Resource> {
    let Texts { one, many, example, unknown } = kind.texts();
    let [all, live] = [get(listing::all), get(listing::live)].map(|list| {
        let list = cacheable(list).query::<Paging>().query::<EntryQuery>();
        list.json::<Vec<EntryJson<'_>>>(StatusCode::OK, "one page of the list")
    });
    let show = cacheable(get(show))
        .summary(&format!("Get {one}"))
        .json::<EntryJson<'_>>(StatusCode::OK, "its fields")
        .refuses(&[unknown]);

    let create = post(create)
        .summary(&format!("Create {one}"))
        .body::<EntryRequest>()
        .example(example)
        .json::<EntryJson<'_>>(StatusCode::CREATED, "created")
        .refuses(&["unknown-campaign", "rule-violated"]);
    let replace = put(replace).summary(&format!("Replace {one}")).body::<EntryRequest>().example(example);
    let update = patch(update)
        .summary(&format!("Update {one} by a merge patch"))
        .body::<Map<String, Value>>()
        .example(r#"{"name":"Opening hours"}"#);
    let [replace, update] = [replace, update]
        .map(|change| change.json::<EntryJson<'_>>(StatusCode::OK, "its new fields").refuses(&["rule-violated"]));
    let remove = delete(remove)
        .summary(if kind == Kind::Campaign { "Delete a campaign and its events" } else { "Delete an event" })
        .response(StatusCode::NO_CONTENT, "deleted");
    let conditional = [replace, update, remove].map(|change| {
        let change =
            change.header("If-Match", "The ETag of an earlier response: 412 if the resource has changed since.");
        change.refuses(&[unknown, "precondition-failed"])
    });

    Routes::new()
        .route(path, all.summary(&format!("List {many}")))
        .route(&format!("{path}/live"), live.summary(&format!("List the {many} that are live now")))
        .route(&format!("{path}/{{id}}"), show)
        .route(path, create)
        .route(&format!("{path}/{{id}}"), conditional)
        .needs(WRITE)
}

/// A read that any node answers from its own replica, and that clients may cache.
fn cacheable(read: Endpoint<Resource>) -> Endpoint<Resource> {
    read.needs(READ)
        .consistency(Freshness::Nearby)
        .header("If-None-Match", "The ETag of an earlier response: 304 if the response has not changed.")
        .response(StatusCode::NOT_MODIFIED, "not changed since the response that If-None-Match names")
}

/// The state of the handlers.
#[derive(Clone, Copy)]
struct Resource {
    kind: Kind,
    /// How long responses may be cached.
    max_age: Duration,
}

/// The texts for a [`Kind`] in the descriptions of its routes.
struct Texts {
    one: &'static str,
    many: &'static str,
    example: &'static str,
    /// The name of the problem for an id that does not exist.
    unknown: &'static str,
}

/// Kind of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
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

    fn texts(self) -> Texts {
        match self {
            Kind::Campaign => Texts {
                one: "a campaign",
                many: "campaigns",
                example: r#"{"name":"Black Friday","startDate":"2024-11-29T00:00:00Z","endDate":"2024/12/01 23:59:59",
                    "tenant":"mall-1"}"#,
                unknown: "unknown-campaign",
            },
            Kind::Event => Texts {
                one: "an event",
                many: "events",
                example: r#"{"name":"Opening","campaignEventId":0,"startDate":"2024-11-29T08:00:00Z",
                    "endDate":"2024/11/29 10:00:00"}"#,
                unknown: "unknown-event",
            },
        }
    }

    /// Parses the id in a path.
    fn id(self, text: &str) -> Result<u64, Problem> {
        if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(Problem::malformed("id", "expected a number such as 0, 1 or 2"));
        }
        text.parse().map_err(|_| Problem::unknown(self.name(), text))
    }
}

/// A campaign or an event in responses.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct EntryJson<'a> {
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
fn entry_response(entry: &pb::Entry) -> Response {
    ([(header::ETAG, ETag::of_version(entry.version).to_string())], Json(EntryJson::of(entry))).into_response()
}

/// Seconds for which a response may be cached, if it is valid until `until`. `None`: it must not be cached.
fn cache_seconds(campaigns: &Caller<Campaign>, max_age: Duration, until: Option<u64>) -> Option<u64> {
    // A request for the newest data must not get a cached response, so its own response is not cached either.
    let is_cacheable = campaigns.consistency(0) != Consistency::Linearizable;
    let left = until.map_or(u64::MAX, |until| until.saturating_sub(campaigns.now().0) / 1_000_000);
    is_cacheable.then_some(left.min(max_age.as_secs()))
}

/// Whether the sender of a request may see a campaign.
fn is_visible(campaigns: &Caller<Campaign>, campaign: &pb::Entry) -> bool {
    campaigns.tenant().is_none_or(|tenant| campaign.tenant.as_deref() == Some(tenant))
}

/// The campaign or event with the id in a path. That of another tenant is unknown.
async fn find(campaigns: &Caller<Campaign>, kind: Kind, id: &str) -> Result<pb::Entry, Problem> {
    let id = kind.id(id)?;
    let unknown = || Problem::unknown(kind.name(), &id.to_string());
    let campaigns = campaigns.for_tenant();
    let entry = campaigns.get(&kind.key(id)).await?.ok_or_else(unknown)?;

    let campaign = match entry.campaign.filter(|_| campaigns.tenant().is_some()) {
        Some(id) => &campaigns.get(&campaign_key(id)).await?.ok_or_else(unknown)?,
        None => &entry,
    };
    if is_visible(&campaigns, campaign) { Ok(entry) } else { Err(unknown()) }
}

async fn show(
    campaigns: Caller<Campaign>,
    State(Resource { kind, max_age }): State<Resource>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let entry = find(&campaigns, kind, &id).await?;
    let seconds = cache_seconds(&campaigns, max_age, next_change(&entry, campaigns.now().0));
    caching::cacheable(entry_response(&entry), &ETag::of_version(entry.version), seconds, &headers)
}

/// Sends a command. In its problems, fields have the names that they have in the JSON body.
async fn send(campaigns: &Caller<Campaign>, key: &str, command: Command) -> Result<pb::Reply, Problem> {
    let command = pb::Command { command: Some(command), tenant: campaigns.tenant().map(str::to_owned) };
    campaigns.for_tenant().send(key, &command).await.map_err(|problem| {
        let problem = problem.with_renamed_path("start", "startDate").with_renamed_path("end", "endDate");
        problem.with_renamed_path("campaign", "campaignEventId")
    })
}

/// Sends a command after which the entry exists, and returns the entry.
async fn send_and_get(campaigns: &Caller<Campaign>, key: &str, command: Command) -> Result<pb::Entry, Problem> {
    send(campaigns, key, command).await?.entry.ok_or_else(|| Problem::bug("the reply has no campaign or event"))
}

async fn create(
    campaigns: Caller<Campaign>,
    State(Resource { kind, .. }): State<Resource>,
    uri: Uri,
    Json(request): Json<EntryRequest>,
) -> Result<Response, Problem> {
    let request = request.with_default_tenant(campaigns.tenant());
    // The entry has no key yet: the service assigns its id.
    let entry = send_and_get(&campaigns, kind.name(), Command::Create(requests::create(request, kind)?)).await?;
    let location = [(header::LOCATION, format!("{}/{}", uri.path(), entry.id))];
    Ok((StatusCode::CREATED, location, entry_response(&entry)).into_response())
}

async fn replace(
    campaigns: Caller<Campaign>,
    State(Resource { kind, .. }): State<Resource>,
    Path(id): Path<String>,
    headers: HeaderMap,
    Json(request): Json<EntryRequest>,
) -> Result<Response, Problem> {
    let key = kind.key(kind.id(&id)?);
    let request = request.with_default_tenant(campaigns.tenant());
    let change = requests::replace(request, kind, requests::condition(&headers)?)?;
    Ok(entry_response(&send_and_get(&campaigns, &key, Command::Replace(change)).await?))
}

async fn update(
    campaigns: Caller<Campaign>,
    State(Resource { kind, .. }): State<Resource>,
    Path(id): Path<String>,
    headers: HeaderMap,
    Json(patch): Json<Map<String, Value>>,
) -> Result<Response, Problem> {
    let key = kind.key(kind.id(&id)?);
    let change = requests::patch_of(&patch, kind, requests::condition(&headers)?)?;
    Ok(entry_response(&send_and_get(&campaigns, &key, Command::Patch(change)).await?))
}

/// Deletes an event, or a campaign with its events.
async fn remove(
    campaigns: Caller<Campaign>,
    State(Resource { kind, .. }): State<Resource>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Result<StatusCode, Problem> {
    let key = kind.key(kind.id(&id)?);
    send(&campaigns, &key, Command::Delete(pb::Delete { condition: requests::condition(&headers)? })).await?;
    Ok(StatusCode::NO_CONTENT)
}
