//! The routes that work while the log is not open: health checks, metrics and errors.
//!
//! Liveness and readiness each have two paths with different formats. Everybody gets the result, but only principals with
//! the right to see metrics get the checks behind it.
use super::MakeGauges;
use crate::{
    api::{
        grpc::admin::node_status,
        http::{Conventions, Endpoint, Json, LIVENESS, READINESS, Routes, access::ReceivingNode, get},
        shared::Shared,
    },
    monitoring::{alerts::ErrorGroup, scrape},
    program,
    security::access::{Principal, Right},
};
use axum::{
    Extension,
    extract::{RawQuery, State},
    http::{StatusCode, header},
    response::IntoResponse,
};
use corduroy_log::Readiness;
use futures::future::join_all;
use serde_json::{Value, json};
use std::sync::Arc;

/// The functions that compute the gauges of the program.
type Gauges = Arc<[MakeGauges]>;

pub(super) fn routes(gauges: Vec<MakeGauges>) -> Routes {
    const UNREADY: StatusCode = StatusCode::SERVICE_UNAVAILABLE;
    const REASONS: &str = "not ready, with the reasons";
    let ready = in_text(get(ready), "Check that this node is ready for traffic").response(UNREADY, REASONS);
    let readiness = in_json(get(readiness), "As /readyz, in JSON and with all checks").json::<Value>(UNREADY, REASONS);
    let errors = in_json(get(errors), "List the errors of all nodes, grouped, with counts and times");

    Routes::new()
        .route("/livez", in_text(get(live), "Check that the process is alive").public())
        .route(LIVENESS, in_json(get(liveness), "As /livez, in JSON").public())
        .route("/readyz", ready.public())
        .route(READINESS, readiness.public())
        .route("/metrics", in_text(get(metrics), "Metrics in the Prometheus text format").needs(Right::Metrics))
        .route("/_corduroy/errors", errors.needs(Right::Metrics))
        .conventions(Conventions::Probe)
        .with_state(gauges.into())
}

fn in_text(endpoint: Endpoint<Gauges>, summary: &'static str) -> Endpoint<Gauges> {
    endpoint.summary(summary).field("tags", ["node"]).media("text/plain").response(StatusCode::OK, summary)
}

fn in_json(endpoint: Endpoint<Gauges>, summary: &'static str) -> Endpoint<Gauges> {
    endpoint.summary(summary).field("tags", ["node"]).json::<Value>(StatusCode::OK, summary)
}

/// Handles `GET /livez`: the process can answer.
pub(super) async fn live() -> &'static str {
    "ok\n"
}

/// Handles `GET /_corduroy/liveness`: as `/livez`, in JSON.
pub(super) async fn liveness() -> Json<Value> {
    Json(json!({ "app": program::name(), "status": "UP" }))
}

/// Handles `GET /readyz`: whether this node should get traffic. Lists failed checks, or all with `?verbose`.
async fn ready(
    Extension(ReceivingNode(shared)): Extension<ReceivingNode>,
    principal: Option<Extension<Principal>>,
    RawQuery(query): RawQuery,
) -> (StatusCode, String) {
    let verbose =
        query.is_some_and(|query| query.split('&').any(|part| part == "verbose" || part.starts_with("verbose=")));
    let (status, checks) = checks(&shared);
    let checks = checks.iter().filter(|check| verbose || !check.ok).filter(|_| may_see_checks(principal.as_deref()));

    let mut text = String::new();
    for check in checks {
        let mark = if check.ok { '+' } else { '-' };
        text.push_str(&format!("[{mark}] {}: {}\n", check.name, check.detail));
    }
    text.push_str(if status.is_success() { "ready\n" } else { "not ready\n" });
    (status, text)
}

/// Handles `GET /_corduroy/readiness`: as `/readyz`, in JSON and always with all checks.
async fn readiness(
    Extension(ReceivingNode(shared)): Extension<ReceivingNode>,
    principal: Option<Extension<Principal>>,
) -> (StatusCode, Json<Value>) {
    let (status, checks) = checks(&shared);
    let mut body = json!({ "app": program::name(), "ready": status.is_success() });
    if may_see_checks(principal.as_deref()) {
        let to_json = |check: &Readiness| json!({ "name": check.name, "ok": check.ok, "detail": check.detail });
        body["checks"] = checks.iter().map(to_json).collect();
    }
    (status, Json(body))
}

fn may_see_checks(principal: Option<&Principal>) -> bool {
    principal.is_some_and(|principal| principal.may(Right::Metrics))
}

fn checks(shared: &Shared) -> (StatusCode, Vec<Readiness>) {
    let checks = shared.monitor().checks();
    let ready = checks.iter().all(|check| check.ok);
    (if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, checks)
}

async fn metrics(
    State(gauges): State<Gauges>,
    Extension(ReceivingNode(shared)): Extension<ReceivingNode>,
) -> impl IntoResponse {
    let of_program = join_all(gauges.iter().map(|gauges| gauges(shared.services()))).await.concat();
    (
        [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")],
        scrape::render(shared.monitor(), node_status(&shared), of_program).await,
    )
}

/// Lists the errors of all nodes, the latest first.
async fn errors(Extension(ReceivingNode(shared)): Extension<ReceivingNode>) -> Json<Vec<ErrorGroup>> {
    let mut errors = shared.monitor().errors.lock().await;
    if let Some(log) = shared.opened()
        && let Err(error) = errors.catch_up(log).await
    {
        tracing::warn!(%error, "the list of errors may be incomplete");
    }
    Json(errors.groups())
}
