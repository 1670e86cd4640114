//! Connections between nodes: packets over TCP.
//!
//! ```text
//!     connect ── TCP, TLS, a preface in both directions ──▶ listen
//!        outgoing ─▶ [64 packets] ─▶ frames ─▶ incoming
//!        incoming ◀─ frames ◀─ [64 packets] ◀─ outgoing
//! ```
//!
//! A frame is the length of a packet in four bytes, little-endian, and the packet. Every [`KEEPALIVE`] each side sends a
//! frame without a packet, and it gives up a connection on which nothing arrives for [`SILENCE`]. Nothing is compressed.
//!
//! With TLS, both sides prove which node they are before the preface. This is checked again while the connection is
//! open, since the cluster key may be replaced. Without TLS, nothing is encrypted or proven.
//!
//! A *tunnel* connects two nodes through a third one. It is the same stream of bytes, with its own TLS session and keepalives,
//! inside the packets of another connection, its *carrier*.
use super::{
    AnonymousMemory,
    listener::{ConnectionLimits, LimitedListener, LimitedStream},
};
use crate::{
    connection_audit::{ConnectionAudit, RefusalCounter},
    id::NodeId,
    telemetry::work::SOCKET_WRITES,
    world::{Connection, Net, NetError, Purpose, TunnelEnd, tunnel_bytes, tunnel_packet, yield_now},
};
use bytes::{Buf as _, Bytes, BytesMut};
use corduroy_proto::{packet, v1::Packet};
use corduroy_tls::{ByteStream, NodeTls, PeerCertificate};
use futures::{
    StreamExt as _,
    future::{BoxFuture, Either, select},
    stream,
};
use prost::Message as _;
use std::{
    io,
    pin::{Pin, pin},
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split},
    net::{TcpListener, TcpStream},
    sync::{mpsc, oneshot},
    time::{Instant, Sleep, interval_at, sleep, timeout},
};

/// The first bytes in each direction. They show that a node is at the other end, and that it responds.
const PREFACE: &[u8; 8] = b"corduroy";
/// Packets queued towards the other side before the sender on `outgoing` has to wait.
const OUTGOING_PACKETS: usize = 64;
/// Accepted connections that were not received yet; more are refused.
const ACCEPTED_CONNECTIONS: usize = 64;
/// Memory for connections that have not proven a node yet.
const HANDSHAKES_BYTES: usize = 8 << 20;
/// Time limit for connecting, with the TLS handshake and the preface.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often each side sends a frame without a packet.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// A connection on which nothing arrives for this long is given up.
const SILENCE: Duration = Duration::from_secs(5);
/// How often the certificate of the node at the other end is checked again.
const TRUST_INTERVAL: Duration = Duration::from_secs(2);
/// How long queued packets are still sent after the connection was dropped.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes after which no further packet joins a write.
const WRITE_BYTES: usize = 256 << 10;
/// How often a write lets other tasks run first, at most.
const COLLECT_ROUNDS: usize = 4;
/// Initial size of the buffer for received bytes.
const READ_BYTES: usize = 8 << 10;
/// Largest packet that is received. A batch is at most half of it (`limits.batch`).
const PACKET_BYTES: usize = 16 << 20;
/// Most bytes of a tunnel in one packet.
const TUNNEL_BYTES: usize = 32 << 10;
/// Bytes of the length before each packet.
const HEADER_LEN: usize = 4;

/// Packets over TCP. Addresses are `host:port`; IPv6 hosts are in brackets.
#[derive(Clone, Debug, Default)]
pub struct RealNet {
    /// `None`: nothing is encrypted, and no node proves its id.
    pub(super) tls: Option<NodeTls>,
}

/// The node that has proven to be at the other end of a connection.
pub(super) struct ProvenPeer {
    pub(super) tls: NodeTls,
    pub(super) certificate: PeerCertificate,
    pub(super) next_check: Instant,
}

/// The port for other nodes.
struct PeerPort {
    tls: Option<NodeTls>,
    accepted: mpsc::Sender<Connection>,
    audit: ConnectionAudit,
    refusals: Mutex<RefusalCounter<std::time::Instant>>,
}

