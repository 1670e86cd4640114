//! Copies a running cluster into a backup directory.
//!
//! A *pass* copies what is new in the cluster map, and then in each partition of that map. A copy has the entries of a log and
//! its *base*, the checkpoint after which a purged log begins. Passes are repeated until one needs no new base and finds no
//! topic deleted. Then every copy covers the moment at which that pass began. So the backup contains the state of the whole
//! cluster at that moment.
//!
//! Before it copies, a pass notes where each log ends. A consumer appends its output before it commits its cursor. So if a
//! commit is below the noted end, the copies also have that output, and a restore can keep the commit without comparing clocks.
use super::{
    BackupError, Progress, failed,
    file::{self, BlockError, LogChain, LogFile, LogPart, LogReader},
    manifest::{self, Manifest},
    source::read_map,
};
use crate::{
    cluster::{CLUSTER_TOPIC, Map},
    error::OpenError,
    id::{ClusterId, NodeId, PartitionId},
    log::Log,
    partition::checkpoint::has_whole_history,
    wal::lock_offline,
    world::{self, Disk, Env, Instant},
};
use bytes::Bytes;
use corduroy_proto::{
    Timestamp,
    v1::{
        self as pb, ReadReplicaRequest, ReadReplicaResponse, read_replica_request::Part as Wanted,
        read_replica_response::Part,
    },
};
use futures::future::BoxFuture;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

/// Passes after which a backup gives up.
const MAX_PASSES: u32 = 10;
/// How long a partition may be unavailable.
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A way to reach [`Log::read_replica`] on some node of a cluster.
pub trait BackupSource: Sync {
    /// Sends a request. An error ends the backup, so try other nodes first.
    #[doc(hidden)]
    fn read(&self, request: ReadReplicaRequest) -> BoxFuture<'_, Result<ReadReplicaResponse, BackupError>>;
}

impl BackupSource for Log {
    fn read(&self, request: ReadReplicaRequest) -> BoxFuture<'_, Result<ReadReplicaResponse, BackupError>> {
        Box::pin(async move { Ok(self.read_replica(request).await) })
    }
}

/// What a run of [`back_up`] leaves out and checks. The default: nothing.
#[derive(Clone, Debug, Default)]
pub struct BackupOptions {
    /// Topics or partitions, such as `orders/2`, that are lost. The backup keeps its earlier copies of them. If such a copy
    /// is damaged, the run is refused.
    pub without: Vec<String>,
    /// The [digest](BackupSummary::digest) of the last run. Without it, a forged part of that backup can stay in this one.
    pub last_digest: Option<String>,
}

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// The cluster that was copied.
    pub cluster: ClusterId,
    /// The backup has everything that was acknowledged before this time, by the clock of its machine.
    pub as_of: Timestamp,
    /// A hash of the whole backup, in hexadecimal. If it is kept elsewhere, a restore can check that nobody has changed it.
    pub digest: String,
    /// Number of topics, without `_cluster`.
    pub topics: u32,
    /// Number of their partitions.
    pub partitions: u32,
    /// Size of the backup in bytes.
    pub bytes: u64,
    /// Bytes that were read from the cluster.
    pub new_bytes: u64,
    /// What was wrong with files of the earlier backup. Their partitions were copied again.
    pub damaged: Vec<String>,
    /// The partitions that were not copied, as asked.
    pub skipped: Vec<String>,
}

