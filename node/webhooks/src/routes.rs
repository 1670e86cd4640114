//! The routes of webhooks.
use crate::http as webhooks;
use axum::http::StatusCode;
use corduroy_node::{
    access::{Right, RouteAccess},
    http::{
        Route,
        pages::QUERY as PAGE,
        routes::{delete, get, patch, post},
    },
};

const OK: StatusCode = StatusCode::OK;
const OPERATE: RouteAccess = RouteAccess::Needs(&[Right::Operate]);
const CHANGE_WEBHOOKS: RouteAccess = RouteAccess::Needs(&[Right::Operate, Right::Write("webhook")]);

const WEBHOOK_BODY: &str = r#"{"url":"http://127.0.0.1:9000/seats","topics":["seats"],"secrets":["main"],
    "filter":{"types":["SeatHeld"],"key":"7"},"ordered":false,"maxAge":"2days","format":"cloudevents",
    "from":"latest"}"#;
const WEBHOOK_PATCH: &str = r#"{"state":"active","url":"http://127.0.0.1:9001/seats","secrets":["next","main"]}"#;
const SUBSCRIPTION: &str = r#"{"id":"018f","url":"http://127.0.0.1:9000/seats","topics":["seats"],"secrets":["main"],
    "filter":{"types":["SeatHeld"],"key":null},"ordered":false,"maxAge":null,"format":"cloudevents",
    "state":"active","reason":null,"createdAt":"2024-07-02T12:00:00Z","delivered":12,
    "results":[{"id":"seats-1-93@2","at":"2024-07-02T12:00:10Z","result":"200"}]}"#;
const PAUSED: &str = r#"{"id":"0190","url":"http://127.0.0.1:9000/all","topics":["seats"],"secrets":[],
    "filter":{"types":[],"key":"7"},"ordered":true,"maxAge":"2days","format":"cloudevents",
    "state":"paused","reason":"the receiver answered 410 Gone",
    "createdAt":"2024-07-02T12:00:00Z","delivered":0,"results":[]}"#;
const SUBSCRIPTIONS: &str = r#"[{"id":"018f","url":"http://127.0.0.1:9000/seats","topics":["seats"],"secrets":["main"],
    "filter":{"types":["SeatHeld"],"key":null},"ordered":false,"maxAge":null,"format":"cloudevents",
    "state":"active","reason":null,"createdAt":"2024-07-02T12:00:00Z","delivered":12,
    "results":[{"id":"seats-1-93@2","at":"2024-07-02T12:00:10Z","result":"200"}]},
    {"id":"0190","url":"http://127.0.0.1:9000/all","topics":["seats"],"secrets":[],
    "filter":{"types":[],"key":"7"},"ordered":true,"maxAge":"2days","format":"cloudevents",
    "state":"paused","reason":"the receiver answered 410 Gone",
    "createdAt":"2024-07-02T12:00:00Z","delivered":0,"results":[]}]"#;
const WITH_PENDING: &str = r#"{"id":"018f","url":"http://127.0.0.1:9000/seats","topics":["seats"],"secrets":["main"],
    "filter":{"types":["SeatHeld"],"key":null},"ordered":false,"maxAge":null,"format":"cloudevents",
    "state":"active","reason":null,"createdAt":"2024-07-02T12:00:00Z","delivered":12,
    "results":[{"id":"seats-1-93@2","at":"2024-07-02T12:00:10Z","result":"200"}],
    "pending":[{"id":"seats-1-94@2","failed":1,"due":"2024-07-02T12:05:10Z","result":"500"},
    {"id":"seats-1-95@2","failed":0,"due":null,"result":null}]}"#;
const PAUSED_WITH_PENDING: &str = r#"{"id":"0190","url":"http://127.0.0.1:9000/all","topics":["seats"],"secrets":[],
    "filter":{"types":[],"key":"7"},"ordered":true,"maxAge":"2days","format":"cloudevents",
    "state":"paused","reason":"the receiver answered 410 Gone",
    "createdAt":"2024-07-02T12:00:00Z","delivered":0,"results":[],"pending":[]}"#;
pub(crate) fn routes() -> Vec<Route> {
    vec![
        post("/_corduroy/webhooks", "Create a webhook", CHANGE_WEBHOOKS, webhooks::create)
            .grpc("Webhooks/CreateSubscription")
            .body(WEBHOOK_BODY)
            .response(StatusCode::CREATED, "created; it receives future events", SUBSCRIPTION)
            .or(PAUSED)
            .refuses(&["unknown-topic", "rule-violated"]),
        get("/_corduroy/webhooks", "List webhooks", OPERATE, webhooks::all)
            .grpc("Webhooks/ListSubscriptions")
            .query(&PAGE)
            .response(OK, "one page of the list", SUBSCRIPTIONS),
        get("/_corduroy/webhooks/{id}", "Get a webhook with its pending deliveries", OPERATE, webhooks::one)
            .grpc("Webhooks/GetSubscription")
            .response(OK, "the webhook", WITH_PENDING)
            .or(PAUSED_WITH_PENDING)
            .refuses(&["unknown-subscription"]),
        patch("/_corduroy/webhooks/{id}", "Pause, resume or update a webhook", CHANGE_WEBHOOKS, webhooks::change)
            .grpc("Webhooks/UpdateSubscription")
            .body(WEBHOOK_PATCH)
            .response(OK, "the updated webhook; when resumed, it receives the events it missed", SUBSCRIPTION)
            .or(PAUSED)
            .refuses(&["unknown-subscription", "rule-violated"]),
        delete(
            "/_corduroy/webhooks/{id}",
            "Delete a webhook and its pending deliveries",
            CHANGE_WEBHOOKS,
            webhooks::remove,
        )
        .grpc("Webhooks/DeleteSubscription")
        .response(StatusCode::NO_CONTENT, "deleted", "")
        .refuses(&["unknown-subscription"]),
        post("/_corduroy/webhooks/{id}/test", "Send a test event to a webhook", CHANGE_WEBHOOKS, webhooks::test)
            .grpc("Webhooks/TestSubscription")
            .response(StatusCode::ACCEPTED, "sent; the response is among the results of the webhook", "")
            .refuses(&["unknown-subscription", "rule-violated"]),
    ]
}
