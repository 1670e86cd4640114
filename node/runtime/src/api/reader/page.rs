//! Reads the records of a partition, one page at a time.
use super::{follow, position::Position};
use corduroy_log::{Consistency, Log, LogError, Record};
use futures::StreamExt as _;
use std::{ops::Range, time::Duration};
use tokio::time::{Instant, timeout};

/// A page ends once its records have this many bytes.
const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// Time limit for reading an existing record.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A page of a search for a key ends after this time.
const SEARCH_TIME: Duration = Duration::from_secs(2);

/// Which records to read.
pub(crate) struct PageQuery<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: u32,
    /// Only records with this key.
    pub(crate) key: Option<&'a [u8]>,
    /// Maximum number of records of a page.
    pub(crate) limit: usize,
}

/// Records in the order of their offsets.
pub(crate) struct Page {
    pub(crate) records: Vec<Record>,
    /// The offset at which the next page begins.
    pub(crate) next: u64,
}

impl PageQuery<'_> {
    /// Reads a page within `offsets`, which must exist. Also works if this node has no replica of the partition. A search for a
    /// key uses the key index if this node has one.
    pub(crate) async fn read(&self, log: &Log, offsets: Range<u64>) -> Result<Page, LogError> {
        if let Some(key) = self.key
            && let Ok(here) = log.partition(self.topic, self.partition)
            && let Ok(found) =
                here.read_key(key, offsets.start, PAGE_BYTES as u64, self.limit as u32, Consistency::Stale).await
            && (found.start..=found.end).contains(&offsets.start)
            && found.end >= offsets.end
        {
            return Ok(Page { records: found.records, next: found.next });
        }
        self.scan(log, offsets).await
    }

    /// Waits for the first page with records from an offset on.
    pub(crate) async fn wait(&self, log: &Log, from: u64) -> Result<Page, LogError> {
        let mut subscription = log.subscribe(self.topic, self.partition, from)?.without_read_ahead();
        loop {
            let arrived = subscription.next().await?.into_iter();
            let records = Vec::from_iter(arrived.filter(|record| self.matches(record)).take(self.limit));
            if let Some(next) = records.last().map(|last| last.offset + 1) {
                return Ok(Page { records, next });
            }
        }
    }

    fn matches(&self, record: &Record) -> bool {
        self.key.is_none_or(|key| record.key.as_deref() == Some(key))
    }

    async fn scan(&self, log: &Log, offsets: Range<u64>) -> Result<Page, LogError> {
        let PageQuery { topic, partition, limit, .. } = *self;
        let began = Instant::now();
        let mut position = Position::default();
        position.start_at(partition, offsets.start);
        let mut records = follow::follow(log, topic, &[partition], &position, follow::OnTrim::Fail)?;

        let mut page = Page { records: Vec::new(), next: offsets.start };
        let mut bytes = 0;
        while page.next < offsets.end && page.records.len() < limit && bytes < PAGE_BYTES {
            let offset = page.next;
            let missing =
                || LogError::Unavailable(format!("{topic}/{partition} returned no record at offset {offset}"));
            let record = timeout(READ_TIMEOUT, records.next()).await.map_err(|_| missing())?;
            let record = record.ok_or_else(missing)??.record;

            page.next = record.offset + 1;
            if self.matches(&record) {
                bytes += record.size() as usize;
                page.records.push(record);
            } else if began.elapsed() > SEARCH_TIME {
                break;
            }
        }
        Ok(page)
    }
}
