//! The JSON output of `corduroy-bench partition`, as far as the chart uses it.
use serde::Deserialize;

/// One run of the benchmark.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Run {
    pub(super) machine: Machine,
    pub(super) nodes: u64,
    pub(super) partitions: u64,
    pub(super) rate: f64,
    pub(super) record_bytes: u64,
    pub(super) scenarios: Vec<Scenario>,
    pub(super) checkouts: Vec<Scenario>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Machine {
    pub(super) cores: u64,
    pub(super) cpu: Option<String>,
    pub(super) file_system: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Scenario {
    pub(super) scenario: String,
    pub(super) title: String,
    pub(super) fault_from_ms: f64,
    pub(super) fault_until_ms: f64,
    #[serde(flatten)]
    pub(super) load: Load,
    pub(super) timeline: Timeline,
}

/// The load of a scenario, and its result.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
pub(super) enum Load {
    Appends { fault: Phase, records: Records, checked: Checked },
    Checkouts { rate: f64, gap_ms: f64, audit: Audit },
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Audit {
    pub(super) acknowledged: u64,
    pub(super) lost: u64,
    pub(super) doubled: u64,
    pub(super) money_missing: i64,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Phase {
    pub(super) gap_ms: f64,
    pub(super) gap_partition_max_ms: f64,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Records {
    pub(super) acknowledged: u64,
    pub(super) unknown: u64,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Checked {
    pub(super) lost: u64,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Timeline {
    pub(super) bin_ms: f64,
    /// Records acknowledged in each bin.
    pub(super) acked: Vec<f64>,
    pub(super) p50_ms: Vec<Option<f64>>,
    pub(super) p99_ms: Vec<Option<f64>>,
}

impl Timeline {
    /// Returns the length in seconds.
    pub(super) fn seconds(&self) -> f64 {
        self.acked.len() as f64 * self.bin_ms / 1e3
    }

    /// Returns points of (middle of the bin in seconds, records per second).
    pub(super) fn throughput(&self) -> Vec<(f64, f64)> {
        self.at_middles(self.acked.iter().map(|acked| Some(acked * 1e3 / self.bin_ms)))
    }

    /// Returns points of (middle of the bin in seconds, value), without bins that have no value.
    pub(super) fn at_middles(&self, values: impl Iterator<Item = Option<f64>>) -> Vec<(f64, f64)> {
        let middle = |bin: usize| (bin as f64 + 0.5) * self.bin_ms / 1e3;
        values.enumerate().filter_map(|(bin, value)| Some((middle(bin), value?))).collect()
    }
}
