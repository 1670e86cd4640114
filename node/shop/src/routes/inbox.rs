//! The route of the inbox for signed messages of other systems.
use super::post;
use crate::{config::ShopConfig, voucher::inbox};
use axum::http::StatusCode;
use corduroy_node::{access::RouteAccess, http::Route};
use std::sync::Arc;

const SIGNATURE_HEADERS: &[(&str, &str)] = &[
    ("webhook-id", "message id; the same for a repeated message"),
    ("webhook-timestamp", "Unix time in seconds, at most five minutes old"),
    ("webhook-signature", "v1, followed by the base64 of HMAC-SHA-256 of id.timestamp.body"),
];
const MESSAGE: &str = r#"{"payload":{"event":"Order.Updated","order":{"id":"7","netTotal":"150.00","vatRate":1900,
    "orderDate":"2024-07-01T12:00:00Z","deliverySent":true}}}"#;

pub(crate) fn inbox(config: &ShopConfig) -> Vec<Route> {
    let config = Arc::new(config.clone());
    vec![
        post(
            "/inbox/order-events",
            "Receive a signed message about an order of another system",
            RouteAccess::Public,
            move |request| inbox::order_events(request, config.clone()),
        )
        .headers(SIGNATURE_HEADERS)
        .body::<inbox::Message>(MESSAGE)
        .json::<inbox::Accepted>(StatusCode::ACCEPTED, "accepted; the order earns vouchers like any other")
        .refuses(&["not-signed", "refused", "rule-violated"]),
    ]
}
