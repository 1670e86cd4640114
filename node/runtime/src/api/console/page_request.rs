//! A request for a page, or a submitted form: calls the JSON routes of this node and renders the result.
use super::{Console, HOME, Link, assets, page_error::PageError};
use crate::{
    api::http::{
        Problem, ProblemKind, RawBody,
        access::{self, AccessQuery, SessionFormToken},
        consistency, escaped, idempotency,
    },
    program,
    security::access::{Principal, Right},
};
use askama::Template;
use axum::{
    body::{Body, Bytes, to_bytes},
    extract::{FromRequestParts, Query, Request},
    http::{Extensions, HeaderMap, HeaderValue, Method, Uri, header, request::Parts},
    middleware::Next,
    response::{Html, IntoResponse, Redirect, Response},
};
use blake3::Hash;
use corduroy_log::Retention;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::{
    fmt,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tower::ServiceExt as _;

/// Number of rows that a page of a list has at most.
pub const ROWS: usize = 50;

/// Field of forms with the [`FormToken`] of the session.
const FORM_TOKEN: &str = "csrf";

/// A request of a browser. Handlers of pages take it as an extractor.
pub struct PageRequest {
    console: Console,
    path: String,
    query: Vec<(String, String)>,
    /// The principal and its connection, which the JSON routes get, too.
    client: Extensions,
    form_token: FormToken,
    notices: Mutex<Notices>,
}

/// What the frame says about the data of a page.
#[derive(Clone, Default)]
struct Notices {
    /// Some data was read without a quorum.
    is_stale: bool,
    /// Age in seconds of the oldest of that data. `None`: unknown.
    age: Option<u64>,
    /// Those of [`PageRequest::add_notice`].
    texts: Vec<String>,
}

/// The CSRF token: a hidden field that each form with `method="post"` must have. It proves that a page of the same session has
/// sent the form. It is displayed as an HTML input, or as nothing if the cluster runs without security.
#[derive(Clone, Copy, Debug, Default)]
pub struct FormToken(Option<Hash>);

impl fmt::Display for FormToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(token) => write!(f, "<input type=\"hidden\" name=\"{FORM_TOKEN}\" value=\"{token}\">"),
            None => Ok(()),
        }
    }
}

impl askama::filters::HtmlSafe for FormToken {}

/// A page of a list, for templates that extend `list.html`.
pub struct List<T> {
    /// The rows of this page.
    pub rows: Vec<T>,
    /// Link to the next page. `None`: this is the last one.
    pub next: Option<String>,
}

/// The frame of every page: navigation, notices and title.
#[derive(Template)]
#[template(path = "frame.html")]
struct Frame<'a> {
    title: &'a str,
    node: Option<u64>,
    sections: Vec<Links<'a>>,
    path: &'a str,
    /// Name of the principal. Empty: the cluster runs without security. `None`: the browser is not signed in.
    principal: Option<&'a str>,
    notices: Notices,
    assets: &'a str,
    program: &'a str,
    version: &'a str,
    form_token: FormToken,
    content: &'a str,
}

/// The links of a group that the principal may follow.
struct Links<'a> {
    title: &'a str,
    /// Path and name of each page.
    pages: Vec<(&'a str, &'a str)>,
}

impl Frame<'_> {
    /// Whether a link leads to this page, or to the list that this page belongs to.
    fn is_here(&self, path: &str) -> bool {
        self.path == path || (path != HOME && self.path.starts_with(path))
    }
}

/// A successful response of a JSON route.
struct RouteResponse {
    headers: HeaderMap,
    body: Bytes,
}

impl<State: Sync> FromRequestParts<State> for PageRequest {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &State) -> Result<Self, Problem> {
        let no_page = || Problem::bug("this handler takes a `PageRequest`, so it must be added as a `ConsolePage`");
        let query = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
        Ok(PageRequest {
            console: parts.extensions.get::<Console>().ok_or_else(no_page)?.clone(),
            path: parts.uri.path().to_owned(),
            query: query.into_owned().collect(),
            client: access::for_same_client(&parts.extensions),
            form_token: FormToken(parts.extensions.get().map(|SessionFormToken(token)| *token)),
            notices: Mutex::default(),
        })
    }
}

