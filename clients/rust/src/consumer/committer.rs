//! Commits the progress of a consumer to its cursor, the offset that each partition stores under the consumer's name.
//!
//! Each commit carries the *fence* (a fencing token) that the consumer got when it took over the cursor. After another consumer has
//! taken it over, the commit is refused.
use super::PartitionStart;
use crate::{
    Client, Error,
    cursors::{Fence, Position},
};
use futures::future::try_join_all;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::oneshot, time::sleep};

/// Tracks the processed offset of each partition, and commits it to the cursor.
#[derive(Debug)]
pub(super) struct CursorCommitter {
    client: Client,
    topic: String,
    name: String,
    partitions: Mutex<BTreeMap<u32, Progress>>,
    /// Held during a commit. Concurrent commits could overwrite a later offset with an earlier one.
    commit_lock: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    fence: u64,
    /// The position after the processed records.
    processed: Position,
    /// Offset of the cursor.
    committed: u64,
}

impl From<PartitionStart> for Progress {
    fn from(PartitionStart { position, fence }: PartitionStart) -> Self {
        Progress { fence, processed: position, committed: position.offset }
    }
}

impl CursorCommitter {
    /// `acquired`: position and fence of the cursor, by partition.
    pub(super) fn new(client: Client, topic: String, name: String, acquired: BTreeMap<u32, PartitionStart>) -> Self {
        let partitions = acquired.into_iter().map(|(partition, start)| (partition, Progress::from(start)));
        let partitions = Mutex::new(partitions.collect());
        let commit_lock = tokio::sync::Mutex::default();
        CursorCommitter { client, topic, name, partitions, commit_lock }
    }

    fn partitions(&self) -> MutexGuard<'_, BTreeMap<u32, Progress>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Also commits to the cursor in a partition that was added to the topic.
    pub(super) fn add(&self, partition: u32, start: PartitionStart) {
        self.partitions().insert(partition, start.into());
    }

    /// Fails with [`Error::CursorFenced`] if another consumer has taken over. It repeats the last commit of one partition.
    pub(super) async fn check_ownership(&self) -> Result<(), Error> {
        let _guard = self.commit_lock.lock().await;
        let first = self.partitions().first_key_value().map(|(partition, progress)| (*partition, *progress));
        let Some((partition, progress)) = first else { return Ok(()) };

        let processed = Position { offset: progress.committed, ..progress.processed };
        self.commit_one(partition, Progress { processed, ..progress }).await
    }

    /// Marks the records of a partition before a position as processed.
    pub(super) fn mark_processed(&self, returned: Option<(u32, Position)>) {
        if let Some((partition, position)) = returned
            && let Some(progress) = self.partitions().get_mut(&partition)
        {
            progress.processed = position;
        }
    }

    /// Commits the processed offsets that have changed.
    pub(super) async fn commit(&self) -> Result<(), Error> {
        let _guard = self.commit_lock.lock().await;
        let changed: Vec<(u32, Progress)> = self
            .partitions()
            .iter()
            .filter(|(_, p)| p.processed.offset != p.committed)
            .map(|(n, p)| (*n, *p))
            .collect();

        try_join_all(changed.into_iter().map(|(partition, progress)| self.commit_one(partition, progress))).await?;
        Ok(())
    }

    async fn commit_one(&self, partition: u32, progress: Progress) -> Result<(), Error> {
        let Progress { fence, processed, .. } = progress;
        self.client.commit_position((&self.topic, partition), &self.name, processed, Fence::Owned(fence), "").await?;
        if let Some(progress) = self.partitions().get_mut(&partition) {
            progress.committed = processed.offset;
        }
        Ok(())
    }

    /// Commits at each interval. Ends when another consumer has taken over the cursor; after other errors the next
    /// interval tries again.
    pub(super) async fn commit_periodically(self: Arc<Self>, interval: Duration, fenced: oneshot::Sender<Error>) {
        loop {
            sleep(interval).await;
            if let Err(error @ Error::CursorFenced { .. }) = self.commit().await {
                // Fails only if the consumer was dropped.
                let _ = fenced.send(error);
                return;
            }
        }
    }
}
