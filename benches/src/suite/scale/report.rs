//! The result of `scale`: each size of a cluster, compared with the smallest one.
use super::{
    usage::CpuUse,
    workloads::{Measurement, Workload},
};
use crate::suite::{Report, counts::Counts, latencies::rounded};
use corduroy::cli::{Failure, table};
use serde::Serialize;

/// The result of `scale`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::suite) struct ScaleReport {
    pub(super) replication: u32,
    /// `None` if the nodes had no cap.
    pub(super) cores_per_node: Option<f64>,
    pub(super) seconds: u64,
    pub(super) workloads: Vec<Series>,
}

/// One workload at all sizes, the smallest first.
#[derive(Debug, Serialize)]
pub(super) struct Series {
    pub(super) workload: Workload,
    pub(super) rows: Vec<Row>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Row {
    #[serde(flatten)]
    measurement: Measurement,
    /// The figure that counts. With a cap: units per second. Without: units per second of CPU time of the busiest node.
    capacity: f64,
    /// `capacity`, divided by that of the smallest cluster.
    ratio: f64,
    cpu_micros_per_unit: CpuUse,
    percent_of_a_core: CpuUse,
}

impl Row {
    /// `smallest` is `None` for the smallest cluster itself.
    pub(super) fn new(measurement: Measurement, is_capped: bool, smallest: Option<&Row>) -> Self {
        let cpu = measurement.usage.cpu_seconds;
        let units = measurement.units as f64;
        let capacity = if is_capped { measurement.per_second } else { divide(units, cpu.busiest_node).round() };

        Row {
            capacity,
            ratio: rounded(divide(capacity, smallest.map_or(capacity, |row| row.capacity))),
            cpu_micros_per_unit: cpu.times(divide(1e6, units)),
            percent_of_a_core: cpu.times(divide(100.0, measurement.usage.elapsed.as_secs_f64())),
            measurement,
        }
    }

    pub(super) fn cells(&self) -> Vec<String> {
        let Measurement { nodes, partitions, per_second, usage, .. } = &self.measurement;
        let micros = self.cpu_micros_per_unit;
        let percent = self.percent_of_a_core;
        vec![
            nodes.to_string(),
            partitions.to_string(),
            per_second.to_string(),
            format!("{:.2}", self.ratio),
            format!("{} / {} / {}", micros.busiest_node, micros.mean_node, micros.client),
            format!(
                "{:.1} / {:.1} / {:.1} / {:.1}",
                percent.busiest_node, percent.mean_node, percent.client, percent.others
            ),
            usage.leads.to_string(),
            usage.replicas.to_string(),
            usage.elections.to_string(),
        ]
    }

    /// The lines below the table, each with its line break before it.
    fn details(&self, operation: &str) -> String {
        let Measurement { nodes, latencies, usage, verified, .. } = &self.measurement;
        let latencies = latencies.text();
        let counts = Counts::line(usage.counts.as_ref(), operation);
        format!("\n{nodes} nodes: {latencies}{counts}\n  verified: {verified}")
    }
}

/// Returns 0 if nothing was measured, because JSON has no infinity.
fn divide(dividend: f64, divisor: f64) -> f64 {
    if divisor > 0.0 { dividend / divisor } else { 0.0 }
}

impl Series {
    fn text(&self) -> String {
        let unit = self.workload.unit();
        let throughput = format!("{unit}s/s");
        let micros = format!("CPU us per {unit}");
        let headings = [
            "nodes",
            "partitions",
            throughput.as_str(),
            "ratio",
            micros.as_str(),
            "% of a core",
            "leads",
            "replicas",
            "elections",
        ];

        let rows = table(&headings, self.rows.iter().map(Row::cells));
        let details: String = self.rows.iter().map(|row| row.details(self.workload.operation())).collect();
        format!("\n\n{}\n{rows}{details}", self.workload.name())
    }
}

impl Report for ScaleReport {
    fn text(&self) -> String {
        let cap = match self.cores_per_node {
            Some(cores) => format!("each node is capped at {:.1} % of a core; ratios are of throughput", cores * 100.0),
            None => "no cap; ratios are of the work per second of CPU time of the busiest node".to_owned(),
        };
        let workloads: String = self.workloads.iter().map(Series::text).collect();
        format!(
            "scale: replication {}, {} s; {cap}\n\
             CPU: busiest node / mean node / client / everything else. Leads and replicas: the least and the most of a node{workloads}",
            self.replication, self.seconds,
        )
    }

    fn check(&self) -> Result<(), Failure> {
        self.workloads.iter().flat_map(|series| &series.rows).try_for_each(|row| row.measurement.verified.check())
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{usage::Usage, workloads::Verification},
        *,
    };
    use crate::suite::{append::StoredCheck, latencies::Latencies};
    use std::time::Duration;

    /// Ten seconds with this throughput, in which the busiest node has used this CPU time.
    fn measurement(per_second: u32, busiest_node: f64) -> Measurement {
        let cpu_seconds = CpuUse { busiest_node, ..CpuUse::default() };
        Measurement {
            nodes: 3,
            partitions: 12,
            per_second: f64::from(per_second),
            units: u64::from(per_second) * 10,
            latencies: Latencies::new(),
            usage: Usage { elapsed: Duration::from_secs(10), cpu_seconds, ..Usage::default() },
            verified: Verification::Records(StoredCheck::default()),
        }
    }

    #[test]
    fn capped_clusters_are_compared_by_throughput() {
        let small = Row::new(measurement(100, 2.0), true, None);
        let large = Row::new(measurement(250, 1.0), true, Some(&small));

        assert_eq!([small.ratio, large.ratio], [1.0, 2.5]);
        assert_eq!(large.cpu_micros_per_unit.busiest_node, 400.0);
        assert_eq!(large.percent_of_a_core.busiest_node, 10.0);
    }

    #[test]
    fn uncapped_clusters_are_compared_by_their_busiest_node() {
        let small = Row::new(measurement(100, 5.0), false, None);
        let large = Row::new(measurement(80, 2.0), false, Some(&small));

        assert_eq!([small.capacity, large.capacity, large.ratio], [200.0, 400.0, 2.0]);
    }
}
