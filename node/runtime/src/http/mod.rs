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
//! - `server` accepts connections. The module `site` puts all routes together, and finds the owner of a request.
//! - `own_routes` serves the router of the program, of which `inventory` lists the routes. `caller` is its extractor.
//! - `origin` refuses requests of other web sites. `paths` normalizes paths. `routes` maps paths to handlers. `openapi`
//!   and `docs` describe all routes, for programs and for people.
//! - `access` finds the principal of a request, and checks whether it may use the route.
//! - `call` sends commands and queries to the services, for HTTP and gRPC. `http_call` adds the path, query and body of
//!   an HTTP request. `idempotency`, `session` and `consistency` handle the headers of the same names.
//! - `answer` and `problem` are the possible results. `pages` handles long lists.
//!
//! **Invariant**: only this module maps errors to HTTP status codes. The console passes on the status
//! that it gets from the routes.

pub(crate) mod errors;

pub(crate) mod access;
pub(crate) mod origin;

mod caller;
mod inventory;
mod json;
mod own_routes;

pub mod pages;
pub(crate) mod paths;
pub mod routes;
pub(crate) mod server;

mod call;
pub mod consistency;
pub(crate) mod http_call;
pub mod idempotency;
pub mod names;
mod session;
pub mod time;

pub(crate) mod answer;
pub(crate) mod problem;

pub(crate) mod docs;
pub(crate) mod openapi;

pub use self::{
    answer::Answer,
    call::{Call, ServicePartition, partition_name},
    caller::Caller,
    consistency::Freshness,
    http_call::HttpCall,
    json::Json,
    openapi::Operation,
    own_routes::Http,
    pages::{Chunk, Page, escaped, limit},
    problem::{Problem, ProblemKind},
    routes::Route,
};
pub(crate) use self::{
    caller::with_caller,
    consistency::HandlerState,
    http_call::{BODY_TIMEOUT, read_body},
    json::parse as parse_json,
    own_routes::OwnRoutes,
    routes::MAX_BODY,
};

use crate::{
    entrance::MAX_WAIT,
    shared::Shared,
    telemetry::trace::{self, Traced},
};
use axum::{
    Router,
    extract::Request,
    http::{HeaderName, HeaderValue, header},
    middleware,
    response::{IntoResponse, Response},
};
use corduroy_log::{LogError, world::real::ClientConnection};
use corduroy_tls::Protocol;
use futures::FutureExt as _;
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
/// Path of the page on which browsers sign in.
pub(crate) const SIGN_IN: &str = "/_corduroy/sign-in";
/// Request header for tracing. It is copied into the response.
pub(crate) const TRACE: HeaderName = HeaderName::from_static(trace::HEADER);
/// Time for a client to send the headers of its next request. Then its connection is closed. Longer than the minute for
/// which proxies usually keep an idle connection: their requests would fail if the node closed it first.
pub(crate) const HEADER_TIMEOUT: Duration = Duration::from_secs(75);

/// Security policy of the node's responses that have no own one, as the console has. Its other pages include their styles.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; form-action 'none'; base-uri 'none'; \
    frame-ancestors 'none'";

pub(crate) const TEXT: &str = "text/plain";
/// Serves HTTP until the node stops.
pub(crate) async fn serve(listener: TcpListener, shared: Shared, router: Router) -> Result<(), String> {
    let listener = shared.accept_clients(listener, Protocol::Http1, shared.tls().filter(|_| shared.is_https()));
    let router = match shared.security() {
        Some(_) => router.layer(middleware::from_fn(access::count_anonymous)),
        None => router,
    };
    let router = router.layer(middleware::from_fn(refuse_delayed));
    server::serve(listener, router, HEADER_TIMEOUT, async move { shared.stopping().await }).await;
    Ok(())
}

/// Refuses a change that has waited behind other requests of its connection: its sender may have gone on at another node. Closes the
/// connection, because later requests have waited in the socket, and would seem to be new.
async fn refuse_delayed(request: Request, next: middleware::Next) -> Response {
    let path = request.uri().path();
    let is_change = !request.method().is_safe() && path.starts_with("/_corduroy/");
    let has_waited = |connection: &ClientConnection| connection.last_read().elapsed() > MAX_WAIT;
    if !(is_change && request.extensions().get().is_some_and(has_waited)) {
        return next.run(request).await;
    }

    let why =
        "this request has waited behind others of its connection, so it may be older than later ones: send it again";
    let problem = Problem::from(LogError::Unavailable(why.into())).with_request(path, None);
    ([(header::CONNECTION, "close")], problem).into_response()
}

/// Runs the handler of a request, in its trace, and counts it in the metrics. `route`: the pattern of its path, if it has a route.
pub(crate) async fn measured<F: Future<Output = Response>>(
    shared: &Shared,
    route: Option<&str>,
    request: Request,
    handler: impl FnOnce(Request) -> F,
) -> Response {
    const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
    let began = Instant::now();
    let method = METHODS.into_iter().find(|method| *method == request.method()).unwrap_or("other");
    // Probes, scrapes and the console ask all the time.
    let is_of_node =
        |route: &str| route.starts_with("/_corduroy/") || ["/livez", "/readyz", "/metrics"].contains(&route);
    let may_begin_trace = route.is_some_and(|route| !is_of_node(route));
    let route = route.unwrap_or("other");
    let traced = Traced::request(format_args!("{method} {route}"), request.headers(), may_begin_trace);
    let response = trace::within(traced.as_ref(), handler(request)).await;
    let status = response.status();
    traced.inspect(|traced| traced.set_outcome(status.as_str(), status.is_server_error()));
    shared.metrics().answered_http(method, route, status, began);
    response
}

/// Escapes a text for HTML.
pub fn html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;").replace('\'', "&#39;")
}

/// Wraps routes with the rules for those of the node. `names`: its host names. `node`: for its audit log, once it has joined.
pub(crate) fn with_node_rules(names: Arc<[String]>, node: Option<Shared>, routes: Router) -> Router {
    // Without a state, axum would build the layers of a route again for each request.
    let routes: Router = routes.with_state(());
    let serve = move |request: Request| async move {
        let checked = origin::check_origin(&names, node.as_ref(), request).and_then(check_encoding);
        let route = |request| routes.oneshot(request).map(|Ok(response)| response);
        add_security_headers(match checked {
            Ok(request) => access::offer_sign_in(paths::normalize(request), route).await,
            Err(problem) => problem.into_response(),
        })
    };
    Router::new().fallback(serve).with_state(())
}

fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(POLICY));
    response
}

/// Refuses compressed request bodies. Handlers would take them for invalid JSON, or for an empty form.
fn check_encoding(request: Request) -> Result<Request, Problem> {
    let mut encodings = request.headers().get_all(header::CONTENT_ENCODING).iter();
    if encodings.all(|encoding| encoding.as_bytes().eq_ignore_ascii_case(b"identity")) {
        return Ok(request);
    }
    let problem = Problem::new("unsupported-encoding", "the request body has a Content-Encoding: send it without");
    Err(problem.with_request(request.uri().path(), None))
}
