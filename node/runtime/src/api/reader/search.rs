//! Searches the partitions of a topic for records, from the newest to the oldest.
//!
//! It reads a *chunk* of records at a time, always from the partition whose unread records may be the newest. It ends when the
//! page is full, or when its time or its bytes are used up.
//!
//! **Invariant**: the pages of a search have each matching record once, unless they report its partition as unreadable.
use super::{follow::PartitionRecord, page};
use corduroy_log::{
    Consistency, Log, LogError, Offset, Record, Timestamp,
    world::{self, Instant},
};
use futures::future::join_all;
use std::{cmp::Reverse, ops::Range, time::Duration};

/// A page begins no chunk after this time, or after it has read this many bytes.
const SEARCH_TIME: Duration = Duration::from_secs(2);
const SEARCH_BYTES: u64 = 32 << 20;
/// A partition is unreadable if it needs longer for its offsets, or for a chunk.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes of the records of a page, unless it has only one.
const PAGE_BYTES: u64 = 1 << 20;
/// Records in the first chunk of a partition, and in the largest one.
const MIN_CHUNK: u64 = 4;
const MAX_CHUNK: u64 = 2048;
/// A chunk is given up for a smaller one when it has this many bytes.
const CHUNK_BYTES: u64 = 4 << 20;

/// A request for one page.
pub(crate) struct Search<'a> {
    pub(crate) topic: &'a str,
    pub(crate) starts: Vec<Start>,
    pub(crate) matches: &'a (dyn Fn(&Record) -> bool + Sync),
    /// Maximum number of records of the page.
    pub(crate) limit: usize,
    pub(crate) consistency: Consistency,
}

/// Where a search begins in a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Start {
    pub(crate) partition: u32,
    /// It reads the records before this offset. `None`: all of them.
    pub(crate) before: Option<Offset>,
}

/// One page of a search.
#[derive(Debug)]
pub(crate) struct Found {
    /// Newest first.
    pub(crate) records: Vec<PartitionRecord>,
    /// In the order of [`Search::starts`].
    pub(crate) partitions: Vec<Progress>,
}

/// How far a partition has been searched.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) partition: u32,
    /// Why the search cannot go on in it.
    pub(crate) error: Option<LogError>,
    /// The offsets that are left to later pages.
    unread: Range<Offset>,
    /// The offset before which this page has begun. `None`: its offsets are unknown.
    began: Option<Offset>,
    /// No unread record is newer than this. `None`: nothing was read yet.
    time: Option<Timestamp>,
    /// Records in its next chunk.
    chunk: u64,
    /// The page had no room for one of its records, so it has none for older ones.
    is_cut_off: bool,
}

/// What the reading of a chunk has yielded.
struct Chunk {
    matching: Vec<Record>,
    bytes: u64,
    /// The time of its oldest record. `None`: it was too large, and was given up.
    time: Option<Timestamp>,
}

impl Search<'_> {
    /// Works with and without replicas on this node.
    pub(crate) async fn run(&self, log: &Log) -> Found {
        let partitions = join_all(self.starts.iter().map(|start| self.begin(log, *start))).await;
        let mut found = Found { records: Vec::new(), partitions };

        let deadline = Instant::now() + SEARCH_TIME;
        let mut bytes = 0;
        while bytes < SEARCH_BYTES
            && Instant::now() < deadline
            && let Some(index) = found.next_to_read(self.limit)
        {
            let progress = &mut found.partitions[index];
            let offsets = progress.next_chunk();
            match in_time(self.read(log, progress.partition, offsets.clone())).await {
                Ok(chunk) => {
                    bytes += chunk.bytes;
                    found.add(index, offsets, chunk, self.limit);
                }
                Err(LogError::Trimmed { start, .. }) => progress.unread.start = start.min(progress.unread.end),
                Err(error) => progress.error = Some(error),
            }

            // A local read need not wait for anything, and other requests must get their turn.
            tokio::task::yield_now().await;
        }
        found
    }

    async fn begin(&self, log: &Log, Start { partition, before }: Start) -> Progress {
        let kept = in_time(log.offsets(self.topic, partition, self.consistency)).await;
        let began = kept.as_ref().map_or(before, |kept| Some(before.unwrap_or(kept.end).min(kept.end)));
        let end = began.unwrap_or(0);

        Progress {
            partition,
            unread: kept.as_ref().map_or(end, |kept| kept.start.min(end))..end,
            error: kept.err(),
            began,
            time: None,
            chunk: MIN_CHUNK,
            is_cut_off: false,
        }
    }

    async fn read(&self, log: &Log, partition: u32, offsets: Range<Offset>) -> Result<Chunk, LogError> {
        let mut chunk = Chunk { matching: Vec::new(), bytes: 0, time: None };
        let mut subscription = log.subscribe(self.topic, partition, offsets.start)?;
        let mut next = offsets.start;
        while next < offsets.end {
            if chunk.bytes > CHUNK_BYTES && offsets.end - offsets.start > MIN_CHUNK {
                return Ok(Chunk { time: None, ..chunk });
            }

            // A subscription reads ahead, so a local replica is asked for just these records.
            let mut records = Vec::new();
            if let Ok(here) = log.partition(self.topic, partition)
                && next < here.applied_offset()
            {
                records = here.read(next, PAGE_BYTES, (offsets.end - next) as u32, Consistency::Stale).await?.records;
            }
            if records.is_empty() {
                if subscription.next_offset() != next {
                    subscription = log.subscribe(self.topic, partition, next)?;
                }
                let batches = subscription.next_batches().await?;
                records = page::take_page(page::decode(batches, next), CHUNK_BYTES, (offsets.end - next) as usize)?;
            }

            for record in records {
                next = record.offset + 1;
                chunk.bytes += record.page_bytes();
                chunk.time.get_or_insert(record.time);
                if (self.matches)(&record) {
                    chunk.matching.push(page::detach(record));
                }
            }
        }
        Ok(chunk)
    }
}

