//! Consumers: read all partitions of a topic or one of them, from an offset or from a named cursor.
//!
//! A *cursor* is a committed offset that is stored in the partition under a name. A consumer that takes over a cursor raises its
//! *fence* (a fencing token), so that commits of the previous owner are refused.
//!
//! ```text
//! a task per partition: Subscription ─▶ decoded ─┐
//!                                                ├─▶ [one response per partition] ─▶ Consumer::next ─▶ the caller
//!                                                ┘                                        │ processed
//!                                                      the cursor of each partition ◀─ commit
//! ```
mod committer;

use self::committer::CursorCommitter;
use crate::{
    Client, Error, ReadOptions, Record,
    cursors::{Fence, Position},
    subscribe::CREDIT,
};
use futures::{Stream, future::join_all};
use std::{
    collections::BTreeMap,
    mem::take,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::sleep,
};

/// Pause after an error, before the partition is read again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Minimum flow-control credit of a partition in bytes. Less would lead to very small responses.
const MIN_CREDIT: u64 = 64 << 10;

/// Where a consumer starts if it uses no cursor, or if its cursor does not exist yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartAt {
    /// At the first record that is kept.
    #[default]
    Start,
    /// At the end: only new records.
    End,
    /// At this offset in each partition.
    Offset(u64),
}

impl StartAt {
    pub(crate) async fn offset(self, client: &Client, topic: &str, partition: u32) -> Result<u64, Error> {
        let bounds = client.offsets(topic, partition, &ReadOptions::default()).await?;
        Ok(match self {
            StartAt::Start => bounds.start,
            StartAt::End => bounds.end,
            StartAt::Offset(offset) => offset,
        })
    }

    /// Returns the position of the cursor `name`, or this start if the cursor does not exist.
    pub(crate) async fn unless_cursor(
        self,
        client: &Client,
        (topic, partition): (&str, u32),
        name: &str,
    ) -> Result<CursorStart, Error> {
        let found = client.fetch_cursor(topic, partition, name, &ReadOptions::default()).await?;
        let offset = match &found.cursor {
            Some(cursor) => cursor.offset,
            None => self.offset(client, topic, partition).await?,
        };

        let position = Position { offset, topic_id: found.topic_id, restore_id: Some(found.restore_id) };
        Ok(CursorStart { position, has_cursor: found.cursor.is_some() })
    }
}

/// Where the reader of a named cursor starts.
pub(crate) struct CursorStart {
    pub(crate) position: Position,
    /// `false`: the cursor does not exist yet, and the position comes from [`StartAt`].
    pub(crate) has_cursor: bool,
}

/// Where a consumer starts in one partition.
#[derive(Clone, Copy, Debug)]
struct PartitionStart {
    position: Position,
    /// The fence of the acquired cursor. 0 without a cursor.
    fence: u64,
}

/// Configures a [`Consumer`]. Created by [`Client::consumer`].
#[derive(Clone, Debug)]
pub struct ConsumerBuilder {
    client: Client,
    topic: String,
    partition: Option<u32>,
    start: StartAt,
    topic_id: u32,
    restore_id: Option<u64>,
    cursor: Option<String>,
    commit_every: Option<Duration>,
    credit: u64,
}

