//! Follows partitions of a topic as one stream of records. The records of one partition are in order.
use super::position::Position;
use corduroy_log::{Consistency, Log, LogError, Record, Timestamp};
use futures::{
    StreamExt as _, TryStreamExt as _,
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
    Ok(until_error(stream::select_all(streams).boxed()))
}

/// Passes on the items of a stream up to and including its first error, and then ends at once.
fn until_error(records: RecordStream) -> RecordStream {
    let items = stream::unfold(Some(records), async |records| {
        let mut records = records?;
        let item = records.next().await?;
        let rest = item.is_ok().then_some(records);
        Some((item, rest))
    });
    items.fuse().boxed()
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn stream_ends_at_an_error_although_other_partitions_are_idle() {
        let failed = stream::iter([Err(LogError::Stopped("halted".into()))]).boxed();
        let mut records = until_error(stream::select_all([failed, stream::pending().boxed()]).boxed());

        assert!(matches!(records.next().now_or_never(), Some(Some(Err(LogError::Stopped(_))))));
        assert!(matches!(records.next().now_or_never(), Some(None)), "the stream still waits");
    }
}
