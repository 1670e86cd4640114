//! The loads of the heavy client. Each spawns tasks that run until their runtime ends.
use super::{
    TIMEOUT,
    heavy::{NAME, Route, Tally, frame},
};
use crate::suite::commands::SERVICE;
use bytes::Bytes;
use clap::ValueEnum;
use corduroy::cli::{Failure, HttpRequest};
use corduroy_client::NewRecord;
use corduroy_proto::v1::{AppendRequest, ReadRequest, SubscribeRequest, SubscribeStart, subscribe_request};
use corduroy_runtime::axum::body::Body;
use futures::{StreamExt as _, stream};
use prost::Message as _;
use serde::Serialize;
use std::{convert::Infallible, fmt, future::pending, sync::Arc};
use tonic::{Code, Status};

/// Bytes of the largest page, and of the window of a response that is read.
const PAGE: u32 = 4 << 20;
/// Streams per connection, for the loads that keep them open.
const STREAMS: usize = 100;

/// What the heavy client does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Load {
    /// Append batches of 4 MB over 4 gRPC connections.
    LargeAppends,
    /// Append records of 900 kB over 4 HTTP connections, spread over all nodes.
    HttpAppends,
    /// Send 16 appends of 2 million empty records at once, without the right to write.
    RefusedAppends,
    /// Read 32 pages of empty records at once.
    EmptyReads,
    /// Request 1000 pages of 4 MB, and never read the responses.
    SlowReaders,
    /// Keep 200 cursor commits in flight.
    Commits,
    /// Keep 100 commands in flight.
    Commands,
    /// Follow the topic of the light client with 4000 subscriptions.
    Subscriptions,
}

impl Load {
    /// The only rule of the heavy client.
    pub(super) fn rule(self, topic: &str) -> String {
        match self {
            Load::LargeAppends | Load::HttpAppends => format!("write:{topic}"),
            Load::Commands => format!("write:{SERVICE}"),
            _ => format!("read:{topic}"),
        }
    }

    /// Whether the load sends new requests all the time. The others keep their first ones open.
    pub(super) fn is_repeated(self) -> bool {
        !matches!(self, Load::SlowReaders | Load::Subscriptions)
    }

    /// Whether the load gets work done, so that its requests per second are a throughput.
    pub(super) fn has_throughput(self) -> bool {
        self.is_repeated() && self != Load::RefusedAppends
    }

    /// Appends the records that the load needs in its topic.
    pub(super) async fn fill(self, route: &Route) -> Result<(), Failure> {
        let (batches, batch) = match self {
            Load::EmptyReads => (10, vec![NewRecord::default(); 50_000]),
            Load::SlowReaders => (8, vec![megabyte_record()]),
            Load::Commits => (1, vec![NewRecord::default()]),
            _ => return Ok(()),
        };

        for _ in 0..batches {
            route.operator.append(&route.topic, Some(0), batch.clone()).await?;
        }
        Ok(())
    }

    /// Starts the load on the current runtime. `end_offset` is that of its topic.
    pub(super) fn spawn(self, route: &Route, end_offset: u64, tally: &Arc<Tally>) -> Result<(), Failure> {
        let spawner = Spawner { route, tally };
        match self {
            Load::LargeAppends => spawner.large_appends()?,
            Load::HttpAppends => spawner.http_appends(),
            Load::RefusedAppends => spawner.refused_appends()?,
            Load::EmptyReads => spawner.empty_reads()?,
            Load::SlowReaders => spawner.slow_readers()?,
            Load::Commits => spawner.commits(),
            Load::Commands => spawner.commands(),
            Load::Subscriptions => spawner.subscriptions(end_offset)?,
        }
        Ok(())
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no load is hidden").get_name())
    }
}

/// Spawns the tasks of a load.
struct Spawner<'a> {
    route: &'a Route,
    tally: &'a Arc<Tally>,
}

