//! The handshake: the first packet in each direction of every connection, which identifies both nodes.
//!
//! A node is identified by its id and by the incarnation, random bytes that its data directory got when it was created.
//! The first incarnation seen for an id is written to the WAL before the node is accepted, and never changes. A node
//! that comes back with another incarnation has lost its disk, and with it votes and entries it had confirmed. It is
//! refused with that reason.
//!
//! A data directory restored from a backup is as bad as a lost one. Two numbers never decrease over a node's life: its *boot
//! epoch*, which counts its starts, and `confirmed`, the sequence number of the last WAL frame (record) that is on disk. Every
//! handshake and every packet carries `confirmed`, in both directions, because a leader counts its own disk for a majority just
//! like a follower's. A node whose handshake has a lower number than its peers have seen is refused like one that lost its disk.
//! Peers remember both numbers in memory, and write them to disk with every boot and every [`SAVE_INTERVAL`] frames.
//!
//! Once a process is accepted, its numbers are not compared again: its connections overtake each other, so a lower
//! number may arrive after a higher one. For this reason a handshake carries the run id, a random number of the
//! process. Another process with the same boot epoch runs on a copy of the directory, because an epoch is written to
//! disk before use and used only once.
//!
//! A node that is refused because of its data must give up that data for good. So such a refusal needs a proof: a hash that is
//! keyed with the incarnation of the refusing node. The refused node checks it against the incarnation that it has stored for that
//! peer. This protects against accidents, such as two clusters with the same id, or a program that listens at the address of a node
//! that is down. It does not stop an attacker, who can learn incarnations from handshakes. TLS does: with it, a handshake counts
//! only if it names the node in the certificate of the other end.
//!
//! A node that has left the cluster is told so with such a proof, too. It halts, but its data directory is not marked as lost.
//!
//! A node that was down learns of new members only from the log, and the new members may be the only ones that can send it. So it
//! accepts callers with an id above all that it knows, and remembers nothing about them. Such a caller must state that it has
//! joined the cluster. A node that was only added to a configuration is refused: once accepted by all, it would start a Raft group
//! of its own.
//!
//! **Invariant**: new facts about a peer from its handshake are on disk before the peer is accepted.
use super::MemberList;
use crate::{
    halt::Halt,
    id::{ClusterId, NodeId},
    protocol,
    wal::{Identity, PeerIdentity, Wal},
};
use corduroy_proto::v1::{Handshake, Hello, Refusal, Refused};
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
};

/// How many more frames a peer must confirm before that number is saved again. Saving it writes a frame, too, which the
/// peer in turn remembers; with a small interval idle nodes would never stop writing.
const SAVE_INTERVAL: u64 = 1024;

/// This node's identity, as sent in handshakes.
#[derive(Clone, Debug)]
pub(crate) struct LocalIdentity {
    pub cluster: ClusterId,
    pub identity: PeerIdentity,
    /// Run id: a random number that identifies this process.
    pub run: u64,
    /// Whether this node is part of the cluster. Otherwise it asks whether its id is free.
    pub joined: bool,
    /// The latest protocol version that this build knows.
    pub protocol: u32,
}

/// What this node knows about a peer.
#[derive(Clone, Copy, Debug)]
struct PeerRecord {
    identity: PeerIdentity,
    /// Run id of the process that was last accepted. `None`: none since this node started.
    run: Option<u64>,
}

/// The identities of all nodes. Those of the peers are stored in the WAL.
pub(crate) struct PeerDirectory {
    me: LocalIdentity,
    members: Arc<dyn MemberList>,
    known: Mutex<BTreeMap<NodeId, PeerRecord>>,
    /// Held from a check until its result is on disk, so that no other handshake relies on that result too early.
    save_lock: tokio::sync::Mutex<()>,
    wal: Wal,
}

/// Whether a node is part of the cluster, as far as this one knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Membership {
    Member,
    /// It has left the cluster.
    Removed,
    /// Its id is above all known ones: it may have joined while this node was down.
    Newer,
    Unknown,
}

/// Why a handshake failed.
#[derive(Debug)]
pub(crate) enum HandshakeError {
    /// The peer is not who it should be, or must not take part.
    Refused(Refused),
    /// The result could not be written to disk. The WAL halts the node.
    Disk(io::Error),
}

