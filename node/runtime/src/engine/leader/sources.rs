//! Reads the *sources* of a service (the partitions of the topics that it listens to) for the leader of one of its partitions, and
//! tracks the cursor of each: the next offset to read. One task per source decodes the events and *routes* them, which turns them
//! into commands. The leader gets only the events that have commands for its partition.
use super::{
    LeaderMessage,
    executor::{Executor, RoutedEvent, Router, StepResult},
    loop_monitor::{LoopMonitor, LoopReporter},
};
use corduroy_log::{
    Log, LogError, PartitionId, PlacedBatch, Record, Subscription,
    batch::BatchError,
    world::{self, Instant, TaskHandle},
};
use corduroy_proto::runtime as pb;
use futures::FutureExt as _;
use openraft_rt::Select2;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Reads of one source that may be in progress or wait to be executed.
const READ_AHEAD: usize = 2;
/// How long events that are marked `can_wait` are collected. An event without that mark ends the wait at once.
const COLLECT_TIME: Duration = Duration::from_millis(50);
/// A read is sent to the leader once its records and their commands have this many bytes.
const MAX_COLLECTED_BYTES: usize = 256 << 10;
/// Cursors of events that had no effect here are written after this time, or earlier with the next batch that is not
/// empty.
const CURSOR_DELAY: Duration = Duration::from_millis(200);

/// A reader that gets no answer pauses before it asks the next replica. That pause doubles at most this many times.
const BACKOFF_DOUBLINGS: u32 = 8;

/// A read of a source.
pub(crate) struct SourceEvents {
    source: PartitionId,
    /// The events that are not executed yet. Their effects may need several command batches.
    events: VecDeque<RoutedEvent>,
    /// The offset after the last record that was read.
    end: u64,
    _permit: OwnedSemaphorePermit,
}

/// What all readers of a partition share.
#[derive(Clone)]
pub(crate) struct ReaderContext {
    /// Name of the reading partition, such as `order/0`.
    pub(crate) name: String,
    pub(crate) log: Log,
    /// Mailbox of the leader, which gets the events.
    pub(crate) mailbox: mpsc::UnboundedSender<LeaderMessage>,
    pub(crate) loops: LoopMonitor,
    /// First pause before a reader that gets nothing asks another replica.
    pub(crate) backoff: Duration,
}

/// The sources of a partition, during one term of its leader.
pub(crate) struct Sources {
    context: ReaderContext,
    /// Next offset of each source, according to the batches written so far.
    written: BTreeMap<PartitionId, u64>,
    /// Next offset of each source, according to the executed events.
    read: BTreeMap<PartitionId, u64>,
    /// The tasks that read.
    readers: BTreeMap<PartitionId, TaskHandle<()>>,
    events: VecDeque<SourceEvents>,
    /// When `read` first got ahead of `written`.
    unwritten_since: Option<Instant>,
}

impl Sources {
    /// Continues at these cursors.
    pub(crate) fn new(context: ReaderContext, cursors: BTreeMap<PartitionId, u64>) -> Self {
        let readers = BTreeMap::new();
        let events = VecDeque::new();
        Sources { context, written: cursors.clone(), read: cursors, readers, events, unwritten_since: None }
    }

    /// Starts to read a source, unless that already happens. Call it regularly, because a reader may have ended.
    pub(crate) fn follow(&mut self, topic: &str, source: PartitionId, router: &Router) {
        let ReaderContext { name, loops, .. } = &self.context;
        let name = format!("{name} reads {topic}/{}", source.partition());
        match self.readers.get_mut(&source).map(|reader| reader.now_or_never()) {
            Some(None) => return,
            Some(Some(Err(error))) => loops.record_panic(name.clone(), error.to_string()),
            Some(Some(Ok(()))) | None => {}
        }

        let from = self.read.get(&source).copied().unwrap_or_default();
        let reporter = loops.register(name, true);
        let reading = read_source(self.context.clone(), topic.into(), source, from, router.clone(), reporter);
        self.readers.insert(source, world::spawn(reading));
    }

    /// Adds events to be executed.
    pub(crate) fn push(&mut self, events: SourceEvents) {
        self.events.push_back(events);
    }

