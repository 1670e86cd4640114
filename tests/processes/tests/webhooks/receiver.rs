//! An HTTP server that webhooks call. It records the calls, and responds with the status that a test has set.
use corduroy_runtime::axum::{
    self, Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri, header},
    response::{IntoResponse, Response},
    serve::Listener,
};
use corduroy_webhooks::signature::{Secret, Secrets};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// A call that the server has received.
#[derive(Clone, Debug)]
pub struct ReceivedCall {
    pub path: String,
    pub id: String,
    /// Name of the secret that it is signed with, or why the signature is not accepted.
    pub issuer: Result<String, String>,
    pub content_type: String,
    pub body: Value,
    /// The body as it came.
    pub text: String,
    pub at: Instant,
}

/// Statuses of the responses at a path: `first` for `times` calls, and `then` for the following ones.
#[derive(Clone, Copy)]
struct StatusPlan {
    first: u16,
    times: usize,
    then: u16,
}

#[derive(Default)]
struct Inner {
    calls: Mutex<Vec<ReceivedCall>>,
    statuses: Mutex<BTreeMap<String, StatusPlan>>,
    known: Secrets,
}

#[derive(Clone)]
pub struct Receiver {
    inner: Arc<Inner>,
    /// URL without a path, such as `http://127.0.0.1:8080`.
    address: String,
}

impl Receiver {
    /// Listens on this machine until the test ends.
    pub async fn start(known: &[(&str, &str)]) -> Self {
        Receiver::at("http", tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap(), known)
    }

    /// Serves on an existing listener, plain or with TLS.
    pub fn at(scheme: &str, listener: impl Listener<Addr = SocketAddr>, known: &[(&str, &str)]) -> Self {
        let known = known.iter().map(|(name, secret)| ((*name).to_owned(), Secret::parse(secret).unwrap())).collect();
        let inner = Arc::new(Inner { known, ..Inner::default() });
        let address = format!("{scheme}://{}", listener.local_addr().unwrap());
        let router = Router::new().fallback(take).with_state(inner.clone());
        drop(tokio::spawn(async move { axum::serve(listener, router).await }));
        Receiver { inner, address }
    }

    pub fn url(&self, path: &str) -> String {
        format!("{}{path}", self.address)
    }

    /// Sets the status for all further calls at a path.
    pub fn respond(&self, path: &str, status: u16) {
        self.respond_then(path, status, usize::MAX, status);
    }

    /// Sets the status `first` for the next `times` calls at a path, and `then` for later ones.
    pub fn respond_then(&self, path: &str, first: u16, times: usize, then: u16) {
        self.inner.statuses.lock().unwrap().insert(path.into(), StatusPlan { first, times, then });
    }

    /// The calls at a path, in order.
    pub fn calls(&self, path: &str) -> Vec<ReceivedCall> {
        self.inner.calls.lock().unwrap().iter().filter(|call| call.path == path).cloned().collect()
    }

    /// Waits until there are `count` calls at a path, and returns them.
    pub async fn wait_for(&self, path: &str, count: usize) -> Vec<ReceivedCall> {
        let deadline = Instant::now() + super::TIMEOUT;
        loop {
            let calls = self.calls(path);
            if calls.len() >= count {
                return calls;
            }
            assert!(Instant::now() < deadline, "{path}: {} of {count} calls: {calls:?}", calls.len());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn take(State(inner): State<Arc<Inner>>, uri: Uri, headers: HeaderMap, body: Bytes) -> Response {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let issuer = inner.known.issuer(header, &body, now).map(str::to_owned).map_err(|doubt| doubt.to_string());
    let path = uri.path().to_owned();
    let id = header("webhook-id").unwrap_or_default().to_owned();
    let content_type = header("content-type").unwrap_or_default().to_owned();
    let text = String::from_utf8(body.to_vec()).unwrap();
    let body = serde_json::from_slice(&body).unwrap();
    let mut statuses = inner.statuses.lock().unwrap();
    let status = statuses.get_mut(&path).map_or(200, |planned| {
        let status = if planned.times > 0 { planned.first } else { planned.then };
        planned.times = planned.times.saturating_sub(1);
        status
    });
    inner.calls.lock().unwrap().push(ReceivedCall { path, id, issuer, content_type, body, text, at: Instant::now() });
    (StatusCode::from_u16(status).unwrap(), [(header::LOCATION, "/elsewhere")]).into_response()
}
