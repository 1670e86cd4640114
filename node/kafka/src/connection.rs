//! Serves a Kafka connection: first the SASL sign-in, then requests, which are answered in the order of their arrival.
//!
//! ```text
//! receive: reads a request, and submits it if it is a Produce ─▶ [64 requests] ─▶ respond: finishes one after the other
//! ```
//!
//! The protocol has no error for a request that cannot be decoded. So the connection is closed, and the node logs why.
//!
//! A `Stranger` is a client that has not signed in, and a `Session` is one that has. A `Memory` reserves part of the node's memory budget
//! for clients until it is dropped.
use crate::{
    codec::{Code, Field, Reader, frame, messages::*},
    configs,
    context::{Context, NoResponse, check_in_cluster, merge_repeated},
    fetch::{self, Positions},
    groups,
    list_offsets::list_offsets,
    offsets,
    produce::{self, Outcomes},
    topics,
};
use bytes::Bytes;
use corduroy_log::world::real::ClientStream;
use corduroy_runtime::{
    access::NotSignedIn,
    kafka_port::{KafkaPort, Memory, Session, Stranger},
};
use futures::future::BoxFuture;
use std::{io, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    sync::mpsc,
    task::JoinSet,
    time::{Instant, timeout},
};

/// The largest request before and after the sign-in.
const STRANGER_BYTES: usize = 4 << 10;
const REQUEST_BYTES: usize = 16 << 20;
/// Memory for a topic or partition of a request, until it is answered.
const ELEMENT_BYTES: usize = 1 << 10;
/// Memory for what a connection remembers of a partition: a position of its fetches, or the outcome of its last batch.
const REMEMBERED_BYTES: usize = 512;
const MAX_PIPELINED: usize = 64;
/// A member that waits for its group asks the coordinator again and again. So it counts as this many waiting calls.
const WAITS_OF_MEMBER: usize = 8;
/// Time for the sign-in, and for the rest of a request that has begun.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection without requests is closed after this time, as by Kafka.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Why a connection ends.
enum End {
    /// The node logs nothing.
    Quietly,
    Refused {
        client: String,
        why: String,
    },
}

impl From<io::Error> for End {
    fn from(_: io::Error) -> Self {
        End::Quietly
    }
}

impl End {
    fn of(RequestHeader { key, version, client_id, .. }: &RequestHeader, why: &str) -> Self {
        End::Refused {
            client: client_id.clone(),
            why: format!("closed at a request with key {key}, version {version}: {why}"),
        }
    }

    fn unreadable(why: &str) -> Self {
        End::Refused { client: String::new(), why: format!("closed at an invalid request: {why}") }
    }
}

/// Serves the port until it is dropped.
pub(crate) async fn serve(mut port: KafkaPort, auto_create_partitions: u32) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, stranger) = port.accept().await;
        while connections.try_join_next().is_some() {}
        connections.spawn(async move {
            if let Err(End::Refused { client, why }) = serve_connection(stream, &stranger, auto_create_partitions).await
            {
                stranger.warn(&client, &why);
            }
        });
    }
}

async fn serve_connection(
    mut stream: ClientStream,
    stranger: &Stranger,
    auto_create_partitions: u32,
) -> Result<(), End> {
    check_in_cluster(stranger.log())
        .await
        .map_err(|error| End::Refused { client: String::new(), why: error.to_string() })?;
    let session = match stranger.must_sign_in() {
        true => timeout(RECEIVE_TIMEOUT, sign_in(&mut stream, stranger)).await.map_err(io::Error::from)??,
        false => stranger.sign_in("").await.map_err(|_| End::Quietly)?,
    };

    let (input, output) = tokio::io::split(stream);
    let outcomes = Outcomes::default();
    let (queue, queued) = mpsc::channel(MAX_PIPELINED);
    let share = session.share().clone();
    let serve = async {
        tokio::select! {
            end = Box::pin(receive(BufReader::new(input), session, auto_create_partitions, &outcomes, queue)) => end,
            end = Box::pin(respond(output, queued, &outcomes)) => end,
        }
    };
    share.in_turns(serve).await
}

