//! Routes an HTTP request to its handler. The steps are the same for the built-in routes, the console, and the routes of the
//! embedding program. The *rule* of an endpoint says who may use it. A *place* is a path, a mounted path prefix, or the
//! fallback.
//!
//! ```text
//! request ─▶ path ─▶ method ─▶ host and origin ─▶ authenticate ─▶ share ─▶ rule ─▶ layers of the program ─▶ handler
//!            404      405         421, 403                        503    401, 403
//! ```
//!
//! **Invariant**: a handler gets only requests that the rule of its endpoint allows. Its layers also get CORS
//! preflights, which cannot reach the handler.
use super::{
    MAX_BODY, TRACE, access,
    call::{Call, HandlerState, Intent},
    consistency::Freshness,
    endpoint::{Access, Declaration, Endpoint, any},
    failure_alerts, idempotency,
    openapi::Conventions,
    origin, paths,
    problem::{Problem, ProblemKind},
    routes::Place,
    share,
    table::{self, RouteTable},
};
use crate::{
    api::entrance::MAX_WAIT,
    security::access::Principal,
    telemetry::trace::{self, Traced},
};
use axum::{
    Router,
    body::{Body, HttpBody as _},
    extract::{DefaultBodyLimit, OriginalUri, Request},
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use corduroy_log::{LogError, world::real::ClientConnection};
use futures::{FutureExt as _, future::BoxFuture};
use http_body_util::BodyExt as _;
use std::{convert::Infallible, mem, sync::Arc, time::Instant};
use tower::{ServiceExt as _, service_fn, util::ServiceFn};

/// Response header with the id of the node that answered.
pub(crate) const NODE: HeaderName = HeaderName::from_static("corduroy-node");

/// Security policy of responses that set none themselves; the console sets its own. The other pages of the node have inline styles.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; form-action 'none'; base-uri 'none'; \
    frame-ancestors 'none'";

/// Where the requests of a router come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    /// The HTTP port of the node.
    Node,
    /// A listener that the program has opened. It ignores the console's session cookie. Browsers send that cookie to all ports
    /// of a host, so the pages of this listener could otherwise act with the rights of the console's user.
    Program,
    /// The pages of the console, within this process. The metrics count only the request for the page.
    Console,
}

/// Creates the router that serves a table.
pub(crate) fn router(table: RouteTable, state: &Arc<HandlerState>, listener: Listener) -> Router {
    let resource = |place, endpoints| Resource::new(place, endpoints, state, listener);
    let mut exact = Router::new();
    let mut lenient = Router::new();
    let mut fallback = resource(Place::Fallback, vec![not_found_endpoint()]);

    for (place, endpoints) in table.0 {
        let with_lenient_path = Vec::from_iter(endpoints.iter().filter(|it| it.declared.has_lenient_path).cloned());
        match &place {
            Place::Path(path) if !with_lenient_path.is_empty() => {
                lenient = lenient.route_service(path, resource(place.clone(), with_lenient_path).into_service());
                exact = exact.route_service(path, resource(place.clone(), endpoints).into_service());
            }
            Place::Path(path) => exact = exact.route_service(path, resource(place.clone(), endpoints).into_service()),
            Place::Mount(path) => exact = exact.nest_service(path, resource(place.clone(), endpoints).into_service()),
            Place::Fallback => fallback = resource(place, endpoints),
        }
    }

    // A request that matches no path gets a second try, with its normalized path.
    let lenient: Router = lenient.fallback_service(fallback.into_service()).with_state(());
    let retry = move |request: Request| lenient.oneshot(paths::normalize(request));
    exact.fallback(retry).with_state(())
}

fn not_found_endpoint() -> Endpoint {
    let mut endpoint = any(async |uri: Uri| not_found(&uri)).public();
    endpoint.declared.is_built_in = true;
    endpoint
}

fn not_found(uri: &Uri) -> Problem {
    let detail = format!("no route has the path {}; /openapi.json lists all routes", uri.path());
    Problem::new(ProblemKind::NOT_FOUND, detail).with("id", uri.path())
}

/// The endpoints of one place.
struct Resource {
    place: Place,
    /// At least one. Either all are built in, or none.
    endpoints: Vec<Endpoint>,
    state: Arc<HandlerState>,
    listener: Listener,
}

/// The URI that a mounted endpoint gets: without the path at which it is mounted.
#[derive(Clone)]
struct MountedUri(Uri);

impl Resource {
    fn new(place: Place, endpoints: Vec<Endpoint>, state: &Arc<HandlerState>, listener: Listener) -> Arc<Self> {
        // Without a state, axum would build the layers of an endpoint again for each request.
        let prepare = |endpoint: Endpoint| Endpoint { service: endpoint.service.with_state(()), ..endpoint };
        let endpoints = Vec::from_iter(endpoints.into_iter().map(prepare));

        assert!(!endpoints.is_empty(), "{place} has no endpoint");
        let built_in = endpoints.iter().filter(|endpoint| endpoint.declared.is_built_in).count();
        let all = endpoints.len();
        assert!(built_in == 0 || built_in == all, "only {built_in} of the {all} endpoints of {place} are built in");

        Arc::new(Resource { place, endpoints, state: state.clone(), listener })
    }

