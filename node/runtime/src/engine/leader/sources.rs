//! Reads the *sources* of a service (the partitions of the topics that it listens to) for the leader of one of its partitions, and
//! tracks the cursor of each: the next offset to read. One task per source decodes the events and *routes* them, which turns them
//! into commands. The leader gets only the events that have commands for its partition.
//!
//! A source without a cursor begins at its [`Start`]. The first batch that names the source records that choice. A source with
//! messages always begins at its first record, because its start could otherwise pass a command or a reply. Its [`Start`] then only says
//! where its events begin.
use super::{
    LeaderContext, LeaderMessage,
    executor::{Executor, RoutedEvent, Router, StepResult},
    loop_monitor::{LoopMonitor, LoopReporter},
    watchdog::{RuleWatch, WatchedLeader},
};
use crate::service::{Refusal, ServiceInfo, state::State};
use crate::{
    engine::start::{MergingReader, SourcePosition},
    service::{Start, is_message},
};
use corduroy_log::{
    CLUSTER_TOPIC, Consistency, LogError, PartitionId, PlacedBatch, Record, Retention, Subscription, Topic,
    batch::BatchError,
    world::{self, Instant, TaskHandle},
};
use corduroy_proto::runtime as pb;
use futures::FutureExt as _;
use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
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
/// A reader that has failed shows its error for this long. Then the leader starts another one.
const ERROR_PAUSE: Duration = Duration::from_millis(250);

/// A read of a source.
pub(crate) struct SourceEvents {
    /// What is not executed yet. It may need several command batches.
    entries: VecDeque<Entry>,
    _permit: OwnedSemaphorePermit,
}

/// A part of a read. A command batch may end after any of them.
enum Entry {
    /// See [`SourceProgress::first_topic`](crate::service::state::SourceProgress::first_topic).
    FirstTopic(pb::FirstTopic),
    /// See [`SourceProgress::first_event`](crate::service::state::SourceProgress::first_event).
    FirstEvent { source: PartitionId, offset: u64 },
    /// Executes an event or a state, if there is one, and moves the position of a source.
    Advance { source: PartitionId, event: Option<RoutedEvent>, to: SourcePosition },
}

/// What all readers of a partition share.
#[derive(Clone)]
pub(crate) struct ReaderContext {
    /// Name of the reading partition, such as `order/0`.
    pub(crate) name: String,
    pub(crate) leaders: Arc<LeaderContext>,
    pub(crate) watched: Arc<WatchedLeader>,
    /// Mailbox of the leader, which gets the events.
    pub(crate) mailbox: mpsc::UnboundedSender<LeaderMessage>,
}

/// A task that sends reads to the leader, and is started again when it has ended.
struct ReaderTask {
    /// Its name among the loops of the node.
    name: String,
    running: Option<TaskHandle<()>>,
    /// Each read holds a permit until it is executed.
    ahead: Arc<Semaphore>,
}

impl ReaderTask {
    fn new(name: String) -> Self {
        ReaderTask { name, running: None, ahead: Arc::new(Semaphore::new(READ_AHEAD)) }
    }

    /// Whether no task runs, and all reads are executed. A task that started earlier would repeat the reads that wait.
    fn may_start(&mut self, loops: &LoopMonitor) -> bool {
        if let Some(running) = &mut self.running {
            let Some(ended) = running.now_or_never() else { return false };
            self.running = None;
            if let Err(error) = ended {
                loops.record_panic(self.name.clone(), error.to_string());
            }
        }
        self.ahead.available_permits() == READ_AHEAD
    }
}

/// The sources of a partition, during one term of its leader.
pub(crate) struct Sources {
    context: ReaderContext,
    /// Next offset of each source that has begun, according to the executed events.
    cursors: BTreeMap<PartitionId, u64>,
    /// The offsets that were read since the last batch.
    unwritten: BTreeMap<PartitionId, Range<u64>>,
    /// When the first of these was read.
    unwritten_since: Option<Instant>,
    readers: BTreeMap<PartitionId, ReaderTask>,
    /// The tasks of [`Sources::find_first_topic`], by the name of the topic.
    lookups: BTreeMap<String, ReaderTask>,
    events: VecDeque<SourceEvents>,
}

