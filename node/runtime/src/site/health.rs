//! Health checks: liveness and readiness, each under two paths with different formats. Everybody gets the result, but
//! only principals with the right to see metrics get the checks behind it.
use super::Gateway;
use crate::{
    access::{Principal, Right},
    program,
};
use axum::{
    Extension, Json,
    extract::{RawQuery, State},
    http::StatusCode,
};
use corduroy_log::Readiness;
use serde_json::{Value, json};

/// Handles `GET /livez`: the process can answer.
pub(super) async fn live() -> &'static str {
    "ok\n"
}

/// Handles `GET /liveness`: the same in JSON.
pub(super) async fn liveness() -> Json<Value> {
    Json(json!({ "app": program::name(), "status": "UP" }))
}

/// Handles `GET /readyz`: whether this node should get traffic. Lists failed checks, or all with `?verbose`.
pub(super) async fn ready(
    State(gateway): State<Gateway>,
    principal: Option<Extension<Principal>>,
    RawQuery(query): RawQuery,
) -> (StatusCode, String) {
    let verbose =
        query.is_some_and(|query| query.split('&').any(|part| part == "verbose" || part.starts_with("verbose=")));
    let (status, checks) = checks(&gateway);
    let checks = checks.iter().filter(|check| verbose || !check.ok).filter(|_| may_see_checks(principal.as_deref()));
    let mut text = String::new();
    for check in checks {
        let mark = if check.ok { '+' } else { '-' };
        text.push_str(&format!("[{mark}] {}: {}\n", check.name, check.detail));
    }
    text.push_str(if status.is_success() { "ready\n" } else { "not ready\n" });
    (status, text)
}

/// Handles `GET /readiness`: the same in JSON, always with all checks.
pub(super) async fn readiness(
    State(gateway): State<Gateway>,
    principal: Option<Extension<Principal>>,
) -> (StatusCode, Json<Value>) {
    let (status, checks) = checks(&gateway);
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

fn checks(gateway: &Gateway) -> (StatusCode, Vec<Readiness>) {
    let checks = gateway.shared.checks();
    let ready = checks.iter().all(|check| check.ok);
    (if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, checks)
}
