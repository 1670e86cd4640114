//! The routes for operators: dead letters, timers, checkouts, and the states of aggregates.
use super::{
    OK, PAGE, UNKNOWN_ORDER,
    access::{OPERATE, READ_ORDERS, SIGNED_IN},
    get, post,
};
use crate::operations::{dead_letters as letters, inspect, sagas, timers};
use axum::http::StatusCode;
use corduroy_node::http::Route;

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
const SAGAS: &[(&str, &str)] = &[
    PAGE[0],
    PAGE[1],
    ("state", "reserving or releasing"),
    ("older", "only those that started at least this long ago, such as 30s"),
];
const INSPECT: &[(&str, &str)] = &[
    ("at", "offset of the last event to include, or a time: 93, 2024-07-02T12:00:00Z. Default: now"),
    ("events", "`true` adds the events, at most the latest 1000"),
];
const LETTER: &str = r#"{"id":"voucher-2-17","service":"voucher","partition":2,"key":"7/Order.Large-Delivered-Five-Euro",
    "reason":"exhausted","error":"strategy Order.Large-Delivered-Five-Euro returned \"not yet\" 3 times",
    "state":"parked",
    "source":{"topic":"order","partition":1,"offset":93,"at":"2024-07-02T12:00:00Z"},"tries":3,"redriven":0,"parked":0,
    "firstAt":"2024-07-02T12:00:30Z","lastAt":"2024-07-02T12:00:30Z","againAt":null,
    "input":{"kind":"command","name":"Consider","data":{"strategy":"Order.Large-Delivered-Five-Euro"}}}"#;
const LETTER_NOT_DECODED: &str = r#"{"id":"order-0-3","service":"order","partition":0,"key":"8",
    "reason":"fault","error":"a rule panicked","state":"parked","source":null,"tries":1,"redriven":0,"parked":2,
    "firstAt":"2024-07-02T12:00:30Z","lastAt":"2024-07-02T12:00:30Z",
    "input":{"kind":"command","name":"","data":"AAEC"}}"#;
const LETTER_LIST: &str = r#"[{"id":"voucher-2-17","service":"voucher","partition":2,"key":"7/Order.Large-Delivered-Five-Euro",
    "reason":"exhausted","error":"strategy Order.Large-Delivered-Five-Euro returned \"not yet\" 3 times",
    "state":"parked",
    "source":{"topic":"order","partition":1,"offset":93,"at":"2024-07-02T12:00:00Z"},"tries":3,"redriven":0,"parked":0,
    "firstAt":"2024-07-02T12:00:30Z","lastAt":"2024-07-02T12:00:30Z","againAt":"2024-07-02T12:10:30Z"},{"id":"order-0-3","service":"order",
    "partition":0,"key":"8","reason":"fault","error":"a rule panicked","state":"parked","source":null,"tries":1,
    "redriven":0,"parked":2,"firstAt":"2024-07-02T12:00:30Z","lastAt":"2024-07-02T12:00:30Z","againAt":null}]"#;
const TIMER_LIST: &str =
    r#"[{"id":"order-1-5","service":"order","key":"7","due":"2024-07-02T12:00:10Z","purpose":"Deadline"}]"#;
const SAGA: &str = r#"{"orderId":"7","attempt":1,"state":"confirmed","step":null,"since":null,"deadline":null,
    "timeline":[{"at":"2024-07-02T12:00:00Z","partition":"order/1","offset":93,"event":"CheckoutStarted","term":2,
    "tookMs":0}]}"#;
const SAGA_RUNNING: &str = r#"{"orderId":"8","attempt":1,"state":"reserving","step":"payment",
    "since":"2024-07-02T12:00:00Z","deadline":"2024-07-02T12:00:10Z",
    "timeline":[{"at":null,"partition":"order/1","offset":94,"event":"no longer kept","term":null,
    "tookMs":0}]}"#;