impl ConsumerBuilder {
    /// Reads only this partition. Default: all partitions. Those that are added later are read from offset 0.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let consumer = client.consumer("orders").partition(1).open().await?;
    /// assert_eq!(consumer.positions().len(), 1);
    /// # Ok(()) }) }
    /// ```
    pub fn partition(mut self, partition: u32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets where to start. An existing cursor takes precedence. Default: [`StartAt::Start`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::StartAt;
    /// let consumer = client.consumer("orders").start_at(StartAt::End).open().await?;
    /// # Ok(()) }) }
    /// ```
    pub fn start_at(mut self, start: StartAt) -> Self {
        self.start = start;
        self
    }

    /// Sets the [`Records::restore_id`] that was stored with the offset of [`StartAt::Offset`]. If the cluster was
    /// restored since then, and has lost records before the offset, the consumer ends with [`Error::Restored`]. It has no
    /// effect with a cursor, which is restored with its partition.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::StartAt;
    /// let (offset, restore_id) = (0, 0); // From your database.
    /// let builder = client.consumer("orders").partition(1).start_at(StartAt::Offset(offset));
    /// let consumer = builder.restore_id(restore_id).open().await?;
    /// # Ok(()) }) }
    /// ```
    pub fn restore_id(mut self, restore_id: u64) -> Self {
        self.restore_id = Some(restore_id);
        self
    }

    /// Sets the [`Records::topic_id`] that was stored with the offset of [`StartAt::Offset`]. If the topic was deleted and created
    /// again since then, the consumer ends with `UnknownTopic`. It has no effect with a cursor, which is deleted with its topic.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::{Error, StartAt};
    /// let (offset, topic_id) = (0, 999); // From your database.
    /// let builder = client.consumer("orders").partition(1).start_at(StartAt::Offset(offset));
    /// let mut consumer = builder.topic_id(topic_id).open().await?;
    /// assert!(matches!(consumer.next().await, Some(Err(Error::UnknownTopic(_)))));
    /// # Ok(()) }) }
    /// ```
    pub fn topic_id(mut self, topic_id: u32) -> Self {
        self.topic_id = topic_id;
        self
    }

    /// Takes over the cursor with this name in each partition, starts there, and commits progress to it. The previous
    /// owner of the cursor gets [`Error::CursorFenced`] at its next commit, and ends. To share the work, see [`Client::group`].
    ///
    /// Credentials with the name `mailer` may change the cursors `mailer` and `mailer/...`. Others need a rule `cursor:NAME`.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// client.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// let mut consumer = client.consumer("orders").cursor("mailer").open().await?;
    /// let placed = consumer.next().await.expect("a consumer does not end by itself")?;
    /// consumer.close().await?;
    /// // The next consumer continues after that record.
    /// let consumer = client.consumer("orders").cursor("mailer").open().await?;
    /// assert_eq!(consumer.positions()[&placed.partition], placed.next_offset);
    /// # Ok(()) }) }
    /// ```
    pub fn cursor(mut self, name: impl Into<String>) -> Self {
        self.cursor = Some(name.into());
        self
    }

    /// Sets the interval of automatic commits. `None`: commit only in [`Consumer::commit`] and [`Consumer::close`].
    /// Records count as processed when the caller requests the next ones, so a crash repeats some records and skips
    /// none (at-least-once). Default: 1 s.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let consumer = client.consumer("orders").cursor("mailer").commit_every(None).open().await?;
    /// # Ok(()) }) }
    /// ```
    pub fn commit_every(mut self, interval: Option<Duration>) -> Self {
        self.commit_every = interval;
        self
    }

    /// Maximum bytes of records that nodes may send ahead of the caller, over all partitions. The buffer can exceed
    /// this by three responses per partition, of about 512 KiB each. Default: 4 MiB per partition.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let consumer = client.consumer("orders").credit(1 << 20).open().await?;
    /// # Ok(()) }) }
    /// ```
    pub fn credit(mut self, bytes: u64) -> Self {
        self.credit = bytes;
        self
    }

    /// Finds the start offsets, takes over the cursor if there is one, and subscribes.
    ///
    /// Without a cursor, one available partition is enough: the others are read once they are back. With a cursor, all partitions must
    /// be available, because a later takeover could fence a newer consumer. The members of a [group](Client::group) have no such limit.
    ///
    /// # Errors
    /// `UnknownTopic`, `PartitionOutOfRange`, and the errors of [`Client::offsets`] and [`Client::acquire_cursor`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let consumer = client.consumer("orders").open().await?;
    /// assert_eq!(consumer.positions().len(), 2);
    /// # Ok(()) }) }
    /// ```
    pub async fn open(self) -> Result<Consumer, Error> {
        let partitions: Vec<u32> = match self.partition {
            Some(partition) => vec![partition],
            None => (0..self.client.partitions(&self.topic).await?).collect(),
        };
        let count = partitions.len() as u32;
        let starts = join_all(partitions.iter().map(|partition| self.start_position(*partition))).await;
        let may_wait = self.cursor.is_none() && starts.iter().any(Result::is_ok);
        let share = match self.credit {
            0 => CREDIT,
            credit => (credit / partitions.len().max(1) as u64).max(MIN_CREDIT),
        };

        let (records, incoming) = mpsc::channel(partitions.len().max(1));
        let mut tasks = JoinSet::new();
        let mut positions = BTreeMap::new();
        let mut acquired = BTreeMap::new();
        for (partition, start) in partitions.into_iter().zip(starts) {
            let start = match start {
                Err(error) if may_wait && error.is_retryable() => {
                    tasks.spawn(self.clone().forward_when_available(partition, share, None, records.clone()));
                    continue;
                }
                start => start?,
            };
            let subscription = self.client.subscribe_at(&self.topic, partition, start.position).credit(share);
            tasks.spawn(forward_records(partition, (self.topic.clone(), partition), subscription, records.clone()));
            positions.insert(partition, start.position.offset);
            acquired.insert(partition, start);
        }

        let mut failure = None;
        let new_committer =
            |name| Arc::new(CursorCommitter::new(self.client.clone(), self.topic.clone(), name, acquired));
        let committer = self.cursor.clone().map(new_committer);
        if let (Some(committer), Some(interval)) = (&committer, self.commit_every) {
            let (fenced, failed) = oneshot::channel();
            tasks.spawn(committer.clone().commit_periodically(interval, fenced));
            failure = Some(failed);
        }

        if self.partition.is_none() {
            tasks.spawn(self.forward_added(count, share, committer.clone(), records));
        }
        Ok(Consumer { incoming, positions, in_progress: None, committer, failure, ended: false, tasks })
    }

    /// Reads each partition that is added after the first `known`, from offset 0: all of its records are new. Never ends.
    async fn forward_added(
        mut self,
        mut known: u32,
        credit: u64,
        committer: Option<Arc<CursorCommitter>>,
        records: mpsc::Sender<(u32, Result<Records, Error>)>,
    ) {
        self.start = StartAt::Offset(0);
        let mut tasks = JoinSet::new();
        loop {
            let count = self.client.added_partitions(&self.topic, known).await.end;
            for partition in known..count {
                tasks.spawn(self.clone().forward_when_available(partition, credit, committer.clone(), records.clone()));
            }
            known = count;
        }
    }

    /// Reads a partition that is down now, or was just added. As with a subscription, the consumer gets an error for each attempt.
    async fn forward_when_available(
        self,
        partition: u32,
        credit: u64,
        committer: Option<Arc<CursorCommitter>>,
        records: mpsc::Sender<(u32, Result<Records, Error>)>,
    ) {
        let position = loop {
            let error = match self.late_position(partition, committer.as_deref()).await {
                Ok(position) => break position,
                Err(error) => error,
            };
            let is_last = is_final(&error);
            if records.send((partition, Err(error))).await.is_err() || is_last {
                return;
            }
            sleep(RETRY_PAUSE).await;
        };

        let subscription = self.client.subscribe_at(&self.topic, partition, position).credit(credit);
        forward_records(partition, (self.topic, partition), subscription, records).await;
    }

    /// Returns where to start in a partition, for a consumer that is already open.
    async fn late_position(&self, partition: u32, committer: Option<&CursorCommitter>) -> Result<Position, Error> {
        let Some(committer) = committer else { return Ok(self.start_position(partition).await?.position) };

        // A consumer that was replaced must not fence its successor.
        committer.check_ownership().await?;
        let start = self.start_position(partition).await?;
        committer.add(partition, start);
        Ok(start.position)
    }

    /// Returns where to start in a partition. Takes over the cursor, if the consumer has one.
    async fn start_position(&self, partition: u32) -> Result<PartitionStart, Error> {
        let ConsumerBuilder { client, topic, .. } = self;
        let Some(name) = &self.cursor else {
            let offset = self.start.offset(client, topic, partition).await?;
            let position = match self.start {
                StartAt::Offset(_) => Position { offset, topic_id: self.topic_id, restore_id: self.restore_id },
                StartAt::Start | StartAt::End => Position { offset, ..Position::default() },
            };
            return Ok(PartitionStart { position, fence: 0 });
        };

        let CursorStart { position, has_cursor } = self.start.unless_cursor(client, (topic, partition), name).await?;
        if !has_cursor {
            // Store the start offset before acquiring the cursor. After a crash in between, the next consumer starts
            // there too.
            match client.commit_position((topic, partition), name, position, Fence::Claimed(0), "").await {
                // Another consumer created and acquired the cursor first.
                Ok(_) | Err(Error::CursorFenced { .. }) => {}
                Err(error) => return Err(error),
            }
        }

        let cursor = client.acquire_cursor(topic, partition, name).await?;
        Ok(PartitionStart { position: Position { offset: cursor.offset, ..position }, fence: cursor.fence })
    }
}

/// Consecutive records of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Records {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition in its topic, from 0.
    pub partition: u32,
    /// Records in offset order, at least one, without gaps.
    pub records: Vec<Record>,
    /// Offset after the last record.
    pub next_offset: u64,
    /// End of the partition when the node sent the records. The difference to `next_offset` is the lag.
    pub end_offset: u64,
    /// Number of records before these that the consumer has missed, because the retention of the topic deleted them.
    pub missed: u64,
    /// Distinguishes the topic from a later one with the same name. If you store `next_offset` yourself, store this with it, for
    /// [`ConsumerBuilder::topic_id`].
    pub topic_id: u32,
    /// Identifies the last restore of the cluster from a backup; 0 if there was none. If you store `next_offset`
    /// yourself, store this with it, for [`ConsumerBuilder::restore_id`].
    pub restore_id: u64,
}

/// Reads the records of a topic as they become readable: in order within each partition, each once, without gaps, also
/// when nodes fail. Created by [`Client::consumer`]. It implements [`Stream`]. If records were deleted before it read
/// them, it continues at the start of the partition, and counts them in [`Records::missed`].
///
/// [`ConsumerBuilder::credit`] limits its buffer. Dropping it does not commit; [`Consumer::close`] does.
#[derive(Debug)]
pub struct Consumer {
    incoming: mpsc::Receiver<(u32, Result<Records, Error>)>,
    /// Offset after the last returned record, by partition.
    positions: BTreeMap<u32, u64>,
    /// The partition of the records that were returned last, and the position after them.
    in_progress: Option<(u32, Position)>,
    committer: Option<Arc<CursorCommitter>>,
    /// Receives the error that ended automatic commits. `None` if they are off or have ended.
    failure: Option<oneshot::Receiver<Error>>,
    ended: bool,
    /// Aborted when the consumer is dropped.
    tasks: JoinSet<()>,
}

impl Client {
    /// Returns a builder for a consumer of a topic.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// client.append("orders", None, vec![NewRecord::new("placed").with_key("customer-7")]).await?;
    /// let mut consumer = client.consumer("orders").open().await?;
    /// while let Some(batch) = consumer.next().await {
    ///     for record in batch?.records {
    ///         println!("{}: {:?}", record.offset, record.value);
    ///     }
    /// #   break;
    /// }
    /// # Ok(()) }) }
    /// ```
    pub fn consumer(&self, topic: &str) -> ConsumerBuilder {
        ConsumerBuilder {
            client: self.clone(),
            topic: topic.to_owned(),
            partition: None,
            start: StartAt::default(),
            topic_id: 0,
            restore_id: None,
            cursor: None,
            commit_every: Some(Duration::from_secs(1)),
            credit: 0,
        }
    }
}

impl Consumer {
    /// Returns the next records of any partition. Waits until there are some. A call marks all records returned before
    /// as processed. Returns `None` after a final error. This method is cancel safe.
    ///
    /// # Errors
    /// Final errors end the consumer: [`Error::CursorFenced`] if another consumer has taken over the cursor or it was deleted,
    /// `UnknownTopic` if the topic was deleted, [`Error::Restored`], `NotSignedIn`, `NotAllowed`, and errors of invalid
    /// arguments. After other errors, such as `Unreachable`, call it again.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// client.append("orders", Some(1), vec![NewRecord::new("placed")]).await?;
    /// let mut consumer = client.consumer("orders").open().await?;
    /// let batch = consumer.next().await.expect("a consumer does not end by itself")?;
    /// assert_eq!((batch.partition, batch.records.len(), batch.next_offset), (1, 1, 1));
    /// # Ok(()) }) }
    /// ```
    pub async fn next(&mut self) -> Option<Result<Records, Error>> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Returns the offset after the last returned record of each partition: where to resume.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let consumer = client.consumer("orders").open().await?;
    /// assert_eq!(consumer.positions()[&0], 0);
    /// # Ok(()) }) }
    /// ```
    pub fn positions(&self) -> &BTreeMap<u32, u64> {
        &self.positions
    }

