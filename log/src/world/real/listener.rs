//! Accepts TCP connections up to a limit, and closes those whose client stops reading. Each connection is an open file, and the
//! log must always be able to open another one: a node that cannot create a segment halts.
//!
//! These limits hold for every port of a node, with any protocol, with and without TLS.
use super::connection::{AnonymousMemory, ClientConnection, GRACE, Port, Side, network};
use crate::connection_audit::{RefusalCounter, Refusals};
use rustix::process::{Resource, getrlimit};
use std::{
    io::{self, IoSlice},
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::OwnedSemaphorePermit,
    time::{Sleep, timeout},
};

/// Open files that are left to the log and to outgoing connections.
const RESERVED_FILES: u64 = 512;
/// Ports of a node. They get equal shares of the remaining file descriptors, so that no port can lock out another.
const PORTS: u64 = 4;
/// Maximum connections of a port if the process may open enough files. It bounds their memory.
const MAX_CONNECTIONS: u64 = 10_000;
/// Pause after the system failed to accept a connection, so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Limits of a port. The default follows from the open files that this process may have.
#[derive(Clone, Debug)]
pub struct ConnectionLimits {
    /// Maximum number of connections. One client may use three quarters of them.
    pub connections: usize,
    /// Memory for connections that have not [signed in](ClientConnection::sign_in). `None`, the default: nobody signs
    /// in, and each address is a client.
    pub anonymous: Option<AnonymousMemory>,
    /// Time for a client to begin: to send the first byte or, to a gRPC server, the preface of HTTP/2.
    pub start_timeout: Duration,
    /// Time for a client to accept a part of the data that waits for it.
    pub write_timeout: Duration,
    /// Learns when connections wait or are refused because of these limits, or those of the system.
    pub refusals: Refusals,
}

/// Listens on a TCP port. At the limit, a new connection takes the place of one whose client has not signed in, or waits.
#[derive(Debug)]
pub(super) struct LimitedListener {
    listener: TcpListener,
    write_timeout: Duration,
    port: Arc<Port>,
    memory: AnonymousMemory,
    has_sign_in: bool,
    /// An accepted connection that waits for a permit of the port.
    waiting: Option<(TcpStream, IpAddr)>,
    refusals: RefusalCounter<Instant>,
}

/// A connection of a [`LimitedListener`]. It counts towards the limits until it is dropped.
#[derive(Debug)]
pub(super) struct LimitedStream {
    stream: TcpStream,
    address: IpAddr,
    write_timeout: Duration,
    /// Ends a write that waits for the client. `None`: no write waits.
    blocked: Option<Pin<Box<Sleep>>>,
    connection: ClientConnection,
    _permit: OwnedSemaphorePermit,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        ConnectionLimits {
            connections: max_connections(getrlimit(Resource::Nofile).current),
            anonymous: None,
            start_timeout: Duration::from_secs(10),
            write_timeout: Duration::from_secs(30),
            refusals: Refusals::default(),
        }
    }
}

impl LimitedListener {
    pub(super) fn new(listener: TcpListener, limits: ConnectionLimits) -> Self {
        LimitedListener {
            listener,
            write_timeout: limits.write_timeout,
            port: Port::new(limits.connections, limits.refusals),
            has_sign_in: limits.anonymous.is_some(),
            memory: limits.anonymous.unwrap_or_else(|| AnonymousMemory::new(usize::MAX)),
            waiting: None,
            refusals: RefusalCounter::default(),
        }
    }

    /// Waits for the next connection. If this future is dropped, none is lost.
    pub(super) async fn accept(&mut self) -> LimitedStream {
        loop {
            if self.waiting.is_none() {
                self.waiting = Some(self.next_socket().await);
            }

            if self.port.free.available_permits() == 0 {
                self.record_refusal("is full of connections");
                self.memory.make_room(&self.port);
            }
            let Ok(Ok(permit)) = timeout(GRACE / 10, self.port.free.clone().acquire_owned()).await else { continue };
            let Some((stream, address)) = self.waiting.take() else { continue };

            let connection = ClientConnection::new(Some(address), self.port.clone(), self.memory.clone());
            let write_timeout = self.write_timeout;
            let stream = LimitedStream { stream, address, write_timeout, blocked: None, connection, _permit: permit };
            if self.has_sign_in || stream.connection.sign_in(&network(address).to_string()) {
                return stream;
            }
            if let Some(count) = self.refusals.record() {
                tracing::warn!(count, %address, "closed new connections of an address that has too many");
            }
        }
    }

    /// Accepts the next socket. Continues after errors, because they are temporary.
    async fn next_socket(&self) -> (TcpStream, IpAddr) {
        loop {
            match self.listener.accept().await {
                Ok((stream, address)) => match stream.set_nodelay(true) {
                    Ok(()) => return (stream, address.ip().to_canonical()),
                    Err(error) => tracing::debug!(%error, "a client left before it was accepted"),
                },
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    self.record_refusal(&format!("cannot accept connections: {error}"));
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn record_refusal(&self, predicate: &str) {
        let number = self.listener.local_addr().map_or(0, |address| address.port());
        self.port.refusals.record(format!("port {number} {predicate}"));
    }
}

impl LimitedStream {
    /// The address of the client.
    pub(super) fn address(&self) -> IpAddr {
        self.address
    }

    pub(super) fn connection(&self) -> ClientConnection {
        self.connection.clone()
    }
}

impl Drop for LimitedStream {
    fn drop(&mut self) {
        self.connection.release();
    }
}

/// Maximum connections of a port. `files`: how many files the process may open; `None`: any number.
pub(super) fn max_connections(files: Option<u64>) -> usize {
    let share = files.map_or(MAX_CONNECTIONS, |files| files.saturating_sub(RESERVED_FILES) / PORTS);
    share.clamp(16, MAX_CONNECTIONS) as usize
}

impl AsyncRead for LimitedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.connection.check_open(Side::Read, cx)?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.connection.count_read(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    /// Limits the time of a write that waits for the client. After the error, another write gets the same time: a
    /// WebSocket uses it to tell its client the reason.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.connection.check_open(Side::Write, cx)?;
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.connection.count_write(written.is_pending());

        let result = match written {
            Poll::Ready(result) => result,
            Poll::Pending => {
                let timeout = self.write_timeout;
                let blocked = self.blocked.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
                ready!(blocked.as_mut().poll(cx));
                // Linux reports a full socket as writable only when a third of its buffer is free, which can be more
                // than a megabyte. If a slow client has taken less, the socket still accepts data.
                rustix::io::writev(&self.stream, parts).map_err(|_| io::ErrorKind::TimedOut.into())
            }
        };

        self.blocked = None;
        Poll::Ready(result)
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
