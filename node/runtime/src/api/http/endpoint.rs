//! One method of a path: its handler, who may use it, and its description.
use super::{
    consistency::Freshness,
    openapi::{Conventions, Operation, RequestBody, Success},
};
use crate::security::access::Right;
use axum::{
    extract::{Request, State},
    handler::Handler,
    http::{Method, StatusCode},
    response::{IntoResponse, Response},
    routing::{self, MethodFilter, MethodRouter},
};
use futures::future::BoxFuture;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::Value;
use std::{convert::Infallible, fmt, iter, sync::Arc};
use tower::{Layer, Service};

/// A handler for one HTTP method, with the rights that it needs and its description in `/openapi.json`.
/// [`Routes::route`](super::Routes::route) gives it a path.
///
/// [`get`], [`post`] and the other functions of this module create one from any axum handler. `S` is the type of the
/// [state](super::Routes::with_state) that the handler still lacks.
///
/// **In a cluster with a cluster key, an endpoint without a rule is refused to everybody.** The rules are
/// [`needs`](Endpoint::needs), [`signed_in`](Endpoint::signed_in) and [`public`](Endpoint::public). Without a cluster
/// key, nobody signs in, and all endpoints are open.
///
/// ```
/// # use corduroy_runtime::{access::Right, axum::http::StatusCode, http::{Json, post}, schemars::JsonSchema};
/// #[derive(serde::Deserialize, JsonSchema)]
/// struct Hold {
///     customer: String,
/// }
///
/// async fn hold(Json(hold): Json<Hold>) -> Json<u64> {
///     Json(120)
/// }
///
/// let endpoint = post(hold)
///     .needs(Right::Write("seats"))
///     .summary("Hold a seat")
///     .body::<Hold>()
///     .json::<u64>(StatusCode::OK, "the price");
/// # corduroy_runtime::http::Routes::<()>::new().route("/", endpoint);
/// ```
#[derive(Clone)]
#[must_use]
pub struct Endpoint<S = ()> {
    /// Has a handler only for [`Declaration::method`], and answers other methods with 405.
    pub(crate) service: MethodRouter<S>,
    pub(crate) declared: Declaration,
}

/// The properties of an endpoint other than its handler.
#[derive(Clone, Debug, Default)]
pub(crate) struct Declaration {
    /// `None`: all methods.
    pub(crate) method: Option<Method>,
    pub(crate) access: Access,
    pub(crate) operation: Operation,
    /// The consistency of reads if the request names none.
    pub(crate) freshness: Freshness,
    /// The endpoint belongs to the node, and not to its program.
    pub(crate) is_built_in: bool,
    /// Query parameters that the operation does not describe are refused.
    pub(crate) is_strict: bool,
    pub(crate) has_lenient_path: bool,
    pub(crate) allows_other_origins: bool,
    /// See [`Endpoint::without_query_slot`].
    pub(crate) takes_no_query_slot: bool,
}

/// Who may use an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Access {
    /// Nobody, if the cluster has a key.
    #[default]
    Undeclared,
    /// Everybody. The handler acts as [`Principal::anyone`](crate::access::Principal::anyone), which may do everything.
    Public,
    /// Principals with all of these rights. Without any: all who are signed in.
    Needs(Vec<Right<'static>>),
    /// Principals that may read the topic which the path names.
    Topic,
    /// Everybody, because the handler checks the principal itself. The console does, to show a refusal as a page.
    InHandler,
    /// The endpoint was declared as public, and as not public. The node does not start.
    Contradictory,
}

impl Access {
    /// Adds a rule.
    fn and(self, added: Access) -> Access {
        match (self, added) {
            (Access::Undeclared, added) => added,
            (Access::Public, Access::Public) => Access::Public,
            (Access::Needs(rights), Access::Needs(more)) => Access::Needs([rights, more].concat()),
            _ => Access::Contradictory,
        }
    }
}

