//! Reads this replica for a backup: its end, its base (the checkpoint after which its log begins), and its entries as they are stored.
use super::{Partition, applied::AppliedPosition, checkpoint::BaseImage};
use crate::{
    error::LogError,
    id::PartitionId,
    raft,
    world::{self, Instant},
};
use corduroy_proto::{
    Consistency, Timestamp,
    v1::{self as pb, read_replica_request, read_replica_response::Part},
};
use prost::Message as _;
use std::{
    collections::BTreeMap,
    io,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

/// Approximate bytes of entries in one response.
const READ_BYTES: u64 = 2 << 20;
/// Maximum number of entries in one response. Some have no bytes.
const READ_ENTRIES: u64 = 16 << 10;
/// How long the entries that a backup needs next are kept after its request.
const LEASE: Duration = Duration::from_secs(10);

/// Keeps the entries that backups have not read yet from being purged. Leases expire, because a backup may die.
#[derive(Default)]
pub(super) struct BackupLeases {
    /// The next index of each backup, and the time of its last request.
    positions: BTreeMap<u64, Instant>,
    /// The base that is being read. Verifying it for each chunk would take too long.
    base: Option<BaseImage>,
}

/// How far the continuous backup has come, as the node that copies has last told this one.
#[derive(Default)]
pub(crate) struct BackupPosition(Mutex<Option<KnownPosition>>);

struct KnownPosition {
    as_of: Timestamp,
    /// The first entry of each partition that is not stored.
    next: BTreeMap<PartitionId, u64>,
    /// After this time the entries are not kept any more, because the store may be down for long.
    expires: Instant,
}

impl BackupPosition {
    pub(crate) fn set(&self, position: &pb::BackupPosition) {
        /// A node must not fill its disk on the word of another one.
        const MAX_LEASE: Duration = Duration::from_hours(1);

        let as_of = Timestamp(position.as_of);
        let next = position.next.iter().map(|next| (PartitionId(next.partition), next.index)).collect();
        let expires = Instant::now() + MAX_LEASE.min(Duration::from_micros(position.lease));
        *self.lock() = Some(KnownPosition { as_of, next, expires });
    }

    /// The backup has everything that was acknowledged before this time.
    pub(crate) fn as_of(&self) -> Option<Timestamp> {
        self.lock().as_ref().map(|known| known.as_of)
    }

    /// The first entry of a partition that the backup needs. `None`: no backup runs.
    pub(super) fn next(&self, partition: PartitionId) -> Option<u64> {
        let known = self.lock();
        let known = known.as_ref().filter(|known| Instant::now() < known.expires)?;
        Some(known.next.get(&partition).copied().unwrap_or(0))
    }

    fn lock(&self) -> MutexGuard<'_, Option<KnownPosition>> {
        self.0.lock().expect("no panic while it is locked")
    }
}

