//! The router of a program, and who may use its routes.
//!
//! ```text
//! request ──▶ Host, without a cluster key ──▶ rule of its route ──▶ authenticate ──▶ rights ──▶ router of the program
//! ```
//!
//! **Invariant**: with a cluster key, the router gets only requests that a rule allows, and CORS preflights for paths
//! that have no handler for `OPTIONS`.
use super::{
    HandlerState, access, errors,
    inventory::{Endpoint, Inventory},
    openapi::{DocumentBuilder, Operation},
    origin,
    problem::{self, Problem},
    with_caller,
};
use crate::{
    access::{Principal, Right},
    shared::Shared,
};
use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{HeaderValue, Method, StatusCode, header, request::Parts},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
};
use std::{collections::BTreeMap, sync::Arc};
use tower::ServiceExt as _;

/// The HTTP routes of a program: a plain axum router, and who may use each of its routes.
///
/// The router may have `/`, a fallback, and any layers, such as CORS. It may not have `/livez`, `/readyz`, `/metrics`,
/// `/openapi.json`, or a path under `/_corduroy/`. Its handlers reach the services through a [`Caller`](super::Caller).
///
/// **In a cluster with a cluster key, a route without a rule is refused to everybody.** Without one, nobody signs in, and
/// all routes are open.
///
/// ```
/// # use corduroy_node::{access::Right, axum::{Router, routing::get}, http::Http};
/// let router = Router::new().route("/", get("welcome")).route("/seats/{id}", get("free").post("held"));
/// Http::new(router)
///     .public("GET /")
///     .needs("GET /seats/{id}", Right::Read("seats"))
///     .needs("POST /seats/{id}", Right::Write("seats"))
///     .describe("POST /seats/{id}", "Hold a seat");
/// ```
///
/// A rule names its route by method and path, as the router has it. The first of these that exists applies:
///
/// | route | applies to |
/// |---|---|
/// | `"POST /seats/{id}"` | this method of the path. `GET` includes `HEAD` |
/// | `"/seats/{id}"` | all methods of the path, or everything of a nested service |
/// | `"/admin/*"` | the fallback of the router that is nested at `/admin` |
/// | [`Http::FALLBACK`] | the fallback of the outermost router |
/// | [`Http::OTHERS`] | everything |
///
/// A rule for a route that the router does not have is an error at the start.
#[derive(Clone, Debug)]
pub struct Http {
    router: Router,
    /// The rights that each route needs. Empty: it is public.
    rules: BTreeMap<String, Vec<Right<'static>>>,
    /// A route that is public and needs a right.
    contradiction: Option<String>,
    descriptions: BTreeMap<String, Operation>,
}

impl From<Router> for Http {
    fn from(router: Router) -> Self {
        Http::new(router)
    }
}

impl Http {
    /// The name of the router's fallback in a rule.
    pub const FALLBACK: &str = "fallback";
    /// The name of all routes without a rule of their own, for programs that check access themselves.
    pub const OTHERS: &str = "*";

    /// Takes a router. It has no rules yet.
    pub fn new(router: Router) -> Self {
        Http { router, rules: BTreeMap::new(), contradiction: None, descriptions: BTreeMap::new() }
    }

    /// Lets principals with this right use a route. After several calls, it needs all of their rights.
    pub fn needs(self, route: &str, right: Right<'static>) -> Self {
        self.with_rule(route, Some(right))
    }

    /// Lets everybody use a route. The node reads no credentials, so the header `Authorization` is the program's own, and
    /// a [`Caller`](super::Caller) may do everything.
    pub fn public(self, route: &str) -> Self {
        self.with_rule(route, None)
    }

    fn with_rule(mut self, route: &str, right: Option<Right<'static>>) -> Self {
        if self.rules.get(route).is_some_and(|rights| rights.is_empty() != right.is_none()) {
            self.contradiction = Some(route.to_owned());
        }
        self.rules.entry(route.to_owned()).or_default().extend(right);
        self
    }