impl PeerDirectory {
    pub(crate) fn new(
        identity: &Identity,
        run: u64,
        protocol: u32,
        members: Arc<dyn MemberList>,
        wal: Wal,
    ) -> Arc<Self> {
        let known = wal.peers().into_iter().map(|peer| (peer.node, PeerRecord { identity: peer, run: None })).collect();
        let Identity { cluster, node, incarnation, boot_epoch, joined, .. } = *identity;
        let identity = PeerIdentity { node, incarnation, boot_epoch, confirmed: 0 };
        let me = LocalIdentity { cluster, identity, run, joined: joined || members.has_joined(), protocol };
        Arc::new(PeerDirectory { me, members, known: Mutex::new(known), save_lock: tokio::sync::Mutex::default(), wal })
    }

    pub(crate) fn me(&self) -> NodeId {
        self.me.identity.node
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.me.cluster
    }

    /// Whether a node has left the cluster.
    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.members.removed(node).is_some()
    }

    pub(crate) fn hello(&self, to: NodeId) -> Hello {
        Hello { handshake: Some(self.handshake()), to, address: self.address() }
    }

    /// This node's part of a handshake.
    pub(crate) fn handshake(&self) -> Handshake {
        let LocalIdentity { cluster, identity, run, joined, protocol } = &self.me;
        Handshake {
            protocol: protocol::OLDEST,
            protocol_max: *protocol,
            cluster_id: cluster.0.to_vec().into(),
            node: identity.node,
            incarnation: identity.incarnation.to_vec().into(),
            boot_epoch: identity.boot_epoch,
            confirmed: self.confirmed(),
            run: *run,
            joined: *joined,
        }
    }

    /// Sequence number of this node's last WAL frame that is on disk.
    pub(crate) fn confirmed(&self) -> u64 {
        self.wal.stats().durable_sequence
    }

    /// Halts this node.
    pub(crate) fn halt(&self, reason: Halt) {
        self.wal.halter().halt(reason);
    }

    /// Marks this node's data directory as lost or outdated, so that no later start uses it.
    pub(crate) fn mark_lost(&self, why: &str) {
        if let Err(error) = self.wal.mark_lost(why) {
            tracing::error!(%error, "cannot mark this data directory as unusable: do not start the node with it again");
        }
    }

    /// Records how much a peer has on disk.
    pub(crate) fn record_confirmed(&self, peer: NodeId, confirmed: u64) {
        let mut known = self.known.lock().expect("no panic while it is locked");
        let Some(PeerRecord { identity: known, .. }) = known.get_mut(&peer) else { return };

        let remembered = known.confirmed / SAVE_INTERVAL;
        known.confirmed = known.confirmed.max(confirmed);
        if known.confirmed / SAVE_INTERVAL > remembered {
            // Not awaited: this process remembers the number until it is written.
            drop(self.wal.save_peer(*known));
        }
    }

    /// Checks the handshake of a caller. After `Ok`, the new facts about the caller are on disk. `proven`: the caller's node id
    /// according to the transport (its TLS certificate). `None` if the transport does not authenticate.
    pub(crate) async fn check_hello(&self, hello: &Hello, proven: Option<NodeId>) -> Result<NodeId, HandshakeError> {
        let Some(handshake) = &hello.handshake else {
            return refuse(Refusal::WrongProtocol, "the caller did not identify itself".into());
        };
        // This check comes first: the later checks store what the caller says, and some of their refusals make a node give up its
        // data.
        if let Some(proven) = proven.filter(|proven| *proven != handshake.node) {
            return refuse(Refusal::UnknownNode, format!("node {proven} claims to be node {}", handshake.node));
        }
        if hello.to != self.me() {
            let detail = format!("this is node {}, not node {}", self.me(), hello.to);
            return refuse(Refusal::WrongNode, detail);
        }

        match self.check(handshake).await.and_then(|()| self.check_address(handshake.node, &hello.address)) {
            Ok(()) => Ok(handshake.node),
            Err(HandshakeError::Refused(refused)) if ends_node(refused.refusal()) => {
                let proof = proof(&self.me.identity.incarnation, refused.refusal(), handshake);
                Err(HandshakeError::Refused(Refused { proof: proof.as_bytes().to_vec().into(), ..refused }))
            }
            Err(rejected) => Err(rejected),
        }
    }

    /// Refuses a replaced node at the address of its successor, where no peer would ever call it. At another address it
    /// may return, because partitions may still need it.
    fn check_address(&self, node: NodeId, address: &str) -> Result<(), HandshakeError> {
        let successor = self.members.all().into_iter().rfind(|other| other.id > node && other.peer == address);
        match successor.filter(|_| self.members.replaced().contains(&node)) {
            Some(other) => {
                refuse(Refusal::Removed, format!("node {} has taken the place of node {node} at {address}", other.id))
            }
            None => Ok(()),
        }
    }

    /// The peer address of this node.
    fn address(&self) -> String {
        self.members.all().into_iter().find(|node| node.id == self.me()).map(|node| node.peer).unwrap_or_default()
    }

    /// Whether a peer has run before, so that another node at its address is likely its successor.
    pub(super) fn may_be_replaced(&self, peer: NodeId) -> bool {
        self.members.has_joined() || self.known.lock().expect("no panic while it is locked").contains_key(&peer)
    }

    /// Whether a refusal comes from the peer that this node knows and is meant for this process. Only refusals that end
    /// the node have proofs.
    pub(crate) fn is_proven(&self, peer: NodeId, refused: &Refused) -> bool {
        let known = self.known.lock().expect("no panic while it is locked").get(&peer).map(|known| known.identity);
        let Some(known) = known else { return false };
        let proof = proof(&known.incarnation, refused.refusal(), &self.handshake());
        <[u8; 32]>::try_from(&refused.proof[..]).is_ok_and(|received| proof == received)
    }

    /// Checks the handshake of the node that answered a call to node `to`.
    pub(crate) async fn check_welcome(&self, to: NodeId, welcome: &Handshake) -> Result<(), HandshakeError> {
        if welcome.node != to {
            let detail =
                format!("node {} answered at the address of node {to}: check the configured addresses", welcome.node);
            return refuse(Refusal::WrongNode, detail);
        }
        self.check(welcome).await
    }

    async fn check(&self, handshake: &Handshake) -> Result<(), HandshakeError> {
        let _guard = self.save_lock.lock().await;
        let membership = self.membership(handshake.node);
        match check_identity(&self.me, membership, &self.known, handshake).map_err(HandshakeError::Refused)? {
            None => Ok(()),
            Some(learned) => self.wal.save_peer(learned).await.map_err(HandshakeError::Disk),
        }
    }

    fn membership(&self, node: NodeId) -> Membership {
        match node != self.me() && self.members.contains(node) {
            true => Membership::Member,
            false if self.is_removed(node) => Membership::Removed,
            false if self.members.ids().last().is_some_and(|last| node > *last) => Membership::Newer,
            false => Membership::Unknown,
        }
    }
}