    /// Whether no events wait to be executed.
    pub(crate) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Executes events until the draft (the next batch) is full.
    pub(crate) fn fill(&mut self, executor: &mut Executor) -> StepResult {
        while !executor.is_full() {
            let Some(read) = self.events.front_mut() else { break };
            let source = read.source;
            let end = read.end;
            let Some(event) = read.events.pop_front() else {
                self.events.pop_front();
                self.advance(source, end);
                continue;
            };

            let offset = event.source.offset;
            // A reader that was started again repeats the events that were waiting.
            let is_new = self.read.get(&source).is_none_or(|next| offset >= *next);
            if is_new && executor.execute_routed(event) == StepResult::Poison {
                return StepResult::Poison;
            }
            self.advance(source, offset + 1);
        }
        StepResult::Added
    }

    fn advance(&mut self, source: PartitionId, to: u64) {
        let read = self.read.entry(source).or_default();
        if to > *read {
            *read = to;
            self.unwritten_since.get_or_insert_with(Instant::now);
        }
    }

    /// Time until the cursors have to be written, even without anything else to write. `None`: they have not advanced.
    pub(crate) fn cursors_due_in(&self) -> Option<Duration> {
        Some(CURSOR_DELAY.saturating_sub(self.unwritten_since.as_ref()?.elapsed()))
    }

    /// Returns the offsets that were read since the last batch, for the next batch.
    pub(crate) fn take_ranges(&mut self) -> BTreeMap<PartitionId, Range<u64>> {
        let mut ranges = BTreeMap::new();
        for (source, read) in &self.read {
            let written = self.written.entry(*source).or_default();
            if read > written {
                ranges.insert(*source, *written..*read);
                *written = *read;
            }
        }
        self.unwritten_since = None;
        ranges
    }
}

/// The records of a source on their way to the leader. No I/O.
struct Collector {
    topic: Arc<str>,
    partition: u32,
    router: Router,
    batches: VecDeque<PlacedBatch>,
    /// The remaining records of the batch before `batches`.
    records: VecDeque<Record>,
    /// Offset of the next record to route.
    next: u64,
}

/// The events of the next read.
#[derive(Default)]
struct Collected {
    events: VecDeque<RoutedEvent>,
    bytes: usize,
    /// The read is full, or has an event that cannot wait.
    is_due: bool,
}

/// A batch that this build cannot decode. Its keys are unknown, so it cannot become dead letters, and it must not be skipped.
#[derive(Debug, thiserror::Error)]
#[error("cannot decode the batch of {topic}/{partition} at offset {offset}: {why}")]
struct UndecodableBatch {
    topic: Arc<str>,
    partition: u32,
    offset: u64,
    why: BatchError,
}

impl Collector {
    fn new(topic: Arc<str>, partition: u32, router: Router, next: u64) -> Self {
        Collector { topic, partition, router, batches: VecDeque::new(), records: VecDeque::new(), next }
    }

    fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.records.is_empty()
    }

    /// Routes records until none is left or the read is full.
    fn route(&mut self, read: &mut Collected) -> Result<(), UndecodableBatch> {
        let Collector { topic, partition, router, batches, records, next } = self;
        while read.bytes < MAX_COLLECTED_BYTES {
            if let Some(record) = records.pop_front() {
                let offset = record.offset;
                let source =
                    pb::SourceCause { topic: topic.to_string(), partition: *partition, offset, time: record.time.0 };
                let event = router(source, record);
                *next = offset + 1;
                if event.bytes > 0 {
                    read.bytes += event.bytes;
                    read.is_due |= !event.can_wait;
                    read.events.push_back(event);
                }
            } else if let Some(placed) = batches.front() {
                let undecodable =
                    |why| UndecodableBatch { topic: topic.clone(), partition: *partition, offset: placed.base, why };
                *records = placed.records(*next).map_err(undecodable)?.into();
                read.bytes += placed.batch.bytes().len();
                batches.pop_front();
            } else {
                return Ok(());
            }
        }

        read.is_due = true;
        Ok(())
    }
}

/// Routes records into a read until it is due, or the subscription fails.
async fn collect(
    collector: &mut Collector,
    subscription: &mut Subscription,
    read: &mut Collected,
) -> Result<(), UndecodableBatch> {
    loop {
        collector.route(read)?;
        if read.is_due {
            return Ok(());
        }
        let Ok(more) = subscription.next_batches().await else { return Ok(()) };
        collector.batches.extend(more);
    }
}

