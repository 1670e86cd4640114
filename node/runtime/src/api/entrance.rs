//! The checks that apply to every client of the log, whichever protocol it uses. A port decodes a request, and then calls an
//! `Entrance`: the log together with the principal (the authenticated sender) of that request.
//!
//! ```text
//!   command line, Rust client ─▶ gRPC ─┐
//!                                HTTP ─┼─▶ Entrance: names, rights, shares, positions, audit ─┐
//!                               Kafka ─┘                                                      ├─▶ log: keys, sizes, stamps, metrics of appends
//!                                                                            embedded code ───┘
//! ```
//!
//! **Invariant**: a name is checked first, so later errors quote only short names. The right is checked next, so a client
//! without the right does not even learn whether the topic exists.
//!
//! **Invariant**: each check uses the rights that the sender has at that moment. A request that waits or has many parts checks again.
//!
//! `tests/processes/tests/entrances.md` lists the intended differences between the protocols. A test runs each of its rows through each protocol.
use crate::{
    api::shared::Shared,
    engine::registry::Registry,
    monitoring::alerts,
    security::{
        access::{
            AccessDenied, Principal, QuotaPermit, Right, Share, Slot, Write, WriteKind, WritePermit, consumer_of,
            describe_used_share,
        },
        authentication::RequestAudit,
    },
};
use corduroy_log::{
    Ack, AppendOptions, CLUSTER_TOPIC, Consistency, Log, LogError, NewRecord, NodeId, Offset, Partition,
    ProjectionCursor, Record, Topic, check_cursor_name, check_not_people, check_topic_name, partition_for_key,
};
use corduroy_proto::Header;
use futures::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long the creation of a topic waits until all partitions have leaders. After this time it still succeeds: the topic exists.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two checks for leaders.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A request that has waited longer than this is refused if it could undo the change of a later request.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(1);
/// Cursors that one consumer may have in a partition, unless its principal may change all cursors.
const CURSORS_PER_CONSUMER: u32 = 1000;
/// This many bytes of metadata count as one more cursor.
const METADATA_PER_CURSOR: usize = 256;

/// Why a request of a client is refused.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The sender lacks a right.
    #[error("{0}")]
    Denied(AccessDenied),
    /// The request is invalid, or the log has refused it.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The reader's offset is in an earlier topic with this name.
    #[error("topic {0:?} was deleted since that offset was read. A new one with its name has other records")]
    TopicReplaced(String),
}

/// A request that can be recorded in the audit log.
pub(crate) trait Audited: Sync {
    fn request_audit(&self) -> Option<RequestAudit>;
}

/// Access to the log on behalf of the sender of one request, with checks of its rights and quotas.
#[derive(Clone, Copy)]
pub struct Entrance<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) principal: &'a Principal,
    pub(crate) request: &'a dyn Audited,
    /// When the node began to handle the request.
    pub(crate) began: Instant,
}

/// Identifies the log from which a reader got its offsets. Offsets can refer to other records after the topic is deleted and
/// created again (new topic id), or after the cluster is restored from a backup (new restore id). `None`: the reader has not
/// stored that id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct History {
    pub topic_id: Option<u32>,
    pub restore_id: Option<u64>,
}

/// The current topic id and restore id, for a reader to store with its offset. See [`History`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct CurrentHistory {
    pub topic_id: u32,
    /// The id of the cluster's last restore.
    pub restore_id: u64,
}

/// A record to append, with the partition that the client has named.
pub(crate) struct AddressedRecord {
    /// `None`: the partition of the key, or 0 without a key.
    pub partition: Option<u32>,
    pub record: NewRecord,
}

/// The records of one append, grouped by partition.
struct Batches {
    by_partition: BTreeMap<u32, Vec<NewRecord>>,
    /// One for each record, in the order of the request. The offsets count from the start of the batch.
    positions: Vec<RecordPosition>,
}

