//! A connection of a client. It ends if the client does not send its first bytes in time, and is not read while its
//! [`Meter`](super::Meter) asks for a pause.
use super::ClientConnection;
use corduroy_tls::{ByteStream, Protocol};
use std::{
    io::{self, IoSlice},
    pin::Pin,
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

/// A connection of a [`ClientListener`](super::ClientListener). It counts towards the limits until it is dropped.
#[derive(Debug)]
pub struct ClientStream {
    stream: Box<dyn ByteStream>,
    connection: ClientConnection,
    /// Number of decrypted bytes that the client must still send before the timer `start` fires.
    missing: usize,
    start: Pin<Box<Sleep>>,
    /// The pause before the next read. There is one at most, so that a client cannot starve.
    pause: Option<Pin<Box<Sleep>>>,
}

impl ClientStream {
    /// The handle by which request handlers know this connection.
    pub fn connection(&self) -> ClientConnection {
        self.connection.clone()
    }

    /// `start_timeout`: time for the client to send its first byte or, for gRPC, the preface of HTTP/2.
    pub(super) fn new(
        stream: Box<dyn ByteStream>,
        connection: ClientConnection,
        protocol: Protocol,
        start_timeout: Duration,
    ) -> Self {
        let missing = match protocol {
            Protocol::Http1 | Protocol::Kafka => 1,
            Protocol::Grpc => HTTP2_PREFACE,
        };

        // Estimated bytes that the server buffers per connection. For HTTP/2 this includes the decompressed part of incomplete headers.
        connection.count_server(match protocol {
            Protocol::Http1 | Protocol::Kafka => 24 << 10,
            Protocol::Grpc => 96 << 10,
        });
        ClientStream { stream, connection, missing, start: Box::pin(sleep(start_timeout)), pause: None }
    }

    fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.pause.is_none() {
            let length = self.connection.meter().map(|meter| meter.read_pause());
            self.pause = length.filter(|length| !length.is_zero()).map(|length| Box::pin(sleep(length)));
        }
        self.pause.as_mut().map_or(Poll::Ready(()), |pause| pause.as_mut().poll(cx))
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_pause(cx));

        let before = buffer.filled().len();
        if let Poll::Ready(result) = Pin::new(&mut self.stream).poll_read(cx, buffer) {
            self.missing = self.missing.saturating_sub(buffer.filled().len() - before);
            self.pause = None;
            self.connection.note_read();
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
