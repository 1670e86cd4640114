//! `corduroy-bench partition`: throughput while the network is cut, nodes die, or nodes are restarted.
//!
//! ```text
//!  appends at a fixed rate ───────────────────────────────────────────────────────▶ stop ─▶ check all replicas
//!  │ warm-up │ baseline │ fault: cut links, reset connections, or kill a process │ recovery │
//!                                  └── proof that it happened: bytes held by proxies, exit status of processes
//! ```
//!
//! Each scenario has a new cluster, whose nodes reach each other through proxies in this process. The load is an open
//! loop: appends are scheduled at fixed times, and latency counts from the scheduled time.
//!
//! **Invariant**: appends with an unknown outcome are never repeated. So every acknowledged record must be on every
//! replica once, at its offset. A refused record must be on none, and any other at most once.
//!
//! **Invariant**: a run fails if its fault did not happen, as it fails if it lost a record.
mod scenario;

mod fault;
mod ledger;
mod load;
mod mesh;
mod proxy;

mod checkouts;
mod replicas;

mod outcome;
mod report;

use self::{
    fault::{Fault, InjectedFault, wait_undisturbed},
    load::{Load, LoadOptions},
    mesh::Mesh,
    outcome::{ScenarioResult, Times},
    report::PartitionReport,
    scenario::Scenario,
};
use super::{
    ClusterRunner, DataArgs,
    checkout::SERVICES,
    cluster::Cluster,
    cpu::CpuClock,
    leaders::Leaders,
    targets::{self, Target},
    values,
};
use corduroy::cli::Failure;
use std::time::{Duration, Instant};

const TOPIC: &str = "bench";
/// Maximum number of topics to create until enough of them are led by other nodes than the follower.
const TOPICS: u32 = 400;

/// Measure throughput while the network is cut and nodes are killed.
///
/// The nodes reach each other through TCP proxies in this process, which can block each direction separately. Appends
/// are scheduled at a fixed rate, and latency counts from the scheduled time. At the end the command reads all
/// replicas. It fails if an acknowledged record is not on each of them once, at its offset, or if there is no proof
/// that the fault happened.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench partition                                     all scenarios, one after the other: about nine minutes
  corduroy-bench partition --scenario leader,leader-killed
  corduroy-bench partition --checkouts leader
  corduroy-bench partition --scenario rolling --nodes 5
  corduroy-bench partition --format json > partition.json
  corduroy-bench plot partition.json                  draw the result as SVG

Columns of the table: `in the fault` is the throughput during the fault, as a share of the baseline. A gap is the \
longest time without an acknowledgement, of one partition and of all partitions together. `back after` is the time \
from the start of the fault until throughput is at 90 % of the baseline again, and stays there for one second. Records \
with an unknown outcome may be in the log or not; they are never sent again.

The JSON output has a timeline in steps of 100 ms for each scenario, the numbers of records, the gaps, and the proof \
of the fault.")]
pub(super) struct Args {
    /// Scenarios to run with appends. Default: all, unless --checkouts is given.
    #[arg(long, value_name = "NAME,...", value_enum, value_delimiter = ',')]
    scenario: Vec<Scenario>,
    /// Scenarios to run with checkouts of the shop, whose books are audited. Default: link-cut, link-slow, all-slow, leader,
    /// leader-killed and rolling, unless --scenario is given.
    #[arg(long, value_name = "NAME,...", value_enum, value_delimiter = ',', hide_possible_values = true)]
    checkouts: Vec<Scenario>,
    /// Checkouts per second.
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    checkout_rate: u32,
    /// Number of nodes, 3 or 5. Each has a replica of every partition.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = nodes)]
    nodes: u64,
    /// Records per second, over all partitions.
    #[arg(long, value_name = "N", default_value_t = 12_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: u32,
    /// Number of partitions.
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=256))]
    partitions: u32,
    /// Records per request.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    batch: u32,
    /// Size of a record's value.
    #[arg(long, value_name = "BYTES", default_value_t = 128, value_parser = clap::value_parser!(u32).range(i64::from(values::MIN_VALUE_BYTES)..=1 << 16))]
    record_bytes: u32,
    /// Duration of the load before the measurement.
    #[arg(long, value_name = "SECONDS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(0..=600))]
    warm_up: u64,
    /// Duration of the measurement before the fault, with which the fault is compared.
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    baseline: u64,
    /// Duration of the fault. A rolling restart ignores it.
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    fault: u64,
    /// Duration of the measurement after the fault.
    #[arg(long, value_name = "SECONDS", default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=600))]
    recovery: u64,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

fn nodes(text: &str) -> Result<u64, String> {
    match text {
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("expected 3 or 5, so that a majority remains".into()),
    }
}

impl Args {
    /// The scenarios with appends, and those with checkouts.
    fn scenarios(&self) -> (&[Scenario], &[Scenario]) {
        match self.scenario.is_empty() && self.checkouts.is_empty() {
            true => (&Scenario::ALL, &Scenario::WITH_CHECKOUTS),
            false => (&self.scenario, &self.checkouts),
        }
    }

