//! Reads this replica for a backup: its end, its base, and its entries as they are stored.
use super::{Partition, checkpoint::BaseImage};
use crate::{
    raft,
    world::{InstantOf, World},
};
use corduroy_proto::{
    Consistency,
    v1::{self as pb, read_replica_request, read_replica_response::Part},
};
use openraft_rt::{AsyncRuntime, Instant as _};
use prost::Message as _;
use std::{sync::Arc, time::Duration};

/// Approximate bytes of entries in one response.
const READ_BYTES: u64 = 2 << 20;
/// Maximum number of entries in one response. Some have no bytes.
const READ_ENTRIES: u64 = 16 << 10;
/// How long the log is not purged after a request that others will follow.
const LEASE: Duration = Duration::from_secs(10);

/// Keeps the log from being purged while a backup reads it. It expires, because the backup may die.
pub(super) struct BackupLease<W: World> {
    _held: Arc<()>,
    renewed: InstantOf<W>,
    /// The base that is being read. Verifying it for each chunk would take too long.
    base: Option<BaseImage>,
}

impl<W: World> Partition<W> {
    /// Answers a request of a backup.
    pub(crate) async fn read_replica(&self, part: Option<read_replica_request::Part>) -> pb::ReadReplicaResponse {
        let part = match part {
            Some(read_replica_request::Part::End(_)) => self.read_end().await,
            Some(read_replica_request::Part::BaseOffset(offset)) => self.read_base_chunk(offset).await,
            Some(read_replica_request::Part::Entries(range)) => self.read_stored_entries(range).await,
            None => Err("unknown kind of request: this node may run an older build".into()),
        };
        let node = self.core.host.node;
        let part = part.unwrap_or_else(|why| Part::Retry(format!("node {node}: {why}")));
        pb::ReadReplicaResponse { node, part: Some(part) }
    }

    async fn read_end(&self) -> Result<Part, String> {
        self.core.await_consistency(Consistency::Linearizable).await.map_err(|error| error.to_string())?;
        let first = self.core.applied.base().map_or(0, |base| base.index);
        let (next, hash) = self.core.applied.log_end();
        let cluster_id = self.core.host.wal.cluster().0.to_vec().into();
        Ok(Part::End(pb::ReplicaEnd { cluster_id, first, next, log_hash: hash.to_vec().into() }))
    }

    async fn read_base_chunk(&self, offset: u64) -> Result<Part, String> {
        // A task of its own: if a large table takes longer to verify than the caller waits, its next attempt finds it.
        let partition = self.clone();
        let base = W::spawn(async move { partition.lease_base().await }).await.map_err(|error| error.to_string())??;
        base.read_chunk::<W>(offset).await.map(Part::Base).map_err(|error| error.to_string())
    }

    async fn lease_base(&self) -> Result<BaseImage, String> {
        let mut lease = self.core.backup.lock().await;
        let lease = self.renew(&mut lease);
        let index = self.core.applied.base().ok_or("the log has no base")?.index - 1;
        if let Some(base) = lease.base.as_ref().filter(|base| base.index() == index) {
            return Ok(base.clone());
        }
        let base = self.core.host.checkpoints.checkpoints().read_base(self.id(), index).await;
        lease.renewed = W::now();
        Ok(lease.base.insert(base.map_err(|error| error.to_string())?).clone())
    }

    async fn read_stored_entries(&self, pb::EntryRange { from, to }: pb::EntryRange) -> Result<Part, String> {
        let end = to.min(self.core.applied.next_index()).min(from.saturating_add(READ_ENTRIES));
        let log = self.core.log.wal().clone();
        let read = <W::Tasks as AsyncRuntime>::spawn_blocking(move || log.entries(from..end, READ_BYTES)).await;
        let entries = read.and_then(|read| read).map_err(|error| error.to_string())?;
        if entries.first().is_none_or(|first| first.id.index != from) {
            return Err(format!("entry {from} is purged, or not applied yet"));
        }
        if from + (entries.len() as u64) < to {
            self.renew(&mut *self.core.backup.lock().await);
        }
        let entries = entries.into_iter().map(raft::wal_entry_to_wire).collect();
        Ok(Part::Entries(pb::EntryList { entries }.encode_to_vec().into()))
    }

    fn renew<'a>(&self, lease: &'a mut Option<BackupLease<W>>) -> &'a mut BackupLease<W> {
        let held = self.core.host.checkpoints.checkpoints().hold_base(self.id());
        let base = lease.take().and_then(|lease| lease.base);
        lease.insert(BackupLease { _held: held, renewed: W::now(), base })
    }

    /// Ends the lease of a backup that has stopped reading.
    pub(super) fn expire_backup_lease(&self) {
        if let Ok(mut lease) = self.core.backup.try_lock() {
            lease.take_if(|lease| lease.renewed.elapsed() > LEASE);
        }
    }
}
