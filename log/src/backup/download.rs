//! Downloads a restore point: its full backup, and the increments after that.
//!
//! A restore reads all logs at the same time, but an increment has a little of each. So the blocks are first written to a scratch file. That
//! file has no name, so no decrypted data stays behind if the process is killed.
//!
//! **Invariant**: the keys of people are those of the newest increment, also for an earlier point. A key never changes, so they fit
//! every earlier log, and a person who was forgotten stays so.
use super::{
    BackupError, Progress,
    chain::{LogChain, LogPart},
    copy::Names,
    damaged, failed,
    objects::{CONCURRENT_REQUESTS, Objects},
    points::{ChosenPoint, PointQuery, RestorePoint, advise_earlier_point},
    source::{SourceLog, check_space},
};
use crate::{
    decoding::decode_exact,
    id::{ClusterId, NodeId, PartitionId},
    wal::frame::HEADER_LEN,
    world::{DiskFile, Env},
};
use bytes::Bytes;
use corduroy_proto::v1::{self as pb, BackupIncrement, LogCopy};
use futures::{StreamExt as _, stream};
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

const SCRATCH_FILE: &str = "download";
const INCOMPLETE_KEYS: &str = "the keys of people are not complete. The sealed data of people whose keys are missing cannot be opened, \
                               and people whose erasure is missing are back: forget them again";

/// What to download, and where.
pub(super) struct DownloadRequest<'a> {
    pub query: &'a PointQuery,
    /// A directory for the scratch file.
    pub scratch: &'a Path,
    /// Topics that are not needed.
    pub without: &'a [String],
    /// End a log before an object that is damaged or missing, instead of failing.
    pub truncate_damaged: bool,
}

/// The logs of a restore point, in a scratch file.
pub(super) struct Download {
    pub point: RestorePoint,
    /// The highest node id that any of the logs may name.
    pub last_node: NodeId,
    /// All clusters in the repository.
    pub clusters: Vec<ClusterId>,
    pub warnings: Vec<String>,
    file: Arc<dyn DiskFile>,
    logs: BTreeMap<u64, DownloadedLog>,
}

#[derive(Clone)]
struct DownloadedLog {
    /// For errors.
    path: PathBuf,
    /// Its end at the point.
    end: LogCopy,
    /// Where its blocks are in the scratch file.
    extents: VecDeque<Range<u64>>,
    /// It has the entries from Raft index `first` on and below `next`.
    first: u64,
    next: u64,
    /// The error of the object after which it has no further blocks.
    damage: Option<String>,
}

impl Download {
    pub(super) async fn run(
        request: &DownloadRequest<'_>,
        env: &Env,
        progress: Progress<'_>,
    ) -> Result<Self, BackupError> {
        let chosen = ChosenPoint::find(request.query, env, request.truncate_damaged).await?;
        let point = chosen.summary();
        env.disk.create_dir_all(request.scratch).map_err(failed("cannot create", request.scratch))?;
        check_space(env.disk.as_ref(), request.scratch, point.bytes)?;

        let path = request.scratch.join(SCRATCH_FILE);
        let file: Arc<dyn DiskFile> = env.disk.create_new(&path).map_err(failed("cannot create", &path))?.into();
        env.disk.remove_file(&path).map_err(failed("cannot remove", &path))?;
        let mut downloader = Downloader {
            file: &*file,
            path: &path,
            len: 0,
            truncate_damaged: request.truncate_damaged,
            oldest: chosen.oldest,
            progress,
        };

        let names = Names(&chosen.increment.topics);
        let wanted = chosen.increment.logs.iter().map(|log| log.partition);
        let wanted = wanted.filter(|partition| !request.without.iter().any(|topic| topic == names.topic(*partition)));
        let (keys, others): (Vec<u64>, Vec<u64>) = wanted.partition(|partition| names.has_keys(*partition));

        // The keys come first, because cleaning deletes them soon after each full backup.
        let mut logs = downloader.keys(&chosen, &keys).await?;
        let mut warnings = chosen.warnings.clone();
        if logs.values().any(|log| log.damage.is_some() || log.end.is_partial) {
            warnings.push(INCOMPLETE_KEYS.into());
        }
        logs.extend(downloader.logs(&chosen.objects, &chosen.increment, &others, Strictness::AllObjects).await?);

        let last_node = [&chosen.increment, &chosen.key_increment]
            .map(|increment| increment.cluster.as_ref().map_or(0, |of| of.last_node));
        Ok(Download {
            point,
            last_node: last_node[0].max(last_node[1]),
            clusters: chosen.clusters,
            warnings,
            file,
            logs,
        })
    }

    /// Approximate size of the logs in a WAL, in bytes.
    pub(super) fn restored_bytes(&self) -> u64 {
        let blocks = self.logs.values().flat_map(|log| &log.extents).map(|extent| extent.end - extent.start);
        let headers =
            self.logs.values().map(|log| log.next.saturating_sub(log.first).saturating_mul(HEADER_LEN as u64));
        blocks.chain(headers).fold(0, u64::saturating_add)
    }

