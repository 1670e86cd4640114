//! `corduroy-bench idle`: CPU time and memory of an idle cluster.
use super::{
    DataArgs, Report,
    cluster::Cluster,
    cpu::CpuClock,
    latencies::rounded,
    memory::{megabytes, resident_of_all},
};
use corduroy::cli::Failure;
use serde::Serialize;
use std::time::{Duration, Instant};

pub(super) const NODES: u64 = 3;
const TOPIC: &str = "idle";
/// Pause before the measurement, until elections, registrations and the first checkpoints are done.
const SETTLE: Duration = Duration::from_secs(5);

/// Measure the CPU time of an idle cluster, in percent of one core.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench idle
  corduroy-bench idle --partitions 1 --seconds 60")]
pub(super) struct Args {
    /// Number of nodes.
    #[arg(long, value_name = "N", default_value_t = NODES, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub(super) nodes: u64,
    /// Number of partitions.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1024))]
    partitions: u32,
    /// Duration of the measurement in seconds.
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

/// The result of `idle`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct IdleReport {
    nodes: u64,
    partitions: u32,
    seconds: u64,
    #[serde(flatten)]
    cost: IdleCost,
}

/// The cost of an idle cluster.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct IdleCost {
    /// CPU time of all nodes, in percent of one core.
    pub(super) percent_of_a_core: Option<f64>,
    /// Resident memory of all nodes.
    pub(super) resident_mb: Option<f64>,
}

/// Measures CPU time over this duration, and memory at its end.
pub(super) async fn measure_idle(cluster: &mut Cluster, time: Duration) -> Result<IdleCost, Failure> {
    let pids = cluster.pids();
    let begin = Instant::now();
    let before = CpuClock::read(&pids);
    cluster.while_healthy(wait(time)).await?;
    let seconds = begin.elapsed().as_secs_f64();
    let after = CpuClock::read(&pids);
    let percent = before.zip(after).map(|(before, after)| rounded(after.since(before).nodes / seconds * 100.0));
    Ok(IdleCost { percent_of_a_core: percent, resident_mb: megabytes(resident_of_all(&pids)) })
}

async fn wait(time: Duration) -> Result<(), Failure> {
    tokio::time::sleep(time).await;
    Ok(())
}

/// Creates a topic, and waits until its partitions are quiet.
pub(super) async fn create_partitions(cluster: &mut Cluster, count: u32) -> Result<(), Failure> {
    eprintln!("creating {count} idle partitions");
    cluster.admin()?.create_topic(TOPIC, count, None).await?;
    cluster.while_healthy(wait(SETTLE)).await
}

pub(super) async fn measure(args: &Args, cluster: &mut Cluster) -> Result<IdleReport, Failure> {
    cluster.start_all().await?;
    create_partitions(cluster, args.partitions).await?;
    eprintln!("measuring for {} s", args.seconds);
    let cost = measure_idle(cluster, Duration::from_secs(args.seconds)).await?;
    Ok(IdleReport { nodes: args.nodes, partitions: args.partitions, seconds: args.seconds, cost })
}

impl IdleCost {
    pub(super) fn cells(&self) -> [String; 2] {
        [self.percent_of_a_core, self.resident_mb].map(|figure| figure.map_or("-".into(), |figure| figure.to_string()))
    }
}

impl Report for IdleReport {
    fn text(&self) -> String {
        let [percent, resident] = self.cost.cells();
        format!(
            "idle: {} nodes, {} partitions, measured for {} s\n\
             \x20 all nodes together: {percent} % of one core, {resident} MB resident",
            self.nodes, self.partitions, self.seconds
        )
    }

    fn check(&self) -> Result<(), Failure> {
        Ok(())
    }
}
