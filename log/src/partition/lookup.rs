//! Reads by time and by key: a view tells where in the log to look, and the log provides the records.
//!
//! A *view* is an index on this node that is built from the log, and may lag behind it. `find` uses a second view, which indexes the state
//! of the partition's state machine (the *machine*).
use super::{Core, Partition, PlacedBatch, fold::LogPosition, read::READ_CHUNK};
use crate::{
    batch::Batch,
    error::LogError,
    id::Offset,
    producer::digest_of,
    view::{
        ViewReader, states,
        topics::{self, EntryPosition, KeyBatch},
    },
    world::StoreError,
};
use corduroy_proto::{Consistency, KeyPage, Record, TimeOffset, Timestamp};
use futures::{StreamExt as _, future::ready, stream::BoxStream};

/// Number of batches with records of a key that one query of the view returns.
const KEY_BATCHES: usize = 64;
/// Approximate bytes of batches to read for one page of a key. A key in many large batches therefore gets more, smaller pages.
const PAGE_READS: u64 = 16 << 20;

impl Partition {
    /// The offset of the first record that is kept and whose log time is `time` or later.
    ///
    /// # Errors
    /// As [`Partition::read`]; [`LogError::Unavailable`] with the progress of the view of topics if that is not ready.
    pub async fn offset_at(&self, time: Timestamp, consistency: Consistency) -> Result<TimeOffset, LogError> {
        let core = &self.core;
        core.await_consistency(consistency).await?;
        let end = core.applied.end();

        let before = self.query_view(topics::NAME, end, move |reader| topics::position_before(reader, time)).await?;
        let found = before.map(|EntryPosition { index, base }| LogPosition { index, offset: base });
        let mut from = found.unwrap_or(LogPosition { index: 0, offset: 0 });

        loop {
            from = core.applied.seek(core.applied.start()).filter(|start| start.index > from.index).unwrap_or(from);
            match core.first_offset_at(time, from, end) {
                // The log was purged meanwhile, so try again from its new start.
                Err(LogError::Trimmed { .. }) => {}
                found => {
                    let start = core.applied.start().min(end);
                    return Ok(TimeOffset { offset: found?.clamp(start, end), start, end });
                }
            }
        }
    }

    /// The first record that is kept and whose [`Record::timestamp_ms`] is `timestamp_ms` or later. Unlike log times, these timestamps can
    /// be in any order, so earlier ones may follow that record. A search reads a few batches, and a number for each 256 MiB that it skips.
    ///
    /// # Errors
    /// As [`Partition::offset_at`].
    pub async fn first_record_since(
        &self,
        timestamp_ms: i64,
        consistency: Consistency,
    ) -> Result<Option<Record>, LogError> {
        let core = &self.core;
        core.await_consistency(consistency).await?;
        let end = core.applied.end();

        let mut next = 0;
        loop {
            let kept = core.applied.start().max(next);
            let skip = move |reader: &ViewReader<'_>| topics::skip_earlier_spans(reader, kept, timestamp_ms);
            let from = self.query_view(topics::NAME, end, skip).await?;
            if from >= end {
                return Ok(None);
            }

            let (batches, after) = match core.read_batches(from, None, end, READ_CHUNK).await {
                // Records were trimmed meanwhile, so try again from the new start.
                Err(LogError::Trimmed { .. }) if core.applied.start() > from => continue,
                read => read?,
            };
            for PlacedBatch { base, batch } in batches {
                for record in batch.decode_from(base, from) {
                    let record = record.map_err(|error| core.damaged(error.to_string()))?;
                    if record.timestamp_ms() >= timestamp_ms {
                        return Ok(Some(record));
                    }
                }
            }
            next = after.offset;
        }
    }

    /// As [`Partition::offsets`]. With a time, the first offset is that of [`Partition::offset_at`].
    pub(crate) async fn offsets_since(
        &self,
        since: Option<Timestamp>,
        consistency: Consistency,
    ) -> Result<(Offset, Offset), LogError> {
        let Some(time) = since else { return self.offsets(consistency).await.map(|kept| (kept.start, kept.end)) };
        self.offset_at(time, consistency).await.map(|found| (found.offset, found.end))
    }