impl Batches {
    /// Groups the records for a topic with this number of partitions. Refuses records that are too large, and unknown partitions.
    fn new(log: &Log, topic: &str, partitions: u32, records: Vec<AddressedRecord>) -> Result<Self, LogError> {
        let mut by_partition = BTreeMap::<u32, Vec<NewRecord>>::new();
        let mut positions = Vec::new();
        for (index, AddressedRecord { partition: named, record }) in records.into_iter().enumerate() {
            if record.size() > log.limits().record_bytes {
                return Err(LogError::RecordTooLarge { index, size: record.size(), limit: log.limits().record_bytes });
            }
            let partition = named.or_else(|| Some(partition_for_key(record.key.as_ref()?, partitions))).unwrap_or(0);
            if partition >= partitions {
                return Err(LogError::PartitionOutOfRange { topic: topic.into(), partition, count: partitions });
            }

            let batch = by_partition.entry(partition).or_default();
            positions.push(RecordPosition { partition, offset: batch.len() as u64 });
            batch.push(record);
        }
        Ok(Batches { by_partition, positions })
    }
}

/// Bytes of memory of a decoded record. An empty one takes 44 times its size in a gRPC message.
pub(crate) fn decoded_bytes(record: &NewRecord) -> usize {
    size_of::<NewRecord>() + record.headers.capacity() * size_of::<Header>() + record.size() as usize
}

/// About the bytes of records in a batch. Empty records and headers count, too.
fn encoded_bytes(records: &[NewRecord]) -> usize {
    records.iter().map(|record| record.size() as usize + 8 * (1 + record.headers.len())).sum()
}

/// Where a record was appended.
#[derive(serde::Serialize, schemars::JsonSchema)]
pub(crate) struct RecordPosition {
    partition: u32,
    offset: Offset,
}

/// Why an append has failed, and what it has stored nevertheless.
pub(crate) struct AppendFailure {
    pub error: LogError,
    /// One for each record of the request, or empty if none was acknowledged. `None`: the error applies to this record.
    pub positions: Vec<Option<RecordPosition>>,
}

impl From<LogError> for AppendFailure {
    fn from(error: LogError) -> Self {
        AppendFailure { error, positions: Vec::new() }
    }
}

/// Refuses an append of a producer that names no partition. A repeated one might go to another partition, and be appended twice.
pub(crate) fn check_producer_partition(options: &AppendOptions, partition: Option<u32>) -> Result<(), LogError> {
    if options.producer.is_some() && partition.is_none() {
        let why = "an append with a `producer` must name its `partition`: the partition of a key changes when the topic grows";
        return Err(LogError::Invalid(why.into()));
    }
    Ok(())
}

/// The start and end of each partition, or why it is down. Fails only if all partitions are down.
pub(crate) async fn offsets_of_each(
    partitions: Vec<impl Future<Output = Result<Range<Offset>, LogError>>>,
) -> Result<Vec<Result<Range<Offset>, LogError>>, LogError> {
    let offsets = join_all(partitions).await;
    match offsets.first() {
        Some(Err(error)) if offsets.iter().all(Result::is_err) => Err(error.clone()),
        _ => Ok(offsets),
    }
}

/// A cursor of a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CursorPath<'a> {
    pub topic: &'a str,
    pub partition: u32,
    pub name: &'a str,
}

/// What a request does to a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CursorChange {
    Commit { offset: Offset, stored: History, metadata_bytes: usize },
    Acquire,
    Delete,
}

impl CursorChange {
    fn metadata_bytes(self) -> usize {
        if let CursorChange::Commit { metadata_bytes, .. } = self { metadata_bytes } else { 0 }
    }
}