/// Copies a running cluster into a directory, which is created if it is missing. If it has a backup already, that one is
/// verified and brought up to date. Records that the cluster has deleted eventually leave the backup, too.
///
/// Blocks its thread while it reads and writes files, so do not run it on the runtime of a log.
///
/// # Errors
/// See [`BackupError`]. [`BackupError::Refused`] if the directory has other files, or a backup of another cluster,
/// or if a name is unknown.
pub async fn back_up(
    source: &dyn BackupSource,
    env: &Env,
    dir: &Path,
    options: &BackupOptions,
    progress: Progress<'_>,
) -> Result<BackupSummary, BackupError> {
    let disk = &env.disk;
    disk.create_dir_all(dir).map_err(failed("cannot create", dir))?;
    claim(disk.as_ref(), dir)?;
    let _lock = lock_offline(disk.as_ref(), dir).map_err(|error| match error {
        OpenError::Locked(_) => BackupError::Refused(format!("another backup or a restore is using {}", dir.display())),
        error => error.into(),
    })?;

    let earlier = Manifest::read(disk.as_ref(), dir)?;
    if let Some(digest) = &options.last_digest {
        let missing = || BackupError::Refused(format!("{} has no backup that could have this digest", dir.display()));
        earlier.as_ref().ok_or_else(missing)?.check_digest(dir, digest)?;
    }

    let mut backup = Backup::open(source, disk, dir, earlier, progress)?;
    for pass in 1..=MAX_PASSES {
        let as_of = env.clock.now();
        // The first pass may take hours, and the second one is short.
        if backup.pass(pass == 1, &options.without).await? && pass > 1 {
            return backup.finish(as_of);
        }
    }
    Err(BackupError::Refused(format!(
        "the backup did not catch up in {MAX_PASSES} passes: records or topics are deleted faster than they are copied"
    )))
}

/// Marks an empty directory as that of a backup. Refuses one that has other files, because it is probably the
/// wrong one. Empty files are allowed, because the output of this run may be redirected to one.
fn claim(disk: &dyn Disk, dir: &Path) -> Result<(), BackupError> {
    let names = disk.list(dir).map_err(failed("cannot list", dir))?;
    let has = |file: &str| names.iter().any(|name| name == file);
    if has(manifest::FILE) {
        return Manifest::read(disk, dir).map(drop);
    }
    if has(manifest::SIDE_FILE) {
        return manifest::read_own(disk, dir, manifest::SIDE_FILE).map(drop);
    }

    let is_empty = |name: &str| disk.open_read(&dir.join(name)).and_then(|file| file.len()).is_ok_and(|len| len == 0);
    if let Some(other) = names.iter().find(|name| *name != "lost+found" && !is_empty(name)) {
        let dir = dir.display();
        return Err(BackupError::Refused(format!(
            "{dir} is no backup, and has other files, such as {other}: name an empty directory"
        )));
    }

    let mark = dir.join(manifest::SIDE_FILE);
    disk.create_new(&mark).and_then(|_| disk.sync_dir(dir)).map_err(failed("cannot create", &mark))
}

/// The copy of one partition.
struct LogCopy {
    file: LogFile,
    chain: LogChain,
}

/// A file of the earlier backup that must be copied again.
struct DamagedCopy {
    file: LogFile,
    error: BackupError,
}

/// A backup in progress.
struct Backup<'a> {
    source: &'a dyn BackupSource,
    disk: &'a Arc<dyn Disk>,
    dir: &'a Path,
    progress: Progress<'a>,
    /// `None`: the directory has no backup, and no node has answered yet.
    cluster: Option<ClusterId>,
    /// The random id of one node's data directory. It tells this cluster from a later one with the same cluster id.
    incarnation: Option<String>,
    copies: BTreeMap<PartitionId, LogCopy>,
    unsynced: BTreeSet<PartitionId>,
    /// This run leaves out some partitions.
    is_partial: bool,
    /// The files of the earlier backup.
    earlier: BTreeSet<String>,
    /// The highest serial number of a file.
    serial: u64,
    /// This pass has copied no base and has missed no topic.
    is_stable: bool,
    /// When the work on the current partition began, or its last part arrived.
    advanced: Instant,
    new_bytes: u64,
    damaged: BTreeMap<PartitionId, DamagedCopy>,
}

/// What to do with a partition.
#[derive(Clone, Copy)]
enum Task {
    FindEnd,
    Copy {
        may_shorten: bool,
    },
    /// Keep its copy, or create an empty one.
    Skip,
}

/// Why an attempt to copy a partition has ended early.
enum Interruption {
    Retry(String),
    Deleted,
    /// The replica has purged entries that the copy lacks, so the copy was dropped.
    Overtaken,
    Failed(BackupError),
}

