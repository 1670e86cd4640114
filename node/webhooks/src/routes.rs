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
pub(crate) fn routes() -> Vec<Route> {
    vec![
        post("/_corduroy/webhooks", "Create a webhook", CHANGE_WEBHOOKS, webhooks::create)
            .body::<webhooks::CreateRequest>(WEBHOOK_BODY)
            .json::<webhooks::SubscriptionJson>(StatusCode::CREATED, "created; it receives future events")
            .refuses(&["unknown-topic", "rule-violated"]),
        get("/_corduroy/webhooks", "List webhooks", OPERATE, webhooks::all)
            .query(&PAGE)
            .json::<Vec<webhooks::SubscriptionJson>>(OK, "one page of the list"),
        get("/_corduroy/webhooks/{id}", "Get a webhook with its pending deliveries", OPERATE, webhooks::one)
            .json::<webhooks::SubscriptionJson>(OK, "the webhook")
            .refuses(&["unknown-subscription"]),
        patch("/_corduroy/webhooks/{id}", "Pause, resume or update a webhook", CHANGE_WEBHOOKS, webhooks::change)
            .body::<webhooks::UpdateRequest>(WEBHOOK_PATCH)
            .json::<webhooks::SubscriptionJson>(
                OK,
                "the updated webhook; when resumed, it receives the events it missed",
            )
            .refuses(&["unknown-subscription", "rule-violated"]),
        delete(
            "/_corduroy/webhooks/{id}",
            "Delete a webhook and its pending deliveries",
            CHANGE_WEBHOOKS,
            webhooks::remove,
        )
        .response(StatusCode::NO_CONTENT, "deleted")
        .refuses(&["unknown-subscription"]),
        post("/_corduroy/webhooks/{id}/test", "Send a test event to a webhook", CHANGE_WEBHOOKS, webhooks::test)
            .response(StatusCode::ACCEPTED, "sent; the response is among the results of the webhook")
            .refuses(&["unknown-subscription", "rule-violated"]),
    ]
}
