//! Restores a cluster: writes the data directory of its first node, with the ordinary code for the WAL and checkpoints.
//!
//! Each log gets its entries up to the *cut*, the point at which all logs fit together (see `cut`), and then a membership with
//! only the new node. The cluster map also gets the event `ClusterRestored`. The directory is marked as *joined* last, so a
//! node refuses an unfinished one.
//!
//! A *base* is the checkpoint after which a purged log begins; its *archive* has the earlier entries that are still needed. A
//! *trim* deletes the records below an offset. A *listener* is a partition of a service that reads other partitions.
use super::{
    BackupError, Progress,
    chain::LogPart,
    cut::{Cut, hold_cursors, take_trim},
    damaged, failed,
    points::RestorePoint,
    source::{OpenSource, RestoreSource, Salvaged, SourceLog, check_space, read_map},
    unpack::UnpackedArchive,
};
use crate::{
    batch::{Batch, CursorChange, seal_cursors},
    cluster::{CLUSTER_TOPIC, Map},
    config::{Config, JoinedNode},
    id::{ClusterId, NodeId, Offset, PartitionId},
    limits::Limits,
    log::wal_options,
    partition::{
        AppliedState, Checkpoints, FoldOptions, Owner, ReceivedSnapshot,
        checkpoint::{CheckpointSummary, has_whole_history},
    },
    raft,
    topic::PEOPLE_TOPIC,
    wal::{EntryKind, Identity, PartitionLog, Wal, WalEntry, WalOptions, frame::HEADER_LEN},
    world::{Disk, Env, Halter, OnHalt},
};
use corduroy_proto::{
    NewRecord, Timestamp,
    v1::{self as pb, cluster_event::Event},
};
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::{Path, PathBuf},
    sync::Arc,
};

/// Bytes of entries that may wait for the writer of the WAL.
const MAX_UNFLUSHED: u64 = 32 << 20;
/// With the longest metadata, this many commits are a megabyte.
const COMMITS_PER_BATCH: usize = 256;

/// What to restore, and where.
#[derive(Clone, Debug)]
pub struct RestoreRequest {
    /// The backup, or the data directories.
    pub source: RestoreSource,
    /// The new data directory. It must be empty or missing. A backup is first downloaded there, so it needs twice its size.
    pub dir: PathBuf,
    /// Id of the new cluster. It must differ from that of the old one.
    pub cluster: ClusterId,
    /// Topics to leave out. They are deleted in the new cluster.
    pub without: Vec<String>,
    /// What to do if the source has no intact copy of some data: `true` ends that log before the damage, with a warning, and
    /// `false` fails the restore. A service whose base is damaged keeps its state, and loses its first events.
    pub truncate_damaged: bool,
    /// The limits of the new node, for the size of its files.
    pub limits: Limits,
}

/// A restored data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The cluster that the directory was restored from.
    pub old_cluster: ClusterId,
    /// The point that was restored. `None`: the source was data directories.
    pub point: Option<RestorePoint>,
    /// The only node of the new cluster. Start it with [`Config::joined()`], and let further nodes join it.
    pub node: JoinedNode,
    /// Number of topics, without `_cluster`.
    pub topics: u32,
    /// Number of their partitions.
    pub partitions: u32,
    /// Entries that were left out, because they depend on something that the source lacks.
    pub left_out: u64,
    /// What is missing, or needs attention before clients return, each as a sentence.
    pub warnings: Vec<String>,
}