/// Whether a node refused for this reason must halt.
pub(super) fn ends_node(refusal: Refusal) -> bool {
    matches!(refusal, Refusal::WrongIncarnation | Refusal::RolledBack | Refusal::Removed)
}

/// The proof of a refusal, as defined by `Refused` in `proto/corduroy/v1/peer.proto`.
fn proof(refuser: &[u8; 16], refusal: Refusal, caller: &Handshake) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new_keyed(&blake3::derive_key("corduroy refusal of a peer", refuser));
    hasher.update(&caller.run.to_le_bytes()).update(&i32::from(refusal).to_le_bytes()).update(&caller.incarnation);
    hasher.finalize()
}

fn refuse<T>(refusal: Refusal, detail: String) -> Result<T, HandshakeError> {
    Err(HandshakeError::Refused(refused(refusal, detail)))
}

pub(crate) fn refused(refusal: Refusal, detail: String) -> Refused {
    Refused { refusal: refusal.into(), detail, ..Refused::default() }
}

/// Refuses a caller that has no version of the protocol in common with this build.
pub(crate) fn check_protocol(caller: &str, oldest: u32, newest: u32) -> Result<(), Refused> {
    if oldest <= protocol::LATEST && protocol::OLDEST <= newest {
        return Ok(());
    }
    let detail = format!(
        "{caller} speaks protocol versions {oldest} to {newest}, and its peer {} to {}: upgrade \
         through a build between them",
        protocol::OLDEST,
        protocol::LATEST
    );
    Err(refused(Refusal::WrongProtocol, detail))
}

