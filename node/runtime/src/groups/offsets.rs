//! Resets and deletes the offsets of a consumer group, and removes unused topics from groups, and unused Kafka groups.
//!
//! The offsets are *cursors* with the name of the group, each stored in the partition that it refers to. A cursor has a *fence*, a
//! number that only rises, and rejects commits with a lower one.
use super::{GroupError, Groups, summary};
use corduroy_log::{
    Consistency::{self, Linearizable},
    LogError, Offset, ProjectionCursor, Timestamp,
    world::{self, Instant},
};
use corduroy_proto::groups::{FenceRequest, ForgetRequest, Group, GroupSummary, Verdict, group_call::Action};
use futures::{StreamExt as _, TryStreamExt as _, future::ready, stream};
use std::{collections::BTreeSet, ops::Range, time::Duration};

/// Calls to partitions that one operation has in flight.
const CONCURRENT_CALLS: usize = 64;
/// The deletion of a group fails if it has waited longer than this for other nodes, because the group may be in use again.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// Time to look for the cursors of groups. A topic that takes longer counts as used.
const LOOKUP_TIME: Duration = Duration::from_secs(1);
/// A classic group without members and commits is deleted after this time, as in Kafka. Tools create one at each start.
const UNUSED_TIME: Duration = Duration::from_secs(7 * 86_400);
/// How often the coordinator looks for such groups.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// Where a cursor is moved to. It stays within the records that are kept.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ResetTo {
    Offset(Offset),
    Time(Timestamp),
}

/// The move of a cursor.
#[derive(Clone, Debug)]
pub(crate) struct Reset {
    pub topic: String,
    pub partition: u32,
    /// `None`: there is no cursor yet.
    pub before: Option<Offset>,
    pub offset: Offset,
    /// The offsets of the records that the partition has.
    pub kept: Range<Offset>,
    fence: u64,
}

async fn for_each<T, R, F: Future<Output = Result<R, LogError>>>(
    items: Vec<T>,
    call: impl FnMut(T) -> F,
) -> Result<Vec<R>, LogError> {
    stream::iter(items).map(call).buffered(CONCURRENT_CALLS).try_collect().await
}

impl Groups {
    /// The partitions of these topics. Topics that do not exist are left out.
    pub fn partitions(&self, topics: &[String]) -> Vec<(String, u32)> {
        let existing = topics.iter().filter_map(|topic| self.log.topic(topic));
        existing
            .flat_map(|topic| (0..topic.partitions.len() as u32).map(move |number| (topic.name.clone(), number)))
            .collect()
    }

    /// A group, with only the topics in which it has a subscriber or a cursor.
    pub(crate) async fn get_in_use(&self, name: &str) -> Result<Group, GroupError> {
        let mut group = self.get(name).await?;
        let unused = self.unused_topics(&summary(&group), Linearizable, Instant::now() + LOOKUP_TIME).await;
        group.topics.retain(|topic| !unused.contains(topic));
        Ok(group)
    }

    /// Leaves only the topics in which each group has a subscriber or a cursor. Stale reads wake no quiet partitions.
    pub(crate) async fn keep_topics_in_use(&self, groups: &mut [GroupSummary]) {
        let deadline = Instant::now() + LOOKUP_TIME;
        for group in groups {
            let unused = self.unused_topics(group, Consistency::Stale, deadline).await;
            group.topics.retain(|topic| !unused.contains(topic));
        }
    }

    /// The topics in which a group is known to have neither a subscriber nor a cursor.
    async fn unused_topics(
        &self,
        group: &GroupSummary,
        consistency: Consistency,
        deadline: Instant,
    ) -> BTreeSet<String> {
        let subscribed = BTreeSet::from_iter(group.subscribed.iter().map(|subscribed| &subscribed.topic));
        let mut unused = BTreeSet::new();
        for topic in &group.topics {
            if subscribed.contains(topic) || Instant::now() >= deadline {
                continue;
            }
            if let Ok(false) = world::timeout_at(deadline, self.may_have_cursor(&group.name, topic, consistency)).await
            {
                unused.insert(topic.clone());
            }
        }
        unused
    }

    async fn may_have_cursor(&self, name: &str, topic: &str, consistency: Consistency) -> bool {
        let count = self.log.partition_count(topic).unwrap_or(0);
        let lookups = stream::iter(0..count).map(|partition| self.log.cursor(topic, partition, name, consistency));
        lookups.buffer_unordered(CONCURRENT_CALLS).any(|found| ready(!matches!(found, Ok(None)))).await
    }

    /// Finds the offsets for a reset, and changes nothing.
    pub(crate) async fn plan_reset(
        &self,
        name: &str,
        partitions: Vec<(String, u32)>,
        to: ResetTo,
    ) -> Result<Vec<Reset>, LogError> {
        for_each(partitions, |(topic, partition): (String, u32)| self.plan_move(name, topic, partition, to)).await
    }

    /// Finds the current and the new offset of one cursor.
    async fn plan_move(&self, name: &str, topic: String, partition: u32, to: ResetTo) -> Result<Reset, LogError> {
        let cursor = self.log.cursor(&topic, partition, name, Linearizable).await?;
        let kept = self.log.offsets(&topic, partition, Linearizable).await?;
        let offset = match to {
            ResetTo::Offset(offset) => offset.max(kept.start).min(kept.end),
            ResetTo::Time(time) => self.log.offset_at(&topic, partition, time, Linearizable).await?.offset,
        };

        let before = cursor.as_ref().map(|cursor| cursor.offset);
        let fence = cursor.map_or(0, |cursor| cursor.fence);
        Ok(Reset { topic, partition, before, offset, kept, fence })
    }

