//! What a restore reads: a backup, or the data directories of stopped nodes.
//!
//! A purged log begins after a checkpoint, its *base*, whose *archive* has the earlier entries that are still needed. If the
//! base or an entry is damaged in one data directory, it is taken from another directory, or a later checkpoint replaces it.
use super::{
    BackupError, Progress,
    chain::{LogChain, LogPart},
    damaged,
    download::{Download, DownloadRequest},
    failed,
    points::{PointQuery, RestorePoint},
    unpack::UnpackedArchive,
};
use crate::{
    cluster::{MapReplay, MapReplayError},
    id::{ClusterId, LogId, NodeId, PartitionId},
    offline::{LaterBase, Overlap, READ_BYTES, StoppedNode},
    partition::{
        FoldOptions,
        checkpoint::{BaseImage, UnreadableCheckpoint},
    },
    protocol,
    raft::log_id_to_wire,
    wal::{LogHash, OfflinePartition, WalEntry},
    world::{Disk, Env},
};
use corduroy_proto::v1 as pb;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// What a cluster is restored from. A restore does not change its source.
#[derive(Clone, Debug)]
pub enum RestoreSource {
    /// A restore point of a backup.
    Backup(PointQuery),
    /// Data directories of stopped nodes of one cluster. Of each partition the newest replica is used. Acknowledged
    /// records are lost if only other nodes had them.
    Nodes(Vec<PathBuf>),
}

/// Returns the next part of a log, or `None` at its end.
pub(super) type ReadPart<'a> = dyn FnMut() -> Result<Option<LogPart>, BackupError> + Send + Sync + 'a;

/// The log of one partition in a source.
pub(super) struct SourceLog {
    /// The file or the directory, for errors.
    pub path: PathBuf,
    pub read: Box<ReadPart<'static>>,
    /// Finds what is left if the first read fails.
    pub salvage: Option<Box<dyn FnOnce() -> Option<Salvaged> + Send + Sync>>,
    /// Entries below this index are known to be committed.
    pub committed: u64,
    /// Cursor commits from this index on may be ahead of the other logs. `None`: any commit may be.
    pub cursors_end: Option<u64>,
    /// The backup may lack acknowledged entries of this log.
    pub is_skipped: bool,
}

impl SourceLog {
    /// Whether a backup has copied this log up to its restore point. Then it has all records that the bases of other logs depend on.
    pub(super) fn is_current(&self) -> bool {
        self.cursors_end.is_some() && !self.is_skipped
    }
}

