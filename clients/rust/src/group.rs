//! Consumer groups: workers share the partitions of their topics.
//!
//! The committed offsets of a group are *cursors*: offsets that each partition stores under the name of the group.
//!
//! ```text
//! heartbeats ─▶ a reader for each assigned partition ─▶ GroupConsumer::next ─▶ the caller
//!      ▲                                                         │ processed
//!      └──────────── revoked partitions are released ◀─ commit ◀─┘
//! ```
mod membership;

use self::membership::{Delivery, Membership};
use crate::{Client, Error, Records, StartAt, consumer::is_final, cursors::Position};
use std::{sync::Arc, time::Duration};
use tokio::{sync::mpsc, task::JoinHandle};

/// The most records that [`GroupConsumer::next`] returns at once. A partition cannot move while some of its records are processed.
const MAX_RECORDS: usize = 500;

/// Configures a [`GroupConsumer`]. Created by [`Client::group`].
#[derive(Clone, Debug)]
pub struct GroupBuilder {
    client: Client,
    group: String,
    topics: Vec<String>,
    start: StartAt,
    commit_every: Option<Duration>,
    session_timeout: Duration,
    processing_timeout: Duration,
}

impl Client {
    /// Returns a builder for a member of a consumer group. The offsets of the group are the cursors with its name, so
    /// credentials with the name `mailer` may join the groups `mailer` and `mailer/...`. Others need a rule `cursor:NAME`.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # client.append("orders", None, vec![corduroy_client::NewRecord::new("placed")]).await?;
    /// let mut worker = client.group("mailer").topic("orders").join().await?;
    /// while let Some(batch) = worker.next().await {
    ///     for record in batch?.records {
    ///         println!("{}: {:?}", record.offset, record.value);
    ///     }
    /// #   break;
    /// }
    /// worker.close().await?;
    /// # Ok(()) }) }
    /// ```
    pub fn group(&self, name: &str) -> GroupBuilder {
        GroupBuilder {
            client: self.clone(),
            group: name.into(),
            topics: Vec::new(),
            start: StartAt::default(),
            commit_every: Some(Duration::from_secs(1)),
            session_timeout: Duration::from_secs(10),
            processing_timeout: Duration::from_secs(300),
        }
    }
}

impl GroupBuilder {
    /// Adds a topic. The members of a group may read different topics.
    pub fn topic(mut self, topic: &str) -> Self {
        self.topics.push(topic.into());
        self
    }

    /// Sets where to start in a partition in which the group has no offset yet. Default: [`StartAt::Start`].
    pub fn start_at(self, start: StartAt) -> Self {
        GroupBuilder { start, ..self }
    }

    /// As [`ConsumerBuilder::commit_every`](crate::ConsumerBuilder::commit_every). Unless it is `None`, a partition is also
    /// committed before it moves, so that its next owner repeats nothing.
    pub fn commit_every(self, commit_every: Option<Duration>) -> Self {
        GroupBuilder { commit_every, ..self }
    }

    /// Sets the time after which the partitions of a dead or paused member move: from 1 s to 30 min. Default: 10 s.
    pub fn session_timeout(self, session_timeout: Duration) -> Self {
        GroupBuilder { session_timeout, ..self }
    }

    /// Sets the time that the caller has for the records of one call of [`GroupConsumer::next`]. After it, the member leaves the
    /// group until the next call, and these records are read again. Default: 5 min.
    pub fn processing_timeout(self, processing_timeout: Duration) -> Self {
        GroupBuilder { processing_timeout, ..self }
    }

    /// Joins the group, which is created if needed. Partitions of other members arrive a little later.
    ///
    /// # Errors
    /// `UnknownTopic`; `NotAllowed`; `Invalid` for a name or a timeout, without a topic, if the group is too large, or while
    /// it has Kafka members; `Unavailable` without a coordinator.
    pub async fn join(self) -> Result<GroupConsumer, Error> {
        if self.topics.is_empty() {
            return Err(Error::Invalid("a member of a group needs at least one topic".into()));
        }

        let (deliveries, incoming) = mpsc::channel(1);
        let (membership, task) = Membership::join(self, deliveries).await?;
        Ok(GroupConsumer { membership, incoming, rest: None, has_ended: false, task })
    }
}