    /// Describes a route in `/openapi.json`: with a text as its summary, or with an [`Operation`] that has its types.
    pub fn describe(mut self, route: &str, description: impl Into<Operation>) -> Self {
        self.descriptions.insert(route.to_owned(), description.into());
        self
    }

    /// Lists the routes, and checks that the rules and descriptions name some of them.
    pub(crate) fn inventory(&self) -> Result<Inventory, String> {
        if let Some(route) = &self.contradiction {
            return Err(format!("the route {route:?} is public and needs a right: keep one of these rules"));
        }
        let inventory = Inventory::of(&self.router)?;
        let exists = |route: &str| {
            let (method, path) = route.split_once(' ').map_or((None, route), |(method, path)| (Some(method), path));
            let has_method = |endpoint: &Endpoint| {
                method.is_none_or(|name| {
                    name.bytes().all(|byte| byte.is_ascii_uppercase())
                        && name.parse().is_ok_and(|method| endpoint.takes(&method))
                })
            };
            let is_route = inventory.routes.values().any(|endpoint| endpoint.name == path && has_method(endpoint));
            is_route || route == Http::OTHERS || fallback_names(&inventory).any(|name| name == route)
        };
        match self.rules.keys().chain(self.descriptions.keys()).find(|route| !exists(route)) {
            Some(route) => Err(format!("the router has no route {route:?}. It has: {}", names(&inventory).join(", "))),
            None => Ok(inventory),
        }
    }

    /// What may be a mistake: routes without a rule, and rights for other names than those of these services.
    pub(crate) fn warnings(&self, services: &[&str]) -> Result<Vec<String>, String> {
        let lacks_rule = |route: &String| {
            let (method, path) = route.split_once(' ').unwrap_or(("GET", route));
            self.rule(&method.parse().unwrap_or_default(), path).is_none()
        };
        let mut warnings: Vec<_> =
            names(&self.inventory()?).into_iter().filter(lacks_rule).map(|route| no_rule(&route)).collect();
        for (route, rights) in &self.rules {
            warnings.extend(rights.iter().filter_map(|right| match right {
                Right::Read(name) | Right::Write(name) if !services.contains(name) => Some(format!(
                    "the route {route:?} needs the right to {right}, and the program has no such service: \
                     unless {name} is a topic, correct the name"
                )),
                _ => None,
            }));
        }
        Ok(warnings)
    }

    /// The rights for a request. `path`: the name of an [`Endpoint`], or [`Http::FALLBACK`]. `None`: there is no rule.
    fn rule(&self, method: &Method, path: &str) -> Option<&[Right<'static>]> {
        let for_method = |method: &Method| self.rules.get(&format!("{method} {path}"));
        let for_get = || for_method(&Method::GET).filter(|_| method == Method::HEAD);
        let rule = for_method(method).or_else(for_get).or_else(|| self.rules.get(path));
        rule.or_else(|| self.rules.get(Http::OTHERS)).map(Vec::as_slice)
    }

    /// Adds the routes to an OpenAPI document. One that takes any method has the usual ones.
    pub(crate) fn add_to(&self, document: &mut DocumentBuilder) -> Result<(), String> {
        let usual = [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE];
        for Endpoint { name, methods, takes_others } in self.inventory()?.routes.values() {
            let methods = if methods.is_empty() && *takes_others { &usual[..] } else { methods };
            for method in methods.iter().filter(|method| ![Method::HEAD, Method::CONNECT].contains(method)) {
                let described = self.descriptions.get(&format!("{method} {name}")).or(self.descriptions.get(name));
                document.add_own(
                    method,
                    name,
                    self.rule(method, name).is_some_and(<[_]>::is_empty),
                    described.cloned().unwrap_or_default(),
                );
            }
        }
        Ok(())
    }
}

/// The names of all routes, as rules have them.
fn names(inventory: &Inventory) -> Vec<String> {
    let of = |Endpoint { name, methods, .. }: &Endpoint| match &methods[..] {
        [] => vec![name.clone()],
        _ => methods.iter().filter(|method| *method != Method::HEAD).map(|method| format!("{method} {name}")).collect(),
    };
    let mut names: Vec<String> = inventory.routes.values().flat_map(of).collect();
    names.extend(fallback_names(inventory).map(str::to_owned));
    names.sort();
    names.dedup();
    names
}

