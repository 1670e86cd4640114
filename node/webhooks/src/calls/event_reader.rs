//! Reads the topics of a subscription: all partitions at once, each in order, from its cursors on.
//!
//! A cursor is the next offset to read in one partition. The reader reports what it has read to the webhook service, which then advances
//! the cursors. They are replaced if a topic was deleted and created again, or if the cluster was restored from a backup.
use crate::proto::{Cursor, Range, Subscription};
use corduroy_log::{Log, LogError, PartitionId, Record, Timestamp, Topic, world};
use corduroy_runtime::streams;
use futures::{
    FutureExt as _, StreamExt as _,
    stream::{self, BoxStream},
};
use std::time::Duration;

/// The reader of a missing topic fails after this time. The effect then creates a new reader, which looks for the topic
/// again.
const MISSING_TOPIC_DELAY: Duration = Duration::from_secs(60);

/// The topic with this name, if it was deleted and created again since it had the id `old`. `None` if `old` is 0, which
/// means unknown.
pub(crate) fn successor(log: &Log, name: &str, old: u32) -> Option<Topic> {
    log.topic(name).filter(|topic| old != 0 && topic.id != old)
}

/// New cursors, at offset 0, for the topics that were deleted and created again.
pub(crate) fn recreated(log: &Log, cursors: &[Cursor]) -> impl Iterator<Item = Cursor> {
    let first = cursors.iter().filter(|cursor| cursor.partition == 0);
    let topics = first.filter_map(|cursor| successor(log, &cursor.topic, cursor.topic_id));
    topics.flat_map(first_cursors)
}

/// Cursors at offset 0 for the partitions that were added to the topics.
pub(crate) fn added(log: &Log, cursors: &[Cursor]) -> impl Iterator<Item = Cursor> {
    cursors.iter().filter(|cursor| cursor.partition == 0).flat_map(|first| {
        let known = cursors.iter().filter(|cursor| cursor.topic == first.topic).count() as u32;
        let topic = log.topic(&first.topic).filter(|topic| topic.id == first.topic_id);
        let count = topic.map_or(0, |topic| topic.partitions.len() as u32);
        (known..count).map(|partition| Cursor { partition, offset: 0, ..first.clone() })
    })
}

/// A cursor at offset 0 for each partition of a topic.
fn first_cursors(Topic { name, id, partitions, .. }: Topic) -> impl Iterator<Item = Cursor> {
    let cursor = move |partition| Cursor { topic: name.clone(), partition, topic_id: id, ..Cursor::default() };
    (0..partitions.len() as u32).map(cursor)
}

/// New cursors for those that date from before the last restore of the cluster. Each is moved back to the restored end of its partition
/// if it is beyond it: the old cluster may have sent events that were not restored, and new events reuse their offsets.
pub(crate) fn restored(log: &Log, subscription: &Subscription) -> Vec<Cursor> {
    let restored_at = log.restore_times().last().map_or(0, |time| time.0);
    let set_back = |cursor: &Cursor| {
        let topic = log.topic(&cursor.topic).map_or(cursor.topic_id, |topic| topic.id);
        let since = Timestamp(subscription.created_at.max(cursor.restored_at));
        let end = log.restored_end(PartitionId::new(topic, cursor.partition), since)?;
        Some(Cursor { offset: cursor.offset.min(end), restored_at, ..cursor.clone() })
    };
    subscription.cursors.iter().filter_map(set_back).collect()
}

/// The next record of a partition.
struct NextRecord {
    /// Index of the partition's cursor.
    at: usize,
    result: Result<streams::PartitionRecord, LogError>,
}

/// The records of a partition, from its cursor on. `at`: the index of the cursor.
fn follow(log: &Log, at: usize, cursor: &Cursor) -> BoxStream<'static, NextRecord> {
    let records =
        match streams::follow_partition(log, &cursor.topic, cursor.partition, cursor.offset, streams::OnTrim::Skip) {
            Ok(records) => records,
            Err(error) => stream::once(async move {
                world::sleep(MISSING_TOPIC_DELAY).await;
                Err(error)
            })
            .boxed(),
        };
    records.map(move |result| NextRecord { at, result }).boxed()
}

/// Reads the records after the cursors of a subscription.
pub(crate) struct EventReader {
    records: BoxStream<'static, NextRecord>,
    /// Next offset to report, for each partition.
    reported: Vec<Cursor>,
    /// Next offset to read, in the same order.
    read: Vec<u64>,
    /// Records that were trimmed before they were read, and that are not reported yet.
    missed: Vec<Range>,
}

impl EventReader {
    /// Starts at the cursors. A topic that was deleted, or that this node does not know yet, does not delay the others.
    pub(crate) fn new(log: &Log, cursors: &[Cursor]) -> Self {
        let partitions = cursors.iter().enumerate().map(|(at, cursor)| follow(log, at, cursor));
        let records = stream::select_all(partitions).boxed();
        let read = cursors.iter().map(|cursor| cursor.offset).collect();
        EventReader { records, reported: cursors.to_vec(), read, missed: Vec::new() }
    }

    /// Whether the last report of this reader ended at these cursors.
    pub(crate) fn continues(&self, cursors: &[Cursor]) -> bool {
        self.reported == cursors
    }

    /// Waits for the next record. Returns its topic, partition and offset, too. No record is lost if the future is
    /// dropped.
    ///
    /// # Errors
    /// If a partition cannot be read any further.
    pub(crate) async fn next(&mut self) -> Result<(Cursor, Record), LogError> {
        let next = self.records.next().await;
        let NextRecord { at, result } =
            next.ok_or_else(|| LogError::Unavailable("all topics of the webhook have ended".into()))?;
        let record = result?.record;

        if record.offset > self.read[at] {
            let Cursor { topic, partition, .. } = self.reported[at].clone();
            self.missed.push(Range { topic, partition, from: self.read[at], to: record.offset });
        }
        self.read[at] = record.offset + 1;
        Ok((Cursor { offset: record.offset, ..self.reported[at].clone() }, record))
    }

    /// The next record, if it is available without waiting.
    ///
    /// # Errors
    /// As [`EventReader::next`].
    pub(crate) fn ready(&mut self) -> Result<Option<(Cursor, Record)>, LogError> {
        self.next().now_or_never().transpose()
    }

    /// Number of records that were read but not reported.
    pub(crate) fn unreported(&self) -> u64 {
        self.read.iter().zip(&self.reported).map(|(read, reported)| read - reported.offset).sum()
    }

    /// Returns the records that were trimmed before they were read, since the last call.
    pub(crate) fn take_missed(&mut self) -> Vec<Range> {
        std::mem::take(&mut self.missed)
    }

    /// Returns the ranges that were read since the last report, and counts them as reported.
    pub(crate) fn take_unreported(&mut self) -> Vec<Range> {
        let mut ranges = Vec::new();
        for (cursor, to) in self.reported.iter_mut().zip(&self.read) {
            if cursor.offset < *to {
                let topic = cursor.topic.clone();
                let partition = cursor.partition;
                ranges.push(Range { topic, partition, from: cursor.offset, to: *to });
                cursor.offset = *to;
            }
        }
        ranges
    }
}