/// Restores a new cluster with one node. All ids of the old nodes stay used, and all access grants are revoked. The cluster is
/// [held](crate::Log::is_held): services and retention are paused until it is resumed.
///
/// Blocks its thread while it reads files.
///
/// # Errors
/// See [`BackupError`]. The source is never changed. The new directory may be left unfinished, and must then be deleted.
pub async fn restore(
    request: &RestoreRequest,
    env: &Env,
    progress: Progress<'_>,
) -> Result<RestoreSummary, BackupError> {
    let disk = &env.disk;
    let dir = &request.dir;
    let cluster = request.cluster;
    refuse_used(disk.as_ref(), dir)?;

    let truncate_damaged = request.truncate_damaged;
    let source = OpenSource::open(&request.source, env, dir, &request.without, truncate_damaged, progress).await?;
    let old_cluster = source.cluster();
    if source.has_cluster(cluster) {
        return Err(BackupError::Refused(format!(
            "{cluster} is the id of an old cluster. The new one needs another id and key, so that old nodes cannot reach it"
        )));
    }

    let NewMap { map, last_node, node_id, deleted } = NewMap::read(&source, &request.without)?;
    let mut logs = find_logs(&source, &map)?;
    logs.push(FoundLog { id: PartitionId::CLUSTER, topic: CLUSTER_TOPIC, source: map_log(&source)? });

    disk.create_dir_all(dir).map_err(failed("cannot create", dir))?;
    let needed = source.restored_bytes().saturating_add(request.limits.segment_bytes.saturating_mul(2));
    check_space(disk.as_ref(), dir, needed)?;

    let node = JoinedNode { id: node_id, incarnation: env.rng.next_id(), nodes: Vec::new() };
    let (mut identity, _lock) = Identity::open(disk.as_ref(), dir, cluster, node.id, node.incarnation)?;
    let config = Config { limits: request.limits.clone(), ..Config::new(dir, cluster, node.id, Vec::new()) };
    let owner = Owner { cluster, node: node.id, incarnation: node.incarnation };
    let checkpoints = Checkpoints::open(disk.clone(), dir, owner, Halter::new(OnHalt::stop_log()))?;
    let wal = Wal::open(disk, WalOptions { hot_tail_bytes: 0, supply: None, ..wal_options(&config) })?;

    let replicas = Vec::from_iter(logs.into_iter().map(|log| Replica::new(log, &map, &wal)));
    let writer = Writer {
        disk,
        dir,
        checkpoints: &checkpoints,
        old_cluster,
        cut: Cut::new(&map, last_node),
        truncate_damaged,
        may_lack_records: truncate_damaged || !replicas.iter().all(|replica| replica.source.is_current()),
        unflushed: 0,
        progress,
    };
    let written = writer.run(replicas, &deleted, &node, env.clock.now()).await;
    checkpoints.close().await;
    wal.close().await;
    let WriteSummary { left_out, mut warnings } = written?;

    warnings.extend(source.warnings());
    warnings.extend(credentials_warning(&map));
    if request.without.iter().any(|topic| topic == PEOPLE_TOPIC) {
        warnings.push(format!("{PEOPLE_TOPIC} is left out, so no sealed value of any person can be opened"));
    }
    identity.set_joined(disk.as_ref(), dir).map_err(failed("cannot write the identity in", dir))?;
    let topics = map.topics.len() as u32;
    let partitions = map.partitions().count() as u32;
    Ok(RestoreSummary { old_cluster, point: source.point(), node, topics, partitions, left_out, warnings })
}

/// The map of the new cluster, before `ClusterRestored`.
struct NewMap {
    /// The old map without the topics that are left out.
    map: Map,
    /// The highest node id of the old cluster.
    last_node: NodeId,
    /// The id of the first node of the new cluster.
    node_id: NodeId,
    /// The events that delete the topics that are left out.
    deleted: Vec<Event>,
}

impl NewMap {
    /// Reads the map of a source, and removes the topics `without`.
    fn read(source: &OpenSource, without: &[String]) -> Result<Self, BackupError> {
        let mut log = map_log(source)?;
        let advice = "The cluster map cannot end early, so restore from another source or an earlier point";
        let replay = read_map(&mut log.read, &log.path).map_err(|error| error.with_advice(advice))?;
        let last_node = replay.last_node().max(source.last_node());
        let no_id_left =
            || BackupError::Refused(format!("the cluster has had node {last_node}, and no higher id is left"));
        let node_id = last_node.checked_add(1).ok_or_else(no_id_left)?;

        let mut map = replay.map;
        let mut deleted = Vec::new();
        for topic in without {
            let unknown = || BackupError::Refused(format!("there is no topic named {topic:?} to leave out"));
            let topic_id = map.topics.remove(topic).ok_or_else(unknown)?.id;
            deleted.push(Event::TopicDeleted(pb::TopicDeleted { name: topic.clone(), topic_id, ..Default::default() }));
        }
        Ok(NewMap { map, last_node, node_id, deleted })
    }
}

