//! Tests of the routes that need no cluster: the node has no log, and answers from the request alone.
#[cfg(feature = "testing")]
mod live;
#[cfg(feature = "testing")]
mod simulation;

use crate::{config::ShopConfig, with_services};
use corduroy::axum::{
    Extension, Router,
    body::{Body, to_bytes},
    http::{HeaderMap, Method, Request, StatusCode},
};
use corduroy::log::{Config, NodeAddress};
use corduroy::{
    Node, NotSignedIn, Principal,
    config::{Listen, NodeConfig},
    http::html,
};
use serde_json::Value;
use std::collections::BTreeSet;
use tower::ServiceExt;

struct Reply {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Reply {
    fn problem(&self) -> Value {
        assert_eq!(self.headers["content-type"], "application/problem+json");
        let problem: Value = serde_json::from_slice(&self.body).expect("JSON");
        assert_eq!(problem["status"], self.status.as_u16());
        problem
    }

    fn name(&self) -> String {
        let problem = self.problem();
        let name = problem["type"].as_str().and_then(|kind| kind.strip_prefix("/_corduroy/problems/"));
        name.expect("a kind of problem").to_owned()
    }
}

/// The configuration with the routes for automated tests.
fn with_automation() -> ShopConfig {
    ShopConfig { automation: true, ..ShopConfig::default() }
}

fn node() -> Router {
    node_for(&ShopConfig::default(), Principal::anyone())
}

/// A node for requests of one sender: a [`Principal`], or [`NotSignedIn`].
fn node_for(config: &ShopConfig, sender: impl Clone + Send + Sync + 'static) -> Router {
    let address = ([127, 0, 0, 1], 1).into();
    let listen = Listen { http: address, grpc: address, peer: address, admin: address };
    let log = Config::new("data", Default::default(), 3, vec![NodeAddress::new(3, "127.0.0.1:1")]);
    let node = NodeConfig { host_names: vec!["node".into()], ..NodeConfig::for_tests(log, listen) };
    with_services(Node::builder().config(node), config)
        .router_without_log()
        .expect("no collision")
        .layer(Extension(sender))
}

/// A route of the shop, as `/openapi.json` describes it.
#[derive(Debug)]
struct Route {
    method: Method,
    path: String,
    operation: Value,
}

impl Route {
    /// All routes but those that every node has.
    async fn all(config: &ShopConfig) -> Vec<Route> {
        let reply = ask_of(node_for(config, Principal::anyone()), Method::GET, "/openapi.json", &[], "").await;
        let document: Value = serde_json::from_slice(&reply.body).expect("JSON");

        let mut routes = Vec::new();
        for (path, methods) in document["paths"].as_object().expect("paths") {
            for (method, operation) in methods.as_object().expect("methods") {
                let method = method.to_uppercase().parse().expect("a method");
                routes.push(Route { method, path: path.clone(), operation: operation.clone() });
            }
        }
        let is_of_node = |route: &Route| {
            route.path.starts_with("/_corduroy/")
                || route.path == "/openapi.json"
                || route.operation["tags"][0] == "node"
        };
        routes.retain(|route| !is_of_node(route));
        assert!(routes.len() > 60, "the document has only {} routes of the shop", routes.len());
        routes
    }

    /// Its path, with `1` for each parameter.
    fn example_path(&self) -> String {
        let parts = self.path.split('/').map(|part| if part.starts_with('{') { "1" } else { part });
        parts.collect::<Vec<_>>().join("/")
    }