fn fallback_names(inventory: &Inventory) -> impl Iterator<Item = &str> {
    let nested = inventory.nested_fallbacks.values().map(String::as_str);
    nested.chain(inventory.has_root_fallback.then_some(Http::FALLBACK))
}

/// Serves the router of a program. Clones are cheap.
#[derive(Clone)]
pub(crate) struct OwnRoutes(Arc<Inner>);

struct Inner {
    http: Http,
    endpoints: matchit::Router<Endpoint>,
    nested_fallbacks: matchit::Router<String>,
    has_fallback: bool,
    shared: Shared,
    state: Arc<HandlerState>,
    host_names: Arc<[String]>,
    accepts_session: bool,
}

impl OwnRoutes {
    pub(crate) fn on_port_of_node(http: Http, shared: &Shared, state: &Arc<HandlerState>) -> Result<Self, String> {
        OwnRoutes::new(http, shared, state, true)
    }

    /// The router for a listener of the program. It accepts no sessions of the console: browsers send them to all ports
    /// of a host, so the pages of that listener could use them.
    pub(crate) fn on_other_port(http: Http, shared: &Shared, state: &Arc<HandlerState>) -> Result<Router, String> {
        let routes = OwnRoutes::new(http, shared, state, false)?;
        Ok(Router::new().fallback(move |request: Request| async move { routes.serve(request).await }))
    }

    fn new(mut http: Http, shared: &Shared, state: &Arc<HandlerState>, accepts_session: bool) -> Result<Self, String> {
        let inventory = http.inventory()?;
        for warning in http.warnings(&shared.services().names())? {
            tracing::warn!("{warning}");
        }
        let has_fallback = inventory.has_root_fallback;
        let mut nested_fallbacks = matchit::Router::new();
        for (path, name) in inventory.nested_fallbacks {
            nested_fallbacks.insert(&path, name).map_err(|error| format!("invalid HTTP path {path}: {error}"))?;
        }
        let mut endpoints = matchit::Router::new();
        for (path, endpoint) in inventory.routes {
            endpoints.insert(&path, endpoint).map_err(|error| format!("invalid HTTP path {path}: {error}"))?;
        }
        let recorder = shared.clone();
        let record = move |request: Request, next: Next| errors::record_failures(recorder.clone(), request, next);
        http.router = http.router.layer(middleware::from_fn(record)).with_state(());
        let host_names = origin::names(shared.config());
        let inner = Inner {
            http,
            endpoints,
            nested_fallbacks,
            has_fallback,
            shared: shared.clone(),
            state: state.clone(),
            host_names,
            accepts_session,
        };
        Ok(OwnRoutes(Arc::new(inner)))
    }

    pub(crate) async fn serve(&self, request: Request) -> Response {
        let endpoint = self.0.endpoints.at(request.uri().path()).ok().map(|found| found.value);
        let route = endpoint.map(|endpoint| endpoint.name.as_str());
        super::measured(&self.0.shared, route, request, |request| Box::pin(self.serve_endpoint(request, endpoint)))
            .await
    }