impl Sources {
    /// Continues at these cursors.
    pub(crate) fn new(context: ReaderContext, cursors: BTreeMap<PartitionId, u64>) -> Self {
        Sources {
            context,
            cursors,
            unwritten: BTreeMap::new(),
            unwritten_since: None,
            readers: BTreeMap::new(),
            lookups: BTreeMap::new(),
            events: VecDeque::new(),
        }
    }

    /// Finds out which topic has the name of a new source, and has the leader record that. Call it regularly until it is recorded.
    pub(crate) fn find_first_topic(&mut self, topic: &str) {
        let ReaderContext { name, leaders, .. } = &self.context;
        let new = || ReaderTask::new(format!("{name} looks for {topic}"));
        let task = self.lookups.entry(topic.to_owned()).or_insert_with(new);
        if task.may_start(&leaders.loops) {
            task.running = Some(world::spawn(look_up(self.context.clone(), topic.to_owned(), task.ahead.clone())));
        }
    }

    /// Starts to read the partitions of a topic, unless that already happens. Call it regularly, because a reader may have ended.
    /// `first_topic` is from the applied state.
    pub(crate) fn follow(&mut self, topic: &Topic, start: Start, first_topic: Option<u32>, executor: &Executor) {
        // All records of a topic that was created later are new.
        let is_later = first_topic.is_some_and(|first| first < topic.id);
        let start = if start == Start::Latest && is_later { Start::Earliest } else { start };
        // The first record of a topic with a retention can go at any moment. Replicas with an earlier build keep it for this source
        // only once the first topic is recorded.
        let has_messages = executor.service().message_topics.contains(topic.name.as_str());
        let is_from_first = start == Start::Earliest || has_messages;
        let may_choose = !is_from_first || topic.retention == Retention::ALL || first_topic.is_some();

        let ReaderContext { name, leaders, watched, .. } = &self.context;
        for number in 0..topic.partitions.len() as u32 {
            let source = PartitionId::new(topic.id, number);
            let cursor = self.cursors.get(&source).copied();
            let new = || ReaderTask::new(format!("{name} reads {}/{number}", topic.name));
            let task = self.readers.entry(source).or_insert_with(new);
            if !task.may_start(&leaders.loops) || (cursor.is_none() && !may_choose) {
                continue;
            }

            // All records of a partition that was added later are new, too.
            let is_added = executor.state().sources.first_partitions(&topic.name).is_some_and(|count| number >= count);
            let start = if start == Start::Latest && is_added { Start::Earliest } else { start };

            let delivered = executor.state().sources.delivered(source).clone();
            let watch = watched.watch_task();
            let reader = Reader {
                context: self.context.clone(),
                topic: topic.name.as_str().into(),
                source,
                start,
                has_messages,
                first_event: executor.state().sources.first_event(source),
                router: executor.router(topic.id, watch.clone()),
                watch,
                ahead: task.ahead.clone(),
                reporter: leaders.loops.register(task.name.clone(), true),
            };
            task.running = Some(world::spawn(reader.run(cursor.map(|offset| SourcePosition { offset, delivered }))));
        }
    }