    /// Commits all returned records to the cursor. Does nothing if there is no cursor.
    ///
    /// # Errors
    /// As [`Client::commit_cursor`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::{ReadOptions, NewRecord};
    /// client.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// let mut consumer = client.consumer("orders").cursor("mailer").commit_every(None).open().await?;
    /// consumer.next().await.expect("a consumer does not end by itself")?;
    /// consumer.commit().await?;
    /// let cursor = client.cursor("orders", 0, "mailer", &ReadOptions::default()).await?;
    /// assert_eq!(cursor.expect("the consumer created it").offset, 1);
    /// # Ok(()) }) }
    /// ```
    pub async fn commit(&self) -> Result<(), Error> {
        match &self.committer {
            Some(committer) => {
                committer.mark_processed(self.in_progress);
                committer.commit().await
            }
            None => Ok(()),
        }
    }

    /// Commits all returned records to the cursor, and closes the consumer.
    ///
    /// # Errors
    /// As [`Client::commit_cursor`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let consumer = client.consumer("orders").cursor("mailer").open().await?;
    /// consumer.close().await?;
    /// # Ok(()) }) }
    /// ```
    pub async fn close(self) -> Result<(), Error> {
        self.commit().await
    }
}

impl Stream for Consumer {
    type Item = Result<Records, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.ended {
            return Poll::Ready(None);
        }

