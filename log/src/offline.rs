//! Reads the records of a node that is not running, directly from its data directory.
//!
//! Everything that is read is verified, and nothing is written. The log of a stopped replica may end with entries
//! that are not known to be committed; they are left out by default.
use crate::{
    batch::Batch,
    cluster::{CLUSTER_TOPIC, Map, MapReplay},
    error::{LogError, OpenError},
    id::PartitionId,
    partition::{
        Owner, checkpoint,
        fold::{Fold, FoldOptions},
    },
    raft::ApplyResult,
    wal::{EntryKind, Identity, OfflinePartition, OfflineWal, open_offline},
    world::Disk,
};
use corduroy_proto::{Record, v1 as pb};
use std::{collections::VecDeque, fmt, path::Path};

/// Bytes of entries read at once.
const CHUNK: u64 = 1 << 20;

/// Where a [`Dump`] ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpEnd {
    /// At the last entry that this replica knew to be committed.
    Committed,
    /// At the last entry on disk. The last ones may never have been committed.
    Written,
}

/// The records of one partition that this node still has, in offset order, even if they are trimmed. Ends after the first error.
pub struct Dump<D: Disk> {
    wal: OfflineWal<D>,
    partition: PartitionId,
    name: String,
    index: u64,
    end_index: u64,
    written: u64,
    /// The fold over the entries that were read.
    fold: Fold,
    ready: VecDeque<Record>,
    failed: bool,
}

impl<D: Disk> fmt::Debug for Dump<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dump").field("partition", &self.name).field("next", &self.fold.end).finish_non_exhaustive()
    }
}

/// Why a dump cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DumpError {
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The data directory has no such partition.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Opens a data directory and finds a partition in it.
///
/// # Errors
/// [`OpenError::Locked`] while the node runs, and any other error of a recovery. [`LogError::UnknownTopic`],
/// [`LogError::PartitionOutOfRange`] and [`LogError::NotHosted`] according to the cluster map in the directory.
/// [`LogError::Unavailable`] if the base of the partition's log, or of the map's, cannot be read.
pub fn dump<D: Disk>(disk: &D, dir: &Path, topic: &str, partition: u32, upto: DumpEnd) -> Result<Dump<D>, DumpError> {
    let wal = open_offline(disk, dir)?;
    let (partition, options) = locate(&wal, (disk, dir), topic, partition)?;
    let name = format!("{topic}/{}", partition.partition());
    let found = find_partition(&wal, partition);
    let next_index = |last: Option<crate::id::LogId>| last.map_or(0, |id| id.index + 1);
    let written = next_index(found.and_then(|found| found.last));
    let committed = next_index(found.and_then(|found| found.committed)).min(written);
    let base = read_base(&wal, (disk, dir), partition).map_err(unreadable(&name))?;
    let fold = base.map_or(Ok(Fold::new(options)), |base| Fold::restore(&base, options)).map_err(unreadable(&name))?;
    let index = next_index(fold.last);
    let end_index = if upto == DumpEnd::Committed { committed.max(index) } else { written };
    Ok(Dump { wal, partition, name, index, end_index, written, fold, ready: VecDeque::new(), failed: false })
}

fn find_partition<D: Disk>(wal: &OfflineWal<D>, partition: PartitionId) -> Option<OfflinePartition> {
    wal.partitions().into_iter().find(|found| found.id == partition)
}

/// The checkpoint after which a log begins. `None` unless the log was purged.
fn read_base<D: Disk>(
    wal: &OfflineWal<D>,
    (disk, dir): (&D, &Path),
    partition: PartitionId,
) -> Result<Option<pb::PartitionSnapshot>, String> {
    let Identity { cluster, node, incarnation, .. } = *wal.identity();
    let purged = find_partition(wal, partition).and_then(|found| found.purged);
    let owner = Owner { cluster, node, incarnation };
    purged.map(|purged| checkpoint::read_offline(disk, dir, owner, partition, purged.index)).transpose()
}

