//! Durations of the last minute, so that a node can tell its percentiles without Prometheus.
use super::lock;
use hdrhistogram::Histogram;
use std::{collections::VecDeque, fmt, sync::Mutex, time::Duration};

/// Longer durations count as this many microseconds.
const MAX_MICROS: u64 = 600_000_000;
/// Number of the latest durations whose median is [`Latency::current`].
const LATEST: usize = 5;
/// Number of durations in [`Latency::tail`], at least.
const MIN_TAIL: u64 = 5;

/// The durations that a [`LatencyHistogram`] got in the last 30 to 60 seconds. Percentiles are up to 7 % too high.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Latency {
    /// Name of the histogram that has the same durations.
    pub metric: &'static str,
    /// The value of its label, such as a stage or the id of a peer.
    pub label: String,
    /// Number of durations. At least 1.
    pub count: u64,
    /// Their median.
    pub p50: Duration,
    /// Their 99th percentile.
    pub p99: Duration,
    /// The slowest 1 %, and at least five, took this long or longer. Unlike `p99`, it ignores a single outlier among few durations.
    /// Zero: there were fewer than five.
    pub tail: Duration,
    /// The median of the last five. It follows a change at once, however many durations came before.
    pub current: Duration,
}

/// Records durations, in a histogram of the crate `metrics` and for [`Latency`].
pub struct LatencyHistogram {
    exported: metrics::Histogram,
    recent: Mutex<Recent>,
}

/// The recent durations, in microseconds.
struct Recent {
    current: Histogram<u32>,
    previous: Histogram<u32>,
    latest: VecDeque<u64>,
}

impl fmt::Debug for LatencyHistogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LatencyHistogram").finish_non_exhaustive()
    }
}

impl LatencyHistogram {
    pub(super) fn new(exported: metrics::Histogram) -> Self {
        let empty = Histogram::new_with_max(MAX_MICROS, 1).expect("the bounds are valid");
        let recent = Recent { current: empty.clone(), previous: empty, latest: VecDeque::new() };
        LatencyHistogram { exported, recent: Mutex::new(recent) }
    }

    /// Records one duration.
    pub fn record(&self, took: Duration) {
        self.exported.record(took);

        let micros = took.as_micros().min(MAX_MICROS.into()) as u64;
        let mut recent = lock(&self.recent);
        recent.current.saturating_record(micros);
        if recent.latest.len() == LATEST {
            recent.latest.pop_front();
        }
        recent.latest.push_back(micros);
    }

    pub(super) fn rotate(&self) {
        let Recent { current, previous, latest } = &mut *lock(&self.recent);
        std::mem::swap(current, previous);
        current.reset();
        if previous.is_empty() {
            latest.clear();
        }
    }

    /// `None`: there was no duration lately.
    pub(super) fn latency(&self, metric: &'static str, label: &str) -> Option<Latency> {
        let recent = lock(&self.recent);
        let mut latest = Vec::from(recent.latest.clone());
        latest.sort_unstable();
        let current = Duration::from_micros(*latest.get(latest.len().checked_sub(1)? / 2)?);

        let all = recent.current.clone() + &recent.previous;
        let [p50, p99] = [0.5, 0.99].map(|quantile| Duration::from_micros(all.value_at_quantile(quantile)));
        Some(Latency { metric, label: label.to_owned(), count: all.len(), p50, p99, tail: tail(&all), current })
    }
}

fn tail(all: &Histogram<u32>) -> Duration {
    let Some(faster) = all.len().checked_sub(MIN_TAIL.max(all.len() / 100)) else { return Duration::ZERO };
    // The half selects the next duration, however the quantile is rounded.
    Duration::from_micros(all.value_at_quantile((faster as f64 + 0.5) / all.len() as f64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_needs_five_slow_durations() {
        let timer = LatencyHistogram::new(metrics::Histogram::noop());
        let tail = || timer.latency("", "").map(|latency| latency.tail.as_millis());
        (0..4).for_each(|_| timer.record(Duration::from_millis(300)));
        assert_eq!(tail(), Some(0));
        (0..45).for_each(|_| timer.record(Duration::from_millis(1)));
        assert_eq!(tail(), Some(1));
        timer.record(Duration::from_millis(300));
        assert_eq!(tail(), Some(311));
    }

    #[test]
    fn current_latency_follows_a_change_and_old_durations_are_forgotten() {
        let timer = LatencyHistogram::new(metrics::Histogram::noop());
        let millis = || {
            let Latency { count, p50, p99, current, .. } = timer.latency("", "")?;
            Some((count, [p50, p99, current].map(|time| time.as_millis())))
        };
        assert_eq!(millis(), None);
        (0..1000).for_each(|_| timer.record(Duration::from_millis(1)));
        timer.rotate();
        (0..3).for_each(|_| timer.record(Duration::from_millis(300)));
        assert_eq!(millis(), Some((1003, [1, 1, 300])));
        timer.rotate();
        assert_eq!(millis(), Some((3, [311, 311, 300])));
        timer.rotate();
        assert_eq!(millis(), None);
    }
}