/// Why a request of a backup cannot be answered. The backup gets the text, and tries again.
#[derive(Debug, thiserror::Error)]
enum ReplicaReadError {
    #[error("unknown kind of request: this node may run an older build")]
    UnknownRequest,
    #[error("the log has no base")]
    NoBase,
    #[error("entry {0} is purged, or not applied yet")]
    MissingEntry(u64),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Partition {
    /// Answers a request of a backup.
    pub(crate) async fn read_replica(&self, part: Option<read_replica_request::Part>) -> pb::ReadReplicaResponse {
        let part = match part {
            Some(read_replica_request::Part::End(_)) => self.read_end().await,
            Some(read_replica_request::Part::BaseOffset(offset)) => self.read_base_chunk(offset).await,
            Some(read_replica_request::Part::Entries(range)) => self.read_stored_entries(range).await,
            Some(read_replica_request::Part::AllEnds(_)) | None => Err(ReplicaReadError::UnknownRequest),
        };

        let node = self.core.host.node;
        let part = part.unwrap_or_else(|why| Part::Retry(format!("node {node}: {why}")));
        pb::ReadReplicaResponse { node, part: Some(part) }
    }

    async fn read_end(&self) -> Result<Part, ReplicaReadError> {
        self.core.await_consistency(Consistency::Linearizable).await?;
        Ok(Part::End(self.applied_end()))
    }

    /// The applied part of this replica's log.
    pub(crate) fn applied_end(&self) -> pb::ReplicaEnd {
        self.replica_end(self.core.applied.position())
    }

    fn replica_end(&self, applied: AppliedPosition) -> pb::ReplicaEnd {
        pb::ReplicaEnd {
            node: self.core.host.node,
            first: self.core.applied.base().map_or(0, |base| base.index),
            next: applied.next_index(),
            log_hash: applied.hash.to_vec().into(),
            first_offset: self.core.applied.log_start().position.offset,
        }
    }

    /// How far this replica has applied and stored its log. This does not wake a quiet group.
    pub(crate) fn progress(&self) -> pb::ReplicaProgress {
        let (applied, membership) = self.core.applied.position_and_membership();
        let membership = pb::Membership::decode(membership).unwrap_or_default();
        let voters = <[_; 1]>::try_from(membership.configs).map(|[set]| set.voters).unwrap_or_default();

        // A replica that has moved away and back may have acknowledged entries that it lacks now.
        let wal = self.core.log.wal();
        let last = [wal.last(), wal.last_before_reset(), applied.last].into_iter().flatten().map(|id| id.index).max();
        let stored = last.map_or(0, |index| index + 1);
        pb::ReplicaProgress { partition: self.id().0, end: Some(self.replica_end(applied)), stored, voters }
    }

    async fn read_base_chunk(&self, offset: u64) -> Result<Part, ReplicaReadError> {
        // Verifying a large table may take longer than the backup waits. A separate task finishes that for the backup's next attempt.
        let partition = self.clone();
        let base = world::spawn(async move { partition.lease_base().await }).await.map_err(io::Error::other)??;
        Ok(Part::Base(base.read_chunk(offset).await?))
    }

    async fn lease_base(&self) -> Result<BaseImage, ReplicaReadError> {
        let mut leases = self.core.backup.lock().await;
        let next = self.core.applied.base().ok_or(ReplicaReadError::NoBase)?.index;
        let last = next.strict_sub(1);

        let base = match leases.base.take().filter(|base| base.index() == last) {
            Some(base) => Ok(base),
            None => self.core.host.checkpoints.checkpoints().read_base(self.id(), last).await,
        };

        leases.positions.insert(next, Instant::now());
        Ok(leases.base.insert(base?).clone())
    }

    async fn read_stored_entries(&self, pb::EntryRange { from, to }: pb::EntryRange) -> Result<Part, ReplicaReadError> {
        let end = to.min(self.core.applied.next_index()).min(from.saturating_add(READ_ENTRIES));
        let log = self.core.log.wal().clone();
        let entries = world::spawn_blocking(move || log.entries(from..end, READ_BYTES)).await??;
        if entries.first().is_none_or(|first| first.id.index != from) {
            return Err(ReplicaReadError::MissingEntry(from));
        }

        let mut leases = self.core.backup.lock().await;
        leases.positions.remove(&from);
        leases.positions.insert(from + entries.len() as u64, Instant::now());

        let entries = entries.into_iter().map(raft::wal_entry_to_wire).collect();
        Ok(Part::Entries(pb::EntryList { entries }.encode_to_vec().into()))
    }

    /// Index of the first entry that a backup is about to read. Ends the leases of backups that have stopped reading.
    pub(super) fn backup_position(&self) -> Option<u64> {
        // Locked for long only while the base is verified.
        let Ok(mut leases) = self.core.backup.try_lock() else { return Some(0) };
        let BackupLeases { positions, base } = &mut *leases;
        positions.retain(|_, renewed| renewed.elapsed() <= LEASE);
        base.take_if(|base| !positions.contains_key(&(base.index() + 1)));
        positions.keys().next().copied()
    }
}
