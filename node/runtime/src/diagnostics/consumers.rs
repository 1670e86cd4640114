//! The lag of cursors and services. The leader of a partition reports its cursors, and what its service has read.
use super::lock;
use crate::registry::Registry;
use corduroy_log::{Consistency, Log, Offset, Partition, PartitionId, Timestamp, world::Clock as _};
use corduroy_proto::v1::ConsumerPosition;
use futures::future::join_all;
use std::{cmp::Reverse, collections::HashMap, sync::Mutex, time::Duration};
use tokio::time::{Instant, timeout, timeout_at};

/// Positions in one answer, at most. With the longest names they have 3.5 MB.
const MAX_POSITIONS: usize = 10_000;
/// Time to ask where a source ends, and again to read the times of all oldest unread records. The rest is unknown.
const TIME_LIMIT: Duration = Duration::from_millis(500);

/// The log times of the oldest unread records at the last question. So a consumer that has stopped costs one read.
#[derive(Default)]
pub(super) struct Consumers(Mutex<HashMap<(PartitionId, Offset), Timestamp>>);

/// A position, and the first record from there on that is kept.
type Unread = (ConsumerPosition, (PartitionId, Offset));

impl Consumers {
    /// The positions that are furthest behind, and the number of the others.
    pub(super) async fn positions(&self, log: &Log, registry: &Registry) -> (Vec<ConsumerPosition>, u64) {
        let led: Vec<Partition> = log.partitions().into_iter().filter(|here| here.leader_term().is_some()).collect();
        let mut all = of_services(log, registry, &led).await;
        let mut omitted = 0;
        for partition in &led {
            all.extend(of_cursors(partition).await);
            if all.len() > MAX_POSITIONS {
                all.sort_by_key(|(position, _)| (position.partition.is_none(), Reverse(position.lag)));
                omitted += all.drain(MAX_POSITIONS..).count() as u64;
            }
        }
        all.sort_by_key(|(position, _)| Reverse(position.lag));

        let known = lock(&self.0).clone();
        let mut times = HashMap::new();
        let deadline = Instant::now() + TIME_LIMIT;
        for (position, first) in all.iter_mut().filter(|(position, _)| position.lag > Some(0)) {
            let mut time = times.get(first).or(known.get(first)).copied();
            if time.is_none() && Instant::now() < deadline {
                time = timeout_at(deadline, time_of(log, position, first.1)).await.ok().flatten();
            }
            times.extend(time.map(|time| (*first, time)));
            position.lag_time = time.map(|time| log.env().clock.now().0.saturating_sub(time.0));
        }
        *lock(&self.0) = times;
        (all.into_iter().map(|(position, _)| position).collect(), omitted)
    }
}

/// Completes a position. `bounds`: the start and the end of what it reads, if they are known.
fn unread(position: ConsumerPosition, source: PartitionId, bounds: Option<(Offset, Offset)>) -> Unread {
    let first = bounds.map_or(0, |(start, _)| start).max(position.offset);
    let lag = bounds.map(|(_, end)| end.saturating_sub(first));
    let lag_time = lag.filter(|lag| *lag == 0);
    (ConsumerPosition { lag, lag_time, missed: first - position.offset, ..position }, (source, first))
}

async fn of_cursors(partition: &Partition) -> Vec<Unread> {
    let cursors = partition.cursors(Consistency::Stale).await.unwrap_or_default();
    let info = partition.info();
    let position = |(name, cursor): (String, corduroy_log::Cursor)| {
        let topic = info.topic.clone();
        let position =
            ConsumerPosition { name, topic, source: info.partition, offset: cursor.offset, ..Default::default() };
        unread(position, info.id, Some((info.start, info.end)))
    };
    cursors.into_iter().map(position).collect()
}

async fn of_services(log: &Log, registry: &Registry, led: &[Partition]) -> Vec<Unread> {
    let mut asked = Vec::new();
    for partition in led {
        let info = partition.info();
        for topic in registry.listens(&info.topic).iter().filter_map(|name| log.topic(name)) {
            for source in 0..topic.partitions.len() as u32 {
                let id = PartitionId::new(topic.id, source);
                let position = ConsumerPosition {
                    name: info.topic.clone(),
                    partition: Some(info.partition),
                    topic: topic.name.clone(),
                    source,
                    offset: partition.source_offset(id),
                    ..ConsumerPosition::default()
                };
                asked.push(async move {
                    let bounds = timeout(TIME_LIMIT, log.offsets(&position.topic, source, Consistency::Stale)).await;
                    unread(position, id, bounds.ok().and_then(Result::ok))
                });
            }
        }
    }
    join_all(asked).await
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
