//! The web console for operators. Every node serves the same pages.
//!
//! ```text
//! browser ──GET page──▶ PageRequest ──▶ JSON routes of this node, called in this process ──▶ template ──▶ page
//!         ──POST form─▶ PageRequest ──▶ the same routes ──▶ 303, back to the page
//!         ◀── the live part of a page is requested every one or two seconds, and replaced
//! ```
//!
//! All data of a page comes from the JSON routes, so `curl` gets the same data with the same permissions. Without a
//! quorum a page shows the data of this node, with its age.
//!
//! - `page_request`: loads the data of a page, or executes a form. `page_error`: a failed call. `format`: times and
//!   counts.
//! - One file for each page, with its template in `node/runtime/templates`.
//!   `sign_in_page` is for browsers that are not signed in.
//! - `assets`: styles and scripts, which are part of the binary.
//!
//! **Invariant**: pages contain no business logic, and a GET changes nothing. The JSON routes are called with the principal (the
//! signed-in identity) of the browser, so a page cannot do more than that principal may.
mod assets;

mod format;
mod page_error;
mod page_request;
mod sign_in_page;

mod audit;
mod cluster;
mod consumers;
mod dead_letters;
mod diagnostics;
mod errors;
mod groups;
mod requests;
mod retention;
mod search;
mod services;
mod states;
mod timers;
mod topics;
mod why;

pub(crate) use self::sign_in_page::sign_in_page;
pub use self::{
    format::{Count, UtcTime, table},
    page_error::PageError,
    page_request::{FormToken, List, PageRequest, ROWS, field},
};

use crate::{
    api::http::{
        Access, BODY_TIMEOUT, Conventions, Endpoint, Routes,
        access::{self, ReceivingNode},
        any, get, post,
    },
    engine::calls::Services,
    program,
    security::access::Right,
};
use axum::{
    Extension, Router,
    extract::Request,
    http::{HeaderValue, StatusCode, Uri, header},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
};
use std::sync::Arc;
use tower::ServiceExt as _;

/// Path of the first page. The others are below it.
pub const HOME: &str = "/_corduroy/console";
/// The group of links to the tools for operators.
pub const OPERATIONS: &str = "Operations";

/// A page of the console, or the target of a form.
///
/// Its handlers take a [`PageRequest`], and may take [`Caller`](crate::http::Caller)s. Both of these check the rights to the
/// data. The handlers themselves run for everybody who is signed in, unless [`Endpoint::needs`] or [`ConsolePage::link`]
/// names a right. No page is public.
///
/// ```
/// # use corduroy_runtime::{access::Right, console::{ConsolePage, PageRequest}, http::get};
/// let hello = async |request: PageRequest| request.html("Hello", "<p>Hello, operator.</p>");
/// ConsolePage::new("hello", get(hello)).link("Tickets", "Hello", Right::Metrics);
/// ```
#[derive(Clone, Debug)]
pub struct ConsolePage {
    path: String,
    endpoints: Vec<Endpoint>,
    link: Option<Link>,
}

/// A link in the navigation.
#[derive(Clone, Debug)]
struct Link {
    group: &'static str,
    name: &'static str,
    right: Right<'static>,
    path: String,
}

impl ConsolePage {
    /// Creates a page with one endpoint, or an array of them. A path such as `shows/{id}` is below [`HOME`]. One that begins
    /// with a slash is not.
    pub fn new(path: &str, endpoints: impl IntoIterator<Item = Endpoint>) -> Self {
        let path = if path.starts_with('/') { path.to_owned() } else { format!("{HOME}/{path}") };
        ConsolePage { path, endpoints: endpoints.into_iter().collect(), link: None }
    }

    /// Adds a link to the page to a group in the navigation, and refuses the page to principals without this right. If it is
    /// the right to read a topic, the link is shown only while the topic exists.
    pub fn link(self, group: &'static str, name: &'static str, right: Right<'static>) -> Self {
        let link = Link { group, name, right, path: self.path.clone() };
        let endpoints = self.endpoints.into_iter().map(|endpoint| endpoint.needs(right)).collect();
        ConsolePage { endpoints, link: Some(link), ..self }
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }
}

/// The pages whose links are above those of the program.
pub(crate) fn first_pages() -> Vec<ConsolePage> {
    vec![
        home_page(),
        ConsolePage::new("topics", [get(topics::page), post(topics::create)]).link("Cluster", "Topics", Right::Metrics),
        ConsolePage::new("topics/{topic}", [get(search::page), post(topics::append)]),
        ConsolePage::new("topics/{topic}/retention", post(retention::change)),
        ConsolePage::new("topics/{topic}/{partition}", get(topics::records)),
        ConsolePage::new("states", get(states::page)).link("Cluster", "States", Right::Metrics),
        ConsolePage::new("states/{service}/{key}", get(states::history)),
        ConsolePage::new("consumers", get(consumers::page)).link("Cluster", "Consumers", Right::Metrics),
        ConsolePage::new("consumers/{topic}", [get(consumers::one), post(consumers::reset)]),
        ConsolePage::new("groups", get(groups::page)).link("Cluster", "Groups", Right::Metrics),
        ConsolePage::new("groups/{group}", get(groups::one)),
        ConsolePage::new("groups/{group}/reset", post(groups::reset)),
        ConsolePage::new("groups/{group}/delete", post(groups::delete)),
        ConsolePage::new("requests", get(requests::page)).link("Diagnosis", "Requests", Right::Metrics),
        ConsolePage::new("why", get(why::page)).link("Diagnosis", "Why", Right::Metrics),
        ConsolePage::new("errors", get(errors::page)).link("Diagnosis", "Errors", Right::Metrics),
        ConsolePage::new("latency", get(diagnostics::latency)).link("Diagnosis", "Latency", Right::Metrics),
        ConsolePage::new("disks", get(diagnostics::disks)).link("Diagnosis", "Disks", Right::Metrics),
        ConsolePage::new("elections", get(diagnostics::elections)).link("Diagnosis", "Elections", Right::Metrics),
        ConsolePage::new("backups", get(diagnostics::backups)).link("Diagnosis", "Backups", Right::Metrics),
    ]
}