async fn read_length(input: &mut (impl AsyncRead + Unpin), max: usize) -> Result<usize, End> {
    match input.read_u32().await? as usize {
        length if length <= max => Ok(length),
        length if length >> 16 == 0x1603 => {
            Err(End::unreadable("the client uses TLS, and this node has no cluster key"))
        }
        length => Err(End::unreadable(&format!("it has {length} bytes, and the limit is {max}"))),
    }
}

/// The caller must have limited `length`, or reserved that much memory.
async fn read_bytes(input: &mut (impl AsyncRead + Unpin), length: usize) -> Result<Bytes, End> {
    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes).await?;
    Ok(bytes.into())
}

async fn write(output: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    output.write_all(bytes).await?;
    output.flush().await
}

fn decode(rest: &mut Reader) -> Result<(RequestHeader, Request), End> {
    let header = rest.read().map_err(End::unreadable)?;
    let request = Request::read(&header, rest).map_err(|why| End::of(&header, why))?;
    Ok((header, request))
}

fn encode(header: &RequestHeader, response: impl Field) -> Vec<u8> {
    frame(&header.correlation_id, &response, header.version)
}

/// SASL with the mechanism PLAIN (RFC 4616). The password is a token, and the user name is ignored.
async fn sign_in(stream: &mut ClientStream, stranger: &Stranger) -> Result<Session, End> {
    // After a handshake of version 0, the next message and its answer have no headers.
    let mut is_bare = false;
    let (header, message) = loop {
        let length = read_length(stream, STRANGER_BYTES).await?;
        let bytes = read_bytes(stream, length).await?;
        if is_bare {
            break (None, bytes);
        }

        let response = match decode(&mut Reader::new(bytes, 0))? {
            (header, Request::ApiVersions(_)) => encode(&header, ApiVersionsResponse),
            (header, Request::SaslHandshake(SaslHandshake { mechanism })) => {
                let error = if mechanism == "PLAIN" { Code::NONE } else { Code::UNSUPPORTED_SASL_MECHANISM };
                is_bare = error == Code::NONE && header.version == 0;
                encode(&header, SaslHandshakeResponse { error, mechanisms: vec!["PLAIN".into()] })
            }
            (header, Request::SaslAuthenticate(SaslAuthenticate { message })) => break (Some(header), message),
            (header, _) => {
                return Err(End::of(&header, "the client has not signed in: set security.protocol=SASL_SSL"));
            }
        };
        write(stream, &response).await?;
    };

    let token = message.splitn(3, |byte| *byte == 0).nth(2).and_then(|token| str::from_utf8(token).ok());
    let session = stranger.sign_in(token.unwrap_or_default()).await;

    let response = match (&session, &header) {
        (Ok(_), Some(header)) => encode(header, SaslAuthenticateResponse::default()),
        (Ok(_), None) => vec![0; 4],
        // Close without a response: clients treat a SASL error as final, but retry after a lost connection.
        (Err(NotSignedIn::Unavailable | NotSignedIn::OverQuota), _) | (Err(_), None) => Vec::new(),
        (Err(why), Some(header)) => encode(
            header,
            SaslAuthenticateResponse {
                error: Code::SASL_AUTHENTICATION_FAILED,
                text: Some(why.to_string()),
                ..Default::default()
            },
        ),
    };
    write(stream, &response).await?;
    session.map_err(|why| End::Refused { client: header.unwrap_or_default().client_id, why: why.to_string() })
}

/// A request that waits for those before it.
struct Queued<'c> {
    cx: Context,
    work: Work<'c>,
    received_at: Instant,
    memory: [Memory; 2],
}

enum Work<'c> {
    Appends { response: BoxFuture<'c, ProduceResponse>, is_awaited: bool },
    Other(Request),
}

