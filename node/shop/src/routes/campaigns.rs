//! The routes of marketing campaigns and their events.
use super::{
    CREATED, OK, PAGE,
    access::{READ_CAMPAIGNS, WRITE_CAMPAIGNS},
    delete, get, patch, post, put,
};
use crate::campaign::http::{self as campaigns, EntryJson, EntryRequest, Kind};
use axum::http::StatusCode;
use corduroy_node::http::Route;
use serde_json::{Map, Value};
use std::time::Duration;

const CAMPAIGNS: &[(&str, &str)] = &[
    PAGE[0],
    PAGE[1],
    ("name", "only those whose name contains this text, ignoring case"),
    ("from", "only those that end at or after this time"),
    ("to", "only those that start at or before this time"),
    ("tenant", "only those of this tenant"),
];
const EVENTS: &[(&str, &str)] = &[
    CAMPAIGNS[0],
    CAMPAIGNS[1],
    CAMPAIGNS[2],
    CAMPAIGNS[3],
    CAMPAIGNS[4],
    ("tenant", "only those in campaigns of this tenant"),
    ("campaignEventId", "only those of this campaign"),
];
const IF_NONE_MATCH: &[(&str, &str)] =
    &[("If-None-Match", "ETag of an earlier reply: 304 if the reply has not changed")];
const IF_MATCH: &[(&str, &str)] =
    &[("If-Match", "ETag of an earlier reply: 412 if the resource has changed since then")];

const CAMPAIGN_BODY: &str =
    r#"{"name":"Black Friday","startDate":"2024-11-29T00:00:00Z","endDate":"2024/12/01 23:59:59","tenant":"mall-1"}"#;
const EVENT_BODY: &str = r#"{"name":"Opening","campaignEventId":0,"startDate":"2024-11-29T08:00:00Z",
    "endDate":"2024/11/29 10:00:00"}"#;
const NAME_PATCH: &str = r#"{"name":"Opening hours"}"#;