impl Net for RealNet {
    fn connect<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Connection, NetError>> {
        Box::pin(async move {
            let unreachable = |error: io::Error| NetError::Unreachable(format!("{address}: {error}"));
            let connecting = async {
                let stream = TcpStream::connect(address).await.map_err(|error| match error.kind() {
                    io::ErrorKind::ConnectionRefused => NetError::Refused(format!("{address}: {error}")),
                    _ => unreachable(error),
                })?;
                stream.set_nodelay(true).map_err(unreachable)?;
                self.open(Box::new(stream), node).await.map_err(|error| match error.kind() {
                    io::ErrorKind::InvalidData => NetError::Rejected(format!("{address}: {error}")),
                    _ => unreachable(error),
                })
            };

            let connection = timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|_| {
                Err(NetError::Unreachable(format!("{address}: no response within {CONNECT_TIMEOUT:?}")))
            })?;
            tracing::debug!(address, ?purpose, "connected to a peer");
            Ok(connection)
        })
    }

    fn open_tunnel(&self, carrier: Connection, end: TunnelEnd) -> BoxFuture<'_, Result<Connection, NetError>> {
        Box::pin(async move {
            let stream = Box::new(carry(carrier));
            let opened = match end {
                TunnelEnd::Caller(node) => self.open(stream, node).await,
                TunnelEnd::Callee => self.accept_tunnel(stream).await,
            };
            opened.map_err(|error| NetError::Unreachable(error.to_string()))
        })
    }

    fn listen<'a>(
        &'a self,
        address: &'a str,
        audit: ConnectionAudit,
    ) -> BoxFuture<'a, io::Result<mpsc::Receiver<Connection>>> {
        Box::pin(async move {
            let anonymous = self.tls.as_ref().map(|_| AnonymousMemory::new(HANDSHAKES_BYTES));
            let limits = ConnectionLimits { anonymous, ..ConnectionLimits::default() };
            let mut listener = LimitedListener::new(TcpListener::bind(address).await?, limits);
            let (accepted, connections) = mpsc::channel(ACCEPTED_CONNECTIONS);
            let tls = self.tls.clone();
            let port = Arc::new(PeerPort { tls, accepted, audit, refusals: Mutex::default() });

            tokio::spawn(async move {
                while let Either::Left((stream, _)) =
                    select(pin!(listener.accept()), pin!(port.accepted.closed())).await
                {
                    tokio::spawn(port.clone().accept(stream));
                }
            });
            Ok(connections)
        })
    }
}

impl RealNet {
    /// Opens the calling side of a connection. With TLS, checks that `node` is at the other end.
    async fn open(&self, stream: Box<dyn ByteStream>, node: NodeId) -> io::Result<Connection> {
        match &self.tls {
            None => exchange_preface(stream, None).await,
            Some(tls) => {
                let (stream, certificate) = tls.connect(stream, node).await?;
                exchange_preface(Box::new(stream), Some(ProvenPeer::new(tls.clone(), certificate))).await
            }
        }
    }

    /// Opens the called side of a tunnel. Only the carrier of the tunnel counts towards the limits of the port.
    async fn accept_tunnel(&self, stream: Box<dyn ByteStream>) -> io::Result<Connection> {
        match &self.tls {
            None => exchange_preface(stream, None).await,
            Some(tls) => {
                let (stream, certificate) = tls.accept_node(stream).await?;
                exchange_preface(Box::new(stream), Some(ProvenPeer::new(tls.clone(), certificate))).await
            }
        }
    }
}

/// The bytes of the tunnel in a connection, as a stream.
fn carry(carrier: Connection) -> DuplexStream {
    let Connection { outgoing, mut incoming, .. } = carrier;
    let (near, far) = duplex(TUNNEL_BYTES);
    let (mut reader, mut writer) = split(far);

    // The task ends when one direction has nothing more to read. A failed write does not end it, because the other direction
    // may still deliver the reason for the failure.
    let send = async move {
        let mut chunk = vec![0; TUNNEL_BYTES];
        while let Ok(length @ 1..) = reader.read(&mut chunk).await {
            outgoing.send(tunnel_packet(Bytes::copy_from_slice(&chunk[..length]))).await.ok();
        }
    };
    let receive = async move {
        while let Some(Ok(packet)) = incoming.next().await {
            for bytes in tunnel_bytes(packet) {
                writer.write_all(&bytes).await.ok();
            }
        }
    };

    tokio::spawn(async move {
        select(pin!(send), pin!(receive)).await;
    });
    near
}

