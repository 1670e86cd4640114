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
//! **Invariant**: pages have no rules of services, and a GET changes nothing. The JSON routes get the principal of the
//! browser, so a page cannot do more than it may.
mod assets;

mod format;
mod page_error;
mod page_request;
mod sign_in_page;

mod cluster;
mod consumers;
mod dead_letters;
mod diagnostics;
mod groups;
mod states;
mod timers;
mod topics;
mod why;

pub(crate) use self::{assets::paths as asset_paths, sign_in_page::sign_in_page};
pub use self::{
    format::{Count, UtcTime},
    page_error::PageError,
    page_request::{List, PageRequest, ROWS, field},
};

use crate::{
    access::Right,
    client::Services,
    http::{BODY_TIMEOUT, HandlerState, MAX_BODY},
};
use axum::{
    Router,
    extract::{DefaultBodyLimit, Request},
    http::{HeaderValue, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    routing::{MethodRouter, any, get, post},
};
use std::{fmt, sync::Arc};

/// Path of the first page. The others are below it.
pub const HOME: &str = "/_corduroy/console";
/// The group of links to the tools for operators.
pub const OPERATIONS: &str = "Operations";

/// A page of the console, or the target of a form.
///
/// Its handlers take a [`PageRequest`], and may take [`Caller`](crate::http::Caller)s. Both of these check the rights to the
/// data. The handlers themselves run for everybody who is signed in, unless [`Page::needs`] or [`Page::link`] names a right.
///
/// ```
/// # use corduroy_node::{access::Right, axum::routing::get, console::{Page, PageRequest}};
/// let hello = async |request: PageRequest| request.html("Hello", "<p>Hello, operator.</p>");
/// Page::new("hello", get(hello)).link("Tickets", "Hello", Right::Metrics);
/// ```
#[derive(Clone, Debug)]
pub struct Page {
    path: String,
    handlers: MethodRouter<Console>,
    link: Option<Link>,
    rights: Vec<Right<'static>>,
}

/// A link in the navigation.
#[derive(Clone, Debug)]
struct Link {
    group: &'static str,
    name: &'static str,
    right: Right<'static>,
    path: String,
}

impl Page {
    /// Creates a page. A path such as `shows/{id}` is below [`HOME`]. One that begins with a slash is not.
    pub fn new(path: &str, handlers: MethodRouter<Console>) -> Self {
        let path = if path.starts_with('/') { path.to_owned() } else { format!("{HOME}/{path}") };
        Page { path, handlers, link: None, rights: Vec::new() }
    }

    /// Refuses the page to principals without this right.
    pub fn needs(mut self, right: Right<'static>) -> Self {
        self.rights.push(right);
        self
    }

    /// As [`Page::needs`], and adds a link to the page to a group in the navigation. If it is the right to read
    /// a topic, the link is shown only while the topic exists.
    pub fn link(self, group: &'static str, name: &'static str, right: Right<'static>) -> Self {
        Page { link: Some(Link { group, name, right, path: self.path.clone() }), ..self }.needs(right)
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }
}

/// The pages whose links are above those of the program.
pub(crate) fn first_pages() -> Vec<Page> {
    vec![
        Page::new(HOME, get(cluster::page)).link("Cluster", "Nodes", Right::Metrics),
        Page::new("topics", get(topics::page).post(topics::create)).link("Cluster", "Topics", Right::Metrics),
        Page::new("topics/{topic}", get(topics::find_key).post(topics::append)),
        Page::new("topics/{topic}/{partition}", get(topics::records)),
        Page::new("states", get(states::page)).link("Cluster", "States", Right::Metrics),
        Page::new("states/{service}/{key}", get(states::history)),
        Page::new("consumers", get(consumers::page)).link("Cluster", "Consumers", Right::Metrics),
        Page::new("consumers/{topic}", get(consumers::one).post(consumers::reset)),
        Page::new("groups", get(groups::page)).link("Cluster", "Groups", Right::Metrics),
        Page::new("groups/{group}", get(groups::one)),
        Page::new("why", get(why::page)).link("Diagnosis", "Why", Right::Metrics),
        Page::new("latency", get(diagnostics::latency)).link("Diagnosis", "Latency", Right::Metrics),
        Page::new("disks", get(diagnostics::disks)).link("Diagnosis", "Disks", Right::Metrics),
        Page::new("elections", get(diagnostics::elections)).link("Diagnosis", "Elections", Right::Metrics),
        Page::new("backups", get(diagnostics::backups)).link("Diagnosis", "Backups", Right::Metrics),
    ]
}

/// The pages whose links are below those of the program.
pub(crate) fn last_pages() -> Vec<Page> {
    vec![
        Page::new("timers", get(timers::page)).link(OPERATIONS, "Timers and effects", Right::Operate),
        Page::new("dead-letters", get(dead_letters::page)).link(OPERATIONS, "Dead letters", Right::Operate),
        Page::new("dead-letters/redrive", post(dead_letters::redrive_all)),
        Page::new("dead-letters/{id}", get(dead_letters::one)),
        Page::new("dead-letters/{id}/redrive", post(dead_letters::redrive)),
        Page::new("dead-letters/{id}/discard", post(dead_letters::discard)),
        Page::new("{*unknown}", any(not_found)),
    ]
}

async fn not_found(request: PageRequest) -> Response {
    let text = format!("<p class=\"empty\">There is no such page. Go to <a href=\"{HOME}\">Nodes</a>.</p>");
    (StatusCode::NOT_FOUND, request.html("Not found", &text)).into_response()
}

/// Content security policy: everything comes from this node, without inline scripts, and pages cannot be framed.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// State of the console's routes. The handler of a page takes a [`PageRequest`], which is extracted with it.
#[derive(Clone)]
pub struct Console {
    services: Services,
    /// The JSON routes that pages call.
    api: Router,
    state: Arc<HandlerState>,
    links: Arc<[Link]>,
    /// Version of the program.
    version: &'static str,
}

impl fmt::Debug for Console {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Console").field("links", &self.links).finish_non_exhaustive()
    }
}

/// The routes of the console. `api`: the JSON routes that pages call. `version`: that of the program.
pub(crate) fn routes(
    services: Services,
    state: &Arc<HandlerState>,
    api: Router,
    version: &'static str,
    pages: Vec<Page>,
) -> Router {
    let links = pages.iter().filter_map(|page| page.link.clone()).collect();
    let console = Console { services, api, state: state.clone(), links, version };
    let add = |router: Router<Console>, Page { path, handlers, rights, .. }| {
        let console = console.clone();
        let receive_form = move |request: Request, next: Next| {
            page_request::receive_form(console.clone(), rights.clone(), BODY_TIMEOUT, request, next)
        };
        router.route(&path, handlers.layer(middleware::from_fn(receive_form)))
    };
    let pages = pages.into_iter().fold(Router::new(), add).with_state(console.clone());
    let pages = pages.layer(DefaultBodyLimit::max(MAX_BODY));
    pages.merge(assets::routes()).layer(middleware::map_response(add_headers))
}

/// Adds the security policy and the header for caching.
async fn add_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    // A page must show current data. Assets have set their own value.
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}
