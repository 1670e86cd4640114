//! An HTTP request to the services: a [`Call`] with the path, query, headers and body.
use super::{
    access,
    answer::Answer,
    call::Call,
    consistency::{Freshness, HandlerState},
    idempotency, names,
    problem::Problem,
};
use crate::{access::Principal, client::Services, entrance::Entrance};
use axum::{
    body::Bytes,
    extract::{FromRequest, FromRequestParts, Query, RawPathParams, Request, ws::WebSocketUpgrade},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
};
use corduroy_tls::ClusterKey;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// Time limit for receiving the body. It frees the connection and the memory of slow clients.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// An HTTP request, as the handlers of routes get it.
#[derive(Debug)]
pub struct HttpCall {
    /// Sends the commands and queries of this request.
    pub call: Call,
    path: String,
    params: Vec<(String, String)>,
    query: Vec<(String, String)>,
    headers: HeaderMap,
    is_https: bool,
    /// The cluster key of this node, for requests to other nodes.
    pub(crate) cluster_key: Option<Arc<ClusterKey>>,
    node: Option<access::ReceivingNode>,
    /// Present if the client requested a WebSocket.
    upgrade: Mutex<Option<WebSocketUpgrade>>,
    body: Bytes,
}

impl HttpCall {
    /// Reads a request of a principal. `default_freshness` applies to reads without a `consistency` parameter.
    pub(crate) async fn read(
        services: Services,
        request: Request,
        principal: &Principal,
        default_freshness: Freshness,
        state: Arc<HandlerState>,
    ) -> Result<Self, Problem> {
        let (mut parts, body) = request.into_parts();
        let method = parts.method.clone();
        let path = parts.uri.path().to_owned();
        let params = RawPathParams::from_request_parts(&mut parts, &()).await;
        let params = params.map_err(|rejection| Problem::malformed("path", rejection.to_string()))?;
        let params = params.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
        let Query(query) = query.map_err(|rejection| Problem::malformed("query", rejection.body_text()))?;
        // Two different names would become the same one.
        if percent_decode_str(parts.uri.query().unwrap_or_default()).decode_utf8().is_err() {
            return Err(Problem::malformed("query", "expected percent-encoded UTF-8"));
        }
        let headers = parts.headers.clone();
        let is_https = access::is_https(&parts);
        let cluster_key = access::cluster_key(&parts.extensions);
        let upgrade = Mutex::new(WebSocketUpgrade::from_request_parts(&mut parts, &()).await.ok());
        let extensions = parts.extensions.clone();
        let body = read_body(Request::from_parts(parts, body), BODY_TIMEOUT).await?;
        let call = if method.is_safe() {
            let freshness =
                Freshness::read(last(&query, "consistency"), Freshness::of_headers(&headers, default_freshness)?)?;
            Call::read(services, state, principal, &headers, freshness).audited(&extensions)
        } else {
            let fingerprint = idempotency::fingerprint(method.as_str(), &path, &body);
            Call::mutation(services, state, principal, &headers, fingerprint)?.audited(&extensions)
        };
        let node = extensions.get().cloned();
        Ok(HttpCall { call, path, params, query, headers, is_https, cluster_key, node, upgrade, body })
    }

    /// The log, as the sender may use it.
    pub(crate) fn entrance(&self) -> Result<Entrance<'_>, Problem> {
        let node = self.node.as_ref().ok_or_else(|| Problem::defect("the node that has received the request"))?;
        Ok(Entrance { shared: &node.0, principal: self.call.principal(), request: &self.call, began: Instant::now() })
    }

    /// The normalized path.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// A path parameter. Empty if the route has none with this name.
    pub fn param(&self, name: &str) -> &str {
        let found = self.params.iter().find(|(other, _)| other == name);
        found.map_or("", |(_, value)| value)
    }

    /// A path parameter that is an id ([`names::is_id`]).
    pub fn id(&self, name: &str) -> Result<&str, Problem> {
        names::id(name, self.param(name))
    }

    /// A query parameter. The last one, if there are several with this name.
    pub fn query(&self, name: &str) -> Option<&str> {
        last(&self.query, name)
    }

    /// Returns the WebSocket upgrade, once. `None`: the client did not request a WebSocket.
    pub fn upgrade(&self) -> Option<WebSocketUpgrade> {
        self.upgrade.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// A header. `None` if it is missing or not a text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The URL at which the client has reached this node, such as `https://a:8000`.
    pub fn base_url(&self) -> String {
        let scheme = if self.is_https { "https" } else { "http" };
        format!("{scheme}://{}", self.header("host").unwrap_or("localhost:8000"))
    }

    /// All query parameters.
    pub fn queries(&self) -> &[(String, String)] {
        &self.query
    }

    /// All headers.
    pub fn headers(&self) -> &HeaderMap {
        &self.headers
    }

    /// The raw body.
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// Parses the body as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        super::json::parse(&self.body)
    }

    /// Parses the body as JSON. An empty body gives the default value.
    pub fn json_or_default<T: DeserializeOwned + Default>(&self) -> Result<T, Problem> {
        if self.body.is_empty() { Ok(T::default()) } else { self.json() }
    }

    /// Whether the client asked not to wait (`Prefer: respond-async`).
    pub fn prefers_async(&self) -> bool {
        let values = self.headers.get_all("prefer").iter().filter_map(|value| value.to_str().ok());
        let mut preferences = values.flat_map(|value| value.split([',', ';']));
        preferences.any(|preference| preference.trim().eq_ignore_ascii_case("respond-async"))
    }

    /// Creates the response, with the headers that all responses have.
    pub fn finish(&self, outcome: Result<Answer, Problem>) -> Response {
        let headers = self.call.reply_headers();
        match outcome {
            Ok(answer) => (headers, answer).into_response(),
            Err(problem) => {
                let problem = self.call.final_problem(problem);
                (headers, problem.with_request(&self.path, self.call.reply_key())).into_response()
            }
        }
    }
}

/// Reads the body of a request, within the time and size limits.
pub(crate) async fn read_body(request: Request, within: Duration) -> Result<Bytes, Problem> {
    let late = |_| Problem::new("too-slow", format!("the request body did not arrive within {within:?}"));
    let body = timeout(within, Bytes::from_request(request, &())).await.map_err(late)?;
    body.map_err(|rejection| match rejection.status() {
        StatusCode::PAYLOAD_TOO_LARGE => {
            Problem::new("too-large", "the request body is larger than 1 MiB, or than the limit of this route")
        }
        _ => Problem::malformed("body", rejection.body_text()),
    })
}

fn last<'q>(query: &'q [(String, String)], name: &str) -> Option<&'q str> {
    query.iter().rev().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Body;
    use futures::{StreamExt as _, stream};
    use std::convert::Infallible;

    #[tokio::test]
    async fn unfinished_body_times_out() {
        let first = stream::iter([Ok::<_, Infallible>(Bytes::from_static(b"{"))]);
        let request = Request::new(Body::from_stream(first.chain(stream::pending())));
        let problem = read_body(request, Duration::from_millis(20)).await.expect_err("the body does not end");
        assert_eq!(problem.name(), "too-slow");
        assert_eq!(read_body(Request::new(Body::from("{}")), BODY_TIMEOUT).await.expect("the body is complete"), "{}");
    }
}
