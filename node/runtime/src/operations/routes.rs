//! The routes for operators: dead letters, timers, and the states of aggregates.
use super::{dead_letters as letters, inspect, states, timers, why};
use crate::{
    access::{Right, RouteAccess},
    http::{
        Route,
        pages::QUERY as PAGE,
        routes::{get, post},
    },
};
use axum::http::StatusCode;

const OK: StatusCode = StatusCode::OK;
const OPERATE: RouteAccess = RouteAccess::Needs(&[Right::Operate]);
/// The request names what it reads, and its handler checks the right.
const SIGNED_IN: RouteAccess = RouteAccess::Needs(&[]);

const STATES: &[(&str, &str)] = &[PAGE[0], PAGE[1], ("prefix", "only keys that begin with this")];
const LETTERS: &[(&str, &str)] = &[
    PAGE[0],
    PAGE[1],
    ("service", "only those of this service"),
    ("reason", "refused, invalid, fault, exhausted, expired or undeliverable"),
    ("key", "only those with this event key"),
];
const TIMERS: &[(&str, &str)] =
    &[PAGE[0], ("service", "only those of this service"), ("key", "only those of this aggregate")];
const INSPECT: &[(&str, &str)] = &[
    ("at", "offset of the last event to include, or a time: 93, 2024-07-02T12:00:00Z. Default: now"),
    ("events", "`true` adds the events, at most the latest 1000"),
];

/// All routes for operators.
pub(crate) fn routes() -> Vec<Route> {
    let routes = [
        get("/_corduroy/dead-letters", "List dead letters", OPERATE, letters::all).query(LETTERS).json::<Vec<
            letters::DeadLetter,
        >>(
            OK,
            "one page of the list; Corduroy-Count has the total",
        ),
        post(
            "/_corduroy/dead-letters/redrive",
            "Retry all dead letters that match a filter",
            OPERATE,
            letters::redrive_all,
        )
        .body::<letters::Filter>(r#"{"service":"billing","reason":"exhausted"}"#)
        .json::<letters::RedriveResult>(StatusCode::ACCEPTED, "retried"),
        get("/_corduroy/dead-letters/{id}", "Get a dead letter with its input", OPERATE, letters::one)
            .json::<letters::DeadLetterDetail>(OK, "the dead letter")
            .refuses(&["unknown-dead-letter"]),
        post("/_corduroy/dead-letters/{id}/redrive", "Retry a dead letter", OPERATE, letters::redrive)
            .json::<letters::RedriveResult>(StatusCode::ACCEPTED, "retried; if it failed again it is still in the list")
            .refuses(&["unknown-dead-letter", "dead-letter-settled"]),
        post(
            "/_corduroy/dead-letters/{id}/discard",
            "Discard a dead letter and continue with the events behind it",
            OPERATE,
            letters::discard,
        )
        .body::<letters::Discard>(r#"{"reason":"a duplicate"}"#)
        .json::<letters::Discarded<'_>>(OK, "discarded")
        .refuses(&["unknown-dead-letter", "dead-letter-settled", "rule-violated"]),
        get("/_corduroy/timers", "List timers", OPERATE, timers::all)
            .query(TIMERS)
            .json::<Vec<timers::Timer>>(OK, "earliest first"),
        get("/_corduroy/states/{topic}", "List the current states of a service", RouteAccess::Topic, states::all)
            .query(STATES)
            .json::<Vec<states::Aggregate>>(OK, "one page of the list, ordered by key")
            .refuses(&["unknown-topic"]),
        get(
            "/_corduroy/inspect/{service}/{key}",
            "Get the state of an aggregate at a point in time",
            SIGNED_IN,
            inspect::one,
        )
        .query(INSPECT)
        .json::<inspect::AggregateJson>(OK, "the state, computed from the log")
        .refuses(&["unknown-topic", "unknown-aggregate", "not-found", "no-longer-kept", "rule-violated"]),
        get(
            "/_corduroy/why/{key}",
            "List the steps of a key, an idempotency key or a trace in all services",
            SIGNED_IN,
            why::story,
        )
        .query(&[("since", "search only from this time on. Default: all that is kept")])
        .json::<why::StoryJson>(OK, "the steps, each after its cause")
        .refuses(&["rule-violated"]),
    ];
    routes.map(Route::strict).into()
}
