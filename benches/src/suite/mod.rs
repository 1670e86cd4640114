//! `corduroy-bench`: measures a temporary cluster of real processes, with real disk syncs.
//!
//! ```text
//! temporary directory ─▶ nodes as child processes ─▶ load ─▶ check of the stored records ─▶ clean-up ─▶ report
//! ```
//!
//! Benchmarks that append also check what is stored, and fail if an acknowledged record is missing. Every report
//! includes the machine and the time of a disk sync, because most of the latency of an append is that of the disk.
//!
//! **Invariant**: a benchmark stops every process that it started, and removes its data, also after Ctrl-C.
//!
//! **Invariant**: it uses only the loopback interface, and every wait has a timeout.

mod pace;

mod leaders;
mod targets;
mod values;

mod fill;
mod writer;

mod append;
mod backup;
mod checkout;
mod commands;
mod cursors;
mod latency;
mod read;
mod shares;
mod workflows;

mod failover;
mod members;
mod orders;
mod partition;
mod restart;

mod growth;
mod idle;
mod scale;

mod timeline;

mod record_check;

mod counts;
mod cpu;
mod machine;
mod memory;
mod perf;

mod cluster_runner;

use self::{cluster_runner::ClusterRunner, machine::Machine};
use crate::{figures, plot};
use clap::CommandFactory as _;
use corduroy::{
    cli::{Failure, Format, Output, block_on},
    cluster::{self, DataArgs},
};
use corduroy_shop::measure::{elections, gap, latencies};
use serde::Serialize;
use std::{ops::AsyncFnOnce, process::ExitCode};

/// Measure throughput and latency of a temporary cluster, with and without faults.
///
/// Starts node processes on free loopback ports, with their data in a temporary directory, and removes everything at
/// the end. The nodes and the client share this machine. Say so when you quote a result, and name the command and the
/// machine.
#[derive(Debug, clap::Parser)]
#[command(
    name = "corduroy-bench",
    version,
    after_help = "\
Examples:
  corduroy-bench append                               batches of 512 records, 12 partitions, 3 nodes
  corduroy-bench append --batch 1 --in-flight 512     one record per request
  corduroy-bench latency --rate 500
  corduroy-bench partition --scenario leader          throughput while a leader is cut off from the others
  corduroy-bench failover --rounds 5
  corduroy-bench commands                             the smallest service, over HTTP and in process
  corduroy-bench checkout                             checkouts in the demo shop, over HTTP
  corduroy-bench shares --load commits                what the load of one name costs another one
  corduroy-bench backup                               what a continuous backup costs
  corduroy-bench workflows                            a saga as a workflow, and as an aggregate
  corduroy-bench scale                                3, 6 and 9 nodes, each with the same share of a core

The temporary directory is created in the current one. Use --data to measure another disk. Results from a tmpfs are \
meaningless, because a sync costs nothing there."
)]
struct Args {
    /// Output format.
    #[arg(long, global = true, value_enum, env = "CORDUROY_FORMAT")]
    format: Option<Format>,
    #[command(subcommand)]
    bench: Bench,
}

#[derive(Debug, clap::Subcommand)]
enum Bench {
    Append(append::Args),
    Latency(latency::Args),
    Read(read::Args),
    Cursors(cursors::Args),
    Partition(partition::Args),
    Failover(failover::Args),
    Restart(restart::Args),
    Members(members::Args),
    Growth(growth::Args),
    Idle(idle::Args),
    Scale(scale::Args),
    Commands(commands::Args),
    Checkout(checkout::Args),
    Shares(shares::Args),
    Backup(backup::Args),
    Workflows(workflows::Args),
    Figures(figures::command::Args),
    Plot(plot::command::Args),
}

/// The result of a benchmark.
trait Report: Serialize {
    /// Formats the result as a few lines of text.
    fn text(&self) -> String;

    /// Returns an error if the cluster broke a guarantee, such as a lost record. The command prints the report first,
    /// and then fails with this error.
    fn check(&self) -> Result<(), Failure>;
}