    /// Checks that an event which an operator wants to skip is in a source, and is not read yet. Returns that source.
    pub(crate) fn check_unread(
        &self,
        service: &ServiceInfo,
        state: &State,
        event: &pb::SkipCall,
    ) -> Result<PartitionId, Refusal> {
        let pb::SkipCall { topic, partition, offset, .. } = event;
        if !service.topics.contains(topic) {
            let why = format!("{topic} is no source of service {}, which reads {:?}", service.name, service.topics);
            return Err(Refusal::rule("topic", why));
        }

        let found =
            self.context.leaders.log.topic(topic).filter(|found| (*partition as usize) < found.partitions.len());
        let found = found.ok_or_else(|| Refusal::rule("partition", format!("{topic}/{partition} does not exist")))?;
        let source = PartitionId::new(found.id, *partition);
        if self.cursors.get(&source).is_some_and(|next| offset < next) {
            let why = format!("{} has read {topic}/{partition}/{offset} already", self.context.name);
            return Err(Refusal::new("event-already-read", why));
        }

        // Such a source passes events without reading them, so a skip would have no effect, and stay for ever.
        let is_at_events = self.cursors.contains_key(&source) && state.sources.delivered(source).is_all();
        if !is_at_events && service.starts.get(topic) != Some(&Start::Earliest) {
            let why = format!("{} has not begun to read the events of {topic}/{partition} yet", self.context.name);
            return Err(Refusal::rule("offset", why));
        }
        Ok(source)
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
            match read.entries.pop_front() {
                None => drop(self.events.pop_front()),
                Some(Entry::FirstTopic(first)) => executor.record_first_topic(first),
                Some(Entry::FirstEvent { source, offset }) => executor.record_first_event(source, offset),
                Some(Entry::Advance { source, event, to }) => {
                    if event.is_some_and(|event| executor.execute_routed(event) == StepResult::Poison) {
                        return StepResult::Poison;
                    }
                    executor.record_delivered(source, to.delivered);
                    self.advance(source, to.offset);
                }
            }
        }
        StepResult::Added
    }

    /// Moves a cursor. The first offset of a source is its start.
    fn advance(&mut self, source: PartitionId, to: u64) {
        let before = self.cursors.insert(source, to);
        assert!(before <= Some(to), "the cursor of {source} goes back from {before:?} to {to}");

        if before != Some(to) {
            let from = before.unwrap_or(to);
            self.unwritten.entry(source).or_insert(from..to).end = to;
            self.unwritten_since.get_or_insert_with(Instant::now);
        }
    }

    /// Time until the cursors have to be written, even without anything else to write. `None`: they have not advanced.
    pub(crate) fn cursors_due_in(&self) -> Option<Duration> {
        Some(CURSOR_DELAY.saturating_sub(self.unwritten_since.as_ref()?.elapsed()))
    }

    /// Returns the offsets that were read since the last batch, for the next batch.
    pub(crate) fn take_ranges(&mut self) -> BTreeMap<PartitionId, Range<u64>> {
        self.unwritten_since = None;
        std::mem::take(&mut self.unwritten)
    }
}

