//! Cursors on any node.
use super::Log;
use crate::{error::LogError, id::Offset, world::World};
use corduroy_proto::{
    Consistency, Cursor,
    v1::{
        CursorCall,
        cursor_call::{Action, Commit, Read},
    },
};
use futures::future::BoxFuture;

type NamedCursors = Vec<(String, Cursor)>;

impl<W: World> Log<W> {
    /// As [`Partition::commit_cursor_with`](crate::Partition::commit_cursor_with), on any node. It finds the leader as
    /// [`Log::append`] does, and takes effect once although it may be sent several times.
    ///
    /// # Errors
    /// Those of both. [`LogError::Unavailable`] if the call was delayed, and would undo a later change.
    pub async fn commit_cursor(
        &self,
        topic: &str,
        partition: u32,
        name: &str,
        offset: Offset,
        fence: u64,
        metadata: &str,
    ) -> Result<Cursor, LogError> {
        let commit = Action::Commit(Commit { offset, fence, metadata: metadata.into() });
        let committed = self.call_cursors(topic, partition, name, commit).await?.pop();
        committed.map(|(_, cursor)| cursor).ok_or_else(|| LogError::UnknownOutcome("the answer has no cursor".into()))
    }

    /// Deletes a cursor, on any node. Succeeds if there is none.
    ///
    /// # Errors
    /// As [`Log::append_to`].
    pub async fn delete_cursor(&self, topic: &str, partition: u32, name: &str) -> Result<(), LogError> {
        self.call_cursors(topic, partition, name, Action::Delete(true)).await.map(drop)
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
    ) -> Result<NamedCursors, LogError> {
        let (consistency, session_offset) = consistency.to_wire();
        let read = Action::Read(Read { limit, is_exact: false, consistency, session_offset });
        self.call_cursors(topic, partition, from, read).await
    }

    fn call_cursors<'a>(
        &'a self,
        topic: &'a str,
        partition: u32,
        name: &str,
        action: Action,
    ) -> BoxFuture<'a, Result<NamedCursors, LogError>> {
        let call = CursorCall { name: name.into(), action: Some(action), ..CursorCall::default() };
        Box::pin(async move {
            let (id, replicas) = self.find(topic, partition)?;
            let cursors = self.inner.appender.call_cursors((topic, id), &replicas, &call).await?;
            Ok(cursors.iter().map(|cursor| (cursor.name.clone(), cursor.into())).collect())
        })
    }
}