impl PageRequest {
    /// The field for the forms of this page.
    pub fn form_token(&self) -> FormToken {
        self.form_token
    }

    /// A parameter of the query string, without surrounding spaces. `None`: missing or empty.
    pub fn query(&self, name: &str) -> Option<&str> {
        self.exact_query(name).map(str::trim).filter(|value| !value.is_empty())
    }

    /// As [`PageRequest::query`], with the spaces: they can be part of the key or the value of a record.
    pub(super) fn exact_query(&self, name: &str) -> Option<&str> {
        let found = self.query.iter().rev().find(|(other, _)| other == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// The link to this page with one parameter of the query string replaced.
    pub fn link_with(&self, name: &str, value: &str) -> String {
        let others = self.query.iter().filter(|(other, _)| other != name);
        let others = others.map(|(name, value)| format!("{}={}&", escaped(name), escaped(value)));
        format!("{}?{}{name}={}", self.path, others.collect::<String>(), escaped(value))
    }

    /// The services that exist and that the principal may read.
    pub(super) fn readable_services(&self) -> Vec<String> {
        self.console.services.started().into_iter().filter(|name| self.has(Right::Read(name))).collect()
    }

    /// Whether clients can append to a topic.
    pub(super) fn is_writable(&self, topic: &str) -> bool {
        crate::api::entrance::check_writable(&self.console.services.registry, topic).is_ok()
    }

    /// The retention of a topic. `None`: there is no such topic, or its retention cannot be changed.
    pub(super) fn changeable_retention(&self, topic: &str) -> Option<Retention> {
        crate::api::entrance::check_retention(topic).ok()?;
        Some(self.console.services.log().ok()?.topic(topic)?.retention)
    }

    /// Whether a partition exists, but this node knows no leader of it.
    pub(super) fn lacks_leader(&self, topic: &str, partition: u32) -> bool {
        let leadership = self.console.services.log().and_then(|log| log.leadership(topic, partition));
        leadership.is_ok_and(|known| known.leader.is_none())
    }

    /// The partition that a key has in a topic now. 0 if the topic is unknown.
    pub(super) fn partition_of_key(&self, topic: &str, key: &str) -> u32 {
        let topic = self.console.services.log().ok().and_then(|log| log.topic(topic));
        topic.map_or(0, |topic| corduroy_log::partition_for_key(key.as_bytes(), topic.partitions.len() as u32))
    }

    /// Whether a partition of a topic has no leader, or this node reaches no majority of its replicas.
    fn lacks_quorum(&self, topic: &str) -> bool {
        let Ok(log) = self.console.services.log() else { return false };
        let count = log.partition_count(topic).unwrap_or(0);
        let away = log.disconnected_peers();

        (0..count).filter_map(|partition| log.leadership(topic, partition).ok()).any(|known| {
            let reached = known.replicas.iter().filter(|node| !away.contains_key(*node)).count();
            known.leader.is_none() || 2 * reached <= known.replicas.len()
        })
    }

    /// Notes that the page has no current data of a topic, if that topic has no quorum.
    pub(super) fn check_quorum(&self, topic: &str) {
        if self.lacks_quorum(topic) {
            self.notices().is_stale = true;
        }
    }

    /// Shows a text above the title of this page, for example that a list is incomplete.
    pub fn add_notice(&self, text: String) {
        self.notices().texts.push(text);
    }

    fn notices(&self) -> MutexGuard<'_, Notices> {
        self.notices.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that a response has data that was read without a quorum.
    fn mark_stale(&self, response: &RouteResponse) {
        let millis = response.headers.get(consistency::AGE).and_then(|age| age.to_str().ok()?.parse::<u64>().ok());
        let mut notices = self.notices();
        notices.is_stale = true;
        notices.age = notices.age.max(millis.map(|millis| millis / 1000));
    }

    /// Whether the principal has a right. For routes that check it in their handler.
    pub(super) fn has(&self, right: Right<'_>) -> bool {
        self.client.get::<Principal>().is_some_and(|principal| principal.may(right))
    }

    /// Whether the principal may use a JSON route. Pages show a button only if it may use the route behind it.
    pub async fn may(&self, method: Method, path: &str) -> bool {
        let mut request = self.request(method, path, Body::empty());
        request.extensions_mut().insert(AccessQuery);
        let Ok(response) = self.console.api.clone().oneshot(request).await;
        response.status().is_success()
    }

    /// Calls a JSON route. Without a quorum, returns the data of this node; the page then shows how old it is.
    ///
    /// # Errors
    /// Any error response, and a response with other data than `T`.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, PageError> {
        parse(&self.read(path).await?.body)
    }

    /// As [`PageRequest::get`]. `None`: the requested id is unknown.
    ///
    /// # Errors
    /// As [`PageRequest::get`].
    pub async fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, PageError> {
        match self.get(path).await {
            Err(error) if error.is_unknown() => Ok(None),
            found => found.map(Some),
        }
    }

    /// Calls a JSON route for data of a topic that may be a little old, so that the call does not wait for a leader. If the
    /// topic has no quorum, the page says so.
    ///
    /// # Errors
    /// As [`PageRequest::get`].
    pub async fn get_stale<T: DeserializeOwned>(&self, topic: &str, path: &str) -> Result<T, PageError> {
        let response = self.read_stale(path).await?;
        if self.lacks_quorum(topic) {
            self.mark_stale(&response);
        }
        parse(&response.body)
    }

    /// Calls a JSON route that returns a list, and takes the link to the next page from its `Link` header.
    ///
    /// # Errors
    /// As [`PageRequest::get`].
    pub async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<List<T>, PageError> {
        let RouteResponse { headers, body } = self.read(path).await?;
        let link = headers.get(header::LINK).and_then(|link| link.to_str().ok()?.strip_prefix('<')?.split('>').next());
        let query = link.and_then(|link| Query::<Vec<(String, String)>>::try_from_uri(&link.parse().ok()?).ok());
        let after = query.and_then(|Query(query)| query.into_iter().find(|(name, _)| name == "after"));
        Ok(List { rows: parse(&body)?, next: after.map(|(_, after)| self.link_with("after", &after)) })
    }

    /// Posts to a JSON route. With the same idempotency key it takes effect once.
    ///
    /// # Errors
    /// Any error response.
    pub async fn post(&self, path: &str, key: Option<&str>, body: &Value) -> Result<(), PageError> {
        self.post_for_body(path, key, body).await.map(drop)
    }

    /// As [`PageRequest::post`], and reads the response.
    pub(super) async fn post_and_read<T: DeserializeOwned>(
        &self,
        path: &str,
        key: Option<&str>,
        body: &Value,
    ) -> Result<T, PageError> {
        parse(&self.post_for_body(path, key, body).await?)
    }

    /// Sends a `DELETE` to a JSON route.
    pub(super) async fn delete(&self, path: &str) -> Result<(), PageError> {
        self.send(Method::DELETE, path, HeaderMap::new(), Body::empty()).await.map(drop)
    }

    async fn post_for_body(&self, path: &str, key: Option<&str>, body: &Value) -> Result<Bytes, PageError> {
        let mut headers = HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        headers.extend(key.and_then(|key| HeaderValue::from_str(key).ok()).map(|key| (idempotency::HEADER, key)));
        Ok(self.send(Method::POST, path, headers, body.to_string().into()).await?.body)
    }

    /// Reads current data. After the first failure for lack of a quorum, reads the data of this node and notes its age.
    async fn read(&self, path: &str) -> Result<RouteResponse, PageError> {
        let is_stale = self.notices().is_stale;
        if !is_stale {
            match self.send(Method::GET, path, HeaderMap::new(), Body::empty()).await {
                Err(error) if error.is(ProblemKind::NO_QUORUM) => {}
                response => return response,
            }
        }

        let response = self.read_stale(path).await?;
        self.mark_stale(&response);
        Ok(response)
    }

    async fn read_stale(&self, path: &str) -> Result<RouteResponse, PageError> {
        let headers = HeaderMap::from_iter([(consistency::HEADER, HeaderValue::from_static("stale"))]);
        self.send(Method::GET, path, headers, Body::empty()).await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Body,
    ) -> Result<RouteResponse, PageError> {
        let mut request = self.request(method, path, body);
        request.headers_mut().extend(headers);
        let Ok(response) = self.console.api.clone().oneshot(request).await;
        read_response(response).await
    }

    /// A request to a JSON route, by the client that requests the page.
    fn request(&self, method: Method, path: &str, body: Body) -> Request {
        let mut request = Request::new(body);
        *request.method_mut() = method;
        // Cannot fail: handlers escape the variable parts of paths.
        *request.uri_mut() = path.parse().unwrap_or_else(|_| Uri::from_static("/"));
        *request.extensions_mut() = self.client.clone();
        request
    }

    /// Renders the page, or the error. After a temporary error the browser reloads the page after two seconds.
    pub fn show<T: Template>(&self, title: &str, content: Result<T, PageError>) -> Response {
        match content {
            Ok(content) => self.render(title, &content),
            Err(error) => {
                let mut response = (error.status, self.render(title, &error)).into_response();
                if error.is_temporary {
                    response.headers_mut().insert(header::REFRESH, HeaderValue::from_static("2"));
                }
                response
            }
        }
    }

    /// The response to a form: a redirect to a page that shows the result, or the error.
    pub fn finish(&self, outcome: Result<(), PageError>, back: &str) -> Response {
        match outcome {
            Ok(()) => Redirect::to(back).into_response(),
            // No automatic reload: the user decides whether to submit the form again.
            Err(error) => (error.status, self.render("Result", &error)).into_response(),
        }
    }

    fn render(&self, title: &str, content: &impl Template) -> Response {
        // Rendering into a string does not fail.
        self.html(title, &content.render().unwrap_or_default())
    }

    /// Shows HTML in the frame of the console. Escape the data in it with [`html`](crate::http::html). The HTML can have neither
    /// scripts nor styles. An element `<div id="live" hx-get="" hx-trigger="every 2s">` updates itself.
    pub fn html(&self, title: &str, content: &str) -> Response {
        let principal = self.client.get::<Principal>();
        let sections = self.navigation(principal);
        let notices = self.notices().clone();

        let frame = Frame {
            title,
            node: self.console.services.log().ok().map(|log| log.node()),
            sections,
            path: &self.path,
            principal: principal.map(Principal::name),
            notices,
            assets: &assets::VERSION,
            program: program::name(),
            version: self.console.version,
            form_token: self.form_token,
            content,
        };
        Html(frame.render().unwrap_or_default()).into_response()
    }

    /// The links that a principal sees, by group.
    fn navigation(&self, principal: Option<&Principal>) -> Vec<Links<'_>> {
        let mut sections: Vec<Links<'_>> = Vec::new();
        for link in self.console.links.iter().filter(|link| self.shows_link(link, principal)) {
            match sections.iter_mut().find(|links| links.title == link.group) {
                Some(links) => links.pages.push((&link.path, link.name)),
                None => sections.push(Links { title: link.group, pages: vec![(&link.path, link.name)] }),
            }
        }
        sections
    }

