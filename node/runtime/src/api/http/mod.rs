//! The HTTP framework, for the node itself and for the program that embeds it: [`Routes`], their [`Endpoint`]s, and the
//! [`Caller`] with which a handler reaches a service. Handlers are those of [axum](https://docs.rs/axum/0.8).
//!
//! ```text
//! GET /livez          200 while the process can answer
//! GET /readyz         200 if this node should get traffic, else 503; ?verbose lists all checks
//! GET /metrics        metrics in the Prometheus text format
//! GET /openapi.json   all routes
//!     /_corduroy/...  the console, event streams, and the tools for operators
//!
//! request ──▶ server ──▶ dispatch: origin, access ──▶ handler ──▶ Caller ──▶ Call ──▶ services, on any node
//! ```
//!
//! Errors are [`Problem`]s: `application/problem+json` (RFC 9457).
//!
//! - `endpoint` and `routes` declare routes. `table` checks that they fit together. `openapi` and `docs` describe them,
//!   for programs and for people.
//! - `server` accepts connections. `dispatch` takes a request to its handler. On that way, `origin` refuses requests of
//!   other web sites, `access` checks the principal, `share` limits what it takes, and `failure_alerts` records failures.
//! - `extract`, `paging` and `caller` are the extractors of handlers. `call` sends their commands and queries, also for
//!   gRPC. `idempotency`, `session_token` and `consistency` handle their headers.
//!
//! **Invariant**: only this module maps errors to HTTP status codes. The console passes on the status that it gets from
//! the routes.

mod endpoint;
mod routes;
mod table;

pub(crate) mod docs;
mod openapi;

pub(crate) mod server;

mod dispatch;

pub(crate) mod access;
mod failure_alerts;
pub(crate) mod origin;
mod paths;
mod share;

mod caller;
mod extract;
mod paging;

mod call;
pub(crate) mod consistency;
pub(crate) mod idempotency;
mod session_token;

pub mod names;
pub(crate) mod problem;
pub mod time;

pub(crate) use self::{
    call::{Call, Command, HandlerState, Intent, KeyLookup, ServicePartition},
    dispatch::{Listener, NODE, add_security_headers, router},
    endpoint::Access,
    extract::{BODY_TIMEOUT, parse_json},
    openapi::{Conventions, Document},
    paging::Limit,
    table::RouteTable,
};
pub use self::{
    caller::Caller,
    consistency::Freshness,
    endpoint::{Endpoint, Middleware, any, any_service, delete, get, options, patch, post, put},
    extract::{Json, Path, Query, RawBody},
    paging::{Paging, escaped},
    problem::{Problem, ProblemKind},
    routes::Routes,
};

use crate::{api::shared::Shared, telemetry::trace};
use axum::{Router, http::HeaderName, middleware};
use corduroy_tls::Protocol;
use std::time::Duration;
use tokio::net::TcpListener;

/// Path of the liveness check in JSON.
pub const LIVENESS: &str = "/_corduroy/liveness";
/// Path of the readiness check in JSON.
pub const READINESS: &str = "/_corduroy/readiness";
/// Path of the page on which browsers sign in.
pub(crate) const SIGN_IN: &str = "/_corduroy/sign-in";
/// Request header for tracing. It is copied into the response.
pub(crate) const TRACE: HeaderName = HeaderName::from_static(trace::HEADER);
/// Time for a client to send the headers of its next request. Then its connection is closed. Longer than the minute for
/// which proxies usually keep an idle connection: their requests would fail if the node closed it first.
pub(crate) const HEADER_TIMEOUT: Duration = Duration::from_secs(75);
/// Maximum size of a request body, unless its route has another limit.
pub(crate) const MAX_BODY: usize = 1024 * 1024;

/// Serves HTTP until the node stops.
pub(crate) async fn serve(listener: TcpListener, shared: Shared, router: Router) {
    let listener =
        shared.accept_clients(listener, Protocol::Http1, shared.guard().tls().filter(|_| shared.config().is_https()));

    let router = match shared.guard().keys.as_ref() {
        Some(_) => router.layer(middleware::from_fn(access::count_anonymous)),
        None => router,
    };

    server::serve(listener, router, HEADER_TIMEOUT, async move { shared.stopping().await }).await;
}

/// Escapes a text for HTML.
pub fn html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;").replace('\'', "&#39;")
}
