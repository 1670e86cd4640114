//! *Projections*: code of the program that writes the events of a service into its own database, as a read model. That database also
//! stores the *position*, the offsets up to which the events were applied.
//!
//! ```text
//!   open ─▶ position ─▶ events after it ─▶ apply: rows and the new position, in one transaction ─┐
//!    ▲                        ▲──────────────────────────────────────────────────────────────────┘
//!    └── after an error, a restart or a failover
//! ```
//!
//! The retention of the topic must know the position while the database or its node is down. So the stored offsets are also committed
//! to cursors in the partitions of the source. To build a projection again, delete its rows and its position.
//!
//! **Invariant**: a projection commits its cursors before it reads, and from then on only offsets that its database has stored.
use crate::{
    config::NodeConfig,
    engine::{
        calls::Services,
        leader::loop_monitor::LoopReporter,
        people::People,
        start::{Delivery, MergingReader, SourcePosition},
    },
    service::{Contract, Received, Start, Storable, is_message, text_key, with_causes},
    telemetry::catalog::PROJECTION_ERRORS,
};
use corduroy_log::{
    Consistency, Log, LogError, NewRecord, Offset, ProjectionCursor,
    world::{self, panic_message, sleep, timeout},
};
use corduroy_proto::Backoff;
use futures::{
    FutureExt as _, StreamExt as _,
    stream::{self, BoxStream, SelectAll},
};
use openraft_rt::Select2;
use serde::{Deserialize, Serialize};
use std::{
    convert::Infallible,
    ops::Deref,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::sync::watch;

/// How often a node checks whether it has to run a projection.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// For this time after the start of a node, an unavailable source is not a failure.
const START_TIME: Duration = Duration::from_secs(30);
/// Pauses after errors.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// Time limit of each call of a projection.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of events and states in a batch.
const BATCH_EVENTS: usize = 1000;
/// How often the cursors are committed, if the position has changed.
const COMMIT_INTERVAL: Duration = Duration::from_secs(2);
/// What to do about a position that cannot be continued.
const REMEDY: &str = "delete the read model with its position, to build it again";

/// Any error of a projection. It is logged, and the projection is opened again after a pause.
pub type ProjectionError = Box<dyn std::error::Error + Send + Sync>;

/// A read model. Each event takes effect in it exactly once, if [`Projection::apply`] is one transaction.
///
/// A call that takes more than a minute is dropped, and counts as an error.
pub trait Projection: Send + Sized + 'static {
    /// Its name in log lines, metrics, readiness checks and cursors. No other projection of the source may have it.
    const NAME: &'static str;
    /// Where it runs.
    const RUNS_ON: RunsOn;
    /// Where it begins while its database has no position. [`Start::States`] has the limits of
    /// [`Sources::states_and_events`](crate::service::Sources::states_and_events), and a state that does not decode is an error.
    const START: Start;
    /// The service whose events it gets.
    type Source: Contract;

    /// Returns [`Batch::position`] of the last batch that it has stored. Empty: there is none.
    fn position(&mut self) -> impl Future<Output = Result<String, ProjectionError>> + Send;

    /// Stores the effects of the states and events together with [`Batch::position`].
    fn apply(&mut self, batch: Batch<Self>) -> impl Future<Output = Result<(), ProjectionError>> + Send;
}

/// The nodes that run a projection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunsOn {
    /// Each node has its own copy, in a file or in memory.
    AllNodes,
    /// The leader of the source's first partition writes to a shared database. During a failover two nodes may do so:
    /// `apply` must fail unless the stored position is [`Batch::previous`].
    OneNode,
}

/// Up to 1000 events and states of one partition. It may have none, and only change the position: the first batch does.
#[non_exhaustive]
pub struct Batch<P: Projection> {
    /// With [`Start::States`]: aggregates that the projection has not got before. Their later events are in later batches.
    pub states: Vec<Received<<P::Source as Contract>::State>>,
    /// The events, in the order of their offsets.
    pub events: Vec<Received<<P::Source as Contract>::Event>>,
    /// The position before these events.
    pub previous: String,
    /// The position after these events: a short text with the offsets of all partitions.
    pub position: String,
    /// Opens the personal data in these states and events. To forget a person deletes nothing that the projection has stored.
    pub people: People,
}

