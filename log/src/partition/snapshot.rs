//! Receives a Raft snapshot. The leader sends one if it has purged entries that this replica lacks. The snapshot is the leader's *base*:
//! the checkpoint after which its log begins.
use super::{Partition, checkpoint::snapshot_bytes};
use crate::{error::ServeError, raft, wal::Space};
use corduroy_proto::v1 as pb;
use std::io;

impl Partition {
    /// Handles a chunk of a snapshot. After the last one, the snapshot is verified, written to disk and installed.
    ///
    /// # Errors
    /// Nothing has changed, and the leader begins again.
    pub(crate) async fn receive_snapshot(&self, chunk: pb::SnapshotChunk) -> Result<pb::SnapshotAck, ServeError> {
        let core = &self.core;
        let _receiving = core.receiving.lock().await;

        let leader = raft::vote_from_wire(chunk.vote.as_ref());
        let last = chunk.last.as_ref().map(raft::log_id_from_wire).ok_or(ServeError::SnapshotWithoutEntry)?;
        if !leader.committed || last.term > leader.term {
            return Err(ServeError::SnapshotVote { last, vote: leader });
        }

        let done = |vote| Ok(pb::SnapshotAck { vote: Some(raft::vote_to_wire(vote)) });
        let own = core.log.wal().vote().unwrap_or_default();
        if own.term > leader.term {
            return done(own);
        }
        if last.index < core.applied.next_index() {
            // The ack tells the leader that the entries are on this disk.
            core.log.wal().flushed().await?;
            return done(leader);
        }

        // A snapshot frees the whole log, so even a full disk takes one that fits.
        let disk = core.host.vitals.disk_space();
        let rest = snapshot_bytes(&chunk).saturating_sub(chunk.offset);
        if disk.space == Space::Full && rest > disk.free {
            return Err(ServeError::DiskFull);
        }

        let checkpoints = core.host.checkpoints.checkpoints();
        let received = checkpoints.receive(core.id, &core.applied, chunk).await?;
        let Some(received) = received else { return Ok(pb::SnapshotAck { vote: None }) };

        tracing::info!(partition = %self.name(), %last, "installing a snapshot: the leader has purged entries that are missing here");
        let snapshot = raft::to_snapshot(received)?;
        let answer = core.raft.install_full_snapshot(raft::to_vote(leader), snapshot).await;
        // After an error the group stops, but its state machine may still install the snapshot. So the files must stay.
        let vote = raft::from_vote(&answer.map_err(io::Error::other)?.vote);
        checkpoints.end_transfer(core.id);

        if vote == leader {
            self.note_leader_heard(leader);
        }
        done(vote)
    }
}