/// What is left of a log whose base is damaged in all directories.
pub(super) enum Salvaged {
    /// The state of a service from a checkpoint, and the entries after it. The events before it are lost.
    State(Box<ReadPart<'static>>),
    /// The records in the archive, up to the damage. The cursors are those of the newest checkpoint.
    Records { read: Box<ReadPart<'static>>, cursors: Vec<pb::CursorState> },
}

/// An open source. Data directories stay locked.
pub(super) enum OpenSource {
    Backup(Download),
    Nodes(Vec<Arc<StoppedNode>>),
}

impl OpenSource {
    /// Opens a source. For a backup, the other arguments are those of a [`DownloadRequest`].
    pub(super) async fn open(
        source: &RestoreSource,
        env: &Env,
        scratch: &Path,
        without: &[String],
        truncate_damaged: bool,
        progress: Progress<'_>,
    ) -> Result<Self, BackupError> {
        match source {
            RestoreSource::Backup(query) => {
                let request = DownloadRequest { query, scratch, without, truncate_damaged };
                Box::pin(Download::run(&request, env, progress)).await.map(OpenSource::Backup)
            }
            RestoreSource::Nodes(dirs) => Self::open_nodes(&env.disk, dirs),
        }
    }

    fn open_nodes(disk: &Arc<dyn Disk>, dirs: &[PathBuf]) -> Result<Self, BackupError> {
        let mut nodes: Vec<Arc<StoppedNode>> = Vec::new();
        for dir in dirs {
            let node = StoppedNode::open(disk, dir).map_err(|error| match dirs.len() {
                1 => BackupError::Open(error),
                _ => BackupError::Refused(format!(
                    "{error}. If {} cannot be used, name only the other directories",
                    dir.display()
                )),
            })?;
            if let Some(first) = nodes.first().filter(|first| first.cluster() != node.cluster()) {
                let first = first.dir.display();
                let dir = dir.display();
                return Err(BackupError::Refused(format!("{first} and {dir} belong to different clusters")));
            }
            nodes.push(Arc::new(node));
        }

        match nodes.is_empty() {
            true => Err(BackupError::Refused("name at least one data directory".into())),
            false => Ok(OpenSource::Nodes(nodes)),
        }
    }

    pub(super) fn cluster(&self) -> ClusterId {
        match self {
            OpenSource::Backup(download) => download.point.cluster,
            OpenSource::Nodes(nodes) => nodes[0].cluster(),
        }
    }

    /// Whether this is the id of the old cluster, or of another one in the same repository.
    pub(super) fn has_cluster(&self, id: ClusterId) -> bool {
        id == self.cluster() || matches!(self, OpenSource::Backup(download) if download.clusters.contains(&id))
    }

    /// `None`: the source is data directories.
    pub(super) fn point(&self) -> Option<RestorePoint> {
        match self {
            OpenSource::Backup(download) => Some(download.point),
            OpenSource::Nodes(_) => None,
        }
    }

    /// The highest node id that the logs may name beyond those in the cluster map.
    pub(super) fn last_node(&self) -> NodeId {
        match self {
            OpenSource::Backup(download) => download.last_node,
            OpenSource::Nodes(_) => 0,
        }
    }

    /// Damage that may have cost records, each as a sentence.
    pub(super) fn warnings(&self) -> Vec<String> {
        match self {
            OpenSource::Backup(download) => download.warnings.clone(),
            OpenSource::Nodes(nodes) => nodes.iter().filter_map(|node| node.wal.warning()).collect(),
        }
    }

    /// Approximate size of the restored WAL in bytes.
    pub(super) fn restored_bytes(&self) -> u64 {
        match self {
            OpenSource::Backup(download) => download.restored_bytes(),
            OpenSource::Nodes(nodes) => nodes.iter().map(|node| node.wal_bytes()).max().unwrap_or(0),
        }
    }

    /// The log of a partition. `None`: the source lacks it. `is_replica`: whether a node had a complete replica.
    pub(super) fn log(
        &self,
        id: PartitionId,
        options: FoldOptions,
        is_replica: impl Fn(NodeId) -> bool,
    ) -> Option<SourceLog> {
        match self {
            OpenSource::Backup(download) => download.log(id),
            OpenSource::Nodes(nodes) => {
                let replicas = nodes.iter().filter(|node| is_replica(node.wal.identity().node));
                let replicas = replicas.filter_map(|node| Some((node, node.replica(id)?)));
                // Choose the newest log, as an election does.
                let (node, replica) = replicas.max_by_key(|(_, replica)| (replica.last, replica.committed))?;
                Some(node.clone().log(replica, options, nodes.clone()))
            }
        }
    }
}

pub(super) fn check_space(disk: &dyn Disk, dir: &Path, needed: u64) -> Result<(), BackupError> {
    match disk.free_bytes(dir).map_err(failed("cannot look at", dir))? {
        free if free < needed => Err(BackupError::Refused(format!(
            "the restore needs about {needed} bytes in {}, and {free} are free",
            dir.display()
        ))),
        _ => Ok(()),
    }
}

impl StoppedNode {
    fn cluster(&self) -> ClusterId {
        self.wal.identity().cluster
    }

    fn wal_bytes(&self) -> u64 {
        let dir = crate::wal::segment::wal_dir(&self.dir);
        let len = |name: String| self.disk.open_read(&dir.join(name)).and_then(|file| file.len()).unwrap_or(0);
        self.disk.list(&dir).unwrap_or_default().into_iter().map(len).sum()
    }

    /// `None`: the node never ran the partition, or has removed entries because its replica moved away.
    fn replica(&self, id: PartitionId) -> Option<OfflinePartition> {
        self.partition(id).filter(|found| found.last >= found.last_before_reset)
    }

    /// `all`: the nodes whose archives may have blocks that are damaged here.
    fn base_image(&self, id: PartitionId, all: &[Arc<Self>]) -> Result<Option<BaseImage>, UnreadableCheckpoint> {
        let Some(purged) = self.purged(id) else { return Ok(None) };
        let image = self.checkpoints.image(id, purged.index);
        image.or_else(|error| self.repaired_image(id, purged, all).ok_or(error)).map(Some)
    }

    /// The base that ends at `purged`, with the damaged blocks of its archive taken from the archives of `all`.
    fn repaired_image(&self, id: PartitionId, purged: LogId, all: &[Arc<Self>]) -> Option<BaseImage> {
        let archives = all.iter().filter_map(|node| node.checkpoints.archive(id, node.purged(id)?.index).ok()?);
        self.checkpoints.repaired_image(id, purged.index, &Vec::from_iter(archives))
    }

    fn purged(&self, id: PartitionId) -> Option<LogId> {
        self.partition(id)?.purged
    }

    fn log(self: Arc<Self>, replica: OfflinePartition, options: FoldOptions, all: Vec<Arc<Self>>) -> SourceLog {
        let committed = replica.committed.max(replica.purged).map_or(0, |id| id.index + 1);
        let path = self.dir.clone();
        let reader = move || ReplicaReader {
            node: self.clone(),
            all: all.clone(),
            donor: None,
            replica,
            base: None,
            base_offset: 0,
            options,
            overlap: None,
            next: None,
        };

        SourceLog {
            path,
            read: reader().into_read(),
            salvage: Some(Box::new(move || reader().salvage())),
            committed,
            cursors_end: None,
            is_skipped: false,
        }
    }
}

/// Reads the replica of a stopped node.
struct ReplicaReader {
    node: Arc<StoppedNode>,
    /// All nodes of the source. Another one may have an entry that is damaged here.
    all: Vec<Arc<StoppedNode>>,
    /// The other node whose base is used. That node also has the entries between its base and this replica's log.
    donor: Option<Arc<StoppedNode>>,
    replica: OfflinePartition,
    /// The base, while it is being read.
    base: Option<BaseImage>,
    base_offset: u64,
    options: FoldOptions,
    overlap: Option<Overlap>,
    /// Index of the next entry. `None`: the base is not chosen yet.
    next: Option<u64>,
}

impl ReplicaReader {
    fn into_read(mut self) -> Box<ReadPart<'static>> {
        Box::new(move || self.read())
    }

    /// Finds what is left of a log whose base is damaged. A service keeps its state, because that is worth more than its
    /// first events, which other services have read already.
    fn salvage(self) -> Option<Salvaged> {
        let node = self.node.clone();
        let id = self.replica.id;
        let purged = self.replica.purged?;
        let checkpoints = Vec::from_iter(node.checkpoints_of(id).map(|checkpoint| checkpoint.state));

        let of_service = checkpoints.iter().rev().filter(|state| !state.machine.is_empty() || state.table.is_some());
        if let Some(base) = of_service.cloned().find_map(|state| node.checkpoints.image_without_records(id, state)) {
            let next = Some(base.index() + 1);
            return Some(Salvaged::State(ReplicaReader { base: Some(base), next, ..self }.into_read()));
        }

        let archive = node.checkpoints.archive(id, purged.index).ok()??;
        let first = archive.entries_from(0).next()?.ok().filter(|first| first.batch.command_header().is_none())?;
        let mut base = Some(pb::PartitionSnapshot {
            last: Some(log_id_to_wire(LogId { index: first.id.index.checked_sub(1)?, ..first.id })),
            log_hash: LogHash::default().to_vec().into(),
            fold: Some(pb::PartitionFold { start_offset: first.base, end_offset: first.base, ..Default::default() }),
            ..Default::default()
        });

        let mut unpacked = UnpackedArchive { archive, next: first.id.index, last: purged };
        let read = move || {
            let part = match base.take() {
                Some(base) => BaseImage::without_files(&base).chunk(0).map(|chunk| Some(LogPart::Base(chunk))),
                None => unpacked.read().map(|entries| (!entries.is_empty()).then_some(LogPart::Entries(entries))),
            };
            part.map_err(damaged(&node.dir))
        };

        let cursors = checkpoints.into_iter().next().map(|newest| newest.cursors).unwrap_or_default();
        Some(Salvaged::Records { read: Box::new(read), cursors })
    }

    fn read(&mut self) -> Result<Option<LogPart>, BackupError> {
        if self.next.is_none() {
            self.base = self.choose_base().map_err(damaged(&self.node.dir))?;
        }
        let next = *self.next.get_or_insert(self.base.as_ref().map_or(0, |base| base.index() + 1));

        self.base.take_if(|base| self.base_offset >= base.len());
        if let Some(base) = &self.base {
            let chunk = base.chunk(self.base_offset).map_err(damaged(&self.node.dir))?;
            self.base_offset += chunk.data.len() as u64;
            return Ok(Some(LogPart::Base(chunk)));
        }

        let mut entries = self.entries(next).map_err(damaged(&self.node.dir))?;
        if let Some(overlap) = &mut self.overlap {
            entries.iter_mut().try_for_each(|entry| overlap.rewrite(entry)).map_err(damaged(&self.node.dir))?;
        }

        let Some(last) = entries.last() else { return Ok(None) };
        self.next = Some(last.id.index + 1);
        Ok(Some(LogPart::Entries(entries)))
    }

    /// The base of the log, or another one if that avoids damage.
    fn choose_base(&mut self) -> Result<Option<BaseImage>, UnreadableCheckpoint> {
        let OfflinePartition { id, purged, .. } = self.replica;
        let node = self.node.clone();
        let own = node.base_image(id, &self.all);
        let trimmed = node.last_trimmed(id, self.options);

        // Nobody needs the old events of the cluster map, so its newest checkpoint can replace all entries that it covers.
        let map = (id == PartitionId::CLUSTER).then(|| node.checkpoints_of(id).next()).flatten();
        let map = map.map(|checkpoint| checkpoint.index);
        let purged_anywhere = self.all.iter().filter_map(|other| Some(other.replica(id)?.purged?.index)).max();
        let unneeded = trimmed.map(|trimmed| trimmed.index).max(map).max(purged_anywhere);

        // Find the last damaged entry among those that another base could replace.
        let mut damaged = purged.filter(|_| own.is_err()).map(|purged| purged.index);
        let mut next = self.first_index();
        while Some(next) <= unneeded {
            let entries = self.entries(next).inspect_err(|_| damaged = Some(next));
            next += entries.map_or(1, |entries| entries.len().max(1) as u64);
        }

        let Some(damaged) = damaged else { return own };
        if let Some(index) = map.filter(|index| *index >= damaged) {
            return node.checkpoints.image(id, index).map(Some);
        }
        if let Some((donor, base)) = self.find_donor(damaged) {
            self.donor = Some(donor);
            return Ok(base);
        }

        match trimmed.and_then(|trimmed| node.base_after(id, damaged, trimmed)) {
            Some(LaterBase { state, overlap: None }) => {
                state.last.map(|last| node.checkpoints.image(id, last.index)).transpose()
            }
            Some(LaterBase { state, overlap }) if state.machine.is_empty() && state.table.is_none() => {
                self.overlap = overlap;
                Ok(Some(BaseImage::without_files(&state)))
            }
            _ => own,
        }
    }

    /// Finds a node whose base can replace this replica's entries up to the index `damaged`. Its base must be intact, and both
    /// logs must have the same entry at the later of their two purge points.
    fn find_donor(&self, damaged: u64) -> Option<(Arc<StoppedNode>, Option<BaseImage>)> {
        let OfflinePartition { id, purged, .. } = self.replica;
        self.all.iter().find_map(|other| {
            let joint = other.replica(id)?.purged.max(purged).filter(|joint| joint.index >= damaged)?;
            let do_meet = [other, &self.node].iter().all(|node| node.wal.log_id(id, joint.index) == Some(joint));
            Some((other.clone(), do_meet.then(|| other.base_image(id, &self.all))?.ok()?))
        })
    }

    fn first_index(&self) -> u64 {
        self.replica.purged.map_or(0, |purged| purged.index + 1)
    }

    /// Reads some entries. Fails if no node has the first one intact.
    fn entries(&self, first: u64) -> io::Result<Vec<WalEntry>> {
        if self.replica.last.is_none_or(|last| last.index < first) {
            return Ok(Vec::new());
        }

        let (wal, end) = match &self.donor {
            Some(donor) if first < self.first_index() => (&donor.wal, self.first_index()),
            _ => (&self.node.wal, u64::MAX),
        };
        let id = self.replica.id;
        wal.entries(id, first..end, READ_BYTES).or_else(|error| {
            let copy = self.find_intact_copy(first, wal.log_id(id, first));
            copy.map(|entry| vec![entry]).ok_or(error)
        })
    }

    /// Searches all nodes for the entry at `index`. A copy counts if it has the id `expected`, or is committed.
    fn find_intact_copy(&self, index: u64, expected: Option<LogId>) -> Option<WalEntry> {
        let id = self.replica.id;
        self.all.iter().find_map(|node| {
            let entry =
                node.wal.entries(id, index..index + 1, 1).ok()?.pop().filter(|entry| entry.id.index == index)?;
            // `expected` may be wrong or missing, because the terms of the entries in a lost file are unknown.
            let is_committed = || Some(entry.id) <= node.partition(id).and_then(|found| found.committed);
            (Some(entry.id) == expected || is_committed()).then_some(entry)
        })
    }
}

/// Computes the map from the log of `_cluster/0`, which is in `path`.
pub(super) fn read_map(read: &mut ReadPart<'_>, path: &Path) -> Result<MapReplay, BackupError> {
    let mut chain = LogChain::default();
    let mut replay = MapReplay::default();
    let unknown = |why: MapReplayError| {
        BackupError::Refused(format!("cannot read the cluster map in {}: {why}. Use a newer build", path.display()))
    };

    while let Some(part) = read()? {
        if let Some(base) = chain.add(&part).map_err(damaged(path))? {
            replay = MapReplay::from_base(&base).map_err(unknown)?;
        }
        if let LogPart::Entries(entries) = part {
            entries.into_iter().try_for_each(|entry| replay.apply(entry)).map_err(unknown)?;
        }
    }

    let is_known = replay.map.check_protocol(protocol::LATEST);
    is_known.map_err(|outdated| BackupError::Refused(outdated.to_string()))?;
    Ok(replay)
}