    /// Not a handler of axum, which would put three more boxes around each request.
    fn into_service(
        self: Arc<Self>,
    ) -> ServiceFn<impl Fn(Request) -> BoxFuture<'static, Result<Response, Infallible>> + Clone> {
        service_fn(move |request: Request| self.clone().serve(request).map(Ok).boxed())
    }

    fn is_built_in(&self) -> bool {
        self.endpoints[0].declared.is_built_in
    }

    /// Answers a request, and adds the headers that all responses have.
    async fn serve(self: Arc<Self>, mut request: Request) -> Response {
        self.restore_uri(&mut request);
        let trace = request.headers().get(TRACE).cloned();

        let mut response = match self.listener {
            Listener::Console => self.answer(request).await,
            Listener::Node | Listener::Program => self.answer_and_measure(request).await,
        };

        let headers = response.headers_mut();
        headers.insert(NODE, HeaderValue::from(self.state.shared.node()));
        if let Some(trace) = trace {
            headers.entry(TRACE).or_insert(trace);
        }
        // The policy would break the pages of a program.
        if self.is_built_in() || has_media(headers, "application/json") || has_media(headers, Problem::MEDIA) {
            add_security_headers(headers);
        }
        response
    }

    /// Gives a request the URI that its client has sent, if the router has changed it on the way to a mount or a fallback.
    fn restore_uri(&self, request: &mut Request) {
        if matches!(self.place, Place::Path(_)) {
            return;
        }
        let Some(OriginalUri(original)) = request.extensions().get().cloned() else { return };

        let routed = mem::replace(request.uri_mut(), original);
        if matches!(self.place, Place::Mount(_)) {
            request.extensions_mut().insert(MountedUri(routed));
        }
    }

    /// Answers a request in its trace, and counts it in the metrics.
    async fn answer_and_measure(&self, request: Request) -> Response {
        const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
        let began = Instant::now();
        let method = METHODS.into_iter().find(|method| *method == request.method()).unwrap_or("other");
        let route = self.place.path().unwrap_or("other");

        // Probes, scrapes and the console send requests all the time, so the routes of the node begin no traces.
        let may_begin_trace = self.place != Place::Fallback && !self.is_built_in();
        let traced = Traced::request(format_args!("{method} {route}"), request.headers(), may_begin_trace);
        let response = trace::within(traced.as_ref(), self.answer(request)).await;

        let status = response.status();
        traced.inspect(|traced| traced.set_outcome(status.as_str(), status.is_server_error()));
        self.state.shared.metrics().answered_http(method, route, status, began);
        response
    }

    /// Finds the endpoint of a request, and its principal.
    fn answer(&self, request: Request) -> BoxFuture<'_, Response> {
        Box::pin(async move {
            if is_delayed(&request) {
                return refuse_delayed(request.uri().path());
            }

            let shared = &self.state.shared;
            let endpoint = self.endpoint(request.method());
            let declared = &endpoint.unwrap_or(&self.endpoints[0]).declared;

            if let Err(problem) = origin::check(&self.state, declared, &request) {
                let (parts, _) = request.into_parts();
                access::audit_refusal(shared, &parts, &problem);
                return refuse(problem, parts.uri.path());
            }
            // A wildcard or the fallback of the program has matched.
            if !self.is_built_in() && table::is_reserved(request.uri().path()) {
                return refuse(not_found(request.uri()), request.uri().path());
            }
            let Some(endpoint) = endpoint else { return self.answer_other_method(request).await };

            let access = match &declared.access {
                Access::Undeclared if !shared.guard().is_on() => &Access::Public,
                access => access,
            };
            let accepts_session = self.listener != Listener::Program;
            let request = match access {
                // On a public route of the program, the node leaves the header `Authorization` to the program.
                Access::Public if !self.is_built_in() => request,
                _ => access::authenticate(shared, request, accepts_session).await,
            };

            let serve = |request| access::audited(request, |request| self.admit(endpoint, access, request));
            let serve = |request| share::within_share(shared, declared, request, serve);
            match accepts_session && *access != Access::Public {
                true => access::offer_sign_in(request, serve).await,
                false => serve(request).await,
            }
        })
    }

    /// The endpoint whose handler gets this method.
    fn endpoint(&self, method: &Method) -> Option<&Endpoint> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let find = |method| self.endpoints.iter().find(|endpoint| endpoint.declared.method.as_ref() == method);
        find(Some(method)).or_else(|| find(None))
    }

    /// Answers a request whose method has no endpoint: with 405, unless it is a preflight that a CORS layer answers.
    async fn answer_other_method(&self, request: Request) -> Response {
        let method = request.method().clone();
        let uri = request.uri().clone();

        if method == Method::OPTIONS && !self.is_built_in() {
            let announced = request.headers().get(header::ACCESS_CONTROL_REQUEST_METHOD);
            let announced = announced.and_then(|method| Method::from_bytes(method.as_bytes()).ok());
            let endpoint = announced.and_then(|method| self.endpoint(&method)).unwrap_or(&self.endpoints[0]);
            let response = forward(endpoint, request).await;
            if response.status() != StatusCode::METHOD_NOT_ALLOWED {
                return response;
            }
        }

        let methods = self.endpoints.iter().filter_map(|endpoint| endpoint.declared.method.as_ref());
        let allowed =
            Vec::from_iter(methods.map(|method| if method == Method::GET { "GET,HEAD" } else { method.as_str() }));
        let problem =
            Problem::new(ProblemKind::METHOD_NOT_ALLOWED, format!("{} does not support {method}", uri.path()));
        ([(header::ALLOW, allowed.join(","))], refuse(problem, uri.path())).into_response()
    }

    /// Checks the rule of an endpoint, and runs its handler.
    async fn admit(&self, endpoint: &Endpoint, access: &Access, request: Request) -> Response {
        let (mut parts, body) = request.into_parts();
        let admitted = match access {
            Access::Undeclared => access::principal_with(&[], &parts.extensions).and_then(|_| {
                Err(Problem::new(ProblemKind::NOT_ALLOWED, table::no_rule(&table::name(&self.place, endpoint))))
            }),
            _ => access::check(access, &mut parts).await,
        };

        let principal = match admitted {
            Ok(_) if access::is_query(&parts) => return StatusCode::NO_CONTENT.into_response(),
            Err(problem) if *access != Access::InHandler => {
                let mut refusal = refuse(problem, parts.uri.path());
                add_cors_headers(endpoint, parts, &mut refusal).await;
                return refusal;
            }
            admitted => admitted,
        };
        if let Err(problem) = check_query(&endpoint.declared, &parts).and(check_no_key(&endpoint.declared, &parts)) {
            return refuse(problem, parts.uri.path());
        }

        let call = principal.and_then(|principal| self.begin_call(&endpoint.declared, principal, &parts));
        self.run(endpoint, call, Request::from_parts(parts, body)).await
    }

    fn begin_call(&self, declared: &Declaration, principal: Principal, parts: &Parts) -> Result<Call, Problem> {
        let intent = if parts.method.is_safe() {
            Intent::Read(Freshness::of_request(parts, declared.freshness)?)
        } else if declared.operation.conventions == Conventions::Log {
            Intent::Read(Freshness::Linearizable)
        } else {
            Intent::Change
        };

        // If the program signs its clients in itself, one client must not get the stored reply of another that used the same key.
        let client = parts.headers.get(header::AUTHORIZATION).filter(|_| principal.name().is_empty());

        let call = Call::new(&self.state, principal, &parts.headers, &parts.extensions, intent)?;
        let url = parts.uri.path_and_query().map_or("", |url| url.as_str());
        let client = client.map_or(&[][..], HeaderValue::as_bytes);
        call.add_to_fingerprint(&[parts.method.as_str().as_bytes(), b"\0", url.as_bytes(), b"\0", client, b"\0"]);
        call.set_client(client);
        Ok(call)
    }

    /// Runs a handler, and completes its response. If `call` is an error, only handlers that need it fail.
    async fn run(&self, endpoint: &Endpoint, call: Result<Call, Problem>, mut request: Request) -> Response {
        if let Ok(call) = call.clone()
            && !request.body().is_end_stream()
        {
            // The body is hashed even without a key, because the client can repeat the request with the generated key.
            let hash = move |frame: hyper::body::Frame<_>| {
                frame.data_ref().inspect(|data: &&bytes::Bytes| call.add_to_fingerprint(&[data]));
                frame
            };
            request = request.map(|body| Body::new(body.map_frame(hash)));
        }

        DefaultBodyLimit::max(MAX_BODY).apply(&mut request);
        request.extensions_mut().extend(self.state.values.clone());
        request.extensions_mut().insert(call.clone());

        let uri = request.uri().clone();
        let method = request.method().clone();
        let response =
            failure_alerts::record_failure(&self.state.shared, &method, &self.place, forward(endpoint, request)).await;

        let call = call.ok().filter(Call::is_used);
        let mut response = self.complete_problem(response, call.as_ref(), uri.path());
        response.headers_mut().extend(call.as_ref().map(Call::reply_headers).unwrap_or_default());
        response
    }

    /// If a response is a problem, adds what its handler does not know: its kind, and the path and key of the request.
    fn complete_problem(&self, mut response: Response, call: Option<&Call>, path: &str) -> Response {
        // A layer of the program may have replaced the body of a problem.
        if !has_media(response.headers(), Problem::MEDIA) {
            return response;
        }
        let Some(problem) = response.extensions_mut().remove::<Problem>() else { return response };
        let problem = match call {
            Some(call) => call.final_problem(problem).with_request(path, call.reply_key()),
            None => problem.with_kinds(&self.state.problems).with_request(path, None),
        };

        let mut headers = mem::take(response.headers_mut());
        for outdated in [header::CONTENT_LENGTH, header::CONTENT_ENCODING, header::RETRY_AFTER] {
            headers.remove(outdated);
        }
        (headers, problem).into_response()
    }
}

