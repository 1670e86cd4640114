//! The HTTP port of a node: the routes of its program ([`Http`]), and its own.
//!
//! ```text
//! GET /livez          200 while the process can answer
//! GET /readyz         200 if this node should get traffic, else 503; ?verbose lists all checks
//! GET /metrics        metrics in the Prometheus text format
//! GET /openapi.json   all routes
//!     /_corduroy/...  the console, event streams, and the tools for operators
//!
//! request ──▶ site ──▶ own_routes: access ──▶ handler of the program ──▶ Caller ──┐
//!              └─────▶ origin ──▶ paths ──▶ access ──▶ routes ──▶ HttpCall ───────┴▶ Call ──▶ services, on any node
//! ```
//!
//! Errors are `application/problem+json` (RFC 9457).
//!
//! - `server` accepts connections. `site` checks all paths at the start, and finds the owner of a request.
//! - `own_routes` serves the router of the program, of which `inventory` lists the routes. `caller` is its extractor.
//! - `origin` refuses requests of other web sites. `paths` normalizes paths. `routes` maps paths to handlers. `openapi`
//!   and `docs` describe all routes, for programs and for people.
//! - `access` finds the principal of a request, and checks whether it may use the route. `sign_in` signs browsers in.
//! - `call` sends commands and queries to the services, for HTTP and gRPC. `http_call` adds the path, query and body of
//!   an HTTP request. `idempotency`, `session` and `consistency` handle the headers of the same names.
//! - `answer` and `problem` are the possible results. `caching` handles conditional requests, and `pages` long lists.
//! - `cluster` shows nodes and leaders. `health`, `metrics` and `errors` are for operators.
//! - `newcomer` answers while a node waits until a running cluster admits it.
//!
//! **Invariant**: only this module maps errors to HTTP status codes. The console passes on the status
//! that it gets from the routes.

mod errors;
mod health;
mod metrics;
mod newcomer;

pub(crate) mod access;
mod origin;
mod sign_in;

mod caller;
mod inventory;
mod own_routes;
mod site;

pub mod pages;
mod paths;
pub mod routes;
mod server;

mod call;
pub mod consistency;
mod http_call;
pub mod idempotency;
pub mod names;
mod session;
pub mod time;

mod cluster;

mod answer;
pub mod caching;
pub(crate) mod problem;

mod docs;
mod openapi;

pub use self::{
    answer::Answer,
    caching::{ETag, ETags},
    call::{Call, ServicePartition, partition_name},
    caller::Caller,
    consistency::Freshness,
    http_call::HttpCall,
    own_routes::Http,
    pages::{Chunk, Page, escaped, limit},
    problem::{Problem, ProblemKind},
    routes::Route,
};
pub(crate) use self::{
    caller::with_caller,
    consistency::HandlerState,
    http_call::{BODY_TIMEOUT, read_body},
    newcomer::serve_newcomer,
    own_routes::OwnRoutes,
    routes::MAX_BODY,
    site::{MakeGauges, Site},
};

use crate::{
    access::{Right, RouteAccess},
    console, program,
    shared::Shared,
};
use axum::{
    Router,
    extract::{DefaultBodyLimit, MatchedPath, Request, State},
    http::{HeaderName, HeaderValue, Uri, header},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use corduroy_tls::Protocol;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::net::TcpListener;
use tower::ServiceExt as _;

/// Path of the liveness check in JSON.
pub const LIVENESS: &str = "/_corduroy/liveness";
/// Path of the readiness check in JSON.
pub const READINESS: &str = "/_corduroy/readiness";
const ERRORS: &str = "/_corduroy/errors";
const SIGN_OUT: &str = "/_corduroy/sign-out";

/// Request header for tracing. It is copied into the response.
const TRACE: HeaderName = HeaderName::from_static("traceparent");
/// Time for a client to send the headers of its next request. Then its connection is closed. Longer than the minute for
/// which proxies usually keep an idle connection: their requests would fail if the node closed it first.
const HEADER_TIMEOUT: Duration = Duration::from_secs(75);

/// Security policy of the node's responses that have no own one, as the console has. Its other pages include their styles.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; form-action 'none'; base-uri 'none'; \
    frame-ancestors 'none'";

/// The routes that work while the log is not open: path, summary, media type and access.
const PROBES: [(&str, &str, &str, RouteAccess); 6] = [
    ("/livez", "Check that the process is alive", TEXT, RouteAccess::Public),
    (LIVENESS, "As /livez, in JSON", JSON, RouteAccess::Public),
    ("/readyz", "Check that this node is ready for traffic", TEXT, RouteAccess::Public),
    (READINESS, "As /readyz, in JSON and with all checks", JSON, RouteAccess::Public),
    ("/metrics", "Metrics in the Prometheus text format", TEXT, METRICS),
    (ERRORS, "List the errors of all nodes, grouped, with counts and times", JSON, METRICS),
];
const TEXT: &str = "text/plain";
const JSON: &str = "application/json";
const METRICS: RouteAccess = RouteAccess::Needs(&[Right::Metrics]);

/// State of the handlers for the [`PROBES`] and for signing in.
#[derive(Clone)]
struct Gateway {
    shared: Shared,
    started: Instant,
    console: Router,
    gauges: Arc<[MakeGauges]>,
    codes: Arc<sign_in::Codes>,
}

/// Serves HTTP until the node stops.
pub(crate) async fn serve(listener: TcpListener, shared: Shared, router: Router) -> Result<(), String> {
    let listener = shared.accept_clients(listener, Protocol::Http1, shared.tls().filter(|_| shared.is_https()));
    server::serve(listener, router, HEADER_TIMEOUT, async move { shared.stopping().await }).await;
    Ok(())
}

/// Escapes a text for HTML.
pub fn html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;").replace('\'', "&#39;")
}

