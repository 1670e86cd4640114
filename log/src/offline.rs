//! Reads the records of a node that is not running, directly from its data directory.
//!
//! Everything that is read is verified, and nothing is written. The log of a stopped replica may end with entries
//! that are not known to be committed; they are left out by default.
//!
//! A purged log begins after a checkpoint, its *base*, whose *archive* has the earlier records. *Trimmed* records are deleted
//! for readers, but may still be on disk. The *fold* replays the batches, to find out which were accepted and which offsets
//! their records have.
mod stopped_node;

pub(crate) use stopped_node::{LaterBase, Overlap, READ_BYTES, StoppedNode};

use crate::{
    batch::Batch,
    cluster::{CLUSTER_TOPIC, Map, MapReplay},
    error::{LogError, OpenError},
    id::{LogId, PartitionId},
    partition::{
        checkpoint::{Archive, UnreadableCheckpoint},
        fold::{Fold, FoldOptions},
    },
    raft::ApplyResult,
    topic::check_not_people,
    wal::EntryKind,
    world::Disk,
};
use corduroy_proto::Record;
use std::{collections::VecDeque, fmt, path::Path, sync::Arc};

/// Where a [`Dump`] ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpEnd {
    /// At the last entry that this replica knew to be committed.
    Committed,
    /// At the last entry on disk. The last ones may never have been committed.
    Written,
}

/// The records of one partition that this node still has, in offset order, even if they are trimmed. Skips trimmed ones
/// that are damaged. Ends after the first error.
pub struct Dump {
    node: StoppedNode,
    partition: PartitionId,
    options: FoldOptions,
    name: String,
    index: u64,
    end_index: u64,
    written: u64,
    /// The fold over the entries that were read.
    fold: Fold,
    /// The archive of the base, until it is read.
    archive: Option<ArchiveCursor>,
    /// Why the log after that archive cannot be read.
    damaged_base: Option<UnreadableCheckpoint>,
    ready: VecDeque<Record>,
    overlap: Option<Overlap>,
    warnings: Vec<String>,
    failed: bool,
}

/// An archive, and how far it was read.
struct ArchiveCursor {
    archive: Archive,
    next_index: u64,
}

impl fmt::Debug for Dump {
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
/// [`LogError::Unavailable`] if the base of the partition's log, or of the map's, cannot be read. [`LogError::Invalid`] for
/// [`PEOPLE_TOPIC`](crate::PEOPLE_TOPIC).
pub fn dump(disk: &Arc<dyn Disk>, dir: &Path, topic: &str, partition: u32, upto: DumpEnd) -> Result<Dump, DumpError> {
    check_not_people(topic, "read")?;
    let node = StoppedNode::open(disk, dir)?;
    let (partition, options) = locate(&node, topic, partition)?;
    let name = format!("{topic}/{}", partition.partition());

    let found = node.partition(partition);
    let written = next_index(found.and_then(|found| found.last));
    let committed = next_index(found.and_then(|found| found.committed)).min(written);
    let index = next_index(found.and_then(|found| found.purged));
    let end_index = if upto == DumpEnd::Committed { committed.max(index) } else { written };

    let warnings = node.wal.warning().into_iter().collect();
    let fold = Fold::new(options);
    let mut dump = Dump {
        node,
        partition,
        options,
        name,
        index,
        end_index,
        written,
        fold,
        archive: None,
        damaged_base: None,
        ready: VecDeque::new(),
        overlap: None,
        warnings,
        failed: false,
    };
    dump.open_base()?;
    Ok(dump)
}

/// The index after `last`; 0 for an empty log.
fn next_index(last: Option<LogId>) -> u64 {
    last.map_or(0, |id| id.index + 1)
}

/// The partition's id and its fold options, according to the cluster map in the same directory.
fn locate(node: &StoppedNode, topic: &str, partition: u32) -> Result<(PartitionId, FoldOptions), DumpError> {
    if topic == CLUSTER_TOPIC {
        let out_of_range = LogError::PartitionOutOfRange { topic: topic.into(), partition, count: 1 };
        return if partition == 0 {
            Ok((PartitionId::CLUSTER, FoldOptions::default()))
        } else {
            Err(out_of_range.into())
        };
    }

    let map = cluster_map(node)?;
    let plan = map.topics.get(topic).ok_or_else(|| LogError::UnknownTopic(topic.into()))?;
    let count = plan.partitions.len() as u32;
    let out_of_range = || LogError::PartitionOutOfRange { topic: topic.into(), partition, count };
    let placed = plan.partitions.get(partition as usize).ok_or_else(out_of_range)?;

    let asked = node.wal.identity().node;
    if !placed.hosts.contains(&asked) {
        let partition = format!("{topic}/{partition}");
        return Err(LogError::NotHosted { asked, partition, replicas: placed.replicas.clone() }.into());
    }
    Ok((PartitionId::new(plan.id, partition), plan.options()))
}

/// The cluster map after all entries of `_cluster/0`, committed or not: it is only used to find names.
fn cluster_map(node: &StoppedNode) -> Result<Map, LogError> {
    let newest = node.checkpoints_of(PartitionId::CLUSTER).next().map(|checkpoint| checkpoint.state);
    let base = match newest {
        None => node.base(PartitionId::CLUSTER).map_err(unreadable("_cluster/0"))?,
        found => found,
    };
    let replay = base.as_ref().map(MapReplay::from_base).transpose().map_err(unreadable("_cluster/0"))?;
    let mut replay = replay.unwrap_or_default();
    let mut index = base.and_then(|base| base.last).map_or(0, |last| last.index + 1);

    loop {
        let entries =
            node.wal.entries(PartitionId::CLUSTER, index..u64::MAX, READ_BYTES).map_err(unreadable("_cluster/0"))?;
        let Some(last) = entries.last() else { return Ok(replay.map) };
        index = last.id.index + 1;
        entries.into_iter().try_for_each(|entry| replay.apply(entry)).map_err(unreadable("_cluster/0"))?;
    }
}

fn unreadable<E: fmt::Display>(partition: &str) -> impl FnOnce(E) -> LogError {
    move |error| LogError::Unavailable(format!("{partition}: {error}"))
}

impl Dump {
    /// Number of entries on disk after the last one known to be committed.
    pub fn uncommitted_entries(&self) -> u64 {
        self.written - self.end_index
    }

