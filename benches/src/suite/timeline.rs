//! Throughput and latency over time, in bins of 100 ms.
//!
//! A record counts in the bin in which it was acknowledged. A latency counts in the bin in which the request was
//! scheduled. So an outage of one second is a hole in throughput and a slope in latency: it starts at one second and
//! falls, because later requests wait for a shorter time.
use super::latencies::rounded;
use serde::Serialize;
use std::time::{Duration, Instant};

/// Length of one bin.
pub(super) const BIN: Duration = Duration::from_millis(100);
/// Number of bins over which throughput must hold to count as recovered: one second.
const RECOVERY_BINS: usize = 10;

/// Times and result of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) scheduled: Instant,
    /// Time of the response: an acknowledgement, a refusal or an unknown outcome.
    pub(super) answered: Instant,
    /// Number of records that the response acknowledged.
    pub(super) acked: u64,
}

/// Consecutive bins.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Timeline {
    #[serde(skip)]
    begin: Instant,
    bin_ms: u64,
    /// Number of records acknowledged in each bin.
    acked: Vec<u64>,
    /// Median latency of the requests that were scheduled in each bin. `None` if there were none.
    p50_ms: Vec<Option<f64>>,
    p99_ms: Vec<Option<f64>>,
}

impl Timeline {
    /// Creates the timeline from `begin` to `end`. An incomplete bin at the end is dropped.
    pub(super) fn of(samples: impl Iterator<Item = Sample>, begin: Instant, end: Instant) -> Self {
        let count = bins_until(begin, end);
        let mut acked = vec![0; count];
        let mut times = vec![Vec::new(); count];
        for sample in samples {
            if let Some(acked) = bin_of(begin, sample.answered).and_then(|bin| acked.get_mut(bin)) {
                *acked += sample.acked;
            }
            if let Some(times) = bin_of(begin, sample.scheduled).and_then(|bin| times.get_mut(bin)) {
                times.push(sample.answered - sample.scheduled);
            }
        }
        times.iter_mut().for_each(|times| times.sort_unstable());
        let at = |share: f64| times.iter().map(|times| quantile(times, share)).collect();
        Timeline { begin, bin_ms: BIN.as_millis() as u64, acked, p50_ms: at(0.5), p99_ms: at(0.99) }
    }

    /// Returns the number of records acknowledged per second, in the complete bins between two times.
    pub(super) fn rate(&self, from: Instant, until: Instant) -> f64 {
        mean(&self.acked[self.clamped(from)..self.clamped(until)]) / BIN.as_secs_f64()
    }

    /// Returns the time from `from` until throughput reaches `per_second` and holds for one second. `None` if it does
    /// not recover before the end.
    pub(super) fn recovery_time(&self, per_second: f64, from: Instant) -> Option<Duration> {
        let level = per_second * BIN.as_secs_f64();
        let bins = &self.acked[self.clamped(from)..];
        let recovered = |window: &[u64]| window[0] as f64 >= level && mean(window) >= level;
        let bin = bins.windows(RECOVERY_BINS.min(bins.len().max(1))).position(recovered)?;
        Some(BIN * bin as u32)
    }

    fn clamped(&self, at: Instant) -> usize {
        bins_until(self.begin, at).min(self.acked.len())
    }
}

fn bins_until(begin: Instant, end: Instant) -> usize {
    (end.saturating_duration_since(begin).as_nanos() / BIN.as_nanos()) as usize
}

fn bin_of(begin: Instant, at: Instant) -> Option<usize> {
    (at >= begin).then(|| bins_until(begin, at))
}

fn mean(bins: &[u64]) -> f64 {
    bins.iter().sum::<u64>() as f64 / bins.len().max(1) as f64
}

/// Returns the quantile `share` (0 to 1) of sorted times, in milliseconds.
fn quantile(sorted: &[Duration], share: f64) -> Option<f64> {
    let rank = (sorted.len() as f64 * share).ceil() as usize;
    sorted.get(rank.max(1) - 1).map(|time| rounded(time.as_secs_f64() * 1e3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// One request of ten records every 10 ms for three seconds, answered after 1 ms. Requests of the second second are
    /// answered only at its end.
    fn outage(begin: Instant) -> Timeline {
        let samples = (0..300).map(|number| {
            let scheduled = begin + ms(10 * number);
            let answered = if (100..200).contains(&number) { begin + ms(2001) } else { scheduled + ms(1) };
            Sample { scheduled, answered, acked: 10 }
        });
        Timeline::of(samples, begin, begin + ms(3050))
    }

    #[test]
    fn outage_is_a_hole_in_throughput_and_a_slope_in_latency() {
        let begin = Instant::now();
        let timeline = outage(begin);
        assert_eq!(timeline.acked.len(), 30, "the incomplete bin is not dropped");
        assert_eq!((timeline.acked[9], timeline.acked[10], timeline.acked[19]), (100, 0, 0));
        assert_eq!(timeline.acked[20], 1100, "the backlog is acknowledged at once");
        assert_eq!(timeline.acked.iter().sum::<u64>(), 3000);
        assert_eq!((timeline.p99_ms[10], timeline.p99_ms[19]), (Some(1001.0), Some(101.0)));
        assert_eq!((timeline.p50_ms[0], timeline.p99_ms[0]), (Some(1.0), Some(1.0)));
    }

    #[test]
    fn rate_counts_only_complete_bins() {
        let begin = Instant::now();
        let timeline = outage(begin);
        assert_eq!(timeline.rate(begin, begin + ms(1000)), 1000.0);
        assert_eq!(timeline.rate(begin + ms(1000), begin + ms(2000)), 0.0);
        assert_eq!(timeline.rate(begin, begin + ms(9000)), 1000.0, "time after the end is counted");
        assert_eq!(timeline.rate(begin, begin), 0.0);
    }

    #[test]
    fn throughput_recovers_when_stable_for_a_second() {
        let begin = Instant::now();
        let timeline = outage(begin);
        assert_eq!(timeline.recovery_time(900.0, begin + ms(1000)), Some(ms(1000)));
        assert_eq!(timeline.recovery_time(900.0, begin + ms(2000)), Some(ms(0)));
        assert_eq!(timeline.recovery_time(5000.0, begin + ms(1000)), None);
        let flapping = (0..30).map(|number| {
            let at = begin + ms(100 * number);
            Sample { scheduled: at, answered: at, acked: if number % 2 == 0 || number >= 20 { 100 } else { 0 } }
        });
        let timeline = Timeline::of(flapping, begin, begin + ms(3000));
        assert_eq!(timeline.recovery_time(900.0, begin), Some(ms(1800)), "a single bin does not count");
    }

    #[test]
    fn latency_of_a_bin_without_requests_is_none() {
        let begin = Instant::now();
        let timeline = Timeline::of(std::iter::empty(), begin, begin + ms(200));
        assert_eq!(timeline.p99_ms, [None, None]);
        assert_eq!(timeline.recovery_time(1.0, begin), None);
    }
}
