//! `corduroy-bench scale`: whether more nodes do more work.
//!
//! ```text
//! each workload and size: new cluster ─▶ leaders are spread ─▶ cap ─▶ load ─▶ no cap ─▶ check of the stored work
//! ```
//!
//! Nodes on one machine share its cores, so more of them cannot do more. Therefore each node is capped at the same share of a core, as if
//! it had a slow machine of its own. Without a cap, the busiest node shows the limit: on machines of their own, it would saturate first.
//!
//! The topic of the appends has partitions and requests in proportion to the nodes. The services keep their partitions and callers at all
//! sizes, because a service cannot get more partitions when nodes are added.
//!
//! The nodes still share one disk and the loopback interface, so this says nothing about disks and networks.

mod cap;

mod usage;
mod workloads;

mod report;

use self::{
    cap::CpuCap,
    report::{Row, ScaleReport, Series},
    workloads::{REPLICATION, Workload},
};
use super::{DataArgs, cluster_runner::ClusterRunner, counts::CountArgs};
use clap::value_parser;
use corduroy::cli::Failure;
use corduroy_runtime::os;
use std::{collections::BTreeSet, io, thread::available_parallelism};

/// The part of all cores that the largest cluster gets by default. The rest is for the client.
const SHARE_OF_NODES: f64 = 0.7;

/// Measure the throughput of clusters of several sizes, whose nodes each have the same share of a core.
///
/// The cap needs cgroups, and so usually root. Without it, the ratios compare the work per second of CPU time of the
/// busiest node. The command fails if acknowledged work is lost.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench scale
  corduroy-bench scale --nodes 3,9 --workloads appends --cpu 0.1

A capped node is saturated if it uses its whole share. If even the busiest one uses less, raise --in-flight or --callers, or lower --cpu.")]
pub(super) struct Args {
    /// Numbers of nodes to measure. Each partition has three replicas.
    #[arg(long, value_name = "N,...", default_value = "3,6,9", value_delimiter = ',', value_parser = value_parser!(u64).range(3..=16))]
    nodes: Vec<u64>,
    /// Loads to measure.
    #[arg(long, value_name = "NAME,...", value_enum, default_value = "appends,checkouts", value_delimiter = ',')]
    workloads: Vec<Workload>,
    /// Cores for each node, such as 0.15. Default: the largest cluster gets 70 % of this machine.
    #[arg(long, value_name = "CORES", value_parser = cores)]
    cpu: Option<f64>,
    /// Do not cap the nodes.
    #[arg(long, conflicts_with = "cpu")]
    uncapped: bool,
    /// Duration of each measurement in seconds, without the warm-up.
    #[arg(long, value_name = "N", default_value_t = 15, value_parser = value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Appends: partitions per node. Each has its own producer.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = value_parser!(u32).range(1..=64))]
    partitions: u32,
    /// Appends: size of a record's value.
    #[arg(long, value_name = "BYTES", default_value_t = 128, value_parser = value_parser!(u32).range(1..=1024))]
    record_bytes: u32,
    /// Appends: records per batch.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = value_parser!(u32).range(1..=2048))]
    batch: u32,
    /// Appends: batches in flight per partition. The producer can combine waiting batches into one request.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = value_parser!(u32).range(1..=65_536))]
    in_flight: u32,
    /// Checkouts: partitions of each service, at every size.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u32).range(1..=16))]
    service_partitions: u32,
    /// Checkouts: callers, at every size. Each sends to all nodes.
    #[arg(long, value_name = "N", default_value_t = 576, value_parser = value_parser!(u32).range(1..=4096))]
    callers: u32,
    #[command(flatten)]
    count_args: CountArgs,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

fn cores(text: &str) -> Result<f64, &'static str> {
    text.parse::<f64>()
        .ok()
        .filter(|cores| (0.01..=1024.0).contains(cores))
        .ok_or("expected a number from 0.01 to 1024")
}

pub(super) async fn measure(args: &Args, runner: &mut ClusterRunner) -> Result<ScaleReport, Failure> {
    // The callers of a large cluster open more connections than the usual limit allows.
    os::raise_file_limit().map_err(Failure::start)?;
    let sizes = BTreeSet::from_iter(args.nodes.iter().copied());
    let cap = choose_cap(args);

    let mut workloads = Vec::new();
    for &workload in &args.workloads {
        let mut rows = Vec::new();
        for &nodes in &sizes {
            eprintln!("{} with {nodes} nodes", workload.name());
            let services = workload.services();
            let running = runner.with_services(nodes, services, async |cluster| workload.run(args, cap, cluster).await);
            let measurement = running.await?;

            let row = Row::new(measurement, cap.is_some(), rows.first());
            eprintln!("{}", row.cells().join("  "));
            rows.push(row);
        }
        workloads.push(Series { workload, rows });
    }

    let cores_per_node = cap.map(CpuCap::cores);
    Ok(ScaleReport { replication: REPLICATION, cores_per_node, seconds: args.seconds, workloads })
}

fn choose_cap(args: &Args) -> Option<CpuCap> {
    if args.uncapped {
        return None;
    }

    let machine = available_parallelism().map_or(1, usize::from);
    let largest = args.nodes.iter().copied().max().unwrap_or(1);
    let cores = args.cpu.unwrap_or(SHARE_OF_NODES * machine as f64 / largest as f64);
    let warn = |error: &io::Error| eprintln!("the nodes run without a cap, because cgroups cannot be used: {error}");
    CpuCap::new(cores).inspect_err(warn).ok()
}