/// A member of a consumer group. It reads its share of the partitions, each in order. Created by [`Client::group`].
///
/// Each record is processed at least once. When members join or [close](GroupConsumer::close), none is repeated. When one dies,
/// the records since its last commit are repeated. Dropping a member leaves the group without a commit.
#[derive(Debug)]
pub struct GroupConsumer {
    membership: Arc<Membership>,
    incoming: mpsc::Receiver<Delivery>,
    rest: Option<PendingRecords>,
    has_ended: bool,
    /// Leaves the group when `incoming` is closed.
    task: JoinHandle<()>,
}

/// Records that were received, but not returned to the caller yet.
#[derive(Debug)]
struct PendingRecords {
    /// Id of the reader task that they come from.
    reader: u64,
    records: Records,
}

/// A partition that a [`GroupConsumer`] reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition.
    pub partition: u32,
}

impl GroupConsumer {
    /// Returns up to 500 records of one partition. Waits until there are some. A call marks all records returned before
    /// as processed. Returns `None` after a final error. This method is cancel safe.
    ///
    /// # Errors
    /// As [`Consumer::next`](crate::Consumer::next), but the loss of a partition is no error.
    pub async fn next(&mut self) -> Option<Result<Records, Error>> {
        self.next_up_to(MAX_RECORDS).await
    }

    /// As [`GroupConsumer::next`], with another maximum of at least 1.
    ///
    /// # Errors
    /// As [`GroupConsumer::next`].
    pub async fn next_up_to(&mut self, max: usize) -> Option<Result<Records, Error>> {
        self.membership.finish_records();
        if self.has_ended {
            return None;
        }

        loop {
            let received = tokio::select! {
                biased;
                error = self.membership.failure() => Err(error),
                delivery = self.incoming.recv(), if self.rest.is_none() => match delivery? {
                    (reader, Ok(records)) => Ok(Some(PendingRecords { reader, records })),
                    (_, Err(error)) => Err(error),
                },
                () = self.membership.confirmed(), if self.rest.is_some() => Ok(None),
            };

            match received {
                Ok(Some(pending)) => self.rest = Some(pending),
                Ok(None) => {
                    if let Some(records) = self.take_records(max.max(1)) {
                        return Some(Ok(records));
                    }
                }
                Err(error) => {
                    if is_final(&error) {
                        self.has_ended = true;
                        self.incoming.close();
                    }
                    if matches!(error, Error::Restored { .. }) {
                        // The cursors were restored, too, so a commit would be refused.
                        self.membership.forget_partitions();
                    }
                    return Some(Err(error));
                }
            }
        }
    }

    /// Takes up to `max` of the pending records. Returns `None` if their partition was revoked meanwhile.
    fn take_records(&mut self, max: usize) -> Option<Records> {
        let PendingRecords { reader, records: mut first } = self.rest.take()?;
        let records = first.records.split_off(max.min(first.records.len()));
        let rest = Records { topic: first.topic.clone(), records, missed: 0, ..first };
        first.next_offset = first.next_offset.strict_sub(rest.records.len() as u64);

        self.membership.begin_records(reader, Position::after(&first)).then(|| {
            self.rest = (!rest.records.is_empty()).then_some(PendingRecords { reader, records: rest });
            first
        })
    }

    /// Whether the last error was final.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The topics and partitions that this member reads now, sorted.
    pub fn partitions(&self) -> Vec<TopicPartition> {
        self.membership.partitions()
    }

    /// Commits all returned records.
    ///
    /// # Errors
    /// As [`Client::commit_cursor`]. After [`Error::CursorFenced`], another member reads these records again, and this one can go on.
    pub async fn commit(&self) -> Result<(), Error> {
        self.membership.commit_returned().await
    }

    /// Commits all returned records, and leaves the group. Its partitions move at once.
    ///
    /// # Errors
    /// As [`GroupConsumer::commit`].
    pub async fn close(self) -> Result<(), Error> {
        let committed = self.commit().await;
        self.leave().await;
        committed
    }

    /// Leaves the group without a commit, as dropping does, but waits for it. For a process that ends after a failure.
    pub async fn leave(mut self) {
        self.incoming.close();
        drop(self.task.await);
    }
}
