//! The routes for operators: dead letters, timers, and the states of aggregates.
use super::{dead_letters as letters, inspect, states, timers};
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
    ("state", "only `parked`: settled dead letters are not kept"),
    ("key", "only those with this event key"),
];
const TIMERS: &[(&str, &str)] =
    &[PAGE[0], ("service", "only those of this service"), ("key", "only those of this aggregate")];
const INSPECT: &[(&str, &str)] = &[
    ("at", "offset of the last event to include, or a time: 93, 2024-07-02T12:00:00Z. Default: now"),
    ("events", "`true` adds the events, at most the latest 1000"),
];
const LETTER: &str = r#"{"id":"billing-2-17","service":"billing","partition":2,"key":"7",
    "reason":"exhausted","error":"retried 3 times",
    "state":"parked",
    "source":{"topic":"seats","partition":1,"offset":93,"at":"2024-07-02T12:00:00Z"},"tries":3,"redriven":0,"parked":0,
    "firstAt":"2024-07-02T12:00:30Z","lastAt":"2024-07-02T12:00:30Z","againAt":null,
    "input":{"kind":"command","name":"Charge","data":{}}}"#;
const LETTER_NOT_DECODED: &str = r#"{"id":"seats-0-3","service":"seats","partition":0,"key":"8",
    "reason":"fault","error":"a rule panicked","state":"parked","source":null,"tries":1,"redriven":0,"parked":2,
    "firstAt":"2024-07-02T12:00:30Z","lastAt":"2024-07-02T12:00:30Z",
    "input":{"kind":"command","name":"","data":"AAEC"}}"#;
const LETTER_LIST: &str = r#"[{"id":"billing-2-17","service":"billing","partition":2,"key":"7",
    "reason":"exhausted","error":"retried 3 times",
    "state":"parked",
    "source":{"topic":"seats","partition":1,"offset":93,"at":"2024-07-02T12:00:00Z"},"tries":3,"redriven":0,"parked":0,
    "firstAt":"2024-07-02T12:00:30Z","lastAt":"2024-07-02T12:00:30Z","againAt":"2024-07-02T12:10:30Z"},{"id":"seats-0-3","service":"seats",
    "partition":0,"key":"8","reason":"fault","error":"a rule panicked","state":"parked","source":null,"tries":1,
    "redriven":0,"parked":2,"firstAt":"2024-07-02T12:00:30Z","lastAt":"2024-07-02T12:00:30Z","againAt":null}]"#;
const TIMER_LIST: &str =
    r#"[{"id":"seats-1-5","service":"seats","key":"7","due":"2024-07-02T12:00:10Z","purpose":"Deadline"}]"#;
const INSPECTED: &str = r#"{"service":"billing","partition":1,"key":"ada","offset":93,"at":"2024-07-02T12:00:00Z",
    "state":{},"earlier":0,"events":[{"offset":93,"at":"2024-07-02T12:00:00Z","term":2,
    "event":"Charged","cause":"command 0190a3b2-7c5d-7e1f-8a9b-0c1d2e3f4a5b","data":{}},{"offset":94,"at":"2024-07-02T12:00:00Z","term":null,"event":"Imported","cause":"","data":{}}]}"#;
const STATE_ONLY: &str = r#"{"service":"seats","partition":1,"key":"7","offset":null,"at":null,"state":{}}"#;

/// All routes for operators.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/_corduroy/dead-letters", "List dead letters", OPERATE, letters::all)
            .grpc("Operators/ListDeadLetters")
            .query(LETTERS)
            .response(OK, "one page of the list; Corduroy-Count has the total", LETTER_LIST),
        post(
            "/_corduroy/dead-letters/redrive",
            "Retry all dead letters that match a filter",
            OPERATE,
            letters::redrive_all,
        )
        .grpc("Operators/RedriveDeadLetters")
        .body(r#"{"service":"billing","reason":"exhausted"}"#)
        .response(StatusCode::ACCEPTED, "retried", r#"{"redriven":2,"failed":0}"#),
        get("/_corduroy/dead-letters/{id}", "Get a dead letter with its input", OPERATE, letters::one)
            .grpc("Operators/GetDeadLetter")
            .response(OK, "the dead letter", LETTER)
            .or(LETTER_NOT_DECODED)
            .refuses(&["unknown-dead-letter"]),
        post("/_corduroy/dead-letters/{id}/redrive", "Retry a dead letter", OPERATE, letters::redrive)
            .grpc("Operators/RedriveDeadLetter")
            .response(StatusCode::ACCEPTED, "retried; if it failed again it is still in the list", "")
            .refuses(&["unknown-dead-letter", "dead-letter-settled"]),
        post(
            "/_corduroy/dead-letters/{id}/discard",
            "Discard a dead letter and continue with the events behind it",
            OPERATE,
            letters::discard,
        )
        .grpc("Operators/DiscardDeadLetter")
        .body(r#"{"reason":"a duplicate"}"#)
        .response(OK, "discarded", r#"{"id":"billing-2-17","state":"discarded","reason":"a duplicate"}"#)
        .refuses(&["unknown-dead-letter", "dead-letter-settled", "rule-violated"]),
        get("/_corduroy/timers", "List timers", OPERATE, timers::all)
            .grpc("Operators/ListTimers")
            .query(TIMERS)
            .response(OK, "earliest first", TIMER_LIST),
        get("/_corduroy/states/{topic}", "List the current states of a service", RouteAccess::Topic, states::all)
            .query(STATES)
            .response(OK, "one page of the list, ordered by key", r#"[{"key":"7","state":{}}]"#)
            .refuses(&["unknown-topic"]),
        get(
            "/_corduroy/inspect/{service}/{key}",
            "Get the state of an aggregate at a point in time",
            SIGNED_IN,
            inspect::one,
        )
        .grpc("Operators/Inspect")
        .query(INSPECT)
        .response(OK, "the state, computed from the log", INSPECTED)
        .or(STATE_ONLY)
        .refuses(&["unknown-topic", "unknown-aggregate", "not-found", "no-longer-kept", "rule-violated"]),
    ]
}
