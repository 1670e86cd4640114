//! Runs all tasks of a simulation on one thread, in virtual time.
//!
//! Tasks are polled in the order in which they were woken. When none is ready, the time jumps to the next timer. Timers of the same instant
//! fire in the order in which they were created.
//!
//! **Invariant**: nothing here depends on a real clock, an address or another thread. So a seed repeats its run.
use super::{lock, tasks::Current};
use std::{
    collections::{BTreeMap, VecDeque, btree_map::OccupiedEntry},
    iter,
    pin::Pin,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

/// Polls at one instant after which the tasks are taken to be in a busy loop.
const MAX_POLLS_PER_INSTANT: u64 = 100_000;

/// Identifies a timer, and sorts it: its deadline in nanoseconds, and its number.
type TimerId = (u64, u64);

/// The ready tasks, the timers and the time of a simulation.
#[derive(Default)]
pub(super) struct Executor {
    /// Nanoseconds since the simulation began.
    now: AtomicU64,
    next_timer: AtomicU64,
    ready: Mutex<VecDeque<Arc<Wakeup>>>,
    timers: Mutex<BTreeMap<TimerId, Waker>>,
}

/// Queues a task when it is woken, unless it is queued already.
struct Wakeup {
    executor: Weak<Executor>,
    /// `None`: the test itself.
    task: Option<u64>,
    is_queued: AtomicBool,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        if let Some(executor) = self.executor.upgrade()
            && !self.is_queued.swap(true, Ordering::Relaxed)
        {
            lock(&executor.ready).push_back(self);
        }
    }
}

impl Executor {
    /// Queues a new task. Its waker is passed to each of its polls.
    pub(super) fn schedule(self: &Arc<Self>, task: u64) {
        self.wakeup(Some(task)).wake();
    }

    fn wakeup(self: &Arc<Self>, task: Option<u64>) -> Arc<Wakeup> {
        Arc::new(Wakeup { executor: Arc::downgrade(self), task, is_queued: AtomicBool::new(false) })
    }

    /// Polls the test and the tasks, until the test is ready.
    ///
    /// # Panics
    /// All of them wait for each other, or they never wait.
    pub(super) fn run<T>(
        self: &Arc<Self>,
        poll_test: &mut dyn FnMut(&mut Context<'_>) -> Poll<T>,
        poll_task: &dyn Fn(u64, &mut Context<'_>),
    ) -> T {
        self.wakeup(None).wake();
        let mut polls = 0;
        loop {
            let next = lock(&self.ready).pop_front();
            let Some(next) = next else {
                self.advance();
                polls = 0;
                continue;
            };
            polls += 1;
            assert!(polls <= MAX_POLLS_PER_INSTANT, "busy loop: {polls} polls at {:?} of virtual time", self.now());

            next.is_queued.store(false, Ordering::Relaxed);
            let (task, waker) = (next.task, Waker::from(next));
            let context = &mut Context::from_waker(&waker);
            if let Some(task) = task {
                poll_task(task, context);
            } else if let Poll::Ready(result) = poll_test(context) {
                return result;
            }
        }
    }

    /// Moves the time to the next deadline, and fires its timers.
    fn advance(&self) {
        let mut timers = lock(&self.timers);
        let next = timers.first_key_value().map(|(id, _)| id.0);
        let deadline = next.unwrap_or_else(|| panic!("deadlock: all tasks wait for each other at {:?}", self.now()));
        self.now.store(deadline, Ordering::Relaxed);

        let is_due = |timer: &OccupiedEntry<'_, TimerId, Waker>| timer.key().0 == deadline;
        let due = Vec::from_iter(iter::from_fn(|| timers.first_entry().filter(is_due).map(OccupiedEntry::remove)));
        // A waker may own a future with a timer.
        drop(timers);
        due.into_iter().for_each(Waker::wake);
    }

    pub(super) fn now(&self) -> Duration {
        Duration::from_nanos(self.now.load(Ordering::Relaxed))
    }
}

/// Virtual time since the simulation began; zero outside of [`super::Sim::run`].
pub(super) fn elapsed() -> Duration {
    Current::with_executor(|executor| executor.now()).unwrap_or_default()
}

/// Resolves after this much virtual time, regardless of the clocks of the nodes.
pub(super) fn sleep(duration: Duration) -> Timer {
    sleep_until(elapsed().saturating_add(duration))
}

/// Resolves when this much virtual time has passed since the simulation began.
pub(super) fn sleep_until(deadline: Duration) -> Timer {
    let executor = Current::with_executor(Arc::clone).expect("virtual time passes only inside Sim::run");
    let id = (deadline.as_nanos().try_into().unwrap_or(u64::MAX), executor.next_timer.fetch_add(1, Ordering::Relaxed));
    Timer { executor, id, is_set: false }
}

/// A wait for an instant of virtual time.
pub(super) struct Timer {
    executor: Arc<Executor>,
    id: TimerId,
    /// The executor has its waker.
    is_set: bool,
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.is_set = self.executor.now.load(Ordering::Relaxed) < self.id.0;
        if !self.is_set {
            return Poll::Ready(());
        }
        let _replaced = lock(&self.executor.timers).insert(self.id, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if self.is_set {
            let _removed = lock(&self.executor.timers).remove(&self.id);
        }
    }
}