async fn receive<'c>(
    mut input: impl AsyncRead + Unpin,
    session: Session,
    auto_create_partitions: u32,
    outcomes: &'c Outcomes,
    queue: mpsc::Sender<Queued<'c>>,
) -> Result<(), End> {
    loop {
        let length = read_length(&mut input, REQUEST_BYTES).await?;
        let read = async {
            // Twice the length, because decoding copies the texts of a request.
            let buffer = session.memory(2 * length).await;
            Ok::<_, End>((read_bytes(&mut input, length).await?, buffer))
        };
        let (bytes, buffer) = timeout(RECEIVE_TIMEOUT, read).await.map_err(io::Error::from)??;
        let received_at = Instant::now();

        let mut rest = Reader::new(bytes, 0);
        let (header, request) = decode(&mut rest)?;
        let mut cx = Context { session: session.for_request(request.name()), header, auto_create_partitions };
        cx.session.renew().map_err(|denied| End::of(&cx.header, &denied.to_string()))?;
        let elements = timeout(RECEIVE_TIMEOUT, session.memory((rest.elements() + 1) * ELEMENT_BYTES))
            .await
            .map_err(io::Error::from)?;

        let work = match request {
            Request::Produce(request) => {
                Work::Appends { is_awaited: request.acks != 0, response: produce::submit(&cx, outcomes, request).await }
            }
            other => Work::Other(other),
        };
        queue.send(Queued { cx, work, received_at, memory: [buffer, elements] }).await.map_err(|_| End::Quietly)?;
    }
}

/// State that a connection keeps between its requests.
#[derive(Default)]
struct Remembered {
    positions: Positions,
    member_id: Option<String>,
    /// For the positions and the outcomes of this many partitions.
    memory: Vec<Memory>,
    partitions: usize,
}

impl Remembered {
    /// Reserves memory if the tables of the connection have grown.
    fn reserve(&mut self, session: &Session, outcomes: &Outcomes) -> Result<(), NoResponse> {
        let partitions = self.positions.capacity() + outcomes.capacity();
        if partitions > self.partitions {
            self.memory.push(
                session.try_memory((partitions - self.partitions) * REMEMBERED_BYTES).ok_or(NoResponse::NoMemory)?,
            );
            self.partitions = partitions;
        }
        Ok(())
    }
}

async fn respond(
    mut output: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<Queued<'_>>,
    outcomes: &Outcomes,
) -> Result<(), End> {
    let mut remembered = Remembered::default();
    // A request that can undo a later change, such as an offset commit, is refused if it is too old (`check_recent`): the client may have
    // given up and continued at another node. The age counts from `on_time_at`, when the last request other than a Fetch finished without
    // being too old. `fetched_at` is when the last Fetch finished.
    let mut on_time_at = Instant::now();
    let mut fetched_at = Instant::now();

    while let Ok(Some(Queued { mut cx, work, received_at, memory })) = timeout(IDLE_TIMEOUT, queue.recv()).await {
        // Some clients send a commit behind a waiting Fetch on the same connection. That wait does not count towards its age.
        let is_commit = matches!(work, Work::Other(Request::OffsetCommit(_)));
        let is_fetch = matches!(work, Work::Other(Request::Fetch(_)));
        cx.session.count_age_from(if is_commit { on_time_at.max(fetched_at) } else { on_time_at }.into_std());

        let response = match work {
            Work::Appends { response, is_awaited: true } => Ok(encode(&cx.header, response.await)),
            // With `acks=0` there is no response. So a failure closes the connection, which makes the producer look up the leader again.
            Work::Appends { response, .. } => {
                let results = response.await.topics.into_iter().flat_map(|topic| topic.partitions);
                results
                    .filter_map(|result| result.text)
                    .next()
                    .map_or(Ok(Vec::new()), |text| Err(NoResponse::AppendFailed(text)))
            }
            Work::Other(request) => {
                let access_lost = cx.session.clone().access_lost();
                tokio::select! {
                    biased;
                    response = Box::pin(answer(&mut cx, &mut remembered, request)) => response,
                    denied = access_lost => Err(NoResponse::AccessLost(denied)),
                }
            }
        };
        let response = response.map_err(|why| End::of(&cx.header, &why.to_string()))?;

        cx.session.count_request(received_at.elapsed());
        if is_fetch {
            fetched_at = Instant::now();
        } else if cx.session.entrance().check_recent().is_ok() {
            on_time_at = Instant::now();
        } else if is_commit && queue.len() == MAX_PIPELINED {
            return Err(End::of(&cx.header, "it is late, and so are the requests that wait in the socket"));
        }

        drop(memory);
        remembered.reserve(&cx.session, outcomes).map_err(|why| End::of(&cx.header, &why.to_string()))?;
        let memory = cx.session.try_memory(response.len());
        if memory.is_none() && response.len() > STRANGER_BYTES {
            return Err(End::of(&cx.header, &NoResponse::NoMemory.to_string()));
        }
        write(&mut output, &response).await?;
    }
    Ok(())
}