impl Entrance<'_> {
    fn require(self, right: Right<'_>, object: &str) -> Result<(), RequestError> {
        let renewed = self.shared.opened().filter(|_| self.shared.guard().is_on()).map(|log| {
            let mut principal = self.principal.clone();
            principal.renew(log);
            principal
        });
        let principal = renewed.as_ref().unwrap_or(self.principal);

        principal.require(right).map_err(|denied| {
            self.request.request_audit().inspect(|audit| audit.refuse(&denied, object));
            RequestError::Denied(denied)
        })?;
        Ok(principal.check_lease().map_err(|denied| LogError::Unavailable(denied.to_string()))?)
    }

    /// The sender's share of this node.
    pub fn share(self) -> Share {
        self.shared.shares().of(self.principal.name())
    }

    /// As [`Share::begin_wait`], and records a refusal for `status`.
    pub fn begin_wait(self, partitions: usize) -> Option<QuotaPermit> {
        let permit = self.share().begin_wait(partitions);
        if permit.is_none() {
            self.shared.registry().refusals.record(describe_used_share(self.principal.name(), "waiting calls"));
        }
        permit
    }

    /// Waits until the sender may read a page of records, and then checks its right. The records must exist already.
    pub async fn begin_read(self, topic: &str) -> Result<Slot, RequestError> {
        let slot = self.share().read_slot().await;
        self.check_read(topic)?;
        Ok(slot)
    }

    /// Waits until the sender has room for a write in its windows. Fails after the timeout, or if its rights change meanwhile.
    pub(crate) async fn begin_write(self, write: Write<'_>, timeout: Duration) -> Result<WritePermit, LogError> {
        if self.principal.name().is_empty() {
            return Ok(WritePermit::default());
        }

        let share = self.share();
        let mut entering = Box::pin(share.enter(write, timeout));
        if let Some(place) = entering.as_mut().now_or_never() {
            return place;
        }

        let place = entering.await?;
        if self.shared.guard().is_on() && !self.principal.is_unchanged(self.shared.log()?) {
            let why = "the rights of the sender may have changed: send the request again";
            return Err(LogError::Unavailable(why.into()));
        }
        Ok(place)
    }

    /// Waits until the sender may submit these records to a partition that this node leads. [`Entrance::check_append`] must have
    /// passed.
    ///
    /// # Errors
    /// [`LogError::Busy`] after the timeout; [`LogError::Unavailable`] if the rights of the sender have changed meanwhile.
    pub async fn begin_append(
        self,
        topic: &str,
        partition: u32,
        records: &[NewRecord],
        timeout: Duration,
    ) -> Result<WritePermit, LogError> {
        let write = Write { kind: WriteKind::Append, topic, partition, bytes: encoded_bytes(records) };
        self.begin_write(write, timeout).await
    }

    fn check_running(self) -> Result<(), LogError> {
        match self.shared.life().is_stopping() {
            true => Err(LogError::Stopped(format!("node {} is shutting down", self.shared.node()))),
            false => Ok(()),
        }
    }

    /// Refuses a request that may be outdated, because it has waited too long or the process was paused. Its sender may have
    /// timed out, and sent newer requests to another node. Call this just before a change that could undo those, such as a
    /// cursor commit.
    pub fn check_recent(self) -> Result<(), LogError> {
        let why = match self.shared.pauses().may_have_delayed(self.began) {
            true => "was paused",
            false if self.began.elapsed() > MAX_WAIT => "has waited for other nodes",
            false => return Ok(()),
        };

        let node = self.shared.node();
        Err(LogError::Unavailable(format!(
            "node {node} {why}, so this request may be older than later ones: send it again"
        )))
    }

    /// Waits until a majority has answered this node, and then calls [`Entrance::check_recent`]. Use it before a change that
    /// first reads from other nodes. During a network partition those reads would block, and the outdated change would be made
    /// when the network heals.
    pub(crate) async fn confirm_recent(self) -> Result<(), LogError> {
        // After a pause the read may fail, and its error would hide the reason.
        self.check_recent()?;
        self.shared.log()?.offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await?;
        self.check_recent()
    }

    /// Checks that the sender may append to a topic.
    pub fn check_append(self, topic: &str) -> Result<(), RequestError> {
        check_name(topic)?;
        self.require(Right::Write(topic), topic)?;
        check_writable(self.shared.registry(), topic)?;
        Ok(self.check_running()?)
    }

    /// Appends records to the partitions that they name, or else to those of their keys, as one batch for each partition.
    /// [`Entrance::check_append`] must have passed.
    pub(crate) async fn append_each(
        self,
        topic: &str,
        records: Vec<AddressedRecord>,
        options: &AppendOptions,
    ) -> Result<Vec<RecordPosition>, AppendFailure> {
        let log = self.shared.log()?;
        let partitions = find_topic(log, topic).await?.partitions.len() as u32;
        records.iter().try_for_each(|record| check_producer_partition(options, record.partition))?;
        let Batches { by_partition: batches, positions } = Batches::new(log, topic, partitions, records)?;

        // Sequence numbers count per partition. If a producer numbered its records across partitions, some would look like duplicates.
        if options.producer.is_some() && batches.len() > 1 {
            return Err(LogError::Invalid(
                "a producer counts its records for each partition: name one partition for the whole request".into(),
            )
            .into());
        }
        if batches.len() > 1 {
            if options.expect.is_some() {
                return Err(LogError::Invalid("with a condition, all records must go to one partition".into()).into());
            }
            // No batch is appended if another one is invalid.
            batches.iter().try_for_each(|(partition, records)| log.check_batch(topic, *partition, records))?;
        }

        let appends =
            batches.iter().map(|(partition, records)| self.append_at_leader(topic, *partition, records, options));
        let acks = join_all(appends).await;
        let acks = BTreeMap::from_iter(batches.keys().zip(acks));
        let appended = |RecordPosition { partition, offset }| {
            let ack = acks[&partition].as_ref().ok()?;
            Some(RecordPosition { partition, offset: ack.first_offset + offset })
        };
        let mut positions = Vec::from_iter(positions.into_iter().map(appended));
        let Some(error) = acks.values().find_map(|ack| ack.as_ref().err()).cloned() else {
            return Ok(positions.into_iter().flatten().collect());
        };

        let may_have_effect = acks.values().any(|ack| matches!(ack, Ok(_) | Err(LogError::UnknownOutcome(_))));
        let error = match error {
            LogError::UnknownOutcome(_) => error,
            _ if may_have_effect => LogError::UnknownOutcome(format!("records may have been appended: {error}")),
            _ => error,
        };
        if positions.iter().all(Option::is_none) {
            positions.clear();
        }
        Err(AppendFailure { error, positions })
    }

    async fn append_at_leader(
        self,
        topic: &str,
        partition: u32,
        records: &[NewRecord],
        options: &AppendOptions,
    ) -> Result<Ack, LogError> {
        let log = self.shared.log()?;
        let write = Write { kind: WriteKind::RoutedAppend, topic, partition, bytes: encoded_bytes(records) };
        let sent = self.begin_write(write, self.shared.append_timeout()).await?.send();

        let ack = log.append_with(topic, partition, records, options).await;
        sent.finish();
        ack
    }

    /// Checks that the sender may read a topic, which may be an internal topic of the nodes.
    pub fn check_read(self, topic: &str) -> Result<(), RequestError> {
        check_name(topic)?;
        self.require(Right::Read(topic), topic)
    }

    /// Checks that the sender may see the start and end offsets of a topic. Writers may, too: they need the end for a
    /// conditional append.
    pub(crate) fn check_offsets(self, topic: &str) -> Result<(), RequestError> {
        check_name(topic)?;
        if self.principal.may(Right::Write(topic)) { Ok(()) } else { self.require(Right::Read(topic), topic) }
    }

    /// Checks that a reader's offset is still valid: since `stored`, the topic was not created again, and no restore has lost
    /// records before the offset.
    pub(crate) fn check_position(
        self,
        topic: &str,
        partition: u32,
        offset: Offset,
        stored: History,
    ) -> Result<CurrentHistory, RequestError> {
        let log = self.shared.log()?;

        // `_cluster` is not in its own map.
        let topic_id = if topic == CLUSTER_TOPIC { 0 } else { log.find_topic(topic)?.id };
        if stored.topic_id.is_some_and(|stored| stored != topic_id) {
            return Err(RequestError::TopicReplaced(topic.into()));
        }
        if let Some(restore_id) = stored.restore_id {
            log.check_offset(topic, partition, offset, restore_id)?;
        }

        Ok(CurrentHistory { topic_id, restore_id: log.restore_id()? })
    }

    /// Adds records that are sent to the metrics.
    pub fn count_read(self, records: &[Record]) {
        self.shared.metrics().sent(records.len() as u64, records.iter().map(Record::size).sum());
    }

    /// Runs `apply`, which makes this change, if the sender may make it.
    pub(crate) async fn change_cursor<T>(
        self,
        cursor: CursorPath<'_>,
        change: CursorChange,
        apply: BoxFuture<'_, Result<T, LogError>>,
    ) -> Result<T, RequestError> {
        let CursorPath { topic, partition, name } = cursor;
        check_name(topic)?;
        check_cursor_name(name)?;
        let object = &format!("{name} of {topic}/{partition}");
        self.require(Right::Read(topic), object)?;
        self.require(Right::Cursor(consumer_of(name)), object)?;
        check_cursors(topic)?;
        if change != CursorChange::Delete {
            ProjectionCursor::check_not_reserved(name)?;
        } else if ProjectionCursor::parse(name).is_some() {
            // Without its cursor, the retention may delete what the projection still needs.
            self.require(Right::Operate, object)?;
        }
        self.check_running()?;
        self.check_recent()?;

        let (verb, detail) = match change {
            CursorChange::Commit { offset, .. } => ("move", format!(" to offset {offset}")),
            CursorChange::Acquire => ("take over", String::new()),
            CursorChange::Delete => {
                let old = self.shared.log()?.cursor(topic, partition, name, Consistency::Linearizable).await?;
                ("delete", if old.is_some() { String::new() } else { ", which did not exist".into() })
            }
        };
        let write = Write { kind: WriteKind::Cursor, topic, partition, bytes: name.len() + change.metadata_bytes() };
        let place = self.begin_write(write, MAX_WAIT).await?;
        let _reserved = if change == CursorChange::Delete {
            None
        } else {
            self.reserve_cursor(cursor, change.metadata_bytes()).await?
        };

        // Skipped without stored ids: this check would refuse a topic that this node does not know yet, whereas the log looks it up.
        if let CursorChange::Commit { offset, stored, .. } = change
            && stored != History::default()
        {
            self.check_position(topic, partition, offset, stored)?;
        }
        self.check_recent()?;

        let sent = place.send();
        let result = apply.await;
        sent.finish();
        let result = result?;

        if let Some(audit) = self.request.request_audit() {
            audit.record_cursor(self.principal, verb, (topic, partition), name, &detail);
        }
        Ok(result)
    }

    /// Refuses a new cursor, or longer metadata, if its consumer would have more than [`CURSORS_PER_CONSUMER`] cursors in the
    /// partition. Keep the result until the cursor is stored, so that concurrent requests count it. `None`: the cursor does not
    /// grow, or the sender has no limit.
    pub(crate) async fn reserve_cursor(
        self,
        cursor: CursorPath<'_>,
        metadata_bytes: usize,
    ) -> Result<Option<QuotaPermit>, LogError> {
        let CursorPath { topic, partition, name } = cursor;
        let log = self.shared.log()?;
        if self.principal.may(Right::Cursor("*")) {
            return Ok(None);
        }

        let old = log.cursor(topic, partition, name, Consistency::Stale).await?;
        let growth =
            cursor_weight(metadata_bytes).saturating_sub(old.map_or(0, |old| cursor_weight(old.metadata.len())));
        if growth == 0 {
            return Ok(None);
        }

        let prefix = format!("{}/", consumer_of(name));
        let owner: Arc<str> = format!("{prefix}{topic}/{partition}").into();
        loop {
            let place = self.shared.new_cursors().take(&owner, growth);
            let being_created = self.shared.new_cursors().held_by(&owner);

            let next = log.cursors(topic, partition, &prefix, CURSORS_PER_CONSUMER, Consistency::Stale).await?;
            let own = next.iter().filter(|(other, _)| other.starts_with(&prefix));
            let existing: usize = own.map(|(_, cursor)| cursor_weight(cursor.metadata.len())).sum();
            if existing + being_created <= CURSORS_PER_CONSUMER as usize {
                return Ok(place);
            }
            if existing + growth > CURSORS_PER_CONSUMER as usize {
                break;
            }

            // A cursor that is stored counts twice until its request has ended. So wait for those requests.
            drop(place);
            self.check_recent()?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let what = "cursors of one consumer (256 bytes of metadata count as one more)";
        let limit = CURSORS_PER_CONSUMER.into();
        Err(LogError::TooMany { what, partition: format!("{topic}/{partition}"), limit })
    }
}

