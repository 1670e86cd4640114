//! Adds partitions to a topic, and gives them the cursors of its consumers.
//!
//! A consumer without a cursor may begin at the end of a partition, and would miss the first records of a new one. So each name
//! that has a cursor in an older partition gets one at offset 0 in the new ones: they *inherit* it.
//!
//! ```text
//!   PartitionsAdded ──▶ commit the cursors at 0 ──▶ CursorsInherited
//! ```
//!
//! **Invariant**: between the two events, [`Log::cursor`] answers as if the cursors were committed. So a consumer that is faster
//! than the commits misses nothing, also if the node that makes them dies. The leader of the cluster map then finishes its work.
use super::Log;
use crate::{cluster::Map, error::LogError, id::PartitionId, topic::Topic, world};
use corduroy_proto::{
    Consistency, Cursor,
    v1::{CursorsInherited, cluster_event::Event},
};
use futures::{
    StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, join_all},
    stream,
};
use std::{collections::BTreeSet, time::Duration};

/// Cursors that one call reads.
const PAGE: u32 = 1000;
/// New partitions that get their cursors at the same time.
const CONCURRENT_PARTITIONS: usize = 64;
/// How long the node that has added partitions tries to give them their cursors, and the pause between later attempts.
const INHERIT_TIME: Duration = Duration::from_secs(1);

impl Log {
    /// Adds partitions until a topic has `total`. Works on any node, and succeeds if the topic has that many already.
    ///
    /// No record moves. Keys change their partition, so the order of a key's records across the change is not kept. A retention
    /// by size grows in proportion, and each existing cursor begins the new partitions at offset 0.
    ///
    /// # Errors
    /// [`LogError::UnknownTopic`]; [`LogError::Invalid`] for a topic of the nodes, and as [`Topic::check_growth`];
    /// [`LogError::Unavailable`] or [`LogError::UnknownOutcome`]: the partitions may exist, so repeat the call.
    pub async fn add_partitions(&self, topic: &str, total: u32) -> Result<Topic, LogError> {
        let grown = Box::pin(self.controller().add_partitions(topic, total)).await?;
        // An older partition may be down. The topic has grown all the same.
        drop(world::timeout(INHERIT_TIME, self.inherit_cursors(&grown)).await);
        Ok(grown)
    }

    /// Gives added partitions the cursors that they still lack, while this node leads the cluster map. Runs until it is dropped.
    pub(super) async fn finish_growths(self) {
        let unfinished = |map: &Map| {
            let growing = map.topics.iter().filter(|(_, plan)| plan.inherits_from.is_some());
            Some(Vec::from_iter(growing.map(|(name, _)| name.clone()))).filter(|names| !names.is_empty())
        };

        loop {
            let names = self.inner.map.wait(unfinished).await;
            world::sleep(INHERIT_TIME).await;

            let cluster = self.inner.hosted.partition(PartitionId::CLUSTER);
            if cluster.is_some_and(|cluster| cluster.leader_term().is_some()) {
                join_all(names.iter().map(|name| self.finish_growth(name))).await;
            }
        }
    }

    async fn finish_growth(&self, name: &str) {
        if let Some(topic) = self.topic(name)
            && let Err(error) = self.inherit_cursors(&topic).await
        {
            tracing::debug!(topic = name, %error, "added partitions cannot get their cursors yet");
        }
    }

    /// The first partition of a topic that may still lack the cursors of the older ones.
    pub(super) fn inherits_from(&self, topic: &str) -> Option<u32> {
        self.inner.map.get().topics.get(topic)?.inherits_from
    }

    /// The cursor that a new partition inherits, if one of the partitions below `first` has this name.
    pub(super) async fn inherited_cursor(
        &self,
        topic: &str,
        first: u32,
        name: &str,
    ) -> Result<Option<Cursor>, LogError> {
        for older in 0..first {
            if let Some(cursor) = self.stored_cursor(topic, older, name, Consistency::Linearizable).await? {
                return Ok(Some(Cursor { offset: 0, fence: 0, metadata: "".into(), ..cursor }));
            }
        }
        Ok(None)
    }

    fn inherit_cursors<'a>(&'a self, topic: &'a Topic) -> BoxFuture<'a, Result<(), LogError>> {
        Box::pin(async move {
            let Some(first) = self.inherits_from(&topic.name) else { return Ok(()) };
            let partitions = topic.partitions.len() as u32;

            let mut names = BTreeSet::new();
            for older in 0..first {
                names.extend(self.cursor_names(&topic.name, older).await?);
            }

            let created = stream::iter(first..partitions).map(|added| self.create_cursors(&topic.name, added, &names));
            created.buffer_unordered(CONCURRENT_PARTITIONS).try_collect::<Vec<()>>().await?;

            let inherited = CursorsInherited { topic_id: topic.id, partitions };
            self.controller().propose(Event::CursorsInherited(inherited)).await
        })
    }

    async fn cursor_names(&self, topic: &str, partition: u32) -> Result<BTreeSet<String>, LogError> {
        let mut names = BTreeSet::<String>::new();
        loop {
            let from = names.last().cloned().unwrap_or_default();
            let page = self.cursors(topic, partition, &from, PAGE, Consistency::Linearizable).await?;
            let is_last = page.len() < PAGE as usize;
            names.extend(page.into_keys());
            if is_last {
                return Ok(names);
            }
        }
    }

    /// Creates the cursors that a partition lacks, at offset 0.
    async fn create_cursors(&self, topic: &str, partition: u32, names: &BTreeSet<String>) -> Result<(), LogError> {
        for name in names {
            if self.stored_cursor(topic, partition, name, Consistency::Linearizable).await?.is_some() {
                continue;
            }

            match self.commit_cursor(topic, partition, name, 0, 0, "").await {
                // A cursor with a fence was just created by its consumer.
                Ok(_) | Err(LogError::CursorFenced { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
