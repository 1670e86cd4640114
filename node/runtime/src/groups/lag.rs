//! How far a consumer is behind in a partition. `groups describe`, `consumers`, `status`, the metrics and the console all use [`Lag`].
//!
//! A group without a cursor in a partition may have begun at its start or at its end: a Kafka client does not tell. So its lag is a
//! range, from the records since the group subscribed up to all records that are kept.
use corduroy_log::{Consistency, Log, Offset, Timestamp};
use corduroy_proto::groups::{Group, SubscribedTopic};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    ops::Range,
};

/// A subscription goes on if a member returns within this time, in microseconds. So a consumer that crashes at its first record
/// falls behind, although it joins again at each restart.
const RETURN_TIME: u64 = 600 * 1_000_000;

/// The lag of a consumer in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lag {
    /// Kept records that it has yet to process, for certain.
    pub records: u64,
    /// Without a cursor: the most that it may have to process. `None`: `records` is exact.
    pub max_records: Option<u64>,
    /// Records that were deleted before it read them.
    pub missed: u64,
    /// The offset of the oldest record that it may have to process.
    pub oldest: Offset,
}

impl Lag {
    /// The lag of a consumer that continues at `offset`.
    pub(crate) fn at(offset: Offset, kept: &Range<Offset>) -> Self {
        let oldest = offset.max(kept.start);
        Lag { records: kept.end.saturating_sub(oldest), max_records: None, missed: oldest - offset, oldest }
    }

    /// The lag of a group that has no cursor in a partition. `since`: when it subscribed, if it has a subscriber.
    pub(crate) async fn without_cursor(
        log: &Log,
        topic: &str,
        partition: u32,
        kept: &Range<Offset>,
        since: Option<Timestamp>,
    ) -> Self {
        let mut first_new = kept.end;
        if let Some(since) = since.filter(|_| !kept.is_empty())
            && let Ok(found) = log.offset_at(topic, partition, since, Consistency::Stale).await
        {
            first_new = found.offset;
        }
        Lag::uncommitted(first_new, kept)
    }

    /// As [`Lag::without_cursor`], if the records from `first_new` on are known to be newer than the subscription.
    pub(crate) fn uncommitted(first_new: Offset, kept: &Range<Offset>) -> Self {
        let all = Lag::at(kept.start, kept);
        Lag { records: Lag::at(first_new, kept).records, max_records: (all.records > 0).then_some(all.records), ..all }
    }
}

/// A lag for people: `12`, or `12 to 1000` if a group has no committed offset.
pub fn show_lag(lag: Option<u64>, max_lag: Option<u64>) -> String {
    match (lag, max_lag) {
        (None, _) => "unknown".into(),
        (Some(lag), Some(max)) if max > lag => format!("{lag} to {max}"),
        (Some(lag), _) => lag.to_string(),
    }
}

/// The topics that the members of a group subscribe to now.
pub(super) fn subscribed(group: &Group) -> impl Iterator<Item = &SubscribedTopic> {
    group.subscribed.iter().filter(|topic| topic.until.is_none())
}

/// Adapts the subscribed topics of a group to its members.
pub(super) fn update_subscribed(group: &mut Group, now: Timestamp) {
    let is_recent = |topic: &SubscribedTopic| topic.until.is_none_or(|until| now.0.saturating_sub(until) < RETURN_TIME);
    let mut topics = BTreeMap::new();
    for old in take(&mut group.subscribed).into_iter().filter(is_recent) {
        topics.insert(old.topic.clone(), SubscribedTopic { until: old.until.or(Some(now.0)), ..old });
    }

    let subscriptions = group.members.iter().flat_map(|member| &member.subscriptions);
    for name in BTreeSet::from_iter(subscriptions.map(|subscription| &subscription.topic)) {
        let since = topics.get(name).map_or(now.0, |old| old.since);
        topics.insert(name.clone(), SubscribedTopic { topic: name.clone(), since, until: None });
    }
    group.subscribed = topics.into_values().collect();
}