    fn load_options(&self) -> LoadOptions {
        LoadOptions { rate: self.rate, batch: self.batch, record_bytes: self.record_bytes }
    }
}

pub(super) async fn measure(args: &Args, runner: &mut ClusterRunner) -> Result<PartitionReport, Failure> {
    let (scenarios, with_checkouts) = args.scenarios();
    // Every node leads a service, and HTTP has no proxies.
    if let Some(scenario) = with_checkouts.iter().find(|one| **one == Scenario::Follower || one.cuts_clients()) {
        return Err(Failure::usage(format!("scenario {scenario} works only with appends: use --scenario {scenario}")));
    }
    let mut outcomes = Vec::new();
    for (number, scenario) in (1..).zip(scenarios) {
        eprintln!("{scenario} ({number} of {}): {}", scenarios.len(), scenario.title());
        outcomes.push(runner.with_cluster(args.nodes, async |cluster| run(args, *scenario, cluster).await).await?);
    }
    let mut checkouts = Vec::new();
    for (number, scenario) in (1..).zip(with_checkouts) {
        eprintln!("{scenario} with checkouts ({number} of {}): {}", with_checkouts.len(), scenario.title());
        let work = async |cluster: &mut Cluster| checkouts::run(args, *scenario, cluster).await;
        checkouts.push(runner.with_services(args.nodes, &SERVICES, work).await?);
    }
    Ok(PartitionReport::new(args, outcomes, checkouts))
}

/// Runs one scenario in a cluster that is not started yet.
async fn run(args: &Args, scenario: Scenario, cluster: &mut Cluster) -> Result<ScenarioResult, Failure> {
    let mesh = Mesh::start(cluster, scenario.cuts_clients()).await?;
    cluster.start_all().await?;
    let targets = create_targets(args, scenario, cluster).await?;
    let load = Load::start(cluster, &targets, args.load_options()).await?;
    let (fault, times, injected) = run_phases(args, scenario, cluster, &mesh, &targets).await?;
    let ledger = cluster.while_healthy(load.stop()).await?;
    eprintln!("reading all replicas");
    let checked = replicas::check(cluster, &targets, &ledger).await?;
    let outcome = ScenarioResult::of(scenario, fault.led.len(), times, injected, &ledger, checked);
    eprintln!("{}", report::line(&outcome));
    Ok(outcome)
}

/// Waits for the warm-up and the baseline, causes the fault, and waits for the recovery.
async fn run_phases(
    args: &Args,
    scenario: Scenario,
    cluster: &mut Cluster,
    mesh: &Mesh,
    targets: &[Target],
) -> Result<(Fault, Times, InjectedFault), Failure> {
    let seconds = Duration::from_secs;
    eprintln!("warm-up and baseline");
    wait_undisturbed(cluster, seconds(args.warm_up)).await?;
    let begin = Instant::now();
    let pids = cluster.pids();
    let before = CpuClock::read(&pids);
    wait_undisturbed(cluster, seconds(args.baseline)).await?;
    let cpu = before.zip(CpuClock::read(&pids)).map(|(before, after)| after.since(before));
    let fault = Fault::choose(scenario, cluster, targets).await?;
    eprintln!("fault");
    let injected = fault.inject(cluster, mesh, seconds(args.fault)).await?;
    eprintln!("recovery");
    // A rolling restart can be shorter than the other faults. The recovery is then longer, so that all runs take
    // equally long.
    let left = seconds(args.fault).saturating_sub(injected.until - injected.from);
    wait_undisturbed(cluster, seconds(args.recovery) + left).await?;
    Ok((fault, Times { begin, end: Instant::now(), cpu }, injected))
}

/// Creates the partitions for the load. For [`Scenario::Follower`] each has its own topic, which the follower does not
/// lead.
async fn create_targets(args: &Args, scenario: Scenario, cluster: &Cluster) -> Result<Vec<Target>, Failure> {
    let admin = cluster.admin()?;
    let replication = u32::try_from(args.nodes).expect("3 or 5");
    if scenario != Scenario::Follower {
        admin.create_topic(TOPIC, args.partitions, Some(replication)).await?;
        return Ok(targets::of_topic(TOPIC, args.partitions));
    }
    let follower = fault::follower(cluster);
    let mut targets = Vec::new();
    for number in 0..TOPICS {
        let topic = format!("{TOPIC}-{number}");
        let target = Target { number: targets.len() as u32, topic: topic.clone(), partition: 0 };
        admin.create_topic(&topic, 1, Some(replication)).await?;
        let leaders = Leaders::find(&admin, std::slice::from_ref(&target)).await?;
        if leaders.led_by(follower).is_empty() {
            targets.push(target);
        } else {
            admin.delete_topic(&topic).await?;
        }
        if targets.len() == args.partitions as usize {
            return Ok(targets);
        }
    }
    Err(Failure::refused(format!("created {TOPICS} topics, but node {follower} leads too many of them")))
}
