//! The HTTP server of a node: health checks, metrics, and the routes of its services.
//!
//! ```text
//! GET /         one line about this node; browsers get the console
//! GET /livez    200 while the process can answer
//! GET /readyz   200 if this node should get traffic, else 503; ?verbose lists all checks
//! GET /metrics  metrics in the Prometheus text format
//! GET /errors   errors of all nodes
//! GET /sign-in  page to sign in a browser
//!
//! request ──▶ origin ──▶ paths ──▶ access ──▶ routes ──▶ HttpCall ──▶ handler ──▶ services, on any node
//!   response ◀── headers of the call ◀── Answer or Problem ◀──┘
//! ```
//!
//! Errors are `application/problem+json` (RFC 9457).
//!
//! - `server` accepts connections. `origin` refuses requests of other web sites. `paths` normalizes paths. `routes` maps
//!   paths to handlers. `openapi` and `docs` describe the routes, for programs and for people.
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

pub mod pages;
mod paths;
mod routes;
mod server;

mod call;
pub mod consistency;
mod http_call;
pub mod idempotency;
mod session;

pub mod cluster;

mod answer;
pub mod caching;
pub mod problem;

pub mod docs;
pub mod openapi;

pub use self::{
    answer::Answer,
    caching::{ETag, ETags},
    call::{Call, ServicePartition, partition_name},
    consistency::{Freshness, HandlerState},
    http_call::HttpCall,
    idempotency::fingerprint,
    pages::{Chunk, Page, escaped, limit},
    problem::Problem,
    routes::{Route, router},
};
pub(crate) use self::{
    http_call::{BODY_TIMEOUT, read_body},
    newcomer::serve_newcomer,
    routes::MAX_BODY,
};