/// As how many cursors one with this much metadata counts.
fn cursor_weight(metadata_bytes: usize) -> usize {
    // The log refuses longer metadata, with a better error.
    1 + metadata_bytes.min(4096) / METADATA_PER_CURSOR
}

/// Checks the name of a topic. The internal topics of the nodes, which begin with `_`, pass too.
fn check_name(topic: &str) -> Result<(), LogError> {
    match topic.strip_prefix('_') {
        Some(name) if check_topic_name(name).is_ok() => Ok(()),
        _ => check_topic_name(topic),
    }
}

/// Refuses invalid topic names, and topics whose names begin with `_`: clients cannot have cursors in them.
pub(crate) fn check_cursors(topic: &str) -> Result<(), LogError> {
    check_name(topic)?;
    check_not_people(topic, "changed")?;
    if topic.starts_with('_') { Err(written_by_nodes(topic)) } else { Ok(()) }
}

/// Refuses the topics of the nodes whose retention is fixed: all but the audit log.
pub(crate) fn check_retention(topic: &str) -> Result<(), LogError> {
    if topic == crate::security::audit::TOPIC { Ok(()) } else { check_cursors(topic) }
}

/// Refuses to add partitions to a topic that clients can only read. For a service, the error has the remedy.
pub(crate) fn check_growable(registry: &Registry, name: &str, total: u32) -> Result<(), LogError> {
    check_not_people(name, "changed")?;

    let log = registry.log()?;
    if let Some(topic) = log.topic(name).filter(|topic| topic.service.as_deref() == Some(name)) {
        topic.check_growth(total, log.limits().partitions)?;
    }
    check_writable(registry, name)
}

