//! The interface for connections between nodes, which carry packets. A *tunnel* connects two nodes through a third one, for
//! when they cannot reach each other directly.
use crate::{connection_audit::ConnectionAudit, id::NodeId};
use bytes::Bytes;
use corduroy_proto::v1::{Packet, PeerMessage, peer_message::Body};
use futures::{future::BoxFuture, stream::BoxStream};
use std::{fmt, io};
use tokio::sync::mpsc;

/// The purpose of a connection. Each purpose has its own connections, so that entries never delay votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Purpose {
    /// Votes, heartbeats, read indexes and other small messages.
    Consensus,
    /// Entries and their acks.
    Bulk,
    /// Calls of the application that is built on the log.
    Calls,
}

/// Why a connection could not be opened, or was lost.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NetError {
    /// The machine responds but no process listens: it has died or has not started yet.
    #[error("refused: {0}")]
    Refused(String),
    /// No response, or an invalid one. This says nothing about the process there.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// A process answers, but the TLS handshake fails: for example, it has another cluster key.
    #[error("rejected: {0}")]
    Rejected(String),
    /// An open connection was lost.
    #[error("connection lost: {0}")]
    Lost(String),
}

/// A bidirectional, ordered stream of packets. Dropping it closes it.
///
/// **Contract.** Packets of one direction arrive in order, without gaps or repeats, until the connection is lost. Then
/// `incoming` yields at most one error and ends, and sends fail. It is unknown how many of the sent packets arrived. A
/// connection may stop delivering without ever failing, so callers need deadlines. A packet that
/// [`packet::decode`](corduroy_proto::packet::decode) refuses does not arrive: `incoming` yields an error instead and
/// ends.
pub struct Connection {
    /// Packets to the other side. Bounded: when it is full, senders wait.
    pub outgoing: mpsc::Sender<Packet>,
    /// Packets from the other side.
    pub incoming: BoxStream<'static, Result<Packet, NetError>>,
    /// The node that is proven to be at the other end. `None`: the network does not authenticate nodes.
    pub peer: Option<NodeId>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// One end of a tunnel. Both ends have a connection to a third node, which forwards the bytes of the tunnel between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TunnelEnd {
    /// This node opens it, and expects that node at the other end.
    Caller(NodeId),
    /// This node accepts it.
    Callee,
}

/// A packet with the next bytes of a tunnel.
pub(crate) fn tunnel_packet(bytes: Bytes) -> Packet {
    Packet { messages: vec![PeerMessage { body: Some(Body::Tunnel(bytes)) }], confirmed: 0 }
}

/// The bytes of a tunnel in a packet. Other messages mean nothing there.
pub(crate) fn tunnel_bytes(packet: Packet) -> impl Iterator<Item = Bytes> {
    packet.messages.into_iter().filter_map(|message| match message.body {
        Some(Body::Tunnel(bytes)) => Some(bytes),
        _ => None,
    })
}

/// Opens and accepts connections between nodes.
pub trait Net: fmt::Debug + Send + Sync + 'static {
    /// Opens a connection to a node, which listens at `address` (host:port in the real world). `node` 0: to any node of
    /// the cluster, or one that is about to join it.
    ///
    /// **Contract.** The error is [`NetError::Refused`] if and only if the machine at the address reports that no
    /// process listens. It is another one if the listener is busy or paused, if nothing responds, or if the process
    /// there does not prove to be a node. If another node listens there, the connection may fail or open: callers check
    /// [`Connection::peer`].
    fn connect<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Connection, NetError>>;
    /// Opens a connection inside of `carrier`, whose `tunnel` messages a third node passes on.
    ///
    /// **Contract.** The ends prove themselves to each other as on a direct connection. If this world encrypts, the third node can
    /// neither read nor change packets. The tunnel ends with its carrier, and closes it. This call has no time limit.
    fn open_tunnel(&self, carrier: Connection, end: TunnelEnd) -> BoxFuture<'_, Result<Connection, NetError>>;
    /// Listens at `address`. Accepted connections come out of the channel; dropping it stops listening. Connections that are refused
    /// because they prove no node are reported to `audit`.
    fn listen<'a>(
        &'a self,
        address: &'a str,
        audit: ConnectionAudit,
    ) -> BoxFuture<'a, io::Result<mpsc::Receiver<Connection>>>;
}