fn refuse(problem: Problem, path: &str) -> Response {
    problem.with_request(path, None).into_response()
}

/// Whether a change under `/_corduroy/` has waited too long behind other requests of its connection. Its sender may have timed out
/// and sent newer changes to another node, which this one could undo.
fn is_delayed(request: &Request) -> bool {
    let is_change = !request.method().is_safe() && request.uri().path().starts_with("/_corduroy/");
    let has_waited = |connection: &ClientConnection| connection.last_read().elapsed() > MAX_WAIT;
    is_change && request.extensions().get().is_some_and(has_waited)
}

/// Also closes the connection: further requests may have waited in the socket, and their age cannot be measured.
fn refuse_delayed(path: &str) -> Response {
    let why =
        "this request has waited behind others of its connection, so it may be older than later ones: send it again";
    ([(header::CONNECTION, "close")], refuse(LogError::Unavailable(why.into()).into(), path)).into_response()
}

/// Passes a request to the layers and the handler of an endpoint.
async fn forward(endpoint: &Endpoint, mut request: Request) -> Response {
    if let Some(MountedUri(uri)) = request.extensions_mut().remove() {
        *request.uri_mut() = uri;
    }
    let Ok(response) = endpoint.service.clone().oneshot(request).await;
    response
}

/// Adds to a refusal the CORS headers that a successful response would have, so that a page of another origin can read the
/// error. The endpoint's CORS layer never sees a refused request, so this gets the headers by sending it a preflight.
async fn add_cors_headers(endpoint: &Endpoint, mut parts: Parts, refusal: &mut Response) {
    let handles_preflights = endpoint.declared.method.as_ref().is_none_or(|method| method == Method::OPTIONS);
    if handles_preflights || endpoint.declared.is_built_in || !parts.headers.contains_key(header::ORIGIN) {
        return;
    }

    let refused = mem::replace(&mut parts.method, Method::OPTIONS);
    let refused = HeaderValue::from_str(refused.as_str()).expect("a method is ASCII");
    parts.headers.insert(header::ACCESS_CONTROL_REQUEST_METHOD, refused);
    let preflight = forward(endpoint, Request::from_parts(parts, Body::empty())).await;

    for name in [header::ACCESS_CONTROL_ALLOW_ORIGIN, header::ACCESS_CONTROL_ALLOW_CREDENTIALS, header::VARY] {
        for value in preflight.headers().get_all(&name) {
            refusal.headers_mut().append(&name, value.clone());
        }
    }
}

