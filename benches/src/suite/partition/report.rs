//! The report: a table as text, or one JSON object.
use super::{Args, checkouts::CheckoutsResult, outcome::ScenarioResult};
use crate::suite::Report;
use corduroy::cli::{Failure, table};
use serde::Serialize;

/// The result of `partition`: all scenarios.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PartitionReport {
    nodes: u64,
    replication: u64,
    partitions: u32,
    /// Scheduled records per second.
    rate: u32,
    batch: u32,
    record_bytes: u32,
    scenarios: Vec<ScenarioResult>,
    checkouts: Vec<CheckoutsResult>,
}

impl PartitionReport {
    pub(super) fn new(args: &Args, scenarios: Vec<ScenarioResult>, checkouts: Vec<CheckoutsResult>) -> Self {
        PartitionReport {
            nodes: args.nodes,
            replication: args.nodes,
            partitions: args.partitions,
            rate: args.rate,
            batch: args.batch,
            record_bytes: args.record_bytes,
            scenarios,
            checkouts,
        }
    }
}

/// Formats the result of one scenario as a line, to show it before the next scenario starts.
pub(super) fn line(outcome: &ScenarioResult) -> String {
    let ScenarioResult { scenario, fault, records, checked, .. } = outcome;
    format!(
        "{scenario}: throughput {} of the baseline during the fault; longest gap {} ms in one partition, {} ms in all; \
         {} of {} records acknowledged, {} unknown, {} refused; {} replicas checked: {}",
        percent(outcome.fault_share),
        fault.gap_partition_max_ms.round(),
        fault.gap_ms.round(),
        records.acknowledged,
        records.sent,
        records.unknown,
        records.refused + records.withheld,
        checked.replicas,
        checked.errors,
    )
}

fn percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

fn row(outcome: &ScenarioResult) -> Vec<String> {
    let ScenarioResult { scenario, baseline, fault, recovery, records, checked, .. } = outcome;
    let ms = |ms: f64| format!("{ms:.0}");
    vec![
        scenario.to_string(),
        percent(outcome.fault_share),
        ms(fault.gap_partition_max_ms),
        ms(fault.gap_ms),
        outcome.back_ms.map_or("never".into(), |ms| ms.to_string()),
        format!("{:.1}", baseline.ack.milliseconds(0.99)),
        ms(fault.ack.milliseconds(0.99)),
        ms(recovery.gap_partition_max_ms),
        records.acknowledged.to_string(),
        records.unknown.to_string(),
        (records.refused + records.withheld).to_string(),
        checked.errors.lost.to_string(),
    ]
}

const HEADINGS: [&str; 12] = [
    "scenario",
    "in the fault",
    "gap, one",
    "gap, all",
    "back after",
    "p99 before",
    "p99 in it",
    "gap later",
    "acknowledged",
    "unknown",
    "refused",
    "lost",
];

impl PartitionReport {
    fn text_of_appends(&self) -> String {
        let mut text = format!(
            "partition: {} nodes, replication {}, {} partitions, {} records/s of {} B, {} per request; times in ms\n",
            self.nodes, self.replication, self.partitions, self.rate, self.record_bytes, self.batch,
        );
        text += &table(&HEADINGS, self.scenarios.iter().map(row));
        text += "\nproof of the faults:";
        for outcome in &self.scenarios {
            for proof in &outcome.proofs {
                let mark = if proof.shown { "" } else { "NOT AS PLANNED: " };
                text += &format!("\n  {}: {mark}{}", outcome.scenario, proof.what);
            }
        }
        let (replicas, records) = self.scenarios.iter().fold((0, 0), |(replicas, records), outcome| {
            (replicas + outcome.checked.replicas, records + outcome.checked.records)
        });
        let cpu = self.scenarios.iter().filter_map(|outcome| outcome.cpu_seconds).reduce(|a, b| a + b);
        if let Some(cpu) = cpu {
            text += &format!("\n{cpu} (during the baselines)");
        }
        text += &format!("\nchecked at the end: {records} records of {replicas} replicas");
        text
    }
}

impl Report for PartitionReport {
    fn text(&self) -> String {
        let appends = (!self.scenarios.is_empty()).then(|| self.text_of_appends());
        Vec::from_iter(appends.into_iter().chain(self.checkouts.iter().map(ToString::to_string))).join("\n")
    }

    fn check(&self) -> Result<(), Failure> {
        self.checkouts.iter().try_for_each(CheckoutsResult::check)?;
        self.scenarios.iter().try_for_each(ScenarioResult::check)
    }
}
