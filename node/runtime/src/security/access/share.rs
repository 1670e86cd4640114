//! The share that each name (principal) has of a node. It is the same at all ports: gRPC, HTTP and Kafka.
//!
//! | resource | a name gets | beyond that |
//! |---|---|---|
//! | memory of connections, requests and responses | three quarters of what others leave | refused as busy, or it waits |
//! | waiting calls | the same | refused as busy |
//! | threads of the runtime | half of them, or all while no other client is active | it waits for a turn |
//! | processor time | [`PROCESSOR_SHARE`] of it, while other clients are active | it pauses |
//! | appends, changes of cursors and commands in flight | a [window](super::window) | it waits for a place |
//! | time in which its load delays lighter names, at any node | a third | it [pauses](super::pace) |
//! | reads of records | [`READS`] at once | it waits for a slot |
//! | other queries | [`QUERIES`] at once, of which one searches whole logs | it waits for a slot |
//!
//! While a name pauses, its connections are not read. So a pause also stops work that belongs to no request, such as frames of HTTP/2.
//!
//! The memory of a read or a query is known only when it has finished. So their number is limited instead.
//!
//! **Invariant**: a call that waits for new records holds no turn and no slot.
//!
//! **Invariant**: a future that waits for a turn or holds a slot is polled whenever it is woken. Otherwise one slow client would
//! stop the other clients with its name.
use super::{
    NotSignedIn, Pacer, Quota, QuotaPermit,
    pace::{BACKLOG, Busy, Debt, Lane, MAX_PAUSE, REPORT_INTERVAL, ROUND_LOAD},
    pacer::PacedWrite,
    rounds::Rounds,
    window::{WindowSizes, Windows, Write, WritePermit},
};
use corduroy_log::{
    Limits, LogError, MeterScope,
    world::real::{ClientConnection, Meter},
};
use futures::{FutureExt as _, future::BoxFuture};
use rustix::time::{ClockId, clock_gettime};
use std::{
    cell::Cell,
    collections::HashMap,
    future::poll_fn,
    mem::{replace, take},
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    thread::available_parallelism,
    time::{Duration, Instant},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{JoinError, spawn_blocking},
    time::sleep,
};
use xxhash_rust::xxh3::xxh3_64;

/// Waiting calls of all names. A call counts once for each partition that it watches.
const WAITS: usize = 16 << 10;
/// Pages of records that one name reads at once.
const READS: usize = 4;
/// Other queries that one name runs at once. They may wait for other nodes, so there are more of them.
const QUERIES: usize = 16;
/// Clients without a name may be many. They get this many times the slots of a name.
const UNNAMED_FACTOR: usize = 16;
/// Estimated bytes of a connection, with the buffers of TLS and of its server.
const CONNECTION_BYTES: usize = 96 << 10;
/// A smaller call of a group is mostly a heartbeat, which is not stored and must not wait.
const LARGE_GROUP_CALL: usize = 32 << 10;
/// A name may use all threads if no other client has been active for this long.
const ALONE_AFTER: Duration = Duration::from_millis(250);
/// The part of the processor time that one name gets while others are active. It is below half, because the work of the log and of
/// the kernel is not measured.
const PROCESSOR_SHARE: f64 = 0.4;
/// A name that takes this part of the processor time has a [backlog](super::pace).
const BUSY_SHARE: f64 = 0.125;
/// A thread notices new requests only after dozens of turns. So after a turn of this length, a name leaves half of the threads free
/// for [`ALONE_AFTER`], even if it is alone.
const LONG_TURN: Duration = Duration::from_millis(10);
/// Shorter work is taken to have had the processor all the time. The exact time costs a system call.
const MAY_BE_PREEMPTED: Duration = Duration::from_micros(500);