/// Wraps routes with the rules for those of the node. `names`: its host names.
fn with_node_rules(names: Arc<[String]>, routes: Router) -> Router {
    let check_origin = move |request: Request, next: Next| origin::check_origin(names.clone(), request, next);
    Router::new()
        .fallback_service(routes)
        .layer(middleware::from_fn(access::offer_sign_in))
        .layer(middleware::map_request(paths::normalize))
        .layer(middleware::from_fn(check_encoding))
        .layer(middleware::from_fn(check_origin))
        .layer(middleware::map_response(add_security_headers))
}

async fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(POLICY));
    response
}

/// Refuses compressed request bodies. Handlers would take them for invalid JSON, or for an empty form.
async fn check_encoding(request: Request, next: Next) -> Response {
    let mut encodings = request.headers().get_all(header::CONTENT_ENCODING).iter();
    if encodings.all(|encoding| encoding.as_bytes().eq_ignore_ascii_case(b"identity")) {
        return next.run(request).await;
    }
    let problem = Problem::new("unsupported-encoding", "the request body has a Content-Encoding: send it without");
    problem.with_request(request.uri().path(), None).into_response()
}

/// The [`PROBES`], the routes for signing in, and the answers for unknown paths. `with_index`: also `/`.
fn node_routes(gateway: Gateway, with_index: bool) -> Router {
    let routes = Router::new()
        .route("/livez", get(health::live))
        .route(LIVENESS, get(health::liveness))
        .route("/readyz", get(health::ready))
        .route(READINESS, get(health::readiness))
        .route("/metrics", get(metrics::metrics))
        .route(ERRORS, get(errors::errors))
        .route_layer(middleware::from_fn(check_access))
        .route(sign_in::PATH, get(sign_in::page).post(sign_in::sign_in).layer(DefaultBodyLimit::max(MAX_BODY)))
        .route(sign_in::CODES_PATH, post(sign_in::create_code))
        .route(SIGN_OUT, post(sign_in::sign_out));
    let routes = if with_index { routes.route("/", get(index)) } else { routes };
    routes.fallback(problem::not_found).method_not_allowed_fallback(problem::method_not_allowed).with_state(gateway)
}

/// Checks whether a request may use one of the [`PROBES`].
async fn check_access(route: MatchedPath, request: Request, next: Next) -> Response {
    let access = PROBES.iter().find(|(path, ..)| *path == route.as_str()).map(|(.., access)| *access);
    let (mut parts, body) = request.into_parts();
    match access::check(access.unwrap_or(RouteAccess::Needs(&[Right::Admin])), &mut parts).await {
        Ok(_) => next.run(Request::from_parts(parts, body)).await,
        Err(problem) => problem.with_request(parts.uri.path(), None).into_response(),
    }
}

/// Handles `GET /` unless the program does: the console for browsers, and else a line of text.
async fn index(State(gateway): State<Gateway>, mut request: Request) -> Response {
    if access::accepts_html(request.headers()) {
        *request.uri_mut() = Uri::from_static(console::HOME);
        // Otherwise the router takes the page for one below this path.
        request.extensions_mut().remove::<MatchedPath>();
        let Ok(page) = gateway.console.oneshot(request).await;
        return page;
    }
    // The id of the cluster is not shown: nodes identify each other by it.
    let line = format!(
        "{}: node {}. Routes: /openapi.json. Health: /livez, /readyz?verbose. Metrics: /metrics. Log API: gRPC on {}.\n",
        program::name(),
        gateway.shared.node(),
        gateway.shared.config().listen.grpc,
    );
    line.into_response()
}
