//! Copies the log of one partition from the cluster into chunks.
//!
//! A copy has entries, and perhaps a *base*: the checkpoint after which a purged log begins. A *chunk* is an object with blocks of either.
use super::{
    BackupError,
    chain::{BlockError, LogChain, LogPart},
    objects::Objects,
};
use crate::{
    id::{NodeId, PartitionId},
    log::Log,
    world::{self, Instant},
};
use corduroy_proto::v1::{
    self as pb, LogCopy, ReadReplicaRequest, ReadReplicaResponse, backup_block, read_replica_request::Part as Wanted,
    read_replica_response::Part,
};
use futures::future::BoxFuture;
use prost::Message as _;
use std::{mem::take, time::Duration};

/// How long a person waits for a partition that is not available.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How often the copy of a partition may begin again.
const MAX_RESTARTS: u32 = 10;
/// A chunk is written when it has this size. A writer has two of them in memory.
const CHUNK_BYTES: usize = 8 << 20;
/// A smaller chunk is a part of its increment. The search for a restore point reads whole increments, so they must be small.
const INLINE_BYTES: usize = 1 << 20;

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

/// Reads the ends of all logs. Waits for a majority of the cluster map.
pub(super) async fn read_cluster_ends(source: &dyn BackupSource) -> Result<pb::ClusterEnds, BackupError> {
    let began = Instant::now();
    loop {
        match source.read(ReadReplicaRequest { partition: 0, node: 0, part: Some(Wanted::AllEnds(true)) }).await?.part {
            Some(Part::AllEnds(ends)) => return pb::ClusterEnds::decode(ends).map_err(|_| unexpected()),
            Some(Part::Retry(_)) if began.elapsed() < TIMEOUT => world::sleep(RETRY_PAUSE).await,
            Some(Part::Retry(why)) => {
                let text = format!("cannot copy the cluster map, which needs a majority of its voters: {why}");
                return Err(BackupError::Refused(text));
            }
            _ => return Err(unexpected()),
        }
    }
}

/// The names of the topics of a cluster at one time.
#[derive(Clone, Copy)]
pub(super) struct Names<'a>(pub &'a [pb::TopicName]);

impl<'a> Names<'a> {
    pub(super) fn topic(self, partition: u64) -> &'a str {
        let id = PartitionId(partition).topic();
        self.0.iter().find(|topic| topic.id == id).map_or("", |topic| &topic.name)
    }

    /// `topic/partition`.
    pub(super) fn partition(self, partition: u64) -> String {
        format!("{}/{}", self.topic(partition), PartitionId(partition).partition())
    }

    /// Whether a partition has the keys of people.
    pub(super) fn has_keys(self, partition: u64) -> bool {
        self.topic(partition) == crate::topic::PEOPLE_TOPIC
    }
}

/// A copy that has nothing yet, and replaces all earlier ones.
pub(super) fn empty_copy(partition: u64, now: u64) -> LogCopy {
    LogCopy {
        partition,
        is_whole: true,
        log_hash: LogChain::default().hash.to_vec().into(),
        began: now,
        ..LogCopy::default()
    }
}

/// A copy that has nothing yet, and continues another one.
pub(super) fn continuation(before: &LogCopy) -> LogCopy {
    LogCopy { is_whole: false, first: before.next, ranges: Vec::new(), began: 0, first_offset: 0, ..before.clone() }
}

/// The size of the blocks of some copies.
pub(super) fn size_of<'a>(logs: impl IntoIterator<Item = &'a LogCopy>) -> u64 {
    logs.into_iter().flat_map(|log| &log.ranges).map(|range| range.length).sum()
}

/// Collects blocks, and writes them as chunks into a folder.
pub(super) struct ChunkWriter<'a> {
    objects: &'a Objects,
    folder: &'static str,
    number: u64,
    /// The name that the blocks will get. Empty while there are none.
    name: String,
    blocks: Vec<u8>,
    /// The size of all blocks so far.
    pub bytes: u64,
    /// The chunks that it has written.
    pub names: Vec<String>,
}

