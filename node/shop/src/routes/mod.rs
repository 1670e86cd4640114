//! The table of all HTTP routes of the shop. The router and `/openapi.json` are both generated from it.
//!
//! Most files have the routes of one service. `monitoring`: recent changes. `access`: the rights that routes need.
//!
//! Every node serves every route, and sends commands to the leader of their partition. A handler takes an
//! `HttpCall`, which is the HTTP request. It reads ids, numbers and JSON from it.
mod access;
mod accounts;
mod activities;
mod campaigns;
mod deliveries;
mod inbox;
mod monitoring;
mod orders;
mod payment;
mod sagas;
mod stock;
mod vouchers;

use self::access::{ADMIN, SIGNED_IN};
use crate::{ShopConfig, automation, notifications};
use axum::http::StatusCode;
use corduroy_node::http::{
    Route,
    pages::QUERY as PAGE,
    routes::{delete, get, patch, post, put},
};
use serde_json::{Value, json};

const OK: StatusCode = StatusCode::OK;
const CREATED: StatusCode = StatusCode::CREATED;

const ORDERS: &[(&str, &str)] = &[
    PAGE[0],
    PAGE[1],
    ("status", "New, Pending, Placed, Fulfilled or Cancelled, ignoring case"),
    ("customer", "only orders of this customer, ignoring case"),
    ("undelivered", "`true`: only confirmed orders that are not delivered"),
    ("from", "only orders placed on or after this day or time"),
    ("to", "only orders placed on or before this day or time"),
];

const NOTIFICATIONS: &[(&str, &str)] = &[
    ("customer", "only messages for this customer, numbered without gaps by seq"),
    ("order", "only messages about this order"),
    ("subjects", "only these subjects, by name or alias, such as ORDER_FINALISED_SUCCESS,PAYMENT_PROCESSED_ERROR"),
    ("after", "only messages after this id or position"),
    ("profile", "`reservation`: only the four messages of a reservation"),
];

const UNKNOWN_ORDER: &[&str] = &["unknown-order"];
const RULE: &[&str] = &["rule-violated"];

const SEED: &str = r#"{"products":[{"productId":"PRODUCT_001","price":10,"quantity":10}],
    "accounts":[{"customerId":"CUSTOMER_001","credit":1000}]}"#;

/// All routes of the shop.
pub(crate) fn table(config: &ShopConfig) -> Vec<Route> {
    let all = [
        orders::line_routes(),
        orders::order_routes(),
        payment::payment(),
        stock::stock(),
        deliveries::deliveries(),
        accounts::accounts(),
        activities::activities(),
        vouchers::vouchers(),
        campaigns::campaigns(config.campaign_max_age),
        inbox::inbox(config),
        sagas::sagas(),
        monitoring::monitoring(),
        notification_routes(),
        if config.automation { automation_routes() } else { Vec::new() },
    ];
    all.into_iter().flatten().map(|route| route.parameters(schema_and_example)).collect()
}

/// Routes that set up automated tests, and clean up after them.
fn automation_routes() -> Vec<Route> {
    vec![
        get("/automation-testing/ready", "Check that the node is ready for tests", ADMIN, automation::ready)
            .json::<automation::Ready>(OK, "ready")
            .refuses(&["not-found"]),
        post(
            "/automation-testing/seed",
            "Set the stock and credit for a test, replacing existing values",
            ADMIN,
            automation::seed,
        )
        .body::<automation::Seed>(SEED)
        .json::<automation::Seed>(OK, "the new values")
        .refuses(&["price-changed", "rule-violated"]),
        delete(
            "/automation-testing/all",
            "Remove all stock and credit, and cancel open orders",
            ADMIN,
            automation::clear,
        )
        .json::<automation::Changes>(OK, "the number of changes"),
    ]
}

fn notification_routes() -> Vec<Route> {
    vec![
        get(
            "/notifications",
            "Stream notifications about orders over a WebSocket",
            SIGNED_IN,
            notifications::notifications,
        )
        .query(NOTIFICATIONS)
        .media("application/json")
        .response(StatusCode::SWITCHING_PROTOCOLS, "messages; `after` resumes the stream")
        .refuses(&["no-longer-kept", "rule-violated"]),
        get("/ws", "Alias of /notifications", SIGNED_IN, notifications::notifications)
            .query(NOTIFICATIONS)
            .media("application/json")
            .response(StatusCode::SWITCHING_PROTOCOLS, "messages; `after` resumes the stream")
            .refuses(&["no-longer-kept", "rule-violated"]),
    ]
}

/// Schema and example of a parameter. `path` is the path of its route.
fn schema_and_example(path: &str, name: &str) -> Option<(Value, Value)> {
    let number = |least: i64, most: i64| json!({ "type": "integer", "minimum": least, "maximum": most });
    let is_counted = ["/campaign-events", "/event-campaigns", "/events"].iter().any(|begins| path.starts_with(begins));
    let id = json!({ "type": "string", "pattern": "^[A-Za-z0-9._~-]{1,64}$" });
    Some(match name {
        "id" | "campaignEventId" if is_counted => (number(0, i64::MAX), json!(0)),
        "quantity" => (number(1, 1_000_000), json!(2)),
        "amount" | "price" | "item_price" | "starting_money" | "starting_stock" => (number(0, i64::MAX), json!(10)),
        "n" => (number(0, 1_000_000_000), json!(10)),
        "n_items" | "n_users" => (number(1, 1_000_000_000), json!(10)),
        "undelivered" | "redeemed" => (json!({ "type": "boolean" }), json!(true)),
        "date" | "day" => (json!({ "type": "string", "format": "date" }), json!("2024-07-01")),
        "user_id" | "customer" | "customer_ref" if path.contains('{') => (id, json!("1")),
        "item_id" => (id, json!("3")),
        "id" | "order_id" | "order" | "order_ref" if path.contains('{') => (id, json!("7")),
        "code" => (id, json!("0001V4Q8X2ZJ7C5D9N3M")),
        _ => return None,
    })
}
