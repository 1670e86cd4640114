//! Reads the records of a partition, one page at a time.
use super::{follow, position::Position};
use bytes::Bytes;
use corduroy_log::{Consistency, Log, LogError, PlacedBatch, Record};
use futures::StreamExt as _;
use std::{ops::Range, time::Duration};
use tokio::time::{Instant, timeout};

/// A page ends once its records have this many [bytes](Record::page_bytes).
const PAGE_BYTES: u64 = 4 << 20;
/// A search for a key lets other tasks run whenever it has skipped this many bytes.
const YIELD_BYTES: u64 = 1 << 20;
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
                here.read_key(key, offsets.start, PAGE_BYTES, self.limit as u32, Consistency::Stale).await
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
            let next = subscription.next_offset();
            let arrived = decode(subscription.next_batches().await?, next);
            let matching = arrived.filter(|record| record.as_ref().ok().is_none_or(|record| self.matches(record)));
            let records = take_page(matching, PAGE_BYTES, self.limit)?;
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
        let mut skipped_bytes = 0;
        while page.next < offsets.end && page.records.len() < limit && bytes < PAGE_BYTES {
            let offset = page.next;
            let missing =
                || LogError::Unavailable(format!("{topic}/{partition} returned no record at offset {offset}"));
            let record = timeout(READ_TIMEOUT, records.next()).await.map_err(|_| missing())?;
            let record = record.ok_or_else(missing)??.record;

            page.next = record.offset + 1;
            if self.matches(&record) {
                bytes += record.page_bytes();
                page.records.push(if self.key.is_some() { detach(record) } else { record });
                continue;
            }

            if began.elapsed() > SEARCH_TIME {
                break;
            }
            skipped_bytes += record.page_bytes();
            if skipped_bytes >= YIELD_BYTES {
                skipped_bytes = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(page)
    }
}

/// The records of batches from offset `from` on. Each is decoded only when it is taken: decoded, a batch can take ten times its size.
pub(crate) fn decode(batches: Vec<PlacedBatch>, from: u64) -> impl Iterator<Item = Result<Record, LogError>> + Send {
    let records = batches.into_iter().flat_map(move |placed| placed.batch.decode_from(placed.base, from));
    records.map(|record| record.map_err(|error| LogError::Unavailable(error.to_string())))
}

/// Takes records until they have `max_bytes` of [`Record::page_bytes`], or their number is `limit`.
pub(crate) fn take_page(
    records: impl Iterator<Item = Result<Record, LogError>>,
    max_bytes: u64,
    limit: usize,
) -> Result<Vec<Record>, LogError> {
    let mut page = Vec::new();
    let mut bytes = 0;
    for record in records.take(limit) {
        let record = record?;
        bytes += record.page_bytes();
        page.push(record);
        if bytes >= max_bytes {
            break;
        }
    }
    Ok(page)
}

/// Copies the bytes of a record, so that it does not keep its whole batch in memory.
pub(super) fn detach(mut record: Record) -> Record {
    let headers = record.headers.iter_mut().map(|header| &mut header.value);
    for bytes in headers.chain(&mut record.key).chain([&mut record.value]) {
        *bytes = Bytes::copy_from_slice(&bytes[..]);
    }
    record
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_log::{Limits, NewRecord, Timestamp, batch::Batch};

    fn batches(record: NewRecord, count: usize) -> Vec<PlacedBatch> {
        let batch = Batch::encode(&vec![record; count], &Limits::default(), Timestamp(1)).expect("within the limits");
        vec![PlacedBatch { base: 0, batch }]
    }

    #[test]
    fn pages_of_records_with_empty_headers_are_short_and_have_no_gaps() {
        let record = (0..1000).fold(NewRecord::new(""), |record, _| record.with_header("", ""));
        let mut records = decode(batches(record, 100), 3);
        let mut offsets = |limit| {
            let page = take_page(&mut records, 100_000, limit).expect("the batch is valid");
            Vec::from_iter(page.iter().map(|record| record.offset))
        };
        assert_eq!([offsets(1000), offsets(1), offsets(1000)], [vec![3, 4], vec![5], vec![6, 7]]);
    }

    #[test]
    fn detached_record_does_not_refer_to_its_batch() {
        let batches = batches(NewRecord::new("value").with_key("key").with_header("name", "header"), 1);
        let record = batches[0].records(0).expect("the batch is valid").remove(0);
        let detached = detach(record.clone());
        assert_eq!(detached, record);

        drop(record);
        assert!(batches[0].batch.bytes().is_unique());
    }
}