/// Opens the log of `_cluster/0` at its beginning.
fn map_log(source: &OpenSource) -> Result<SourceLog, BackupError> {
    let missing = || BackupError::Refused("there is no cluster map to restore".into());
    source.log(PartitionId::CLUSTER, FoldOptions::default(), |_| true).ok_or_else(missing)
}

/// Names the credentials that the restore revokes.
fn credentials_warning(map: &Map) -> Option<String> {
    let names: Vec<String> = map.access.all().into_iter().map(|grant| grant.name).collect();
    (!names.is_empty()).then(|| {
        format!(
            "create these credentials again, under the same names: {}. Idempotency keys belong to a name, so under another one a \
             repeated request takes effect again",
            names.join(", ")
        )
    })
}

fn refuse_used(disk: &dyn Disk, dir: &Path) -> Result<(), BackupError> {
    let exists = disk.exists(dir).map_err(failed("cannot look for", dir))?;
    if exists && disk.list(dir).map_err(failed("cannot list", dir))?.iter().any(|name| name != "lost+found") {
        return Err(BackupError::Refused(format!(
            "{} is not empty: name a new directory, or empty this one if an interrupted restore has left it",
            dir.display()
        )));
    }
    Ok(())
}

/// A partition, and its log in the source.
struct FoundLog<'a> {
    id: PartitionId,
    topic: &'a str,
    source: SourceLog,
}

/// The logs of all partitions of the map.
fn find_logs<'a>(source: &OpenSource, map: &'a Map) -> Result<Vec<FoundLog<'a>>, BackupError> {
    let mut logs = Vec::new();
    let mut missing = BTreeMap::<&str, BTreeSet<NodeId>>::new();
    for (id, topic, plan) in map.partitions() {
        match source.log(id, map.topics[topic].options(), |node| plan.replicas.contains(&node)) {
            Some(log) => logs.push(FoundLog { id, topic, source: log }),
            None => missing.entry(topic).or_default().extend(&plan.replicas),
        }
    }
    if missing.is_empty() {
        return Ok(logs);
    }

    let missing: Vec<String> = missing.iter().map(|(topic, nodes)| format!("{topic} (on nodes {nodes:?})")).collect();
    Err(BackupError::Refused(format!(
        "partitions of these topics are missing: {}. Add the directories of other nodes, or leave the topics out with \
         --without",
        missing.join(", ")
    )))
}

/// The log of one partition, on its way from the source to the new WAL.
struct Replica {
    name: String,
    source: SourceLog,
    /// Entries that were read but not written yet. The first one waits until the logs that it depends on have advanced.
    waiting: VecDeque<WalEntry>,
    is_complete: bool,
    log: PartitionLog,
    options: FoldOptions,
    /// The state after the written entries, without that of a service.
    applied: Arc<AppliedState>,
    /// The highest offset of the trims that were removed from the entries. The restore trims once, at the end.
    trim: Offset,
    /// The damage before which the log was ended.
    damage: Option<String>,
    /// The damage that has cost a service its first events.
    lost_history: Option<String>,
    /// The archive that is read instead of the base.
    unpacked: Option<UnpackedArchive>,
    /// The state from that base on. Only this state has the cursors, because an archive has no commits.
    after_base: Option<AppliedState>,
    /// The cursors of the newest checkpoint of a log that was salvaged.
    cursors: Vec<pb::CursorState>,
}

impl Replica {
    fn new(FoundLog { id, topic, source }: FoundLog<'_>, map: &Map, wal: &Wal) -> Self {
        let options = map.topics.get(topic).map(|plan| plan.options()).unwrap_or_default();
        let applied = Arc::new(AppliedState::new(options, None));
        Replica {
            name: format!("{topic}/{}", id.partition()),
            source,
            waiting: VecDeque::new(),
            is_complete: false,
            log: wal.partition(id),
            options,
            applied,
            trim: 0,
            damage: None,
            lost_history: None,
            unpacked: None,
            after_base: None,
            cursors: Vec::new(),
        }
    }