        if let Some(committer) = &this.committer {
            committer.mark_processed(this.in_progress);
        }

        if let Some(failure) = &mut this.failure
            && let Poll::Ready(ended) = Pin::new(failure).poll(cx)
        {
            this.failure = None;
            if let Ok(error) = ended {
                this.ended = true;
                return Poll::Ready(Some(Err(error)));
            }
        }

        let Some((partition, item)) = std::task::ready!(this.incoming.poll_recv(cx)) else {
            this.ended = true;
            return Poll::Ready(None);
        };
        match &item {
            Ok(records) => {
                this.positions.insert(partition, records.next_offset);
                this.in_progress = Some((partition, Position::after(records)));
            }
            // The cursor was restored with its partition, so a commit would be refused.
            Err(Error::Restored { .. }) => {
                this.tasks.abort_all();
                this.committer = None;
                this.ended = true;
            }
            Err(error) => this.ended = is_final(error),
        }
        Poll::Ready(Some(item))
    }
}

/// Whether the error ends the consumer, because a retry cannot help.
pub(crate) fn is_final(error: &Error) -> bool {
    let is_invalid = matches!(
        error,
        Error::UnknownTopic(_)
            | Error::PartitionOutOfRange(_)
            | Error::OffsetOutOfRange(_)
            | Error::Restored { .. }
            | Error::Invalid(_)
            | Error::CursorFenced { .. }
    );
    is_invalid || error.is_denied()
}

/// Sends the records of a partition to the consumer, until it is dropped or a final error occurs.
pub(crate) async fn forward_records<T: Copy>(
    tag: T,
    (topic, partition): (String, u32),
    mut subscription: crate::Subscription,
    records: mpsc::Sender<(T, Result<Records, Error>)>,
) {
    let mut missed = 0;
    loop {
        let item = subscription.next().await;
        if let Err(Error::Trimmed { start, .. }) = item
            && start > subscription.next_offset()
        {
            missed += start - subscription.next_offset();
            subscription.skip_to(start);
            continue;
        }

        let next_offset = subscription.next_offset();
        let end_offset = subscription.end_offset();
        let restore_id = subscription.restore_id().unwrap_or_default();
        let item = item.map(|records| Records {
            topic: topic.clone(),
            partition,
            records,
            next_offset,
            end_offset,
            missed: take(&mut missed),
            topic_id: subscription.topic_id(),
            restore_id,
        });

        let failed = item.is_err();
        let last = item.as_ref().is_err_and(is_final);
        if records.send((tag, item)).await.is_err() || last {
            return;
        }
        if failed {
            sleep(RETRY_PAUSE).await;
        }
    }
}