    pub(super) fn log(&self, id: PartitionId) -> Option<SourceLog> {
        let log = self.logs.get(&id.0)?;
        let mut reader = LogReader { file: self.file.clone(), log: log.clone(), chain: LogChain::default() };
        Some(SourceLog {
            path: log.path.clone(),
            read: Box::new(move || reader.read()),
            salvage: None,
            committed: u64::MAX,
            cursors_end: Some(log.end.cursors_end),
            is_skipped: log.end.is_partial,
        })
    }
}

/// Which increments must be readable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Strictness {
    AllObjects,
    /// Those that have entries of the wanted logs. Otherwise any damage after a point would prevent its restore.
    NeededObjects,
}

struct Downloader<'a> {
    file: &'a dyn DiskFile,
    path: &'a Path,
    len: u64,
    truncate_damaged: bool,
    /// The number of the oldest point that is kept.
    oldest: u64,
    progress: Progress<'a>,
}

type Logs = BTreeMap<u64, DownloadedLog>;

impl Downloader<'_> {
    /// The newest logs of these partitions of `_people`, under their ids at the point.
    async fn keys(&mut self, chosen: &ChosenPoint, partitions: &[u64]) -> Result<Logs, BackupError> {
        let names = Names(&chosen.key_increment.topics);
        let newest =
            chosen.key_increment.logs.iter().map(|log| log.partition).filter(|partition| names.has_keys(*partition));
        if partitions.is_empty() {
            return Ok(Logs::new());
        }
        if !newest.eq(partitions.iter().copied()) {
            return Err(BackupError::Refused(format!(
                "cluster {} was restored from this backup, and has other keys of people. So it is unknown who was forgotten: move {} away \
                 if nobody was",
                chosen.key_objects.cluster,
                chosen.key_objects.url("")
            )));
        }
        self.logs(&chosen.key_objects, &chosen.key_increment, partitions, Strictness::NeededObjects).await
    }

    /// The logs of some partitions up to an increment.
    async fn logs(
        &mut self,
        objects: &Objects,
        last: &BackupIncrement,
        partitions: &[u64],
        strictness: Strictness,
    ) -> Result<Logs, BackupError> {
        let names = Names(&last.topics);
        let ends = last.logs.iter().filter(|end| partitions.contains(&end.partition));
        let empty = |end: &LogCopy| DownloadedLog {
            path: format!("the backup of {}", names.partition(end.partition)).into(),
            end: end.clone(),
            extents: VecDeque::new(),
            first: 0,
            next: 0,
            damage: None,
        };
        let mut logs: Logs = ends.map(|end| (end.partition, empty(end))).collect();

        let full = last.fulls.last().ok_or("it has no full backup").map_err(damaged(Path::new(&objects.url(""))))?;
        let manifest: pb::BackupManifest = objects.read(&full.manifest).await?;
        self.add(objects, &mut logs, manifest.logs, None, None).await?;

        let mut increments = stream::iter(full.number + 1..=last.number)
            .map(|number| objects.increment(number))
            .buffered(CONCURRENT_REQUESTS);
        let mut last_point: Option<pb::RestorePoint> = None;
        let mut unreadable = None;
        while let Some(increment) = increments.next().await {
            match increment {
                Ok(increment) => {
                    self.add(objects, &mut logs, increment.logs, increment.last_chunk, unreadable.as_deref()).await?;
                    last_point = increment.last_point.filter(|point| point.number >= self.oldest);
                }
                Err(error)
                    if error.is_damage() && (self.truncate_damaged || strictness == Strictness::NeededObjects) =>
                {
                    unreadable = Some(error.to_string());
                }
                Err(error) => return Err(error.with_advice(&last_point.map_or(TRUNCATE.into(), advise_earlier_point))),
            }
        }
        Ok(logs)
    }

    /// Appends the copies of a manifest or an increment to their logs. `unreadable`: the error of the last increment that was skipped.
    async fn add(
        &mut self,
        objects: &Objects,
        logs: &mut Logs,
        copies: Vec<LogCopy>,
        inline: Option<pb::BackupChunk>,
        unreadable: Option<&str>,
    ) -> Result<(), BackupError> {
        let mut parts = Vec::new();
        for copy in copies {
            let Some(log) = logs.get_mut(&copy.partition) else { continue };
            if copy.is_whole {
                *log = DownloadedLog {
                    extents: VecDeque::new(),
                    first: copy.first,
                    next: copy.first,
                    damage: None,
                    ..log.clone()
                };
            }
            if copy.first > log.next && log.damage.is_none() {
                let why = unreadable.unwrap_or("an increment lacks entries");
                self.tolerate(BackupError::Damaged { path: log.path.clone(), reason: why.into() })?;
                log.damage = Some(why.into());
            }

            // The full backup may have the entries of the first increments, too.
            if log.damage.is_none() && (copy.is_whole || copy.next > log.next) {
                log.next = copy.next;
                parts.extend(copy.ranges.into_iter().map(|range| (copy.partition, range)));
            }
        }

        // The ranges in one chunk follow each other, except for those of keys.
        let chunks: Vec<_> = parts.chunk_by(|(_, a), (_, b)| a.chunk == b.chunk).map(<[_]>::to_vec).collect();
        let inline = &inline;
        let fetch = |parts: Vec<(u64, pb::ChunkRange)>| async move {
            let name = &parts[0].1.chunk;
            let blocks = match inline.as_ref().filter(|inline| inline.name == *name) {
                Some(inline) => Ok(inline.blocks.clone()),
                None => objects.get(name).await,
            };
            (parts, blocks)
        };

        let mut chunks = stream::iter(chunks).map(fetch).buffered(CONCURRENT_REQUESTS);
        while let Some((parts, blocks)) = chunks.next().await {
            let blocks = match blocks {
                Err(error) if error.is_damage() => Err(self.tolerate(error)?),
                blocks => Ok(blocks?),
            };
            for (partition, range) in parts {
                self.append(logs.get_mut(&partition).expect("only wanted logs have parts"), &range, &blocks)?;
            }
        }
        Ok(())
    }

    /// Returns the text of an error if damage is tolerated, and otherwise the error.
    fn tolerate(&self, error: BackupError) -> Result<String, BackupError> {
        if self.truncate_damaged { Ok(error.to_string()) } else { Err(error.with_advice(TRUNCATE)) }
    }

    fn append(
        &mut self,
        log: &mut DownloadedLog,
        range: &pb::ChunkRange,
        chunk: &Result<Bytes, String>,
    ) -> Result<(), BackupError> {
        let chunk = match chunk {
            Ok(chunk) if log.damage.is_none() => chunk,
            other => {
                log.damage = log.damage.take().or(other.clone().err());
                return Ok(());
            }
        };

        let blocks = chunk.get(range.offset as usize..range.offset.saturating_add(range.length) as usize);
        let blocks = blocks.ok_or("a range lies outside of its chunk").map_err(damaged(&log.path))?;
        self.file.write_all_at(self.len, &[blocks]).map_err(failed("cannot write", self.path))?;

        log.extents.push_back(self.len..self.len + range.length);
        self.len += range.length;
        (self.progress)(range.length);
        Ok(())
    }
}