    /// The damage that was skipped so far, each as a sentence.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Begins at the base of the log, if it has one: opens the archive of the base, and restores the fold.
    fn open_base(&mut self) -> Result<(), LogError> {
        let base = self.node.base(self.partition);
        let may_have_archive =
            base.as_ref().map_or(true, |base| base.as_ref().is_some_and(|base| base.archive.is_some()));
        if may_have_archive {
            let archive =
                self.node.checkpoints.archive(self.partition, self.index - 1).map_err(unreadable(&self.name))?;
            if archive.is_none() && base.is_ok() {
                return Err(unreadable(&self.name)("the archive of its base is missing"));
            }
            self.archive = archive.map(|archive| ArchiveCursor { archive, next_index: 0 });
        }

        match base {
            Ok(Some(base)) => self.fold = Fold::restore(&base, self.options).map_err(unreadable(&self.name))?,
            Ok(None) => {}
            // The records in the archive come first.
            Err(damage) if self.archive.is_some() => self.damaged_base = Some(damage),
            Err(damage) => self.skip_damage(self.index - 1, &damage.to_string())?,
        }
        Ok(())
    }

    /// Continues after the entry at `index`, if that leaves out only trimmed records.
    fn skip_damage(&mut self, index: u64, damage: &str) -> Result<(), LogError> {
        let trimmed = self.node.last_trimmed(self.partition, self.options);
        let base = trimmed.and_then(|trimmed| self.node.base_after(self.partition, index, trimmed));
        let LaterBase { state, overlap } = base.ok_or(damage).map_err(unreadable(&self.name))?;

        self.fold = Fold::restore(&state, self.options).map_err(unreadable(&self.name))?;
        self.index = next_index(self.fold.last);
        self.overlap = overlap;
        self.warnings.push(format!("skipped deleted records below offset {}: {damage}", self.fold.end));
        Ok(())
    }

    fn read_archive(&mut self, ArchiveCursor { archive, next_index }: ArchiveCursor) -> Result<(), LogError> {
        let entries = archive.read(next_index..u64::MAX, READ_BYTES).map_err(unreadable(&self.name))?;
        self.archive = entries.last().map(|last| ArchiveCursor { archive, next_index: last.id.index + 1 });
        for entry in entries {
            self.ready.extend(entry.batch.decode(entry.base).map_err(unreadable(&self.name))?);
        }
        Ok(())
    }

    fn read(&mut self) -> Result<(), LogError> {
        if let Some(cursor) = self.archive.take() {
            return self.read_archive(cursor);
        }
        if let Some(damage) = self.damaged_base.take() {
            return Err(unreadable(&self.name)(damage));
        }

        let entries = match self.node.wal.entries(self.partition, self.index..self.end_index, READ_BYTES) {
            Ok(entries) => entries,
            Err(damage) => return self.skip_damage(self.index, &damage.to_string()),
        };
        if entries.is_empty() {
            return Err(unreadable(&self.name)(format!("entries {}..{} are missing", self.index, self.end_index)));
        }

        for mut entry in entries {
            self.overlap
                .iter_mut()
                .try_for_each(|overlap| overlap.rewrite(&mut entry))
                .map_err(unreadable(&self.name))?;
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

impl Iterator for Dump {
    type Item = Result<Record, LogError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(record) = self.ready.pop_front() {
                return Some(Ok(record));
            }

            let has_more = self.archive.is_some() || self.damaged_base.is_some() || self.index < self.end_index;
            if self.failed || !has_more {
                return None;
            }
            if let Err(error) = self.read() {
                self.failed = true;
                return Some(Err(error));
            }
        }
    }
}
