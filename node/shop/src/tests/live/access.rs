//! Tests of access. The node runs without security, but checks the requests of principals with a name.
use super::{LiveNode, READY, ask_of, routes_for, text};
use crate::{config::ShopConfig, tests::Route};
use corduroy::Principal;
use corduroy::axum::{
    Router,
    body::Body,
    http::{Method, Request, StatusCode},
};
use corduroy::log::AccessGrant;
use futures::StreamExt as _;
use std::time::Duration;
use tokio::time::timeout;
use tower::ServiceExt as _;

const NAME: &str = "ada";

/// Gives a principal these rules.
async fn grant(live: &LiveNode, rules: Vec<String>) {
    let log = live.services.log().expect("the log is open");
    let grant = AccessGrant { name: NAME.into(), token_hash: [7; 32], rules, ..AccessGrant::default() };
    log.grant_access(grant).await.expect("the node is a majority");
}

async fn revoke(live: &LiveNode) {
    let log = live.services.log().expect("the log is open");
    assert!(log.revoke_access(NAME).await.expect("the node is a majority"));
}

/// The routes, for requests of the principal. They know its present rules only.
fn routes_of_principal(live: &LiveNode) -> Router {
    let log = live.services.log().expect("the log is open");
    routes_for(&live.cluster, Principal::named(log, NAME).expect("it has a grant"))
}

/// Otherwise a route would admit requests that always fail later.
pub(crate) async fn leader_accepts_commands_of_principals_with_the_rights_of_the_route(live: &LiveNode) {
    for route in Route::all(&ShopConfig::default()).await.iter().filter(|route| !route.method.is_safe()) {
        let Some(rules) = route.rules() else { continue };
        grant(live, rules).await;

        let body = route.operation["requestBody"]["content"]["application/json"].get("example");
        let body = body.map(ToString::to_string).unwrap_or_default();
        let reply = ask_of(routes_of_principal(live), route.method.clone(), &route.example_path(), &[], &body).await;
        assert_ne!(reply.status, StatusCode::FORBIDDEN, "{route:?}: {}", String::from_utf8_lossy(&reply.body));
        revoke(live).await;
    }
    grant(live, vec!["write:payment".into()]).await;
    let routes = routes_of_principal(live);
    let create = async || ask_of(routes.clone(), Method::POST, "/payment/create_user", &[], "").await;
    create().await.is(200);
    revoke(live).await;
    create().await.refuses(403, "not-allowed");
}

pub(crate) async fn stream_ends_when_access_is_revoked(live: &LiveNode) {
    grant(live, vec!["read:campaign".into()]).await;
    let request = Request::builder().uri("/_corduroy/streams/campaign").body(Body::empty()).expect("a request");
    let response = routes_of_principal(live).oneshot(request).await.expect("routers answer");
    assert_eq!(response.status(), StatusCode::OK);
    let mut events = response.into_body().into_data_stream();
    assert!(events.next().await.is_some(), "the first event is the position");
    let next = timeout(Duration::from_millis(100), events.next()).await;
    assert!(!matches!(next, Ok(None)), "the stream has ended too early");
    revoke(live).await;
    let end = async { while events.next().await.is_some() {} };
    timeout(READY, end).await.expect("the stream ends");
}

/// Otherwise a principal could receive the events of a topic that it may not read.
pub(crate) async fn webhook_is_redirected_only_by_readers_of_its_topics(live: &LiveNode) {
    let created = live.post("/_corduroy/webhooks", r#"{"url":"http://127.0.0.1:9/","topics":["order"]}"#).await.is(201);
    let path = format!("/_corduroy/webhooks/{}", text(&created["id"]));
    let rules = ["operate", "write:webhook", "read:order"].map(str::to_owned);
    for (rules, status) in [(&rules[..2], StatusCode::FORBIDDEN), (&rules[..], StatusCode::OK)] {
        grant(live, rules.to_vec()).await;
        let redirect = r#"{"url":"http://127.0.0.1:7/"}"#;
        let reply = ask_of(routes_of_principal(live), Method::PATCH, &path, &[], redirect).await;
        assert_eq!(reply.status, status, "{}", String::from_utf8_lossy(&reply.body));
        revoke(live).await;
    }
}