thread_local! {
    /// Whether this thread runs in a turn. A handler can call a router of its node, and must not wait for its own turn then.
    static IS_IN_TURN: Cell<bool> = const { Cell::new(false) };
    /// All time of this thread that was charged to a name.
    static CHARGED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The processor time of this thread up to which [`processor_time`] has accounted for it.
    static ACCOUNTED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// What the clients of a node share.
#[derive(Debug)]
pub(crate) struct Shares {
    memory: Quota,
    waits: Quota,
    /// Threads of the runtime.
    threads: usize,
    activity: Arc<Activity>,
    windows: WindowSizes,
    pacer: Pacer,
    by_name: Mutex<HashMap<Arc<str>, Share>>,
}

/// The share of one name. Clones refer to the same one.
#[derive(Clone, Debug)]
pub struct Share(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    name: Arc<str>,
    name_hash: u64,
    memory: Quota,
    waits: Quota,
    activity: Arc<Activity>,
    /// Threads of the runtime.
    threads: usize,
    usage: Mutex<Usage>,
    /// One permit for each thread. `None`: the name is empty, as for all clients of a node without a cluster key. They take no turns.
    turns: Option<Arc<Semaphore>>,
    reads: Arc<Semaphore>,
    queries: Arc<Semaphore>,
    searches: Arc<Semaphore>,
    windows: Windows,
    rounds: Arc<Rounds>,
    pacer: Pacer,
}

/// The processor time that a name has used.
#[derive(Clone, Copy, Debug)]
struct Usage {
    debt: Debt,
    /// The end of its last [`LONG_TURN`].
    long_turn: Option<Instant>,
    /// The time that it has taken since `interval_began`.
    spent: Duration,
    interval_began: Instant,
    /// The end of the last interval in which it has taken [`BUSY_SHARE`].
    busy_at: Option<Instant>,
}

impl Usage {
    /// Adds time that has just been spent. Once the name has taken [`BUSY_SHARE`] of a [`REPORT_INTERVAL`], returns that time.
    fn add_to_interval(&mut self, spent: Duration, now: Instant, threads: usize) -> Option<Busy> {
        // An interval must not begin before a pause, which would hide the work that follows it.
        if now - spent >= self.interval_began + REPORT_INTERVAL {
            self.interval_began = now - spent;
            self.spent = Duration::ZERO;
        }

        self.spent += spent;
        if self.spent < REPORT_INTERVAL.mul_f64(BUSY_SHARE * threads as f64) {
            return None;
        }

        let lasted = now.saturating_duration_since(replace(&mut self.interval_began, now));
        Some(Busy { lasted, spent: take(&mut self.spent) })
    }
}

/// Tells whether several clients use a node. It needs no lock, because each turn asks it.
#[derive(Debug)]
struct Activity {
    began: Instant,
    /// A hash of the name that was active last. 0: none yet.
    last: AtomicU64,
    /// Until when the node counts as shared, in milliseconds since `began`.
    shared_until: AtomicU64,
}

impl Activity {
    fn new() -> Self {
        Activity { began: Instant::now(), last: AtomicU64::new(0), shared_until: AtomicU64::new(0) }
    }

    /// Notes that the name with this hash is active.
    fn note(&self, name_hash: u64, now: Instant) {
        let last = self.last.load(Ordering::Relaxed);
        if last == name_hash {
            return;
        }

        self.last.store(name_hash, Ordering::Relaxed);
        if last != 0 {
            self.shared_until.store(self.millis(now + ALONE_AFTER), Ordering::Relaxed);
        }
    }

    fn is_shared(&self, now: Instant) -> bool {
        self.millis(now) < self.shared_until.load(Ordering::Relaxed)
    }

    fn millis(&self, instant: Instant) -> u64 {
        instant.duration_since(self.began).as_millis() as u64
    }
}

/// The permission to run one read or query. Free again when this is dropped.
#[derive(Debug)]
pub struct Slot {
    _paced: Option<PacedWrite>,
    _permit: OwnedSemaphorePermit,
    _share: Share,
}

impl Shares {
    /// `memory`: bytes for all names together.
    pub(crate) fn new(memory: usize, limits: &Limits, pacer: Pacer) -> Self {
        let threads = available_parallelism().map_or(1, usize::from);
        Shares {
            memory: Quota::new(memory),
            waits: Quota::new(WAITS),
            threads,
            activity: Arc::new(Activity::new()),
            windows: WindowSizes::new(limits),
            pacer,
            by_name: Mutex::default(),
        }
    }

    /// The memory of all names.
    pub(crate) fn memory(&self) -> &Quota {
        &self.memory
    }

    /// Notes a request to a public route or method. Its sender takes no turns, but needs threads, too.
    pub(crate) fn note_visitor(&self) {
        self.activity.note(xxh3_64(b""), Instant::now());
    }

    pub(crate) fn of(&self, name: &str) -> Share {
        let mut by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(share) = by_name.get(name) {
            return share.clone();
        }

        // Forget the names that nobody uses, but only when the table would have to grow.
        if by_name.len() == by_name.capacity() {
            by_name.retain(|_, share| Arc::strong_count(&share.0) > 1);
        }

        let factor = if name.is_empty() { UNNAMED_FACTOR } else { 1 };
        let name_hash = xxh3_64(name.as_bytes());
        let now = Instant::now();
        let share = Share(Arc::new(Inner {
            name: name.into(),
            name_hash,
            memory: self.memory.clone(),
            waits: self.waits.clone(),
            activity: self.activity.clone(),
            threads: self.threads,
            usage: Mutex::new(Usage {
                debt: Debt::none(now),
                long_turn: None,
                spent: Duration::ZERO,
                interval_began: now,
                busy_at: None,
            }),
            turns: (!name.is_empty()).then(|| Arc::new(Semaphore::new(self.threads))),
            reads: Arc::new(Semaphore::new(factor * READS)),
            queries: Arc::new(Semaphore::new(factor * QUERIES)),
            searches: Arc::new(Semaphore::new(factor)),
            windows: Windows::new(name_hash, self.pacer.clone(), self.windows),
            rounds: Arc::new(Rounds::new(name_hash, self.pacer.clone())),
            pacer: self.pacer.clone(),
        }));
        by_name.insert(name.into(), share.clone());
        share
    }
}

impl Share {
    /// Counts a connection for this name, so that it is not closed to make room for anonymous ones. Fails if the name has used up
    /// its share of the port's connections, or of the memory.
    pub(crate) fn sign_in(&self, connection: &ClientConnection) -> Result<(), NotSignedIn> {
        self.0.activity.note(self.0.name_hash, Instant::now());
        if self.0.turns.is_some() {
            connection.set_meter(&self.0.name, || Box::new(self.clone()));
        }
        if connection.is_signed_in() {
            return Ok(());
        }

        let memory = self.reserve(CONNECTION_BYTES).ok_or(NotSignedIn::OverQuota)?;
        if !connection.sign_in(&self.0.name) {
            return Err(NotSignedIn::OverQuota);
        }
        connection.keep_while_signed_in(Box::new(memory));
        Ok(())
    }

    /// Reserves bytes of memory. `None`: the name has used up its share.
    pub fn reserve(&self, bytes: usize) -> Option<QuotaPermit> {
        self.0.memory.take(&self.0.name, bytes)
    }

    /// Counts a call that waits for records in this many partitions. `None`: the name has used up its share.
    pub fn begin_wait(&self, partitions: usize) -> Option<QuotaPermit> {
        self.0.waits.take(&self.0.name, partitions)
    }

    /// Waits until the name has room for a write. Fails with [`LogError::Busy`] after the timeout.
    pub(crate) async fn enter(&self, write: Write<'_>, timeout: Duration) -> Result<WritePermit, LogError> {
        self.0.windows.enter(self, write, timeout).await
    }

    /// Runs a call to the coordinator of groups. A large one is paced like a write, because the coordinator stores it.
    pub(crate) async fn paced_group_call<F: Future>(&self, bytes: usize, call: F) -> F::Output {
        let _paced = if bytes >= LARGE_GROUP_CALL { self.begin_load(Lane::Cursor, bytes).await } else { None };
        call.await
    }

    /// Waits until the name may read a page of records. The records must exist already.
    pub async fn read_slot(&self) -> Slot {
        let _permit = acquire(self.0.reads.clone()).await;
        Slot { _paced: self.begin_load(Lane::Page, ROUND_LOAD).await, _permit, _share: self.clone() }
    }

    /// Waits until the name may run a query, such as a list or a search. The query may take a [`Share::read_slot`], too.
    pub(crate) async fn query_slot(&self) -> Slot {
        Slot { _paced: None, _permit: acquire(self.0.queries.clone()).await, _share: self.clone() }
    }

    /// Waits until the name may search whole logs. A node runs only a few searches, so each name has one at most in their queue.
    pub(crate) async fn search_slot(&self) -> Slot {
        let _permit = acquire(self.0.searches.clone()).await;
        Slot { _paced: self.begin_load(Lane::Page, BACKLOG).await, _permit, _share: self.clone() }
    }

    /// Waits while the name must pause, and then counts this load. `None`: clients without a name never pause.
    async fn begin_load(&self, lane: Lane, bytes: usize) -> Option<PacedWrite> {
        self.0.turns.as_ref()?;
        Some(self.0.pacer.begin(self.0.name_hash, lane, bytes).await)
    }

    /// Runs a future, and takes a turn for each poll of it. So it counts only while it computes, and not while it waits.
    pub async fn in_turns<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        let mut turns = self.turns();
        poll_fn(|cx| turns.poll(cx, |cx| future.as_mut().poll(cx))).await
    }

    /// As [`Share::in_turns`], for a stream or a body.
    pub(crate) fn turns(&self) -> Turns {
        Turns { share: self.clone(), awaited: None }
    }

    /// Notes that the name is active, and returns the permits that its next turn takes.
    fn turn_permits(&self, now: Instant) -> u32 {
        self.0.activity.note(self.0.name_hash, now);
        let is_slow = self.usage().long_turn.is_some_and(|ended| now < ended + ALONE_AFTER);
        if is_slow || self.0.activity.is_shared(now) { self.0.threads.min(2) as u32 } else { 1 }
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.0.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the time for which this thread has just worked for this name, outside a turn. Within a turn it does nothing: the turn is
    /// measured.
    pub(crate) fn charge(&self, elapsed: Duration) {
        if self.0.turns.is_some() && !IS_IN_TURN.get() {
            self.add_usage(processor_time(elapsed), Instant::now());
        }
    }

    /// Adds processor time that has just been spent.
    pub(crate) fn add_usage(&self, spent: Duration, now: Instant) {
        CHARGED.set(CHARGED.get() + spent);
        let mut usage = self.usage();
        if spent >= LONG_TURN {
            usage.long_turn = Some(now);
        }
        if self.0.activity.is_shared(now) {
            usage.debt.add(now - spent, spent.div_f64(PROCESSOR_SHARE * self.0.threads as f64));
        }

        if let Some(busy) = usage.add_to_interval(spent, now, self.0.threads) {
            usage.busy_at = Some(now);
            self.0.pacer.note_busy(self.0.name_hash, busy, now);
        }
    }

    /// How long the name must pause. Zero: it may go on.
    fn remaining_pause(&self, now: Instant) -> Duration {
        let Usage { debt, busy_at, .. } = *self.usage();
        let for_this_node = if self.0.activity.is_shared(now) { debt.pause(now) } else { Duration::ZERO };

        // Most names are never busy, and need not ask the pacer.
        match busy_at.is_some_and(|ended| now < ended + 2 * MAX_PAUSE) {
            true => for_this_node.max(self.0.pacer.pause_of_running(self.0.name_hash, now)),
            false => for_this_node,
        }
    }

    /// Waits while the name has used more than its share of the processor time and other clients are active, or has delayed them.
    pub(crate) async fn pause(&self) {
        loop {
            match self.remaining_pause(Instant::now()) {
                Duration::ZERO => return,
                pause => sleep(pause.min(ALONE_AFTER)).await,
            }

            // A name that pauses is active. Otherwise the others would seem to be alone, and that would end the pause.
            self.0.activity.note(self.0.name_hash, Instant::now());
        }
    }

    /// Waits for a turn that takes these permits.
    async fn await_turn(self, turns: Arc<Semaphore>, permits: u32) -> OwnedSemaphorePermit {
        let permit = acquire_many(turns, permits).await;
        self.pause().await;
        permit
    }

    /// Runs a long computation on a thread for blocking work, in one turn.
    ///
    /// # Errors
    /// The computation has panicked.
    pub async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
        // A task of its own: the caller may need a turn to notice that it has got this one.
        let share = self.clone();
        let task = tokio::spawn(async move {
            let _turn = match &share.0.turns {
                Some(turns) => Some(share.clone().await_turn(turns.clone(), share.turn_permits(Instant::now())).await),
                None => None,
            };

            spawn_blocking(move || {
                let began = Instant::now();
                let result = work();
                share.charge(began.elapsed());
                result
            })
            .await
        });
        task.await?
    }
}

