//! Which node leads which partition, including partitions without a replica on this node.
//!
//! Each node sends its peers the complete list of what it leads: when that changes, and when it connects. The lists only tell clients
//! where to ask. No safety property depends on them.
use crate::id::{NodeId, PartitionId, Term};
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

/// Partitions that are read from the list of one peer, at most.
const MAX_PARTITIONS: usize = 8192;

/// The partitions that one node leads, with their terms.
pub(crate) type Leaderships = BTreeMap<PartitionId, Term>;

/// A node's claim to lead a partition. Claims are ordered by term.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaderClaim {
    pub term: Term,
    pub leader: NodeId,
}

/// The leaderships of this node and of its peers.
#[derive(Default)]
pub(crate) struct Leaders(Mutex<Lists>);

#[derive(Default)]
struct Lists {
    /// `own`, encoded for the wire.
    encoded: Bytes,
    own: Leaderships,
    peers: BTreeMap<NodeId, Leaderships>,
}

impl Leaders {
    fn lock(&self) -> MutexGuard<'_, Lists> {
        self.0.lock().expect("bookkeeping does not panic")
    }

    pub(crate) fn set_own(&self, led: &Leaderships) {
        let mut lists = self.lock();
        lists.encoded = led.iter().flat_map(|(id, term)| [id.0, *term]).flat_map(u64::to_le_bytes).collect();
        lists.own.clone_from(led);
    }

    /// Calls `send` with this node's list, which cannot change meanwhile. So an older list is never sent after a newer one.
    pub(crate) fn send_own(&self, send: impl FnOnce(Bytes)) {
        let lists = self.lock();
        send(lists.encoded.clone());
    }

    /// Replaces the list of a peer.
    pub(crate) fn record(&self, peer: NodeId, encoded: &[u8]) {
        let pairs = encoded.as_chunks().0.as_chunks().0.iter().take(MAX_PARTITIONS);
        let led = pairs.map(|&[id, term]| (PartitionId(u64::from_le_bytes(id)), u64::from_le_bytes(term))).collect();
        self.lock().peers.insert(peer, led);
    }

    /// Whether another node has been elected in a partition that this peer claims.
    pub(crate) fn is_replaced(&self, peer: NodeId) -> bool {
        let lists = self.lock();
        let all = || lists.peers.values().chain([&lists.own]);
        let mut claimed = lists.peers.get(&peer).into_iter().flatten();
        claimed.any(|(id, term)| all().any(|led| led.get(id).is_some_and(|other| other > term)))
    }

    /// Of the peers' claims to a partition, the one with the highest term.
    pub(crate) fn find(&self, id: PartitionId) -> Option<LeaderClaim> {
        self.lock()
            .peers
            .iter()
            .filter_map(|(peer, led)| Some(LeaderClaim { term: *led.get(&id)?, leader: *peer }))
            .max()
    }
}