/// The partition's id and its fold options, according to the cluster map in the same directory.
fn locate<D: Disk>(
    wal: &OfflineWal<D>,
    data: (&D, &Path),
    topic: &str,
    partition: u32,
) -> Result<(PartitionId, FoldOptions), DumpError> {
    if topic == CLUSTER_TOPIC {
        let out_of_range = LogError::PartitionOutOfRange { topic: topic.into(), partition, count: 1 };
        return if partition == 0 {
            Ok((PartitionId::CLUSTER, FoldOptions::default()))
        } else {
            Err(out_of_range.into())
        };
    }
    let map = cluster_map(wal, data)?;
    let plan = map.topics.get(topic).ok_or_else(|| LogError::UnknownTopic(topic.into()))?;
    let count = plan.partitions.len() as u32;
    let out_of_range = || LogError::PartitionOutOfRange { topic: topic.into(), partition, count };
    let placed = plan.partitions.get(partition as usize).ok_or_else(out_of_range)?;
    let asked = wal.identity().node;
    if !placed.hosts.contains(&asked) {
        let partition = format!("{topic}/{partition}");
        return Err(LogError::NotHosted { asked, partition, replicas: placed.replicas.clone() }.into());
    }
    Ok((PartitionId::new(plan.id, partition), plan.options()))
}

/// The cluster map from all entries of `_cluster/0`, committed or not: it is only used to find names.
fn cluster_map<D: Disk>(wal: &OfflineWal<D>, data: (&D, &Path)) -> Result<Map, LogError> {
    let base = read_base(wal, data, PartitionId::CLUSTER).map_err(unreadable("_cluster/0"))?;
    let replay = base.as_ref().map(MapReplay::from_base).transpose().map_err(unreadable("_cluster/0"))?;
    let mut replay = replay.unwrap_or_default();
    let mut index = 0;
    loop {
        let entries = wal.entries(PartitionId::CLUSTER, index..u64::MAX, CHUNK).map_err(unreadable("_cluster/0"))?;
        let Some(last) = entries.last() else { return Ok(replay.map) };
        index = last.id.index + 1;
        entries.into_iter().try_for_each(|entry| replay.apply(entry)).map_err(unreadable("_cluster/0"))?;
    }
}

fn unreadable<E: fmt::Display>(partition: &str) -> impl FnOnce(E) -> LogError {
    move |error| LogError::Unavailable(format!("{partition}: {error}"))
}

impl<D: Disk> Dump<D> {
    /// Number of entries on disk after the last one known to be committed.
    pub fn uncommitted_entries(&self) -> u64 {
        self.written - self.end_index
    }

    fn read(&mut self) -> Result<(), LogError> {
        let entries = self.wal.entries(self.partition, self.index..self.end_index, CHUNK);
        let entries = entries.map_err(unreadable(&self.name))?;
        if entries.is_empty() {
            return Err(unreadable(&self.name)(format!("entries {}..{} are missing", self.index, self.end_index)));
        }
        for entry in entries {
            self.index = entry.id.index + 1;
            if entry.kind == EntryKind::Batch {
                let batch = Batch::from_verified(entry.payload, entry.crc).map_err(unreadable(&self.name))?;
                let ApplyResult { base, end, .. } = self.fold.apply(entry.id, &batch);
                if end > base {
                    self.ready.extend(batch.decode(base).map_err(unreadable(&self.name))?);
                }
            }
        }
        Ok(())
    }
}

impl<D: Disk> Iterator for Dump<D> {
    type Item = Result<Record, LogError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(record) = self.ready.pop_front() {
                return Some(Ok(record));
            }
            if self.failed || self.index >= self.end_index {
                return None;
            }
            if let Err(error) = self.read() {
                self.failed = true;
                return Some(Err(error));
            }
        }
    }
}
