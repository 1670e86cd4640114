//! Named cursors: the progress of consumers, stored in the partition.
//!
//! A cursor has an offset and a *fence* (a fencing token). Taking over a cursor raises its fence, and commits with a lower one are
//! refused. Each change also carries a *stamp*, a producer id with an epoch (see `producer_ids.rs`), by which the partition recognizes
//! a delayed attempt. Such an attempt then cannot undo a later change.
use crate::{Client, Cursor, Error, ReadOptions, Records, retry::CallKind};
use corduroy_proto::v1;
use std::collections::BTreeMap;

/// An offset, with the ids of the topic and of the last restore from a backup at the time it was read. A node refuses it if the
/// topic was since deleted and created again, or if a later restore has lost records before the offset.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Position {
    pub offset: u64,
    /// 0: any topic with the requested name.
    pub topic_id: u32,
    /// `None`: the offset is valid after any restore.
    pub restore_id: Option<u64>,
}

impl Position {
    pub(crate) fn after(records: &Records) -> Self {
        Position { offset: records.next_offset, topic_id: records.topic_id, restore_id: Some(records.restore_id) }
    }
}

/// The fence of a commit.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fence {
    /// The commit sets this fence, and creates the cursor if needed.
    Claimed(u64),
    /// The cursor got this fence earlier. So the commit is refused if the cursor was deleted since.
    Owned(u64),
}

fn changed(answer: v1::CursorResponse) -> Result<Cursor, Error> {
    answer.cursor.as_ref().map(Cursor::from).ok_or_else(|| Error::Protocol("the response has no cursor".into()))
}

impl Client {
    /// Sets a cursor to `offset`, the next offset to process. A lower offset than before makes the consumer process
    /// records again. The first commit creates the cursor. `fence` is the fence from [`Client::acquire_cursor`], or 0
    /// if the cursor is never acquired.
    ///
    /// The offset is assumed to belong to the current topic. A [consumer](Client::consumer) or a [group](Client::group) also makes sure
    /// that the offset is not from a deleted topic with that name, or from before a restore.
    ///
    /// # Errors
    /// [`Error::CursorFenced`] if the cursor has a higher fence; [`Error::OffsetOutOfRange`] beyond the end of the
    /// partition; [`Error::TooMany`]; [`Error::Invalid`] for an invalid name. The call can be repeated safely.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// client.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// let cursor = client.commit_cursor("orders", 0, "mailer", 1, 0).await?;
    /// assert_eq!((cursor.offset, cursor.fence), (1, 0));
    /// # Ok(()) }) }
    /// ```
    pub async fn commit_cursor(
        &self,
        topic: &str,
        partition: u32,
        name: &str,
        offset: u64,
        fence: u64,
    ) -> Result<Cursor, Error> {
        self.commit_cursor_with(topic, partition, name, offset, fence, "").await
    }

    /// As [`Client::commit_cursor`], and stores a text until the next commit: [`Cursor::metadata`].
    ///
    /// # Errors
    /// Also [`Error::Invalid`] for more than 4096 bytes, and [`Error::TooMany`] beyond 16 MiB for all cursors of the partition.
    pub async fn commit_cursor_with(
        &self,
        topic: &str,
        partition: u32,
        name: &str,
        offset: u64,
        fence: u64,
        metadata: &str,
    ) -> Result<Cursor, Error> {
        let position = Position { offset, ..Position::default() };
        self.commit_position((topic, partition), name, position, Fence::Claimed(fence), metadata).await
    }

    pub(crate) async fn commit_position(
        &self,
        (topic, partition): (&str, u32),
        name: &str,
        Position { offset, topic_id, restore_id }: Position,
        fence: Fence,
        metadata: &str,
    ) -> Result<Cursor, Error> {
        let is_owner = matches!(fence, Fence::Owned(_));
        let (Fence::Claimed(fence) | Fence::Owned(fence)) = fence;
        let request = v1::CommitCursorRequest {
            topic: topic.into(),
            partition,
            name: name.into(),
            offset,
            fence,
            metadata: metadata.into(),
            stamp: None,
            topic_id,
            restore_id,
            is_owner,
        };

        let call = self.call_ids().lease((topic, partition), name).await;
        let answer = self.call_leader((&request.topic, partition), CallKind::Idempotent, |mut node| {
            let request = v1::CommitCursorRequest { stamp: Some(call.attempt()), ..request.clone() };
            async move { Ok(node.commit_cursor(request).await?.into_inner()) }
        });
        let answer = answer.await;
        changed(call.end(answer)?)
    }

