//! Sends a Raft snapshot, in chunks, to a replica that lacks purged entries. The snapshot is the *base*: the checkpoint after which this
//! replica's log begins.
use super::convert::{log_id_to_wire, vote_from_wire, vote_to_wire};
use crate::{
    id::{LogId, NodeId, PartitionId, Vote},
    partition::{Checkpoints, CopyLimit},
    peer::{PeerError, Peers},
    world,
};
use corduroy_proto::v1::{self as pb, peer_request, peer_response};
use std::{io, time::Duration};

/// Time limit for the ack of a chunk. After the last one, the receiver syncs and reads the whole table.
const ACK_TIMEOUT: Duration = Duration::from_secs(300);
/// Pause after a transfer has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Why a snapshot was not transferred. openraft tries again.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    /// The base cannot be read.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// The receiver has not taken a chunk.
    #[error(transparent)]
    Peer(#[from] PeerError),
}

/// Sends snapshots of one partition to one peer.
pub(super) struct SnapshotSender<'a> {
    pub target: NodeId,
    pub partition: PartitionId,
    pub peers: &'a Peers,
    pub copy_limit: &'a CopyLimit,
    pub checkpoints: &'a Checkpoints,
}

impl SnapshotSender<'_> {
    /// Sends the base that ends with `last`. Returns the receiver's vote.
    pub(super) async fn send(&self, vote: Vote, last: LogId) -> Result<Vote, TransferError> {
        let vote = Some(vote_to_wire(vote));
        let last = Some(log_id_to_wire(last));
        let first = pb::SnapshotChunk { vote, last, ..pb::SnapshotChunk::default() };

        // Reading the base may take long, so first see whether the replica takes a chunk without data.
        let probe = pb::SnapshotChunk { state_bytes: 1, ..first.clone() };
        let sent = match self.request(probe).await {
            Ok(Some(vote)) => Ok(vote),
            Ok(None) => self.send_chunks(first).await,
            Err(error) => Err(error.into()),
        };

        if sent.is_err() {
            world::sleep(RETRY_PAUSE).await;
        }
        sent
    }

    async fn send_chunks(&self, first: pb::SnapshotChunk) -> Result<Vote, TransferError> {
        let _held = self.checkpoints.hold_base(self.partition);
        let index = first.last.as_ref().map_or(0, |last| last.index);
        let base = self.checkpoints.read_base(self.partition, index).await?;

        let mut offset = 0;
        while offset < base.len() {
            let chunk = base.read_chunk(offset).await?;
            world::sleep(self.copy_limit.take(chunk.data.len())).await;

            let chunk = pb::SnapshotChunk { vote: first.vote, ..chunk };
            offset += chunk.data.len() as u64;
            if let Some(vote) = self.request(chunk).await? {
                return Ok(vote);
            }
        }

        Err(PeerError::Unexpected(self.target).into())
    }

    /// Sends a chunk. Returns the receiver's vote if it needs no further one.
    async fn request(&self, chunk: pb::SnapshotChunk) -> Result<Option<Vote>, PeerError> {
        let link = self.peers.bulk(self.target).ok_or(PeerError::NotConnected(self.target))?;
        match link.request(self.partition, peer_request::Body::Snapshot(chunk), ACK_TIMEOUT).await? {
            peer_response::Body::Snapshot(ack) => Ok(ack.vote.map(|vote| vote_from_wire(Some(&vote)))),
            _ => Err(PeerError::Unexpected(self.target)),
        }
    }
}