async fn in_time<T>(read: impl Future<Output = Result<T, LogError>>) -> Result<T, LogError> {
    let late = |_| Err(LogError::Unavailable(format!("no answer within {READ_TIMEOUT:?}")));
    world::timeout(READ_TIMEOUT, read).await.unwrap_or_else(late)
}

impl Progress {
    /// The offset before which the next page begins. `None`: at the end of the partition.
    pub(crate) fn next(&self) -> Option<Offset> {
        self.began.map(|_| self.unread.end)
    }

    fn has_more(&self) -> bool {
        self.error.is_none() && !self.unread.is_empty()
    }

    fn next_chunk(&self) -> Range<Offset> {
        self.unread.end.saturating_sub(self.chunk).max(self.unread.start)..self.unread.end
    }
}

impl Found {
    /// Number of records that this page has searched.
    pub(crate) fn searched(&self) -> u64 {
        self.partitions.iter().map(|progress| progress.began.unwrap_or(0) - progress.unread.end).sum()
    }

    /// Number of records in readable partitions that are left to later pages.
    pub(crate) fn remaining(&self) -> u64 {
        self.unfinished().map(|progress| progress.unread.end - progress.unread.start).sum()
    }

    /// No remaining record is newer than this. `None`: none remains, or a partition was not reached.
    pub(crate) fn searched_back_to(&self) -> Option<Timestamp> {
        let times: Option<Vec<Timestamp>> = self.unfinished().map(|progress| progress.time).collect();
        times?.into_iter().max()
    }

    fn unfinished(&self) -> impl Iterator<Item = &Progress> {
        self.partitions.iter().filter(|progress| progress.has_more())
    }

    /// The index of the partition whose unread records may be the newest. `None`: the page is complete.
    fn next_to_read(&self, limit: usize) -> Option<usize> {
        let newest_unread = |progress: &Progress| progress.time.unwrap_or(Timestamp(u64::MAX));
        let unfinished = self.partitions.iter().enumerate().filter(|(_, progress)| progress.has_more());
        let (index, newest) = unfinished.max_by_key(|(_, progress)| newest_unread(progress))?;

        let is_full = self.records.get(limit - 1).is_some_and(|last| last.record.time >= newest_unread(newest));
        (!is_full && !newest.is_cut_off).then_some(index)
    }

    fn add(&mut self, index: usize, offsets: Range<Offset>, chunk: Chunk, limit: usize) {
        let progress = &mut self.partitions[index];
        if chunk.time.is_none() {
            progress.chunk = MIN_CHUNK;
            return;
        }

        progress.unread.end = offsets.start;
        progress.time = chunk.time;
        if chunk.bytes < CHUNK_BYTES / 4 {
            progress.chunk = (4 * progress.chunk).min(MAX_CHUNK);
        }

        let partition = progress.partition;
        self.records.extend(chunk.matching.into_iter().map(|record| PartitionRecord { partition, record }));
        self.records.sort_by_key(|found| Reverse((found.record.time, found.partition, found.record.offset)));
        self.cut_off_oldest(limit);
    }

    /// Leaves the records for which the page has no room to the next one.
    fn cut_off_oldest(&mut self, limit: usize) {
        let mut bytes: u64 = self.records.iter().map(|found| found.record.page_bytes()).sum();
        while (self.records.len() > limit || (self.records.len() > 1 && bytes > PAGE_BYTES))
            && let Some(PartitionRecord { partition, record }) = self.records.pop()
        {
            bytes -= record.page_bytes();
            if let Some(progress) = self.partitions.iter_mut().find(|progress| progress.partition == partition) {
                progress.unread.end = record.offset + 1;
                progress.time = Some(record.time);
                progress.is_cut_off = true;
            }
        }
    }
}

#[cfg(test)]
mod tests;