impl Spawner<'_> {
    fn large_appends(&self) -> Result<(), Failure> {
        self.repeat_grpc(4, "Append", &self.append_request(megabyte_record(), 4), &[Code::Ok])
    }

    fn http_appends(&self) {
        let body = json_record(900_000);
        for node in 0..4 {
            let path = format!("/_corduroy/topics/{}/records", self.route.topic);
            self.repeat_http(node, "POST", path, vec![body.clone()]);
        }
    }

    /// A node counts the memory of a request before it decodes the topic, so either check can refuse it.
    fn refused_appends(&self) -> Result<(), Failure> {
        let request = self.append_request(NewRecord::default(), 2_000_000);
        self.repeat_grpc(16, "Append", &request, &[Code::PermissionDenied, Code::ResourceExhausted])
    }

    fn empty_reads(&self) -> Result<(), Failure> {
        self.repeat_grpc(32, "Read", &self.read_request(), &[Code::Ok])
    }

    /// The window is so small that a response stays in the memory of the node.
    fn slow_readers(&self) -> Result<(), Failure> {
        let request = self.read_request();
        for _ in 0..10 {
            for mut connection in vec![self.route.connect(1024)?; STREAMS] {
                let request = request.clone();
                let tally = self.tally.clone();
                tokio::spawn(async move {
                    let response = connection.call("Read", Body::from(request)).await;
                    let result = response.as_ref().map(|_| ()).map_err(ToString::to_string);
                    tally.count(result).await;

                    pending::<()>().await;
                    drop(response);
                });
            }
        }
        Ok(())
    }

    /// The offsets alternate, so that each commit changes its cursor.
    fn commits(&self) {
        for number in 0..200 {
            let path = format!("/_corduroy/topics/{}/partitions/0/cursors/{NAME}%2F{number}", self.route.topic);
            let bodies = vec![Bytes::from(r#"{"offset":1}"#), Bytes::from(r#"{"offset":0}"#)];
            self.repeat_http(self.route.node, "PUT", path, bodies);
        }
    }

    fn commands(&self) {
        for key in 0..100 {
            self.repeat_http(self.route.node, "POST", format!("/counters/{key}"), vec![Bytes::from(r#"{"amount":1}"#)]);
        }
    }

    fn subscriptions(&self, offset: u64) -> Result<(), Failure> {
        let topic = self.route.topic.clone();
        let start = SubscribeStart { topic, offset, credit_bytes: 1 << 40, ..SubscribeStart::default() };
        let start = SubscribeRequest { message: Some(subscribe_request::Message::Start(start)) };
        let start = frame(&start.encode_to_vec());

        for _ in 0..40 {
            for mut connection in vec![self.route.connect(PAGE)?; STREAMS] {
                let requests = stream::iter([Ok::<_, Infallible>(start.clone())]).chain(stream::pending());
                let tally = self.tally.clone();
                tokio::spawn(async move {
                    let body = match connection.call("Subscribe", Body::from_stream(requests)).await {
                        Ok(body) => body,
                        Err(status) => return tally.count(Err(status.to_string())).await,
                    };

                    tally.count(Ok(())).await;
                    drain(body).await.ok();
                    tally.count_ended_stream().await;
                });
            }
        }
        Ok(())
    }

    /// Encodes an append of `count` equal records. Protobuf merges messages that follow each other, so one record is encoded once.
    fn append_request(&self, record: NewRecord, count: usize) -> Bytes {
        let head = AppendRequest { topic: self.route.topic.clone(), partition: Some(0), ..AppendRequest::default() };
        let record = AppendRequest { records: vec![record], ..AppendRequest::default() };
        frame(&[head.encode_to_vec(), record.encode_to_vec().repeat(count)].concat())
    }

    /// Encodes a read of the largest page at the beginning of the topic.
    fn read_request(&self) -> Bytes {
        let topic = self.route.topic.clone();
        frame(&ReadRequest { topic, max_bytes: Some(u64::from(PAGE)), ..ReadRequest::default() }.encode_to_vec())
    }

    /// Repeats a call on each of several connections. A call succeeds if it ends with one of the `intended` codes.
    fn repeat_grpc(
        &self,
        connections: usize,
        method: &'static str,
        request: &Bytes,
        intended: &'static [Code],
    ) -> Result<(), Failure> {
        for _ in 0..connections {
            let mut connection = self.route.connect(PAGE)?;
            let request = request.clone();
            let tally = self.tally.clone();
            tokio::spawn(async move {
                loop {
                    let result = match connection.call(method, Body::from(request.clone())).await {
                        Ok(body) => drain(body).await,
                        Err(status) => Err(status),
                    };

                    let status = result.err().unwrap_or_else(|| Status::ok("the call was accepted"));
                    tally.count(if intended.contains(&status.code()) { Ok(()) } else { Err(status.to_string()) }).await;
                }
            });
        }
        Ok(())
    }

    /// Repeats a request at one node, with these bodies in turn. Numbers beyond the last node wrap around.
    fn repeat_http(&self, node: usize, method: &'static str, path: String, bodies: Vec<Bytes>) {
        let http = self.route.http.clone();
        let tally = self.tally.clone();
        tokio::spawn(async move {
            for body in bodies.into_iter().cycle() {
                let request = HttpRequest { method, path: &path, body: Some(body), ..HttpRequest::default() };
                let response = http.send_once(node, &request, TIMEOUT).await;
                let result = response.and_then(|response| response.success(&path));
                tally.count(result.map(drop).map_err(|error| error.to_string())).await;
            }
        });
    }
}

/// Reads a response to its end, without decoding it. Fails if it has no message, as when the node has no memory for it.
async fn drain(body: Body) -> Result<(), Status> {
    let mut chunks = body.into_data_stream();
    let mut bytes = 0;
    while let Some(chunk) = chunks.next().await {
        bytes += chunk.map_err(|error| Status::unavailable(error.to_string()))?.len();
    }
    if bytes == 0 { Err(Status::unavailable("the response has no message")) } else { Ok(()) }
}

fn megabyte_record() -> NewRecord {
    NewRecord::new(vec![b'a'; 1_000_000])
}

/// Returns the body of an HTTP append of one record, whose value has this number of bytes.
pub(super) fn json_record(bytes: usize) -> Bytes {
    format!(r#"[{{"value":"{}"}}]"#, "a".repeat(bytes)).into()
}