    async fn serve_endpoint(&self, request: Request, endpoint: Option<&Endpoint>) -> Response {
        let Inner { http, shared, .. } = &*self.0;
        let is_secured = shared.security().is_some();
        // With a cluster key, a page under a foreign host name has neither a token nor a session.
        if !is_secured && let Err(problem) = origin::check_host(&self.0.host_names, &request) {
            return problem.with_request(request.uri().path(), None).into_response();
        }
        let has_handler = |method: &Method| endpoint.is_none_or(|endpoint| endpoint.takes(method));
        if request.method() == Method::OPTIONS && !has_handler(&Method::OPTIONS) {
            // A CORS layer answers, or the router with 405.
            return self.forward(request).await;
        }
        let nested_fallback = || self.0.nested_fallbacks.at(request.uri().path()).ok().map(|found| found.value);
        let name = endpoint.map(|endpoint| &endpoint.name).or_else(nested_fallback);
        let path = name.map_or(Http::FALLBACK, String::as_str);
        let rule = http.rule(request.method(), path).or((!is_secured).then_some(&[]));
        match (rule, endpoint) {
            (None, _) if name.is_none() && !self.0.has_fallback => {
                return problem::not_found(request.uri().clone()).await;
            }
            (None, Some(Endpoint { methods, .. })) if !has_handler(request.method()) => {
                let allowed = [(header::ALLOW, methods.iter().map(Method::as_str).collect::<Vec<_>>().join(","))];
                let refusal = problem::method_not_allowed(request.method().clone(), request.uri().clone());
                return (allowed, refusal.await).into_response();
            }
            _ => {}
        }
        let request = match rule {
            Some([]) => request,
            _ => access::authenticate(shared, request, self.0.accepts_session).await,
        };
        let has_options = has_handler(&Method::OPTIONS);
        access::audited(request, |request| self.serve_by_rule(request, rule, path, has_options)).await
    }

    /// `has_options`: whether the path has a handler for `OPTIONS`.
    async fn serve_by_rule(
        &self,
        request: Request,
        rule: Option<&[Right<'static>]>,
        path: &str,
        has_options: bool,
    ) -> Response {
        let Inner { shared, state, .. } = &*self.0;
        let (parts, body) = request.into_parts();
        match admit(rule, path, &parts).await {
            Ok(_) if access::is_query(&parts) => StatusCode::NO_CONTENT.into_response(),
            Ok(principal) => {
                let request = Request::from_parts(parts, body);
                with_caller(shared.services(), state.clone(), principal, request, |request| self.forward(request)).await
            }
            Err(problem) => {
                let mut response = problem.with_request(parts.uri.path(), None).into_response();
                if !has_options {
                    self.add_cors_headers(parts, &mut response).await;
                }
                response
            }
        }
    }

    async fn forward(&self, request: Request) -> Response {
        let Ok(response) = self.0.http.router.clone().oneshot(request).await;
        response
    }

    /// Lets a page read a refusal if it could read an answer. The CORS layer of the router does not see a refused request,
    /// so it is asked with a preflight.
    async fn add_cors_headers(&self, mut parts: Parts, refusal: &mut Response) {
        let (true, Ok(method)) =
            (parts.headers.contains_key(header::ORIGIN), HeaderValue::from_str(parts.method.as_str()))
        else {
            return;
        };
        parts.headers.insert(header::ACCESS_CONTROL_REQUEST_METHOD, method);
        parts.method = Method::OPTIONS;
        let preflight = self.forward(Request::from_parts(parts, Body::empty())).await;
        for name in [header::ACCESS_CONTROL_ALLOW_ORIGIN, header::ACCESS_CONTROL_ALLOW_CREDENTIALS, header::VARY] {
            for value in preflight.headers().get_all(&name) {
                refusal.headers_mut().append(&name, value.clone());
            }
        }
    }
}

/// Returns the principal of a request if the rule of its route allows it. `path` names the route.
async fn admit(rule: Option<&[Right<'static>]>, path: &str, parts: &Parts) -> Result<Principal, Problem> {
    let principal = match rule {
        Some([]) => return Ok(Principal::anyone()),
        Some(rights) => access::principal_with(rights, &parts.extensions),
        None => access::principal_with(&[], &parts.extensions).and_then(|_| {
            let is_fallback = path == Http::FALLBACK || path.ends_with("/*");
            let route = if is_fallback { path.to_owned() } else { format!("{} {path}", parts.method) };
            Err(Problem::new("not-allowed", no_rule(&route)))
        }),
    }?;
    if rule.unwrap_or_default().iter().any(Right::is_of_operators) {
        access::begin_change(parts).await?;
    }
    Ok(principal)
}

fn no_rule(route: &str) -> String {
    format!(
        "the route {route:?} has no rule, so a cluster with a cluster key refuses it to everybody: add \
         .needs({route:?}, RIGHT) or .public({route:?}) to the Http of the program"
    )
}