const TRUNCATE: &str = "With --truncate-damaged, each partition that needs this object ends before it";

/// Reads a log from the scratch file, and verifies its log hash.
struct LogReader {
    file: Arc<dyn DiskFile>,
    /// Without the blocks that were read.
    log: DownloadedLog,
    chain: LogChain,
}

impl LogReader {
    /// The next part. `None`: the log has ended.
    fn read(&mut self) -> Result<Option<LogPart>, BackupError> {
        while let Some(block) = self.read_block().map_err(failed("cannot read", &self.log.path))? {
            let block = decode_exact::<pb::BackupBlock>(block).map_err(damaged(&self.log.path))?;
            let part = block.part.ok_or("a block is empty").map_err(damaged(&self.log.path))?;
            let mut part = LogPart::decode(part).map_err(damaged(&self.log.path))?;

            if let LogPart::Entries(entries) = &mut part {
                entries.retain(|entry| entry.id.index >= self.chain.next);
                if entries.is_empty() {
                    continue;
                }
            }
            self.chain.add(&part).map_err(damaged(&self.log.path))?;
            return Ok(Some(part));
        }

        self.check_end().map_err(damaged(&self.log.path))?;
        Ok(None)
    }

    fn read_block(&mut self) -> std::io::Result<Option<Bytes>> {
        let Some(extent) = self.log.extents.front_mut() else { return Ok(None) };
        let mut length = [0; 4];
        self.file.read_exact_at(extent.start, &mut length)?;
        let start = extent.start + length.len() as u64;

        let mut block = vec![0; u64::from(u32::from_le_bytes(length)).min(extent.end.saturating_sub(start)) as usize];
        self.file.read_exact_at(start, &mut block)?;
        extent.start = start + block.len() as u64;

        self.log.extents.pop_front_if(|extent| extent.is_empty());
        Ok(Some(block.into()))
    }

    /// The full backup may have more of a partial log than the point.
    fn check_end(&self) -> Result<(), String> {
        let LogReader { log: DownloadedLog { end, damage, .. }, chain, .. } = self;
        let is_at_end = chain.next == end.next && chain.hash[..] == end.log_hash[..];
        match damage {
            Some(damage) => Err(damage.clone()),
            None if is_at_end || end.is_partial && chain.next > end.next => Ok(()),
            None => Err("it does not end with the entry and the log hash of the restore point".into()),
        }
    }
}