use crate::{
    access::{Right, RouteAccess},
    console,
    node::MakeGauges,
    shared::Shared,
};
use axum::{
    Router,
    extract::{DefaultBodyLimit, MatchedPath, Request, State},
    http::{HeaderName, HeaderValue, StatusCode, Uri, header},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use corduroy_log::topic::NodeId;
use corduroy_tls::Protocol;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::net::TcpListener;
use tower::ServiceExt as _;

/// Response header with the id of the node that answered.
const NODE: HeaderName = HeaderName::from_static("corduroy-node");
/// Request header for tracing. It is copied into the response.
const TRACE: HeaderName = HeaderName::from_static("traceparent");
/// Time for a client to send the headers of its next request. Then its connection is closed. Longer than the minute for
/// which proxies usually keep an idle connection: their requests would fail if the node closed it first.
const HEADER_TIMEOUT: Duration = Duration::from_secs(75);

/// Security policy of responses that have no own one, as the console has. Pages such as `/docs` include their styles.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; form-action 'none'; base-uri 'none'; \
    frame-ancestors 'none'";

/// The status for defects: a request that cannot be answered because of a bug.
pub const DEFECT: StatusCode = StatusCode::INTERNAL_SERVER_ERROR;

/// The routes of every node: path, summary, media type and access.
pub const NODE_ROUTES: [(&str, &str, &str, RouteAccess); 7] = [
    ("/", "Describe this node", TEXT, RouteAccess::Public),
    ("/livez", "Check that the process is alive", TEXT, RouteAccess::Public),
    ("/liveness", "Alias of /livez", JSON, RouteAccess::Public),
    ("/readyz", "Check that this node is ready for traffic", TEXT, RouteAccess::Public),
    ("/readiness", "Alias of /readyz, with all checks", JSON, RouteAccess::Public),
    ("/metrics", "Metrics in the Prometheus text format", TEXT, METRICS),
    ("/errors", "List the errors of all nodes, grouped, with counts and times", JSON, METRICS),
];
const TEXT: &str = "text/plain";
const JSON: &str = "application/json";
const METRICS: RouteAccess = RouteAccess::Needs(&[Right::Metrics]);

/// State of the handlers for the routes of every node.
#[derive(Clone)]
struct Gateway {
    shared: Shared,
    started: Instant,
    /// The routes of this application, including the console.
    own: Router,
    gauges: Arc<[MakeGauges]>,
    codes: Arc<sign_in::Codes>,
}

/// Serves HTTP until the node stops.
pub(crate) async fn serve(
    listener: TcpListener,
    shared: Shared,
    routes: Router,
    gauges: Vec<MakeGauges>,
) -> Result<(), String> {
    let (stopping, recorder, authenticator) = (shared.clone(), shared.clone(), shared.clone());
    let (node, names) = (shared.node(), origin::names(shared.config()));
    let listener = shared.accept_clients(listener, Protocol::Http1, shared.tls().filter(|_| shared.is_https()));
    let record = move |request: Request, next: Next| errors::record_failures(recorder.clone(), request, next);
    let authenticate = move |request: Request, next: Next| access::authenticate(authenticator.clone(), request, next);
    let routes = node_routes(shared, routes.clone(), gauges.into()).merge(routes).layer(middleware::from_fn(record));
    let routes = routes.layer(middleware::from_fn(authenticate));
    let (app, stop) = (application(node, names, routes), async move { stopping.stopping().await });
    server::serve(listener, app, HEADER_TIMEOUT, stop).await;
    Ok(())
}

impl Shared {
    /// See [`NodeConfig::is_https`](crate::config::NodeConfig::is_https).
    pub(crate) fn is_https(&self) -> bool {
        self.config().is_https()
    }
}

/// Wraps the routes with the steps that apply to every request and response: see the diagram of the [module](self).
/// The routes refuse requests without a [`Principal`](crate::access::Principal), which a layer of them adds.
pub fn application(node: NodeId, names: Arc<[String]>, routes: Router) -> Router {
    let with_headers = move |request: Request, next: Next| async move { add_headers(node, request, next).await };
    let check_origin = move |request: Request, next: Next| origin::check_origin(names.clone(), request, next);
    let behind = Router::new().fallback_service(routes);
    let behind = behind.layer(middleware::from_fn(access::offer_sign_in));
    let behind = behind.layer(middleware::map_request(paths::normalize)).layer(middleware::from_fn(check_encoding));
    behind.layer(middleware::from_fn(check_origin)).layer(middleware::from_fn(with_headers))
}

/// Adds the headers that every response has.
async fn add_headers(node: NodeId, request: Request, next: Next) -> Response {
    let trace = request.headers().get(TRACE).cloned();
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    headers.insert(NODE, HeaderValue::from(node));
    headers.extend(trace.map(|trace| (TRACE, trace)));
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

fn node_routes(shared: Shared, own: Router, gauges: Arc<[MakeGauges]>) -> Router {
    Router::new()
        .route("/", get(index))
        .route("/livez", get(health::live))
        .route("/liveness", get(health::liveness))
        .route("/readyz", get(health::ready))
        .route("/readiness", get(health::readiness))
        .route("/metrics", get(metrics::metrics))
        .route("/errors", get(errors::errors))
        .route_layer(middleware::from_fn(check_access))
        .route(sign_in::PATH, get(sign_in::page).post(sign_in::sign_in).layer(DefaultBodyLimit::max(MAX_BODY)))
        .route("/sign-in/codes", post(sign_in::create_code))
        .route("/sign-out", post(sign_in::sign_out))
        .fallback(problem::not_found)
        .method_not_allowed_fallback(problem::method_not_allowed)
        .with_state(Gateway { shared, started: Instant::now(), own, gauges, codes: Arc::default() })
}

/// Checks whether a request may use one of the [`NODE_ROUTES`].
async fn check_access(route: MatchedPath, request: Request, next: Next) -> Response {
    let access = NODE_ROUTES.iter().find(|(path, ..)| *path == route.as_str()).map(|(.., access)| *access);
    let (mut parts, body) = request.into_parts();
    match access::check(access.unwrap_or(RouteAccess::Needs(&[Right::Admin])), &mut parts).await {
        Ok(_) => next.run(Request::from_parts(parts, body)).await,
        Err(problem) => problem.with_request(parts.uri.path(), None).into_response(),
    }
}

/// Handles `GET /`: the console for browsers, if there is one, and else a line of text.
async fn index(State(gateway): State<Gateway>, mut request: Request) -> Response {
    if access::accepts_html(request.headers()) {
        *request.uri_mut() = Uri::from_static(console::HOME);
        // Otherwise the router takes the page for one below this path.
        request.extensions_mut().remove::<MatchedPath>();
        let Ok(page) = gateway.own.clone().oneshot(request).await;
        if page.status() != StatusCode::NOT_FOUND {
            return page;
        }
    }
    // The id of the cluster is not shown: nodes identify each other by it.
    let (node, grpc, version) = (gateway.shared.node(), gateway.shared.config().listen.grpc, env!("CARGO_PKG_VERSION"));
    let line = format!(
        "Corduroy {version}: node {node}. Health: /livez, /readyz?verbose. Metrics: /metrics. Log API: gRPC on {grpc}.\n"
    );
    line.into_response()
}