impl From<BackupError> for Interruption {
    fn from(error: BackupError) -> Self {
        Interruption::Failed(error)
    }
}

/// Another attempt may get a valid block.
impl From<BlockError> for Interruption {
    fn from(error: BlockError) -> Self {
        Interruption::Retry(error.to_string())
    }
}

impl<'a> Backup<'a> {
    /// Verifies the earlier backup, if there is one.
    fn open(
        source: &'a dyn BackupSource,
        disk: &'a Arc<dyn Disk>,
        dir: &'a Path,
        earlier: Option<Manifest>,
        progress: Progress<'a>,
    ) -> Result<Self, BackupError> {
        let mut backup = Backup {
            source,
            disk,
            dir,
            progress,
            cluster: earlier.as_ref().map(|earlier| earlier.cluster),
            incarnation: earlier.as_ref().map(|earlier| earlier.incarnation.clone()).filter(|known| !known.is_empty()),
            copies: BTreeMap::new(),
            unsynced: BTreeSet::new(),
            is_partial: false,
            serial: 0,
            earlier: earlier.iter().flat_map(|earlier| &earlier.logs).map(LogFile::file_name).collect(),
            is_stable: true,
            advanced: Instant::now(),
            new_bytes: 0,
            damaged: BTreeMap::new(),
        };

        let files = earlier.map(|earlier| earlier.logs).unwrap_or_default();
        // An interrupted backup may have left files as large as the cluster.
        backup.remove_unnamed(&files)?;
        for file in files {
            backup.serial = backup.serial.max(file.serial);
            match LogReader::new(disk, dir, &file).verify() {
                Ok(chain) => drop(backup.copies.insert(file.id(), LogCopy { file, chain })),
                Err(error) => drop(backup.damaged.insert(file.id(), DamagedCopy { file, error })),
            }
        }
        Ok(backup)
    }

    /// Copies what is new. Returns whether the pass needed no base and missed no topic.
    async fn pass(&mut self, is_first: bool, without: &[String]) -> Result<bool, BackupError> {
        self.is_stable = true;
        let is_skipped = |name: &str| without.iter().any(|given| is_named(given, name));
        let mut partitions = self.copy_map(is_first).await?;
        if let Some(unknown) = without.iter().find(|given| !partitions.values().any(|name| is_named(given, name))) {
            return Err(BackupError::Refused(format!("there is no topic or partition {unknown:?} to leave out")));
        }
        self.is_partial = !without.is_empty();

        let mut ends = BTreeMap::new();
        if !is_first {
            for (id, name) in &partitions {
                if !is_skipped(name) {
                    ends.insert(*id, self.run(*id, name, Task::FindEnd).await?);
                }
            }
            // A consumer may have written to a topic that was created meanwhile.
            partitions = self.copy_map(is_first).await?;
        }

        for (id, name) in partitions {
            let is_skipped = is_skipped(&name);
            // A copy that begins at a newer base may not fit the old copies of the skipped partitions.
            let may_shorten = is_first && !self.is_partial;
            self.run(id, &name, if is_skipped { Task::Skip } else { Task::Copy { may_shorten } }).await?;
            if let Some(LogCopy { file, .. }) = self.copies.get_mut(&id) {
                file.cursors_end = ends.get(&id).copied().unwrap_or(file.cursors_end);
                file.is_skipped = is_skipped;
            }
        }
        Ok(self.is_stable)
    }

    /// Copies `_cluster/0`. Returns the names of the partitions in it.
    async fn copy_map(&mut self, may_shorten: bool) -> Result<BTreeMap<PartitionId, String>, BackupError> {
        self.run(PartitionId::CLUSTER, &format!("{CLUSTER_TOPIC}/0"), Task::Copy { may_shorten }).await?;
        let no_map = || BackupError::Refused("the node says that the cluster has no map".into());
        let file = &self.copies.get(&PartitionId::CLUSTER).ok_or_else(no_map)?.file;
        let mut reader = LogReader::new(self.disk, self.dir, file);
        let map = read_map(&mut || reader.read(), &self.dir.join(file.file_name()))?.map;

        self.check_incarnation(&map)?;
        self.copies.retain(|id, _| *id == PartitionId::CLUSTER || map.plan_of(*id).is_some());
        Ok(map.partitions().map(|(id, topic, _)| (id, format!("{topic}/{}", id.partition()))).collect())
    }

