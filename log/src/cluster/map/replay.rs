//! Computes the cluster map (the replicated metadata) from the entries of `_cluster/0` outside of a running node, for tools.
//!
//! As on a node, each batch first passes the `Fold`, which accepts or rejects it and assigns its offsets.
use super::{Map, cluster_events};
use crate::{
    batch::Batch,
    decoding::decode_exact,
    id::NodeId,
    partition::fold::{Fold, FoldOptions},
    raft::{self, ApplyResult},
    wal::{EntryKind, WalEntry},
};
use corduroy_proto::v1 as pb;

/// The map after some entries. Its methods fail if this build cannot read an entry or a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct MapReplay {
    fold: Fold,
    pub map: Map,
    /// The highest node id in any Raft membership so far. It covers founding nodes that never registered, which the map lacks.
    last_member: NodeId,
}

impl MapReplay {
    /// Starts after a checkpoint.
    pub(crate) fn from_base(base: &pb::PartitionSnapshot) -> Result<Self, String> {
        let fold = Fold::restore(base, FoldOptions::default()).map_err(|error| error.to_string())?;
        let state = decode_exact::<pb::ClusterState>(base.machine.clone()).map_err(|error| error.to_string())?;
        Ok(MapReplay { fold, map: state.into(), last_member: raft::last_member(&base.membership)? })
    }

    pub(crate) fn apply(&mut self, WalEntry { id, kind, payload, crc }: WalEntry) -> Result<(), String> {
        match kind {
            EntryKind::Blank => {}
            EntryKind::Membership => self.last_member = self.last_member.max(raft::last_member(&payload)?),
            EntryKind::Batch => {
                let batch = Batch::from_verified(payload, crc).map_err(|error| error.to_string())?;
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