impl<P: Projection> Batch<P> {
    fn empty(previous: String, position: String, people: People) -> Self {
        Batch { states: Vec::new(), events: Vec::new(), previous, position, people }
    }
}

/// A directory for the program's own files on this node: `app` in its data directory. It exists when a projection is
/// opened. Handlers get it as an [`Extension`](axum::Extension). Backups do not contain it.
#[derive(Clone, Debug)]
pub struct DataDir(PathBuf);

impl DataDir {
    pub(crate) fn of(config: &NodeConfig) -> Self {
        DataDir(config.log.dir.join("app"))
    }

    /// Creates the directory, and opens a projection with it.
    pub(crate) async fn open<P, F>(self, open: impl FnOnce(DataDir) -> F) -> Result<P, ProjectionError>
    where
        F: Future<Output = Result<P, ProjectionError>>,
    {
        tokio::fs::create_dir_all(&self.0).await?;
        open(self).await
    }
}

impl Deref for DataDir {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

/// The position in each partition, and the log that these belong to.
#[derive(Serialize, Deserialize)]
struct Position {
    partitions: Vec<SourcePosition>,
    cluster: String,
    topic: u32,
    restore: u64,
}

impl Position {
    /// Checks that a stored position can be continued in this log. If none is stored, chooses the first one.
    async fn resume(log: &Log, source: &str, start: Start, stored: &str) -> Result<Self, ProjectionError> {
        let topic = log.topic(source).ok_or_else(|| format!("the service {source} does not exist"))?;
        let cluster = log.cluster().to_string();
        let mut current = Position { partitions: Vec::new(), cluster, topic: topic.id, restore: log.restore_id()? };
        if stored.is_empty() {
            for partition in 0..topic.partitions.len() as u32 {
                let first = SourcePosition::choose(log, source, partition, start).await?;
                current.partitions.push(first);
            }
            return Ok(current);
        }

        let stored: Position =
            serde_json::from_str(stored).map_err(|_| format!("invalid position {stored:?}: {REMEDY}"))?;
        // A restored cluster has a new id.
        let is_other_cluster = stored.cluster != current.cluster && stored.restore == current.restore;
        if is_other_cluster || stored.topic != current.topic || stored.partitions.len() != topic.partitions.len() {
            return Err(format!("its position belongs to another cluster, or another topic: {REMEDY}").into());
        }

        for (partition, offset) in (0..).zip(stored.offsets()) {
            log.check_offset(source, partition, offset, stored.restore)
                .map_err(|error| format!("{error}; {REMEDY}"))?;
            if offset > log.offsets(source, partition, Consistency::Linearizable).await?.end {
                return Err(format!("its position is beyond the end of {source}/{partition}: {REMEDY}").into());
            }
        }

        Ok(Position { partitions: stored.partitions, ..current })
    }

    fn offsets(&self) -> Vec<Offset> {
        self.partitions.iter().map(|partition| partition.offset).collect()
    }
}

/// The cursors of a projection, one in each partition of its source.
struct Cursors<'a> {
    log: &'a Log,
    topic: &'static str,
    name: String,
}

impl<'a> Cursors<'a> {
    fn of<P: Projection>(log: &'a Log) -> Self {
        let node = (P::RUNS_ON == RunsOn::AllNodes).then(|| log.node());
        Cursors { log, topic: P::Source::NAME, name: ProjectionCursor { projection: P::NAME.into(), node }.name() }
    }

    async fn commit(&self, partition: u32, offset: Offset) -> Result<(), LogError> {
        self.log.commit_cursor(self.topic, partition, &self.name, offset, 0, "").await.map(drop)
    }

    /// Makes the retention wait at these offsets, and checks that it has not passed them before.
    async fn hold(&self, offsets: Vec<Offset>) -> Result<(), ProjectionError> {
        let topic = self.topic;
        for (partition, offset) in (0..).zip(offsets) {
            self.commit(partition, offset).await?;
            let start = self.log.offsets(topic, partition, Consistency::Linearizable).await?.start;
            if offset < start {
                return Err(
                    format!("it needs offset {offset} of {topic}/{partition}, which is deleted: {REMEDY}").into()
                );
            }
        }
        Ok(())
    }

