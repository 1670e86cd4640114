//! The routing table. The same table is served and described at `/openapi.json`.
use super::{
    access,
    answer::Answer,
    consistency::{Freshness, HandlerState},
    http_call::HttpCall,
    problem::{self, Problem},
};
use crate::{access::RouteAccess, client::Services};
use axum::{
    Router,
    extract::{DefaultBodyLimit, Request},
    http::{Method, StatusCode},
    response::{IntoResponse, Response},
    routing::{MethodFilter, MethodRouter, on},
};
use futures::future::BoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::Value;
use std::{collections::BTreeMap, fmt, sync::Arc};

/// Maximum size of a request body.
pub(crate) const MAX_BODY: usize = 1024 * 1024;

type Handler = Arc<dyn Fn(Arc<HttpCall>) -> BoxFuture<'static, Result<Answer, Problem>> + Send + Sync>;

/// Returns the JSON schema and an example of a parameter, from the path of its route and its name. `None`: it is a text.
pub type DescribeParameter = fn(&str, &str) -> Option<(Value, Value)>;

/// Creates the JSON schema of a type.
pub(crate) type MakeSchema = fn(&mut SchemaGenerator) -> Schema;

/// A successful response, for the OpenAPI document.
#[derive(Clone, Debug)]
pub struct Success {
    /// HTTP status.
    pub status: StatusCode,
    /// Schema of its JSON body. `None`: there is no such body.
    pub(crate) schema: Option<MakeSchema>,
    /// Description of the response.
    pub description: &'static str,
}

/// An HTTP method of a path, with its handler and documentation: an entry of the node's routing table
/// ([`Builder::routes`](crate::Builder::routes)).
///
/// Unlike the routes of [`Http`](super::Http), it follows the rules of the node's own: its path is normalized, pages of
/// other origins cannot change anything, its body has at most 1 MiB, and reads take the parameter `consistency`.
/// The schemas in the OpenAPI document are derived from the types of its bodies, with [`schemars`].
#[derive(Clone)]
pub struct Route {
    /// HTTP method.
    pub method: Method,
    /// Path with parameters in braces.
    pub path: &'static str,
    /// One line for the OpenAPI document.
    pub summary: &'static str,
    /// The rights that the principal needs.
    pub access: RouteAccess,
    handler: Handler,
    /// Query parameters: name and description. All reads have `consistency` as well.
    pub query: &'static [(&'static str, &'static str)],
    /// Example of the request body, in JSON.
    pub body: Option<&'static str>,
    pub(crate) body_schema: Option<MakeSchema>,
    /// Successful responses, for the OpenAPI document.
    pub successes: Vec<Success>,
    /// Names of the problems that only this route returns. Those that all routes return are left out.
    pub problems: &'static [&'static str],
    /// Media type of the response, if it is not JSON.
    pub media: Option<&'static str>,
    /// Request headers that only this route uses: name and description.
    pub headers: &'static [(&'static str, &'static str)],
    /// The consistency of reads without a `consistency` parameter.
    pub default_freshness: Freshness,
    pub(crate) parameter: DescribeParameter,
    /// Query parameters that it does not declare are refused.
    is_strict: bool,
    /// It uses idempotency keys and session tokens.
    pub(super) has_sessions: bool,
    pub(super) id: Option<&'static str>,
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.path)
    }
}