/// Refuses topics that clients can only read. They cannot append to them, create them or delete them.
pub(crate) fn check_writable(registry: &Registry, topic: &str) -> Result<(), LogError> {
    check_cursors(topic)?;
    if topic == alerts::TOPIC {
        return Err(written_by_nodes(topic));
    }
    if registry.is_service_topic(registry.log()?, topic) {
        let why = "is the topic of a service and holds its data: only commands to the service change it";
        return Err(LogError::Invalid(format!("{topic} {why}")));
    }
    Ok(())
}

fn written_by_nodes(topic: &str) -> LogError {
    LogError::Invalid(format!("{topic} is a topic of the nodes: clients can only read it"))
}

/// The partition for an append, and its number: `partition` if given, otherwise the partition of the keys.
pub(crate) fn to_append(
    log: &Log,
    topic: &str,
    partition: Option<u32>,
    records: &[NewRecord],
) -> Result<(u32, Partition), LogError> {
    let number = match partition {
        Some(number) => number,
        None => log.partition_of(topic, records)?,
    };
    Ok((number, log.partition(topic, number)?))
}

/// Finds a topic. If this node does not know it, updates the cluster map and looks again. So `UnknownTopic` is a definite answer.
pub(crate) async fn find_topic(log: &Log, name: &str) -> Result<Topic, LogError> {
    match log.find_topic(name) {
        Err(LogError::UnknownTopic(_)) => {
            log.offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await?;
            log.find_topic(name)
        }
        found => found,
    }
}