/// Decides whether to accept a peer. Remembers new facts and returns them, to be written to disk before the peer is
/// accepted.
fn check_identity(
    me: &LocalIdentity,
    membership: Membership,
    known: &Mutex<BTreeMap<NodeId, PeerRecord>>,
    handshake: &Handshake,
) -> Result<Option<PeerIdentity>, Refused> {
    let Handshake { node: from, ref incarnation, boot_epoch, confirmed, run, .. } = *handshake;
    check_protocol(&format!("node {from}"), handshake.protocol, handshake.protocol_max)?;
    check_cluster(me, handshake)?;
    check_membership(me, membership, handshake)?;

    let Ok(incarnation) = <[u8; 16]>::try_from(&incarnation[..]) else {
        let detail = format!("node {from} sent an incarnation of {} bytes, expected 16", incarnation.len());
        return Err(refused(Refusal::WrongIncarnation, detail));
    };
    if membership == Membership::Newer {
        return Ok(None);
    }

    let mut known = known.lock().expect("no panic while it is locked");
    let current = PeerIdentity { node: from, incarnation, boot_epoch, confirmed };
    let Some(PeerRecord { identity: before, run: accepted_run }) = known.get_mut(&from) else {
        known.insert(from, PeerRecord { identity: current, run: Some(run) });
        return Ok(Some(current));
    };
    if before.incarnation != incarnation {
        let detail = format!(
            "node {from} is known with another data directory: its disk was lost or replaced; \
             a lost node comes back under a new id"
        );
        return Err(refused(Refusal::WrongIncarnation, detail));
    }
    if *accepted_run == Some(run) {
        return Ok(None);
    }

    check_not_rolled_back(before, &current)?;
    if boot_epoch == before.boot_epoch && accepted_run.is_some() {
        let detail =
            format!("another process of node {from} used boot epoch {boot_epoch}: the data directory is an older copy");
        return Err(refused(Refusal::RolledBack, detail));
    }

    *accepted_run = Some(run);
    let is_new_boot = boot_epoch > before.boot_epoch;
    *before = current;
    Ok(is_new_boot.then_some(current))
}

fn check_cluster(me: &LocalIdentity, handshake: &Handshake) -> Result<(), Refused> {
    let cluster_id = &handshake.cluster_id[..];
    if cluster_id[..] == me.cluster.0 {
        return Ok(());
    }

    let id = <[u8; 16]>::try_from(cluster_id);
    let other = id.map_or_else(|_| format!("{cluster_id:02x?}"), |id| ClusterId(id).to_string());
    // The id of this cluster is not sent, because any process can ask for it here.
    let detail = format!("node {} belongs to another cluster, {other}", handshake.node);
    Err(refused(Refusal::WrongCluster, detail))
}

fn check_membership(me: &LocalIdentity, membership: Membership, handshake: &Handshake) -> Result<(), Refused> {
    let Handshake { node: from, joined, .. } = *handshake;
    match membership {
        Membership::Member => Ok(()),
        Membership::Newer if joined => Ok(()),
        Membership::Removed => Err(refused(Refusal::Removed, Halt::removed(from).detail().into())),
        Membership::Newer | Membership::Unknown => {
            let mut detail =
                format!("node {} does not know node {from} as another member of the cluster", me.identity.node);
            if !joined {
                detail += ". The first nodes of a cluster need equal lists of nodes. To add one to a running cluster, \
                           start it on an empty directory, with --join instead of --id and --peers";
            }
            Err(refused(Refusal::UnknownNode, detail))
        }
    }
}

/// Refuses a peer whose boot epoch or confirmed frame has decreased.
fn check_not_rolled_back(before: &PeerIdentity, current: &PeerIdentity) -> Result<(), Refused> {
    if current.boot_epoch < before.boot_epoch {
        return Err(rolled_back(current.node, "boot epoch", before.boot_epoch, current.boot_epoch));
    }
    if current.confirmed < before.confirmed {
        return Err(rolled_back(current.node, "confirmed frame", before.confirmed, current.confirmed));
    }
    Ok(())
}

fn rolled_back(node: NodeId, what: &str, before: u64, now: u64) -> Refused {
    let detail = format!(
        "node {node} had {what} {before} before, but its data directory has {now}: the directory is an older copy"
    );
    refused(Refusal::RolledBack, detail)
}

#[cfg(test)]
mod tests;