    /// Commits the stored offsets that have changed, until it is dropped.
    async fn follow(&self, mut committed: Vec<Offset>, stored: watch::Receiver<Vec<Offset>>) -> Infallible {
        loop {
            sleep(COMMIT_INTERVAL).await;

            let offsets = stored.borrow().clone();
            for (partition, offset) in offsets.into_iter().enumerate() {
                // A failure only delays the retention, and the next round tries again.
                if committed[partition] != offset && self.commit(partition as u32, offset).await.is_ok() {
                    committed[partition] = offset;
                }
            }
        }
    }
}

/// What one batch of a projection has, before it is decoded.
struct Read {
    partition: u32,
    deliveries: Vec<Delivery>,
    /// The position in the partition after them.
    end: SourcePosition,
}

/// The reads of one partition.
type Reads = BoxStream<'static, Result<Read, LogError>>;

fn reads_of(reader: MergingReader, partition: u32) -> Reads {
    let read = move |mut reader: MergingReader| async move {
        reader.fetch().await?;
        let deliveries = std::iter::from_fn(|| reader.next_delivery()).take(BATCH_EVENTS).collect();
        let end = reader.position().clone();
        Ok::<_, LogError>(Some((Read { partition, deliveries, end }, reader)))
    };
    stream::try_unfold(reader, read).boxed()
}

