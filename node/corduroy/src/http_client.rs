//! HTTP client for the nodes of a cluster. Retries requests under the same idempotency key.
//!
//! A *problem* is the JSON body of an error response (RFC 9457). Its name, such as `no-quorum`, says what has failed.
use crate::exit::Failure;
use bytes::Bytes;
use corduroy_runtime::axum::body::Body;
use corduroy_tls::{ClientTls, Connector, Credentials, KeyError, Protocol};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Response, header::AUTHORIZATION, uri::Authority};
use http_body_util::{BodyExt as _, Full};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    error::Error,
    fmt,
    net::IpAddr,
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// Concurrent requests of [`HttpClient::sum`].
const CONCURRENCY: usize = 32;
/// Time to open a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Connections that were idle for longer are not reused. Nodes close them after 75 s, and a request that is sent at
/// that moment would fail.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A response, completely read.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// HTTP status code.
    pub status: u16,
    /// All headers.
    pub headers: HeaderMap,
    /// JSON body. Any other body is a string, and an empty one `null`.
    pub body: Value,
    /// Number of earlier attempts of [`HttpClient::send`].
    pub retries: u32,
}

impl HttpResponse {
    /// Whether the response says that this node does not have the route, or does not run the service. Another node may have it.
    fn is_for_other_program(&self, path: &str) -> bool {
        let lacks_route = self.body["id"].as_str() == path.split('?').next();
        self.problem() == "not-found" && (lacks_route || self.body["service"].is_string())
    }

    /// Name of the problem, such as `no-quorum`. Empty if the body is not a problem.
    pub fn problem(&self) -> &str {
        match self.body["type"].as_str().and_then(|kind| kind.rsplit('/').next()).unwrap_or_default() {
            // These two types are generic: the program has declared no `ProblemKind` for this error, so its name is in `reason`.
            kind @ ("refused" | "not-found") => self.body["reason"].as_str().unwrap_or(kind),
            kind => kind,
        }
    }

    /// Value of a header. `None` if it is missing or not ASCII.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The body, if the request succeeded.
    ///
    /// # Errors
    /// As [`HttpResponse::unexpected`], if the status is 300 or more.
    pub fn success(self, path: &str) -> Result<Value, RequestError> {
        if self.status < 300 { Ok(self.body) } else { Err(self.unexpected(path)) }
    }

    /// The error for a response that a healthy cluster does not give to this path.
    pub fn unexpected(&self, path: &str) -> RequestError {
        let why = format!("{path}: {} {}", self.status, self.body);
        RequestError { effect: RequestEffect::Unknown, is_answer: true, why }
    }
}

/// A request without a final response, or with an unexpected one.
#[derive(Clone, Debug)]
pub struct RequestError {
    /// Whether the request may have taken effect.
    pub effect: RequestEffect,
    /// Whether `why` is the answer of a node.
    is_answer: bool,
    /// The last answer of a node, or the last error if there was none, with the address of the node.
    why: String,
}

impl RequestError {
    /// Adds the error of an earlier attempt. Prefers the answer of a node, such as "no majority": it names the cause, and a
    /// failed connection to a node that is down does not.
    fn after(self, earlier: RequestError) -> Self {
        let effect = self.effect.max(earlier.effect);
        let shown = if self.is_answer || !earlier.is_answer { self } else { earlier };
        RequestError { effect, ..shown }
    }
}

/// Possible effect of a request that got no final response. Of several attempts, the greatest value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestEffect {
    /// None: no node was reached.
    NotSent,
    /// None: a node received the request and refused to process it.
    None,
    /// The request may have taken effect.
    Unknown,
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl Error for RequestError {}

/// Checks the address of a node, HOST:PORT. Also accepts a URL such as `http://HOST:PORT/`, as copied from a browser.
///
/// # Errors
/// A message for the user, if it is not such an address.
pub(crate) fn parse_address(text: &str) -> Result<String, String> {
    let bare = text.trim().trim_start_matches("http://").trim_start_matches("https://").trim_end_matches('/');
    match bare.parse::<Authority>() {
        Ok(address) if address.port().is_some() => Ok(bare.to_owned()),
        _ => Err("expected HOST:PORT, such as 127.0.0.1:8001 (HTTP), :7001 (gRPC) or :7201 (admin)".into()),
    }
}