impl Meter for Share {
    fn read_pause(&self) -> Duration {
        let now = Instant::now();
        self.remaining_pause(now).min(ALONE_AFTER).max(self.0.pacer.pause(self.0.name_hash, now))
    }

    fn charge(&self, spent: Duration) {
        self.0.activity.note(self.0.name_hash, Instant::now());
        Share::charge(self, spent);
    }
}

/// The processor time of work that this thread has just ended. It leaves out the time in which other threads had the processor.
/// Otherwise a light client would seem heavy beside a flood, and get no help against it.
fn processor_time(elapsed: Duration) -> Duration {
    if elapsed < MAY_BE_PREEMPTED {
        ACCOUNTED.set(ACCOUNTED.get() + elapsed);
        return elapsed;
    }

    let used = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("it is not negative");
    elapsed.min(used.saturating_sub(ACCOUNTED.replace(used)))
}

/// Runs the task of a client, and passes the time of its polls to `charge`, without the part that was charged already.
pub(crate) async fn charging_rest<F: Future>(task: F, charge: impl Fn(Duration)) -> F::Output {
    let mut task = pin!(task);
    poll_fn(|cx| {
        let began = Instant::now();
        let before = CHARGED.get();
        let polled = task.as_mut().poll(cx);
        charge(began.elapsed().saturating_sub(CHARGED.get() - before));
        polled
    })
    .await
}