    /// Repeats a task until it is done. Returns the index after the last entry of the partition; 0 if that is unknown.
    async fn run(&mut self, id: PartitionId, name: &str, task: Task) -> Result<u64, BackupError> {
        self.advanced = Instant::now();
        let mut restarts = 0;
        loop {
            match self.attempt(id, name, task).await {
                Ok(end) => return Ok(end),
                Err(Interruption::Deleted) => {
                    self.is_stable = false;
                    return Ok(0);
                }
                Err(Interruption::Overtaken) if restarts < MAX_PASSES => restarts += 1,
                Err(Interruption::Overtaken) => {
                    return Err(BackupError::Refused(format!(
                        "the records of {name} are deleted faster than they are copied"
                    )));
                }
                Err(Interruption::Retry(reason)) if self.advanced.elapsed() > TIMEOUT => {
                    return Err(match name {
                        "_cluster/0" => BackupError::Refused(format!(
                            "cannot copy the cluster map, which needs a majority of its voters: {reason}"
                        )),
                        _ => BackupError::Unavailable { partition: name.to_owned(), reason },
                    });
                }
                Err(Interruption::Retry(_)) => world::sleep(RETRY_PAUSE).await,
                Err(Interruption::Failed(error)) => return Err(error),
            }
        }
    }

    /// Copies from one replica, up to its present end.
    async fn attempt(&mut self, id: PartitionId, name: &str, task: Task) -> Result<u64, Interruption> {
        if let Task::Skip = task {
            self.check_intact(id, name)?;
            return self.begin(id, name, None).await.map(|()| 0);
        }

        let (node, Part::End(end)) = self.read(id, 0, Wanted::End(true)).await? else { return Err(unexpected()) };
        self.check_cluster(&end)?;
        let Task::Copy { may_shorten } = task else { return Ok(end.next) };

        let held = self.copies.get(&id).map(|copy| copy.chain.first..copy.chain.next);
        let replaced = self.damaged.get(&id).map(|damaged| damaged.file.clone());
        if held.as_ref().is_some_and(|held| held.end > end.next)
            || replaced.as_ref().is_some_and(|file| file.next > end.next)
        {
            return Err(self.differs(name).into());
        }

        // A copy is started again if the cluster has purged entries that it lacks, or more than half of those it has.
        let is_usable = |held: std::ops::Range<u64>| {
            end.first <= if may_shorten { held.start.midpoint(held.end) } else { held.end }
        };
        if !held.is_none_or(is_usable) {
            self.copies.remove(&id);
            return Err(Interruption::Overtaken);
        }

        self.begin(id, name, (end.first > 0).then_some(node)).await?;

        // Replace a damaged file only by the same log. If the log differs, the file may be the last copy of the old one.
        if let Some(replaced) = replaced {
            self.copy_entries(id, node, replaced.next).await?;
            let file = &self.copies[&id].file;
            if file.next == replaced.next && file.log_hash != replaced.log_hash {
                return Err(self.differs(name).into());
            }
        }

        self.copy_entries(id, node, end.next).await?;
        let chain = &self.copies[&id].chain;
        // The hashes can be compared only at the same index. A base that was taken meanwhile may reach beyond `end`.
        if chain.next == end.next && chain.hash[..] != end.log_hash[..] {
            return Err(self.differs(name).into());
        }
        Ok(end.next)
    }