    /// Takes over a cursor and returns it with a new fence. The previous owner can no longer commit. Creates the cursor
    /// at the start of the partition if it does not exist.
    ///
    /// # Errors
    /// [`Error::TooMany`]; [`Error::Invalid`] for an invalid name.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::Error;
    /// let before = client.acquire_cursor("orders", 0, "mailer").await?;
    /// let mine = client.acquire_cursor("orders", 0, "mailer").await?;
    /// let refused = client.commit_cursor("orders", 0, "mailer", 0, before.fence).await;
    /// assert!(matches!(refused, Err(Error::CursorFenced { current, .. }) if current == mine.fence));
    /// # Ok(()) }) }
    /// ```
    pub async fn acquire_cursor(&self, topic: &str, partition: u32, name: &str) -> Result<Cursor, Error> {
        let call = self.call_ids().lease((topic, partition), name).await;
        let answer = self.call_leader((topic, partition), CallKind::Idempotent, |mut node| {
            let request =
                v1::CursorRequest { topic: topic.into(), partition, name: name.into(), stamp: Some(call.attempt()) };
            async move { Ok(node.acquire_cursor(request).await?.into_inner()) }
        });
        let answer = answer.await;
        changed(call.end(answer)?)
    }

    /// Deletes a cursor. Succeeds also if the cursor does not exist.
    ///
    /// # Errors
    /// `UnknownTopic`, `PartitionOutOfRange`, and retryable errors if the timeout expires.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// client.acquire_cursor("orders", 0, "mailer").await?;
    /// client.delete_cursor("orders", 0, "mailer").await?;
    /// # Ok(()) }) }
    /// ```
    pub async fn delete_cursor(&self, topic: &str, partition: u32, name: &str) -> Result<(), Error> {
        let call = self.call_ids().lease((topic, partition), name).await;
        let answer = self.call_leader((topic, partition), CallKind::Idempotent, |mut node| {
            let request =
                v1::CursorRequest { topic: topic.into(), partition, name: name.into(), stamp: Some(call.attempt()) };
            async move { Ok(node.delete_cursor(request).await?.into_inner()) }
        });
        let answer = answer.await;
        call.end(answer).map(drop)
    }

    /// Returns a cursor, or `None` if it does not exist. Uses only `consistency` and `node` of the options.
    ///
    /// # Errors
    /// As [`Client::read`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::ReadOptions;
    /// assert_eq!(client.cursor("orders", 0, "mailer", &ReadOptions::default()).await?, None);
    /// # Ok(()) }) }
    /// ```
    pub async fn cursor(
        &self,
        topic: &str,
        partition: u32,
        name: &str,
        options: &ReadOptions,
    ) -> Result<Option<Cursor>, Error> {
        Ok(self.fetch_cursor(topic, partition, name, options).await?.cursor.as_ref().map(Cursor::from))
    }

    pub(crate) async fn fetch_cursor(
        &self,
        topic: &str,
        partition: u32,
        name: &str,
        options: &ReadOptions,
    ) -> Result<v1::FetchCursorResponse, Error> {
        let (consistency, session_offset) = options.consistency.to_wire();
        let topic = topic.to_owned();
        let name = name.to_owned();
        let request = v1::FetchCursorRequest { topic, partition, name, consistency, session_offset };

        let answer = self.ask_replica((&request.topic, partition), options, |mut node| {
            let request = request.clone();
            async move { Ok(node.fetch_cursor(request).await?.into_inner()) }
        });
        answer.await
    }

    /// Returns all cursors of a partition with their names, in order. Uses only `consistency` and `node` of the options.
    ///
    /// # Errors
    /// As [`Client::read`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::ReadOptions;
    /// client.acquire_cursor("orders", 0, "mailer").await?;
    /// let cursors = client.cursors("orders", 0, &ReadOptions::default()).await?;
    /// assert!(cursors.contains_key("mailer"));
    /// # Ok(()) }) }
    /// ```
    pub async fn cursors(
        &self,
        topic: &str,
        partition: u32,
        options: &ReadOptions,
    ) -> Result<BTreeMap<String, Cursor>, Error> {
        let (consistency, session_offset) = options.consistency.to_wire();
        let topic = topic.to_owned();
        let after = String::new();
        let mut request = v1::ListCursorsRequest { topic, partition, consistency, session_offset, after };

        let mut found: BTreeMap<String, Cursor> = BTreeMap::new();
        loop {
            let answer = self.ask_replica((&request.topic, partition), options, |mut node| {
                let request = request.clone();
                async move { Ok(node.list_cursors(request).await?.into_inner()) }
            });
            let v1::ListCursorsResponse { cursors, more } = answer.await?;

            found.extend(cursors.iter().map(|cursor| (cursor.name.clone(), cursor.into())));
            match found.last_key_value() {
                Some((last, _)) if more => request.after.clone_from(last),
                _ => return Ok(found),
            }
        }
    }
}