/// Carries out a request other than Produce, and encodes its response.
async fn answer(cx: &mut Context, remembered: &mut Remembered, mut request: Request) -> Result<Vec<u8>, NoResponse> {
    // The sender's rights may have changed while the request waited in the queue.
    cx.session.renew().map_err(NoResponse::AccessLost)?;
    if let Request::Metadata(_) | Request::FindCoordinator(_) = request {
        check_in_cluster(cx.log()).await.map_err(NoResponse::NotInCluster)?;
    }

    match &mut request {
        Request::Fetch(request) => merge_repeated(&mut request.topics, |partition| partition.index),
        Request::OffsetCommit(request) => merge_repeated(&mut request.topics, |partition| partition.index),
        _ => {}
    }
    let is_member = matches!(request, Request::JoinGroup(_) | Request::SyncGroup(_));
    let begin_wait = || cx.session.entrance().begin_wait(WAITS_OF_MEMBER).ok_or(NoResponse::TooManyWaits);
    let _waiting = is_member.then(begin_wait).transpose()?;

    let header = &cx.header;
    Ok(match request {
        Request::ApiVersions(_) => encode(header, ApiVersionsResponse),
        Request::Metadata(request) => encode(header, topics::metadata(cx, request).await?),
        Request::CreateTopics(request) => encode(header, topics::create(cx, request).await),
        Request::CreatePartitions(request) => encode(header, topics::add_partitions(cx, request).await),
        Request::DeleteTopics(request) => encode(header, topics::delete(cx, request).await),
        Request::DescribeConfigs(request) => encode(header, configs::describe(cx, request).await),
        Request::AlterConfigs(request) => encode(header, configs::replace(cx, request).await),
        Request::IncrementalAlterConfigs(request) => encode(header, configs::change(cx, request).await),
        Request::DescribeLogDirs(request) => encode(header, topics::describe_log_dirs(cx, request)),
        Request::InitProducerId(request) => encode(header, produce::init_producer(cx, request)),
        Request::Produce(_) => unreachable!("it is submitted when it is received"),
        Request::Fetch(request) => {
            let response = fetch::fetch(cx, &mut remembered.positions, request).await?;
            encode(&cx.header, response)
        }
        Request::ListOffsets(request) => encode(header, list_offsets(cx, request).await),
        Request::FindCoordinator(request) => encode(header, groups::find_coordinator(cx, request).await),
        Request::JoinGroup(request) => encode(header, groups::join(cx, &mut remembered.member_id, request).await),
        Request::SyncGroup(request) => encode(header, groups::sync(cx, request).await),
        Request::Heartbeat(request) => encode(header, groups::heartbeat(cx, request).await),
        Request::LeaveGroup(request) => encode(header, groups::leave(cx, request).await),
        Request::ListGroups(request) => encode(header, groups::list(cx, request).await),
        Request::DescribeGroups(request) => encode(header, groups::describe(cx, request).await?),
        Request::DeleteGroups(request) => encode(header, groups::delete(cx, request).await),
        Request::OffsetCommit(request) => encode(header, offsets::commit(cx, request).await),
        Request::OffsetFetch(request) => encode(header, offsets::fetch(cx, request).await),
        Request::OffsetDelete(request) => encode(header, offsets::delete(cx, request).await),
        Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => {
            return Err(NoResponse::UnexpectedSignIn);
        }
    })
}