    /// Whether the principal may follow a link, and the topic of the link, if any, exists.
    fn shows_link(&self, link: &Link, principal: Option<&Principal>) -> bool {
        let is_missing = matches!(link.right, Right::Read(topic) if self.console.services.partitions(topic).is_none());
        !is_missing && principal.is_some_and(|principal| principal.may(link.right))
    }
}

/// Refuses a form that does not have the token of the session that sends it.
fn check_form_token(parts: &Parts, form: Bytes) -> Result<Bytes, Problem> {
    let token = parts.extensions.get::<SessionFormToken>().filter(|_| !parts.method.is_safe());
    let sent = Hash::from_hex(field(&form, FORM_TOKEN)).ok();
    if token.is_some_and(|SessionFormToken(token)| sent != Some(*token)) {
        return Err(Problem::new(
            ProblemKind::CROSS_SITE,
            "the form is from another session, or lacks its token: load its page again",
        ));
    }
    Ok(form)
}

/// Runs before the handler of a page: checks that the sender is signed in and has these rights, receives the form, and checks
/// its CSRF token. A refusal is shown as an HTML page.
pub(super) async fn receive_form(
    rights: Vec<Right<'static>>,
    within: Duration,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let form = async {
        access::principal_with(&rights, &parts.extensions)?;
        let RawBody(form) = RawBody::read(Request::from_parts(parts.clone(), body), within).await?;
        check_form_token(&parts, form)
    };
    let problem = match form.await {
        Ok(form) => return next.run(Request::from_parts(parts, Body::from(form))).await,
        Err(problem) => problem,
    };

    let page = match PageRequest::from_request_parts(&mut parts, &()).await {
        Ok(page) => page,
        Err(problem) => return problem.into_response(),
    };
    match read_response(problem.into_response()).await {
        Err(error) if parts.method.is_safe() => page.show("Error", Err::<PageError, _>(error)),
        refused => page.finish(refused.map(drop), HOME),
    }
}

