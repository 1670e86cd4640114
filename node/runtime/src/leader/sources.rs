//! Reads the sources of a partition for its leader, a few batches ahead, and tracks the cursor of each.
use super::{
    LeaderMessage,
    executor::{CanWait, Executor, StepResult},
    loops::{LoopMonitor, LoopReporter},
};
use crate::service::Service;
use corduroy_log::{
    Log, LogError, PartitionId, PlacedBatch, Record,
    world::{InstantOf, World},
};
use corduroy_proto::runtime as pb;
use futures::FutureExt as _;
use openraft_rt::{AsyncRuntime, Instant, Select2};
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
/// How long events that can wait are collected, unless one that cannot wait follows earlier.
const COLLECT_TIME: Duration = Duration::from_millis(50);
/// Size of the collected events of one source after which they are executed. A larger read is not worth collecting.
const MAX_COLLECTED_BYTES: usize = 256 << 10;
/// Cursors of events that had no effect here are written after this time, or earlier with the next batch that is not
/// empty.
const CURSOR_DELAY: Duration = Duration::from_millis(200);

/// The pause before a reader that gets nothing asks the next replica doubles this often.
const BACKOFF_DOUBLINGS: u32 = 8;

/// Consecutive batches from a source's log.
pub(crate) struct SourceEvents {
    source: PartitionId,
    topic: Arc<str>,
    range: Range<u64>,
    /// The rest of the batch that is being executed. Its effects may need several command batches.
    records: VecDeque<Record>,
    /// The batches after that one.
    batches: VecDeque<PlacedBatch>,
    _permit: OwnedSemaphorePermit,
}

/// What all readers of a partition share.
#[derive(Clone)]
pub(crate) struct ReaderContext<W: World> {
    /// Name of the reading partition, such as `order/0`.
    pub(crate) name: String,
    pub(crate) log: Log<W>,
    /// Mailbox of the leader, which gets the events.
    pub(crate) mailbox: mpsc::UnboundedSender<LeaderMessage>,
    pub(crate) loops: LoopMonitor<W>,
    /// First pause before a reader that gets nothing asks another replica.
    pub(crate) backoff: Duration,
}

/// The sources of a partition, during one term of its leader.
pub(crate) struct Sources<W: World> {
    context: ReaderContext<W>,
    /// Next offset of each source, according to the batches written so far.
    written: BTreeMap<PartitionId, u64>,
    /// Next offset of each source, according to the executed events.
    read: BTreeMap<PartitionId, u64>,
    /// The tasks that read.
    readers: BTreeMap<PartitionId, <W::Tasks as AsyncRuntime>::JoinHandle<()>>,
    events: VecDeque<SourceEvents>,
    /// When `read` first got ahead of `written`.
    unwritten_since: Option<InstantOf<W>>,
}

impl<W: World> Sources<W> {
    /// Continues at these cursors.
    pub(crate) fn new(context: ReaderContext<W>, cursors: BTreeMap<PartitionId, u64>) -> Self {
        let readers = BTreeMap::new();
        let events = VecDeque::new();
        Sources { context, written: cursors.clone(), read: cursors, readers, events, unwritten_since: None }
    }

    /// Starts to read a source, unless that already happens. Call it regularly, because a reader may have ended.
    pub(crate) fn follow(&mut self, topic: &str, source: PartitionId, can_wait: &CanWait) {
        let ReaderContext { name, loops, .. } = &self.context;
        let name = format!("{name} reads {topic}/{}", source.partition());
        match self.readers.get_mut(&source).map(|reader| reader.now_or_never()) {
            Some(None) => return,
            Some(Some(Err(error))) => loops.record_panic(name.clone(), error.to_string()),
            Some(Some(Ok(()))) | None => {}
        }
        let from = self.read.get(&source).copied().unwrap_or_default();
        let reporter = loops.register(name, true);
        let reading = read_source(self.context.clone(), topic.into(), source, from, can_wait.clone(), reporter);
        self.readers.insert(source, W::spawn(reading));
    }

    /// Adds events to be executed.
    pub(crate) fn push(&mut self, events: SourceEvents) {
        self.events.push_back(events);
    }

    /// Whether no events wait to be executed.
    pub(crate) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Executes events until the draft is full.
    pub(crate) fn fill<S: Service>(&mut self, executor: &mut Executor<S>) -> StepResult {
        while !executor.is_full() {
            let Some(mut events) = self.events.pop_front() else { break };
            let result = self.execute_events(executor, &mut events);
            if !events.records.is_empty() || !events.batches.is_empty() {
                self.events.push_front(events);
            }
            if result == StepResult::Poison {
                return StepResult::Poison;
            }
        }
        StepResult::Added
    }

    /// Executes events of one source until the draft is full.
    fn execute_events<S: Service>(&mut self, executor: &mut Executor<S>, events: &mut SourceEvents) -> StepResult {
        while !executor.is_full() {
            if let Some(record) = events.records.pop_front() {
                let source = cause_of(&events.topic, events.source, &record);
                if executor.execute_event(&source, &record) == StepResult::Poison {
                    return StepResult::Poison;
                }
                self.advance(events.source, record.offset + 1);
            } else if let Some(placed) = events.batches.pop_front() {
                let from = self.read.get(&events.source).copied().unwrap_or_default();
                events.records = decode_records(&events.topic, events.source, &placed, from).into();
            } else {
                // No events are left in this range.
                self.advance(events.source, events.range.end);
                break;
            }
        }
        StepResult::Added
    }