/// Adds partitions until a topic has `total`, and waits for their leaders. An older partition may be down meanwhile.
pub(crate) async fn add_partitions(log: &Log, name: &str, total: u32) -> Result<Topic, LogError> {
    let before = log.partition_count(name).unwrap_or(0);
    let grown = log.add_partitions(name, total).await?;
    await_leaders_from(log, &grown, before).await;
    Ok(grown)
}

/// Waits until this node knows the leaders of a new topic.
pub(crate) async fn await_leaders(log: &Log, topic: &Topic) {
    await_leaders_from(log, topic, 0).await;
}

async fn await_leaders_from(log: &Log, topic: &Topic, first: u32) {
    let began = Instant::now();
    while (first..topic.partitions.len() as u32).any(|partition| lacks_leader(log, &topic.name, partition)) {
        if began.elapsed() > LEADER_TIMEOUT {
            return tracing::warn!(topic = %topic.name, after = ?LEADER_TIMEOUT, "a partition still has no leader");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether a partition is still opening on this node, or has no known leader.
fn lacks_leader(log: &Log, topic: &str, partition: u32) -> bool {
    let is_opening = matches!(log.partition(topic, partition), Err(LogError::Unavailable(_)));
    is_opening || log.leadership(topic, partition).is_ok_and(|known| known.leader.is_none())
}

/// The gRPC address of a node, if known.
pub(crate) fn grpc_address(log: &Log, node: NodeId) -> Option<String> {
    log.nodes().into_iter().find(|known| known.id == node).map(|known| known.grpc).filter(|address| !address.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_of_the_nodes_have_no_cursors_of_clients() {
        let refusal = |topic: &str| check_cursors(topic).expect_err(topic).to_string();
        for topic in ["_cluster", "_audit"] {
            assert_eq!(refusal(topic), format!("{topic} is a topic of the nodes: clients can only read it"));
        }
        let long = refusal(&format!("_{}", "x".repeat(1 << 20)));
        assert!(long.contains("is not a topic name") && long.len() < 300, "the name is cut: {long}");
        assert_eq!(check_cursors("alerts"), Ok(()));
    }
}