/// The JSON output: a report, with the name of the benchmark and the machine.
#[derive(Serialize)]
struct ReportJson<'a, R> {
    bench: &'static str,
    machine: &'a Machine,
    #[serde(flatten)]
    report: &'a R,
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    // The nodes are processes of this same binary, so that exactly this build is measured. It also restores their backups.
    if std::env::args_os().nth(1).is_some_and(|command| command == "node" || command == "restore") {
        return workflows::with_sagas(commands::with_counter(corduroy_shop::app())).main();
    }
    match run(corduroy::cli::parse(corduroy::cli::with_common_rules(Args::command()))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

fn run(args: Args) -> Result<(), Failure> {
    let format = args.format.unwrap_or(Format::Text);
    match args.bench {
        Bench::Append(args) => measure("append", &args.data_args.clone(), format, async |runner| {
            runner.with_cluster(args.nodes, async |cluster| append::measure(&args, cluster).await).await
        }),
        Bench::Latency(args) => measure("latency", &args.data_args.clone(), format, async |runner| {
            runner.with_cluster(latency::NODES, async |cluster| latency::measure(&args, cluster).await).await
        }),
        Bench::Read(args) => measure("read", &args.data_args.clone(), format, async |runner| {
            runner.with_cluster(read::NODES, async |cluster| read::measure(&args, cluster).await).await
        }),
        Bench::Cursors(args) => measure("cursors", &args.data_args.clone(), format, async |runner| {
            runner.with_cluster(cursors::NODES, async |cluster| cursors::measure(&args, cluster).await).await
        }),
        Bench::Partition(args) => measure("partition", &args.data_args.clone(), format, async |runner| {
            partition::measure(&args, runner).await
        }),
        Bench::Failover(args) => measure("failover", &args.data_args.clone(), format, async |runner| {
            runner.with_cluster(failover::NODES, async |cluster| failover::measure(&args, cluster).await).await
        }),
        Bench::Restart(args) => measure("restart", &args.data_args.clone(), format, async |runner| {
            runner
                .with_services(args.nodes(), args.services(), async |cluster| restart::measure(&args, cluster).await)
                .await
        }),
        Bench::Members(args) => {
            measure("members", &args.data_args.clone(), format, async |runner| members::measure(&args, runner).await)
        }
        Bench::Commands(args) => {
            measure("commands", &args.data_args.clone(), format, async |runner| commands::measure(&args, runner).await)
        }
        Bench::Checkout(args) => {
            measure("checkout", &args.data_args.clone(), format, async |runner| checkout::measure(&args, runner).await)
        }
        Bench::Shares(args) => {
            // Without a cluster key, clients have no names.
            let data_args = DataArgs { secure: true, ..args.data_args.clone() };
            measure("shares", &data_args, format, async |runner| shares::measure(&args, runner).await)
        }
        Bench::Backup(args) => {
            measure("backup", &args.data_args.clone(), format, async |runner| backup::measure(&args, runner).await)
        }
        Bench::Workflows(args) => measure("workflows", &args.data_args.clone(), format, async |runner| {
            workflows::measure(&args, runner).await
        }),
        Bench::Growth(args) => {
            measure("growth", &args.data_args.clone(), format, async |runner| growth::measure(&args, runner).await)
        }
        Bench::Idle(args) => measure("idle", &args.data_args.clone(), format, async |runner| {
            runner.with_cluster(args.nodes, async |cluster| idle::measure(&args, cluster).await).await
        }),
        Bench::Scale(args) => {
            measure("scale", &args.data_args.clone(), format, async |runner| scale::measure(&args, runner).await)
        }
        Bench::Figures(args) => figures::command::run(&args).map_err(|error| Failure::refused(format!("{error:#}"))),
        Bench::Plot(args) => plot::command::run(&args).map_err(|error| Failure::refused(format!("{error:#}"))),
    }
}

/// Runs a benchmark, prints its report, and checks it. Stops at Ctrl-C.
fn measure<R: Report>(
    name: &'static str,
    data_args: &DataArgs,
    format: Format,
    bench: impl AsyncFnOnce(&mut ClusterRunner) -> Result<R, Failure>,
) -> Result<(), Failure> {
    block_on(async move {
        let mut runner = ClusterRunner::prepare(data_args)?;
        let machine = Machine::inspect(&data_args.data).await?;
        machine.warn(&data_args.data);
        let report = bench(&mut runner).await?;
        print(&ReportJson { bench: name, machine: &machine, report: &report }, format)?;
        report.check()
    })
}

fn print<R: Report>(report_json: &ReportJson<'_, R>, format: Format) -> Result<(), Failure> {
    let mut out = Output::new();
    match format {
        Format::Json => out.json(report_json)?,
        Format::Text => {
            out.line(&report_json.machine.to_string())?;
            out.line(&report_json.report.text())?;
        }
    }
    out.flush()
}
