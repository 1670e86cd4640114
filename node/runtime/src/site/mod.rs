//! Everything on the HTTP port of a node: checks that the paths fit together, and sends each request to its owner.
//!
//! - `gateway`: the routes that need no service, with `health` and `sign_in`. `cluster` shows nodes and leaders.
//! - `topics` lists, creates and deletes topics, and resets a cursor. `records` appends, reads and commits.
//! - `newcomer` answers while a node waits until a running cluster admits it.
mod cluster;
mod gateway;
mod health;
mod newcomer;
mod records;
mod sign_in;
mod topics;

pub(crate) use newcomer::serve_newcomer;

use self::gateway::{Gateway, PROBES, SIGN_OUT, node_routes};
use crate::{
    access::RouteAccess,
    client::Services,
    console,
    http::{
        HandlerState, Http, OwnRoutes, READINESS, Route, SIGN_IN, TEXT, TRACE, access, docs, errors, measured,
        openapi::{Document, DocumentBuilder},
        origin, paths,
        problem::ProblemKinds,
        routes, with_node_rules,
    },
    observe::Gauge,
    operations,
    shared::Shared,
    streams,
};
use axum::{
    Router,
    extract::{MatchedPath, Request, State},
    http::{Extensions, HeaderName, HeaderValue, Uri},
    middleware::{self, Next},
    response::Response,
    routing::MethodFilter,
};
use corduroy_log::NodeId;
use futures::future::BoxFuture;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tower::ServiceExt as _;

/// The first segment of all paths that belong to the node, except for those that other programs expect elsewhere.
const PREFIX: &str = "/_corduroy";
/// Response header with the id of the node that answered.
const NODE: HeaderName = HeaderName::from_static("corduroy-node");

pub(crate) type MakeGauges = Arc<dyn Fn(Services) -> BoxFuture<'static, Vec<Gauge>> + Send + Sync>;

/// What a program adds to the HTTP port.
#[derive(Default)]
pub(crate) struct Site {
    /// Its routers. More than one is an error.
    pub(crate) own: Vec<Http>,
    pub(crate) routes: Vec<Route>,
    pub(crate) pages: Vec<console::Page>,
    /// Paths, and the paths that they stand for.
    pub(crate) aliases: Vec<(&'static str, &'static str)>,
    pub(crate) problems: ProblemKinds,
    /// Values for handlers, by type.
    pub(crate) shared: Extensions,
    pub(crate) gauges: Vec<MakeGauges>,
    /// Version of the program. `None`: that of this crate.
    pub(crate) version: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Node,
    Program,
}

/// The owner of each path.
pub(crate) struct Paths {
    owners: matchit::Router<Owner>,
    /// The program gets the requests that no route matches.
    has_fallback: bool,
    /// The node answers `/`.
    has_index: bool,
}

impl Paths {
    fn insert(&mut self, path: &str, owner: Owner) -> Result<(), String> {
        self.owners.insert(path, owner).map_err(|error| match error {
            matchit::InsertError::Conflict { with } => {
                format!("the HTTP path {path} is taken: the node or another part of the program has {with}")
            }
            error => format!("invalid HTTP path {path}: {error}"),
        })
    }

    fn owner(&self, uri: &Uri) -> Owner {
        let find = |uri: &Uri| match self.owners.at(uri.path()) {
            _ if is_reserved(uri.path()) => Some(Owner::Node),
            found => found.ok().map(|found| *found.value),
        };
        let normalized = || find(&paths::normalized(uri)?).filter(|owner| *owner == Owner::Node);
        let fallback = if self.has_fallback { Owner::Program } else { Owner::Node };
        find(uri).or_else(normalized).unwrap_or(fallback)
    }
}