impl<'a> ChunkWriter<'a> {
    /// `number`: that of the increment or the full backup.
    pub(super) fn new(objects: &'a Objects, folder: &'static str, number: u64) -> Self {
        ChunkWriter { objects, folder, number, name: String::new(), blocks: Vec::new(), bytes: 0, names: Vec::new() }
    }

    async fn add(&mut self, part: backup_block::Part, ranges: &mut Vec<pb::ChunkRange>) -> Result<(), BackupError> {
        if self.blocks.is_empty() {
            self.name = self.objects.new_name(self.folder, self.number);
        }

        let block = pb::BackupBlock { part: Some(part) };
        let offset = self.blocks.len() as u64;
        self.blocks.extend((block.encoded_len() as u32).to_le_bytes());
        block.encode(&mut self.blocks).expect("a vector grows");
        let length = self.blocks.len() as u64 - offset;
        self.bytes += length;

        match ranges.last_mut().filter(|last| last.chunk == self.name) {
            Some(last) => last.length += length,
            None => ranges.push(pb::ChunkRange { chunk: self.name.clone(), offset, length }),
        }
        if self.blocks.len() >= CHUNK_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Writes the blocks that are left.
    pub(super) async fn flush(&mut self) -> Result<(), BackupError> {
        if self.blocks.is_empty() {
            return Ok(());
        }
        self.names.push(self.name.clone());
        self.objects.create(&self.name, take(&mut self.blocks)).await
    }

    /// Returns the blocks that are left if they are few, and otherwise writes them.
    pub(super) async fn finish(&mut self) -> Result<Option<pb::BackupChunk>, BackupError> {
        if self.blocks.len() > INLINE_BYTES {
            self.flush().await?;
        }
        Ok((!self.blocks.is_empty())
            .then(|| pb::BackupChunk { name: self.name.clone(), blocks: take(&mut self.blocks).into() }))
    }
}

/// How the copy of a partition has ended.
pub(super) enum CopyResult {
    /// It reaches the end that was asked for.
    Copied(LogCopy),
    /// It begins with a new base, which may be newer than the ends of other logs.
    Rebased(LogCopy),
    /// The topic was deleted, or the log has lost entries by force. So the end that was asked for does not exist any more.
    Gone,
    /// No replica could be read. The text is the last error.
    Unavailable(String),
}

/// Why an attempt to copy a partition has ended early.
enum Interruption {
    Retry(String),
    Gone,
    /// The log does not continue the copy, because it began again after a node was removed by force.
    Differs,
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

/// Extends a copy up to an end. If the cluster has purged the next entry, the copy begins again with a base.
pub(super) struct LogCopier<'a, 'o> {
    source: &'a dyn BackupSource,
    chunks: &'a mut ChunkWriter<'o>,
    copy: LogCopy,
    /// When the ends were read.
    now: u64,
    /// Whether it may begin again with a base.
    pub may_rebase: bool,
    has_new_base: bool,
    /// When the work began, or its last block was added.
    advanced: Instant,
}

impl<'a, 'o> LogCopier<'a, 'o> {
    pub(super) fn new(source: &'a dyn BackupSource, chunks: &'a mut ChunkWriter<'o>, copy: LogCopy, now: u64) -> Self {
        LogCopier { source, chunks, copy, now, may_rebase: true, has_new_base: false, advanced: Instant::now() }
    }