/// Whether an address (HOST:PORT) is a loopback address. Names other than `localhost` are not resolved.
pub(crate) fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// The URL of the HTTP port of a node. Nodes encrypt HTTP unless they listen on a loopback address.
pub(crate) fn url_of(address: &str) -> String {
    format!("{}://{address}", if is_loopback(address) { "http" } else { "https" })
}

/// HTTP client for a list of nodes. Reuses connections.
#[derive(Clone)]
pub struct HttpClient {
    client: Client<Connector, Full<Bytes>>,
    /// `http` or `https`.
    scheme: &'static str,
    /// Token of the client, as the header `authorization`.
    authorization: Option<HeaderValue>,
    /// Addresses, each HOST:PORT.
    nodes: Vec<String>,
}

/// A request to any node.
#[derive(Clone, Debug, Default)]
pub struct HttpRequest<'a> {
    /// HTTP method.
    pub method: &'a str,
    /// Path and query.
    pub path: &'a str,
    /// Idempotency key. Without one, only requests that change nothing can be repeated.
    pub key: Option<&'a str>,
    /// The request is not sent again if it may have taken effect, because its route ignores idempotency keys.
    pub is_at_most_once: bool,
    /// Other headers.
    pub headers: HeaderMap,
    /// JSON body.
    pub body: Option<Bytes>,
}

impl<'a> HttpRequest<'a> {
    /// A `GET`.
    pub fn get(path: &'a str) -> Self {
        HttpRequest { method: "GET", path, ..HttpRequest::default() }
    }

    /// A `POST` without a body, with an idempotency key.
    pub fn post(path: &'a str, key: &'a str) -> Self {
        HttpRequest { method: "POST", path, key: Some(key), ..HttpRequest::default() }
    }
}

impl HttpClient {
    /// A client for nodes on this machine, whose HTTP ports have no encryption.
    pub(crate) fn on_loopback(nodes: Vec<String>, credentials: Option<&Credentials>) -> Result<Self, Failure> {
        let Some(credentials) = credentials else { return Ok(HttpClient::new(nodes)) };
        HttpClient::with_credentials(nodes, credentials, false).map_err(Failure::usage)
    }

    /// Creates a client for these nodes (HOST:PORT).
    pub fn new(nodes: Vec<String>) -> Self {
        Self::connecting(nodes, None)
    }

    /// Creates a client that signs in at these nodes (HOST:PORT). Without `encrypted` the token is sent in plaintext:
    /// only for nodes on this machine.
    ///
    /// # Errors
    /// The credentials have no valid authority.
    pub fn with_credentials(nodes: Vec<String>, credentials: &Credentials, encrypted: bool) -> Result<Self, KeyError> {
        let tls = encrypted.then(|| ClientTls::new(credentials)).transpose()?;
        let authorization = HeaderValue::from_str(&format!("Bearer {}", credentials.token.as_str()));
        let mut authorization = authorization.expect("a token is ASCII");
        authorization.set_sensitive(true);
        Ok(HttpClient { authorization: Some(authorization), ..Self::connecting(nodes, tls) })
    }

    fn connecting(nodes: Vec<String>, tls: Option<ClientTls>) -> Self {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let connector = Connector::new(tls, Protocol::Http1, CONNECT_TIMEOUT);
        let mut builder = Client::builder(TokioExecutor::new());
        let client = builder.pool_max_idle_per_host(1024).pool_idle_timeout(IDLE_TIMEOUT).build(connector);
        HttpClient { client, scheme, authorization: None, nodes }
    }

    /// Whether the client signs in.
    pub(crate) fn has_credentials(&self) -> bool {
        self.authorization.is_some()
    }

    /// The URL of a node, without a path. Numbers beyond the last node wrap around.
    pub fn url(&self, node: usize) -> String {
        format!("{}://{}", self.scheme, self.address(node))
    }

