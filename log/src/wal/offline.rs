//! Read-only access to the WAL of a node that is not running, for tools. The log is verified as in a recovery.
use super::{
    WalEntry,
    frame::LogHash,
    identity::{self, Identity},
    index::TableCache,
    manifest::Manifest,
    memory::{HotBudget, State},
    read::Reader,
    recover::{self, Depth, RecoveredWal},
    replay::Files,
    salvage::LostFrames,
    segment::Segments,
};
use crate::{
    error::OpenError,
    id::{LogId, PartitionId, Vote},
    world::{Disk, DiskLock},
};
use std::{collections::BTreeMap, io, ops::Range, path::Path, sync::Arc};

/// The state that a recovery of a data directory would find. Keeps the directory locked.
#[derive(Debug)]
pub struct OfflineWal {
    identity: Identity,
    segments: Segments,
    tables: TableCache,
    partitions: BTreeMap<PartitionId, State>,
    peers: Vec<super::PeerIdentity>,
    manifest: Manifest,
    lost: Option<LostFrames>,
    unreadable: BTreeMap<PartitionId, String>,
    _lock: Box<dyn DiskLock>,
}

/// One partition of an [`OfflineWal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OfflinePartition {
    /// Id of the partition.
    pub id: PartitionId,
    /// The last vote.
    pub vote: Option<Vote>,
    /// The last position recorded as committed.
    pub committed: Option<LogId>,
    /// See [`PartitionLog::last_before_reset`](super::PartitionLog::last_before_reset).
    pub last_before_reset: Option<LogId>,
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The last entry. If the log is empty, the last purged entry.
    pub last: Option<LogId>,
    /// The log hash after `last`.
    pub log_hash: LogHash,
}

impl OfflinePartition {
    fn new(id: PartitionId, state: &State) -> Self {
        OfflinePartition {
            id,
            vote: state.vote(),
            committed: state.committed(),
            last_before_reset: state.durable().last_before_reset,
            purged: state.log().purged,
            last: state.log().last,
            log_hash: state.log().hash,
        }
    }
}

/// Locks a data directory, so that no node can open it. `None` if the directory does not exist.
///
/// # Errors
/// [`OpenError::Locked`] if a node has it open.
pub fn lock_offline(disk: &dyn Disk, dir: &Path) -> Result<Option<Box<dyn DiskLock>>, OpenError> {
    let is_there = disk.exists(dir).map_err(recover::io_error("cannot look for", dir))?;
    is_there.then(|| identity::lock(disk, dir)).transpose()
}

/// Reads and verifies the WAL of a data directory whose node is not running.
///
/// # Errors
/// [`OpenError::Locked`] if the node is running, and the errors of [`Identity::read`] and
/// [`Wal::open`](super::Wal::open).
pub fn read_offline(disk: &Arc<dyn Disk>, dir: &Path) -> Result<OfflineWal, OpenError> {
    open(disk, dir, Depth::Frames)
}

/// As [`read_offline`], but an entry is verified only when it is read. So damage in deleted records does no harm.
pub(crate) fn open_offline(disk: &Arc<dyn Disk>, dir: &Path) -> Result<OfflineWal, OpenError> {
    open(disk, dir, Depth::Headers)
}

fn open(disk: &Arc<dyn Disk>, dir: &Path, depth: Depth) -> Result<OfflineWal, OpenError> {
    // Check the identity first, so that no lock file is created in a foreign directory.
    Identity::read(disk.as_ref(), dir)?;
    let lock = identity::lock(disk.as_ref(), dir)?;
    let identity = Identity::read(disk.as_ref(), dir)?;

    let segments = Segments::new(disk.clone(), dir);
    let tables = TableCache::new(0);
    let files = Files { segments: &segments, tables: &tables, cluster: identity.cluster, node: identity.node };
    let RecoveredWal { replay, listed, lost, unreadable, .. } = recover::recover(files, depth)?;

    let peers = replay.peers.into_values().collect();
    let hot = HotBudget::new(0, 0);
    let state = |(id, durable)| (id, State::new(durable, hot.clone()));
    let partitions = replay.partitions.into_iter().map(state).collect();
    Ok(OfflineWal { identity, segments, tables, partitions, peers, manifest: listed, lost, unreadable, _lock: lock })
}

impl OfflineWal {
    /// The identity of the data directory.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The identities of the node's peers, by node id.
    pub fn peers(&self) -> &[super::PeerIdentity] {
        &self.peers
    }

    /// All partitions, in order.
    pub fn partitions(&self) -> Vec<OfflinePartition> {
        self.partitions.iter().map(|(&id, state)| OfflinePartition::new(id, state)).collect()
    }

    /// A warning if unreadable frames were skipped. If they were the last ones of a partition, nothing else shows the loss.
    pub(crate) fn warning(&self) -> Option<String> {
        let LostFrames { segment, offset, .. } = self.lost.as_ref()?;
        Some(format!(
            "{} has unreadable frames from byte {offset} on. If these were the last ones of a partition, it lacks their records",
            self.segments.path(*segment).display()
        ))
    }

    /// The log id of an entry, without reading it.
    pub(crate) fn log_id(&self, partition: PartitionId, index: u64) -> Option<LogId> {
        self.partitions.get(&partition)?.log().log_id(index)
    }

    /// Reads entries as [`PartitionLog::entries`](super::PartitionLog::entries) does. An unknown partition has none.
    ///
    /// # Errors
    /// If the first entry cannot be read. If a later one cannot, the result ends before it: continue after the last entry
    /// returned, as after a read that reached `max_bytes`.
    pub fn entries(&self, partition: PartitionId, mut range: Range<u64>, max_bytes: u64) -> io::Result<Vec<WalEntry>> {
        let Some(state) = self.partitions.get(&partition) else { return Ok(Vec::new()) };
        let first = range.start.max(state.log().first());

        if let Some(why) = self.unreadable.get(&partition) {
            let index = &state.durable().index;
            // A later segment that is gone may have truncated this entry and written another one at its index.
            let is_doubtful =
                index.segment_of(first).is_some_and(|segment| self.manifest.next_deleted(segment).is_some());
            if is_doubtful || index.get(first).and(state.log().log_id(first)).is_none() {
                return Err(io::Error::new(io::ErrorKind::InvalidData, why.clone()));
            }
            range.end = range.end.min(first + 1);
        }

        let OfflineWal { identity: Identity { cluster, node, .. }, segments, tables, .. } = self;
        let reader = Reader { files: Files { segments, tables, cluster: *cluster, node: *node }, partition };
        let read = |range| reader.entries(state.locate(range, max_bytes), max_bytes);
        read(range).or_else(|_| read(first..first + 1))
    }
}