    /// Creates a copy unless there is one. `base_from`: the node whose base the copy begins with.
    async fn begin(&mut self, id: PartitionId, name: &str, base_from: Option<NodeId>) -> Result<(), Interruption> {
        if self.copies.contains_key(&id) {
            return Ok(());
        }

        let (mut copy, path, file) = loop {
            self.serial += 1;
            let copy = LogCopy { file: LogFile::new(name, id, self.serial), chain: LogChain::default() };
            let path = self.dir.join(copy.file.file_name());
            match self.disk.create_new(&path) {
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
                created => break (copy, path.clone(), created.map_err(failed("cannot create", &path))?),
            }
        };

        // Sync the first line, so that the next run recognizes what a power cut leaves of the file.
        let line = file::first_line(&copy.file.file_name());
        file.write_all_at(0, &[line.as_bytes()])
            .and_then(|()| file.sync_all())
            .map_err(failed("cannot write", &path))?;

        while let Some(node) = base_from
            && copy.chain.first == 0
        {
            self.is_stable = false;
            let wanted = Wanted::BaseOffset(copy.chain.base_offset());
            let (_, Part::Base(chunk)) = self.read(id, node, wanted).await? else { return Err(unexpected()) };
            let content = chunk.encode_to_vec();
            if let Some(base) = copy.chain.add(&LogPart::Base(chunk))? {
                self.check_listener(name, &base)?;
            }
            copy.file.append(&*file, file::BASE, &content, &copy.chain).map_err(failed("cannot write", &path))?;
            self.count(content.len());
        }

        self.copies.insert(id, copy);
        self.unsynced.insert(id);
        Ok(())
    }

    async fn copy_entries(&mut self, id: PartitionId, node: NodeId, to: u64) -> Result<(), Interruption> {
        let LogFile { bytes, next: mut from, .. } = self.copies[&id].file;
        if from >= to {
            return Ok(());
        }

        let path = self.dir.join(self.copies[&id].file.file_name());
        let file = self.disk.open(&path).map_err(failed("cannot open", &path))?;
        file.truncate(bytes).map_err(failed("cannot write", &path))?;
        self.unsynced.insert(id);

        while from < to {
            let wanted = Wanted::Entries(pb::EntryRange { from, to });
            let (_, Part::Entries(content)) = self.read(id, node, wanted).await? else { return Err(unexpected()) };
            let copy = self.copies.get_mut(&id).expect("the caller has added it");
            copy.chain = add_entries(copy.chain.clone(), &content)?;
            copy.file.append(&*file, file::ENTRIES, &content, &copy.chain).map_err(failed("cannot write", &path))?;
            from = copy.chain.next;
            self.count(content.len());
        }
        Ok(())
    }

    /// Sends a request. Returns the node that has the replica, and the part.
    async fn read(&mut self, id: PartitionId, node: NodeId, wanted: Wanted) -> Result<(NodeId, Part), Interruption> {
        let response = self.source.read(ReadReplicaRequest { partition: id.0, node, part: Some(wanted) }).await?;
        match response.part.ok_or_else(unexpected)? {
            Part::Retry(why) => Err(Interruption::Retry(why)),
            Part::Deleted(_) => Err(Interruption::Deleted),
            part => Ok((response.node, part)),
        }
    }

    fn count(&mut self, bytes: usize) {
        self.advanced = Instant::now();
        self.new_bytes += bytes as u64;
        (self.progress)(bytes as u64);
    }

    /// Refuses to go on without a partition whose file is damaged, because an empty one would replace it.
    fn check_intact(&self, id: PartitionId, name: &str) -> Result<(), BackupError> {
        let Some(DamagedCopy { error, .. }) = self.damaged.get(&id) else { return Ok(()) };
        Err(BackupError::Refused(format!(
            "{error}. It may be the only copy of {name}, and `restore --truncate-damaged` can read what is intact. Keep \
             this backup, and name another directory"
        )))
    }

    /// Refuses a new base that could make a partial backup impossible to restore. A *listener* is a service that reads other
    /// partitions. If one of these was skipped, a restore must end the listener's log early, and then the logs of its own
    /// listeners. That is impossible before a base that lacks a part of its history.
    fn check_listener(&self, name: &str, base: &pb::PartitionSnapshot) -> Result<(), BackupError> {
        let is_listener = base.decisions.as_ref().is_some_and(|decisions| !decisions.sources.is_empty());
        if self.is_partial && is_listener && !self.earlier.is_empty() && !has_whole_history(base) {
            return Err(BackupError::Refused(format!(
                "{name} listens to other topics, and a retention has shortened it since the last run. So it may not fit \
                 the old copies of those that are left out. Keep this backup, and name another directory"
            )));
        }
        Ok(())
    }