    /// The rules that a principal needs. `None`: the route is public.
    fn rules(&self) -> Option<Vec<String>> {
        serde_json::from_value(self.operation["security"][0]["token"].clone()).ok()
    }
}

async fn ask(method: Method, path: &str, headers: &[(&str, &str)], body: &str) -> Reply {
    ask_of(node(), method, path, headers, body).await
}

async fn ask_of(node: Router, method: Method, path: &str, headers: &[(&str, &str)], body: &str) -> Reply {
    let request = headers
        .iter()
        .fold(Request::builder().method(method).uri(path), |request, (name, value)| request.header(*name, *value));
    let request = request.body(Body::from(body.to_owned())).expect("a request");
    let response = node.oneshot(request).await.expect("routers answer");
    let (status, headers) = (response.status(), response.headers().clone());
    let body = to_bytes(response.into_body(), usize::MAX).await.expect("the body is in memory").to_vec();
    Reply { status, headers, body }
}

#[tokio::test]
async fn changes_need_more_than_reads() {
    for route in Route::all(&with_automation()).await {
        let Some(rules) = route.rules() else { continue };
        let allows_changes = rules.iter().any(|rule| rule.starts_with("write:") || rule == "admin");
        assert!(route.method.is_safe() || allows_changes, "{route:?}");
    }
}

#[test]
fn all_routes_have_rules_that_name_services() {
    let warnings = with_services(Node::builder(), &with_automation()).check().expect("valid routes");
    assert_eq!(warnings, Vec::<String>::new());
}

#[tokio::test]
async fn only_signed_messages_need_no_credentials() {
    let node = node_for(&with_automation(), NotSignedIn::NoCredentials);
    let mut public = Vec::new();
    for route in Route::all(&with_automation()).await {
        let reply = ask_of(node.clone(), route.method.clone(), &route.example_path(), &[], "").await;
        if reply.status != StatusCode::UNAUTHORIZED || reply.name() != "not-signed-in" {
            public.push(route.path);
        }
    }
    assert_eq!(public, ["/inbox/order-events"]);
}

#[tokio::test]
async fn wrong_method_is_refused_with_the_allowed_ones() {
    for (method, path, allow) in [
        (Method::PUT, "/orders", "GET,HEAD,POST"),
        (Method::POST, "/events/live", "GET,HEAD"),
        (Method::POST, "/Event-Campaigns/7/", "DELETE,GET,HEAD,PATCH,PUT"),
        (Method::GET, "/orders/value", "POST"),
        (Method::POST, "/Orders/find/1/", "GET,HEAD"),
    ] {
        let reply = ask(method, path, &[], "").await;
        assert_eq!(reply.status, StatusCode::METHOD_NOT_ALLOWED, "{path}");
        let mut allowed: Vec<_> = reply.headers["allow"].to_str().expect("text").split(',').collect();
        allowed.sort_unstable();
        assert_eq!(allowed.join(","), allow);
        assert_eq!(reply.name(), "method-not-allowed");
    }
}

#[tokio::test]
async fn unknown_path_is_not_found() {
    for path in ["/nothing", "/Orders/detail/1/2", "/_corduroy/problems/none"] {
        let reply = ask(Method::GET, path, &[], "").await;
        assert_eq!((reply.status, reply.name().as_str()), (StatusCode::NOT_FOUND, "not-found"), "{path}");
        assert_eq!(reply.headers["corduroy-node"], "3");
    }
}

#[tokio::test]
async fn invalid_input_is_refused_with_its_path() {
    let long = "x".repeat(65);
    let envelope = r#"{"id":"a","order":{"orderId":"1","customerId":"c","totalPrice":1,"totalQuantity":1,
        "items":[{"productId":"p","price":"1","quantity":1}]}}"#;
    for (method, path, body, name, at) in [
        (Method::GET, "/orders/find/a%20b", "", "malformed", "order_id"),
        (Method::GET, &format!("/stock/find/{long}"), "", "malformed", "item_id"),
        (Method::GET, "/orders?limit=0", "", "malformed", "limit"),
        (Method::GET, "/orders?consistency=eventual", "", "malformed", "consistency"),
        (Method::GET, "/deliveries?day=2024-13-01", "", "malformed", "day"),
        (Method::GET, "/orders?status=lost", "", "malformed", "status"),
        (Method::GET, "/deliveries?state=lost", "", "malformed", "state"),
        (Method::GET, "/sagas?state=open", "", "malformed", "state"),
        (Method::GET, "/_corduroy/dead-letters?state=settled", "", "malformed", "state"),
        (Method::GET, "/_corduroy/timers?servce=order", "", "malformed", "servce"),
        (Method::POST, "/_corduroy/dead-letters/redrive?service=order", "{}", "malformed", "service"),
        (Method::POST, "/_corduroy/dead-letters/redrive", r#"{"servce":"order"}"#, "malformed", "servce"),
        (Method::POST, "/_corduroy/dead-letters/redrive", r#"{"reason":"nope"}"#, "malformed", "reason"),
        (Method::POST, "/_corduroy/dead-letters/order-0-1/discard", r#"{"reson":"x"}"#, "malformed", "reson"),
        (Method::GET, "/_corduroy/streams/order?form=earliest", "", "malformed", "form"),
        (Method::GET, "/campaign-events/x", "", "malformed", "id"),
        (Method::GET, "/event-campaigns/live?to=2024-11-29", "", "malformed", "to"),
        (Method::GET, "/events?campaignEventId=-1", "", "malformed", "campaignEventId"),
        (Method::PATCH, "/events/1", r#"{"endDate":7}"#, "malformed", "endDate"),
        (Method::PATCH, "/events/1", "[]", "malformed", ""),
        (Method::PATCH, "/campaign-events/1", r#"{"name":null}"#, "rule-violated", "name"),
        (Method::PUT, "/campaign-events/1", r#"{"name":"a","startDate":"2024-11-29T00:00:00Z"}"#, "malformed", ""),
        (Method::GET, "/activities/2024-13-01", "", "malformed", "date"),
        (Method::GET, "/activities/20240701", "", "malformed", "date"),
        (Method::GET, "/activities/today", "", "malformed", "date"),
        (Method::POST, "/payment/pay/1/x", "", "malformed", "amount"),
        (Method::POST, "/payment/pay/1/-1", "", "rule-violated", "amount"),
        (Method::POST, "/stock/item/create/99999999999999999999", "", "rule-violated", "price"),
        (Method::POST, "/orders/batch_init/1/0/1/1", "", "rule-violated", "n_items"),
        (Method::POST, "/orders", "{", "malformed", ""),
        (Method::POST, "/orders", r#"{"orderItems":[]}"#, "malformed", ""),
        (Method::POST, "/orders", r#"{"customerRef":"c","orderItems":[]}"#, "rule-violated", "orderItems"),
        (
            Method::POST,
            "/orders",
            r#"{"customerRef":"c","orderItems":[{"productId":"p","quantity":1.5}]}"#,
            "malformed",
            "orderItems[0].quantity",
        ),
        (Method::POST, "/orders/value", r#"{"netTotal":99.999}"#, "malformed", "netTotal"),
        (Method::POST, "/orders/value", r#"{"netTotal":-1}"#, "rule-violated", "netTotal"),
        (Method::POST, "/order", "{}", "malformed", ""),
        (Method::POST, "/order", envelope, "malformed", "order.items[0].price"),
        (
            Method::POST,
            "/order",
            &envelope.replace("\"price\":\"1\"", "\"price\":2"),
            "rule-violated",
            "order.totalPrice",
        ),
    ] {
        let reply = ask(method, path, &[], body).await;
        assert_eq!(
            (reply.name().as_str(), &reply.problem()["errors"][0]["path"]),
            (name, &Value::from(at)),
            "{path} {body}"
        );
    }
}

#[tokio::test]
async fn mutation_reply_names_the_idempotency_key() {
    let reply =
        ask(Method::POST, "/Payment/create_user/", &[("idempotency-key", "mine"), ("traceparent", "00-1")], "").await;
    assert_eq!((reply.status, reply.name().as_str()), (StatusCode::SERVICE_UNAVAILABLE, "no-quorum"));
    assert_eq!(reply.headers["idempotency-key"], "mine");
    assert_eq!(reply.headers["retry-after"], "1");
    assert_eq!(reply.headers["traceparent"], "00-1");
    let problem = reply.problem();
    assert_eq!((&problem["idempotencyKey"], &problem["instance"]), (&"mine".into(), &"/payment/create_user".into()));

    let without_key = ask(Method::POST, "/payment/create_user", &[], "").await;
    let key = without_key.headers["idempotency-key"].to_str().expect("text");
    assert_eq!(uuid::Uuid::parse_str(key).expect("a UUID").get_version_num(), 7);

    let order =
        r#"{"id":"in the body","order":{"orderId":"1","customerId":"c","totalPrice":0,"totalQuantity":0,"items":[]}}"#;
    assert_eq!(ask(Method::POST, "/order", &[], order).await.name(), "malformed", "a key has no spaces");
    let reply = ask(Method::POST, "/order", &[], &order.replace(' ', "-")).await;
    assert_eq!(reply.headers["idempotency-key"], "in-the-body");

    let reply = ask(Method::POST, "/orders", &[("idempotency-key", "a b")], "").await;
    assert_eq!((reply.status, reply.name().as_str()), (StatusCode::BAD_REQUEST, "malformed"));
    assert!(!ask(Method::GET, "/orders", &[], "").await.headers.contains_key("idempotency-key"));
}

#[tokio::test]
async fn body_over_1_mib_is_refused() {
    let reply = ask(Method::POST, "/orders", &[], &" ".repeat(1024 * 1024 + 1)).await;
    assert_eq!((reply.status, reply.name().as_str()), (StatusCode::PAYLOAD_TOO_LARGE, "too-large"));
    assert_eq!(ask(Method::POST, "/orders", &[], &" ".repeat(1024 * 1024)).await.name(), "malformed");
}

#[tokio::test]
async fn compressed_body_is_refused_with_the_accepted_encoding() {
    for path in ["/orders/value", "/inbox/order-events"] {
        let reply = ask(Method::POST, path, &[("content-encoding", "gzip")], "{").await;
        assert_eq!((reply.status.as_u16(), reply.name().as_str()), (415, "unsupported-encoding"), "{path}");
        assert_eq!(reply.headers["accept-encoding"], "identity");
    }
    let plain = ask(Method::POST, "/orders/value", &[("content-encoding", "identity")], "{").await;
    assert_eq!(plain.name(), "malformed");
}

#[tokio::test]
async fn every_response_has_security_headers() {
    for path in ["/_corduroy/docs", "/_corduroy/problems/out-of-stock", "/openapi.json", "/orders", "/nothing"] {
        let reply = ask(Method::GET, path, &[], "").await;
        assert_eq!(reply.headers["x-content-type-options"], "nosniff", "{path}");
        let policy = reply.headers["content-security-policy"].to_str().expect("text");
        assert!(policy.contains("default-src 'none'") && policy.contains("frame-ancestors 'none'"), "{path}: {policy}");
    }
}

#[tokio::test]
async fn session_token_is_returned() {
    let token = "CgsKBW9yZGVyEAIYBw";
    let reply = ask(Method::GET, "/openapi.json", &[("corduroy-session", token)], "").await;
    assert_eq!(reply.status, StatusCode::OK);
    assert_eq!(reply.headers["corduroy-session"], token);
}

/// Clients of the reference systems rely on these methods and paths.
#[tokio::test]
async fn openapi_lists_the_routes_of_the_shop() {
    let routes = Route::all(&ShopConfig::default()).await;
    let described = BTreeSet::from_iter(routes.iter().map(|route| format!("{} {}", route.method, route.path)));
    let expected = BTreeSet::from_iter(include_str!("tests/routes.txt").lines().map(str::to_owned));
    assert_eq!(Vec::from_iter(described.symmetric_difference(&expected)), Vec::<&String>::new());
}

#[tokio::test]
async fn docs_page_shows_every_route_with_an_example() {
    let reply = ask(Method::GET, "/_corduroy/docs", &[("host", "node:8001")], "").await;
    assert_eq!(reply.status, StatusCode::OK);
    assert_eq!(reply.headers["content-type"], "text/html; charset=utf-8");
    let page = String::from_utf8(reply.body).expect("text");
    for route in Route::all(&ShopConfig::default()).await {
        let summary = route.operation["summary"].as_str().expect("each route has a summary");
        let shown = format!("<b>{}</b> <code>{}</code> {}", route.method, route.path, html(summary));
        assert!(page.contains(&shown), "{route:?} is not shown");
    }
    assert!(page.contains("curl -X POST http://node:8001/orders/checkout/7"));
    assert!(!page.contains("src=") && !page.contains("https://"), "the page loads something from another site");
}

/// DNS rebinding makes the browser believe that this node belongs to the site `evil.example`, so all headers match.
#[tokio::test]
async fn request_with_a_rebound_host_is_refused() {
    let of_page =
        [("host", "evil.example:8001"), ("origin", "http://evil.example:8001"), ("sec-fetch-site", "same-origin")];
    for (method, path) in
        [(Method::GET, "/orders/latest"), (Method::POST, "/payment/add_funds/ada/5"), (Method::GET, "/_corduroy/docs")]
    {
        let reply = ask(method, path, &of_page, "").await;
        assert_eq!((reply.status, reply.name().as_str()), (StatusCode::MISDIRECTED_REQUEST, "unknown-host"), "{path}");
    }
}

#[tokio::test]
async fn every_route_describes_its_successful_responses() {
    for route in Route::all(&with_automation()).await {
        assert!(route.operation["responses"]["default"].is_null(), "{route:?}");
    }
}
