//! The table of all HTTP routes of the shop. The router and `/openapi.json` are both generated from it.
//!
//! Most files have the routes of one service. `operators`: dead letters, timers, sagas, states of aggregates.
//! `monitoring`: the cluster, records, recent changes. `access`: the rights that routes need.
//!
//! Every node serves every route, and sends commands to the leader of their partition. A handler takes an
//! `HttpCall`, which is the HTTP request. It reads ids, numbers and JSON from it, and then passes its `call` to a
//! function that the gRPC methods use, too.
mod access;
mod accounts;
mod activities;
mod campaigns;
mod deliveries;
mod monitoring;
mod operators;
mod orders;
mod payment;
mod stock;
mod vouchers;
mod webhooks;

pub(crate) use self::access::grpc_access;

use self::access::{ADMIN, SIGNED_IN};
use crate::ShopConfig;
use crate::{automation, streams};
use axum::{
    Router,
    http::{Method, StatusCode},
};
use corduroy_node::{
    NodeServices,
    access::RouteAccess,
    http::{Answer, HandlerState, HttpCall, Problem, Route, docs, openapi, problem, router},
};
use serde_json::Value;
use std::sync::Arc;

const OK: StatusCode = StatusCode::OK;
const CREATED: StatusCode = StatusCode::CREATED;

const PAGE: [(&str, &str); 2] =
    [("limit", "maximum number of rows, up to 10000. Default: 1000"), ("after", "only rows after this key")];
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

const STREAM: &[(&str, &str)] = &[
    ("partition", "only this partition. Default: all"),
    ("from", "earliest, latest (default), or the first offset: 17 of one partition, 0:17,1:20 of several"),
    ("key", "only records with this key"),
];

const UNKNOWN_ORDER: &[&str] = &["unknown-order"];
const RULE: &[&str] = &["rule-violated"];

const VOUCHER_LIST: &str = r#"[{"code":"0001V4Q8X2ZJ7C5D9N3M","orderId":"7",
    "strategy":"Order.Large-Delivered-Five-Euro","kind":"absolute","value":"5.00","customerId":"ada",
    "createdAt":"2024-07-02T12:00:00Z","expiresAt":null,"redeemed":false,"redeemedAt":null},
    {"code":"0002V4Q8X2ZJ7C5D9N3M","orderId":"8","strategy":"Order.Large-Delivered-Five-Euro","kind":"absolute",
    "value":"5.00","customerId":"ada","createdAt":"2024-07-02T12:00:00Z","expiresAt":"2024-08-01T12:00:00Z",
    "redeemed":true,"redeemedAt":"2024-07-03T12:00:00Z"}]"#;
const SEED: &str = r#"{"products":[{"productId":"PRODUCT_001","price":10,"quantity":10}],
    "accounts":[{"customerId":"CUSTOMER_001","credit":1000}]}"#;

/// The router for all routes of the shop. `served`: state that the HTTP and gRPC handlers share.
pub(crate) fn routes(services: NodeServices, served: &Arc<HandlerState>, config: &ShopConfig) -> Router {
    router(&services, served, table(config))
}

/// The OpenAPI document.
fn document(automation: bool) -> Value {
    openapi::document(&table(&ShopConfig { automation, ..ShopConfig::default() }))
}

async fn openapi_json(automation: bool) -> Result<Answer, Problem> {
    Ok(Answer::json(&document(automation)))
}

/// The OpenAPI document as an HTML page, with examples for the node that the client has reached.
async fn docs_page(request: Arc<HttpCall>, automation: bool) -> Result<Answer, Problem> {
    Ok(Answer::html(docs::page(&document(automation), &request.base_url())))
}

/// The HTML page that explains an error.
async fn problem_page(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let name = request.param("name");
    let page = problem::page(name).map(|page| Answer::html(page.0));
    page.ok_or_else(|| Problem::new("not-found", format!("unknown error {name}")).with("id", name))
}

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
        webhooks::webhooks(config),
        operators::operators(),
        monitoring::monitoring(),
        streams_and_documents(config.automation),
        if config.automation { automation_routes() } else { Vec::new() },
    ];
    all.into_iter().flatten().collect()
}

/// Routes that set up automated tests, and clean up after them.
fn automation_routes() -> Vec<Route> {
    vec![
        get("/automation-testing/ready", "Check that the node is ready for tests", ADMIN, automation::ready)
            .gives(OK, "ready", r#"{"ready":true}"#)
            .refuses(&["not-found"]),
        post(
            "/automation-testing/seed",
            "Set the stock and credit for a test, replacing existing values",
            ADMIN,
            automation::seed,
        )
        .body(SEED)
        .gives(OK, "the new values", SEED)
        .refuses(&["price-changed", "rule-violated"]),
        delete(
            "/automation-testing/all",
            "Remove all stock and credit, and cancel open orders",
            ADMIN,
            automation::clear,
        )
        .gives(OK, "the number of changes", r#"{"orders":1,"accounts":1,"products":2}"#),
    ]
}

/// Streams, and the documents about the routes themselves. `tests`: they include the routes for automated tests.
fn streams_and_documents(tests: bool) -> Vec<Route> {
    vec![
        get("/streams/{topic}", "Stream the records of a topic", RouteAccess::Topic, streams::topic)
            .grpc("Log/Subscribe")
            .query(STREAM)
            .media("text/event-stream")
            .gives(OK, "server-sent events; Last-Event-ID resumes the stream", "")
            .refuses(&["unknown-topic", "rule-violated"]),
        get("/notifications", "Stream notifications about orders over a WebSocket", SIGNED_IN, streams::notifications)
            .query(NOTIFICATIONS)
            .media("application/json")
            .gives(StatusCode::SWITCHING_PROTOCOLS, "messages; `after` resumes the stream", "")
            .refuses(&["no-longer-kept", "rule-violated"]),
        get("/ws", "Alias of /notifications", SIGNED_IN, streams::notifications)
            .query(NOTIFICATIONS)
            .media("application/json")
            .gives(StatusCode::SWITCHING_PROTOCOLS, "messages; `after` resumes the stream", "")
            .refuses(&["no-longer-kept", "rule-violated"]),
        get("/openapi.json", "Get this document", RouteAccess::Public, move |_| openapi_json(tests)).gives(
            OK,
            "this document",
            r#"{"openapi":"3.1.0"}"#,
        ),
        get("/docs", "Read this document as a page", RouteAccess::Public, move |request| docs_page(request, tests))
            .media("text/html")
            .gives(OK, "a page", ""),
        get("/problems/{name}", "Read about an error and what to do", RouteAccess::Public, problem_page)
            .media("text/html")
            .gives(OK, "a page", "")
            .refuses(&["not-found"]),
    ]
}

/// Defines a function that creates a route, for each method.
macro_rules! methods {
    ($($name:ident: $method:ident),*) => {
        $(fn $name<F>(
            path: &'static str,
            summary: &'static str,
            access: RouteAccess,
            handler: impl Fn(Arc<HttpCall>) -> F + Send + Sync + 'static,
        ) -> Route
        where
            F: Future<Output = Result<Answer, Problem>> + Send + 'static,
        {
            Route::new(Method::$method, path, summary, access, handler)
        })*
    };
}

methods!(get: GET, post: POST, put: PUT, patch: PATCH, delete: DELETE);