    fn check_cluster(&mut self, end: &pb::ReplicaEnd) -> Result<(), Interruption> {
        let found = ClusterId(end.cluster_id[..].try_into().map_err(|_| unexpected())?);
        let expected = *self.cluster.get_or_insert(found);
        if found == expected {
            return Ok(());
        }
        let dir = self.dir.display();
        Err(Interruption::Failed(BackupError::Refused(format!(
            "{dir} has a backup of cluster {expected}, and this is cluster {found}: name another directory"
        ))))
    }

    /// Refuses another cluster with the same id: its map never had the incarnation that the manifest names. Log hashes cannot
    /// detect such a cluster once the map's log is purged.
    fn check_incarnation(&mut self, map: &Map) -> Result<(), BackupError> {
        let all = map.nodes.values().map(|node| &node.incarnation).chain(map.removed_incarnations.values());
        let mut all = all.filter(|incarnation| !incarnation.is_empty()).map(|incarnation| file::hex(incarnation));
        match &self.incarnation {
            Some(known) if !all.any(|found| found == *known) => return Err(self.differs("_cluster/0")),
            Some(_) => {}
            None => self.incarnation = all.next(),
        }
        Ok(())
    }

    fn differs(&self, name: &str) -> BackupError {
        BackupError::Refused(format!(
            "the cluster has another log of {name} than the backup in {}. Was it started again on empty disks, or \
             was a node removed by force? Keep this backup, and name another directory",
            self.dir.display()
        ))
    }

    fn finish(self, as_of: Timestamp) -> Result<BackupSummary, BackupError> {
        for copy in self.unsynced.iter().filter_map(|id| self.copies.get(id)) {
            let path = self.dir.join(copy.file.file_name());
            self.disk.open(&path).and_then(|file| file.sync_all()).map_err(failed("cannot write", &path))?;
        }

        let cluster = self.cluster.expect("a node has answered");
        let manifest = Manifest {
            cluster,
            incarnation: self.incarnation.clone().unwrap_or_default(),
            as_of,
            logs: self.copies.values().map(|copy| copy.file.clone()).collect(),
        };
        manifest.write(self.disk.as_ref(), self.dir)?;
        self.remove_unnamed(&manifest.logs)?;

        let partitions = || manifest.logs.iter().filter(|file| file.id() != PartitionId::CLUSTER);
        Ok(BackupSummary {
            cluster,
            as_of,
            digest: manifest.digest(),
            topics: partitions().filter(|file| file.partition == 0).count() as u32,
            partitions: partitions().count() as u32,
            bytes: manifest.logs.iter().map(|file| file.bytes).sum(),
            new_bytes: self.new_bytes,
            damaged: self.damaged.values().map(|damaged| damaged.error.to_string()).collect(),
            skipped: partitions().filter(|file| file.is_skipped).map(|file| file.name.clone()).collect(),
        })
    }

    fn remove_unnamed(&self, named: &[LogFile]) -> Result<(), BackupError> {
        let named: BTreeSet<String> = named.iter().map(LogFile::file_name).collect();
        for name in self.disk.list(self.dir).map_err(failed("cannot list", self.dir))? {
            if !named.contains(&name)
                && (self.earlier.contains(&name) || file::is_log_file(self.disk.as_ref(), self.dir, &name))
            {
                let path = self.dir.join(name);
                self.disk.remove_file(&path).map_err(failed("cannot remove", &path))?;
            }
        }
        Ok(())
    }
}

/// Whether `given` names the partition `name`, or its topic.
fn is_named(given: &str, name: &str) -> bool {
    name == given || name.split('/').next() == Some(given)
}

fn add_entries(mut chain: LogChain, content: &Bytes) -> Result<LogChain, BlockError> {
    chain.add(&LogPart::decode(file::ENTRIES, content.clone())?).map(|_| chain)
}

fn unexpected() -> Interruption {
    Interruption::Failed(BackupError::Refused("a node sent an unexpected answer: it may run another build".into()))
}
