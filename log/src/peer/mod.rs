//! Messages between nodes.
//!
//! ```text
//!   raft::Network ──▶ Link (per purpose)  ──▶ Outbox ══ packets ══▶ serve ──▶ Raft of the partition
//!        ▲              handshake, reconnects                         │
//!        └──────────── Session: responses by id, acks by stream ◀═════┘
//! ```
//!
//! Every node keeps two [`link`]s to every other member, one of them only for entries and for appends at their leader,
//! and a third one if the application makes calls. Links come and go with the members. A link opens its connection,
//! does the handshake, and reconnects after a loss. Requests and their responses use the same connection. Messages of
//! all partitions share a connection: the [`outbox`] packs all waiting messages into one packet, so load makes packets
//! larger, not more frequent. A node that is not a member yet asks for that with messages of its own ([`joining`]).
//! All connections go the way that the [`router`] has chosen for their peer.
//!
//! Replication uses one *virtual stream* per partition within a connection. Its appends arrive in order, and are acknowledged
//! cumulatively. The heartbeats of all groups are one message ([`beats`]). Everything else is a request with an id and a deadline.
//!
//! **Invariant**: no Raft message passes before both ends have agreed on cluster, node ids, incarnations (the random ids of their
//! data directories) and boot epochs (their counts of starts): see [`handshake`]. A response belongs to the connection it came on.
//! A response of an earlier boot of a peer cannot arrive, because its connection died with that boot.
//!
//! Limits: on a stream, at most 64 appends and 8 MiB wait for an ack. A connection accepts entries while less than 8
//! MiB wait on it. A node accepts entries while fewer bytes than its budget are not yet on disk. Requests have
//! deadlines, and a connection has at most 4096 of them in flight. `docs/internals/architecture.md` has the table.
mod beats;
pub(crate) mod handshake;
mod joining;
pub(crate) mod link;
pub(crate) mod outbox;
pub(crate) mod peers;
mod quiet;
mod route_choice;
mod router;
mod session;
#[cfg(test)]
mod tests;

pub(crate) use handshake::{PeerDirectory, refused};
pub(crate) use joining::{JoinFailure, answer_checks, ask_to_join, identify};
pub(crate) use link::{PeerError, ReplicaRequestError, connect};
pub(crate) use outbox::{Outbox, append_size};
pub(crate) use peers::Peers;
pub(crate) use quiet::{decode_groups, encode_groups};
pub use route_choice::Reach;
pub(crate) use router::{Router, TunnelError};
pub(crate) use session::AppendStream;

use crate::{address::NodeAddress, id::NodeId};
use corduroy_proto::Timestamp;
use std::{collections::BTreeSet, sync::Arc};

/// What links need to know about the members of the cluster.
pub(crate) trait MemberList: Send + Sync {
    /// All members, by id.
    fn all(&self) -> Vec<NodeAddress>;

    /// The ids of all members, ascending.
    fn ids(&self) -> Vec<NodeId>;

    /// The members whose address another node has taken.
    fn replaced(&self) -> BTreeSet<NodeId>;

    /// When the node left the cluster. `None`: it has not left.
    fn removed(&self, node: NodeId) -> Option<Timestamp>;

    /// Whether this node has joined a running cluster, and is not one of the nodes with which the cluster began.
    fn has_joined(&self) -> bool;

    fn contains(&self, node: NodeId) -> bool {
        self.ids().contains(&node)
    }
}

/// Called with the id of a peer when the link for entries to it has opened.
pub(crate) type OnConnect = Arc<dyn Fn(NodeId) + Send + Sync>;