fn is_reserved(path: &str) -> bool {
    path.strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Site {
    /// The routes of the node, and those that the program adds to them.
    fn table(&self) -> Vec<Route> {
        let admin = cluster::AdminConnection::default();
        [
            self.routes.clone(),
            docs::routes(),
            cluster::routes(admin.clone()),
            topics::routes(admin),
            records::routes(),
            streams::routes(),
            operations::routes(),
            operations::groups::routes(),
        ]
        .concat()
    }

    fn all_pages(&self) -> Vec<console::Page> {
        [console::first_pages(), self.pages.clone(), console::last_pages()].concat()
    }

    /// Checks everything, and returns the owners of the paths.
    ///
    /// # Errors
    /// A sentence that names an invalid path, one that two routes have, or an invalid kind of problem.
    pub(crate) fn paths(&self) -> Result<Paths, String> {
        self.problems.check()?;
        if self.own.len() > 1 {
            return Err("the program has more than one router: merge them, and call `http` once".into());
        }
        let mut methods = BTreeMap::<&str, BTreeSet<String>>::new();
        for route in self.table() {
            MethodFilter::try_from(route.method.clone()).map_err(|_| format!("{route:?} has an unknown method"))?;
            if !methods.entry(route.path).or_default().insert(route.method.to_string()) {
                return Err(format!("there are two routes for {route:?}"));
            }
        }
        let pages = self.all_pages();
        let of_node: Vec<&str> = (PROBES.iter().map(|(path, ..)| *path))
            .chain([SIGN_IN, sign_in::CODES_PATH, SIGN_OUT])
            .chain(console::asset_paths())
            .chain(methods.into_keys())
            .chain(pages.iter().map(console::Page::path))
            .chain(self.aliases.iter().map(|(alias, _)| *alias))
            .collect();
        let mut paths =
            Paths { owners: matchit::Router::new(), has_fallback: false, has_index: !of_node.contains(&"/") };
        for path in &of_node {
            check_path(path)?;
            paths.insert(path, Owner::Node)?;
        }
        if let Some((alias, path)) = self.aliases.iter().find(|(_, path)| !of_node.contains(path)) {
            return Err(format!("{alias} cannot be an alias of {path}: the node has no such route"));
        }
        if let Some(own) = self.own.first() {
            let inventory = own.inventory()?;
            for path in inventory.paths() {
                if is_reserved(path) {
                    return Err(format!(
                        "the HTTP path {path} is taken: everything under {PREFIX}/ belongs to the node"
                    ));
                }
                paths.insert(path, Owner::Program)?;
            }
            paths.has_fallback = inventory.has_fallback();
            paths.has_index &= !inventory.serves_root();
        }
        if paths.has_index {
            paths.insert("/", Owner::Node)?;
        }
        Ok(paths)
    }

    fn document(&self, table: &[Route], paths: &Paths) -> Result<Arc<Document>, String> {
        let mut document = DocumentBuilder::new(self.version(), self.problems.clone());
        table.iter().for_each(|route| document.add_route(route));
        for (path, summary, media, access) in PROBES {
            document.add_probe(path, summary, media, access, ["/readyz", READINESS].contains(&path));
        }
        if paths.has_index {
            document.add_probe("/", "Describe this node", TEXT, RouteAccess::Public, false);
        }
        self.aliases.iter().for_each(|(alias, path)| document.add_alias(alias, path));
        self.own.iter().try_for_each(|own| own.add_to(&mut document))?;
        document.finish()
    }

    pub(crate) fn version(&self) -> &'static str {
        self.version.unwrap_or(env!("CARGO_PKG_VERSION"))
    }

    /// Creates the router for the port, and the state that its handlers share with those of gRPC.
    ///
    /// # Errors
    /// As [`Site::paths`].
    pub(crate) fn router(mut self, shared: &Shared) -> Result<(Router, Arc<HandlerState>), String> {
        let paths = Arc::new(self.paths()?);
        let table = self.table();
        self.shared.insert(self.document(&table, &paths)?);
        let state = Arc::new(HandlerState::new(self.shared.clone(), self.problems.clone()));
        let audit = middleware::from_fn(|request, next: Next| access::audited(request, |request| next.run(request)));
        let table = routes::router(&shared.services(), &state, table);
        let own = self.own.pop().map(|own| OwnRoutes::on_port_of_node(own, shared, &state)).transpose()?;
        let own = own.map(|own| (paths.clone(), own));

        let api = dispatch(shared.node(), Vec::new(), table.clone().layer(audit), own.clone());
        let console = console::routes(shared.services(), &state, api, self.version(), self.all_pages());
        let gateway = Gateway {
            shared: shared.clone(),
            console: console.clone(),
            gauges: self.gauges.into(),
            codes: Arc::default(),
        };
        let routes = node_routes(gateway, paths.has_index).merge(table).merge(console);
        let routes = routes.layer(middleware::from_fn_with_state(shared.clone(), serve_route));
        let routes = with_node_rules(origin::names(shared.config()), Some(shared.clone()), routes);
        Ok((dispatch(shared.node(), self.aliases, routes, own), state))
    }
}

/// Measures, authenticates and audits a request for a route of the node. It is one layer, because for each request, every layer of axum
/// clones all layers below it.
async fn serve_route(State(shared): State<Shared>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().cloned();
    let serve = |request| async {
        let request = access::authenticate(&shared, request, true).await;
        access::audited(request, |request| errors::record_failures(shared.clone(), request, next)).await
    };
    measured(&shared, route.as_ref().map(MatchedPath::as_str), request, serve).await
}

/// Refuses a path for a route of the node with which axum would panic, or that no request can have after normalization.
fn check_path(path: &str) -> Result<(), String> {
    let first = path.split('/').nth(1).unwrap_or_default();
    let why = if !path.starts_with('/') {
        "it must begin with a slash"
    } else if path.split('/').any(|segment| segment.starts_with([':', '*'])) {
        "write parameters in braces, such as {id}"
    } else if (path.len() > 1 && path.ends_with('/')) || (!first.contains('{') && first.contains(char::is_uppercase)) {
        "its first segment must be in lower case, and it must not end with a slash"
    } else {
        return Ok(());
    };
    Err(format!("invalid HTTP path {path}: {why}"))
}

/// Sends each request to the routes of the node or to those of the program, and adds the headers of all responses.
pub(super) fn dispatch(
    node: NodeId,
    aliases: Vec<(&'static str, &'static str)>,
    of_node: Router,
    own: Option<(Arc<Paths>, OwnRoutes)>,
) -> Router {
    let aliases: Arc<[_]> = aliases.into();
    let serve = move |mut request: Request| async move {
        let trace = request.headers().get(TRACE).cloned();
        let mut response = match own.filter(|(paths, _)| paths.owner(request.uri()) == Owner::Program) {
            Some((_, own)) => own.serve(request).await,
            None => {
                let uri = paths::normalized(request.uri()).unwrap_or_else(|| request.uri().clone());
                let alias = aliases.iter().find(|(alias, _)| *alias == uri.path());
                if let Some(uri) = alias.and_then(|(_, path)| paths::with_path(&uri, path)) {
                    *request.uri_mut() = uri;
                }
                let Ok(response) = of_node.oneshot(request).await;
                response
            }
        };
        response.headers_mut().insert(NODE, HeaderValue::from(node));
        if let Some(trace) = trace {
            response.headers_mut().entry(TRACE).or_insert(trace);
        }
        response
    };
    // A fallback, because a router within a route would take its paths for parts of that route.
    Router::new().fallback(serve).with_state(())
}

#[cfg(test)]
mod tests;