    /// Reads records of a key from `offset` on, in order: at least one if there is one, about `max_bytes` of [`Record::page_bytes`], and
    /// `max_records` at most. A page may be shorter than these limits. Continue from [`KeyPage::next`]. An offset before the start means
    /// the start.
    ///
    /// # Errors
    /// As [`Partition::offset_at`]; [`LogError::Invalid`] if the topic has no key index; [`LogError::OffsetOutOfRange`].
    pub async fn read_key(
        &self,
        key: &[u8],
        offset: Offset,
        max_bytes: u64,
        max_records: u32,
        consistency: Consistency,
    ) -> Result<KeyPage, LogError> {
        let core = &self.core;
        if !core.applied.has_key_index() {
            return Err(LogError::Invalid(format!(
                "topic {:?} has no key index. To read by key, create the topic with a key index",
                core.topic
            )));
        }

        core.await_consistency(consistency).await?;
        let end = core.applied.end();
        if offset > end {
            return Err(LogError::OffsetOutOfRange { partition: self.name(), offset, end });
        }

        let digest = digest_of(key);
        let start = core.applied.start().min(end);
        let mut page = KeyPage { records: Vec::new(), next: offset.max(start), start, end };
        let mut page_bytes = 0;
        let mut read_bytes = 0;

        while page.next < end {
            let from = page.next;
            let find = move |reader: &ViewReader<'_>| topics::batches_of_key(reader, &digest, from, end, KEY_BATCHES);
            let batches = self.query_view(topics::NAME, end, find).await?;
            let has_more = batches.len() == KEY_BATCHES;

            for KeyBatch { last, position } in batches {
                let base = position.base;
                for record in core.batch_at(position)?.decode_from(base, from) {
                    let record = record.map_err(|error| core.damaged(error.to_string()))?;
                    read_bytes += record.page_bytes();
                    if record.key.as_deref() != Some(key) {
                        continue;
                    }
                    if !page.records.is_empty()
                        && (page_bytes >= max_bytes || page.records.len() >= max_records as usize)
                    {
                        return Ok(page);
                    }
                    page_bytes += record.page_bytes();
                    page.next = record.offset + 1;
                    page.records.push(record);
                }

                page.next = last + 1;
                if !page.records.is_empty() && read_bytes >= PAGE_READS {
                    return Ok(page);
                }
            }

            if !has_more {
                page.next = end;
            }
        }
        Ok(page)
    }

    /// Subscribes to records whose log time is `time` or later, as [`Partition::subscribe`] does. If `time` is in the future, records with
    /// an earlier time are skipped.
    ///
    /// # Errors
    /// As [`Partition::offset_at`].
    pub async fn subscribe_at(
        &self,
        time: Timestamp,
        max_bytes: u64,
        consistency: Consistency,
    ) -> Result<BoxStream<'static, Result<Vec<Record>, LogError>>, LogError> {
        let begin = self.offset_at(time, consistency).await?;
        let pages = self.subscribe(begin.offset, max_bytes);
        Ok(pages.filter_map(move |page| ready(drop_records_before(time, page).transpose())).boxed())
    }

    /// Keys of the state of this partition's machine that have the index key `place`, in order. Returns `limit` keys at most, after the key
    /// `after` (empty: from the first one). The state of these keys may be newer than the index.
    ///
    /// # Errors
    /// As [`Partition::read_view`].
    pub async fn find(
        &self,
        place: &[u8],
        after: &[u8],
        limit: usize,
        consistency: Consistency,
    ) -> Result<Vec<Vec<u8>>, LogError> {
        let place = place.to_vec();
        let after = after.to_vec();
        self.read_view(states::NAME, consistency, move |reader| states::keys_at(reader, &place, &after, limit)).await
    }

    /// Reads a view of this partition on this node, once the view contains everything that a read with this consistency must see. `read`
    /// runs on the thread of the view. It may be called again if the store of the view has failed.
    ///
    /// # Errors
    /// As [`Partition::offset_at`]; [`LogError::Invalid`] if the node has no such view of the topic.
    #[doc(hidden)]
    pub async fn read_view<T, F>(&self, view: &str, consistency: Consistency, read: F) -> Result<T, LogError>
    where
        T: Send + 'static,
        F: Fn(&ViewReader<'_>) -> Result<T, StoreError> + Clone + Send + Sync + 'static,
    {
        self.core.await_consistency(consistency).await?;
        self.query_view(view, self.core.applied.end(), read).await
    }

    async fn query_view<T, F>(&self, view: &str, upto: Offset, read: F) -> Result<T, LogError>
    where
        T: Send + 'static,
        F: Fn(&ViewReader<'_>) -> Result<T, StoreError> + Clone + Send + Sync + 'static,
    {
        let host = &self.core.host;
        host.views.read(view, &self.core.source(), upto, host.timing.read_timeout, read).await
    }
}

/// Drops the records of a page whose log time is before `time`. `None`: no record is left.
fn drop_records_before(time: Timestamp, page: Result<Vec<Record>, LogError>) -> Result<Option<Vec<Record>>, LogError> {
    let mut records = page?;
    records.retain(|record| record.time >= time);
    Ok(Some(records).filter(|records| !records.is_empty()))
}

impl Core {
    /// The offset of the first record below `end` with this log time or a later one, else `end`. Reads the headers of the batches from
    /// `from` on; all batches before that must be earlier.
    fn first_offset_at(&self, time: Timestamp, from: LogPosition, end: Offset) -> Result<Offset, LogError> {
        let mut at = from;
        while at.offset < end {
            for entry in self.read_entries(at, READ_CHUNK)? {
                at = entry.end();
                if entry.added > 0 && entry.batch.is_some_and(|batch| batch.time() >= time) {
                    return Ok(entry.base.min(end));
                }
                if at.offset >= end {
                    break;
                }
            }
        }
        Ok(end)
    }

    /// A batch that the view found. The view fits the log, so a batch without records there means damage.
    fn batch_at(&self, position: EntryPosition) -> Result<Batch, LogError> {
        let EntryPosition { index, base } = position;
        let entries = self.read_range(LogPosition { index, offset: base }, index + 1, READ_CHUNK)?;

        let batch = entries.into_iter().next().filter(|entry| entry.added > 0).and_then(|entry| entry.batch);
        batch.ok_or_else(|| self.damaged(format!("entry {index} has no records")))
    }
}
