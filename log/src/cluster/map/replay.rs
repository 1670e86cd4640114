//! Computes the cluster map (the replicated metadata) from the entries of `_cluster/0` outside of a running node, for tools.
//!
//! As on a node, each batch first passes the `Fold`, which accepts or rejects it and assigns its offsets.
use super::{EventError, Map, cluster_events};
use crate::{
    batch::{Batch, BatchError},
    decoding::{ContentError, decode_exact},
    id::NodeId,
    partition::fold::{Fold, FoldOptions, SnapshotError},
    raft::{self, ApplyResult, InvalidMembership},
    wal::{EntryKind, WalEntry},
};
use corduroy_proto::v1 as pb;

/// Why this build cannot read an entry or a checkpoint of `_cluster/0`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MapReplayError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    State(#[from] ContentError),
    #[error(transparent)]
    Membership(#[from] InvalidMembership),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Event(#[from] EventError),
}

/// The map after some entries.
#[derive(Debug, Default)]
pub(crate) struct MapReplay {
    fold: Fold,
    pub map: Map,
    /// The highest node id in any Raft membership so far. It covers founding nodes that never registered, which the map lacks.
    last_member: NodeId,
}

impl MapReplay {
    /// Starts after a checkpoint.
    pub(crate) fn from_base(base: &pb::PartitionSnapshot) -> Result<Self, MapReplayError> {
        let fold = Fold::restore(base, FoldOptions::default())?;
        let state = decode_exact::<pb::ClusterState>(base.machine.clone())?;
        Ok(MapReplay { fold, map: state.into(), last_member: raft::last_member(&base.membership)? })
    }

    pub(crate) fn apply(&mut self, WalEntry { id, kind, payload, crc }: WalEntry) -> Result<(), MapReplayError> {
        match kind {
            EntryKind::Blank => {}
            EntryKind::Membership => self.last_member = self.last_member.max(raft::last_member(&payload)?),
            EntryKind::Batch => {
                let batch = Batch::from_verified(payload, crc)?;
                let ApplyResult { base, end, .. } = self.fold.apply(id, &batch);
                if end > base {
                    cluster_events(base, &batch)?.into_iter().for_each(|(offset, event)| self.map.apply(offset, event));
                }
            }
        }
        Ok(())
    }

    /// The highest id that a node has or had.
    pub(crate) fn last_node(&self) -> NodeId {
        self.map.nodes.keys().chain(self.map.removed.keys()).copied().fold(self.last_member, NodeId::max)
    }
}
