//! Subscriptions: streams of a partition's records as they become readable on this replica.
//!
//! Subscriptions are pull-based: nothing is read until the subscriber asks for it, so a slow subscriber holds no memory (R67). Records that
//! are no longer in memory are read from the segments, page by page.
use super::{
    Partition, PlacedBatch,
    fold::LogPosition,
    read::{GROWTH, Page},
};
use crate::{error::LogError, id::Offset};
use corduroy_proto::Record;
use futures::stream::{self, BoxStream, StreamExt};

/// Approximate bytes of the first batches of a subscriber.
const FIRST_BYTES: u64 = 4 << 10;

/// The position of a subscriber.
struct Subscriber {
    partition: Partition,
    next: Offset,
    /// The position of `next` in the Raft log, if known.
    at: Option<LogPosition>,
}

impl Partition {
    /// Streams the records from `offset` on, in order and without gaps or duplicates. Each item has at least one record and about
    /// `max_bytes`. Nothing is read until the stream is polled. It ends after its first error.
    ///
    /// If `offset` is past the end, the stream waits until there is a record with this offset.
    /// If the next record is before the start, it ends with [`LogError::Trimmed`].
    pub fn subscribe(&self, offset: Offset, max_bytes: u64) -> BoxStream<'static, Result<Vec<Record>, LogError>> {
        let subscriber = Subscriber { partition: self.clone(), next: offset, at: None };
        let records = stream::try_unfold(subscriber, move |Subscriber { partition, next, at }| async move {
            let end = partition.wait_past(next).await?;
            let page = Page::new(next, max_bytes, usize::MAX);
            let Page { records, resume, .. } = partition.core.read_applied(page, at, end).await?;
            let next = next + records.len() as u64;
            Ok(Some((records, Subscriber { partition, next, at: resume })))
        });
        records.boxed()
    }

    /// As [`Partition::subscribe`], but returns whole batches as they are in the log, without decoding them. The first batch may begin
    /// before `offset`. The items begin small and grow to `max_bytes`, so a reader that needs only a few records reads little.
    pub fn subscribe_batches(
        &self,
        offset: Offset,
        max_bytes: u64,
    ) -> BoxStream<'static, Result<Vec<PlacedBatch>, LogError>> {
        let subscriber = Subscriber { partition: self.clone(), next: offset, at: None };
        let first = (subscriber, FIRST_BYTES.min(max_bytes));
        let batches = stream::try_unfold(first, move |(Subscriber { partition, next, at }, bytes)| async move {
            let end = partition.wait_past(next).await?;
            let (batches, at) = partition.core.read_batches(next, at, end, bytes).await?;

            let subscriber = Subscriber { partition, next: at.offset, at: Some(at) };
            Ok(Some((batches, (subscriber, bytes.saturating_mul(GROWTH).min(max_bytes)))))
        });
        batches.boxed()
    }

    /// Whether a subscriber or a read waits for new entries on this replica, or has done so lately.
    pub(crate) fn has_readers(&self) -> bool {
        self.core.applied.is_awaited()
    }

    /// Waits until the record at `offset` can be read. Returns the applied offset.
    ///
    /// # Errors
    /// [`LogError::Stopped`] if the replica is closed before.
    pub async fn wait_past(&self, offset: Offset) -> Result<Offset, LogError> {
        self.core.applied.wait(|applied| applied.end() > offset || applied.is_closed()).await;
        let end = self.core.applied.end();
        if end > offset { Ok(end) } else { Err(LogError::Stopped(format!("{} has stopped", self.name()))) }
    }
}
