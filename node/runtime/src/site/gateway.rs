//! The routes of every node that need no service: probes, metrics, errors, signing in, and `/`.
use super::{MakeGauges, health, sign_in};
use crate::{
    access::{Right, RouteAccess},
    alerts::ErrorGroup,
    console,
    http::{LIVENESS, READINESS, SIGN_IN, TEXT, access, problem},
    program, scrape,
    shared::Shared,
};
use axum::{
    Json, Router,
    extract::{DefaultBodyLimit, MatchedPath, Request, State},
    http::{Uri, header::CONTENT_TYPE},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use futures::future::join_all;
use std::sync::Arc;
use tower::ServiceExt as _;

/// Maximum bytes of the form for signing in. It has a token and a path.
const MAX_FORM: usize = 16 << 10;

const ERRORS: &str = "/_corduroy/errors";

pub(super) const SIGN_OUT: &str = "/_corduroy/sign-out";

/// The routes that work while the log is not open: path, summary, media type and access.
pub(super) const PROBES: [(&str, &str, &str, RouteAccess); 6] = [
    ("/livez", "Check that the process is alive", TEXT, RouteAccess::Public),
    (LIVENESS, "As /livez, in JSON", JSON, RouteAccess::Public),
    ("/readyz", "Check that this node is ready for traffic", TEXT, RouteAccess::Public),
    (READINESS, "As /readyz, in JSON and with all checks", JSON, RouteAccess::Public),
    ("/metrics", "Metrics in the Prometheus text format", TEXT, METRICS),
    (ERRORS, "List the errors of all nodes, grouped, with counts and times", JSON, METRICS),
];

const JSON: &str = "application/json";

const METRICS: RouteAccess = RouteAccess::Needs(&[Right::Metrics]);

/// State of the handlers for the [`PROBES`] and for signing in.
#[derive(Clone)]
pub(super) struct Gateway {
    pub(super) shared: Shared,
    pub(super) console: Router,
    pub(super) gauges: Arc<[MakeGauges]>,
    pub(super) codes: Arc<sign_in::Codes>,
}

/// The [`PROBES`], the routes for signing in, and the answers for unknown paths. `with_index`: also `/`.
pub(super) fn node_routes(gateway: Gateway, with_index: bool) -> Router {
    let routes = Router::new()
        .route("/livez", get(health::live))
        .route(LIVENESS, get(health::liveness))
        .route("/readyz", get(health::ready))
        .route(READINESS, get(health::readiness))
        .route("/metrics", get(metrics))
        .route(ERRORS, get(errors))
        .route_layer(middleware::from_fn(check_access))
        .route(SIGN_IN, get(sign_in::page).post(sign_in::sign_in).layer(DefaultBodyLimit::max(MAX_FORM)))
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

async fn metrics(State(Gateway { shared, gauges, .. }): State<Gateway>) -> impl IntoResponse {
    let of_program = join_all(gauges.iter().map(|gauges| gauges(shared.services()))).await.concat();
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], scrape::render(&shared, of_program).await)
}

/// Lists the errors of all nodes, the latest first.
async fn errors(State(gateway): State<Gateway>) -> Json<Vec<ErrorGroup>> {
    let mut errors = gateway.shared.errors().lock().await;
    if let Some(log) = gateway.shared.opened()
        && let Err(error) = errors.catch_up(log).await
    {
        tracing::warn!(%error, "the list of errors may be incomplete");
    }
    Json(errors.groups())
}
