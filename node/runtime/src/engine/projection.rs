//! *Projections*: code of the program that writes the events of a service into its own database, as a read model. That database also
//! stores the *position*, the offsets up to which the events were applied.
//!
//! ```text
//!   open ─▶ position ─▶ events after it ─▶ apply: rows and the new position, in one transaction ─┐
//!    ▲                        ▲──────────────────────────────────────────────────────────────────┘
//!    └── after an error, a restart or a failover
//! ```
//!
//! The cluster stores nothing about a projection, so the retention of a topic does not wait for it. To build a projection
//! again, delete its rows and its position.
use crate::{
    config::NodeConfig,
    engine::{calls::Services, leader::loop_monitor::LoopReporter},
    service::{Contract, Received, with_causes},
    telemetry::catalog::PROJECTION_ERRORS,
};
use corduroy_log::{Consistency, Log, world::panic_message};
use corduroy_proto::{Backoff, runtime::SourceCause};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use std::{
    convert::Infallible,
    ops::Deref,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// How often a node checks whether it has to run a projection.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Pauses after errors.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// Time limit of each call of a projection.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of events in a batch.
const BATCH_EVENTS: usize = 1000;

/// Any error of a projection. It is logged, and the projection is opened again after a pause.
pub type ProjectionError = Box<dyn std::error::Error + Send + Sync>;

/// A read model. Each event takes effect in it exactly once, if [`Projection::apply`] is one transaction.
///
/// A call that takes more than a minute is dropped, and counts as an error.
pub trait Projection: Send + Sized + 'static {
    /// Its name in log lines, metrics and readiness checks.
    const NAME: &'static str;
    /// Where it runs.
    const RUNS_ON: RunsOn;
    /// The service whose events it gets.
    type Source: Contract;

    /// Returns [`Batch::position`] of the last batch that it has stored. Empty: there is none.
    fn position(&mut self) -> impl Future<Output = Result<String, ProjectionError>> + Send;

    /// Stores the effects of the events together with [`Batch::position`].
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

/// Up to 1000 consecutive events of one partition.
#[non_exhaustive]
pub struct Batch<P: Projection> {
    /// The events, in the order of their offsets.
    pub events: Vec<Received<<P::Source as Contract>::Event>>,
    /// The position before these events.
    pub previous: String,
    /// The position after these events: a short text with the offsets of all partitions.
    pub position: String,
}

/// A directory for the program's own files on this node: `app` in its data directory. It exists when a projection is
/// opened. Handlers get it as an [`Extension`](axum::Extension). Backups do not contain it.
#[derive(Clone, Debug)]
pub struct DataDir(PathBuf);

impl DataDir {
    pub(crate) fn of(config: &NodeConfig) -> Self {
        DataDir(config.log.dir.join("app"))
    }
}

impl Deref for DataDir {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

/// The next offsets, and the log that they belong to.
#[derive(Serialize, Deserialize)]
struct Position {
    offsets: Vec<u64>,
    cluster: String,
    topic: u32,
    restore: u64,
}

impl Position {
    /// Checks that a stored position can be continued in this log.
    async fn resume(log: &Log, source: &str, stored: &str) -> Result<Self, ProjectionError> {
        const REMEDY: &str = "delete the read model with its position, to build it again";
        let topic = log.topic(source).ok_or_else(|| format!("the service {source} does not exist"))?;
        let offsets = vec![0; topic.partitions.len()];
        let start =
            Position { offsets, cluster: log.cluster().to_string(), topic: topic.id, restore: log.restore_id()? };
        if stored.is_empty() {
            return Ok(start);
        }

        let stored: Position =
            serde_json::from_str(stored).map_err(|_| format!("invalid position {stored:?}: {REMEDY}"))?;
        // A restored cluster has a new id.
        let is_other_cluster = stored.cluster != start.cluster && stored.restore == start.restore;
        if is_other_cluster || stored.topic != start.topic || stored.offsets.len() != start.offsets.len() {
            return Err(format!("its position belongs to another cluster, or another topic: {REMEDY}").into());
        }

        for (partition, offset) in (0..).zip(stored.offsets.clone()) {
            log.check_offset(source, partition, offset, stored.restore)
                .map_err(|error| format!("{error}; {REMEDY}"))?;
            if offset > log.offsets(source, partition, Consistency::Linearizable).await?.end {
                return Err(format!("its position is beyond the end of {source}/{partition}: {REMEDY}").into());
            }
        }

        Ok(Position { offsets: stored.offsets, ..start })
    }
}

/// The offsets that a projection has stored. Empty until they are known, and while it runs on another node.
type Progress = watch::Sender<Vec<ConsumerOffset>>;

/// Runs a projection whenever it belongs on this node. Never ends.
pub(crate) fn run<P: Projection, F>(
    services: Services,
    dir: DataDir,
    progress: Progress,
    open: impl FnOnce(DataDir) -> F + Clone + Send + Sync,
) -> impl Future<Output = ()> + Send
where
    F: Future<Output = Result<P, ProjectionError>> + Send,
{
    let errors = metrics::counter!(PROJECTION_ERRORS.name, "projection" => P::NAME);
    async move {
        let mut pauses = PAUSES;
        loop {
            // A failing projection leaves the node ready: its services work.
            let reporter = services.loops().register(format!("projection {}", P::NAME), true);
            let log = await_turn::<P>(&services, &reporter, &progress).await;

            let work = async {
                tokio::fs::create_dir_all(&*dir).await?;
                follow(timeout(TIMEOUT, open.clone()(dir.clone())).await??, log, &reporter, &progress, &mut pauses)
                    .await
            };
            let moved = async {
                while belongs_here::<P>(log) {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let error = tokio::select! {
                () = moved => continue,
                ended = AssertUnwindSafe(work).catch_unwind() => match ended {
                    Ok(Err(error)) => with_causes(&*error),
                    Err(panic) => format!("it panicked: {}", panic_message(&*panic)),
                },
            };

            errors.increment(1);
            tracing::warn!(projection = P::NAME, error, "a projection has failed, and will be opened again");
            reporter.report(true, format!("retries after an error: {error}"));
            sleep(pauses.next_pause()).await;
        }
    }
}

/// Whether this node has to run the projection now.
fn belongs_here<P: Projection>(log: &Log) -> bool {
    let leads = || log.partition(P::Source::NAME, 0).is_ok_and(|first| first.leader_term().is_some());
    !log.is_stopping() && (P::RUNS_ON == RunsOn::AllNodes || leads())
}

/// Waits until the source exists and the projection belongs on this node.
async fn await_turn<'a, P: Projection>(
    services: &'a Services,
    reporter: &LoopReporter,
    progress: &Progress,
) -> &'a Log {
    loop {
        match services.log().ok().filter(|log| log.topic(P::Source::NAME).is_some()) {
            Some(log) if belongs_here::<P>(log) => return log,
            Some(_) => reporter.report(true, "runs on another node".into()),
            None => reporter.report(true, format!("waits for the service {}", P::Source::NAME)),
        }
        progress.send_replace(Vec::new());
        sleep(POLL_INTERVAL).await;
    }
}

/// The offsets of a projection, as the list of consumers shows them.
fn consumer_offsets<P: Projection>(log: &Log, position: &Position) -> Vec<ConsumerOffset> {
    let name = match P::RUNS_ON {
        RunsOn::AllNodes => format!("{}@{}", P::NAME, log.node()),
        RunsOn::OneNode => P::NAME.to_owned(),
    };
    let offsets = (0..).zip(&position.offsets).map(|(partition, offset)| ConsumerOffset {
        kind: "projection",
        name: name.clone(),
        topic: P::Source::NAME.into(),
        partition,
        offset: *offset,
    });
    offsets.collect()
}

/// Applies all events after the stored position, until there is an error.
async fn follow<P: Projection>(
    mut projection: P,
    log: &Log,
    reporter: &LoopReporter,
    progress: &Progress,
    pauses: &mut Backoff,
) -> Result<Infallible, ProjectionError> {
    let topic = P::Source::NAME;
    let mut stored = timeout(TIMEOUT, projection.position()).await??;
    let mut position = Position::resume(log, topic, &stored).await?;
    progress.send_replace(consumer_offsets::<P>(log, &position));

    let mut pages = stream::SelectAll::new();
    for (partition, offset) in (0..).zip(&position.offsets) {
        pages.push(
            log.subscribe(topic, partition, *offset)?.into_stream().map_ok(move |page| (partition, page)).boxed(),
        );
    }

    loop {
        reporter.report(true, format!("at offsets {:?} of {topic}", position.offsets));
        let (partition, page) = pages.next().await.ok_or("the subscription has ended")??;
        for records in page.chunks(BATCH_EVENTS) {
            let mut events = Vec::new();
            for record in records {
                let source = SourceCause {
                    topic: topic.into(),
                    partition,
                    offset: record.offset,
                    time: record.time.0,
                    is_state: false,
                };
                let event = Received::decode(P::Source::read_event, &source, &record.clone().into());
                events.push(event.map_err(|error| format!("{topic}/{partition} at {}: {error}", record.offset))?);
                position.offsets[partition as usize] = record.offset + 1;
            }

            let previous = std::mem::replace(&mut stored, serde_json::to_string(&position)?);
            timeout(TIMEOUT, projection.apply(Batch { events, previous, position: stored.clone() })).await??;
            progress.send_modify(|all| all[partition as usize].offset = position.offsets[partition as usize]);
            *pauses = PAUSES;
        }
    }
}

/// How far a consumer that stores its own offsets has read a partition ([`Builder::consumers`](crate::Builder::consumers)).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerOffset {
    /// A word in lower case, such as `webhook`. Not `cursor` or `service`.
    pub kind: &'static str,
    /// Unique in the cluster, for its kind.
    pub name: String,
    /// The topic that it reads. It is not listed while the topic does not exist.
    pub topic: String,
    /// The partition of that topic.
    pub partition: u32,
    /// First offset that it has not processed.
    pub offset: u64,
}
