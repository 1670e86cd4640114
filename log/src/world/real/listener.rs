//! Accepts TCP connections up to a limit, and ends those that block a write. Each connection is an open file, and the
//! log must always be able to open another one: a node that cannot create a segment halts.
//!
//! These limits hold for every port of a node, with any protocol, with and without TLS.
use crate::refusals::RefusalCounter;
use rustix::process::{Resource, getrlimit};
use std::{
    collections::HashMap,
    io::{self, IoSlice},
    net::{IpAddr, Ipv6Addr},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Sleep, timeout},
};

/// Open files that are left to the log and to outgoing connections.
const RESERVED_FILES: u64 = 512;
/// Ports of a node. They get equal shares of the other files, so that no port can lock out another.
const PORTS: u64 = 4;
/// Maximum connections of a port if the process may open enough files. It bounds their memory.
const MAX_CONNECTIONS: u64 = 10_000;
/// One client may use all connections of a port but a quarter, so that it cannot lock out all others. Not fewer,
/// because many honest clients have the address of one proxy, or are on this machine.
const OTHERS: usize = 4;
/// Time limit for the TLS handshake of an accepted connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Failed handshakes of one client within [`FAILURE_PERIOD`], after which its connections are closed unanswered: a
/// handshake costs far more than accepting a connection.
const MAX_FAILURES: u32 = 10;
/// The period in which failed handshakes are counted.
const FAILURE_PERIOD: Duration = Duration::from_secs(1);
/// Pause after the system failed to accept a connection, so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Limits of a port. The default follows from the open files that this process may have.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Maximum number of connections. One address may use three quarters of them.
    pub connections: usize,
    /// Time for a client to begin: to send the first byte or, to a gRPC server, the preface of HTTP/2.
    pub start_timeout: Duration,
    /// Time for a client to accept a part of the data that waits for it.
    pub write_timeout: Duration,
}

/// Listens on a TCP port. At the limit, new connections wait until others are closed. A connection from an address that
/// has too many is closed at once.
#[derive(Debug)]
pub(super) struct LimitedListener {
    listener: TcpListener,
    write_timeout: Duration,
    /// One permit for each connection that may still be opened.
    free: Arc<Semaphore>,
    clients: ClientCounts,
}

/// A connection of a [`LimitedListener`]. It counts until it is dropped.
#[derive(Debug)]
pub(super) struct LimitedStream {
    stream: TcpStream,
    address: IpAddr,
    write_timeout: Duration,
    /// Ends a write that waits for the client. `None`: no write waits.
    blocked: Option<Pin<Box<Sleep>>>,
    /// Dropped before the permit, so that the next connection finds the count of its client correct.
    client: Arc<Client>,
    _permit: OwnedSemaphorePermit,
}

/// Counts the open connections and the failed handshakes of each client.
#[derive(Debug)]
pub(super) struct ClientCounts {
    /// Maximum of connections for one client.
    limit: usize,
    /// By the first address of their networks.
    clients: HashMap<IpAddr, Arc<Client>>,
    refusals: RefusalCounter<Instant>,
}

/// A client. Each of its connections has a clone of the `Arc`.
#[derive(Debug, Default)]
pub(super) struct Client {
    /// When the current [`FAILURE_PERIOD`] began, and the handshakes that failed since then.
    failures: Mutex<Option<(Instant, u32)>>,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        ConnectionLimits {
            connections: max_connections(getrlimit(Resource::Nofile).current),
            start_timeout: Duration::from_secs(10),
            write_timeout: Duration::from_secs(30),
        }
    }
}

impl LimitedListener {
    pub(super) fn new(listener: TcpListener, limits: ConnectionLimits) -> Self {
        let free = Semaphore::new(limits.connections);
        let clients = ClientCounts::new(limits.connections);
        LimitedListener { listener, write_timeout: limits.write_timeout, free: Arc::new(free), clients }
    }

    /// Waits for the next connection. Continues after errors, because they are temporary.
    pub(super) async fn accept(&mut self) -> LimitedStream {
        let permit = self.free.clone().acquire_owned().await.expect("the semaphore is never closed");
        loop {
            match self.listener.accept().await {
                Ok((stream, address)) => {
                    let address = address.ip().to_canonical();
                    let Some(client) = self.clients.add(address, Instant::now()) else { continue };
                    match stream.set_nodelay(true) {
                        Ok(()) => {
                            return LimitedStream {
                                stream,
                                address,
                                write_timeout: self.write_timeout,
                                blocked: None,
                                client,
                                _permit: permit,
                            };
                        }
                        Err(error) => tracing::debug!(%error, "a client left before it was accepted"),
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

impl LimitedStream {
    /// The address of the client.
    pub(super) fn address(&self) -> IpAddr {
        self.address
    }

    /// Does a TLS handshake, for a limited time. Counts it if it fails.
    pub(super) async fn handshake<T, F>(self, accept: impl FnOnce(Self) -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        // Weak, because each `Arc` counts as a connection.
        let client = Arc::downgrade(&self.client);
        let result = timeout(HANDSHAKE_TIMEOUT, accept(self)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if let (Err(_), Some(client)) = (&result, client.upgrade()) {
            client.record_failure(Instant::now());
        }
        result
    }
}

/// Maximum connections of a port. `files`: how many files the process may open; `None`: any number.
pub(super) fn max_connections(files: Option<u64>) -> usize {
    let share = files.map_or(MAX_CONNECTIONS, |files| files.saturating_sub(RESERVED_FILES) / PORTS);
    share.clamp(16, MAX_CONNECTIONS) as usize
}

impl ClientCounts {
    /// `connections`: maximum of all clients together.
    pub(super) fn new(connections: usize) -> Self {
        let limit = connections - connections / OTHERS;
        ClientCounts { limit, clients: HashMap::new(), refusals: RefusalCounter::default() }
    }

    /// Counts a connection until the result is dropped. `None`: its client has too many, or too many of its handshakes
    /// have just failed.
    pub(super) fn add(&mut self, address: IpAddr, now: Instant) -> Option<Arc<Client>> {
        self.clients.retain(|_, client| Arc::strong_count(client) > 1 || client.failures(now) > 0);
        let client = self.clients.entry(network(address)).or_default();
        let reason = if client.failures(now) >= MAX_FAILURES {
            "too many failed TLS handshakes"
        } else if Arc::strong_count(client) > self.limit {
            "too many open connections"
        } else {
            return Some(client.clone());
        };
        if let Some(count) = self.refusals.record() {
            tracing::warn!(count, %address, reason, "closed new connections to this port (reason: of the last one)");
        }
        None
    }
}

impl Client {
    fn lock(&self) -> MutexGuard<'_, Option<(Instant, u32)>> {
        self.failures.lock().expect("no panic while it is locked")
    }

    /// Handshakes that failed in the current period.
    fn failures(&self, now: Instant) -> u32 {
        let current = self.lock().filter(|(began, _)| now.duration_since(*began) < FAILURE_PERIOD);
        current.map_or(0, |(_, count)| count)
    }

    pub(super) fn record_failure(&self, now: Instant) {
        let mut failures = self.lock();
        match failures.as_mut().filter(|(began, _)| now.duration_since(*began) < FAILURE_PERIOD) {
            Some((_, count)) => *count += 1,
            None => *failures = Some((now, 1)),
        }
    }
}

/// The addresses that count as one client: an IPv4 address, or the /64 network that an IPv6 host usually has for
/// itself.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into(),
        address => address,
    }
}

impl AsyncRead for LimitedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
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
        let result = match Pin::new(&mut self.stream).poll_write_vectored(cx, parts) {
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