impl PeerPort {
    /// Hands over an accepted connection, if a node is at the other end.
    async fn accept(self: Arc<Self>, stream: LimitedStream) {
        let address = stream.address();
        match timeout(CONNECT_TIMEOUT, self.open(stream)).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(connection) => {
                if self.accepted.try_send(connection).is_err() {
                    tracing::debug!(%address, "closed a new connection: there are too many, or this node stops");
                }
            }
            Err(error) => {
                self.audit.record_error(address, &error);
                let warning = self.refusals.lock().expect("no panic while it is locked").record();
                if let Some(count) = warning {
                    tracing::warn!(count, %address, %error, "refused connections without proof of a node (last error)");
                }
            }
        }
    }

    async fn open(&self, stream: LimitedStream) -> io::Result<Connection> {
        match &self.tls {
            None => exchange_preface(Box::new(stream), None).await,
            Some(tls) => {
                let connection = stream.connection();
                let (stream, certificate) = tls.accept_node(stream).await?;
                if !connection.sign_in(&certificate.node().to_string()) {
                    return Err(io::Error::other("its node has too many connections"));
                }
                exchange_preface(Box::new(stream), Some(ProvenPeer::new(tls.clone(), certificate))).await
            }
        }
    }
}

impl ProvenPeer {
    fn new(tls: NodeTls, certificate: PeerCertificate) -> Self {
        ProvenPeer { tls, certificate, next_check: Instant::now() + TRUST_INTERVAL }
    }

    /// Whether the certificate is still trusted. Checks it once per [`TRUST_INTERVAL`].
    fn is_trusted(&mut self, now: Instant) -> bool {
        if now < self.next_check {
            return true;
        }
        self.next_check = now + TRUST_INTERVAL;
        self.tls.trusts(&self.certificate)
    }
}

/// Exchanges the preface, and starts to send and receive packets.
async fn exchange_preface(mut stream: Box<dyn ByteStream>, peer: Option<ProvenPeer>) -> io::Result<Connection> {
    // If this fails, the other side has closed the connection. Reading tells why.
    if stream.write_all(PREFACE).await.is_ok() {
        stream.flush().await.ok();
    }

    let mut received = [0; PREFACE.len()];
    match stream.read_exact(&mut received).await {
        Ok(_) if received == *PREFACE => Ok(connection(stream, peer)),
        Ok(_) => Err(io::Error::other("the other side is no node")),
        // In TLS 1.3, the handshake ends for the caller before the other node has checked its certificate.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(io::Error::new(
            error.kind(),
            format!("it refused this node ({error}): do both have the same cluster key? Its log has the reason"),
        )),
        Err(error) => Err(error),
    }
}

/// Starts to send and receive packets.
pub(super) fn connection(stream: Box<dyn ByteStream>, peer: Option<ProvenPeer>) -> Connection {
    let node = peer.as_ref().map(|peer| peer.certificate.node());
    let (reader, writer) = split(stream);
    let (outgoing, packets) = mpsc::channel(OUTGOING_PACKETS);
    let (lost, ended) = oneshot::channel();

    tokio::spawn(async move {
        let end = async {
            // If the owner drops the connection, the last packets may still be queued, such as the reason of a refusal.
            if ended.await.is_err() {
                sleep(FLUSH_TIMEOUT).await;
            }
        };
        select(pin!(send(writer, packets)), pin!(end)).await;
    });

    let receiver = Receiver {
        stream: reader,
        peer,
        buffer: BytesMut::with_capacity(READ_BYTES),
        heard: Instant::now(),
        silence: Box::pin(sleep(SILENCE)),
    };
    let incoming = stream::unfold(Some((receiver, lost)), |open| async move {
        let (mut receiver, lost) = open?;
        match receiver.next().await {
            Ok(Some(packet)) => Some((Ok(packet), Some((receiver, lost)))),
            end => {
                let _ = lost.send(());
                end.err().map(|error| (Err(error), None))
            }
        }
    });

    Connection { outgoing, incoming: incoming.fuse().boxed(), peer: node }
}