    /// Applies the next entry, and returns it as it must be written. `None`: the entry must wait, or none was read.
    fn replay(&mut self, cut: &Cut) -> Result<Option<WalEntry>, BackupError> {
        let Some(mut entry) = self.waiting.front().cloned() else { return Ok(None) };
        let path = &self.source.path;
        let after_base = self.after_base.as_ref().filter(|state| state.next_index() == entry.id.index);

        match entry.kind {
            EntryKind::Blank => drop(self.applied.apply_empty(entry.id, entry.crc)),
            EntryKind::Membership => {
                let last_member = raft::last_member(&entry.payload).map_err(damaged(path))?;
                if !cut.allows_member(last_member) {
                    return Ok(None);
                }
                self.applied.change_membership(entry.id, entry.payload.clone());
            }
            EntryKind::Batch => {
                let mut batch = Batch::from_verified(entry.payload, entry.crc).map_err(damaged(path))?;
                if !cut.allows(&batch) {
                    return Ok(None);
                }

                self.trim = self.trim.max(take_trim(&mut batch).unwrap_or_default());
                if self.source.cursors_end.is_some_and(|end| entry.id.index >= end) {
                    let state = after_base.unwrap_or(&self.applied);
                    hold_cursors(&mut batch, |name| state.cursor(name).map_or(0, |cursor| cursor.offset));
                }

                self.applied.apply(entry.id, &batch);
                entry.payload = batch.bytes().clone();
                entry.crc = batch.crc();
            }
        }

        if let Some(state) = after_base {
            state.apply_stored(entry.clone()).map_err(damaged(path))?;
        }
        self.waiting.pop_front();
        Ok(Some(entry))
    }

    /// Reads the next part of the source. `None`: there is no more.
    fn read(&mut self, truncate_damaged: bool) -> Result<Option<LogPart>, BackupError> {
        if let Some(unpacked) = &mut self.unpacked {
            let entries = unpacked.read().map_err(failed("cannot unpack the archive of", &self.source.path))?;
            if !entries.is_empty() {
                return Ok(Some(LogPart::Entries(entries)));
            }
        }

        let salvage = self.source.salvage.take();
        match (self.source.read)() {
            Err(error @ BackupError::Damaged { .. }) if truncate_damaged => {
                let damage = Some(error.to_string());
                match salvage.and_then(|salvage| salvage()) {
                    Some(Salvaged::State(read)) => {
                        self.source.read = read;
                        self.lost_history = damage;
                    }
                    Some(Salvaged::Records { read, cursors }) => {
                        self.source.read = read;
                        self.cursors = cursors;
                        self.damage = damage;
                    }
                    None => {
                        self.damage = damage;
                        return Ok(None);
                    }
                }
                self.read(truncate_damaged)
            }
            Err(BackupError::Damaged { path, reason }) => {
                let reason = format!("{reason}. To restore {} up to there, add --truncate-damaged", self.name);
                Err(BackupError::Damaged { path, reason })
            }
            read => read,
        }
    }

    /// Switches to reading the archive of a base instead of the base, so that the log can end at any entry.
    fn unpack(&mut self, ReceivedSnapshot { state, archive, .. }: ReceivedSnapshot) -> Result<(), BackupError> {
        let last = CheckpointSummary::of(&state).last;
        self.unpacked = archive.map(|archive| UnpackedArchive { archive, next: 0, last });
        self.trim = state.fold.as_ref().map_or(0, |fold| fold.start_offset);

        let after_base = self.after_base.insert(AppliedState::new(self.options, None));
        after_base.install(&state, None, None).map_err(damaged(&self.source.path))
    }

    /// Commits for the cursors that the written entries do not set.
    fn missing_commits(&self) -> Vec<CursorChange> {
        let unpacked = self.after_base.iter().flat_map(AppliedState::cursors);
        let unpacked = unpacked.map(|(name, at)| self.commit(&name, at.offset, at.fence, &at.metadata));
        let salvaged = self.cursors.iter().map(|at| self.commit(&at.name, at.offset, at.fence, &at.metadata));
        unpacked.chain(salvaged).collect()
    }

    /// A commit that sets a cursor to `offset`, but not beyond the end of the log.
    fn commit(&self, name: &str, offset: Offset, fence: u64, metadata: &str) -> CursorChange {
        CursorChange::Commit {
            name: name.into(),
            offset: offset.min(self.applied.end()),
            fence,
            metadata: metadata.into(),
            stamp: None,
        }
    }

