//! Monitors the background loops of a node: whether each makes progress, and how often it has panicked.
//!
//! ```text
//!   leader:   order/0 decides, order/0 timers ─┐
//!   sources:  order/0 reads receipt/1 ─────────┼─▶ LoopReporter ─▶ LoopMonitor ─▶ readiness, metrics, alerts
//!   others:   projection sales ────────────────┘
//! ```
//!
//! A loop that ends normally is no longer listed, unless it has panicked before. A loop that panicked is restarted.
use corduroy_log::world::{self, Instant, panic_message};
use corduroy_proto::Backoff;
use futures::FutureExt as _;
use std::{
    collections::BTreeMap,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// A loop without a report for this long is stalled. Loops with nothing to do still report twice a second.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a loop that panicked is restarted. Doubles with every panic, up to `STALL_TIMEOUT`.
const RESTART_PAUSE: Duration = Duration::from_millis(250);
/// A failure of a loop is reported for this long. That is longer than an attempt of a projection may hang.
const FAILURE_MEMORY: Duration = Duration::from_secs(120);

/// Status of a loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoopStatus {
    /// Name, such as `order/0 reads receipt/1`.
    pub name: String,
    /// Whether it makes progress without a problem. `None`: this node does not run it at the moment.
    pub ok: Option<bool>,
    /// What it is doing, or what is wrong, as text for people.
    pub detail: String,
    /// Number of panics since the node was started.
    pub failures: u64,
    /// Message of the last panic. Empty if there was none.
    pub last_panic: String,
}

/// Status of all loops of a node. Clones share it.
#[derive(Clone, Default)]
pub struct LoopMonitor {
    loops: Arc<Mutex<BTreeMap<String, LoopState>>>,
    /// When each loop has last failed.
    failed_at: Arc<Mutex<BTreeMap<String, Instant>>>,
    /// Reports of missed events that have not become alerts yet: the service, and the text.
    missed: Arc<Mutex<Vec<(&'static str, String)>>>,
    /// The topic that each projection reads, by its name.
    projections: Arc<Mutex<BTreeMap<&'static str, &'static str>>>,
}

/// Status of one loop.
struct LoopState {
    /// The last report of the loop. `None` unless the loop runs.
    reporter: Option<Arc<Mutex<LastReport>>>,
    failures: u64,
    last_panic: String,
    /// The loop panicked and has not been restarted yet.
    is_down: bool,
}

impl LoopState {
    fn status(&self, name: &str) -> LoopStatus {
        let (ok, detail) = match &self.reporter {
            Some(last) => {
                let last = last.lock().expect("the lock is not poisoned");
                let silence = if last.may_idle { Duration::ZERO } else { last.at.elapsed() };
                match silence >= STALL_TIMEOUT {
                    true => (Some(false), format!("no progress for {silence:.0?}")),
                    false => (Some(last.ok), last.detail.clone()),
                }
            }
            None if self.is_down => (Some(false), format!("panicked and will be restarted: {}", self.last_panic)),
            None => (None, "not running on this node".into()),
        };

        LoopStatus { name: name.to_owned(), ok, detail, failures: self.failures, last_panic: self.last_panic.clone() }
    }
}

struct LastReport {
    at: Instant,
    /// The loop reports only when it has work, so silence is no problem.
    may_idle: bool,
    ok: bool,
    detail: String,
}

/// Reports the status of one loop to its [`LoopMonitor`]. Dropped when the loop ends.
pub struct LoopReporter {
    loops: LoopMonitor,
    name: String,
    last: Arc<Mutex<LastReport>>,
}

impl LoopMonitor {
    fn all(&self) -> MutexGuard<'_, BTreeMap<String, LoopState>> {
        self.loops.lock().expect("the lock is not poisoned")
    }

    /// Lists a loop that starts now. A loop that `may_idle` can be silent; any other is stalled after 5 s without a
    /// report.
    pub fn register(&self, name: String, may_idle: bool) -> LoopReporter {
        let now = Instant::now();
        let last = Arc::new(Mutex::new(LastReport { at: now, may_idle, ok: true, detail: "starting".into() }));

        let mut all = self.all();
        let new = LoopState { reporter: None, failures: 0, last_panic: String::new(), is_down: false };
        let state = all.entry(name.clone()).or_insert(new);
        state.reporter = Some(last.clone());
        state.is_down = false;
        drop(all);

        LoopReporter { loops: self.clone(), name, last }
    }

    /// Records that a loop has panicked and will be restarted.
    pub fn record_panic(&self, name: String, last_panic: String) {
        tracing::error!(name, last_panic, "a loop panicked and will be restarted");
        self.record_failure(name.clone());

        let mut all = self.all();
        let failures = all.get(&name).map_or(0, |state| state.failures) + 1;
        all.insert(name, LoopState { reporter: None, failures, last_panic, is_down: true });
    }