/// A layer of [tower](https://docs.rs/tower) that axum accepts, such as `CorsLayer` or `axum::middleware::from_fn`.
pub trait Middleware:
    Layer<
        routing::Route,
        Service: Service<Request, Response: IntoResponse + 'static, Error = Infallible, Future: Send + 'static>
                     + Clone
                     + Send
                     + Sync
                     + 'static,
    > + Clone
    + Send
    + Sync
    + 'static
{
}

impl<L> Middleware for L
where
    L: Layer<routing::Route> + Clone + Send + Sync + 'static,
    L::Service: Clone + Send + Sync + 'static,
    L::Service: Service<Request, Response: IntoResponse + 'static, Error = Infallible, Future: Send + 'static>,
{
}

/// A handler without its type, so that axum's routing is compiled once for each state, and not for each handler.
type BoxedHandler<S> = Arc<dyn Fn(Request, S) -> BoxFuture<'static, Response> + Send + Sync>;

/// Defines the functions that create an endpoint.
macro_rules! constructors {
    ($($(#[$doc:meta])* $name:ident: $method:expr;)*) => {$(
        $(#[$doc])*
        pub fn $name<T: 'static, S: Clone + Send + Sync + 'static>(handler: impl Handler<T, S>) -> Endpoint<S> {
            Endpoint::new($method, Arc::new(move |request, state| Box::pin(handler.clone().call(request, state))))
        }
    )*};
}

constructors! {
    /// Creates an endpoint for `GET` and `HEAD`.
    get: Some(Method::GET);
    /// Creates an endpoint for `POST`.
    post: Some(Method::POST);
    /// Creates an endpoint for `PUT`.
    put: Some(Method::PUT);
    /// Creates an endpoint for `PATCH`.
    patch: Some(Method::PATCH);
    /// Creates an endpoint for `DELETE`.
    delete: Some(Method::DELETE);
    /// Creates an endpoint for `OPTIONS`.
    options: Some(Method::OPTIONS);
    /// Creates an endpoint for all methods that have no other one at its path.
    any: None;
}

/// As [`any`], for a service of tower: static files, or a whole router of axum. See [`Routes::mount`](super::Routes::mount).
pub fn any_service<T, S: Clone>(service: T) -> Endpoint<S>
where
    T: Clone + Send + Sync + 'static,
    T: Service<Request, Response: IntoResponse + 'static, Error = Infallible, Future: Send + 'static>,
{
    Endpoint { service: routing::any_service(service), declared: Declaration::default() }
}

impl<S: Clone + Send + Sync + 'static> Endpoint<S> {
    fn new(method: Option<Method>, handler: BoxedHandler<S>) -> Self {
        let handler = move |State(state): State<S>, request: Request| handler(request, state);
        let service = match method.clone() {
            Some(method) => routing::on(MethodFilter::try_from(method).expect("a standard method"), handler),
            None => routing::any(handler),
        };
        Endpoint { service, declared: Declaration { method, ..Declaration::default() } }
    }

    /// Wraps the handler in a layer. The layer gets only requests that the rule of the endpoint allows, and CORS preflights.
    pub fn layer(self, layer: impl Middleware) -> Self {
        Endpoint { service: self.service.layer(layer), ..self }
    }
}

/// Who may use the endpoint.
impl<S> Endpoint<S> {
    /// Lets principals with this right use the endpoint. After several calls, they need all of the rights.
    pub fn needs(self, right: Right<'static>) -> Self {
        self.access(Access::Needs(vec![right]))
    }

    /// Lets all principals use the endpoint. Its [`Caller`](super::Caller)s still check their rights.
    pub fn signed_in(self) -> Self {
        self.access(Access::Needs(Vec::new()))
    }

    /// Lets everybody use the endpoint. The node reads no credentials, so the program can use the header `Authorization` for its
    /// own purposes. A [`Caller`](super::Caller) may do everything.
    pub fn public(self) -> Self {
        self.access(Access::Public)
    }

    pub(crate) fn access(mut self, access: Access) -> Self {
        self.declared.access = self.declared.access.and(access);
        self
    }

    /// The handler may wait for long, and takes the slots of its sender itself. Other reads of the node run as one of the few
    /// queries that a sender may have at once.
    pub(crate) fn without_query_slot(mut self) -> Self {
        self.declared.takes_no_query_slot = true;
        self
    }

    /// Sets the consistency of reads for requests that name none. Default: [`Freshness::Session`].
    pub fn consistency(mut self, freshness: Freshness) -> Self {
        self.declared.freshness = freshness;
        self
    }
}

/// What `/openapi.json` says of the endpoint. Schemas have the names and doc comments of their types.
impl<S> Endpoint<S> {
    /// Sets the line that says what the endpoint does.
    pub fn summary(self, summary: &str) -> Self {
        self.field("summary", summary)
    }

    /// Sets the operation id, which names a method of generated clients. Default: method and path, as in `getSeatsById`.
    pub fn id(self, id: &str) -> Self {
        self.field("operationId", id)
    }

    /// Adds a query parameter for each field of a struct.
    pub fn query<T: JsonSchema>(self) -> Self {
        self.describe(|operation| operation.queries.push(T::json_schema))
    }

    /// Adds a request header.
    pub fn header(self, name: &'static str, description: &'static str) -> Self {
        self.describe(|operation| _ = operation.headers.insert(name, description))
    }

    /// Sets the type of the JSON body of requests.
    pub fn body<T: JsonSchema>(self) -> Self {
        let body = RequestBody { schema: SchemaGenerator::subschema_for::<T>, is_required: true };
        self.describe(|operation| operation.body = Some(body))
    }

    /// As [`Endpoint::body`], for a handler that takes `Option<Json<T>>`.
    pub fn optional_body<T: JsonSchema>(self) -> Self {
        let body = RequestBody { schema: SchemaGenerator::subschema_for::<T>, is_required: false };
        self.describe(|operation| operation.body = Some(body))
    }

    /// Sets an example of the body, as JSON. If it is not JSON, the node does not start.
    pub fn example(self, json: &'static str) -> Self {
        self.describe(|operation| operation.example = Some(json))
    }

    /// Adds a response whose body is the JSON of a `T`.
    pub fn json<T: JsonSchema>(self, status: StatusCode, description: &'static str) -> Self {
        let success = Success { status, schema: Some(SchemaGenerator::subschema_for::<T>), description };
        self.describe(|operation| operation.successes.push(success))
    }

    /// Adds a response without a body, or with one of the type [`Endpoint::media`].
    pub fn response(self, status: StatusCode, description: &'static str) -> Self {
        self.describe(|operation| operation.successes.push(Success { status, schema: None, description }))
    }

    /// Sets the media type of the responses, if it is not JSON.
    pub fn media(self, media: &'static str) -> Self {
        self.describe(|operation| operation.media = Some(media))
    }

    /// Adds problems that this endpoint returns, beside those of all endpoints. If a name has no
    /// [`ProblemKind`](super::ProblemKind), the node does not start.
    pub fn refuses(self, problems: &[&'static str]) -> Self {
        self.describe(|operation| operation.problems.extend(problems))
    }

    /// Sets any field of the OpenAPI operation, such as `tags` or `deprecated`.
    pub fn field(self, name: &str, value: impl Into<Value>) -> Self {
        self.describe(|operation| _ = operation.fields.insert(name.into(), value.into()))
    }

    pub(crate) fn conventions(self, conventions: Conventions) -> Self {
        self.describe(|operation| operation.conventions = conventions)
    }

    fn describe(mut self, change: impl FnOnce(&mut Operation)) -> Self {
        change(&mut self.declared.operation);
        self
    }
}

/// Lets [`Routes::route`](super::Routes::route) take one endpoint, or an array of them.
impl<S> IntoIterator for Endpoint<S> {
    type Item = Self;
    type IntoIter = iter::Once<Self>;

    fn into_iter(self) -> Self::IntoIter {
        iter::once(self)
    }
}

impl<S> fmt::Debug for Endpoint<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Declaration { method, access, .. } = &self.declared;
        f.debug_struct("Endpoint").field("method", method).field("access", access).finish_non_exhaustive()
    }
}
