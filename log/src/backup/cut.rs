//! Decides where each log of a restore ends (the *cut*). Does no I/O.
//!
//! The copies end at different times, so a service may have read records that the copy of its source (a partition that it
//! reads) lacks. Its state would then have effects without causes, and it would skip the new records at these offsets (F46).
//! Therefore all logs are replayed together, and an entry waits until the records that it has read are replayed. What still
//! waits at the end is left out, with all entries after it.
use crate::{
    batch::{Batch, CursorChange, seal_cursors},
    cluster::Map,
    id::{NodeId, Offset, PartitionId},
};
use std::collections::{BTreeMap, BTreeSet};

/// How far the logs are replayed.
#[derive(Debug)]
pub(super) struct Cut {
    /// The end of the committed records of each partition so far.
    ends: BTreeMap<PartitionId, Offset>,
    /// The topics that are restored.
    topics: BTreeSet<u32>,
    /// Topics with a higher id were created after the end of the map.
    last_topic: u64,
    /// Nodes with a higher id have joined after the end of the map.
    last_node: NodeId,
}

impl Cut {
    pub(super) fn new(map: &Map, last_node: NodeId) -> Self {
        let topics = map.topics.values().map(|topic| topic.id).collect();
        Cut { ends: BTreeMap::new(), topics, last_topic: map.next, last_node }
    }

    /// Records that the committed records of a partition are replayed up to `end`.
    pub(super) fn advance(&mut self, partition: PartitionId, end: Offset) {
        self.ends.insert(partition, end);
    }

    /// The end of the committed records of a partition so far.
    pub(super) fn end(&self, partition: PartitionId) -> Offset {
        self.ends.get(&partition).copied().unwrap_or_default()
    }

    /// Whether the records of a source below `end` are replayed. Those of a deleted topic are not needed.
    pub(super) fn has_records(&self, source: PartitionId, end: Offset) -> bool {
        let is_deleted = u64::from(source.topic()) <= self.last_topic && !self.topics.contains(&source.topic());
        is_deleted || end <= self.end(source)
    }

    /// Whether a batch may be replayed.
    pub(super) fn allows(&self, batch: &Batch) -> bool {
        batch.sources().all(|(source, read)| self.has_records(source, read.end))
    }

    /// Whether a membership with this highest id may be replayed. An id that the restored map does not know will be given to a
    /// new node, which would then mistake itself for the old voter with that id.
    pub(super) fn allows_member(&self, node: NodeId) -> bool {
        node <= self.last_node
    }
}

/// Sets the trims in a batch to offset 0, and returns the highest offset that they had. A trim deletes old records once all
/// services have read them. After the cut, a service may have to read them again. The batch stays, because its log time has
/// effects.
pub(super) fn take_trim(batch: &mut Batch) -> Option<Offset> {
    let mut changes = batch.cursor_changes();
    let mut highest = None;
    for change in &mut changes {
        if let CursorChange::Trim { offset, .. } = change {
            highest = highest.max(Some(std::mem::take(offset)));
        }
    }

    if highest.is_some() {
        *batch = seal_cursors(&changes, batch.time()).with_time_confirmed(batch.is_time_confirmed());
    }
    highest
}

/// Keeps the commits of a batch from advancing their cursors, because the copies may lack what the consumers had written. The
/// commits stay in the batch, because they also set the cursor's fence, the number that locks out earlier consumers.
/// `offset_of` returns the offset of a cursor.
pub(super) fn hold_cursors(batch: &mut Batch, offset_of: impl Fn(&str) -> Offset) {
    let mut changes = batch.cursor_changes();
    for change in &mut changes {
        if let CursorChange::Commit { name, offset, .. } = change {
            *offset = offset_of(name).min(*offset);
        }
    }

    if !changes.is_empty() {
        *batch = seal_cursors(&changes, batch.time()).with_time_confirmed(batch.is_time_confirmed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_proto::{
        Timestamp,
        v1::{TopicCreated, TopicDeleted, cluster_event::Event},
    };

    #[test]
    fn only_records_of_deleted_topics_are_not_needed() {
        let mut map = Map::default();
        for (offset, name) in (0..).zip(["kept", "deleted"]) {
            map.apply(offset, Event::TopicCreated(TopicCreated { name: name.into(), ..TopicCreated::default() }));
        }
        map.apply(2, Event::TopicDeleted(TopicDeleted { topic_id: 2, ..TopicDeleted::default() }));
        let mut cut = Cut::new(&map, 3);
        let [kept, deleted, later] = [1, 2, 4].map(|topic| PartitionId::new(topic, 0));
        cut.advance(kept, 7);
        assert!(cut.has_records(kept, 7) && !cut.has_records(kept, 8));
        assert!(cut.has_records(deleted, 8) && !cut.has_records(later, 1));
        assert!(cut.allows_member(3) && !cut.allows_member(4));
    }

    #[test]
    fn trim_is_taken_out_and_other_changes_stay() {
        let commit =
            CursorChange::Commit { name: "reader".into(), offset: 9, fence: 0, metadata: String::new(), stamp: None };
        let mut batch = seal_cursors(&[CursorChange::trim(5), commit.clone()], Timestamp(7));
        assert_eq!(take_trim(&mut batch), Some(5));
        assert_eq!(batch, seal_cursors(&[CursorChange::Trim { offset: 0, keys_below: 5 }, commit], Timestamp(7)));
    }
}