async fn acquire(semaphore: Arc<Semaphore>) -> OwnedSemaphorePermit {
    acquire_many(semaphore, 1).await
}

async fn acquire_many(semaphore: Arc<Semaphore>, permits: u32) -> OwnedSemaphorePermit {
    semaphore.acquire_many_owned(permits).await.expect("it is never closed")
}

/// Takes the turns of one future or stream.
pub(crate) struct Turns {
    share: Share,
    /// Its place in the queue of the name.
    awaited: Option<BoxFuture<'static, OwnedSemaphorePermit>>,
}

impl Turns {
    /// Calls `poll` as soon as the name has a free thread, and need not pause.
    pub(crate) fn poll<T>(&mut self, cx: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        let Some(turns) = self.share.0.turns.as_ref().filter(|_| !IS_IN_TURN.get()) else {
            self.awaited = None;
            return poll(cx);
        };

        // Mostly a turn is free. That needs no allocation.
        let began = Instant::now();
        let permits = self.share.turn_permits(began);
        let may_begin = self.awaited.is_none() && self.share.remaining_pause(began).is_zero();
        let free = if may_begin { turns.clone().try_acquire_many_owned(permits).ok() } else { None };
        let permit = match free {
            Some(permit) => permit,
            None => {
                let await_turn = || self.share.clone().await_turn(turns.clone(), permits).boxed();
                ready!(self.awaited.get_or_insert_with(await_turn).as_mut().poll(cx))
            }
        };
        self.awaited = None;

        let _turn = Turn::begin(permit);
        let _rounds = MeterScope::enter(self.share.0.rounds.clone());
        let polled = poll(cx);
        let now = Instant::now();
        self.share.add_usage(processor_time(now - began), now);
        polled
    }
}