    /// Address of a node. Numbers beyond the last node wrap around.
    fn address(&self, node: usize) -> &str {
        &self.nodes[node % self.nodes.len()]
    }

    fn error(&self, node: usize, effect: RequestEffect, why: impl fmt::Display) -> RequestError {
        RequestError { effect, is_answer: false, why: format!("{}: {why}", self.address(node)) }
    }

    /// Sends a request to one node, once. Resolves when the headers of the response arrive; the body may be an endless
    /// stream.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn open(&self, node: usize, request: &HttpRequest<'_>) -> Result<Response<Body>, RequestError> {
        let uri = self.url(node) + request.path;
        let mut builder = http::Request::builder().method(request.method).uri(uri);
        if let Some(authorization) = &self.authorization {
            builder = builder.header(AUTHORIZATION, authorization);
        }
        for (name, value) in &request.headers {
            builder = builder.header(name, value);
        }
        if let Some(key) = request.key {
            builder = builder.header("idempotency-key", key);
        }
        if request.body.is_some() {
            builder = builder.header("content-type", "application/json");
        }
        let request = builder.body(Full::new(request.body.clone().unwrap_or_default()));
        let request = request.map_err(|error| self.error(node, RequestEffect::NotSent, error))?;

        let response = self.client.request(request).await.map_err(|error| match error.is_connect() {
            // The connector names the address itself.
            true => RequestError { effect: RequestEffect::NotSent, is_answer: false, why: root_cause(&error) },
            false => self.error(node, RequestEffect::Unknown, root_cause(&error)),
        })?;
        Ok(response.map(Body::new))
    }

    /// Sends a request to one node, once. The response may have any status.
    ///
    /// # Errors
    /// The connection fails, or there is no complete response within `time_limit`.
    pub async fn send_once(
        &self,
        node: usize,
        request: &HttpRequest<'_>,
        time_limit: Duration,
    ) -> Result<HttpResponse, RequestError> {
        let exchange = async {
            let (parts, body) = self.open(node, request).await?.into_parts();
            let body =
                body.collect().await.map_err(|error| self.error(node, RequestEffect::Unknown, root_cause(&error)))?;
            let body = body.to_bytes();
            let text = |_| if body.is_empty() { Value::Null } else { String::from_utf8_lossy(&body).into() };
            let body = serde_json::from_slice(&body).unwrap_or_else(text);
            Ok(HttpResponse { status: parts.status.as_u16(), headers: parts.headers, body, retries: 0 })
        };

        let late = |_| self.error(node, RequestEffect::Unknown, format!("no answer within {time_limit:.0?}"));
        timeout(time_limit, exchange).await.map_err(late)?
    }

    /// Sends a request to one node after the other, beginning with number `first`, until one gives a final response.
    /// All attempts use the same idempotency key.
    ///
    /// An attempt takes at most an equal share of `time_limit` per node, so that one stalled node does not use it up.
    ///
    /// # Errors
    /// No final response within `time_limit`, or no node accepted a connection in the first round.
    pub async fn send(
        &self,
        first: usize,
        request: &HttpRequest<'_>,
        time_limit: Duration,
    ) -> Result<HttpResponse, RequestError> {
        let began = Instant::now();
        let round = self.nodes.len() as u32;
        let why = format!("a timeout of {time_limit:?} is too short");
        let mut error = RequestError { effect: RequestEffect::NotSent, is_answer: false, why };
        let mut without_route = 0;
        let mut last_of_node = BTreeMap::new();

        for attempt in 0.. {
            let left = time_limit.saturating_sub(began.elapsed());
            if left.is_zero() || (attempt == round && error.effect == RequestEffect::NotSent) {
                break;
            }

            let node = first + attempt as usize;
            let last = match self.send_once(node, request, left.min(time_limit / round)).await {
                Ok(response) if response.is_for_other_program(request.path) => {
                    without_route += 1;
                    if without_route == round {
                        return Ok(HttpResponse { retries: attempt, ..response });
                    }
                    continue;
                }
                // A restored cluster or a paused service executes no commands until an operator resumes it, so a retry cannot help.
                Ok(response) if matches!(response.problem(), "cluster-held" | "service-paused") => {
                    return Ok(HttpResponse { retries: attempt, ..response });
                }
                Ok(response) => match effect_to_retry(response.status, error.effect) {
                    Some(effect) => {
                        let status = response.status.to_string();
                        let answer = response.body["detail"].as_str().unwrap_or(&status);
                        RequestError { is_answer: true, ..self.error(node, effect, answer) }
                    }
                    None => return Ok(HttpResponse { retries: attempt, ..response }),
                },
                Err(error) => error,
            };
            if request.is_at_most_once && last.effect == RequestEffect::Unknown {
                return Err(last);
            }

            without_route = 0;
            tracing::debug!(path = request.path, error = %last, "retrying the request");
            last_of_node.insert(self.address(node), last.why.clone());
            error = last.after(error);
            tokio::time::sleep(Duration::from_millis(5 * u64::from(attempt.min(10) + 1))).await;
        }

        // The last error alone would blame a node that only waits for those that are down.
        if !error.is_answer && error.effect == RequestEffect::Unknown && last_of_node.len() > 1 {
            let each = Vec::from_iter(last_of_node.into_values()).join("; ");
            error.why = format!("no node answered within its share of {time_limit:?}: {each}");
        }
        Err(error)
    }

    /// Reads all these paths, and returns the sum of a field of the responses.
    ///
    /// # Errors
    /// As [`HttpClient::send`], or a response is unexpected. `time_limit` is that of one request.
    pub async fn sum(
        &self,
        paths: impl Iterator<Item = String>,
        field: &str,
        time_limit: Duration,
    ) -> Result<i64, RequestError> {
        let read = stream::iter(paths.enumerate()).map(async |(node, path)| {
            let response = self.send(node, &HttpRequest::get(&path), time_limit).await?;
            response.body[field].as_i64().ok_or_else(|| response.unexpected(&path))
        });
        read.buffer_unordered(CONCURRENCY).try_fold(0, async |sum, one| Ok(sum + one)).await
    }
}