/// Sends packets until the connection is lost or all their senders are dropped.
async fn send(mut stream: WriteHalf<Box<dyn ByteStream>>, mut packets: mpsc::Receiver<Packet>) {
    let mut keepalive = interval_at(Instant::now() + KEEPALIVE, KEEPALIVE);
    loop {
        let first = match select(pin!(packets.recv()), pin!(keepalive.tick())).await {
            Either::Left((Some(packet), _)) => packet,
            Either::Left((None, _)) => break,
            Either::Right(_) => Packet::default(),
        };

        let mut frames = Vec::new();
        add_frame(&first, &mut frames);
        collect(&mut packets, &mut frames).await;

        SOCKET_WRITES.add(1);
        // With TLS, a part that the socket did not take at once waits for the flush.
        if stream.write_all(&frames).await.is_err() || stream.flush().await.is_err() {
            return;
        }
    }

    let _ = stream.shutdown().await;
}

/// Adds the packets of the tasks that are ready to run. tokio runs a woken task next, so without a yield each packet would get a write
/// of its own.
async fn collect(packets: &mut mpsc::Receiver<Packet>, frames: &mut Vec<u8>) {
    for _ in 0..COLLECT_ROUNDS {
        yield_now().await;
        let before = frames.len();
        while frames.len() < WRITE_BYTES
            && let Ok(packet) = packets.try_recv()
        {
            add_frame(&packet, frames);
        }

        if frames.len() == before {
            return;
        }
    }
}

fn add_frame(packet: &Packet, frames: &mut Vec<u8>) {
    let length = packet.encoded_len();
    frames.reserve(HEADER_LEN + length);
    frames.extend_from_slice(&(length as u32).to_le_bytes());
    packet.encode(frames).expect("a vector grows");
}

struct Receiver {
    stream: ReadHalf<Box<dyn ByteStream>>,
    /// `None`: no node is proven to be at the other end.
    peer: Option<ProvenPeer>,
    /// Received bytes, from the beginning of a frame on.
    buffer: BytesMut,
    /// When something last arrived.
    heard: Instant,
    /// Fires when the connection may have been silent for too long. Starting a timer for each packet would cost more.
    silence: Pin<Box<Sleep>>,
}

impl Receiver {
    /// Receives the next packet. `None`: the other side has closed the connection.
    async fn next(&mut self) -> Result<Option<Packet>, NetError> {
        loop {
            let length = self.buffer.first_chunk().map_or(0, |length| u32::from_le_bytes(*length) as usize);
            if length > PACKET_BYTES {
                let why = format!("a packet of {length} bytes is larger than the limit of {PACKET_BYTES}");
                return Err(NetError::Lost(why));
            }

            let missing = (HEADER_LEN + length).saturating_sub(self.buffer.len());
            if missing == 0 {
                let mut frame = self.buffer.split_to(HEADER_LEN + length).freeze();
                frame.advance(HEADER_LEN);
                if frame.is_empty() {
                    continue;
                }
                return packet::decode(frame).map(Some).map_err(|error| NetError::Lost(error.to_string()));
            }

            self.buffer.reserve(missing);
            let read = match select(pin!(self.stream.read_buf(&mut self.buffer)), &mut self.silence).await {
                // A killed process does not end its TLS session.
                Either::Left((Err(error), _)) if error.kind() == io::ErrorKind::UnexpectedEof => Some(Ok(0)),
                Either::Left((read, _)) => Some(read),
                Either::Right(_) => None,
            };

            match read {
                Some(Ok(0)) if self.buffer.is_empty() => return Ok(None),
                Some(Ok(0)) => return Err(NetError::Lost("closed within a packet".into())),
                Some(Ok(_)) => {
                    self.heard = Instant::now();
                    if self.peer.as_mut().is_some_and(|peer| !peer.is_trusted(self.heard)) {
                        return Err(NetError::Lost("the certificate of the other node is no longer trusted".into()));
                    }
                }
                Some(Err(error)) => return Err(NetError::Lost(error.to_string())),
                None if self.heard.elapsed() >= SILENCE => {
                    return Err(NetError::Lost(format!("nothing arrived for {SILENCE:?}")));
                }
                None => self.silence.as_mut().reset(self.heard + SILENCE),
            }
        }
    }
}
