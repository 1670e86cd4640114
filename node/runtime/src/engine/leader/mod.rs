//! The loop that executes the inputs of a service's partition while this node leads it.
//!
//! Inputs are commands, timers, events of *sources* (the topics that the service reads), and results of *effects* (calls to the
//! outside). They run on the *leader state*: the applied state plus the batches in flight. Their results collect in the *draft*,
//! which is written as a *command batch*, one log entry.
//!
//! ```text
//!   await_leadership ─▶ applied state, cursors, number of the next batch ─▶ read all sources
//!        ▲            ┌─────────────────────────────────────────────────────────────┐
//!        │            │ mailbox: events of sources, results of effects, commands    │
//!        │            │ execute, in this order: unblocked inputs, results, events,  │──▶ write, up to 2 batches in flight
//!        │            │                 timers, retries of dead letters, commands   │
//!        │            └──────────────▲──────────────────────────────────────────────┘
//!        │                           └── outcomes, in order
//!        └── any outcome but "accepted": stop, wait until nothing is in flight, start again
//! ```
//!
//! Events come before commands, so that running sagas end before new ones start. Commands wait in a bounded queue, in which
//! their senders take turns; events wait in the logs of their partitions.
mod effects;
pub(crate) mod executor;
mod fair_queue;
pub(crate) mod loop_monitor;
pub(crate) mod pause;
mod replies;
pub(crate) mod sources;
pub(crate) mod time;
pub(crate) mod watchdog;
use self::{
    effects::{Effects, EndedAttempt},
    executor::{Executor, StepResult},
    fair_queue::FairQueue,
    loop_monitor::{LoopMonitor, LoopReporter, STALL_TIMEOUT},
    pause::{PauseFlag, needs_rules},
    replies::{RepeatedCommand, answer_callers},
    sources::{ReaderContext, SourceEvents, Sources},
    time::{LeaderClock, TimeFloor},
    watchdog::{Watchdog, WatchedLeader},
};
use crate::{
    config::{ServiceConfig, StateLimits},
    engine::{
        replica::{CommandStatus, Replica, Waiter, builds::Builds, idempotency::Share},
        start::ReadPage,
    },
    service::{CommandId, EffectFunctions, Place, Start, decision_limit},
};
use corduroy_log::{
    CommandWriter, Log, LogError, Partition, PartitionId, Retention, Term, Timestamp, Topic, WriteOutcome,
    telemetry::{LatencyHistogram, catalog::COMMIT_STAGE_SECONDS},
    world::{self, Instant, Tasks},
};
use corduroy_proto::{
    Backoff,
    runtime::{self as pb, command_call, service_answer::Outcome},
};
use futures::future::{BoxFuture, FutureExt, MaybeDone, abortable, maybe_done};
use openraft_rt::{AsyncRuntime, Select2, Select3};
use std::{
    any::Any,
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use xxhash_rust::xxh3::xxh3_64;

/// Command batches in flight. With 1, executor and disk wait for each other. With more, batches get smaller, and each
/// costs the same. 2 gives the most sagas per second and the lowest latency.
const MAX_IN_FLIGHT: usize = 2;
/// Commands of one partition that may wait to be executed. Any more are refused as busy.
pub(crate) const MAX_WAITING_COMMANDS: usize = 4096;
/// How often an idle leader checks that it still leads, and looks for new topics.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The same interval while callers wait. It is shorter, because another leader may have to answer them.
const CHECK_INTERVAL_WITH_CALLERS: Duration = Duration::from_millis(50);
/// Forgetting expired idempotency keys takes a batch. An idle partition delays it by this time, so it writes at most one such batch
/// per interval.
const EXPIRY_DELAY: Duration = Duration::from_secs(60);
/// Pause before each attempt to lead.
const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// After this many batches the leader state is replaced by a copy of the applied state, so that the two share memory
/// again. The same happens when a checkpoint has written a new table. Until then the leader has each change twice. A replacement
/// waits for the batches in flight.
const REFRESH_EVERY: u64 = 128;

/// A message to the leader of a partition.
pub(crate) enum LeaderMessage {
    Command { call: pb::CommandCall, waiter: Waiter, permit: OwnedSemaphorePermit },
    Events(SourceEvents),
    Effect(EndedAttempt),
}

/// What the leaders of one service on this node share.
pub(crate) struct LeaderContext {
    pub log: Log,
    pub loops: LoopMonitor,
    pub watchdog: Arc<Watchdog>,
    pub config: ServiceConfig,
    /// Maximum age of an event of a source when it is executed.
    pub max_age: Option<Duration>,
    pub time_floor: Option<TimeFloor>,
    pub effects: Arc<EffectFunctions>,
    pub pause: PauseFlag,
    /// What [`Job::services`](crate::service::Job::services) returns to the functions of effects.
    pub node: Arc<dyn Any + Send + Sync>,
    /// Reads the states of sources that begin with them.
    pub read_page: ReadPage,
}

/// The log time of a term. It survives a restart of the leader loop in the same term, because log time must follow the
/// monotonic clock there, and not a wall clock that may have jumped.
struct TermClock {
    term: Term,
    time: LeaderClock,
}

/// The clock of the last term in which this node has led the partition.
type SharedClock = Arc<tokio::sync::Mutex<Option<TermClock>>>;

/// Why the leader loop stops executing in this term.
struct TermEnd(String);

/// Leads a partition until it is closed on this node. If the loop panics, or a rule does not return, starts another one after a pause.
pub(crate) async fn run_leader(context: Arc<LeaderContext>, replica: Arc<Replica<LeaderMessage>>) {
    let mut backoff = Backoff::new(context.config.backoff, STALL_TIMEOUT);
    let mut clock = SharedClock::default();
    loop {
        let watched = context.watchdog.watch_leader(replica.service.info().name, replica.partition);
        let (leading, abort) = abortable(lead(context.clone(), replica.clone(), clock.clone(), watched.clone()));
        let why = match world::select2(world::spawn(leading), pin!(watched.abandoned())).await {
            Select2::First(Err(ended)) if <Tasks as AsyncRuntime>::is_panic(&ended) => ended.to_string(),
            Select2::First(_) => return,
            Select2::Second(why) => {
                // If the rule of a reader is stuck, the loop still runs. Otherwise it keeps the lock on the clock.
                abort.abort();
                clock = SharedClock::default();
                // It also keeps its reporter of timers, whose silence would make the node unready. This replaces and removes it.
                drop(context.loops.register(timers_name(&replica), true));
                why
            }
        };

        // The waiting callers get an unknown outcome, and send their commands again.
        replica.close_mailbox();
        context.loops.record_panic(loop_name(&replica), why);
        world::sleep(backoff.next_pause()).await;
    }
}

/// Name of the leader loop of a partition, in readiness checks and metrics.
fn loop_name(replica: &Replica<LeaderMessage>) -> String {
    format!("{}/{} decides", replica.service.info().name, replica.partition)
}

/// Name of the check whether the timers of a partition are late.
fn timers_name(replica: &Replica<LeaderMessage>) -> String {
    format!("{}/{} timers", replica.service.info().name, replica.partition)
}

/// Leads a partition in every term in which this node is the leader, until the partition is closed on this node.
async fn lead(
    context: Arc<LeaderContext>,
    replica: Arc<Replica<LeaderMessage>>,
    clock: SharedClock,
    watched: Arc<WatchedLeader>,
) {
    let log = &context.log;
    let mut clock = clock.lock().await;
    let rng = log.env().rng.clone();
    let mut executor = Executor::new(replica.service.clone(), Place::default(), log.limits(), move || rng.next_u64())
        .max_age(context.max_age)
        .auto_redrive(context.config.auto_redrive.clone());
    executor.watch = watched.watch_task();

    while !log.is_stopping() && !replica.is_closed() {
        world::sleep(RETRY_PAUSE).await;
        let partition = match log.partition(replica.service.info().name, replica.partition) {
            Ok(partition) => partition,
            // This replica cannot lead yet, because it is still copying the log. That may take hours.
            Err(LogError::NotHosted { .. }) => {
                world::sleep(CHECK_INTERVAL_WITH_CALLERS).await;
                continue;
            }
            Err(_) => continue,
        };

        let Some(term) = partition.await_leadership().await else {
            world::sleep(CHECK_INTERVAL_WITH_CALLERS).await;
            continue;
        };
        if replica.is_closed() {
            return;
        }
        // Do not lead while the clocks of the nodes disagree. Timers that are set by a clock that is behind would fire early once a
        // later leader has the right time. A build that may not lead waits until the log has transferred the leadership.
        if log.time().is_disputed || !partition.may_lead() {
            world::sleep(CHECK_INTERVAL_WITH_CALLERS).await;
            continue;
        }

        let reason = lead_term(&context, &replica, &partition, term, &mut executor, &mut clock, &watched).await;
        replica.close_mailbox();
        // Free the old state. It holds on to tables that newer checkpoints have replaced.
        executor.clear();
        tracing::debug!(partition = %partition.name(), term, why = reason.0, "stopped leading the partition");
    }
}

/// Leads a partition in one term.
async fn lead_term(
    context: &Arc<LeaderContext>,
    replica: &Arc<Replica<LeaderMessage>>,
    partition: &Partition,
    term: Term,
    executor: &mut Executor,
    clock: &mut Option<TermClock>,
    watched: &Arc<WatchedLeader>,
) -> TermEnd {
    let LeaderContext { log, loops, config, .. } = &**context;
    let is_service_paused = context.pause.is_set().await;

    // Open the writer before copying the state: if another command batch is applied after that, the first batch of this
    // writer is rejected.
    let writer = partition.command_writer(term).await;
    let cursors: BTreeMap<PartitionId, u64> = partition.source_offsets().into_iter().collect();
    executor.replace_state(replica.state());
    let (mailbox, mut messages) = mpsc::unbounded_channel();
    replica.open_mailbox(mailbox.clone(), MAX_WAITING_COMMANDS);

    let now = Instant::now();
    let time = match clock.take() {
        Some(last) if last.term == term => last.time,
        _ => LeaderClock::new(log, executor.state().time(), context.time_floor.clone()),
    };
    let time = &mut clock.insert(TermClock { term, time }).time;

    let name = partition.name();
    let timers = loops.register(timers_name(replica), false);
    let effects = Effects::new(context.clone(), mailbox.clone());
    let readers = ReaderContext { name, watched: watched.clone(), leaders: context.clone(), mailbox };
    let mut leader = Leader {
        keep: config.keep,
        replica,
        log,
        partition,
        refreshed_at: writer.next(),
        writer,
        reporter: loops.register(loop_name(replica), false),
        timers,
        effects,
        has_set_schedules: false,
        is_service_paused,
        copy: CopyProgress::Idle,
        sources: Sources::new(readers, cursors),
        commands: FairQueue::new(),
        queue_timer: log.timer(&COMMIT_STAGE_SECONDS, "queue"),
        in_flight: VecDeque::new(),
        appends_refused: None,
        shortage: None,
        is_paused: false,
        is_held: log.is_service_held(replica.service.info().name),
        holds_retention: false,
        checked_at: now,
        time,
    };
    leader.refresh_topics(executor);
    tracing::debug!(partition = %partition.name(), term, next = leader.writer.next(), "leading the partition");

    let reason = leader.run(executor, &mut messages).await;
    leader.stop(executor, messages, &reason).await;
    reason
}

/// The outcome of a written batch.
struct BatchResult {
    /// Its first offset according to the leader state.
    expected_base: u64,
    commands: Vec<CommandId>,
    /// The replies for which it has only markers.
    large_replies: Vec<pb::Answer>,
    outcome: Result<WriteOutcome, LogError>,
}

/// A command that waits to be executed.
struct QueuedCommand {
    call: pb::CommandCall,
    waiter: Waiter,
    /// Its place in the queue.
    permit: OwnedSemaphorePermit,
    since: Instant,
}

/// Written batches without an outcome, the oldest first. `FuturesOrdered` would wake its task again after each poll, and
/// with it another thread.
type InFlight = VecDeque<MaybeDone<BoxFuture<'static, BatchResult>>>;

/// Waits for the result of the oldest batch; forever if there is none.
async fn next_result(in_flight: &mut InFlight) -> BatchResult {
    poll_fn(|cx| {
        // Poll the later batches, too: their time limits run at the same time.
        for batch in in_flight.iter_mut() {
            let _ = batch.poll_unpin(cx);
        }

        match in_flight.front_mut().and_then(|oldest| Pin::new(oldest).take_output()) {
            Some(result) => {
                in_flight.pop_front();
                Poll::Ready(result)
            }
            None => Poll::Pending,
        }
    })
    .await
}

/// How far a leader has copied its state into the log, after a migration. The next leader begins again.
enum CopyProgress {
    Idle,
    /// The next part begins at this key.
    Due(String),
    /// As `Due`, but the waiting inputs are executed for one round first.
    Yielding(String),
    Failed(String),
}

/// The leader of a partition, in one term.
struct Leader<'a> {
    /// How many idempotency keys the partition keeps, and for how long.
    keep: StateLimits,
    replica: &'a Arc<Replica<LeaderMessage>>,
    log: &'a Log,
    partition: &'a Partition,
    writer: CommandWriter,
    /// Reports the status of this loop; `timers` reports whether timers are late.
    reporter: LoopReporter,
    timers: LoopReporter,
    effects: Effects,
    has_set_schedules: bool,
    /// An operator has paused the service. It never changes: the leader starts again instead.
    is_service_paused: bool,
    copy: CopyProgress,
    sources: Sources,
    commands: FairQueue<QueuedCommand>,
    queue_timer: Arc<LatencyHistogram>,
    in_flight: InFlight,
    /// Set while the disks are full, or no majority takes entries. Commands are refused then.
    appends_refused: Option<LogError>,
    /// Why commands are refused although the log would take them: too few nodes run the service.
    shortage: Option<String>,
    /// Events and timers are not executed, because the service is paused, or appends are refused. The latter does not count while this
    /// partition may use the disk's reserve to catch up with a source, so that retention can delete the records of that source.
    is_paused: bool,
    /// The hold of a restored cluster stops this service. The leader reads no source, and writes nothing. No command reaches it.
    is_held: bool,
    /// Whether a source has a retention limit. Its records are deleted only after this partition has read them.
    holds_retention: bool,
    /// When topics and sources were last checked.
    checked_at: Instant,
    /// Number of the next batch when the leader state was last replaced.
    refreshed_at: u64,
    time: &'a mut LeaderClock,
}