/// Marks this thread until it is dropped, also by a panic.
struct Turn {
    _permit: OwnedSemaphorePermit,
}

impl Turn {
    fn begin(permit: OwnedSemaphorePermit) -> Self {
        IS_IN_TURN.set(true);
        Turn { _permit: permit }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        IS_IN_TURN.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::access::take_turns_by_owner;
    use corduroy_log::{PartitionId, begin_round};
    use futures::future::join_all;
    use std::future::pending;
    use tokio::sync::oneshot;

    fn with_one_thread() -> Shares {
        Shares { threads: 1, ..Shares::new(1 << 20, &Limits::default(), Pacer::default()) }
    }

    #[tokio::test]
    async fn computing_name_delays_only_its_own_requests() {
        let shares = with_one_thread();
        let (began, has_begun) = oneshot::channel();
        let (finish, may_finish) = oneshot::channel::<()>();
        let eve = shares.of("eve");
        let work = move || (began.send(()), may_finish.blocking_recv());
        let computing = tokio::spawn(async move { eve.compute(work).await.map(drop) });
        has_begun.await.expect("it begins");

        let runs = |name| shares.of(name).in_turns(async {}).now_or_never().is_some();
        assert_eq!(["eve", "ada", ""].map(runs), [false, true, true]);

        drop(finish);
        computing.await.expect("no panic").expect("no panic");
        assert!(runs("eve"));
    }

    #[test]
    fn name_uses_all_threads_only_while_it_is_alone() {
        let shares = Shares { threads: 8, ..with_one_thread() };
        let now = Instant::now();
        let threads = |name, seconds| 8 / shares.of(name).turn_permits(now + Duration::from_secs(seconds));

        assert_eq!([threads("eve", 0), threads("eve", 5)], [8, 8]);
        assert_eq!([threads("ada", 5), threads("eve", 5), threads("eve", 5)], [4, 4, 4]);
        assert_eq!(threads("eve", 6), 8);

        shares.note_visitor();
        assert_eq!(threads("eve", 7), 4);

        shares.of("eve").add_usage(LONG_TURN, now + Duration::from_secs(9));
        assert_eq!([threads("eve", 9), threads("eve", 10)], [4, 8]);
    }

    #[test]
    fn name_pays_for_processor_time_only_while_others_are_active() {
        let shares = Shares { threads: 2, ..with_one_thread() };
        let [eve, ada] = ["eve", "ada"].map(|name| shares.of(name));
        let spent = Duration::from_millis(800);
        let now = Instant::now() + spent;

        eve.turn_permits(now);
        eve.add_usage(spent, now);
        ada.turn_permits(now);
        assert_eq!(eve.remaining_pause(now), Duration::ZERO, "she was alone");

        // 800 ms are her share of a second on two threads.
        eve.add_usage(spent, now);
        assert!((180..=200).contains(&eve.remaining_pause(now).as_millis()));
        assert_eq!(ada.remaining_pause(now), Duration::ZERO);

        eve.add_usage(spent, now);
        assert_eq!(eve.remaining_pause(now + ALONE_AFTER), Duration::ZERO, "the other one has left");
    }

    #[tokio::test]
    async fn waiting_and_nested_futures_need_no_further_turn() {
        let eve = with_one_thread().of("eve");
        let mut waiting = pin!(eve.in_turns(pending::<()>()));
        assert!(waiting.as_mut().now_or_never().is_none());

        assert_eq!(eve.in_turns(eve.in_turns(async { 1 })).now_or_never(), Some(1));
        assert_eq!(eve.in_turns(eve.compute(|| 2)).await.expect("no panic"), 2);
    }

    #[tokio::test]
    async fn each_name_has_its_own_slots_and_a_share_of_the_waits() {
        let shares = with_one_thread();
        let [eve, ada] = ["eve", "ada"].map(|name| shares.of(name));
        let _reads = join_all((0..READS).map(|_| eve.read_slot())).await;
        let _waits = eve.begin_wait(WAITS / 4 * 3).expect("her share");

        let has_room = |share: &Share| (share.read_slot().now_or_never().is_some(), share.begin_wait(1).is_some());
        assert_eq!([&shares.of("eve"), &ada].map(has_room), [(false, false), (true, true)]);
    }

    #[test]
    fn connection_pauses_with_its_name_unless_another_one_uses_it() {
        let shares = with_one_thread();
        let connection = ClientConnection::default();
        shares.of("eve").sign_in(&connection).expect("it is signed in");

        // The other name is still active in an hour.
        shares.activity.note(1, Instant::now() + Duration::from_secs(3600));
        shares.activity.last.store(xxh3_64(b"eve"), Ordering::Relaxed);

        let meter = connection.meter().expect("one name uses it");
        shares.of("eve").add_usage(Duration::from_secs(60), Instant::now());
        assert_eq!(meter.read_pause(), ALONE_AFTER);

        shares.of("ada").sign_in(&connection).expect("it is signed in");
        assert!(connection.meter().is_none());
    }

    #[tokio::test]
    async fn reader_of_several_pages_pauses_after_it_has_delayed_another_name() {
        let shares = with_one_thread();
        let eve = shares.of("eve");
        let pages = join_all([eve.read_slot(), eve.read_slot()]).await;

        read_slowly(&shares.of("ada")).await;
        drop(pages);
        assert!(eve.read_slot().now_or_never().is_none());
    }

    #[tokio::test]
    async fn rounds_in_several_partitions_are_a_backlog() {
        for (partitions, must_pause) in [([1, 1, 1], false), ([1, 2, 3], true)] {
            let shares = with_one_thread();
            let eve = shares.of("eve");
            let rounds = eve.in_turns(join_all(partitions.map(PartitionId).map(begin_round))).await;

            read_slowly(&shares.of("ada")).await;
            drop(rounds);
            assert_eq!(!eve.read_pause().is_zero(), must_pause);
        }
    }

    async fn read_slowly(share: &Share) {
        let _round = share.in_turns(begin_round(PartitionId(9))).await;
        sleep(Duration::from_millis(300)).await;
    }

    #[test]
    fn time_without_the_processor_is_not_charged() {
        let wait = Duration::from_millis(100);
        processor_time(wait);

        std::thread::sleep(wait);
        assert!(processor_time(wait) < wait / 2);
    }

    #[test]
    fn connection_holds_memory_until_it_signs_out() {
        let shares = with_one_thread();
        let connection = ClientConnection::default();
        connection.sign_out();

        let most = shares.of("eve").reserve(700 << 10).expect("within her share");
        assert_eq!(shares.of("eve").sign_in(&connection), Err(NotSignedIn::OverQuota));
        assert_eq!(shares.of("ada").sign_in(&connection), Ok(()));
        drop(most);
        assert_eq!(shares.memory().held_by("ada"), CONNECTION_BYTES);

        connection.sign_out();
        assert_eq!(shares.memory().free(), 1 << 20);
    }

    #[test]
    fn owners_take_turns_in_a_list() {
        let items = vec!["eve/1", "eve/2", "eve/3", "first", "ada/1", "second", "ada/2"];
        let ordered = take_turns_by_owner(items, |item| Some(item.split_once('/')?.0));
        assert_eq!(ordered, ["eve/1", "first", "ada/1", "second", "eve/2", "ada/2", "eve/3"]);
    }
}
