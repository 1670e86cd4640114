//! Wraps client connections for tonic, and throttles those that have not authenticated yet.
//!
//! The HTTP/2 server starts a call for every request that it can read, and a request can be as small as 13 bytes. So an
//! unauthenticated connection is read one frame at a time: each call is then counted against the memory limit before the next
//! one is read. Such a connection is not read at all while its client does not read the responses.
//!
//! After its sign-in, the time in which the server handles its frames is charged to its client. tonic owns that task, so the time is
//! taken between two reads: the server reads until there is nothing more, unless it cannot write.
use corduroy_log::world::real::{ClientConnection, ClientListener, ClientStream};
use futures::{Stream, TryStreamExt as _};
use std::{
    io::{self, IoSlice},
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};
use tonic::transport::server::Connected;

/// Bytes before the first frame, and before the payload of each frame (RFC 9113).
const PREFACE_LEN: usize = 24;
const FRAME_HEADER_LEN: usize = 9;
/// The type of the frame that begins a call.
const HEADERS: u8 = 1;
/// Pause before each call but the first. Yielding is not enough: after a new call the server reads again at once.
const CALL_PAUSE: Duration = Duration::from_millis(1);
/// The bytes of one read never take longer. A longer time is one in which the task has not run.
const MAX_READ_TIME: Duration = Duration::from_millis(2);

/// A connection whose requests have its [`ClientConnection`] in their extensions.
pub(super) struct Connection {
    stream: ClientStream,
    client: ClientConnection,
    /// What has arrived of the header of the next frame.
    header: Vec<u8>,
    /// Bytes that are left before that header.
    payload: usize,
    /// A frame is complete, so other tasks run first.
    must_yield: bool,
    pause: Option<Pin<Box<Sleep>>>,
    is_write_blocked: bool,
    /// When the last read began, if it has returned bytes.
    busy_since: Option<Instant>,
}

/// All connections of a listener.
pub(super) fn incoming(listener: ClientListener) -> impl Stream<Item = io::Result<Connection>> {
    listener.incoming().map_ok(|stream| Connection {
        client: stream.connection(),
        stream,
        header: Vec::new(),
        payload: PREFACE_LEN,
        must_yield: false,
        pause: None,
        is_write_blocked: false,
        busy_since: None,
    })
}

impl Connection {
    /// Reads no further than to the end of a header or a payload.
    fn poll_frame(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let wanted = if self.payload > 0 { self.payload } else { FRAME_HEADER_LEN - self.header.len() };
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(wanted.min(buffer.remaining())));
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut part))?;
        let read = part.filled().len();

        if self.payload > 0 {
            self.payload -= read;
        } else {
            self.header.extend_from_slice(part.filled());
            if let [a, b, c, kind, _flags, d, e, f, g] = self.header[..] {
                let stream = u32::from_be_bytes([d, e, f, g]);
                self.pause = (kind == HEADERS && stream > 1).then(|| Box::pin(sleep(CALL_PAUSE)));
                self.payload = u32::from_be_bytes([0, a, b, c]) as usize;
                self.header.clear();
            }
        }

        self.must_yield = self.payload == 0 && self.header.is_empty();
        buffer.advance(read);
        Poll::Ready(Ok(()))
    }

    /// Reads from a connection that is signed in.
    fn poll_metered(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some(meter) = self.client.meter() else { return Pin::new(&mut self.stream).poll_read(cx, buffer) };
        let now = Instant::now();
        if let Some(since) = self.busy_since.take() {
            meter.charge(MAX_READ_TIME.min(now - since));
        }

        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.busy_since = polled.is_ready().then_some(now);
        polled
    }

    /// Records whether a write is blocked. When it no longer is, wakes the task, so that reading continues.
    fn note_write<T>(&mut self, cx: &Context<'_>, result: Poll<T>) -> Poll<T> {
        if mem::replace(&mut self.is_write_blocked, result.is_pending()) && result.is_ready() {
            cx.waker().wake_by_ref();
        }
        result
    }
}

impl Connected for Connection {
    type ConnectInfo = ClientConnection;

    fn connect_info(&self) -> ClientConnection {
        self.client.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.client.is_signed_in() {
            return self.poll_metered(cx, buffer);
        }
        if self.client.is_closed() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }

        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        if mem::take(&mut self.must_yield) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        if self.is_write_blocked { Poll::Pending } else { self.poll_frame(cx, buffer) }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.note_write(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.note_write(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.note_write(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
