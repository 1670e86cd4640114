//! Lists the routes of an axum router, to check them at the start and to describe them.
//!
//! axum has no API for that. The paths are in the `Debug` output of a router, and the methods of a path in the `Allow`
//! header of its answer to an unknown method. So the version of axum is pinned, and a test shows if this changes.
//!
//! **Invariant**: a router whose routes cannot be listed is refused, because nobody could check access to them.
use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{Method, header},
    middleware::{self, Next},
};
use futures::FutureExt as _;
use std::collections::BTreeMap;
use tower::ServiceExt as _;

/// What axum appends to the path of a nested service.
const NESTED: &str = "/{*__private__axum_nest_tail_param}";

/// What axum appends to the path of a router, for its fallback.
const FALLBACK: &str = "/{*__private__axum_fallback}";

/// The routes of a router.
pub(crate) struct Inventory {
    /// By each path that the router matches.
    pub(crate) routes: BTreeMap<String, Endpoint>,
    /// The names of the fallbacks of nested routers, such as `/admin/*`, by each path that they match.
    pub(crate) nested_fallbacks: BTreeMap<String, String>,
    pub(crate) has_root_fallback: bool,
}

/// What a router has at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// The path as the program has written it. A nested service has one name for its three paths.
    pub(crate) name: String,
    /// The methods that are known to have handlers of their own.
    pub(crate) methods: Vec<Method>,
    /// A handler may get all other methods, too: that of `any`, a fallback for methods, or a nested service.
    pub(crate) takes_others: bool,
}

impl Endpoint {
    /// Whether a handler of the program may get a request with this method.
    pub(crate) fn takes(&self, method: &Method) -> bool {
        self.takes_others || self.methods.contains(method)
    }
}

impl Inventory {
    /// Lists the routes. No handler and no layer of the router runs.
    pub(crate) fn of(router: &Router) -> Result<Self, String> {
        let unreadable = || "cannot list the routes of the router: this version of axum is not supported".to_owned();
        let text = format!("{router:?}");
        let (routes, fallbacks) = text.split_once("fallback_router: ").ok_or_else(unreadable)?;
        let paths =
            quoted_paths(routes).filter(|paths| paths.is_empty() != router.has_routes()).ok_or_else(unreadable)?;
        let probe = router.clone().layer(middleware::from_fn(async |_: Request, _: Next| ()));
        let endpoint = |(path, id): (&String, &&str)| {
            let prefix = path.trim_end_matches(NESTED).trim_end_matches('/');
            let is_nested = paths.contains_key(&format!("{prefix}{NESTED}"));
            let name = if is_nested { prefix } else { path }.to_owned();
            let methods = methods(&probe, path);
            let takes_others = methods.is_none() || !has_default_fallback(routes, id);
            (path.clone(), Endpoint { name, methods: methods.unwrap_or_default(), takes_others })
        };
        let nested_fallback = |path: String| {
            let prefix = path.trim_end_matches(FALLBACK).trim_end_matches('/');
            (!prefix.is_empty()).then(|| (path.clone(), format!("{prefix}/*")))
        };
        Ok(Inventory {
            routes: paths.iter().map(endpoint).collect(),
            has_root_fallback: fallbacks.contains("default_fallback: false"),
            nested_fallbacks: quoted_paths(fallbacks)
                .ok_or_else(unreadable)?
                .into_keys()
                .filter_map(nested_fallback)
                .collect(),
        })
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.routes.keys().map(String::as_str)
    }

    pub(crate) fn has_fallback(&self) -> bool {
        self.has_root_fallback || !self.nested_fallbacks.is_empty()
    }

    /// Whether the router answers `/`.
    pub(crate) fn serves_root(&self) -> bool {
        self.has_root_fallback || self.routes.contains_key("/")
    }
}

/// The paths in a text with `paths: {RouteId(1): "/a", RouteId(2): "/b"}`, with their ids. `None`: it has another form.
fn quoted_paths(text: &str) -> Option<BTreeMap<String, &str>> {
    let mut rest = text.split_once("paths: {")?.1;
    let mut paths = BTreeMap::new();
    while let Some(entry) = rest.strip_prefix("RouteId(") {
        let (id, entry) = entry.split_once("): \"")?;
        let (path, behind) = entry.split_once('"')?;
        paths.insert(Some(path.to_owned()).filter(|path| !path.contains('\\'))?, id);
        rest = behind.trim_start_matches(", ");
    }
    rest.starts_with('}').then_some(paths)
}

/// Whether axum itself answers the methods that a route does not have.
fn has_default_fallback(routes: &str, id: &str) -> bool {
    let route = routes.split_once(&format!("RouteId({id}): MethodRouter("));
    let fallback = route.and_then(|(_, route)| route.split_once("fallback: "));
    fallback.is_some_and(|(_, fallback)| fallback.starts_with("Default("))
}

/// The methods of a path. `None`: all, or they are unknown.
fn methods(probe: &Router, path: &str) -> Option<Vec<Method>> {
    // A parameter matches its own name in escaped braces, and no other route does.
    let path = path.replace('{', "%7B").replace('}', "%7D");
    let request = Request::builder().method("PROBE").uri(path).body(Body::empty()).ok()?;
    let Ok(response) = probe.clone().oneshot(request).now_or_never()?;
    let allowed = response.headers().get(header::ALLOW)?.to_str().ok()?;
    Some(allowed.split(',').filter_map(|method| method.parse().ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::routing::{any, get, post};

    async fn unexpected() {
        panic!("no handler runs");
    }

    #[test]
    fn all_kinds_of_routes_are_listed() {
        let router = Router::new()
            .route("/", get(unexpected))
            .route("/seats/{id}", post(unexpected).delete(unexpected))
            .route("/files/{*path}", any(unexpected))
            .nest("/v2", Router::new().route("/seats", post(unexpected)))
            .nest_service("/static", any(unexpected))
            .layer(middleware::from_fn(async |_: Request, _: Next| unexpected().await));
        let inventory = Inventory::of(&router).expect("a supported version of axum");
        let show = |(path, Endpoint { name, methods, takes_others }): (&String, &Endpoint)| {
            format!("{path} {name} {methods:?} {takes_others}")
        };
        let expected = [
            "/ / [GET, HEAD] false".to_owned(),
            "/files/{*path} /files/{*path} [] true".to_owned(),
            "/seats/{id} /seats/{id} [POST, DELETE] false".to_owned(),
            "/static /static [] true".to_owned(),
            "/static/ /static [] true".to_owned(),
            format!("/static{NESTED} /static [] true"),
            "/v2/seats /v2/seats [POST] false".to_owned(),
        ];
        assert_eq!(inventory.routes.iter().map(show).collect::<Vec<_>>(), expected);
        assert!(!inventory.has_fallback());
    }

    #[test]
    fn fallbacks_are_found() {
        let with_fallback = || Router::new().fallback(unexpected);
        for (router, has_fallback, serves_root) in [
            (Router::new(), false, false),
            (with_fallback(), true, true),
            (Router::new().merge(with_fallback()), true, true),
            (Router::new().nest("/v2", with_fallback()), true, false),
        ] {
            let inventory = Inventory::of(&router).expect("a supported version of axum");
            assert_eq!((inventory.has_fallback(), inventory.serves_root()), (has_fallback, serves_root), "{router:?}");
        }
    }
}