    /// Counts the entries that are left out. This also verifies the rest of the source.
    fn count_rest(&mut self, truncate_damaged: bool) -> Result<u64, BackupError> {
        let count = |entry: &&WalEntry| entry.kind != EntryKind::Blank;
        let mut rest = self.waiting.iter().filter(count).count();
        while !self.is_complete
            && let Some(LogPart::Entries(entries)) = self.read(truncate_damaged)?
        {
            rest += entries.iter().filter(count).count();
        }
        Ok(rest as u64)
    }

    /// A warning if the log lacks records from before the time of the source.
    fn warning(&self) -> Option<String> {
        let why = self
            .damage
            .as_deref()
            .or(self.source.is_skipped.then_some("it was left out of the backup, or was not available"))?;
        Some(format!(
            "{} ends at offset {}, and lacks all later records and cursor commits: {why}",
            self.name,
            self.applied.end()
        ))
    }

    /// A warning if a service lacks its first events.
    fn history_warning(&self) -> Option<String> {
        let why = self.lost_history.as_ref()?;
        let name = &self.name;
        let start = self.applied.start();
        Some(format!(
            "{name} has its state, but lacks its events before offset {start}, and the answers to their commands: {why}"
        ))
    }
}

/// Names the logs that end early, if some log lacks records. `rests`: the entries that each one has left out.
fn cut_warnings(replicas: &[Replica], rests: &[u64]) -> Vec<String> {
    if replicas.iter().all(|replica| replica.warning().is_none()) {
        return Vec::new();
    }

    replicas
        .iter()
        .zip(rests)
        .filter(|(_, rest)| **rest > 0)
        .map(|(replica, rest)| cut_warning(replica, *rest))
        .collect()
}

fn cut_warning(replica: &Replica, rest: u64) -> String {
    let name = &replica.name;
    let end = replica.applied.end();
    format!("{name} ends at offset {end}, where a log that it depends on ends. Its {rest} later entries are left out")
}

/// Names the topics with cursors, unless the source is a backup with all records that their consumers had written.
fn cursor_warning(replicas: &[Replica]) -> Option<String> {
    replicas.iter().find(|replica| replica.source.cursors_end.is_none() || replica.warning().is_some())?;

    let with_cursors = replicas
        .iter()
        .filter(|replica| !(replica.applied.cursors().is_empty() && replica.missing_commits().is_empty()));
    let topics: BTreeSet<&str> = with_cursors.filter_map(|replica| replica.name.split('/').next()).collect();
    (!topics.is_empty()).then(|| {
        format!(
            "the cursors of {} may be ahead of what their consumers have written, if that is among the lost records. \
             Before you start them, move the cursors back with `corduroy cursors set`",
            Vec::from_iter(topics).join(", ")
        )
    })
}

/// Writes all replicas.
struct Writer<'a> {
    disk: &'a Arc<dyn Disk>,
    dir: &'a Path,
    checkpoints: &'a Checkpoints,
    old_cluster: ClusterId,
    cut: Cut,
    truncate_damaged: bool,
    /// Some log may end long before the others.
    may_lack_records: bool,
    unflushed: u64,
    progress: Progress<'a>,
}

/// The result of writing all replicas.
struct WriteSummary {
    /// Number of entries that were left out.
    left_out: u64,
    warnings: Vec<String>,
}