/// Reads the response of a JSON route.
async fn read_response(response: Response) -> Result<RouteResponse, PageError> {
    let (parts, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
    if parts.status.is_success() {
        return Ok(RouteResponse { headers: parts.headers, body });
    }
    Err(PageError::from_response(parts.status, &parts.headers, &body))
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, PageError> {
    serde_json::from_slice(body).map_err(|error| PageError::unreadable(&error))
}

/// A field of a submitted form, without surrounding spaces. Empty if it is missing.
pub fn field(form: &[u8], name: &str) -> String {
    let found = form_urlencoded::parse(form).find(|(other, _)| other == name);
    found.map(|(_, value)| value.trim().to_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        api::http::{self, HandlerState, Listener, RouteTable, Routes},
        security::access::NotSignedIn,
    };
    use axum::{Extension, Router, extract::DefaultBodyLimit, http::StatusCode, middleware, routing::post};
    use futures::{StreamExt as _, stream};
    use std::convert::Infallible;

    fn console(api: Routes) -> Console {
        let state = HandlerState::for_tests();
        let api = http::router(RouteTable::new(api).expect("valid routes"), &state, Listener::Console);
        Console::new(state.services.clone(), api, "1", &[])
    }

    /// Submits a form to a page that answers with its total.
    async fn submit(form: Body, client: Extensions) -> (StatusCode, String) {
        let receive =
            move |request: Request, next: Next| receive_form(Vec::new(), Duration::from_millis(20), request, next);
        let handler = |form: Bytes| async move { field(&form, "total") };
        let pages: Router = Router::new().route("/", post(handler));
        let pages = pages
            .layer(middleware::from_fn(receive))
            .layer(DefaultBodyLimit::max(100))
            .layer(Extension(console(Routes::new())));
        let mut request = Request::new(form);
        (*request.method_mut(), *request.extensions_mut()) = (Method::POST, client);
        let Ok(response) = pages.oneshot(request).await;
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.expect("a body");
        (parts.status, String::from_utf8_lossy(&body).into_owned())
    }

    fn anyone() -> Extensions {
        let mut client = Extensions::new();
        client.insert(Principal::anyone());
        client
    }

    #[tokio::test]
    async fn late_or_too_large_form_is_refused_with_a_page() {
        let first = stream::iter([Ok::<_, Infallible>(Bytes::from_static(b"total="))]);
        let late = Body::from_stream(first.chain(stream::pending()));
        for (form, refused, title) in [
            (late, StatusCode::REQUEST_TIMEOUT, "Request timeout"),
            (Body::from("5".repeat(101)), StatusCode::PAYLOAD_TOO_LARGE, "The request is too large"),
        ] {
            let (status, page) = submit(form, anyone()).await;
            assert_eq!(status, refused);
            assert!(page.starts_with("<!doctype html>") && page.contains(title), "{page}");
        }
        assert_eq!(submit(Body::from("total=5"), anyone()).await, (StatusCode::OK, "5".to_owned()));
    }

    #[tokio::test]
    async fn form_of_another_session_or_of_nobody_is_refused() {
        let (token, other) = (blake3::hash(b"a session"), blake3::hash(b"another session"));
        let mut client = anyone();
        client.insert(SessionFormToken(token));
        for form in ["total=5".to_owned(), "total=5&csrf=".to_owned(), format!("total=5&csrf={other}")] {
            let (status, page) = submit(form.into(), client.clone()).await;
            assert!(status == StatusCode::FORBIDDEN && page.contains("is from another session"), "{page}");
        }
        let (status, total) = submit(format!("total=5&csrf={token}").into(), client).await;
        assert_eq!((status, total.as_str()), (StatusCode::OK, "5"));

        let mut nobody = Extensions::new();
        nobody.insert(NotSignedIn::NoCredentials);
        let (status, page) = submit("total=5".into(), nobody).await;
        assert!(status == StatusCode::UNAUTHORIZED && page.contains("Not signed in"), "{page}");
    }

    #[tokio::test]
    async fn notice_has_an_age_only_if_the_stale_data_has_one() {
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.extensions.insert(console(Routes::new()));
        let request = PageRequest::from_request_parts(&mut parts, &()).await.expect("it is a page");

        for (millis, expected) in
            [(None, "may be outdated."), (Some(7500_u64), "at least 7 s old."), (None, "7 s old.")]
        {
            let headers = HeaderMap::from_iter(millis.map(|millis| (consistency::AGE, HeaderValue::from(millis))));
            request.mark_stale(&RouteResponse { headers, body: Bytes::new() });
            let page = to_bytes(request.html("Timers", "").into_body(), usize::MAX).await.expect("a body");
            assert!(String::from_utf8_lossy(&page).contains(expected), "{page:?}");
        }
    }

    #[test]
    fn form_token_is_a_hidden_field_if_there_is_a_session() {
        let token = blake3::hash(b"a session");
        assert_eq!(FormToken(Some(token)).to_string(), format!(r#"<input type="hidden" name="csrf" value="{token}">"#));
        assert_eq!(FormToken(None).to_string(), "");
    }

    #[tokio::test]
    async fn principal_may_use_only_the_routes_that_its_rules_allow() {
        async fn unexpected() {
            panic!("only the access is checked")
        }
        let api = Routes::new()
            .route("/orders/{id}", http::post(unexpected).needs(Right::Write("order")))
            .route("/timers", http::post(unexpected).needs(Right::Operate));

        let (mut parts, ()) = Request::new(()).into_parts();
        parts.extensions.insert(Principal::for_tests(&["write:order"]));
        parts.extensions.insert(console(api));
        let request = PageRequest::from_request_parts(&mut parts, &()).await.expect("it is a page");

        assert!(request.may(Method::POST, "/orders/7").await);
        assert!(!request.may(Method::POST, "/timers").await);
        assert!(!request.may(Method::GET, "/orders/7").await);
    }
}
