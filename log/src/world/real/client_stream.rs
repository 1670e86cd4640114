//! Connections of clients, which end if the client does not begin in time.
use corduroy_tls::{ByteStream, Protocol};
use futures::task::AtomicWaker;
use std::{
    io::{self, IoSlice},
    net::IpAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

/// Bytes with which every HTTP/2 connection begins. A gRPC server would wait for them for ever. After that, its pings
/// detect silent clients.
const HTTP2_PREFACE: usize = 24;

/// A connection of a [`ClientListener`](super::ClientListener). It counts until it is dropped.
#[derive(Debug)]
pub struct ClientStream {
    stream: Box<dyn ByteStream>,
    connection: ClientConnection,
    /// Decrypted bytes that the client has to send before `start` ends.
    missing: usize,
    start: Pin<Box<Sleep>>,
}

/// A client's connection, seen from its requests: closes it, and knows the address of the client. gRPC requests have it
/// in their extensions.
#[derive(Clone, Debug, Default)]
pub struct ClientConnection(Arc<ConnectionState>);

#[derive(Debug, Default)]
struct ConnectionState {
    address: Option<IpAddr>,
    closed: AtomicBool,
    /// The task that reads from the connection.
    reader: AtomicWaker,
}

impl ClientStream {
    /// What the handlers of its requests know of the connection.
    pub fn connection(&self) -> ClientConnection {
        self.connection.clone()
    }

    /// `start_timeout`: time for the client to send its first byte or, for gRPC, the preface of HTTP/2.
    pub(super) fn new(
        stream: Box<dyn ByteStream>,
        address: IpAddr,
        protocol: Protocol,
        start_timeout: Duration,
    ) -> Self {
        let missing = match protocol {
            Protocol::Http1 => 1,
            Protocol::Grpc => HTTP2_PREFACE,
        };
        let connection = ConnectionState { address: Some(address), ..ConnectionState::default() };
        let connection = ClientConnection(Arc::new(connection));
        ClientStream { stream, connection, missing, start: Box::pin(sleep(start_timeout)) }
    }
}

impl ClientConnection {
    /// Closes the connection with all of its requests. The client is not told why.
    pub fn close(&self) {
        self.0.closed.store(true, Ordering::Release);
        self.0.reader.wake();
    }

    /// Whether the connection was closed by [`ClientConnection::close`].
    pub fn is_closed(&self) -> bool {
        self.0.closed.load(Ordering::Acquire)
    }

    /// The address of the client. `None`: the request did not come over the network.
    pub fn address(&self) -> Option<IpAddr> {
        self.0.address
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.connection.0.reader.register(cx.waker());
        if self.connection.is_closed() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let before = buffer.filled().len();
        if let Poll::Ready(result) = Pin::new(&mut self.stream).poll_read(cx, buffer) {
            self.missing = self.missing.saturating_sub(buffer.filled().len() - before);
            return Poll::Ready(result);
        }
        if self.missing > 0 {
            ready!(self.start.as_mut().poll(cx));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Poll::Pending
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
