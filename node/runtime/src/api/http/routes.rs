//! [`Routes`]: the list in which the node, or the program that embeds it, declares its HTTP paths and their endpoints.
use super::{
    consistency::Freshness,
    endpoint::{Access, Declaration, Endpoint, Middleware},
    openapi::Conventions,
};
use crate::security::access::Right;
use serde_json::Value;
use std::fmt;

/// HTTP routes: paths with their [`Endpoint`]s. The same list is served, checked for access, and described at
/// `/openapi.json`.
///
/// ```
/// # use corduroy_runtime::{access::Right, http::{Routes, get, post}};
/// # async fn show() {}
/// # async fn hold() {}
/// let routes: Routes = Routes::new()
///     .route("/", get("welcome").public())
///     .route("/seats/{id}", [get(show).needs(Right::Read("seats")), post(hold).needs(Right::Write("seats"))]);
/// ```
///
/// A program may not have `/livez`, `/readyz`, `/metrics`, `/openapi.json`, or a path under `/_corduroy/`. If it has one
/// of these, an invalid path, or two routes for the same requests, the node does not start and names the path.
///
/// Methods without a path, such as [`Routes::layer`], apply to the routes that were added before.
#[derive(Clone, Debug)]
#[must_use]
pub struct Routes<S = ()> {
    pub(super) routes: Vec<Route<S>>,
    pub(super) aliases: Vec<Alias>,
}

#[derive(Clone, Debug)]
pub(super) struct Route<S> {
    pub(super) place: Place,
    pub(super) endpoint: Endpoint<S>,
}

/// The paths of the requests that a route gets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    /// Those that match a pattern, such as `/seats/{id}`.
    Path(String),
    /// This one, and all below it.
    Mount(String),
    /// Those that no other route gets.
    Fallback,
}

impl Place {
    pub(crate) fn path(&self) -> Option<&str> {
        match self {
            Place::Path(path) | Place::Mount(path) => Some(path),
            Place::Fallback => None,
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.path().unwrap_or("the fallback"))
    }
}

/// A second path for the endpoints of another one.
#[derive(Clone, Debug)]
pub(super) struct Alias {
    pub(super) alias: String,
    pub(super) path: String,
}

impl<S> Default for Routes<S> {
    fn default() -> Self {
        Routes { routes: Vec::new(), aliases: Vec::new() }
    }
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    /// Creates an empty list.
    pub fn new() -> Self {
        Routes::default()
    }

    /// Adds one endpoint, or an array of them. The path has its parameters in braces, as in axum: `/seats/{id}`,
    /// `/files/{*rest}`.
    pub fn route(self, path: &str, endpoints: impl IntoIterator<Item = Endpoint<S>>) -> Self {
        self.add(&Place::Path(path.to_owned()), endpoints)
    }

    /// Adds endpoints for a path and all below it, usually one of [`any_service`](super::any_service). They get the rest of
    /// the path.
    pub fn mount(self, path: &str, endpoints: impl IntoIterator<Item = Endpoint<S>>) -> Self {
        self.add(&Place::Mount(path.to_owned()), endpoints)
    }

    /// Adds endpoints for the requests that match no path.
    pub fn fallback(self, endpoints: impl IntoIterator<Item = Endpoint<S>>) -> Self {
        self.add(&Place::Fallback, endpoints)
    }

    fn add(mut self, place: &Place, endpoints: impl IntoIterator<Item = Endpoint<S>>) -> Self {
        self.routes.extend(endpoints.into_iter().map(|endpoint| Route { place: place.clone(), endpoint }));
        self
    }

    /// Serves the endpoints of a path under a second one, too. The path can be one of the node, such as
    /// [`LIVENESS`](super::LIVENESS).
    pub fn alias(mut self, alias: &str, path: &str) -> Self {
        self.aliases.push(Alias { alias: alias.to_owned(), path: path.to_owned() });
        self
    }

    /// Adds the routes of another list.
    pub fn merge(mut self, other: Routes<S>) -> Self {
        self.routes.extend(other.routes);
        self.aliases.extend(other.aliases);
        self
    }

    /// Calls [`Endpoint::layer`] for each endpoint.
    pub fn layer(self, layer: impl Middleware) -> Self {
        self.map(|endpoint| endpoint.layer(layer.clone()))
    }

    /// Sets the value that the handlers get with axum's extractor `State`.
    pub fn with_state<Next: Clone + Send + Sync + 'static>(self, state: S) -> Routes<Next> {
        self.map(|Endpoint { service, declared }| Endpoint { service: service.with_state(state.clone()), declared })
    }

    /// Calls [`Endpoint::needs`] for each endpoint that has no rule.
    pub fn needs(self, right: Right<'static>) -> Self {
        self.declare(|declared| {
            if declared.access == Access::Undeclared {
                declared.access = Access::Needs(vec![right]);
            }
        })
    }

    /// Lets web pages of other origins send changes and open WebSockets. By default these requests are refused (403,
    /// `cross-site`), because a browser sends them without its user's knowledge. To read the responses, the pages also
    /// need a CORS layer.
    pub fn allow_other_origins(self) -> Self {
        self.declare(|declared| declared.allows_other_origins = true)
    }

    /// Also accepts paths with upper-case letters in their first segment, and with a slash at the end.
    pub fn lenient_paths(self) -> Self {
        self.declare(|declared| declared.has_lenient_path = true)
    }

    /// Sets the JSON schema of the path parameters with this name, for `/openapi.json`. The first of its `examples`
    /// appears in `/_corduroy/docs`. Default: any text.
    pub fn path_parameter(self, name: &'static str, schema: &Value) -> Self {
        self.declare(|declared| _ = declared.operation.path_parameters.entry(name).or_insert_with(|| schema.clone()))
    }

    /// For crates that extend the node: these routes may be under `/_corduroy/`.
    #[doc(hidden)]
    pub fn built_in(self) -> Self {
        self.declare(|declared| declared.is_built_in = true).lenient_paths()
    }

    /// Refuses query parameters that an endpoint does not describe. A misspelled filter would select everything.
    pub(crate) fn strict(self) -> Self {
        self.declare(|declared| declared.is_strict = true)
    }

    /// For routes that send nothing to a service, so that idempotency keys and session tokens mean nothing.
    pub(crate) fn without_sessions(self) -> Self {
        self.conventions(Conventions::Log).declare(|declared| declared.freshness = Freshness::Linearizable)
    }

    pub(crate) fn conventions(self, conventions: Conventions) -> Self {
        self.declare(|declared| declared.operation.conventions = conventions)
    }

    fn declare(mut self, mut change: impl FnMut(&mut Declaration)) -> Self {
        self.routes.iter_mut().for_each(|route| change(&mut route.endpoint.declared));
        self
    }

    fn map<Next>(self, change: impl Fn(Endpoint<S>) -> Endpoint<Next>) -> Routes<Next> {
        let routes =
            self.routes.into_iter().map(|Route { place, endpoint }| Route { place, endpoint: change(endpoint) });
        Routes { routes: routes.collect(), aliases: self.aliases }
    }

    /// The aliases of a path.
    pub(crate) fn aliases_of<'r>(&'r self, path: &'r str) -> impl Iterator<Item = &'r str> {
        self.aliases.iter().filter(move |alias| alias.path == path).map(|alias| alias.alias.as_str())
    }

    /// Whether a route gets the requests for `/`.
    pub(crate) fn serves_root(&self) -> bool {
        let has_root = self.routes.iter().any(|route| route.place.path().is_none_or(|path| path == "/"));
        has_root || self.aliases.iter().any(|alias| alias.alias == "/")
    }
}
