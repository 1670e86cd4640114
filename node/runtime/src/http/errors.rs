//! Records failed requests, for `GET /_corduroy/errors`.
use super::problem::Problem;
use crate::{alerts::AlertKind, shared::Shared};
use axum::{
    extract::{MatchedPath, Request},
    http::StatusCode,
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use futures::FutureExt as _;
use std::panic::AssertUnwindSafe;

/// Records requests that are answered with 500. If a handler panics, answers with 500 itself.
pub(crate) async fn record_failures(shared: Shared, request: Request, next: Next) -> Response {
    // The route, not the path: paths contain data of clients, such as ids.
    let route = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str).to_owned();
    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    let (response, why) = match AssertUnwindSafe(next.run(request)).catch_unwind().await {
        Ok(response) if response.status() != StatusCode::INTERNAL_SERVER_ERROR => return response,
        Ok(response) => (response, "was answered with 500"),
        Err(_) => {
            let problem = Problem::new("fault", "internal error of the node");
            (problem.with_request(&path, None).into_response(), "panicked")
        }
    };
    tracing::error!(%method, route, "a request {why}");
    shared.pending_alerts().add(shared.node(), AlertKind::Request, "", format!("{method} {route} {why}"), 1);
    response
}
