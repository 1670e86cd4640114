//! The heavy client: its thread, its connections, and the count of its requests.
//!
//! It sends gRPC messages as bytes that were encoded once, and decodes no response. So it takes little CPU time from the nodes.
use super::{TIMEOUT, load::Load};
use crate::suite::cluster::Cluster;
use bytes::Bytes;
use corduroy::cli::{Failure, HttpClient};
use corduroy_client::{Client, Consistency, Credentials, ReadOptions};
use corduroy_runtime::axum::body::Body;
use corduroy_tls::{ClientTls, Connector, Protocol};
use std::{
    future::poll_fn,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::{runtime::Runtime, time::sleep};
use tonic::{
    Status,
    codegen::{Service as _, http},
    transport::{Channel, Endpoint},
};

/// Name of the heavy client. Its cursors begin with it.
pub(super) const NAME: &str = "heavy";
/// Pause after a request that failed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Flow-control window of a connection in bytes. It is so large that only the windows of streams matter.
const CONNECTION_WINDOW: u32 = 1 << 30;

/// Where the requests of the heavy client go.
pub(super) struct Route {
    pub(super) topic: String,
    /// A client with the cluster key, to prepare the topic.
    pub(super) operator: Client,
    /// An HTTP client of all nodes, with the token of the heavy client.
    pub(super) http: HttpClient,
    /// The number of its node in `http`.
    pub(super) node: usize,
    /// The gRPC address of that node.
    grpc: String,
    credentials: Credentials,
}

impl Route {
    pub(super) async fn new(
        cluster: &Cluster,
        node: u64,
        topic: String,
        credentials: Credentials,
    ) -> Result<Self, Failure> {
        let operator = cluster.client(16 << 20).await?;
        let http = HttpClient::with_credentials(cluster.http(), &credentials, false).map_err(Failure::refused)?;
        Ok(Route { topic, operator, http, node: node as usize - 1, grpc: cluster.node(node).grpc(), credentials })
    }

    /// Creates a gRPC connection, which opens at its first use. The node may send `window` bytes of a response before they are read.
    pub(super) fn connect(&self, window: u32) -> Result<Connection, Failure> {
        let tls = ClientTls::new(&self.credentials).map_err(Failure::refused)?;
        let endpoint = Endpoint::from_shared(format!("http://{}", self.grpc)).map_err(Failure::refused)?;
        let endpoint = endpoint.initial_stream_window_size(window).initial_connection_window_size(CONNECTION_WINDOW);

        let channel = endpoint.connect_with_connector_lazy(Connector::new(Some(tls), Protocol::Grpc, TIMEOUT));
        Ok(Connection { channel, authorization: format!("Bearer {}", self.credentials.token.as_str()) })
    }

    /// Returns the end of the topic on the node of the heavy client.
    async fn end_offset(&self) -> Result<u64, Failure> {
        let node = Some(self.grpc.clone());
        let options = ReadOptions { consistency: Consistency::Stale, node, ..ReadOptions::default() };
        Ok(self.operator.offsets(&self.topic, 0, &options).await?.end)
    }
}

/// A gRPC connection with the token of the heavy client.
#[derive(Clone)]
pub(super) struct Connection {
    channel: Channel,
    authorization: String,
}

impl Connection {
    /// Calls a method of the service `Log`, and returns the body of the response unread. A call that fails before its first message
    /// has its status in the headers, and returns it as an error.
    pub(super) async fn call(&mut self, method: &str, body: Body) -> Result<Body, Status> {
        let request = http::Request::post(format!("/corduroy.v1.Log/{method}"))
            .version(http::Version::HTTP_2)
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("authorization", self.authorization.as_str())
            .body(tonic::body::Body::new(body))
            .expect("the method and the token are ASCII");

        let broken = |error: tonic::transport::Error| Status::unavailable(format!("{error:?}"));
        poll_fn(|context| self.channel.poll_ready(context)).await.map_err(broken)?;
        let response = self.channel.call(request).await.map_err(broken)?;

        match Status::from_header_map(response.headers()) {
            Some(status) => Err(status),
            None => Ok(Body::new(response.into_body())),
        }
    }
}

/// Puts the prefix of gRPC before an encoded message: a flag for compression, and the length.
pub(super) fn frame(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes()[..], message].concat().into()
}

/// Counts the requests of a load. A request succeeds if it has the result that the load intends, which can be a refusal.
#[derive(Default)]
pub(super) struct Tally {
    succeeded: AtomicU64,
    failed: AtomicU64,
    last_failure: Mutex<Option<String>>,
}

impl Tally {
    /// Counts a request, and pauses if it has failed.
    pub(super) async fn count(&self, result: Result<(), String>) {
        let Err(why) = result else {
            self.succeeded.fetch_add(1, Relaxed);
            return;
        };

        self.failed.fetch_add(1, Relaxed);
        *self.last_failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(why);
        sleep(RETRY_PAUSE).await;
    }

    /// Counts a stream as failed, after it was counted as a success.
    pub(super) async fn count_ended_stream(&self) {
        self.succeeded.fetch_sub(1, Relaxed);
        self.count(Err("the node has ended a stream".to_owned())).await;
    }

    pub(super) fn succeeded(&self) -> u64 {
        self.succeeded.load(Relaxed)
    }

    pub(super) fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }

    pub(super) fn last_failure(&self) -> Option<String> {
        self.last_failure.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Runs `work`. Returns its result, and the requests per second that succeeded meanwhile.
    pub(super) async fn rate_during<T>(&self, work: impl Future<Output = T>) -> (T, f64) {
        let began = Instant::now();
        let before = self.succeeded();
        let result = work.await;
        (result, self.succeeded().saturating_sub(before) as f64 / began.elapsed().as_secs_f64())
    }

    /// Waits until more than `count` requests have succeeded. Fails after [`TIMEOUT`].
    pub(super) async fn wait_beyond(&self, count: u64) -> Result<(), Failure> {
        let began = Instant::now();
        while self.succeeded() <= count {
            if began.elapsed() > TIMEOUT {
                let why = self.last_failure().unwrap_or_else(|| "no response".to_owned());
                return Err(Failure::refused(format!("no request had the intended result within {TIMEOUT:?}: {why}")));
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }
}

/// A running load. It has its own thread, so that its tasks do not delay those of the light client. Dropping it ends the load.
pub(super) struct HeavyClient {
    /// `None` only while this is dropped.
    runtime: Option<Runtime>,
    tally: Arc<Tally>,
}

impl HeavyClient {
    pub(super) async fn start(load: Load, route: Route) -> Result<Self, Failure> {
        let end_offset = route.end_offset().await?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(|error| Failure::start(format!("cannot start a runtime: {error}")))?;
        let handle = runtime.handle().clone();
        let client = HeavyClient { runtime: Some(runtime), tally: Arc::default() };

        // Tasks and connections belong to the runtime that is entered when they are created.
        let _entered = handle.enter();
        load.spawn(&route, end_offset, &client.tally)?;
        Ok(client)
    }

    pub(super) fn tally(&self) -> Arc<Tally> {
        self.tally.clone()
    }
}

impl Drop for HeavyClient {
    fn drop(&mut self) {
        // A runtime that is simply dropped waits for its thread, which async code must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