    /// Records that a loop has failed, by a panic or an error, and begins again. `status` warns of that for two minutes.
    pub fn record_failure(&self, name: String) {
        self.failed_at.lock().expect("the lock is not poisoned").insert(name, Instant::now());
    }

    /// The names of the loops that have failed in the last two minutes.
    pub fn failed_loops(&self) -> Vec<String> {
        let mut failed_at = self.failed_at.lock().expect("the lock is not poisoned");
        failed_at.retain(|_, at| at.elapsed() < FAILURE_MEMORY);
        failed_at.keys().cloned().collect()
    }

    /// Lists a projection of this node with the topic that it reads.
    pub(crate) fn add_projection(&self, name: &'static str, source: &'static str) {
        self.projections.lock().expect("the lock is not poisoned").insert(name, source);
    }

    /// The topic that each projection reads, by its name.
    pub(crate) fn projections(&self) -> BTreeMap<&'static str, &'static str> {
        self.projections.lock().expect("the lock is not poisoned").clone()
    }

    /// Raises an alert, because a loop of a service has missed events that the retention of their topic deleted.
    pub fn record_missed_events(&self, service: &'static str, text: String) {
        tracing::error!(service, text, "events were deleted before they were read");
        self.missed.lock().expect("the lock is not poisoned").push((service, text));
    }

    /// Returns what [`LoopMonitor::record_missed_events`] got since the last call.
    pub(crate) fn take_missed_events(&self) -> Vec<(&'static str, String)> {
        std::mem::take(&mut self.missed.lock().expect("the lock is not poisoned"))
    }

    /// Runs a loop until it ends normally and returns its result. Records each panic and restarts the loop after a
    /// pause.
    pub async fn supervise<T, F: Future<Output = T>>(&self, name: &str, start: impl Fn() -> F) -> T {
        let mut backoff = Backoff::new(RESTART_PAUSE, STALL_TIMEOUT);
        loop {
            match AssertUnwindSafe(start()).catch_unwind().await {
                Ok(ended) => return ended,
                Err(panic) => self.record_panic(name.to_owned(), panic_message(&*panic)),
            }
            world::sleep(backoff.next_pause()).await;
        }
    }

    /// Status of all loops, sorted by name.
    pub fn status(&self) -> Vec<LoopStatus> {
        self.all().iter().map(|(name, state)| state.status(name)).collect()
    }
}

impl LoopReporter {
    /// Reports progress, with the same status as before.
    pub fn heartbeat(&self) {
        self.last.lock().expect("the lock is not poisoned").at = Instant::now();
    }

    /// Reports progress and a new status.
    pub fn report(&self, ok: bool, detail: String) {
        let mut last = self.last.lock().expect("the lock is not poisoned");
        last.at = Instant::now();
        last.ok = ok;
        last.detail = detail;
    }
}

impl Drop for LoopReporter {
    fn drop(&mut self) {
        let mut all = self.loops.all();
        let Some(state) = all.get_mut(&self.name) else { return };
        // A restarted loop may have registered again under this name.
        if state.reporter.as_ref().is_some_and(|last| Arc::ptr_eq(last, &self.last)) {
            state.reporter = None;
            if state.failures == 0 {
                all.remove(&self.name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(loops: &LoopMonitor) -> Vec<(Option<bool>, String, u64)> {
        loops.status().into_iter().map(|status| (status.ok, status.detail, status.failures)).collect()
    }

    #[test]
    fn panicked_loop_stays_listed_and_ended_loop_does_not() {
        let loops = LoopMonitor::default();
        let reporter = loops.register("a".into(), false);
        reporter.report(true, "healthy".into());
        assert_eq!(status(&loops), [(Some(true), "healthy".into(), 0)]);
        drop(reporter);
        assert_eq!(status(&loops), []);

        let reporter = loops.register("a".into(), false);
        loops.record_panic("a".into(), "a panic".into());
        drop(reporter);
        assert_eq!(status(&loops), [(Some(false), "panicked and will be restarted: a panic".into(), 1)]);
        let reporter = loops.register("a".into(), false);
        assert_eq!(status(&loops), [(Some(true), "starting".into(), 1)]);
        drop(reporter);
        assert_eq!(status(&loops), [(None, "not running on this node".into(), 1)]);
        assert_eq!(loops.failed_loops(), ["a"]);
    }

    #[test]
    fn silent_loop_is_stalled_unless_idling_is_allowed() {
        let loops = LoopMonitor::default();
        let busy = loops.register("busy".into(), false);
        let idle = loops.register("idle".into(), true);
        for reporter in [&busy, &idle] {
            let mut last = reporter.last.lock().expect("the lock is not poisoned");
            last.at -= STALL_TIMEOUT;
        }
        let ok: Vec<_> = loops.status().into_iter().map(|status| (status.name, status.ok)).collect();
        assert_eq!(ok, [("busy".into(), Some(false)), ("idle".into(), Some(true))]);
        busy.heartbeat();
        assert!(loops.status().iter().all(|status| status.ok == Some(true)));
    }
}