const SAGA_LIST: &str = r#"[{"orderId":"7","attempt":1,"state":"reserving","step":"payment","since":"2024-07-02T12:00:00Z",
    "deadline":"2024-07-02T12:00:10Z"},{"orderId":"8","attempt":1,"state":"releasing","step":null,
    "since":"2024-07-02T12:00:00Z","deadline":null}]"#;
const INSPECTED: &str = r#"{"service":"payment","partition":1,"key":"ada","offset":93,"at":"2024-07-02T12:00:00Z",
    "state":{"available":"10","deposited":"10"},"earlier":0,"events":[{"offset":93,"at":"2024-07-02T12:00:00Z","term":2,
    "event":"FundsAdded","cause":"command 0190a3b2-7c5d-7e1f-8a9b-0c1d2e3f4a5b","data":{"user":"ada","amount":"10",
    "available":"10"}},{"offset":94,"at":"2024-07-02T12:00:00Z","term":null,"event":"AccountsSeeded","cause":"","data":{}}]}"#;
const STATE_ONLY: &str = r#"{"service":"order","partition":1,"key":"7","offset":null,"at":null,"state":{}}"#;

/// All routes for operators.
pub(crate) fn operators() -> Vec<Route> {
    vec![
        get("/dead-letters", "List dead letters", OPERATE, letters::all)
            .grpc("Operators/ListDeadLetters")
            .query(LETTERS)
            .gives(OK, "one page of the list; Corduroy-Count has the total", LETTER_LIST),
        post("/dead-letters/redrive", "Retry all dead letters that match a filter", OPERATE, letters::redrive_all)
            .grpc("Operators/RedriveDeadLetters")
            .body(r#"{"service":"voucher","reason":"exhausted"}"#)
            .gives(StatusCode::ACCEPTED, "retried", r#"{"redriven":2,"failed":0}"#),
        get("/dead-letters/{id}", "Get a dead letter with its input", OPERATE, letters::one)
            .grpc("Operators/GetDeadLetter")
            .gives(OK, "the dead letter", LETTER)
            .or(LETTER_NOT_DECODED)
            .refuses(&["unknown-dead-letter"]),
        post("/dead-letters/{id}/redrive", "Retry a dead letter", OPERATE, letters::redrive)
            .grpc("Operators/RedriveDeadLetter")
            .gives(StatusCode::ACCEPTED, "retried; if it failed again it is still in the list", "")
            .refuses(&["unknown-dead-letter", "dead-letter-settled"]),
        post(
            "/dead-letters/{id}/discard",
            "Discard a dead letter and continue with the events behind it",
            OPERATE,
            letters::discard,
        )
        .grpc("Operators/DiscardDeadLetter")
        .body(r#"{"reason":"a duplicate"}"#)
        .gives(OK, "discarded", r#"{"id":"voucher-2-17","state":"discarded","reason":"a duplicate"}"#)
        .refuses(&["unknown-dead-letter", "dead-letter-settled", "rule-violated"]),
        get("/timers", "List timers", OPERATE, timers::all).grpc("Operators/ListTimers").query(TIMERS).gives(
            OK,
            "earliest first",
            TIMER_LIST,
        ),
        get("/sagas", "List running checkouts", READ_ORDERS, sagas::all)
            .grpc("Operators/ListSagas")
            .query(SAGAS)
            .gives(OK, "one page of the list", SAGA_LIST),
        get("/sagas/{order}", "Get the steps of an order in all services", READ_ORDERS, sagas::one)
            .grpc("Operators/GetSaga")
            .gives(OK, "the checkout with its steps", SAGA)
            .or(SAGA_RUNNING)
            .refuses(UNKNOWN_ORDER),
        get("/inspect/{service}/{key}", "Get the state of an aggregate at a point in time", SIGNED_IN, inspect::one)
            .grpc("Operators/Inspect")
            .query(INSPECT)
            .gives(OK, "the state, computed from the log", INSPECTED)
            .or(STATE_ONLY)
            .refuses(&["unknown-topic", "unknown-aggregate", "not-found", "no-longer-kept", "rule-violated"]),
    ]
}