fn home_page() -> ConsolePage {
    ConsolePage::new(HOME, get(cluster::page)).link("Cluster", "Nodes", Right::Metrics)
}

/// The pages whose links are below those of the program.
pub(crate) fn last_pages() -> Vec<ConsolePage> {
    vec![
        ConsolePage::new("services", get(services::page)).link(OPERATIONS, "Services", Right::Operate),
        ConsolePage::new("timers", get(timers::page)).link(OPERATIONS, "Timers and effects", Right::Operate),
        ConsolePage::new("dead-letters", get(dead_letters::page)).link(OPERATIONS, "Dead letters", Right::Operate),
        ConsolePage::new("dead-letters/redrive", post(dead_letters::redrive_all)),
        ConsolePage::new("dead-letters/{id}", get(dead_letters::one)),
        ConsolePage::new("dead-letters/{id}/redrive", post(dead_letters::redrive)),
        ConsolePage::new("dead-letters/{id}/discard", post(dead_letters::discard)),
        ConsolePage::new("audit", get(audit::page)).link(OPERATIONS, "Audit", Right::Admin),
        ConsolePage::new("{*unknown}", any(not_found)),
    ]
}

async fn not_found(request: PageRequest) -> Response {
    let text = format!("<p class=\"empty\">There is no such page. Go to <a href=\"{HOME}\">Nodes</a>.</p>");
    (StatusCode::NOT_FOUND, request.html("Not found", &text)).into_response()
}

/// Content security policy: everything comes from this node, without inline scripts, and pages cannot be framed.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// What all pages share. [`PageRequest`] finds it in the extensions of a request.
#[derive(Clone)]
pub(crate) struct Console {
    services: Services,
    /// The JSON routes that pages call.
    api: Router,
    links: Arc<[Link]>,
    /// Version of the program.
    version: &'static str,
}

impl Console {
    pub(crate) fn new(services: Services, api: Router, version: &'static str, pages: &[ConsolePage]) -> Self {
        Console { services, api, version, links: pages.iter().filter_map(|page| page.link.clone()).collect() }
    }
}

/// The routes of the console. Their requests need the extension [`Console`].
pub(crate) fn routes(pages: Vec<ConsolePage>) -> Routes {
    let mut routes = assets::routes().layer(middleware::map_response(add_headers));
    for ConsolePage { path, endpoints, .. } in pages {
        routes = routes.route(&path, endpoints.into_iter().map(as_page));
    }
    routes.conventions(Conventions::Hidden)
}

/// Moves the check of an endpoint's rights into a layer that shows a refusal as a page.
fn as_page(mut endpoint: Endpoint) -> Endpoint {
    let rights = match &endpoint.declared.access {
        Access::Undeclared => Vec::new(),
        Access::Needs(rights) => rights.clone(),
        // No page may be public. Adding `signed_in` makes the access contradictory, so the route check at startup refuses it.
        _ => return endpoint.signed_in(),
    };
    endpoint.declared.access = Access::InHandler;

    let receive_form =
        move |request: Request, next: Next| page_request::receive_form(rights.clone(), BODY_TIMEOUT, request, next);
    endpoint.layer(middleware::from_fn(receive_form)).layer(middleware::map_response(add_headers))
}

/// The route `/`, unless the program defines it. Browsers get the console, and other clients get a line of text.
pub(crate) fn index() -> Routes {
    let home = as_page(home_page().endpoints.remove(0)).service;
    let index = async move |Extension(ReceivingNode(shared)): Extension<ReceivingNode>, mut request: Request| {
        if access::accepts_html(request.headers()) {
            *request.uri_mut() = Uri::from_static(HOME);
            return home.oneshot(request).await.into_response();
        }

        // The id of the cluster is not shown: nodes identify each other by it.
        let line = format!(
            "{}: node {}. Routes: /openapi.json. Health: /livez, /readyz?verbose. Metrics: /metrics. Log API: gRPC on {}.\n",
            program::name(),
            shared.node(),
            shared.config().listen.grpc,
        );
        line.into_response()
    };

    let index = get(index).access(Access::InHandler).conventions(Conventions::Probe);
    let described = index.summary("Describe this node").field("tags", ["node"]).media("text/plain");
    Routes::new().route("/", described.response(StatusCode::OK, "a line of text"))
}

/// Adds the security policy and the header for caching.
async fn add_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    // A page must show current data. Assets have set their own value.
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}