/// Refuses an unknown query parameter, if the endpoint is strict.
fn check_query(declared: &Declaration, parts: &Parts) -> Result<(), Problem> {
    let Some(query) = parts.uri.query().filter(|_| declared.is_strict) else { return Ok(()) };
    let mut known = declared.operation.query_names();
    known.extend(parts.method.is_safe().then(|| "consistency".to_owned()));

    match form_urlencoded::parse(query.as_bytes()).find(|(name, _)| known.iter().all(|known| known != name)) {
        Some((name, _)) => Err(Problem::malformed(&name, format!("unknown parameter: this route takes {known:?}"))),
        None => Ok(()),
    }
}

/// Refuses an idempotency key on a route that does not store keys. Otherwise the client would wrongly assume that a retry is safe.
fn check_no_key(declared: &Declaration, parts: &Parts) -> Result<(), Problem> {
    let stores_no_keys = declared.operation.conventions == Conventions::Log && !parts.method.is_safe();
    if stores_no_keys && parts.headers.contains_key(idempotency::HEADER) {
        let why = "this route stores no keys, so each request has an effect. To repeat appends, use `producer` and `sequence`";
        return Err(Problem::rule("Idempotency-Key", why));
    }
    Ok(())
}

fn has_media(headers: &HeaderMap, media: &str) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|value| value == media)
}

pub(crate) fn add_security_headers(headers: &mut HeaderMap) {
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.entry(header::REFERRER_POLICY).or_insert(HeaderValue::from_static("same-origin"));
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(POLICY));
}
