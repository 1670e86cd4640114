//! Follows partitions of a topic as one stream of records. The records of one partition are in order.
use super::position::Position;
use corduroy_log::{Consistency, Log, LogError, Record, Timestamp};
use futures::{
    StreamExt as _, TryStreamExt as _, future,
    stream::{self, BoxStream},
};
use std::time::Duration;

/// Pause between two attempts to reach a partition that is down.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A stream of records. It waits for new ones at the end.
pub type RecordStream = BoxStream<'static, Result<PartitionRecord, LogError>>;

/// A record in a [`RecordStream`].
#[derive(Clone, Debug)]
pub struct PartitionRecord {
    /// Number of the partition that has the record.
    pub partition: u32,
    /// The record, with its offset.
    pub record: Record,
}

/// What a stream does if its next records are no longer kept.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnTrim {
    /// The stream ends with [`LogError::Trimmed`].
    Fail,
    /// The stream continues at the start of the partition. The caller must report the gap in the offsets.
    Skip,
}

/// Follows the committed records of partitions after a position. Reads from the log only when the stream is polled. The
/// stream ends after its first error, for example when the node stops.
///
/// # Errors
/// The topic or a partition does not exist.
pub fn follow(
    log: &Log,
    topic: &str,
    partitions: &[u32],
    from: &Position,
    on_trim: OnTrim,
) -> Result<RecordStream, LogError> {
    let mut streams = Vec::new();
    for partition in partitions {
        streams.push(match from.since(*partition) {
            Some(time) => follow_since(log.clone(), topic.to_owned(), *partition, time, on_trim),
            None => follow_partition(log, topic, *partition, from.next(*partition), on_trim)?,
        });
    }
    Ok(stream::select_all(streams).scan(false, end_after_error).boxed())
}

/// Passes on the items of a stream up to and including its first error.
fn end_after_error(
    has_failed: &mut bool,
    next: Result<PartitionRecord, LogError>,
) -> future::Ready<Option<Result<PartitionRecord, LogError>>> {
    let next = (!*has_failed).then_some(next);
    *has_failed |= next.as_ref().is_some_and(Result::is_err);
    future::ready(next)
}

/// Follows a partition from a time on, once the partition is available.
fn follow_since(log: Log, topic: String, partition: u32, time: Timestamp, on_trim: OnTrim) -> RecordStream {
    let records = async move {
        loop {
            match log.offset_at(&topic, partition, time, Consistency::Linearizable).await {
                Err(LogError::Unavailable(_) | LogError::NotLeader { .. }) => tokio::time::sleep(RETRY_PAUSE).await,
                found => return follow_partition(&log, &topic, partition, found?.offset, on_trim),
            }
        }
    };
    stream::once(records).try_flatten().boxed()
}

/// Follows the committed records of one partition from an offset on. The stream is cancel-safe: dropping a pending
/// `next()` loses no record. Records that were already read are returned without waiting.
///
/// # Errors
/// As [`follow`].
pub fn follow_partition(
    log: &Log,
    topic: &str,
    partition: u32,
    from: u64,
    on_trim: OnTrim,
) -> Result<RecordStream, LogError> {
    let pages = stream::try_unfold(log.subscribe(topic, partition, from)?, move |mut subscription| async move {
        loop {
            match subscription.next().await {
                Err(LogError::Trimmed { start, .. }) if on_trim == OnTrim::Skip => subscription.skip_to(start),
                page => return page.map(|page| Some((page, subscription))),
            }
        }
    });

    let with_partition = move |record: Record| Ok::<_, LogError>(PartitionRecord { partition, record });
    Ok(pages.map_ok(move |page| stream::iter(page.into_iter().map(with_partition))).try_flatten().boxed())
}