/// Runs a projection whenever it belongs on this node. Never ends.
pub(crate) fn run<P: Projection, F>(
    services: Services,
    open: impl Fn() -> F + Send + Sync,
) -> impl Future<Output = ()> + Send
where
    F: Future<Output = Result<P, ProjectionError>> + Send,
{
    let errors = metrics::counter!(PROJECTION_ERRORS.name, "projection" => P::NAME);
    services.loops().add_projection(P::NAME, P::Source::NAME);
    async move {
        let began = world::Instant::now();
        let mut pauses = PAUSES;
        loop {
            // A failing projection leaves the node ready: its services work.
            let reporter = services.loops().register(format!("projection {}", P::NAME), true);
            let log = await_turn::<P>(&services, &reporter).await;

            let work = async {
                let projection = timeout(TIMEOUT, open()).await??;
                follow(projection, &services, &reporter, &mut pauses).await
            };
            let moved = async {
                while belongs_here::<P>(log) {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let error = match world::select2(moved, AssertUnwindSafe(work).catch_unwind()).await {
                Select2::First(()) => continue,
                Select2::Second(Ok(Err(error))) if began.elapsed() < START_TIME && is_unavailable(&error) => {
                    reporter.report(true, format!("waits for its source: {error}"));
                    sleep(pauses.next_pause()).await;
                    continue;
                }
                Select2::Second(Ok(Err(error))) => with_causes(&*error),
                Select2::Second(Err(panic)) => format!("it panicked: {}", panic_message(&*panic)),
            };

            errors.increment(1);
            services.loops().record_failure(format!("projection {}", P::NAME));
            tracing::warn!(projection = P::NAME, error, "a projection has failed, and will be opened again");
            reporter.report(true, format!("retries after an error: {error}"));
            sleep(pauses.next_pause()).await;
        }
    }
}

fn is_unavailable(error: &ProjectionError) -> bool {
    matches!(error.downcast_ref(), Some(LogError::Unavailable(_) | LogError::NotLeader { .. }))
}

/// Whether this node has to run the projection now.
fn belongs_here<P: Projection>(log: &Log) -> bool {
    let leads = || log.partition(P::Source::NAME, 0).is_ok_and(|first| first.leader_term().is_some());
    !log.is_stopping() && (P::RUNS_ON == RunsOn::AllNodes || leads())
}

/// Waits until the source exists and the projection belongs on this node.
async fn await_turn<'a, P: Projection>(services: &'a Services, reporter: &LoopReporter) -> &'a Log {
    loop {
        match services.log().ok().filter(|log| log.topic(P::Source::NAME).is_some()) {
            Some(log) if belongs_here::<P>(log) => return log,
            Some(_) => reporter.report(true, "runs on another node".into()),
            None => reporter.report(true, format!("waits for the service {}", P::Source::NAME)),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Applies all states and events after the stored position, until there is an error.
async fn follow<P: Projection>(
    mut projection: P,
    services: &Services,
    reporter: &LoopReporter,
    pauses: &mut Backoff,
) -> Result<Infallible, ProjectionError> {
    let log = services.log()?;
    let topic = P::Source::NAME;
    let mut stored = timeout(TIMEOUT, projection.position()).await??;
    let position = Position::resume(log, topic, P::START, &stored).await?;
    let cursors = Cursors::of::<P>(log);
    cursors.hold(position.offsets()).await?;

    // Store the start at once. Otherwise a restart would choose a later one, and miss the events in between.
    if stored.is_empty() {
        stored = serde_json::to_string(&position)?;
        let first = Batch::empty(String::new(), stored.clone(), services.people());
        timeout(TIMEOUT, projection.apply(first)).await??;
    }

    let mut reads: SelectAll<Reads> = SelectAll::new();
    for (partition, from) in (0..).zip(position.partitions.clone()) {
        reads.push(reads_of(MergingReader::open(log, services.page_reader(), topic, partition, from)?, partition));
    }

    let (progress, stored_offsets) = watch::channel(position.offsets());
    let committing = cursors.follow(position.offsets(), stored_offsets);
    let running = Running { projection, position, stored, progress, people: services.people() };
    let applying = running.apply_all(reads, reporter, pauses);
    let Select2::Second(failed) = world::select2(committing, applying).await;
    failed
}

/// An open projection whose database has a position.
struct Running<P> {
    projection: P,
    position: Position,
    /// The position as the database has it.
    stored: String,
    /// Gets the offsets after each batch, for the cursors.
    progress: watch::Sender<Vec<Offset>>,
    people: People,
}

impl<P: Projection> Running<P> {
    async fn apply_all(
        self,
        mut reads: SelectAll<Reads>,
        reporter: &LoopReporter,
        pauses: &mut Backoff,
    ) -> Result<Infallible, ProjectionError> {
        let Running { mut projection, mut position, mut stored, progress, people } = self;
        loop {
            reporter.report(true, format!("at offsets {:?} of {}", position.offsets(), P::Source::NAME));
            let Read { partition, deliveries, end } = reads.next().await.ok_or("the subscription has ended")??;
            if position.partitions[partition as usize] == end {
                continue;
            }
            position.partitions[partition as usize] = end;

            let previous = std::mem::replace(&mut stored, serde_json::to_string(&position)?);
            let batch = decode_batch(Batch::empty(previous, stored.clone(), people.clone()), partition, deliveries)?;
            timeout(TIMEOUT, projection.apply(batch)).await??;
            progress.send_replace(position.offsets());
            *pauses = PAUSES;
        }
    }
}

/// Adds states and events to an empty batch.
fn decode_batch<P: Projection>(
    mut batch: Batch<P>,
    partition: u32,
    deliveries: Vec<Delivery>,
) -> Result<Batch<P>, ProjectionError> {
    let topic = P::Source::NAME;
    for delivery in deliveries.into_iter().filter(|delivery| !is_message(&delivery.record.headers)) {
        let source = delivery.cause(topic, partition);
        let record = NewRecord::from(delivery.record);
        if source.is_state {
            let read = <<P::Source as Contract>::State as Storable>::from_stored;
            let state = Received::decode(read, &source, &record);
            batch.states.push(state.map_err(|error| format!("{topic}/{}: {error}", text_key(&record)))?);
        } else {
            let event = Received::decode(P::Source::read_event, &source, &record);
            batch.events.push(event.map_err(|error| format!("{topic}/{partition} at {}: {error}", source.offset))?);
        }
    }
    Ok(batch)
}

/// How far a consumer that stores its own offsets has read a partition ([`Builder::consumers`](crate::Builder::consumers)).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerOffset {
    /// A word in lower case, such as `webhook`. Not `cursor`, `service` or `projection`.
    pub kind: &'static str,
    /// Unique in the cluster, for its kind.
    pub name: String,
    /// The topic that it reads. While that does not exist, `status` warns, and the offset is not listed.
    pub topic: String,
    /// The partition of that topic.
    pub partition: u32,
    /// First offset that it has not processed.
    pub offset: u64,
    /// `None`: it runs. Otherwise `status` warns.
    pub pause: Option<ConsumerPause>,
    /// The error of an attempt that has failed, and is still to be repeated. While there is one, `status` warns.
    pub failure: Option<String>,
}

/// Why a consumer processes nothing until it is resumed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerPause {
    /// A clause, such as `the receiver answered 410 Gone`.
    pub reason: String,
    /// How to resume it, as an imperative.
    pub advice: String,
}
