//! Finds out why a retention frees no space: all topics share the segments, and one that keeps all records keeps them.
use super::Log;
use crate::{cluster::CLUSTER_TOPIC, world::World};
use corduroy_proto::Retention;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Minimum number of pinned segments that is reported.
const MIN_SEGMENTS: u64 = 4;
/// Segments are reported if they are this many times as large as the entries that keep them. The headers and marks of small
/// appends stay below that.
const MIN_RATIO: u64 = 4;

/// Disk space of deleted records that a node cannot free, because topics without a retention have records in the same files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PinnedSpace {
    /// Estimated size of the deleted records.
    pub bytes: u64,
    /// Names of the topics that keep the files, the one with the most files first.
    pub topics: Vec<String>,
}

impl<W: World> Log<W> {
    /// The space that a retention for further topics would free on this node. Empty unless it is several segments, and much
    /// more than these topics need themselves.
    pub fn pinned_space(&self) -> PinnedSpace {
        let keeps_all = self.topics().into_iter().filter(|topic| topic.retention == Retention::ALL);
        let keeps_all: BTreeMap<u32, String> =
            keeps_all.filter(|topic| topic.name != CLUSTER_TOPIC).map(|topic| (topic.id, topic.name)).collect();
        let mut by_topic = BTreeMap::<&String, BTreeSet<u64>>::new();
        let mut used = BTreeSet::new();
        let mut needed = 0;
        for partition in self.partitions() {
            let segments = self.inner.wal.partition(partition.id()).sealed_segments();
            match keeps_all.get(&partition.id().topic()) {
                Some(topic) => {
                    by_topic.entry(topic).or_default().extend(segments);
                    needed += partition.log_bytes();
                }
                None if partition.info().topic == CLUSTER_TOPIC => {}
                None => used.extend(segments),
            }
        }
        by_topic.values_mut().for_each(|segments| segments.retain(|segment| !used.contains(segment)));
        let pinned = by_topic.values().flatten().collect::<BTreeSet<_>>().len() as u64;
        let bytes = pinned * self.limits().segment_bytes;
        if pinned < MIN_SEGMENTS || bytes < MIN_RATIO * needed {
            return PinnedSpace::default();
        }
        let mut topics: Vec<_> = by_topic.into_iter().filter(|(_, segments)| !segments.is_empty()).collect();
        topics.sort_by_key(|(_, segments)| Reverse(segments.len()));
        PinnedSpace { bytes: bytes - needed, topics: topics.into_iter().map(|(topic, _)| topic.clone()).collect() }
    }
}
