//! The lag of consumers. The leader of a partition reports the *cursors* (committed offsets) that are stored in it, also those of
//! projections. If the partition belongs to a service, it also reports how far that has read its *sources*, the topics that it listens
//! to. Other consumers, such as webhooks, are reported by the node that runs them.
use super::lock;
use crate::{
    engine::{calls::Services, projection::ConsumerOffset, registry::Registry},
    security::access::{consumer_of, take_turns_by_owner},
};
use corduroy_log::{Consistency, Log, NodeId, Offset, Partition, PartitionId, ProjectionCursor, Timestamp};
use corduroy_proto::v1::ConsumerPosition;
use futures::future::{BoxFuture, join_all};
use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::{Instant, timeout, timeout_at};

/// Positions in one answer, at most. With the longest names they have 3.8 MB.
const MAX_POSITIONS: usize = 7000;
/// Time limit for each of two phases: asking for the end offsets of the sources, and reading the times of the oldest unread records.
/// Values that take longer are reported as unknown.
const TIME_LIMIT: Duration = Duration::from_millis(500);

pub(crate) type ListConsumers = Arc<dyn Fn(Services) -> BoxFuture<'static, Vec<ConsumerOffset>> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Consumers {
    of_program: Mutex<Vec<ListConsumers>>,
    /// Caches the log times of the oldest unread records from the last request. So the record at which a consumer has stopped is
    /// read only once.
    times: Mutex<HashMap<RecordId, Timestamp>>,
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

    async fn of_program(&self, services: &Services) -> impl Iterator<Item = ConsumerPosition> + use<> {
        let lists: Vec<_> = lock(&self.of_program).iter().map(|list| list(services.clone())).collect();
        join_all(lists).await.concat().into_iter().map(to_position)
    }

    /// The positions of the consumers that this node reports.
    pub(super) async fn positions(&self, log: &Log, services: &Services) -> Positions {
        let led: Vec<Partition> = log.partitions().into_iter().filter(|here| here.leader_term().is_some()).collect();
        let mut running = of_services(log, &services.registry, &led);
        running.extend(self.of_program(services).await);
        let mut all = with_bounds(log, running).await;

        let members: Vec<NodeId> = log.members().iter().map(|member| member.address.id).collect();
        let mut omitted = 0;
        for partition in &led {
            all.extend(of_cursors(partition, &members).await);
            if all.len() > MAX_POSITIONS {
                all = by_priority(all);
                omitted += all.drain(MAX_POSITIONS..).count() as u64;
            }
        }

        let mut all = by_priority(all);
        self.add_lag_times(log, &mut all).await;
        all.sort_by_key(|unread| Reverse(unread.position.lag));
        Positions { furthest_behind: all.into_iter().map(|unread| unread.position).collect(), omitted }
    }

    /// Sets the age of the oldest unread record in each position that lags, as far as [`TIME_LIMIT`] allows.
    async fn add_lag_times(&self, log: &Log, all: &mut [Unread]) {
        let known = lock(&self.times).clone();
        let mut times: HashMap<RecordId, Timestamp> = HashMap::new();
        let deadline = Instant::now() + TIME_LIMIT;

        for Unread { position, first } in all.iter_mut().filter(|unread| unread.position.lag > Some(0)) {
            let mut time = times.get(first).or(known.get(first)).copied();
            if time.is_none() && Instant::now() < deadline {
                time = timeout_at(deadline, time_of(log, position, first.offset)).await.ok().flatten();
            }
            times.extend(time.map(|time| (*first, time)));
            position.lag_time = time.map(|time| log.env().clock.now().0.saturating_sub(time.0));
        }

        *lock(&self.times) = times;
    }
}

/// Orders positions for limits on their number and on the time: cursors come last, and their owners take turns.
fn by_priority(mut all: Vec<Unread>) -> Vec<Unread> {
    all.sort_by_key(|Unread { position, .. }| (position.kind == "cursor", Reverse(position.lag)));
    take_turns_by_owner(all, |Unread { position, .. }| (position.kind == "cursor").then(|| consumer_of(&position.name)))
}

fn to_position(ConsumerOffset { kind, name, topic, partition, offset }: ConsumerOffset) -> ConsumerPosition {
    ConsumerPosition { kind: kind.into(), name, topic, source: partition, offset, ..Default::default() }
}

/// Completes a position with its lag, and with the number of records that it has missed.
fn unread(position: ConsumerPosition, source: &Source) -> Unread {
    let first = source.bounds.as_ref().map_or(0, |kept| kept.start).max(position.offset);
    let lag = source.bounds.as_ref().map(|kept| kept.end.saturating_sub(first));
    let lag_time = lag.filter(|lag| *lag == 0);
    Unread {
        position: ConsumerPosition { lag, lag_time, missed: first - position.offset, ..position },
        first: RecordId { partition: source.id, offset: first },
    }
}

/// Leaves out the projections of nodes that have left the cluster.
async fn of_cursors(partition: &Partition, members: &[NodeId]) -> Vec<Unread> {
    let cursors = partition.cursors(Consistency::Stale).await.unwrap_or_default();
    let info = partition.info();
    let source = Source { id: info.id, bounds: Some(info.start..info.end) };

    let positions = cursors.into_iter().filter_map(|(name, cursor)| {
        let (kind, name) = match ProjectionCursor::parse(&name) {
            Some(projection) if projection.node.is_some_and(|node| !members.contains(&node)) => return None,
            Some(projection) => ("projection", projection.to_string()),
            None => ("cursor", name),
        };
        let topic = info.topic.clone();
        Some(to_position(ConsumerOffset { kind, name, topic, partition: info.partition, offset: cursor.offset }))
    });
    positions.map(|position| unread(position, &source)).collect()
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