impl Leader<'_> {
    /// Executes inputs until the term ends for this leader.
    async fn run(&mut self, executor: &mut Executor, messages: &mut mpsc::UnboundedReceiver<LeaderMessage>) -> TermEnd {
        loop {
            self.reporter.heartbeat();
            if !self.partition.may_lead() {
                return TermEnd("this build of the service has stopped, or must wait for a majority".into());
            }

            while let Ok(message) = messages.try_recv() {
                self.enqueue(message);
            }
            if self.checked_at.elapsed() >= CHECK_INTERVAL {
                self.checked_at = Instant::now();
                self.refresh_topics(executor);
            }

            match self.run_round(executor).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(reason) => return reason,
            }

            let sleep = world::sleep(self.idle_time(executor));
            let result = next_result(&mut self.in_flight);
            let event = world::select3(pin!(messages.recv()), pin!(result), pin!(sleep)).await;
            match event {
                Select3::First(Some(message)) => self.enqueue(message),
                Select3::First(None) => unreachable!("the leader holds a sender"),
                Select3::Second(result) => {
                    if let Err(reason) = self.handle_result(executor, result) {
                        return reason;
                    }
                }
                Select3::Third(()) => {
                    if self.partition.leader_term() != Some(self.writer.term()) {
                        return TermEnd("this node is no longer the leader".into());
                    }
                }
            }
        }
    }

    /// Takes no more commands, and refuses those that were not written. The callers of written commands wait until the outcomes of
    /// all batches in flight are known.
    async fn stop(
        mut self,
        executor: &mut Executor,
        mut messages: mpsc::UnboundedReceiver<LeaderMessage>,
        reason: &TermEnd,
    ) {
        self.replica.close_mailbox_except(|command| executor.fingerprint(command).is_some());
        while let Ok(message) = messages.try_recv() {
            self.enqueue(message);
        }
        drop(messages);

        let not_written = Outcome::Unavailable(reason.0.clone());
        self.replica.refuse(executor.draft_commands(), &not_written);
        for QueuedCommand { waiter, .. } in self.commands.into_items() {
            refuse(waiter, not_written.clone());
        }
        drop((self.reporter, self.timers, self.sources));

        while !self.in_flight.is_empty() {
            let result = next_result(&mut self.in_flight).await;
            answer_callers(self.replica, &result);
        }
    }

    /// Whether another batch may be written before the next outcome is known.
    fn may_write(&self) -> bool {
        self.in_flight.len() < MAX_IN_FLIGHT && self.writer.is_ready()
    }

    /// Looks up how many partitions each topic has, starts to read new sources, and reports the status of this loop and
    /// its timers.
    fn refresh_topics(&mut self, executor: &mut Executor) {
        if self.is_held {
            self.reporter.report(true, "the cluster is held".to_owned());
            self.timers.report(true, "the cluster is held".to_owned());
            return;
        }

        let service = self.replica.service.info();
        let topics = self.log.topics();
        let own = topics.iter().find(|topic| topic.name == service.name);
        self.shortage = own.and_then(|topic| find_shortage(self.log, topic));
        executor.builds = self.replica.builds();
        executor.place = Place {
            partition: self.replica.partition,
            partitions: own.map_or(1, |topic| topic.partitions.len() as u32),
            peers: topics.iter().map(|topic| (topic.name.clone(), topic.partitions.len() as u32)).collect(),
            event_format: Some(executor.builds.all.event_format()),
            decision_limit: Some(decision_limit(self.log.limits())),
        };

        if self.is_service_paused {
            self.reporter.report(true, "the service is paused".to_owned());
            self.timers.report(true, "the service is paused".to_owned());
            return;
        }

        self.follow_sources(&topics, executor);
        self.schedule_copy(executor);
        self.report_status(executor);
    }

    /// Starts a reader for each partition of a source that has none.
    fn follow_sources(&mut self, topics: &[Topic], executor: &Executor) {
        let replica = self.replica;
        self.holds_retention = false;

        for (name, start) in &replica.service.info().starts {
            let first_topic = replica.with_state(|state| state.sources.first_topic(name));
            if first_topic.is_none() {
                self.sources.find_first_topic(name);
            }

            if let Some(topic) = topics.iter().find(|topic| topic.name == *name) {
                self.holds_retention |= topic.retention != Retention::ALL;
                self.sources.follow(topic, *start, first_topic, executor);
            }
        }
    }

    /// A source that begins at [`Start::Latest`], and whose start is not in the log yet. It would miss a record that is appended now.
    fn unstarted_source(&self) -> Option<&str> {
        let is_recorded = |name: &str| {
            let first_topic = self.replica.with_state(|state| state.sources.first_topic(name));
            let Some(topic) = self.log.topic(name) else { return first_topic.is_some() };
            let cursors = self.partition.source_offsets().into_iter().filter(|(source, _)| source.topic() == topic.id);
            let first_partitions = self.replica.with_state(|state| state.sources.first_partitions(name));
            let needed = first_partitions.map_or(topic.partitions.len(), |count| count as usize);
            let begun = cursors.filter(|(source, _)| (source.partition() as usize) < needed).count();
            first_topic.is_some_and(|first| first < topic.id) || begun == needed
        };

        let latest = self.replica.service.info().starts.iter().filter(|(_, start)| **start == Start::Latest);
        latest.map(|(name, _)| name.as_str()).find(|name| !is_recorded(name))
    }

    /// Begins to copy the state into the log, if a migration requires that and all replicas can use the copy.
    fn schedule_copy(&mut self, executor: &Executor) {
        let Builds { own, all } = &executor.builds;
        // Only the earliest build may copy: the state of a later one (a canary) may be wrong. And all builds must have the same
        // state version, or some could not use the copy.
        let may_copy = all.has_only(own.state_version) && all.builds.first() == Some(own);
        let needs_copy = executor.state().needs_copy(all.state_changes, self.partition.info().start > 0);

        if matches!(self.copy, CopyProgress::Idle) && may_copy && needs_copy {
            tracing::info!(partition = %self.partition.name(), "copying the migrated state to the other replicas");
            self.copy = CopyProgress::Due(String::new());
        }
    }

    /// Reports the status of this loop, and whether its timers are late.
    fn report_status(&mut self, executor: &Executor) {
        let detail = match &self.copy {
            CopyProgress::Failed(why) => format!("its replicas may differ since a migration: {why}"),
            _ => format!("in term {}", self.writer.term()),
        };
        match self.unstarted_source() {
            Some(source) => self.reporter.report(false, format!("its start in {source} is not recorded yet")),
            None => self.reporter.report(true, detail),
        }

        let now = self.time.now(self.log);
        let late = executor.state().next_due().map(|due| Duration::from_micros(now.0.saturating_sub(due)));
        let is_late = late.is_some_and(|late| late >= STALL_TIMEOUT);
        let detail = match late {
            None => "no timers".to_owned(),
            Some(late) if is_late => format!("the next timer is {late:.0?} late"),
            Some(_) => "on time".to_owned(),
        };
        self.timers.report(!is_late, detail);
    }

    fn enqueue(&mut self, message: LeaderMessage) {
        match message {
            LeaderMessage::Command { call, waiter, permit } => {
                let sender = call.cause.as_ref().map_or("", |cause| cause.principal.as_str());
                self.commands
                    .push(xxh3_64(sender.as_bytes()), QueuedCommand { call, waiter, permit, since: Instant::now() })
            }
            LeaderMessage::Events(events) => self.sources.push(events),
            LeaderMessage::Effect(attempt) => self.effects.ended.push_back(attempt),
        }
    }

    /// Executes the waiting inputs and writes the batch, if a batch may be written. `true`: there may be more to do
    /// immediately.
    async fn run_round(&mut self, executor: &mut Executor) -> Result<bool, TermEnd> {
        if self.log.is_paused(self.replica.service.info().name) != self.is_service_paused {
            return Err(TermEnd("the service was just paused or resumed".into()));
        }
        if self.is_held {
            if self.log.is_service_held(self.replica.service.info().name) {
                return Ok(false);
            }
            self.is_held = false;
            self.refresh_topics(executor);
        }

        self.appends_refused = self.writer.check_accepts_appends().err();
        let is_full = matches!(self.appends_refused, Some(LogError::Full { .. }));
        let is_behind = !self.sources.is_empty() || self.sources.cursors_due_in().is_some();
        let catches_up = self.writer.use_headroom(is_full && self.holds_retention && is_behind);

        let needs_refresh = self.replica.with_state(|state| state.table() != executor.state().table())
            || self.writer.next() - self.refreshed_at >= REFRESH_EVERY;
        let must_wait = !self.may_write() || needs_refresh && !self.in_flight.is_empty();
        // While appends are refused, commands are refused without delay.
        if must_wait && self.appends_refused.is_none() {
            return Ok(false);
        }

        let cannot_write = self.appends_refused.is_some() && (must_wait || !catches_up);
        self.is_paused = cannot_write || self.is_service_paused;
        if needs_refresh && !cannot_write {
            self.refresh_state(executor)?;
        }
        let now = self.time.now(self.log);
        executor.set_time(now);
        if executor.state().event_format.max(1) < executor.builds.own.event_format {
            // Look up in each round which event format all nodes can read. An outdated answer is dangerous: once a decision has used
            // a new format, older builds cannot run this partition.
            executor.place.event_format = Some(self.replica.builds().all.event_format());
        }

        if self.appends_refused.is_none() && self.copy_state(executor) {
            self.propose(executor).await?;
            return Ok(true);
        }
        if self.fill_watched(executor, now) == StepResult::Poison {
            return Err(TermEnd("an input failed, and the leader state with it".into()));
        }
        if !self.is_paused {
            self.effects.start(executor.state(), self.replica, now);
        }

        let are_cursors_due = self.sources.cursors_due_in().is_some_and(|left| left.is_zero());
        let is_due = match cannot_write {
            false => !executor.is_empty() || are_cursors_due || self.needs_empty_batch(now),
            // Keys must expire on a full disk, too: their answers may be what fills it.
            true => is_full && self.may_write() && self.needs_empty_batch(now),
        };
        if !is_due {
            return Ok(self.appends_refused.is_none() && matches!(self.copy, CopyProgress::Due(_)));
        }

        let has_new_skip = executor.has_new_skip();
        self.propose(executor).await?;
        if has_new_skip {
            // The readers do not know of it, and may have routed the event already. New ones begin at the cursors in this batch.
            return Err(TermEnd("an event was just skipped".into()));
        }
        Ok(!self.sources.is_empty() || !self.effects.ended.is_empty() || !self.commands.is_empty())
    }

    /// Fills the draft with the next part of a copy of the state, if one is due. Returns whether it did.
    fn copy_state(&mut self, executor: &mut Executor) -> bool {
        match &mut self.copy {
            CopyProgress::Due(from) if executor.is_empty() => match executor.copy_state(std::mem::take(from)) {
                Ok(next) => {
                    self.copy = next.map_or(CopyProgress::Idle, CopyProgress::Yielding);
                    return true;
                }
                Err(error) => {
                    let why = error.to_string();
                    tracing::error!(partition = %self.partition.name(), why, "cannot copy the migrated state, so replicas may differ");
                    self.copy = CopyProgress::Failed(why);
                }
            },
            CopyProgress::Yielding(from) => self.copy = CopyProgress::Due(std::mem::take(from)),
            _ => {}
        }
        false
    }

    /// Whether a batch has to be written without any input. Idempotency keys need one in two cases. They age only by the time
    /// between batches of one term, so each term needs a first batch. And expired keys are forgotten only when a batch is applied,
    /// after which the log can purge their answers.
    fn needs_empty_batch(&self, now: Timestamp) -> bool {
        let term = self.writer.term();
        self.in_flight.is_empty()
            && self.replica.with_commands(|commands| {
                let overdue = commands.age(term, now).saturating_sub(EXPIRY_DELAY.as_micros() as u64);
                !commands.is_empty() && (commands.term() != term || commands.has_expired(overdue))
            })
    }

    /// Replaces the leader state by the applied state. Nothing may be in flight.
    fn refresh_state(&mut self, executor: &mut Executor) -> Result<(), TermEnd> {
        assert!(
            self.in_flight.is_empty(),
            "the leader state is replaced with {} batches in flight",
            self.in_flight.len()
        );
        let state = self.replica.state();
        if state.hash() != executor.state().hash() {
            return Err(TermEnd("the leader state differs from the applied state".into()));
        }

        executor.replace_state(state);
        self.refreshed_at = self.writer.next();
        Ok(())
    }

    /// As [`Leader::fill`], while the watchdog watches. That may cost a switch of threads, so it is left out if no input waits.
    fn fill_watched(&mut self, executor: &mut Executor, now: Timestamp) -> StepResult {
        let state = executor.state();
        let has_input = !self.commands.is_empty()
            || !self.sources.is_empty()
            || !self.effects.ended.is_empty()
            || state.next_due().is_some_and(|due| due <= now.0)
            || state.next_unblocked().is_some();

        match has_input {
            true => executor.watch.clone().run(|| self.fill(executor, now)),
            false => self.fill(executor, now),
        }
    }

    /// Executes the waiting inputs until the draft is full. Commands come last.
    fn fill(&mut self, executor: &mut Executor, now: Timestamp) -> StepResult {
        if !self.is_paused && self.fill_from_log(executor, now) == StepResult::Poison {
            return StepResult::Poison;
        }

        if let Some(next) = self.commands.front().filter(|_| !executor.is_full()) {
            self.queue_timer.record(next.since.elapsed());
        }
        while !executor.is_full() {
            let Some(QueuedCommand { call, waiter, permit, .. }) = self.commands.pop_front() else { break };
            drop(permit);
            if self.execute_command(executor, call, waiter, now) == StepResult::Poison {
                return StepResult::Poison;
            }
        }
        StepResult::Added
    }

    /// Executes the inputs that come from the log: unblocked inputs, results of effects, events, timers, and retries of
    /// dead letters that are due.
    fn fill_from_log(&mut self, executor: &mut Executor, now: Timestamp) -> StepResult {
        if !std::mem::replace(&mut self.has_set_schedules, true) {
            executor.set_schedules();
        }
        while !executor.is_full() {
            match executor.execute_unblocked() {
                Some(StepResult::Poison) => return StepResult::Poison,
                Some(StepResult::Added) => {}
                None => break,
            }
        }

        if self.effects.fill(executor) == StepResult::Poison || self.sources.fill(executor) == StepResult::Poison {
            return StepResult::Poison;
        }
        while !executor.is_full() {
            let Some(timer) = executor.state().due_timer(now) else { break };
            if executor.execute_timer(&timer) == StepResult::Poison {
                return StepResult::Poison;
            }
        }
        while !executor.is_full() {
            match executor.redrive_due(now) {
                Some(StepResult::Poison) => return StepResult::Poison,
                Some(StepResult::Added) => {}
                None => break,
            }
        }
        StepResult::Added
    }

    /// Executes a command, unless it is refused, or was executed before.
    fn execute_command(
        &mut self,
        executor: &mut Executor,
        call: pb::CommandCall,
        waiter: Waiter,
        now: Timestamp,
    ) -> StepResult {
        let mut cause = call.cause.unwrap_or_default();
        let what = call.what;
        let Some(id) = CommandId::from_bytes(&cause.id) else {
            refuse(waiter, Outcome::Unavailable("the command has no idempotency key".into()));
            return StepResult::Added;
        };
        // The sender tries again, until its own cluster map shows the pause, or this one shows its end.
        if self.is_service_paused && needs_rules(what.as_ref()) {
            refuse(waiter, Outcome::Unavailable("the service is paused".into()));
            return StepResult::Added;
        }
        if let Some(wait) = self.over_quota(executor, &id, &cause, now) {
            refuse(waiter, Outcome::Quota(wait));
            return StepResult::Added;
        }

        match self.replica.check_command(id, cause.fingerprint, executor.fingerprint(&id), waiter) {
            CommandStatus::New => {
                let shortage = || self.shortage.clone().map(Outcome::Unavailable);
                if let Some(answer) = self.appends_refused.as_ref().map(refusal).or_else(shortage) {
                    self.replica.refuse(&[id], &answer);
                    return StepResult::Added;
                }
            }
            CommandStatus::Running => return StepResult::Added,
            CommandStatus::Mismatch(waiter) => {
                refuse(waiter, Outcome::Mismatch(true));
                return StepResult::Added;
            }
            CommandStatus::Answered(index, waiter) => {
                let replica = Arc::clone(self.replica);
                let partition = self.partition.clone();
                let repeated = RepeatedCommand { replica, partition, place: executor.place.clone(), id, index };
                drop(world::spawn(async move {
                    waiter.send(repeated.answer().await).ok();
                }));
                return StepResult::Added;
            }
        }

        cause.expires = now.0.saturating_add(self.keep.key_lifetime(cause.by_client).as_micros() as u64);
        match what {
            Some(command_call::What::Command(command) | command_call::What::PublicCommand(command)) => {
                executor.execute_command(cause, &command)
            }
            Some(command_call::What::Redrive(letter)) => executor.redrive(cause, letter),
            Some(command_call::What::Discard(discard)) => executor.discard(cause, discard.letter, discard.reason),
            Some(command_call::What::Cancel(cancel)) => {
                let result = executor.cancel(cause, cancel);
                self.effects.drop_cancelled(executor.state());
                result
            }
            Some(command_call::What::Skip(skip)) => {
                let service = self.replica.service.info();
                match self.sources.check_unread(service, executor.state(), &skip) {
                    Ok(source) => executor.skip(cause, source, skip),
                    Err(refusal) => executor.refuse(cause, refusal),
                }
            }
            None => executor.execute_command(cause, &Default::default()),
        }
    }

    /// If the caller's quota of idempotency keys is used up: the microseconds until some of them expire. No key is dropped early to make
    /// room, because its command could then take effect twice.
    fn over_quota(&self, executor: &Executor, id: &CommandId, cause: &pb::CommandCause, now: Timestamp) -> Option<u64> {
        let quota = self.keep.quota;
        let share = Share::of(cause).filter(|_| quota > 0 && executor.fingerprint(id).is_none())?;
        self.replica.with_commands(|commands| {
            let counts = commands.counts();
            if counts.total().saturating_add(executor.commands_in_flight()) < quota {
                return None;
            }

            let age = commands.age(self.writer.term(), now);
            let left = quota.saturating_sub(counts.of_share(share, age));
            let is_full = || executor.commands_of(share).filter(|id| commands.get(id).is_none()).count() as u64 >= left;
            let is_over = left <= executor.commands_in_flight() && commands.get(id).is_none() && is_full();
            is_over.then(|| counts.next_expiry(share, age).unwrap_or_default().saturating_sub(age))
        })
    }

    /// Seals the draft and writes it as the next batch.
    async fn propose(&mut self, executor: &mut Executor) -> Result<(), TermEnd> {
        assert!(self.in_flight.len() < MAX_IN_FLIGHT, "{} batches are in flight already", self.in_flight.len());

        let large_replies = executor.take_large_replies();
        let (batch, commands) = match self.is_paused {
            false => executor.seal(self.sources.take_ranges()),
            true => executor.seal(BTreeMap::new()),
        };
        let expected_base = executor.state().end().strict_sub(batch.events.len() as u64);

        match self.writer.write(batch).await {
            Ok(outcome) => {
                self.in_flight.push_back(maybe_done(
                    async move { BatchResult { expected_base, commands, large_replies, outcome: outcome.await } }
                        .boxed(),
                ));
                Ok(())
            }
            Err(error) => {
                // Nothing was written, so the commands have had no effect.
                self.replica.refuse(&commands, &refusal(&error));

                // Another attempt would decide the same batch. The panic is reported, and slows the attempts down.
                let is_too_large = matches!(error, LogError::BatchTooLarge { .. } | LogError::RecordTooLarge { .. });
                assert!(!is_too_large, "the effects of an input do not fit into the log: {error}");
                Err(TermEnd(error.to_string()))
            }
        }
    }

    /// Handles the outcome of the oldest batch in flight. Any outcome but the expected one ends the term for this leader.
    fn handle_result(&mut self, executor: &mut Executor, result: BatchResult) -> Result<(), TermEnd> {
        answer_callers(self.replica, &result);

        let BatchResult { expected_base, commands, outcome, .. } = result;
        match outcome {
            Ok(WriteOutcome::Accepted { base, .. }) if base == expected_base => {
                executor.remove_applied(&commands);
                Ok(())
            }
            Ok(WriteOutcome::Accepted { base, .. }) => Err(TermEnd(format!(
                "events begin at offset {base} instead of {expected_base}: another writer has appended records"
            ))),
            Ok(WriteOutcome::Rejected(why)) => Err(TermEnd(why)),
            Err(error) => Err(TermEnd(error.to_string())),
        }
    }

    /// How long to wait for a message or an outcome before there is other work.
    fn idle_time(&mut self, executor: &Executor) -> Duration {
        let mut wake = if self.replica.has_waiting_callers() { CHECK_INTERVAL_WITH_CALLERS } else { CHECK_INTERVAL };
        if !self.may_write() || self.is_paused || self.is_held {
            return wake;
        }

        if let Some(left) = self.sources.cursors_due_in() {
            wake = wake.min(left);
        }
        if let Some(due) = executor.state().next_due().into_iter().chain(self.effects.next_due).min() {
            let now = self.time.now(self.log);
            wake = wake.min(Duration::from_micros(due.saturating_sub(now.0)));
        }
        // Log time may run slower than the clock that measures this pause.
        wake.max(Duration::from_millis(1))
    }
}