    fn advance(&mut self, source: PartitionId, to: u64) {
        let read = self.read.entry(source).or_default();
        if to > *read {
            *read = to;
            self.unwritten_since.get_or_insert_with(W::now);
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

/// Decodes the records of a batch from offset `from` on.
///
/// # Panics
/// When this build cannot decode them. Their keys are unknown, so they cannot become dead letters, and they must not be
/// skipped. The panic is reported like any defect, and the leader loop restarts after growing pauses.
fn decode_records(topic: &str, source: PartitionId, placed: &PlacedBatch, from: u64) -> Vec<Record> {
    placed.records(from).unwrap_or_else(|error| {
        panic!("cannot decode the batch of {topic}/{} at offset {}: {error}", source.partition(), placed.base)
    })
}

/// Names an event of a source.
fn cause_of(topic: &str, source: PartitionId, record: &Record) -> pb::SourceCause {
    let topic = topic.to_owned();
    let partition = source.partition();
    pb::SourceCause { topic, partition, offset: record.offset, time: record.time.0 }
}

/// Whether to collect more events than these: the batches are small, and all of their events from offset `from` on can
/// wait. The first `checked` batches are known to. A batch that cannot be decoded cannot wait: the leader reports it.
fn may_collect(
    can_wait: &CanWait,
    topic: &str,
    source: PartitionId,
    batches: &[PlacedBatch],
    checked: usize,
    from: u64,
) -> bool {
    let bytes: usize = batches.iter().map(|placed| placed.batch.bytes().len()).sum();
    let mut records = batches[checked..].iter().map(|placed| placed.records(from));
    let all = |records: Vec<Record>| records.iter().all(|record| can_wait(&cause_of(topic, source, record), record));
    bytes < MAX_COLLECTED_BYTES && records.all(|records| records.is_ok_and(all))
}

/// Reads a source ahead of the leader, until its mailbox is closed or the subscription fails. Collects events that can
/// wait, so that they are executed together.
async fn read_source<W: World>(
    context: ReaderContext<W>,
    topic: Arc<str>,
    source: PartitionId,
    from: u64,
    can_wait: CanWait,
    reporter: LoopReporter<W>,
) {
    let ReaderContext { name, log, mailbox, backoff, .. } = context;
    let ahead = Arc::new(Semaphore::new(READ_AHEAD));
    let Ok(subscription) = log.subscribe(&topic, source.partition(), from) else { return };
    let mut subscription = subscription.with_retry_pauses(backoff, backoff * 2_u32.pow(BACKOFF_DOUBLINGS));
    let mut at = from;
    loop {
        reporter.report(true, format!("at offset {at}"));
        let reading = async {
            let permit = ahead.clone().acquire_owned().await.ok()?;
            let mut batches = match subscription.next_batches().await {
                // Retention waits for all services that listen, so this one was added later. It must not skip events.
                Err(error @ LogError::Trimmed { .. }) => {
                    let why = format!(
                        "{name} cannot listen to {topic}, because it needs all events from offset {at} on: {error}"
                    );
                    tracing::error!("{why}");
                    reporter.report(false, why);
                    return std::future::pending().await;
                }
                batches => batches.ok()?,
            };
            let collecting = async {
                let mut checked = 0;
                while may_collect(&can_wait, &topic, source, &batches, checked, at) {
                    checked = batches.len();
                    let Ok(more) = subscription.next_batches().await else { return };
                    batches.extend(more);
                }
            };
            W::timeout(COLLECT_TIME, collecting).await.ok();
            Some((batches, permit))
        };
        let read = W::select2(pin!(mailbox.closed()), pin!(reading)).await;
        let Select2::Second(Some((batches, permit))) = read else { return };
        let end = subscription.next_offset();
        let events = SourceEvents {
            source,
            topic: topic.clone(),
            range: at..end,
            records: VecDeque::new(),
            batches: batches.into(),
            _permit: permit,
        };
        if mailbox.send(LeaderMessage::Events(events)).is_err() {
            return;
        }
        at = end;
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

    /// A reader that is far behind must not hold more than its reads.
    #[test]
    fn events_that_can_wait_are_collected_up_to_a_size() {
        let records = [NewRecord::new(vec![0_u8; 100 << 10])];
        let batch = Batch::encode(&records, &Limits::default(), Timestamp(1)).expect("a small batch");
        let batches: Vec<_> = (0..3).map(|base| PlacedBatch { base, batch: batch.clone() }).collect();
        let can_wait: CanWait = Arc::new(|_, _| true);
        let source = PartitionId::new(1, 2);
        let may_collect = |count: usize| may_collect(&can_wait, "order", source, &batches[..count], 0, 0);
        assert!(may_collect(2));
        assert!(!may_collect(3));
    }

    /// The checksum of the batch is correct, but there is a byte behind its last record.
    #[test]
    #[should_panic(expected = "cannot decode the batch of order/2 at offset 7")]
    fn undecodable_source_batch_ends_the_leader_loop() {
        let records = [NewRecord::new("placed")];
        let valid = Batch::encode(&records, &Limits::default(), Timestamp(1)).expect("a small batch");
        let longer = Bytes::from([&valid.bytes()[..], &[0]].concat());
        let Err(BatchError::Checksum { actual, .. }) = Batch::verify(longer.clone(), valid.crc()) else {
            panic!("the checksum includes every byte");
        };
        let batch = Batch::verify(longer, actual).expect("a valid header");
        decode_records("order", PartitionId::new(1, 2), &PlacedBatch { base: 7, batch }, 7);
    }
}
