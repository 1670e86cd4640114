//! Refuses requests that a web page sends without its user's knowledge.
//!
//! - **Requests from pages of other sites** may not change anything or open a WebSocket, unless their route allows it. Reads are
//!   harmless, because the browser does not show the response to the page.
//! - **Requests for a host name that is not this node's** are refused. Otherwise the owner of `evil.example` could let
//!   that name resolve to 127.0.0.1 after a browser has loaded a page from there (DNS rebinding), and the browser would
//!   take this node for the same site. IP addresses and `localhost` cannot be abused like that.
use super::{
    call::HandlerState,
    endpoint::Declaration,
    problem::{Problem, ProblemKind},
};
use crate::config::NodeConfig;
use axum::{
    extract::Request,
    http::{HeaderMap, HeaderName, header, uri::Authority},
};
use std::net::IpAddr;

/// Header in which browsers say how the page that sends a request is related to the target.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The host names of a node, in lower case.
pub(crate) fn names(config: &NodeConfig) -> Vec<String> {
    let own = config.log.nodes.iter().find(|node| node.id == config.log.node).map(|node| host(&node.http));
    own.into_iter().chain(config.host_names.iter().cloned()).collect()
}

/// Checks the host and the origin of a request for an endpoint.
pub(super) fn check(state: &HandlerState, declared: &Declaration, request: &Request) -> Result<(), Problem> {
    // With a cluster key, a page under a foreign host name has neither a token nor a session, so it reaches only public routes.
    // The routes of the program can therefore be served under any host name.
    if declared.is_built_in || !state.shared.guard().is_on() {
        check_host(&state.host_names, request)?;
    }

    let is_harmless = request.method().is_safe() && !request.headers().contains_key(header::UPGRADE);
    if is_harmless || declared.allows_other_origins || !is_cross_origin(request, false) {
        return Ok(());
    }
    let hint = if declared.is_built_in { "" } else { ", and its route lacks `allow_other_origins`" };
    let detail = format!("a page of another origin sent {} {}{hint}", request.method(), request.uri().path());
    Err(Problem::new(ProblemKind::CROSS_SITE, detail))
}

/// Refuses a request for a host name that is not among these.
pub(crate) fn check_host(names: &[String], request: &Request) -> Result<(), Problem> {
    let foreign = target(request).filter(|target| !is_own(target, names));
    foreign.map_or(Ok(()), |target| {
        Err(Problem::new(ProblemKind::UNKNOWN_HOST, format!("{target:?} is not a host name of this node")))
    })
}

/// Whether a page of another origin sent the request. `is_https`: the node knows that the requested URL has that scheme.
/// Otherwise the URL may have either scheme, because a proxy may have ended TLS.
pub(crate) fn is_cross_origin(request: &Request, is_https: bool) -> bool {
    let is_plain = request.headers().get(header::ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"http:"));
    (is_https && is_plain) || is_foreign(request.headers(), target(request))
}

/// Host and port of the requested URL, from the request line if they are there, else from a header. `None`: there are
/// none, so the client is not a browser.
fn target(request: &Request) -> Option<&str> {
    let header = || Some(request.headers().get(header::HOST)?.to_str().unwrap_or("?"));
    request.uri().authority().map(Authority::as_str).or_else(header).filter(|target| !target.is_empty())
}

/// The host of `HOST:PORT`, in lower case. Empty if there is none.
fn host(target: &str) -> String {
    let target = target.parse::<Authority>();
    target.map(|target| target.host().trim_end_matches('.').to_ascii_lowercase()).unwrap_or_default()
}

/// Whether the target is a name that no attacker can own: an IP address, `localhost` or a name of this node.
fn is_own(target: &str, names: &[String]) -> bool {
    let host = host(target);
    let is_address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok();
    let is_local = host == "localhost" || host.ends_with(".localhost");
    !host.is_empty() && (is_address || is_local || names.contains(&host))
}

/// Whether a page of another origin sent the request. Every browser sends `Sec-Fetch-Site` or `Origin` with requests that change
/// something. Other clients send neither header.
fn is_foreign(headers: &HeaderMap, target: Option<&str>) -> bool {
    let value_of = |name: &HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    match (value_of(&FETCH_SITE), value_of(&header::ORIGIN)) {
        // `none`: the user started the request, not a page.
        (Some(site), _) => !matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => origin.split_once("://").map(|(_, host)| host) != target,
        (None, None) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::{body::Body, http::HeaderValue};

    #[test]
    fn request_of_another_origin_is_detected() {
        let of = |headers: &[(&HeaderName, &'static str)]| {
            let headers = headers.iter().map(|(name, value)| ((*name).clone(), HeaderValue::from_static(value)));
            is_foreign(&headers.collect(), Some("127.0.0.1:8000"))
        };
        assert!(!of(&[]), "not a browser");
        for (site, foreign) in [("same-origin", false), ("none", false), ("same-site", true), ("cross-site", true)] {
            assert_eq!(of(&[(&FETCH_SITE, site)]), foreign, "{site}");
        }
        for (origin, foreign) in [
            ("http://127.0.0.1:8000", false),
            ("http://127.0.0.1:8001", true),
            ("https://example.com", true),
            ("null", true),
        ] {
            assert_eq!(of(&[(&header::ORIGIN, origin)]), foreign, "{origin}");
        }
    }

    #[test]
    fn page_without_tls_is_another_origin_than_a_port_with_tls() {
        for (origin, is_https, foreign) in
            [("http://a", true, true), ("https://a", true, false), ("https://a", false, false)]
        {
            let request =
                Request::builder().header(header::HOST, "a").header(header::ORIGIN, origin).body(Body::empty());
            assert_eq!(is_cross_origin(&request.expect("a request"), is_https), foreign, "{origin}");
        }
    }

    #[test]
    fn foreign_host_name_is_refused() {
        let names = ["app.example.com".to_owned()];
        for (target, own) in [
            ("127.0.0.1:8001", true),
            ("[::1]:8001", true),
            ("10.0.0.7", true),
            ("localhost:8001", true),
            ("LocalHost.", true),
            ("app.localhost", true),
            ("App.Example.com:8001", true),
            ("evil.example:8001", false),
            ("localhost.evil.example", false),
            ("127.0.0.1.evil.example:8001", false),
            ("app.example.com@evil.example", false),
            ("evil.example@127.0.0.1", true),
            ("not a host", false),
        ] {
            assert_eq!(is_own(target, &names), own, "{target}");
        }
    }

    #[test]
    fn target_comes_from_the_url_or_the_host_header() {
        let of = |uri: &str, host: Option<&str>| {
            let mut request = Request::builder().uri(uri);
            if let Some(host) = host {
                request = request.header(header::HOST, host);
            }
            target(&request.body(Body::empty()).expect("a request")).map(str::to_owned)
        };
        assert_eq!(of("/", None), None);
        assert_eq!(of("/", Some("")), None);
        assert_eq!(of("/", Some("localhost:8001")).as_deref(), Some("localhost:8001"));
        assert_eq!(of("http://evil.example/", Some("localhost:8001")).as_deref(), Some("evil.example"));
    }
}
