//! Repairs the archive of this replica from other replicas, and serves their repairs.
//!
//! The *archive* is a file with the entries that are kept from a purged log, in blocks with checksums. Every replica encodes an entry in
//! the same way, so another one can compute a damaged block from its own log or archive.
//!
//! **Invariant** (R10): a repair writes only bytes that have the length and the checksum in the archive's index.
use super::{
    Core, Partition,
    checkpoint::{DamagedBlock, LogStart},
    fold::LogPosition,
    read::READ_CHUNK,
};
use crate::{
    error::{LogError, ServeError},
    id::NodeId,
    world,
};
use bytes::Bytes;
use corduroy_proto::v1::{self as pb, peer_request, peer_response};
use std::{io, time::Duration};

/// Time limit for the answer of a node.
const ASK_TIMEOUT: Duration = Duration::from_secs(4);
/// No block is larger: it has a few KiB, and one more batch.
const MAX_BLOCK: usize = 9 << 20;

/// The result of an attempt to repair a block.
pub(crate) enum BlockRepair {
    Repaired {
        from: NodeId,
    },
    /// The archive of the block is not in use any more.
    Gone,
    /// No node that answers has the entries of the block.
    Waiting,
}

impl Partition {
    /// Asks the other nodes for a damaged block, and writes it.
    pub(crate) async fn repair_archive(&self, block: DamagedBlock) -> io::Result<BlockRepair> {
        let host = &self.core.host;
        let base = self.core.applied.base_with_archive().filter(|base| base.summary.last.index == block.base);
        let Some((archive, summary)) = base.and_then(|base| base.archive.zip(Some(base.summary))) else {
            return Ok(BlockRepair::Gone);
        };

        let indexes = archive.indexes_in(block.number, summary.position().index);
        let request =
            pb::ArchiveBlockRequest { from: indexes.start, to: indexes.end, history_index: summary.start.history };

        for (node, _) in host.peers.health() {
            let Some(link) = host.peers.bulk(node) else { continue };
            let answer = link.request(self.id(), peer_request::Body::ArchiveBlock(request), ASK_TIMEOUT).await;
            if let Ok(peer_response::Body::Payload(bytes)) = answer
                && let Some(at) = archive.position_of(block.number, &bytes)
            {
                return match host.checkpoints.checkpoints().repair_archive(block, at, bytes).await {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BlockRepair::Gone),
                    written => written.map(|()| BlockRepair::Repaired { from: node }),
                };
            }
        }
        Ok(BlockRepair::Waiting)
    }

    /// Computes a block of the archive of another replica, from this one's log or archive.
    pub(crate) async fn read_archive_block(&self, request: pb::ArchiveBlockRequest) -> Result<Bytes, ServeError> {
        let core = self.core.clone();
        let first = core.applied.seek_index(request.from).filter(|_| request.to <= core.applied.next_index());
        let at = first.ok_or(ServeError::MissingEntries)?;

        let task = world::spawn_blocking(move || core.compute_block(at, request));
        let block = task.await.map_err(io::Error::other)??;
        if block.len() > MAX_BLOCK { Err(ServeError::BlockTooLarge) } else { Ok(block.into()) }
    }
}

impl Core {
    /// Encodes the requested entries as a block, reading from `at` on. Stops once the block exceeds [`MAX_BLOCK`]. May block on a disk.
    fn compute_block(&self, mut at: LogPosition, request: pb::ArchiveBlockRequest) -> Result<Vec<u8>, LogError> {
        let start = LogStart { history: request.history_index, ..LogStart::default() };
        let mut block = Vec::new();

        while at.index < request.to && block.len() <= MAX_BLOCK {
            for entry in self.read_range(at, request.to, READ_CHUNK)? {
                at = entry.end();
                if let Some(entry) = entry.into_archived()
                    && entry.id.index >= request.from
                    && start.keeps(&entry)
                {
                    entry.add_to(&mut block);
                }
            }
        }
        Ok(block)
    }
}
