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
    task::coop::poll_proceed,
    time::{Sleep, sleep},
};

/// Bytes with which every HTTP/2 connection begins. A gRPC server would wait for them for ever. After that, its pings
/// detect silent clients.
const HTTP2_PREFACE: usize = 24;
/// Bytes that count as one operation in tokio's cooperative scheduling. So a task yields after about 128 KiB.
const BYTES_PER_BUDGET_UNIT: usize = 1 << 10;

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
            let bytes = buffer.filled().len() - before;
            spend_budget(bytes, cx);
            self.missing = self.missing.saturating_sub(bytes);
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

/// Makes a task yield sooner if its reads are large. tokio lets it read 128 times, and megabytes of empty frames take a tenth of a second
/// to parse.
fn spend_budget(bytes: usize, cx: &mut Context<'_>) {
    for _ in 0..bytes / BYTES_PER_BUDGET_UNIT {
        let Poll::Ready(unit) = poll_proceed(cx) else { return };
        unit.made_progress();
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    #[tokio::test]
    async fn flood_is_read_in_small_parts_between_other_tasks() {
        const FLOOD: usize = 1 << 20;
        let (mut client, server) = duplex(FLOOD);
        client.write_all(&vec![0; FLOOD]).await.expect("there is room");
        let mut stream =
            ClientStream::new(Box::new(server), ClientConnection::default(), Protocol::Grpc, Duration::from_secs(60));

        let mut buffer = [0; 16 << 10];
        let reads = std::iter::from_fn(|| stream.read(&mut buffer).now_or_never()?.ok());
        let before_yield: usize = reads.sum();
        assert!((1..=FLOOD / 4).contains(&before_yield), "{before_yield}");
    }
}
