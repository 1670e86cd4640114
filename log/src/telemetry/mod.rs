//! Metrics of the log, its recent latencies, and its changes of leader.
//!
//! ```text
//!   queue, sync, majority, apply, round trips ─▶ LatencyHistogram ─┬─▶ histograms of the crate `metrics`
//!                                                       └─▶ the last minute ─▶ Log::latencies
//!   changes of leader ─▶ counters, a log line, Log::take_leader_changes
//!   offsets, terms, disk space, counts of messages and polls ─▶ Log::report_gauges, when the caller asks
//! ```
//!
//! Metrics go to the global recorder of the crate `metrics`, unless [`Config::recorder`](crate::Config::recorder) is another one. Install
//! it before the log is opened.
//!
//! **Invariant**: measuring sends no message, writes nothing and starts no task, so it changes no simulated run.
#[macro_use]
mod metric;

pub mod catalog;

mod appends;
mod latency;
mod leader_change;
pub(crate) mod work;

pub use self::{
    latency::{Latency, LatencyHistogram},
    leader_change::{ElectionReason, LeaderChange},
    metric::{Metric, MetricKind, Recorder},
    work::MessageKind,
};

pub(crate) use self::appends::AppendMetrics;

use self::catalog::{COMMIT_STAGE_SECONDS, LEADER_CHANGES, LEADER_ENTRIES, LEADERLESS_MILLISECONDS};
use metrics::Counter;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// How often [`Telemetry::rotate`] must be called. Latencies are those of the last one or two such intervals.
pub(crate) const ROTATION_INTERVAL: Duration = Duration::from_secs(30);
/// Changes of leader that wait to be taken, at most.
const MAX_LEADER_CHANGES: usize = 4096;

/// What a node measures.
pub(crate) struct Telemetry {
    pub recorder: Recorder,
    pub appends: AppendMetrics,
    pub leader_entries: Counter,
    pub queue: Arc<LatencyHistogram>,
    pub sync: Arc<LatencyHistogram>,
    pub majority: Arc<LatencyHistogram>,
    pub apply: Arc<LatencyHistogram>,
    /// All timers, by metric and label.
    timers: Mutex<BTreeMap<&'static str, BTreeMap<String, Arc<LatencyHistogram>>>>,
    leader_changes: Mutex<VecDeque<LeaderChange>>,
}

impl Default for Telemetry {
    fn default() -> Self {
        Telemetry::new(Recorder::default())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Telemetry {
    pub(crate) fn new(recorder: Recorder) -> Self {
        recorder.describe(catalog::ALL);
        // Export these counters at 0. If a counter first appears at 1, Prometheus does not see its first increase.
        for reason in ElectionReason::ALL {
            recorder.counter(&LEADER_CHANGES, &[reason.as_str()]).increment(0);
        }
        recorder.counter(&LEADERLESS_MILLISECONDS, &[]).increment(0);

        let mut stages = BTreeMap::new();
        let [queue, sync, majority, apply] = ["queue", "sync", "majority", "apply"].map(|stage| {
            let timer = Arc::new(LatencyHistogram::new(recorder.histogram(&COMMIT_STAGE_SECONDS, &[stage])));
            stages.insert(stage.to_owned(), timer.clone());
            timer
        });
        let timers = Mutex::new([(COMMIT_STAGE_SECONDS.name, stages)].into());

        let appends = AppendMetrics::new(&recorder);
        let leader_entries = recorder.counter(&LEADER_ENTRIES, &[]);
        Telemetry {
            recorder,
            appends,
            leader_entries,
            queue,
            sync,
            majority,
            apply,
            timers,
            leader_changes: Mutex::default(),
        }
    }

    /// The timer for a histogram with one label. It is created if needed.
    pub(crate) fn timer(&self, metric: &Metric, label: &str) -> Arc<LatencyHistogram> {
        let mut timers = lock(&self.timers);
        let of_metric = timers.entry(metric.name).or_default();
        of_metric.get(label).cloned().unwrap_or_else(|| {
            let timer = Arc::new(LatencyHistogram::new(self.recorder.histogram(metric, &[label])));
            of_metric.insert(label.to_owned(), timer.clone());
            timer
        })
    }

    /// Forgets the measurements from before the previous call.
    pub(crate) fn rotate(&self) {
        lock(&self.timers).values().flat_map(BTreeMap::values).for_each(|timer| timer.rotate());
    }

    pub(crate) fn latencies(&self) -> Vec<Latency> {
        let timers = lock(&self.timers);
        let all = timers.iter().flat_map(|(metric, timers)| timers.iter().map(move |timer| (*metric, timer)));
        all.filter_map(|(metric, (label, timer))| timer.latency(metric, label)).collect()
    }

    /// Records a change of leader. `is_elected`: this node is the new leader. Only that node counts and logs the change,
    /// so that it is counted once in the cluster.
    pub(crate) fn record_leader_change(&self, change: LeaderChange, is_elected: bool) {
        if is_elected {
            let leaderless_ms = change.leaderless.map(|time| time.as_millis() as u64);
            self.recorder.counter(&LEADER_CHANGES, &[change.reason.as_str()]).increment(1);
            self.recorder.counter(&LEADERLESS_MILLISECONDS, &[]).increment(leaderless_ms.unwrap_or(0));
            let LeaderChange { partition, term, previous, reason, .. } = &change;
            if *reason == ElectionReason::MajorityLost {
                tracing::info!(%partition, term, leaderless_ms, "the leader reaches a majority again");
            } else {
                tracing::info!(%partition, term, previous, reason = reason.as_str(), leaderless_ms, "elected as leader");
            }
        }

        let mut changes = lock(&self.leader_changes);
        if changes.len() == MAX_LEADER_CHANGES {
            changes.pop_front();
        }
        changes.push_back(change);
    }

    pub(crate) fn take_leader_changes(&self) -> Vec<LeaderChange> {
        std::mem::take(&mut *lock(&self.leader_changes)).into()
    }
}