/// The possible effect of a request that got a response with this status, if it should be sent again. `None`: the
/// response is final. `earlier`: the possible effect of earlier attempts.
fn effect_to_retry(status: u16, earlier: RequestEffect) -> Option<RequestEffect> {
    match status {
        // The node found no leader, or lost it. Another node, or the same one a little later, may find one.
        503 => Some(RequestEffect::None),
        502 | 504 => Some(RequestEffect::Unknown),
        // This attempt was refused: too many requests, or a full disk. An earlier one may still take effect.
        429 | 507 if earlier == RequestEffect::Unknown => Some(RequestEffect::None),
        _ => None,
    }
}

/// The last error of the chain. It is the most specific one, such as "Connection refused".
fn root_cause(error: &dyn Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_runtime::{
        axum::{self, Router, http::StatusCode},
        http::Problem,
    };
    use corduroy_tls::{Addresses, ClusterKey, NodeTls};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    #[tokio::test]
    async fn client_with_credentials_sends_its_token_over_tls() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let nodes = vec![listener.local_addr().expect("bound").to_string()];
        let key = ClusterKey::generate([7; 16]);
        let tls = NodeTls::new(&key, 1, &[]);
        let credentials = key.credentials(Addresses::default());
        let received = tokio::spawn(async move {
            let (stream, _) = listener.accept().await.expect("a connection");
            let tls = tls.expect("a valid key");
            let mut stream = tls.accept_client(stream, Protocol::Http1).await.expect("a client with TLS");
            let mut request = vec![0; 4096];
            let length = stream.read(&mut request).await.expect("a request");
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ntrue").await.expect("the client reads");
            stream.flush().await.expect("the client reads");
            String::from_utf8_lossy(&request[..length]).into_owned()
        });
        let client = HttpClient::with_credentials(nodes, &credentials, true).expect("valid credentials");
        let answer = client.send_once(0, &HttpRequest::get("/"), Duration::from_secs(60)).await.expect("an answer");
        assert_eq!(answer.body, true);
        let request = received.await.expect("no panic");
        assert!(request.contains(&format!("authorization: Bearer {}\r\n", credentials.token.as_str())), "{request}");
    }

    #[tokio::test]
    async fn answer_is_reported_rather_than_a_failed_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let node = listener.local_addr().expect("bound").to_string();
        let refusal = (StatusCode::SERVICE_UNAVAILABLE, r#"{"detail":"no majority"}"#);
        let routes = Router::new().fallback(move || async move { refusal });
        drop(tokio::spawn(async move { axum::serve(listener, routes).await }));
        let error_of = async |node: &str| {
            let client = HttpClient::new(vec![node.to_owned()]);
            client.send(0, &HttpRequest::get("/"), Duration::from_millis(300)).await.expect_err("no node is ready")
        };
        // Nothing listens at port 1.
        let answer = error_of(&node).await;
        let failure = error_of("127.0.0.1:1").await;
        for error in [answer.clone().after(failure.clone()), failure.after(answer)] {
            assert_eq!(error.to_string(), format!("{node}: no majority"));
        }
    }

    #[tokio::test]
    async fn request_that_must_not_be_repeated_ends_at_an_unknown_outcome() {
        let mut nodes = Vec::new();
        for status in [StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT, StatusCode::OK] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            nodes.push(listener.local_addr().expect("bound").to_string());
            let routes = Router::new().fallback(move || async move { status });
            drop(tokio::spawn(async move { axum::serve(listener, routes).await }));
        }

        let client = HttpClient::new(nodes);
        for (is_at_most_once, expected) in [(false, Ok(200)), (true, Err(RequestEffect::Unknown))] {
            let request = HttpRequest { is_at_most_once, ..HttpRequest::post("/", "key") };
            let sent = client.send(0, &request, Duration::from_secs(60)).await;
            assert_eq!(sent.map(|response| response.status).map_err(|error| error.effect), expected);
        }
    }

    #[tokio::test]
    async fn node_without_the_route_is_skipped() {
        let mut nodes = Vec::new();
        for route in ["/a", "/b"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            nodes.push(listener.local_addr().expect("bound").to_string());
            let missing = async |uri: axum::http::Uri| {
                Problem::new(crate::ProblemKind::NOT_FOUND, "no route").with("id", uri.path())
            };
            let routes = Router::new().route(route, axum::routing::get(async || "1")).fallback(missing);
            drop(tokio::spawn(async move { axum::serve(listener, routes).await }));
        }
        let client = HttpClient::new(nodes);
        for (path, status) in [("/a", 200), ("/b?x=1", 200), ("/c", 404)] {
            let sent = client.send(0, &HttpRequest::get(path), Duration::from_secs(60)).await;
            assert_eq!(sent.expect("a final response").status, status, "{path}");
        }
    }

    #[test]
    fn url_is_encrypted_unless_the_address_is_a_loopback_address() {
        for address in ["127.0.0.1:8001", "[::1]:8001", "localhost:8001"] {
            assert_eq!(url_of(address), format!("http://{address}"));
        }
        for address in ["a:8000", "10.0.0.1:8000", "[fd00::1]:8000"] {
            assert_eq!(url_of(address), format!("https://{address}"));
        }
    }

    #[test]
    fn refusal_after_an_unknown_outcome_is_not_final() {
        for status in [429, 507] {
            assert_eq!(effect_to_retry(status, RequestEffect::None), None);
            assert_eq!(effect_to_retry(status, RequestEffect::Unknown), Some(RequestEffect::None));
        }
        assert_eq!(effect_to_retry(503, RequestEffect::NotSent), Some(RequestEffect::None));
        assert_eq!(effect_to_retry(504, RequestEffect::NotSent), Some(RequestEffect::Unknown));
        assert_eq!(effect_to_retry(409, RequestEffect::Unknown), None, "a refusal by the service is final");
    }
}
