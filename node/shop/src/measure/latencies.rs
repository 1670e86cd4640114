//! A histogram of latencies.
use hdrhistogram::Histogram;
use serde::{Serialize, Serializer, ser::SerializeMap as _};
use std::time::Duration;

/// Largest value of the histogram, in nanoseconds. Longer times count as this one.
const LONGEST: u64 = 120_000_000_000;

/// Histogram of latencies with three significant digits. Its JSON form is an object of milliseconds by quantile.
#[derive(Clone, Debug)]
pub struct Latencies(Histogram<u64>);

/// The quantiles that are reported, and their names.
const QUANTILES: [(&str, f64); 5] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p999", 0.999), ("max", 1.0)];

impl Default for Latencies {
    fn default() -> Self {
        Latencies::new()
    }
}

impl Latencies {
    /// An empty histogram.
    pub fn new() -> Self {
        Latencies(Histogram::new_with_bounds(1, LONGEST, 3).expect("the bounds are in order"))
    }

    /// Adds one measured time.
    pub fn record(&mut self, time: Duration) {
        self.0.saturating_record(u64::try_from(time.as_nanos()).unwrap_or(LONGEST));
    }

    /// Adds all times of another histogram.
    pub fn add(&mut self, other: &Latencies) {
        self.0.add(&other.0).expect("all have the same bounds");
    }

    /// Number of times recorded.
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// The value at a quantile from 0 to 1, in milliseconds. 0 if nothing was recorded.
    pub fn milliseconds(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1e6
    }

    /// All quantiles in one line: `p50 0.281  p90 0.310 ... ms (1000 samples)`.
    pub fn text(&self) -> String {
        let all = QUANTILES.map(|(name, quantile)| format_quantile(name, self.milliseconds(quantile)));
        format!("{} ms ({} samples)", all.join("  "), self.count())
    }
}

impl Serialize for Latencies {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(QUANTILES.len() + 1))?;
        for (name, quantile) in QUANTILES {
            map.serialize_entry(name, &rounded(self.milliseconds(quantile)))?;
        }
        map.serialize_entry("count", &self.count())?;
        map.end()
    }
}

/// Formats a quantile. Longer times have fewer decimal places.
fn format_quantile(name: &str, milliseconds: f64) -> String {
    match milliseconds {
        time @ ..10.0 => format!("{name} {time:.3}"),
        time @ ..100.0 => format!("{name} {time:.1}"),
        time => format!("{name} {time:.0}"),
    }
}

/// Rounds milliseconds to whole microseconds, for reports.
pub fn rounded(milliseconds: f64) -> f64 {
    (milliseconds * 1000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_in_milliseconds() {
        let mut latencies = Latencies::new();
        for microseconds in 1..=1000 {
            latencies.record(Duration::from_micros(microseconds));
        }
        assert!((latencies.milliseconds(0.5) - 0.5).abs() < 0.001, "{}", latencies.text());
        let json = serde_json::to_value(&latencies).expect("numbers");
        assert_eq!((&json["p99"], &json["max"], &json["count"]), (&0.99.into(), &1.0.into(), &1000.into()), "{json}");
    }
}