/// The paths of campaigns under one name: the list, the live ones, a single one, and its events.
type Paths = [&'static str; 4];

/// Campaigns are served under two names, as in the reference systems.
const NAMES: [Paths; 2] = [
    ["/campaign-events", "/campaign-events/live", "/campaign-events/{id}", "/campaign-events/{id}/events"],
    ["/event-campaigns", "/event-campaigns/live", "/event-campaigns/{id}", "/event-campaigns/{id}/events"],
];

/// All routes of campaigns and their events. `max_age`: how long replies may be cached.
pub(crate) fn campaigns(max_age: Duration) -> Vec<Route> {
    NAMES.into_iter().flat_map(|paths| campaigns_at(paths, max_age)).chain(events(max_age)).collect()
}

fn campaigns_at([all, live, one, of_campaign]: Paths, max_age: Duration) -> Vec<Route> {
    const KIND: Kind = Kind::Campaign;
    vec![
        read(get(all, "List campaigns", READ_CAMPAIGNS, move |request| campaigns::all(request, KIND, max_age)))
            .query(CAMPAIGNS)
            .json::<Vec<EntryJson<'_>>>(OK, "one page of the list"),
        read(get(live, "List the campaigns that are live now", READ_CAMPAIGNS, move |request| {
            campaigns::live(request, KIND, max_age)
        }))
        .query(CAMPAIGNS)
        .json::<Vec<EntryJson<'_>>>(OK, "one page of the list"),
        read(get(one, "Get a campaign", READ_CAMPAIGNS, move |request| campaigns::one(request, KIND, max_age)))
            .json::<EntryJson<'_>>(OK, "the campaign")
            .refuses(&["unknown-campaign"]),
        read(get(of_campaign, "List the events of a campaign", READ_CAMPAIGNS, move |request| {
            campaigns::of_campaign(request, max_age)
        }))
        .query(&PAGE)
        .json::<Vec<EntryJson<'_>>>(OK, "one page of the list")
        .refuses(&["unknown-campaign"]),
        post(all, "Create a campaign", WRITE_CAMPAIGNS, |request| campaigns::create(request, KIND))
            .body::<EntryRequest>(CAMPAIGN_BODY)
            .json::<EntryJson<'_>>(CREATED, "created")
            .refuses(&["rule-violated"]),
        put(one, "Replace a campaign", WRITE_CAMPAIGNS, |request| campaigns::replace(request, KIND))
            .headers(IF_MATCH)
            .body::<EntryRequest>(CAMPAIGN_BODY)
            .json::<EntryJson<'_>>(OK, "the updated campaign")
            .refuses(&["unknown-campaign", "precondition-failed", "rule-violated"]),
        patch(one, "Update a campaign by a merge patch", WRITE_CAMPAIGNS, |request| campaigns::patch(request, KIND))
            .headers(IF_MATCH)
            .body::<Map<String, Value>>(NAME_PATCH)
            .json::<EntryJson<'_>>(OK, "the updated campaign")
            .refuses(&["unknown-campaign", "precondition-failed", "rule-violated"]),
        delete(one, "Delete a campaign and its events", WRITE_CAMPAIGNS, |request| campaigns::delete(request, KIND))
            .headers(IF_MATCH)
            .response(StatusCode::NO_CONTENT, "deleted")
            .refuses(&["unknown-campaign", "precondition-failed"]),
    ]
}

fn events(max_age: Duration) -> Vec<Route> {
    const KIND: Kind = Kind::Event;
    let one = "/events/{id}";
    vec![
        read(get("/events", "List the events of all campaigns", READ_CAMPAIGNS, move |request| {
            campaigns::all(request, KIND, max_age)
        }))
        .query(EVENTS)
        .json::<Vec<EntryJson<'_>>>(OK, "one page of the list"),
        read(get("/events/live", "List the events that are live now", READ_CAMPAIGNS, move |request| {
            campaigns::live(request, KIND, max_age)
        }))
        .query(EVENTS)
        .json::<Vec<EntryJson<'_>>>(OK, "one page of the list"),
        read(get(one, "Get an event of a campaign", READ_CAMPAIGNS, move |request| {
            campaigns::one(request, KIND, max_age)
        }))
        .json::<EntryJson<'_>>(OK, "the event")
        .refuses(&["unknown-event"]),
        post("/events", "Create an event of a campaign", WRITE_CAMPAIGNS, |request| campaigns::create(request, KIND))
            .body::<EntryRequest>(EVENT_BODY)
            .json::<EntryJson<'_>>(CREATED, "created")
            .refuses(&["unknown-campaign", "rule-violated"]),
        put(one, "Replace an event", WRITE_CAMPAIGNS, |request| campaigns::replace(request, KIND))
            .headers(IF_MATCH)
            .body::<EntryRequest>(EVENT_BODY)
            .json::<EntryJson<'_>>(OK, "the updated event")
            .refuses(&["unknown-event", "precondition-failed", "rule-violated"]),
        patch(one, "Update an event by a merge patch", WRITE_CAMPAIGNS, |request| campaigns::patch(request, KIND))
            .headers(IF_MATCH)
            .body::<Map<String, Value>>(NAME_PATCH)
            .json::<EntryJson<'_>>(OK, "the updated event")
            .refuses(&["unknown-event", "precondition-failed", "rule-violated"]),
        delete(one, "Delete an event", WRITE_CAMPAIGNS, |request| campaigns::delete(request, KIND))
            .headers(IF_MATCH)
            .response(StatusCode::NO_CONTENT, "deleted")
            .refuses(&["unknown-event", "precondition-failed"]),
    ]
}

/// A read that any node answers from its own replica, and that clients may cache.
fn read(route: Route) -> Route {
    let unchanged = "not changed since the reply that If-None-Match names";
    route.nearby().headers(IF_NONE_MATCH).response(StatusCode::NOT_MODIFIED, unchanged)
}
