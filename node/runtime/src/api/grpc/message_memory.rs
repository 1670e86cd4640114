//! Limits the memory that slow gRPC clients hold: requests that have arrived only in part, and responses that the client does
//! not read. With HTTP/2, a client can delay 1024 of each on one connection and still answer all pings.
//!
//! ```text
//! request ──▶ RequestBody: holds memory for a message that is incomplete ──▶ handler
//!    client ◀── bytes with their memory, until they are sent ◀── ResponseBody ◀──┘
//! ```
//!
//! When memory runs out, new messages are refused with `RESOURCE_EXHAUSTED`, and connections that have delayed a message for
//! [`DELAY`] are closed. While there is enough memory, delays are allowed, because a consumer that pauses causes them, too.
//!
//! A separate quota, the *backlog*, covers a call whose handler has stopped reading its requests: the bytes that HTTP/2 may
//! buffer for it, and the append that it has already decoded.
//!
//! Each principal (named client) gets only a share of the memory and of the calls. Anonymous calls have a separate pool.
use super::{STREAM_WINDOW, error_codes::Failure};
use crate::security::{
    access::{NotSignedIn, Principal, Quota, QuotaPermit},
    authentication::anonymous::{AnonymousRequest, keep_with, request_bytes},
};
use axum::{
    body::{Body, Bytes},
    extract::Request,
    http::HeaderMap,
    middleware::{self, Next},
};
use corduroy_log::world::real::ClientConnection;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::{
    convert::Infallible,
    mem,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{sync::oneshot, time::timeout};
use tonic::{Status, service::Routes};

/// Memory for incomplete requests, in bytes per port.
const REQUESTS: usize = 256 << 20;
/// Memory for responses that are not taken, in bytes per port. A subscription that waits for its client has up to seven
/// responses of about 512 KiB, or four if memory is scarce, so hundreds of them have enough.
const RESPONSES: usize = 1 << 30;
/// Memory for calls in progress, with their headers, in bytes per port. That is about 20,000 usual ones.
const CALLS: usize = 512 << 20;
/// Responses up to this size in bytes are not counted, and so not refused. The answers to appends are smaller: tonic
/// sends those of a stream in pieces of 32 KiB.
const SMALL: u64 = 40 << 10;
/// Maximum bytes that are counted for one message. Larger requests are refused when they are decoded.
const LARGEST: u32 = 16 << 20;
/// How long a client may delay a message when others need the memory.
const DELAY: Duration = Duration::from_secs(30);

/// Memory for messages of all clients in one direction.
#[derive(Clone, Debug)]
struct MemoryPool {
    quota: Quota,
    /// The principal whose share is used.
    principal: Arc<str>,
    allowed_delay: Duration,
}

/// Memory of one message. Free again when this is dropped.
#[derive(Debug)]
pub(super) struct Reservation {
    _bytes: QuotaPermit,
    /// Ends the task that watches the delay.
    _in_use: oneshot::Sender<Infallible>,
}

/// Memory for the responses of one call. The request has it in its extensions, for handlers that queue responses.
#[derive(Clone, Debug)]
pub(super) struct ResponseMemory {
    pool: MemoryPool,
    connection: ClientConnection,
    /// Memory of the responses that are encoded next.
    queued: Arc<Mutex<Vec<Reservation>>>,
}

/// Limits the memory of the messages of all calls.
pub(super) fn limit(routes: Routes, backlog: &Quota) -> Routes {
    limit_to(routes, backlog.clone(), MemoryPool::new(REQUESTS, DELAY), MemoryPool::new(RESPONSES, DELAY))
}

fn limit_to(routes: Routes, backlog: Quota, requests: MemoryPool, responses: MemoryPool) -> Routes {
    let calls = Quota::new(CALLS);
    let wrap = move |request: Request, next: Next| {
        let (parts, body) = request.into_parts();
        let principal: Arc<str> = parts.extensions.get().map_or("", Principal::name).into();
        let call = calls.take(&principal, request_bytes(&parts));
        let mut request = Request::from_parts(parts, body);
        let [requests, responses] = [&requests, &responses].map(|pool| pool.of(&principal));
        let backlog = backlog.clone();

        async move {
            if request.extensions().get::<AnonymousRequest>().is_some() {
                return next.run(request).await;
            }
            let Some(call) = call else {
                return Failure::not_signed_in(NotSignedIn::OverQuota).into_status().into_http();
            };

            let connection = request.extensions().get::<ClientConnection>().cloned().unwrap_or_default();
            let memory = ResponseMemory { pool: responses, connection: connection.clone(), queued: Arc::default() };
            request.extensions_mut().insert(memory.clone());
            let request = request.map(|body| Body::new(RequestBody::new(body, requests, backlog, connection)));
            next.run(request).await.map(|body| Body::new(ResponseBody { body, memory, call: Some(Arc::new(call)) }))
        }
    };
    routes.into_axum_router().layer(middleware::from_fn(wrap)).into()
}

impl MemoryPool {
    fn new(size: usize, allowed_delay: Duration) -> Self {
        MemoryPool { quota: Quota::new(size), principal: "".into(), allowed_delay }
    }

    /// The same pool, for another principal.
    fn of(&self, principal: &Arc<str>) -> Self {
        MemoryPool { principal: principal.clone(), ..self.clone() }
    }

    /// Reserves memory for a message that the client of this connection can delay.
    fn reserve(&self, bytes: u64, connection: &ClientConnection) -> Result<Reservation, Status> {
        let bytes = u32::try_from(bytes).unwrap_or(LARGEST).min(LARGEST);
        let permit = self.quota.take(&self.principal, bytes as usize);
        let permit = permit.ok_or_else(|| Failure::no_message_memory().into_status())?;

        let (in_use, dropped) = oneshot::channel();
        tokio::spawn(self.clone().watch(dropped, connection.clone()));
        Ok(Reservation { _bytes: permit, _in_use: in_use })
    }

    /// Closes the connection if its client delays a message for too long, and others need the memory.
    async fn watch(self, mut dropped: oneshot::Receiver<Infallible>, connection: ClientConnection) {
        let mut pause = self.allowed_delay;
        while timeout(pause, &mut dropped).await.is_err() {
            // With less free memory than this, the largest messages may soon be refused.
            if self.quota.take(&self.principal, self.quota.limit() / 16).is_none() {
                tracing::debug!("closed a connection whose client delays large messages");
                return connection.close();
            }
            pause = self.allowed_delay / 30;
        }
    }
}

impl ResponseMemory {
    /// Reserves memory for a response that has to wait in a queue. `None`: it is too small to be counted.
    pub(super) fn reserve(&self, bytes: u64) -> Result<Option<Reservation>, Status> {
        (bytes > SMALL).then(|| self.pool.reserve(bytes, &self.connection)).transpose()
    }

    /// Whether less than half of the memory is free. Then queues have to be short, so that all calls get some.
    pub(super) fn is_scarce(&self) -> bool {
        self.pool.quota.free() < self.pool.quota.limit() / 2
    }

    /// Keeps the memory of a response that leaves the queue until its client has taken it.
    pub(super) fn keep(&self, reservation: Option<Reservation>) {
        self.queued.lock().unwrap_or_else(PoisonError::into_inner).extend(reservation);
    }
}

/// The body of a request. The decoder stores the incomplete message at its end.
struct RequestBody {
    body: Body,
    pool: MemoryPool,
    connection: ClientConnection,
    /// What has arrived of the five bytes before each message: a flag, and its length.
    prefix: Vec<u8>,
    /// Bytes of the current message that have not arrived.
    missing: usize,
    /// Memory of the current message.
    reserved: Option<Reservation>,
    backlog: Quota,
    /// Memory for the HTTP/2 window: the bytes that can arrive while the handler does not read.
    window: Option<QuotaPermit>,
}

impl RequestBody {
    fn new(body: Body, pool: MemoryPool, backlog: Quota, connection: ClientConnection) -> Self {
        RequestBody { body, pool, connection, prefix: Vec::new(), missing: 0, reserved: None, backlog, window: None }
    }

    /// Follows the messages in the next bytes. If the last one is incomplete, reserves memory for it.
    fn receive(&mut self, mut data: &[u8]) -> Result<(), Status> {
        let window = self.window.take().or_else(|| self.backlog.take(&self.pool.principal, STREAM_WINDOW as usize));
        self.window = Some(window.ok_or_else(|| Failure::no_message_memory().into_status())?);

        while !data.is_empty() {
            let wanted = if self.missing > 0 { self.missing } else { 5 - self.prefix.len() };
            let (part, rest) = data.split_at(wanted.min(data.len()));
            data = rest;
            if self.missing > 0 {
                self.missing -= part.len();
                continue;
            }

            self.reserved = None;
            self.prefix.extend_from_slice(part);
            if let [_, a, b, c, d] = self.prefix[..] {
                self.missing = u32::from_be_bytes([a, b, c, d]) as usize;
                self.prefix.clear();
            }
        }

        if self.missing == 0 {
            self.reserved = None;
        } else if self.reserved.is_none() {
            self.reserved = Some(self.pool.reserve(self.missing as u64, &self.connection)?);
        }
        Ok(())
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(data) = frame.data_ref()
        {
            self.receive(data).map_err(axum::Error::new)?;
        } else {
            self.window = None;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a response. The HTTP/2 server takes the next bytes even if the client does not, so the bytes keep their
/// memory until they are sent.
struct ResponseBody {
    body: Body,
    memory: ResponseMemory,
    call: Option<Arc<QuotaPermit>>,
}

impl ResponseBody {
    fn count(&mut self, data: Bytes) -> Result<Bytes, Status> {
        let mut memory = mem::take(&mut *self.memory.queued.lock().unwrap_or_else(PoisonError::into_inner));
        if memory.is_empty() {
            memory.extend(self.memory.reserve(data.len() as u64)?);
        }
        Ok(keep_with(data, (memory, self.call.clone())))
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) => frame,
            end => return Poll::Ready(end),
        };
        let frame = match frame.into_data().map(|data| self.count(data)) {
            Ok(Ok(data)) => Frame::data(data),
            Ok(Err(status)) => {
                // The status replaces the rest of the response.
                self.body = Body::empty();
                let mut trailers = HeaderMap::new();
                // Cannot fail: the text is percent-encoded.
                let _ = status.add_header(&mut trailers);
                Frame::trailers(trailers)
            }
            Err(trailers) => trailers,
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::{Router, routing::get};
    use corduroy_log::world::real::ClientListener;
    use corduroy_tls::Protocol;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
        time::sleep,
    };
    use tonic::Code;

    const MIB: usize = 1 << 20;
    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn request_holds_memory_until_its_message_is_complete() {
        let pool = MemoryPool::new(1333, LONG);
        let new_body =
            || RequestBody::new(Body::empty(), pool.clone(), Quota::new(64 * MIB), ClientConnection::default());
        let mut body = new_body();
        // A message of 100 bytes, an empty one, and one of 900 bytes.
        let parts: [(&[u8], usize); 6] = [
            (&[0, 0, 0], 1000),
            (&[0, 100, 1, 2], 902),
            (&[0; 97], 902),
            (&[1, 0, 0, 0, 0, 0], 1000),
            (&[0, 0, 0, 3, 132], 100),
            (&[0; 899], 100),
        ];
        for (part, free) in parts {
            body.receive(part).expect("there is memory");
            assert_eq!(pool.quota.free(), 333 + free, "after {} bytes", part.len());
        }
        let refused = new_body().receive(&[0, 0, 0, 0, 101]).expect_err("100 bytes of its share are free");
        drop(pool.of(&"ada".into()).reserve(200, &ClientConnection::default()).expect("another share"));
        assert_eq!(refused.code(), Code::ResourceExhausted);
        body.receive(&[1]).expect("this needs no more memory");
        assert_eq!(pool.quota.free(), 1333);
    }

    #[tokio::test]
    async fn stream_holds_its_window_while_its_handler_does_not_read() {
        use futures::{FutureExt as _, StreamExt as _, stream};
        let backlog = Quota::new(10 * MIB);
        let open = |principal: &str| {
            let empty_message = stream::iter([Ok::<_, Infallible>(vec![0_u8; 5])]).chain(stream::pending());
            let pool = MemoryPool::new(MIB, LONG).of(&principal.into());
            let body = Body::from_stream(empty_message);
            Body::new(RequestBody::new(body, pool, backlog.clone(), ClientConnection::default())).into_data_stream()
        };
        let mut stalled = open("eve");
        assert!(matches!(stalled.next().await, Some(Ok(_))));
        assert!(matches!(open("eve").next().await, Some(Err(_))), "her share has one window");
        assert!(matches!(open("ada").next().await, Some(Ok(_))));
        assert!(stalled.next().now_or_never().is_none());
        assert_eq!(backlog.free(), 10 * MIB, "an idle stream holds nothing");
        backlog.suspend(&"eve".into(), LONG);
        assert!(matches!((open("eve").next().await, open("ada").next().await), (Some(Err(_)), Some(Ok(_)))));
    }

    #[tokio::test]
    async fn response_holds_memory_until_its_bytes_are_dropped() {
        let pool = MemoryPool::new(3 * MIB, LONG);
        let connection = ClientConnection::default();
        let memory = || ResponseMemory { pool: pool.clone(), connection: connection.clone(), queued: Arc::default() };
        let send = async |memory: ResponseMemory, bytes: usize| {
            let mut body = ResponseBody { body: Body::from(vec![7_u8; bytes]), memory, call: None };
            let frame = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
            frame.expect("a response has a frame").expect("no error").into_data()
        };
        let queued = memory();
        queued.keep(queued.reserve(MIB as u64).expect("there is memory"));
        let first = send(queued, MIB).await.expect("memory was reserved in the queue");
        assert_eq!((first.len(), pool.quota.free()), (MIB, 2 * MIB));
        assert!(!memory().is_scarce(), "half of it is free");
        let second = send(memory(), MIB).await.expect("there is memory");
        assert!(memory().is_scarce());
        let refused = send(memory(), MIB).await.expect_err("there is none").into_trailers().expect("a status");
        assert_eq!(Status::from_header_map(&refused).map(|status| status.code()), Some(Code::ResourceExhausted));
        send(memory(), 30_000).await.expect("small responses are never refused");
        drop((first, second));
        assert_eq!(pool.quota.free(), 3 * MIB);
    }

    /// An HTTP/2 frame.
    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).expect("a small frame");
        [&[0, 0, length, kind, flags, 0, 0, 0, stream], payload].concat()
    }

    #[tokio::test]
    async fn client_that_takes_no_responses_is_disconnected_when_memory_is_short() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let routes = Router::new().route("/", get(|| async { vec![0_u8; MIB] }));
        let responses = MemoryPool::new(4 * MIB, Duration::from_millis(100));
        let routes = limit_to(routes.into(), Quota::new(MIB), MemoryPool::new(MIB, LONG), responses.clone());
        let server = super::super::server(LONG).add_routes(routes);
        let listener = ClientListener::new(listener, Protocol::Grpc, None);
        drop(tokio::spawn(server.serve_with_incoming(crate::api::grpc::connection::incoming(listener))));

        let mut client = TcpStream::connect(address).await.expect("the server listens");
        let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        // SETTINGS: the initial window of streams is 0, so the client takes no data.
        sent.extend(frame(4, 0, 0, &[0, 4, 0, 0, 0, 0]));
        for stream in [1, 3, 5] {
            // HEADERS: GET http /
            sent.extend(frame(1, 5, stream, &[0x82, 0x86, 0x84]));
        }
        client.write_all(&sent).await.expect("sent");
        // Pings without an answer would close the connection only after twice this time.
        let closed = timeout(LONG, client.read_to_end(&mut Vec::new())).await;
        drop(closed.expect("closed by the server"));
        let all_free = async {
            while responses.quota.free() < 4 * MIB {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(LONG, all_free).await.expect("the memory is free again");
    }
}