impl Route {
    /// Creates a route.
    pub fn new<F>(
        method: Method,
        path: &'static str,
        summary: &'static str,
        access: RouteAccess,
        handler: impl Fn(Arc<HttpCall>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Answer, Problem>> + Send + 'static,
    {
        Route {
            method,
            path,
            summary,
            access,
            handler: Arc::new(move |request| Box::pin(handler(request))),
            query: &[],
            body: None,
            body_schema: None,
            successes: Vec::new(),
            problems: &[],
            media: None,
            headers: &[],
            default_freshness: Freshness::Session,
            parameter: |_, _| None,
            is_strict: false,
            has_sessions: true,
            id: None,
        }
    }

    /// Sets its operation id, which becomes the name of a method in generated clients. Default: its method and path, as in `getSeatsById`.
    pub fn id(self, id: &'static str) -> Self {
        Route { id: Some(id), ..self }
    }

    /// For a route that sends nothing to a service, so that idempotency keys and session tokens mean nothing.
    pub(crate) fn without_sessions(self) -> Self {
        Route { has_sessions: false, default_freshness: Freshness::Linearizable, ..self }
    }

    /// Sets the schemas of its parameters.
    pub fn parameters(self, parameter: DescribeParameter) -> Self {
        Route { parameter, ..self }
    }

    /// Sets the query parameters: name and description.
    pub fn query(self, query: &'static [(&'static str, &'static str)]) -> Self {
        Route { query, ..self }
    }

    /// Refuses other query parameters. A misspelled filter would select everything.
    pub(crate) fn strict(self) -> Self {
        Route { is_strict: true, ..self }
    }

    /// The sender of a key would believe that it can repeat this change.
    fn refuse_key(&self, request: &HttpCall) -> Result<(), Problem> {
        if self.method.is_safe() || request.header("idempotency-key").is_none() {
            return Ok(());
        }
        let why = "this route stores no keys, so each request has an effect. To repeat appends, use `producer` and `sequence`";
        Err(Problem::rule("Idempotency-Key", why))
    }

    fn check_query(&self, request: &HttpCall) -> Result<(), Problem> {
        let known = || self.query.iter().map(|(name, _)| *name).chain(self.method.is_safe().then_some("consistency"));
        match request.queries().iter().find(|(name, _)| self.is_strict && known().all(|known| known != name)) {
            Some((name, _)) => Err(Problem::malformed(
                name,
                format!("unknown parameter: this route takes {:?}", Vec::from_iter(known())),
            )),
            None => Ok(()),
        }
    }

    /// Sets the type of the request body, and an example in JSON.
    pub fn body<T: JsonSchema>(self, example: &'static str) -> Self {
        Route { body: Some(example), body_schema: Some(SchemaGenerator::subschema_for::<T>), ..self }
    }

    /// Adds a successful response whose body is the JSON of a `T`.
    pub fn json<T: JsonSchema>(mut self, status: StatusCode, description: &'static str) -> Self {
        self.successes.push(Success { status, schema: Some(SchemaGenerator::subschema_for::<T>), description });
        self
    }

    /// Adds a successful response without a body, or with one of the type [`Route::media`].
    pub fn response(mut self, status: StatusCode, description: &'static str) -> Self {
        self.successes.push(Success { status, schema: None, description });
        self
    }

    /// Sets the names of the problems that this route can return.
    pub fn refuses(self, problems: &'static [&'static str]) -> Self {
        Route { problems, ..self }
    }

    /// Sets the request headers that only this route uses: name and description.
    pub fn headers(self, headers: &'static [(&'static str, &'static str)]) -> Self {
        Route { headers, ..self }
    }

    /// Makes [`Freshness::Nearby`] the default of reads.
    pub fn nearby(self) -> Self {
        Route { default_freshness: Freshness::Nearby, ..self }
    }

    /// Sets the media type of the response, if it is not JSON.
    pub fn media(self, media: &'static str) -> Self {
        Route { media: Some(media), ..self }
    }
}

/// Defines a function that creates a route, for each method.
macro_rules! methods {
    ($($name:ident: $method:ident),*) => {
        $(#[doc = concat!("Creates a route for `", stringify!($method), "`: see [`Route::new`].")]
        pub fn $name<F>(
            path: &'static str,
            summary: &'static str,
            access: RouteAccess,
            handler: impl Fn(Arc<HttpCall>) -> F + Send + Sync + 'static,
        ) -> Route
        where
            F: Future<Output = Result<Answer, Problem>> + Send + 'static,
        {
            Route::new(Method::$method, path, summary, access, handler)
        })*
    };
}

methods!(get: GET, post: POST, put: PUT, patch: PATCH, delete: DELETE);

/// Creates a router for a table of routes, which [`Site::paths`](super::site::Site::paths) has checked.
pub(crate) fn router(services: &Services, state: &Arc<HandlerState>, table: Vec<Route>) -> Router {
    let mut paths = BTreeMap::<&'static str, MethodRouter>::new();
    for route in table {
        let Ok(filter) = MethodFilter::try_from(route.method.clone()) else {
            unreachable!("{route:?} has a method that HTTP knows");
        };
        let methods = paths.remove(route.path).unwrap_or_default();
        let services = services.clone();
        let state = state.clone();
        let path = route.path;
        let route = Arc::new(route);
        let serve = on(filter, move |request: Request| serve(services.clone(), state.clone(), route.clone(), request));
        paths.insert(path, methods.merge(serve));
    }
    let router = paths.into_iter().fold(Router::new(), |router, (path, methods)| router.route(path, methods));
    router.method_not_allowed_fallback(problem::method_not_allowed).layer(DefaultBodyLimit::max(MAX_BODY))
}

async fn serve(services: Services, state: Arc<HandlerState>, route: Arc<Route>, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    let (mut parts, body) = request.into_parts();
    let call = async {
        let principal = access::check(route.access, &mut parts).await?;
        if access::is_query(&parts) {
            return Ok(None);
        }
        let request = Request::from_parts(parts, body);
        let mut request = HttpCall::read(services, request, &principal, route.default_freshness, state).await?;
        if !route.has_sessions {
            request.call.hide_key();
            route.refuse_key(&request)?;
        }
        route.check_query(&request).map(|()| Some(request))
    };
    match call.await {
        Ok(Some(request)) => {
            let request = Arc::new(request);
            let outcome = (route.handler)(request.clone()).await;
            request.finish(outcome)
        }
        Ok(None) => StatusCode::NO_CONTENT.into_response(),
        Err(problem) => problem.with_request(&path, None).into_response(),
    }
}