impl Writer<'_> {
    /// Writes all replicas up to the cut, and makes `node` their only member. `_cluster/0` must be the last replica.
    async fn run(
        mut self,
        mut replicas: Vec<Replica>,
        deleted: &[Event],
        node: &JoinedNode,
        now: Timestamp,
    ) -> Result<WriteSummary, BackupError> {
        let last = replicas.last().map(|replica| replica.log.id());
        assert_eq!(last, Some(PartitionId::CLUSTER), "the cluster map must be the last replica");

        let mut has_advanced = true;
        while std::mem::take(&mut has_advanced) {
            for replica in replicas.iter_mut().filter(|replica| !replica.is_complete) {
                has_advanced |= self.advance(replica).await?;
            }
        }

        let rests = replicas.iter_mut().map(|replica| replica.count_rest(self.truncate_damaged));
        let rests = rests.collect::<Result<Vec<u64>, _>>()?;
        self.check_bases(&replicas)?;

        let listeners = Listener::all(&replicas);
        let latest = replicas.iter().map(|replica| replica.applied.time()).max().unwrap_or_default();
        let time = now.max(Timestamp(latest.0.saturating_add(1)));
        for replica in &replicas {
            let id = replica.log.id();
            let own = listeners.iter().filter(|listener| listener.source.log.id() == id);
            let offset = own.map(|listener| listener.read.unwrap_or_default()).fold(replica.trim, Offset::min);
            // Write the batch even if it trims nothing, because it sets the log time.
            let trim = seal_cursors(&[CursorChange::trim(offset)], time);

            let events = (id == PartitionId::CLUSTER).then(|| self.map_events(&replicas, deleted, node, time));
            let commits = replica.missing_commits();
            let commits = commits.chunks(COMMITS_PER_BATCH).map(|commits| seal_cursors(commits, time));
            let batches = [trim].into_iter().chain(commits).chain(events.transpose()?);
            // Only this machine's clock vouches for the time of these batches. Mark it as unconfirmed, so that retention does
            // not count the age of records from it.
            let batches = batches.map(|batch| batch.with_time_confirmed(false)).collect();

            let no_term_left = || BackupError::Refused(format!("partition {id} has the highest possible term"));
            let term = replica.applied.term().checked_add(1).ok_or_else(no_term_left)?;
            let finished = raft::become_sole_member(&replica.log, node.id, term, batches).await;
            finished.map_err(failed("cannot write to", self.dir))?;
            if replica.unpacked.is_some() {
                self.checkpoints.forget(id).await.map_err(failed("cannot remove a base from", self.dir))?;
            }
        }

        let losses = replicas.iter().flat_map(|replica| [replica.history_warning(), replica.warning()]).flatten();
        let warnings = losses.chain(cut_warnings(&replicas, &rests)).chain(cursor_warning(&replicas));
        let warnings = warnings.chain(listeners.iter().filter_map(Listener::warning)).collect();
        Ok(WriteSummary { left_out: rests.iter().sum(), warnings })
    }

    /// Writes a replica until an entry must wait. Returns whether anything was written.
    async fn advance(&mut self, replica: &mut Replica) -> Result<bool, BackupError> {
        let before = replica.applied.next_index();
        loop {
            let mut entries = Vec::new();
            while let Some(entry) = replica.replay(&self.cut)? {
                // Only committed records count for the cut: listeners may have read other records at the offsets of uncommitted ones.
                if entry.id.index < replica.source.committed {
                    self.cut.advance(replica.log.id(), replica.applied.end());
                }
                entries.push(entry);
            }

            self.write(&replica.log, entries).await?;
            if !replica.waiting.is_empty() || replica.is_complete {
                return Ok(replica.applied.next_index() > before);
            }

            match replica.read(self.truncate_damaged)? {
                Some(LogPart::Base(chunk)) => self.write_base(replica, chunk).await?,
                Some(LogPart::Entries(entries)) => replica.waiting = entries.into(),
                None => replica.is_complete = true,
            }
        }
    }

    async fn write(&mut self, log: &PartitionLog, entries: Vec<WalEntry>) -> Result<(), BackupError> {
        if entries.is_empty() {
            return Ok(());
        }

        let bytes = entries.iter().map(|entry| (HEADER_LEN + entry.payload.len()) as u64).sum();
        (self.progress)(bytes);
        self.unflushed += bytes;

        // An error stops the writer of the WAL, so the next flush reports it, too.
        log.append(entries, Box::new(drop));
        if self.unflushed > MAX_UNFLUSHED {
            self.unflushed = 0;
            log.flushed().await.map_err(failed("cannot write to", self.dir))?;
        }
        Ok(())
    }

    async fn write_base(&mut self, replica: &mut Replica, chunk: pb::SnapshotChunk) -> Result<(), BackupError> {
        let Replica { log, applied, .. } = &*replica;
        (self.progress)(chunk.data.len() as u64);
        let received = self.checkpoints.receive(log.id(), applied, chunk).await;
        let Some(received) = received.map_err(failed("cannot restore a base from", &replica.source.path))? else {
            return Ok(());
        };

        let is_listener = received.state.decisions.as_ref().is_some_and(|decisions| !decisions.sources.is_empty());
        if self.may_lack_records && is_listener && has_whole_history(&received.state) {
            // Each entry that compaction has removed gets a blank one.
            let entries = CheckpointSummary::of(&received.state).last.index;
            check_space(self.disk.as_ref(), self.dir, entries.saturating_mul(HEADER_LEN as u64))?;
            return replica.unpack(received);
        }

        if !raft::last_member(&received.state.membership).is_ok_and(|last| self.cut.allows_member(last)) {
            return Err(too_far_apart(&replica.name, "_cluster/0"));
        }
        self.checkpoints.install(log, applied, received).await.map_err(failed("cannot write to", self.dir))?;
        self.checkpoints.end_transfer(log.id());
        self.cut.advance(log.id(), applied.end());
        Ok(())
    }

    /// The batch that turns the old cluster map into that of the new cluster.
    fn map_events(
        &self,
        replicas: &[Replica],
        deleted: &[Event],
        node: &JoinedNode,
        time: Timestamp,
    ) -> Result<Batch, BackupError> {
        // Uncommitted records are restored, too. But readers may have got other records at their offsets.
        let end = |id: PartitionId| pb::PartitionEnd { partition: id.0, offset: self.cut.end(id) };
        let ends = replicas.iter().map(|replica| end(replica.log.id())).filter(|end| end.offset > 0).collect();
        let restored = pb::ClusterRestored {
            node: node.id,
            incarnation: node.incarnation.to_vec().into(),
            time: time.0,
            ends,
            old_cluster: self.old_cluster.0.to_vec().into(),
        };

        let events = deleted.iter().cloned().chain([Event::ClusterRestored(restored)]);
        let record = |event| NewRecord::new(pb::ClusterEvent { event: Some(event) }.encode_to_vec());
        let batch = Batch::encode(&events.map(record).collect::<Vec<_>>(), &Limits::default(), time);
        batch.map_err(|error| BackupError::Refused(format!("cannot write the cluster map: {error}")))
    }

    /// Refuses a base that is too new for another log. A log cannot end before its base. A backup chooses bases that fit
    /// together, but data directories may have any.
    fn check_bases(&self, replicas: &[Replica]) -> Result<(), BackupError> {
        for listener in replicas {
            let mut offsets = listener.applied.source_offsets().into_iter();
            if let Some((id, _)) = offsets.find(|(id, read)| !self.cut.has_records(*id, *read)) {
                let source = replicas.iter().find(|source| source.log.id() == id);
                return Err(too_far_apart(&listener.name, source.map_or("_cluster/0", |source| &source.name)));
            }
        }
        Ok(())
    }
}

