//! The cursor methods of `Log`, which work on any node. A *cursor* is the named offset of a consumer in one partition. Its *fence*
//! is a fencing token: it is raised when another consumer takes over, and commits with a lower one are refused.
use super::{Log, PartitionLocation};
use crate::{cluster::NamedPartition, error::LogError, id::Offset};
use corduroy_proto::{
    Consistency, Cursor,
    v1::{
        CursorCall,
        cursor_call::{Action, Commit, Read},
    },
};
use futures::{FutureExt as _, future::BoxFuture};
use std::collections::BTreeMap;

type NamedCursors = Vec<(String, Cursor)>;

impl Log {
    /// As [`Partition::commit_cursor_with`](crate::Partition::commit_cursor_with), on any node. It finds the leader as
    /// [`Log::append`] does, and takes effect once although it may be sent several times.
    ///
    /// # Errors
    /// Those of both methods. [`LogError::Unavailable`] if the commit was delayed, and would undo a later change.
    ///
    /// # Example
    /// ```
    /// # use corduroy_log::{Consistency, LogError, NewRecord, NewTopic, testing::{Sim, SimCluster}};
    /// # let sim = Sim::seed(7);
    /// # sim.run(async {
    /// # let cluster = SimCluster::new(&sim, 1);
    /// # cluster.start().await;
    /// # cluster.create_topic(NewTopic::new("order", 1)).await.unwrap();
    /// # cluster.on(1, async |log| {
    /// # log.append("order", vec![NewRecord::new("placed")]).await?;
    /// // Continue where the consumer "mail" has stopped.
    /// let cursor = log.cursor("order", 0, "mail", Consistency::Linearizable).await?;
    /// let mut orders = log.subscribe("order", 0, cursor.map_or(0, |cursor| cursor.offset))?;
    ///
    /// for record in orders.next().await? {
    ///     println!("{:?}", record.value);
    /// }
    /// let cursor = log.commit_cursor("order", 0, "mail", orders.next_offset(), 0, "").await?;
    /// assert_eq!(cursor.offset, 1);
    /// # Ok::<(), LogError>(()) }).await.unwrap().unwrap();
    /// # });
    /// ```
    pub fn commit_cursor<'a>(
        &'a self,
        topic: &'a str,
        partition: u32,
        name: &str,
        offset: Offset,
        fence: u64,
        metadata: &str,
    ) -> impl Future<Output = Result<Cursor, LogError>> + Send + use<'a> {
        let commit = Action::Commit(Commit { offset, fence, metadata: metadata.into(), is_owner: false });
        self.call_cursors(topic, partition, name, commit).map(committed_cursor)
    }

    /// Deletes a cursor, on any node. Succeeds if there is none.
    ///
    /// # Errors
    /// As [`Log::commit_cursor`].
    pub fn delete_cursor<'a>(
        &'a self,
        topic: &'a str,
        partition: u32,
        name: &str,
    ) -> impl Future<Output = Result<(), LogError>> + Send + use<'a> {
        self.call_cursors(topic, partition, name, Action::Delete(true)).map(|cursors| cursors.map(drop))
    }

    /// The cursor with this name, if there is one. Works with and without a local replica.
    ///
    /// # Errors
    /// As [`Log::offsets`].
    pub async fn cursor(
        &self,
        topic: &str,
        partition: u32,
        name: &str,
        consistency: Consistency,
    ) -> Result<Option<Cursor>, LogError> {
        // Look at the map first: the cursor may be inherited while it is read.
        let inherits_from = self.inherits_from(topic).filter(|first| *first <= partition);
        let stored = self.stored_cursor(topic, partition, name, consistency).await?;

        match inherits_from {
            Some(first) if stored.is_none() => self.inherited_cursor(topic, first, name).await,
            _ => Ok(stored),
        }
    }

    /// The cursor that a partition itself has stored.
    pub(super) async fn stored_cursor(
        &self,
        topic: &str,
        partition: u32,
        name: &str,
        consistency: Consistency,
    ) -> Result<Option<Cursor>, LogError> {
        let (consistency, session_offset) = consistency.to_wire();
        let read = Action::Read(Read { limit: 1, is_exact: true, consistency, session_offset });
        Ok(self.call_cursors(topic, partition, name, read).await?.pop().map(|(_, cursor)| cursor))
    }

    /// The cursors whose names are not before `from`, sorted by name: up to `limit` of them, and at most 1000.
    ///
    /// # Errors
    /// As [`Log::offsets`].
    pub async fn cursors(
        &self,
        topic: &str,
        partition: u32,
        from: &str,
        limit: u32,
        consistency: Consistency,
    ) -> Result<BTreeMap<String, Cursor>, LogError> {
        let (consistency, session_offset) = consistency.to_wire();
        let read = Action::Read(Read { limit, is_exact: false, consistency, session_offset });
        self.call_cursors(topic, partition, from, read).await.map(BTreeMap::from_iter)
    }

    fn call_cursors<'a>(
        &'a self,
        topic: &'a str,
        partition: u32,
        name: &str,
        action: Action,
    ) -> BoxFuture<'a, Result<NamedCursors, LogError>> {
        let call = CursorCall { name: name.into(), action: Some(action), ..CursorCall::default() };

        // A delayed call must not undo a later change, so delays are measured in two parts. The API server creates this future,
        // checks that its request is still recent, and then polls it. The appender measures from `call_start`. That is taken here
        // and not at the first poll, so that the two parts overlap and no pause of the process falls between them.
        let appender = &self.inner.appender;
        let found = self.find(topic, partition).map(|location| (appender.call_start(location.id, name), location));

        Box::pin(async move {
            let (start, PartitionLocation { id, replicas }) = found?;
            let cursors = appender.call_cursors(NamedPartition { topic, id }, &replicas, &call, start).await?;
            Ok(cursors.iter().map(|cursor| (cursor.name.clone(), cursor.into())).collect())
        })
    }
}

/// The cursor in the answer to a commit.
fn committed_cursor(answer: Result<NamedCursors, LogError>) -> Result<Cursor, LogError> {
    let (_, cursor) = answer?.pop().ok_or_else(|| LogError::UnknownOutcome("the answer has no cursor".into()))?;
    Ok(cursor)
}
