//! The lag of consumers. The leader of a partition reports the *cursors* (committed offsets) that are stored in it, also those of
//! projections. If the partition belongs to a service, it also reports how far that has read its *sources*, the topics that it listens
//! to. It reports the groups that subscribe to the partition and have no cursor in it like cursors. Other consumers, such as
//! webhooks, are reported by the node that runs them.
use super::lock;
use crate::{
    engine::{calls::Services, projection::ConsumerOffset, registry::Registry},
    groups::{self, Lag},
    security::access::{consumer_of, take_turns_by_owner},
};
use corduroy_log::{
    Consistency, Log, NodeId, Offset, Partition, PartitionId, ProjectionCursor, Timestamp,
    world::{Instant, timeout, timeout_at},
};
use corduroy_proto::{
    groups::{GroupSummary, SubscribedTopic},
    v1::{ConsumerPosition, PausedConsumer},
};
use futures::future::{BoxFuture, join, join_all};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, HashSet},
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

/// Positions in one answer, at most. With the longest names they have 3.8 MB.
const MAX_POSITIONS: usize = 7000;
/// Groups of one consumer that are reported for a topic, at most. They need no cursors, so the quota of cursors does not limit them.
const MAX_SUBSCRIBERS: usize = 1000;
/// Time limit for each of two phases: asking other nodes for the groups and the end offsets of the sources, and reading the times of
/// unread records. Values that take longer are reported as unknown.
const TIME_LIMIT: Duration = Duration::from_millis(500);

pub(crate) type ListConsumers = Arc<dyn Fn(Services) -> BoxFuture<'static, Vec<ConsumerOffset>> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Consumers {
    of_program: Mutex<Vec<ListConsumers>>,
    /// Caches the log times of the oldest unread records from the last request. So the record at which a consumer has stopped is
    /// read only once.
    times: Mutex<HashMap<RecordId, Timestamp>>,
    /// The last answer of the coordinator of groups. It is used while that does not answer, so that no alert ends.
    subscribers: Mutex<Arc<Subscribers>>,
}

/// The groups that subscribe to each topic.
type Subscribers = HashMap<String, TopicSubscribers>;

#[derive(Default)]
struct TopicSubscribers {
    listed: Vec<Subscriber>,
    /// Number of those beyond [`MAX_SUBSCRIBERS`].
    omitted: u64,
}

struct Subscriber {
    group: String,
    since: Timestamp,
}

/// The positions that one node reports.
pub(super) struct Positions {
    pub(super) furthest_behind: Vec<ConsumerPosition>,
    /// Number of the other positions.
    pub(super) omitted: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct RecordId {
    partition: PartitionId,
    offset: Offset,
}

/// A position, and the first record from there on that is kept.
struct Unread {
    position: ConsumerPosition,
    first: RecordId,
    /// For a group without a cursor: when it subscribed.
    since: Option<Timestamp>,
}

/// A partition that consumers read.
struct Source {
    id: PartitionId,
    /// The offsets that it keeps. `None`: unknown.
    bounds: Option<Range<Offset>>,
}

impl Consumers {
    pub(crate) fn add(&self, list: ListConsumers) {
        lock(&self.of_program).push(list);
    }

    /// The offsets of the consumers that the program runs on this node.
    pub(super) async fn of_program(&self, services: &Services) -> Vec<ConsumerOffset> {
        let lists: Vec<_> = lock(&self.of_program).iter().map(|list| list(services.clone())).collect();
        join_all(lists).await.concat()
    }

    /// The positions of the consumers that this node reports.
    pub(super) async fn positions(&self, log: &Log, services: &Services, of_program: &[ConsumerOffset]) -> Positions {
        let led: Vec<Partition> = log.partitions().into_iter().filter(|here| here.leader_term().is_some()).collect();
        let mut running = of_services(log, &services.registry, &led);
        running.extend(of_program.iter().cloned().map(to_position));
        let (mut all, subscribers) = join(with_bounds(log, running), self.subscribers(log, &services.registry)).await;

        let members: Vec<NodeId> = log.members().iter().map(|member| member.address.id).collect();
        let mut omitted = 0;
        for partition in &led {
            let subscribers = subscribers.get(&partition.info().topic);
            omitted += subscribers.map_or(0, |subscribers| subscribers.omitted);
            let listed = subscribers.map_or(&[][..], |subscribers| &subscribers.listed);
            all.extend(of_cursors(partition, &members, listed).await);
            if all.len() > MAX_POSITIONS {
                all = by_priority(all);
                omitted += all.drain(MAX_POSITIONS..).count() as u64;
            }
        }

        let mut all = by_priority(all);
        let deadline = Instant::now() + TIME_LIMIT;
        self.add_lag_times(log, &mut all, deadline).await;
        count_records_since_subscriptions(log, &mut all, deadline).await;
        all.sort_by_key(|unread| Reverse(max_lag(&unread.position)));
        Positions { furthest_behind: all.into_iter().map(|unread| unread.position).collect(), omitted }
    }