/// A partition of a service, and how far it has read one of its sources.
struct Listener<'a> {
    name: &'a str,
    source: &'a Replica,
    /// `None`: it has not chosen its start yet.
    read: Option<Offset>,
}

impl<'a> Listener<'a> {
    /// A service listens to a topic if any of its partitions has read from it.
    fn all(replicas: &'a [Replica]) -> Vec<Self> {
        let topic = |replica: &Replica| replica.log.id().topic();
        let topics_read = |listener: &Replica| {
            let service = topic(listener);
            listener.applied.source_offsets().into_iter().map(move |(source, _)| (service, source.topic()))
        };
        let listens: BTreeSet<(u32, u32)> = replicas.iter().flat_map(topics_read).collect();

        let mut all = Vec::new();
        for listener in replicas {
            let offsets = BTreeMap::from_iter(listener.applied.source_offsets());
            for source in replicas.iter().filter(|source| listens.contains(&(topic(listener), topic(source)))) {
                all.push(Listener { name: &listener.name, source, read: offsets.get(&source.log.id()).copied() });
            }
        }
        all
    }

    /// A warning if the next record that the listener would read is deleted. That is no error, because a service keeps its
    /// offsets of topics that it does not listen to any more.
    fn warning(&self) -> Option<String> {
        let name = self.name;
        let read = self.read?;
        let source = &self.source.name;
        let start = self.source.applied.start();
        (read < start).then(|| {
            format!(
                "{source} begins at offset {start}, and {name} has read up to {read}: it cannot continue if it still \
                 listens to it"
            )
        })
    }
}

fn too_far_apart(ahead: &str, behind: &str) -> BackupError {
    BackupError::Refused(format!(
        "the log of {ahead} begins after that of {behind} ends, so they do not fit together. Add the directories of other \
         nodes, restore an earlier point of a backup, or leave a topic out with --without"
    ))
}
