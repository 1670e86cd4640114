//! `corduroy-bench members`: how long changes of the members take, and what clients notice.
//!
//! ```text
//! writers ───────────────────────────────────────────────────────────────────────────▶ stop ─▶ read all records
//!   │ three nodes │ two join │ five nodes │ they are removed │ three nodes │
//!
//! fill, writers ─────────────────────────────────────────────────────────────────────▶ stop ─▶ read all records
//!   │ three nodes │ kill one, delete its data, a new one joins at its address │ three nodes │
//! ```
mod load;
mod settled;

use self::{
    load::{Load, LoadReport},
    settled::{admitted, settled},
};
use super::{
    DataArgs, Report, cluster::Cluster, cluster_runner::ClusterRunner, fill::fill, latencies::rounded, targets,
};
use corduroy::{cli::Failure, cluster::Ports};
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Number of nodes before and after the changes.
const NODES: u64 = 3;
/// The node that loses its disk.
const LOST: u64 = 3;
/// Maximum time for a node to move its replicas to others.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3600);
/// The topic with the records to copy.
const COPIED_TOPIC: &str = "copied";
/// Size of the value of each record to copy.
const RECORD_BYTES: u32 = 1024;

/// Measure changes of members: three nodes become five and three again, and a lost node is replaced.
///
/// Meanwhile a client appends to each partition, with one append in flight. At the end the benchmark reads its records,
/// and fails if an acknowledged one is missing, duplicated, or at a wrong offset.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench members
  corduroy-bench members --bytes 10GiB     needs that much disk space for each of three nodes")]
pub(super) struct Args {
    /// Total size of the values of all records on the node that is replaced.
    #[arg(long, value_name = "SIZE", default_value = "1GiB")]
    bytes: bytesize::ByteSize,
    /// Number of partitions. Each has its own writer.
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u32).range(4..=256))]
    partitions: u32,
    /// Time to measure before and after each change.
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

/// The result of `members`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct MembersReport {
    partitions: u32,
    /// Time from the start of the first new node until no replica moves any more.
    grown_seconds: f64,
    /// The same, from the request to remove the first one.
    shrunk_seconds: f64,
    resized: LoadReport,
    /// Size of the values of the records that the lost node had.
    copied_mb: f64,
    /// Time from the start of the new node until it has all replicas of the lost one.
    replaced_seconds: f64,
    copied_mb_per_second: f64,
    replaced: LoadReport,
}

pub(super) async fn measure(args: &Args, runner: &mut ClusterRunner) -> Result<MembersReport, Failure> {
    let each = args.bytes.0 / u64::from(RECORD_BYTES) / u64::from(args.partitions);
    if each == 0 {
        return Err(Failure::usage(format!("--bytes {} is less than one record per partition", args.bytes)));
    }
    let (grown, shrunk, resized) = runner.with_cluster(NODES, async |cluster| resize(args, cluster).await).await?;
    let (time, replaced) = runner.with_cluster(NODES, async |cluster| replace(args, each, cluster).await).await?;
    let copied_mb = (each * u64::from(args.partitions) * u64::from(RECORD_BYTES)) as f64 / 1e6;
    Ok(MembersReport {
        partitions: args.partitions,
        grown_seconds: rounded(grown.as_secs_f64()),
        shrunk_seconds: rounded(shrunk.as_secs_f64()),
        resized,
        copied_mb: rounded(copied_mb),
        replaced_seconds: rounded(time.as_secs_f64()),
        copied_mb_per_second: rounded(copied_mb / time.as_secs_f64()),
        replaced,
    })
}

/// Adds two nodes and removes them again. Returns how long each took.
async fn resize(args: &Args, cluster: &mut Cluster) -> Result<(Duration, Duration, LoadReport), Failure> {
    cluster.start_all().await?;
    let admin = cluster.admin()?;
    let steady = Duration::from_secs(args.seconds);
    let mut load = Load::start(cluster, args.partitions).await?;
    load.measure("three nodes", cluster.while_healthy(pause(steady))).await?;

    let begin = Instant::now();
    let mut joined = Vec::new();
    for _ in 0..2 {
        let address = cluster.join(Ports::unused()?)?.admin();
        joined.push(cluster.while_healthy(admitted(&admin, &address)).await?);
    }
    let end = cluster.while_healthy(settled(&admin, NODES + 2)).await?;
    let grown = end - begin;
    load.add_phase("two nodes join", begin, end);
    eprintln!("five nodes after {grown:.1?}");
    load.measure("five nodes", cluster.while_healthy(pause(steady))).await?;

    let begin = Instant::now();
    for id in joined {
        admin.remove_node(id).await?;
        cluster.until_ended(id, REMOVAL_TIMEOUT).await?;
    }
    let end = cluster.while_healthy(settled(&admin, NODES)).await?;
    let shrunk = end - begin;
    load.add_phase("they are removed", begin, end);
    eprintln!("three nodes after {shrunk:.1?}");
    load.measure("three nodes again", cluster.while_healthy(pause(steady))).await?;
    Ok((grown, shrunk, load.finish(cluster).await?))
}

/// Replaces a node whose data is lost. `each`: number of records to copy per partition. Returns how long it took.
async fn replace(args: &Args, each: u64, cluster: &mut Cluster) -> Result<(Duration, LoadReport), Failure> {
    cluster.start_all().await?;
    let admin = cluster.admin()?;
    let steady = Duration::from_secs(args.seconds);
    admin.create_topic(COPIED_TOPIC, args.partitions, Some(NODES as u32)).await?;
    eprintln!("filling {} partitions with {each} records of {RECORD_BYTES} B each", args.partitions);
    fill(cluster, &targets::of_topic(COPIED_TOPIC, args.partitions), each, RECORD_BYTES).await?;
    let mut load = Load::start(cluster, args.partitions).await?;
    load.measure("three nodes", cluster.while_healthy(pause(steady))).await?;

    cluster.kill(LOST).await?;
    let data = &cluster.node(LOST).data;
    std::fs::remove_dir_all(data)
        .map_err(|error| Failure::start(format!("cannot delete {}: {error}", data.display())))?;
    let begin = Instant::now();
    cluster.join(cluster.node(LOST).ports)?;
    let end = cluster.while_healthy(settled(&admin, NODES)).await?;
    load.add_phase("one is replaced", begin, end);
    eprintln!("replaced after {:.1?}", end - begin);
    load.measure("three nodes again", cluster.while_healthy(pause(steady))).await?;
    Ok((end - begin, load.finish(cluster).await?))
}

async fn pause(time: Duration) -> Result<(), Failure> {
    sleep(time).await;
    Ok(())
}

impl Report for MembersReport {
    fn text(&self) -> String {
        format!(
            "members: {} partitions with one writer each\n\
             three nodes become five in {} s, and three again in {} s\n{}\n\n\
             a node with {} MB of records is replaced in {} s: {} MB/s\n{}",
            self.partitions,
            self.grown_seconds,
            self.shrunk_seconds,
            self.resized.text(),
            self.copied_mb,
            self.replaced_seconds,
            self.copied_mb_per_second,
            self.replaced.text(),
        )
    }

    fn check(&self) -> Result<(), Failure> {
        self.resized.check()?;
        self.replaced.check()
    }
}