    /// Moves cursors. Each gets this fence, or keeps its own if that is higher.
    pub(crate) async fn move_cursors(&self, name: &str, resets: &[Reset], fence: u64) -> Result<(), LogError> {
        ProjectionCursor::check_not_reserved(name)?;

        let commit = |reset: Reset| async move {
            self.log.commit_cursor(&reset.topic, reset.partition, name, reset.offset, fence.max(reset.fence), "").await
        };
        let in_part =
            |error| LogError::UnknownOutcome(format!("only some partitions may be reset, so repeat this: {error}"));
        for_each(resets.to_vec(), commit).await.map(drop).map_err(in_part)
    }

    /// Moves the cursors of a group without members, and fences its earlier members.
    pub(crate) async fn reset(&self, name: &str, resets: &[Reset]) -> Result<(), GroupError> {
        let mut topics = Vec::from_iter(resets.iter().map(|reset| reset.topic.clone()));
        topics.dedup();
        let above = resets.iter().map(|reset| reset.fence).max().unwrap_or(0);
        let fence = self.reserve(name, FenceRequest { topics, above }).await?;
        Ok(self.move_cursors(name, resets, fence).await?)
    }

    async fn reserve(&self, name: &str, request: FenceRequest) -> Result<u64, GroupError> {
        Ok(self.act(name, Action::Reserve(request)).await?.group.unwrap_or_default().fence)
    }

    /// Deletes a group without members, and its cursors.
    pub async fn delete(&self, name: &str) -> Result<(), GroupError> {
        self.delete_before(name, Timestamp(u64::MAX)).await
    }

    /// Deletes a group. Cursors that were changed at this time or later stay: a consumer without a group has taken them over.
    async fn delete_before(&self, name: &str, time: Timestamp) -> Result<(), GroupError> {
        let began = Instant::now();
        let topics = self.get(name).await?.topics;
        let fence = self.reserve(name, FenceRequest::default()).await?;

        // The sender may have given up while this call waited, and the group may be in use again.
        let is_late = move || began.elapsed() > MAX_WAIT;
        let late = || LogError::Unavailable(format!("the deletion of group {name:?} was delayed: send it again"));
        if is_late() {
            return Err(late().into());
        }

        let delete = |(topic, partition): (String, u32)| async move {
            match self.log.cursor(&topic, partition, name, Linearizable).await? {
                Some(cursor) if cursor.fence >= fence && is_late() => Err(late()),
                Some(cursor) if cursor.time < time => self.log.delete_cursor(&topic, partition, name).await,
                _ => Ok(()),
            }
        };
        for_each(self.partitions(&topics), delete).await?;
        self.act(name, Action::Remove(fence)).await.map(drop)
    }

    /// Deletes unused classic groups, and removes unused topics from the others, while this node is the coordinator.
    pub(super) async fn delete_unused(&self) {
        loop {
            world::sleep(SWEEP_INTERVAL).await;
            if let Some(now) = self.leadership().and(self.log.time().earliest)
                && let Err(error) = self.sweep(now).await
            {
                tracing::warn!(%error, "cannot delete unused groups");
            }
            if self.leadership().is_some()
                && let Err(error) = self.forget_unused_topics().await
            {
                tracing::warn!(%error, "cannot remove unused topics from groups");
            }
        }
    }

    /// Readers leave out such topics at once. This frees their room in the stored groups.
    pub(super) async fn forget_unused_topics(&self) -> Result<(), GroupError> {
        for listed in self.list().await?.into_iter().filter(|group| group.topics.len() > group.subscribed.len()) {
            let group = match self.get(&listed.name).await {
                Err(GroupError::Refused(Verdict::UnknownGroup)) => continue,
                found => found?,
            };

            let unused = self.unused_topics(&summary(&group), Linearizable, Instant::now() + LOOKUP_TIME).await;
            if !unused.is_empty() {
                let request = ForgetRequest { topics: Vec::from_iter(unused), fence: group.fence };
                self.act(&group.name, Action::Forget(request)).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn sweep(&self, now: Timestamp) -> Result<(), GroupError> {
        let ago = |time: Duration| now.0.saturating_sub(time.as_micros() as u64);
        // The members of a restored group get the whole time to return.
        if self.log.is_held() || self.log.resumed_at().is_some_and(|resumed| resumed.0 > ago(UNUSED_TIME)) {
            return Ok(());
        }

        for summary in self.list().await? {
            if summary.members > 0 || summary.protocol_type.is_none() {
                continue;
            }
            // The last commit of a group may be up to an hour later than its `used_at`.
            let group = self.get(&summary.name).await?;
            if !group.is_permanent && group.used_at < ago(UNUSED_TIME + 2 * SWEEP_INTERVAL) {
                self.delete_before(&group.name, Timestamp(ago(UNUSED_TIME))).await?;
                tracing::info!(group = group.name, "deleted a Kafka group that was not used for seven days");
            }
        }
        Ok(())
    }
}