    /// Asks the coordinator which groups subscribe to which topics.
    async fn subscribers(&self, log: &Log, registry: &Registry) -> Arc<Subscribers> {
        if log.leadership(groups::TOPIC, 0).is_ok_and(|known| known.leader.is_some())
            && let Ok(groups) = registry.groups()
            && let Ok(Ok(list)) = timeout(TIME_LIMIT, groups.list()).await
        {
            *lock(&self.subscribers) = Arc::new(by_topic(&list));
        }
        lock(&self.subscribers).clone()
    }

    /// Sets the age of the oldest unread record in each position that lags, as far as the deadline allows. A group without a cursor
    /// is behind at most since it subscribed.
    async fn add_lag_times(&self, log: &Log, all: &mut [Unread], deadline: Instant) {
        let known = lock(&self.times).clone();
        let mut times: HashMap<RecordId, Timestamp> = HashMap::new();

        for Unread { position, first, since } in all.iter_mut().filter(|unread| max_lag(&unread.position) > Some(0)) {
            let mut time = times.get(first).or(known.get(first)).copied();
            if time.is_none() && Instant::now() < deadline {
                time = timeout_at(deadline, time_of(log, position, first.offset)).await.ok().flatten();
            }
            times.extend(time.map(|time| (*first, time)));

            let waits_since = time.map(|time| time.max(since.unwrap_or_default()));
            position.lag_time = waits_since.map(|time| log.env().clock.now().0.saturating_sub(time.0));
        }

        *lock(&self.times) = times;
    }
}

/// Orders positions for limits on their number and on the time: cursors come last, and their owners take turns.
fn by_priority(mut all: Vec<Unread>) -> Vec<Unread> {
    all.sort_by_key(|Unread { position, .. }| (position.kind == "cursor", Reverse(max_lag(position))));
    take_turns_by_owner(all, |Unread { position, .. }| (position.kind == "cursor").then(|| consumer_of(&position.name)))
}

fn by_topic(groups: &[GroupSummary]) -> Subscribers {
    let mut subscribers = Subscribers::new();
    let mut counts = HashMap::<(&str, &str), usize>::new();
    for GroupSummary { name, subscribed, .. } in groups {
        for SubscribedTopic { topic, since, .. } in subscribed {
            let count = counts.entry((consumer_of(name), topic.as_str())).or_default();
            *count += 1;

            let of_topic = subscribers.entry(topic.clone()).or_default();
            if *count > MAX_SUBSCRIBERS {
                of_topic.omitted += 1;
            } else {
                of_topic.listed.push(Subscriber { group: name.clone(), since: Timestamp(*since) });
            }
        }
    }
    subscribers
}

/// The most records that a consumer may have to process.
fn max_lag(position: &ConsumerPosition) -> Option<u64> {
    position.max_lag.or(position.lag)
}

/// Raises the lower end of the lag of groups without a cursor, as far as the deadline allows. Until then it is 0.
async fn count_records_since_subscriptions(log: &Log, all: &mut [Unread], deadline: Instant) {
    for Unread { position, first, since } in all {
        let Some(records) = position.max_lag.filter(|_| Instant::now() < deadline) else { continue };
        let kept = first.offset..first.offset + records;

        let counted =
            timeout_at(deadline, Lag::without_cursor(log, &position.topic, position.source, &kept, *since)).await;
        if let Ok(lag) = counted {
            position.lag = Some(lag.records);
            position.offset = kept.end - lag.records;
        }
    }
}

/// The consumers that are paused, each once.
pub(super) fn paused(offsets: &[ConsumerOffset]) -> Vec<PausedConsumer> {
    let pauses = offsets.iter().filter_map(|read| Some(((read.kind, &read.name), read.pause.as_ref()?)));
    let paused = BTreeMap::from_iter(pauses).into_iter().map(|((kind, name), pause)| PausedConsumer {
        consumer: format!("{kind} {name}"),
        reason: pause.reason.clone(),
        advice: pause.advice.clone(),
    });
    paused.collect()
}

/// The consumers that repeat a failed attempt, each once, as clauses. A paused one repeats nothing.
pub(super) fn failing(offsets: &[ConsumerOffset]) -> Vec<String> {
    let running = offsets.iter().filter(|read| read.pause.is_none());
    let failures = running.filter_map(|read| Some(((read.kind, &read.name), read.failure.as_ref()?)));
    let failing = BTreeMap::from_iter(failures).into_iter();
    failing.map(|((kind, name), error)| format!("{kind} {name} has failed, and is retried: {error}")).collect()
}

fn to_position(ConsumerOffset { kind, name, topic, partition, offset, .. }: ConsumerOffset) -> ConsumerPosition {
    ConsumerPosition { kind: kind.into(), name, topic, source: partition, offset, ..Default::default() }
}

/// Completes a position with its lag, and with the number of records that it has missed.
fn unread(position: ConsumerPosition, source: &Source) -> Unread {
    let lag = source.bounds.as_ref().map(|kept| Lag::at(position.offset, kept));
    with_lag(position, source.id, lag)
}

/// `lag`: `None` if it is unknown.
fn with_lag(mut position: ConsumerPosition, partition: PartitionId, lag: Option<Lag>) -> Unread {
    if let Some(Lag { records, max_records, missed, .. }) = lag {
        position = ConsumerPosition { lag: Some(records), max_lag: max_records, missed, ..position };
        position.lag_time = max_lag(&position).filter(|lag| *lag == 0);
    }

    let offset = lag.map_or(position.offset, |lag| lag.oldest);
    Unread { position, first: RecordId { partition, offset }, since: None }
}

/// The cursors of a partition, and its subscribers that have none. Leaves out the projections of nodes that have left the cluster.
async fn of_cursors(partition: &Partition, members: &[NodeId], subscribers: &[Subscriber]) -> Vec<Unread> {
    let cursors = partition.cursors(Consistency::Stale).await.unwrap_or_default();
    let info = partition.info();
    let kept = info.start..info.end;
    let position = |kind, name, offset| {
        to_position(ConsumerOffset {
            kind,
            name,
            topic: info.topic.clone(),
            partition: info.partition,
            offset,
            pause: None,
            failure: None,
        })
    };

    let uncommitted = subscribers.iter().filter(|subscriber| !cursors.contains_key(&subscriber.group));
    let mut all = Vec::from_iter(uncommitted.map(|Subscriber { group, since }| {
        let lag = Lag::uncommitted(kept.end, &kept);
        Unread { since: Some(*since), ..with_lag(position("cursor", group.clone(), kept.end), info.id, Some(lag)) }
    }));

    let positions = cursors.into_iter().filter_map(|(name, cursor)| {
        let (kind, name) = match ProjectionCursor::parse(&name) {
            Some(projection) if projection.node.is_some_and(|node| !members.contains(&node)) => return None,
            Some(projection) => ("projection", projection.to_string()),
            None => ("cursor", name),
        };
        Some(position(kind, name, cursor.offset))
    });
    let source = Source { id: info.id, bounds: Some(kept) };
    all.extend(positions.map(|position| unread(position, &source)));
    all
}

fn of_services(log: &Log, registry: &Registry, led: &[Partition]) -> Vec<ConsumerPosition> {
    let mut all = Vec::new();
    for partition in led {
        let info = partition.info();
        for topic in registry.listens(&info.topic).iter().filter_map(|name| log.topic(name)) {
            all.extend((0..topic.partitions.len() as u32).map(|source| ConsumerPosition {
                kind: "service".into(),
                name: info.topic.clone(),
                partition: Some(info.partition),
                topic: topic.name.clone(),
                source,
                offset: partition.source_offset(PartitionId::new(topic.id, source)),
                ..ConsumerPosition::default()
            }));
        }
    }
    all
}

/// Completes positions in partitions that may be on other nodes. Asks once for each partition.
async fn with_bounds(log: &Log, positions: Vec<ConsumerPosition>) -> Vec<Unread> {
    let source_of = |position: &ConsumerPosition| (position.topic.clone(), position.source);
    let ask = |(topic, number): (String, u32)| async move {
        let id = PartitionId::new(log.topic(&topic)?.id, number);
        let bounds = timeout(TIME_LIMIT, log.offsets(&topic, number, Consistency::Stale)).await;
        Some(((topic, number), Source { id, bounds: bounds.ok().and_then(Result::ok) }))
    };
    let sources: HashSet<_> = positions.iter().map(source_of).collect();
    let known: HashMap<_, _> = join_all(sources.into_iter().map(ask)).await.into_iter().flatten().collect();

    let complete = |position| known.get(&source_of(&position)).map(|source| unread(position, source));
    positions.into_iter().filter_map(complete).collect()
}

/// The log time of a record of the partition that a consumer reads.
async fn time_of(
    log: &Log,
    ConsumerPosition { topic, source, .. }: &ConsumerPosition,
    offset: Offset,
) -> Option<Timestamp> {
    match log.partition(topic, *source) {
        Ok(here) => Some(here.read(offset, 1, 1, Consistency::Stale).await.ok()?.records.first()?.time),
        Err(_) => Some(log.subscribe(topic, *source, offset).ok()?.next_batches().await.ok()?.first()?.batch.time()),
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests;