/// Tells the leader which topic has a name now.
async fn look_up(context: ReaderContext, name: String, ahead: Arc<Semaphore>) {
    // This read updates the cluster map. With an old one, an existing topic would count as a later one, and all of its history as new.
    let log = &context.leaders.log;
    if log.offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await.is_err() {
        return;
    }

    let topic = log.topic(&name);
    let id = topic.as_ref().map_or(0, |topic| topic.id);
    let partitions = topic.map_or(0, |topic| topic.partitions.len() as u32);
    let Ok(_permit) = ahead.acquire_owned().await else { return };
    let entries = [Entry::FirstTopic(pb::FirstTopic { name, id, partitions })].into();
    context.mailbox.send(LeaderMessage::Events(SourceEvents { entries, _permit })).ok();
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
    /// Of the records below this offset, only messages are routed.
    first_event: u64,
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
        Collector { topic, partition, router, batches: VecDeque::new(), records: VecDeque::new(), next, first_event: 0 }
    }

    fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.records.is_empty()
    }

    /// Routes records until none is left or the read is full.
    fn route(&mut self, read: &mut Collected) -> Result<(), UndecodableBatch> {
        let Collector { topic, partition, router, batches, records, next, first_event } = self;
        while read.bytes < MAX_COLLECTED_BYTES {
            if let Some(record) = records.pop_front() {
                let offset = record.offset;
                *next = offset + 1;
                if offset < *first_event && !is_message(&record.headers) {
                    continue;
                }

                let source = pb::SourceCause {
                    topic: topic.to_string(),
                    partition: *partition,
                    offset,
                    time: record.time.0,
                    is_state: false,
                };
                let event = router(source, record);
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
    watch: &RuleWatch,
) -> Result<(), UndecodableBatch> {
    loop {
        if !collector.is_empty() {
            watch.run(|| collector.route(read))?;
        }
        if read.is_due {
            return Ok(());
        }
        let Ok(more) = subscription.next_batches().await else { return Ok(()) };
        collector.batches.extend(more);
    }
}

/// Why a reader ends.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    /// Another reader may succeed.
    #[error(transparent)]
    Log(LogError),
    /// A retention deletes only what all listening services have read, so the service did not have this source at that time. It has
    /// a cursor from before, and must not skip events.
    #[error("it needs all events after its cursor: {0}")]
    Trimmed(LogError),
    #[error("this build {0}")]
    Undecodable(#[from] UndecodableBatch),
    #[error("it has got only some of the states: declare the source with `states_and_events` until it has all")]
    StatesLeft,
}

impl From<LogError> for ReadError {
    fn from(error: LogError) -> Self {
        if matches!(error, LogError::Trimmed { .. }) { ReadError::Trimmed(error) } else { ReadError::Log(error) }
    }
}

/// Reads one partition of a source ahead of the leader.
struct Reader {
    context: ReaderContext,
    topic: Arc<str>,
    source: PartitionId,
    start: Start,
    /// The service exchanges commands and replies with that of the source.
    has_messages: bool,
    /// See [`Collector::first_event`].
    first_event: u64,
    router: Router,
    watch: RuleWatch,
    ahead: Arc<Semaphore>,
    reporter: LoopReporter,
}

impl Reader {
    /// Reads until the mailbox of the leader is closed, or until an error after which another reader may succeed. `from` is `None` if
    /// the source has no cursor.
    async fn run(self, from: Option<SourcePosition>) {
        let reading = async {
            let Err(error) = self.read(from).await;
            if matches!(error, ReadError::Log(_)) {
                self.reporter.report(true, format!("retries after an error: {error}"));
                return world::sleep(ERROR_PAUSE).await;
            }

            let why = format!("{} cannot listen to {}, because {error}", self.context.name, self.topic);
            tracing::error!("{why}");
            self.reporter.report(false, why);
            std::future::pending::<()>().await;
        };
        world::select2(pin!(self.context.mailbox.closed()), pin!(reading)).await;
    }

    async fn read(&self, from: Option<SourcePosition>) -> Result<Infallible, ReadError> {
        // Subscribe first: that ties this reader to the topic that has the name now.
        let LeaderContext { log, config, .. } = &*self.context.leaders;
        let subscription = log.subscribe(&self.topic, self.source.partition(), 0)?;
        let mut subscription =
            subscription.with_retry_pauses(config.backoff, config.backoff * 2_u32.pow(BACKOFF_DOUBLINGS));

        let mut first_event = self.first_event;
        let position = match from {
            Some(position) => position,
            None if self.has_messages && self.start == Start::Latest => {
                first_event = self.choose_first_event().await?;
                self.choose_start(Start::Earliest).await?
            }
            None => self.choose_start(self.start).await?,
        };
        let offset = if position.delivered.is_all() { position.offset } else { self.read_states(position).await? };

        subscription.skip_to(offset);
        self.read_events(subscription, first_event).await
    }

    async fn choose_first_event(&self) -> Result<u64, ReadError> {
        let log = &self.context.leaders.log;
        let chosen = SourcePosition::choose(log, &self.topic, self.source.partition(), self.start).await;
        let offset = chosen.map_err(ReadError::Log)?.offset;

        let entries = [Entry::FirstEvent { source: self.source, offset }].into();
        let _permit = self.permit().await;
        self.context.mailbox.send(LeaderMessage::Events(SourceEvents { entries, _permit })).ok();
        Ok(offset)
    }

    async fn choose_start(&self, start: Start) -> Result<SourcePosition, ReadError> {
        let log = &self.context.leaders.log;
        // Nothing is recorded yet, so the next reader can choose again, also after a trim.
        let chosen = SourcePosition::choose(log, &self.topic, self.source.partition(), start).await;
        let position = chosen.map_err(ReadError::Log)?;

        let permit = self.permit().await;
        self.send(VecDeque::new(), position.clone(), permit);
        Ok(position)
    }

    /// Reads until all states are delivered. Returns the next offset.
    async fn read_states(&self, from: SourcePosition) -> Result<u64, ReadError> {
        if self.start != Start::States {
            return Err(ReadError::StatesLeft);
        }
        let LeaderContext { log, read_page, .. } = &*self.context.leaders;
        let mut reader = MergingReader::open(log, read_page.clone(), &self.topic, self.source.partition(), from)?;

        while !reader.position().delivered.is_all() {
            self.reporter.report(true, format!("reads the states, at offset {}", reader.position().offset));
            let permit = self.permit().await;
            reader.fetch().await?;

            let entries = self.watch.run(|| self.route_deliveries(&mut reader));
            self.send(entries, reader.position().clone(), permit);
        }
        Ok(reader.position().offset)
    }

    /// Routes what a reader has fetched, until nothing is left or the read is full.
    fn route_deliveries(&self, reader: &mut MergingReader) -> VecDeque<Entry> {
        let mut entries = VecDeque::new();
        let mut bytes = 0;
        while bytes < MAX_COLLECTED_BYTES {
            let Some(delivery) = reader.next_delivery() else { break };
            let cause = delivery.cause(&self.topic, self.source.partition());
            let event = (self.router)(cause, delivery.record);
            if event.bytes > 0 {
                bytes += event.bytes;
                let to = reader.position().clone();
                entries.push_back(Entry::Advance { source: self.source, event: Some(event), to });
            }
        }
        entries
    }

    /// Collects events that can wait, so that they are executed together.
    async fn read_events(&self, mut subscription: Subscription, first_event: u64) -> Result<Infallible, ReadError> {
        let source = self.source;
        let from = subscription.next_offset();
        let mut collector = Collector {
            first_event,
            ..Collector::new(self.topic.clone(), source.partition(), self.router.clone(), from)
        };

        loop {
            self.reporter.report(true, format!("at offset {}", collector.next));
            let permit = self.permit().await;
            if collector.is_empty() {
                let batches = subscription.next_batches().await?;
                collector.batches.extend(batches);
            }

            let mut read = Collected::default();
            let collected =
                world::timeout(COLLECT_TIME, collect(&mut collector, &mut subscription, &mut read, &self.watch)).await;
            let end = if collector.is_empty() { subscription.next_offset() } else { collector.next };
            let entries = read.events.into_iter().map(|event| {
                let to = SourcePosition::at(event.source.offset + 1);
                Entry::Advance { source, event: Some(event), to }
            });
            self.send(entries.collect(), SourcePosition::at(end), permit);

            if let Ok(Err(why)) = collected {
                return Err(why.into());
            }
        }
    }

    /// Waits until another read may be in progress.
    async fn permit(&self) -> OwnedSemaphorePermit {
        self.ahead.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Sends a read that ends at a position. If the mailbox is closed, [`Reader::run`] is about to end.
    fn send(&self, mut entries: VecDeque<Entry>, end: SourcePosition, _permit: OwnedSemaphorePermit) {
        entries.push_back(Entry::Advance { source: self.source, event: None, to: end });
        self.context.mailbox.send(LeaderMessage::Events(SourceEvents { entries, _permit })).ok();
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