/// An error text if the topic of a service has fewer replicas than configured, and too few nodes run the service to add more. That
/// happens after a restore.
fn find_shortage(log: &Log, Topic { name, partitions, replication, .. }: &Topic) -> Option<String> {
    partitions.iter().find(|replicas| replicas.len() < *replication as usize)?;
    let nodes = log.members().into_iter().filter_map(|member| member.services).filter(|all| all.contains(name)).count();
    (nodes < *replication as usize).then(|| {
        format!(
            "service {name:?} needs {replication} nodes, and has {nodes}: start more, or run `topics alter {name} --replication {nodes}`"
        )
    })
}

/// The answer to commands whose batch was not written.
fn refusal(error: &LogError) -> Outcome {
    match error {
        LogError::Full { .. } => Outcome::Full(error.to_string()),
        _ => Outcome::Unavailable(error.to_string()),
    }
}

/// The answer to the commands of a batch that was not accepted. `None`: the batch was accepted, and applying it answers them.
fn failure_answer(outcome: &Result<WriteOutcome, LogError>) -> Option<Outcome> {
    match outcome {
        Ok(WriteOutcome::Accepted { .. }) => None,
        // Every replica ignores the batch.
        Ok(WriteOutcome::Rejected(why)) => Some(Outcome::Unavailable(why.clone())),
        // The batch was not appended, and never will be.
        Err(error @ LogError::NotLeader { .. }) => Some(refusal(error)),
        Err(LogError::UnknownOutcome(why)) => Some(Outcome::Unknown(why.clone())),
        Err(error) => Some(Outcome::Unknown(error.to_string())),
    }
}

fn refuse(waiter: Waiter, outcome: Outcome) {
    waiter.send(pb::ServiceAnswer { outcome: Some(outcome) }).ok();
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn only_batches_that_may_still_commit_have_an_unknown_outcome() {
        assert_eq!(failure_answer(&Ok(WriteOutcome::Accepted { base: 0, end: 1 })), None);
        let not_leader = LogError::NotLeader { asked: 1, partition: "till/0".into(), leader: None };
        for without_effect in [Ok(WriteOutcome::Rejected("fenced".into())), Err(not_leader)] {
            let answer = failure_answer(&without_effect);
            assert_matches!(answer, Some(Outcome::Unavailable(_)), "{without_effect:?}: {answer:?}");
        }
        let unknown = Err(LogError::UnknownOutcome("cut off".into()));
        assert_eq!(failure_answer(&unknown), Some(Outcome::Unknown("cut off".into())));
    }
}