/// Reads a source ahead of the leader, until its mailbox is closed or the subscription fails. Collects events that can
/// wait, so that they are executed together.
async fn read_source(
    context: ReaderContext,
    topic: Arc<str>,
    source: PartitionId,
    from: u64,
    router: Router,
    reporter: LoopReporter,
) {
    let ReaderContext { name, log, mailbox, backoff, .. } = context;
    let ahead = Arc::new(Semaphore::new(READ_AHEAD));
    let Ok(subscription) = log.subscribe(&topic, source.partition(), from) else { return };
    let mut subscription = subscription.with_retry_pauses(backoff, backoff * 2_u32.pow(BACKOFF_DOUBLINGS));
    let mut collector = Collector::new(topic.clone(), source.partition(), router, from);

    // Ends with a reason if this source can never be read any further.
    let reading = async {
        loop {
            let at = collector.next;
            reporter.report(true, format!("at offset {at}"));
            let _permit = ahead.clone().acquire_owned().await.ok()?;
            if collector.is_empty() {
                match subscription.next_batches().await {
                    // Retention deletes only records that all listening services have read, so this service began to listen after
                    // the deletion. It must not skip events.
                    Err(error @ LogError::Trimmed { .. }) => {
                        return Some(format!("it needs all events from offset {at} on: {error}"));
                    }
                    batches => collector.batches.extend(batches.ok()?),
                }
            }

            let mut read = Collected::default();
            let collected = world::timeout(COLLECT_TIME, collect(&mut collector, &mut subscription, &mut read)).await;
            let end = if collector.is_empty() { subscription.next_offset() } else { collector.next };
            mailbox.send(LeaderMessage::Events(SourceEvents { source, events: read.events, end, _permit })).ok()?;
            if let Ok(Err(why)) = collected {
                return Some(format!("this build {why}"));
            }
        }
    };

    let ended = world::select2(pin!(mailbox.closed()), pin!(reading)).await;
    if let Select2::Second(Some(why)) = ended {
        let why = format!("{name} cannot listen to {topic}, because {why}");
        tracing::error!("{why}");
        reporter.report(false, why);
        mailbox.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use corduroy_log::{
        Limits, NewRecord, Timestamp,
        batch::{Batch, BatchError},
    };

    /// Each value is the size of its commands in KiB. Events of odd sizes cannot wait.
    fn collector(sizes: &[u8]) -> Collector {
        let router: Router = Arc::new(|source, record| {
            let size = usize::from(record.value[0]);
            RoutedEvent { source, inputs: Ok(Vec::new()), bytes: size << 10, can_wait: size % 2 == 0 }
        });
        let records: Vec<_> = sizes.iter().map(|size| NewRecord::new(vec![*size])).collect();
        let batch = Batch::encode(&records, &Limits::default(), Timestamp(1)).expect("a small batch");
        Collector { batches: [PlacedBatch { base: 0, batch }].into(), ..Collector::new("order".into(), 2, router, 0) }
    }

    fn next_read(collector: &mut Collector) -> (Vec<u64>, u64, bool) {
        let mut read = Collected::default();
        collector.route(&mut read).expect("a valid batch");
        (read.events.iter().map(|event| event.source.offset).collect(), collector.next, read.is_due)
    }

    #[test]
    fn read_has_only_events_with_commands_and_is_due_when_one_is() {
        assert_eq!(next_read(&mut collector(&[0, 2, 0])), (vec![1], 3, false));
        assert_eq!(next_read(&mut collector(&[2, 1, 2])), (vec![0, 1, 2], 3, true));
    }

    #[test]
    fn small_records_with_large_commands_are_split_over_reads() {
        let mut collector = collector(&[100; 5]);
        assert_eq!(next_read(&mut collector), (vec![0, 1, 2], 3, true));
        assert_eq!(next_read(&mut collector), (vec![3, 4], 5, false));
    }

    /// The checksum of the batch is correct, but there is a byte behind its last record.
    #[test]
    fn undecodable_source_batch_is_not_skipped() {
        let mut collector = collector(&[2]);
        let valid = &collector.batches[0].batch;
        let longer = Bytes::from([&valid.bytes()[..], &[0]].concat());
        let Err(BatchError::Checksum { actual, .. }) = Batch::verify(longer.clone(), valid.crc()) else {
            panic!("the checksum includes every byte");
        };
        collector
            .batches
            .push_back(PlacedBatch { base: 1, batch: Batch::verify(longer, actual).expect("a valid header") });
        let why = collector.route(&mut Collected::default()).expect_err("the second batch").to_string();
        assert!(why.starts_with("cannot decode the batch of order/2 at offset 1"), "{why}");
        assert_eq!((collector.next, collector.is_empty()), (1, false));
    }
}
