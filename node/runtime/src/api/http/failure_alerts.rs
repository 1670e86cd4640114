//! Records failed requests, for `GET /_corduroy/errors`.
use super::{
    problem::{Problem, ProblemKind},
    routes::Place,
};
use crate::{api::shared::Shared, monitoring::alerts::AlertKind};
use axum::{
    http::{Method, StatusCode},
    response::{IntoResponse as _, Response},
};
use futures::FutureExt as _;
use std::panic::AssertUnwindSafe;

/// Runs a handler, and records its request if the response is 500. If the handler panics, answers with 500 itself.
pub(super) async fn record_failure(
    shared: &Shared,
    method: &Method,
    route: &Place,
    handler: impl Future<Output = Response>,
) -> Response {
    let (response, why) = match AssertUnwindSafe(handler).catch_unwind().await {
        Ok(response) if response.status() != StatusCode::INTERNAL_SERVER_ERROR => return response,
        Ok(response) => (response, "was answered with 500"),
        Err(_) => (Problem::new(ProblemKind::FAULT, "internal error of the node").into_response(), "panicked"),
    };

    // The route, not the path: paths contain data of clients, such as ids.
    tracing::error!(%method, %route, "a request {why}");
    shared.monitor().alert(AlertKind::Request, "", format!("{method} {route} {why}"), 1);
    response
}