    /// `timeout`: how long no replica may be available.
    pub(super) async fn run(mut self, end: &pb::ReplicaEnd, timeout: Duration) -> Result<CopyResult, BackupError> {
        let mut replica = end.clone();
        let mut restarts = 0;
        while restarts <= MAX_RESTARTS && (self.may_rebase || self.copy.next > 0 || replica.first == 0) {
            let why = match self.attempt(&replica, end).await {
                Ok(()) if self.has_new_base => return Ok(CopyResult::Rebased(self.copy)),
                Ok(()) => return Ok(CopyResult::Copied(self.copy)),
                Err(Interruption::Gone) => return Ok(CopyResult::Gone),
                Err(Interruption::Failed(error)) => return Err(error),
                Err(Interruption::Retry(why)) => Some(why),
                Err(Interruption::Differs) => None,
            };

            // Find out whether the entries are purged.
            match self.read(0, Wanted::End(true)).await {
                Ok(Part::End(found)) if found.next < end.next => return Ok(CopyResult::Gone),
                Ok(Part::End(found)) => replica = found,
                Err(Interruption::Failed(error)) => return Err(error),
                _ => {}
            }

            let is_overtaken = self.copy.next > 0 && replica.first > self.copy.next;
            match why.filter(|_| !is_overtaken) {
                Some(why) if self.advanced.elapsed() >= timeout => return Ok(CopyResult::Unavailable(why)),
                Some(_) => world::sleep(RETRY_PAUSE).await,
                None => {
                    self.copy = empty_copy(self.copy.partition, self.now);
                    restarts += 1;
                }
            }
        }
        Ok(CopyResult::Unavailable("its records are deleted faster than they are copied".into()))
    }

    /// `replica`: the one whose base is used, if one is needed.
    async fn attempt(&mut self, replica: &pb::ReplicaEnd, end: &pb::ReplicaEnd) -> Result<(), Interruption> {
        if self.copy.next == 0 && replica.first > 0 {
            self.copy = self.copy_base(replica).await?;
            self.has_new_base = true;
        }
        while self.copy.next < end.next {
            self.copy_entries(end.next).await?;
        }

        // The hashes can be compared only at the same index. A base that was taken meanwhile may reach beyond the end.
        let fits = if self.copy.next == end.next { self.copy.log_hash == end.log_hash } else { self.has_new_base };
        if fits { Ok(()) } else { Err(Interruption::Differs) }
    }

    async fn copy_base(&mut self, replica: &pb::ReplicaEnd) -> Result<LogCopy, Interruption> {
        let mut copy = empty_copy(self.copy.partition, self.now);
        let mut chain = LogChain::default();
        while chain.first == 0 {
            let Part::Base(chunk) = self.read(replica.node, Wanted::BaseOffset(chain.base_offset())).await? else {
                return Err(unexpected().into());
            };
            chain.add(&LogPart::Base(chunk.clone()))?;
            self.chunks.add(backup_block::Part::Base(chunk), &mut copy.ranges).await?;
            self.advanced = Instant::now();
        }

        let log_hash = chain.hash.to_vec().into();
        Ok(LogCopy { first: chain.first, next: chain.next, log_hash, first_offset: replica.first_offset, ..copy })
    }

    /// Copies one block, from any replica.
    async fn copy_entries(&mut self, to: u64) -> Result<(), Interruption> {
        let Part::Entries(entries) = self.read(0, Wanted::Entries(pb::EntryRange { from: self.copy.next, to })).await?
        else {
            return Err(unexpected().into());
        };

        let part = backup_block::Part::Entries(entries);
        let mut chain = LogChain::after(&self.copy).ok_or(Interruption::Differs)?;
        chain.add(&LogPart::decode(part.clone())?)?;
        self.chunks.add(part, &mut self.copy.ranges).await?;

        self.copy.next = chain.next;
        self.copy.log_hash = chain.hash.to_vec().into();
        self.advanced = Instant::now();
        Ok(())
    }

    /// `node`: 0 for any.
    async fn read(&self, node: NodeId, wanted: Wanted) -> Result<Part, Interruption> {
        let request = ReadReplicaRequest { partition: self.copy.partition, node, part: Some(wanted) };
        match self.source.read(request).await?.part.ok_or_else(unexpected)? {
            Part::Retry(why) => Err(Interruption::Retry(why)),
            Part::Deleted(_) => Err(Interruption::Gone),
            part => Ok(part),
        }
    }
}

pub(super) fn unexpected() -> BackupError {
    BackupError::Refused("a node sent an unexpected answer: it may run another build".into())
}
