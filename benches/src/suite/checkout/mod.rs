//! `corduroy-bench checkout`: complete checkouts in the demo shop, over HTTP, through all nodes.
//!
//! ```text
//! create users, items, orders ─▶ open loop at each rate ─▶ closed loop ─▶ open loop, a leader is killed ─▶ audit
//! ```
//!
//! Each checkout uses a new order. It passes the services order, payment, stock, and order again: five commits, one
//! after the other, each synced by a majority. At the end, each confirmed order must have taken its price and its items
//! exactly once, and no other order anything.
pub(super) mod load;
pub(super) mod shop;

use self::{
    load::{Load, Results, Run},
    shop::Shop,
};
use super::{
    DataArgs, Report,
    cluster::Cluster,
    cluster_runner::ClusterRunner,
    counts::{CountArgs, CountMeter, Counts},
    cpu::{CpuClock, CpuMillis},
    latencies::Latencies,
};
use corduroy::cli::Failure;
use corduroy_shop::measure::audit::AuditResult;
use serde::Serialize;
use std::time::Duration;

/// Pause between two measurements, until the cluster has processed the remaining events of the last checkouts.
const PAUSE: Duration = Duration::from_secs(2);
/// Number of orders to create for each second of the closed loop. More than the cluster can check out.
pub(super) const MAX_CHECKOUTS_PER_SECOND: f64 = 12_000.0;

/// Measure checkouts: latency at fixed rates, throughput, and failover.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench checkout
  corduroy-bench checkout --rates 500,1000,2000 --seconds 20 --callers 512

In an open loop, checkouts are scheduled at fixed times, and latency counts from the scheduled time. In the closed \
loop, each caller starts the next checkout when the last one is answered. Then the open loop at the first rate is \
repeated, and a leader of the order service is killed (kill -9) in the middle. Callers retry at other nodes, with the \
same idempotency key.")]
pub(super) struct Args {
    /// Rates of the open loop, in checkouts per second. Each rate is measured separately.
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1000", value_parser = positive)]
    rates: Vec<f64>,
    /// Duration of each measurement in seconds.
    #[arg(long, value_name = "N", default_value_t = 10.0, value_parser = positive)]
    seconds: f64,
    /// Number of callers in the closed loop.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=10_000))]
    callers: usize,
    /// Number of users, and of items.
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    users: u64,
    /// Number of partitions of order, payment and stock, each.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    partitions: u32,
    /// Skip the measurement in which a leader is killed.
    #[arg(long)]
    no_kill: bool,
    #[command(flatten)]
    count_args: CountArgs,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

fn positive(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|number| (0.01..=100_000.0).contains(number))
        .ok_or("expected a number from 0.01 to 100000")
}

/// The result of `checkout`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CheckoutReport {
    /// Number of partitions of order, as the cluster reports it.
    partitions: usize,
    open: Vec<OpenLoop>,
    closed: ClosedLoop,
    killed: Option<LeaderKill>,
    confirmed: usize,
    refused: u64,
    #[serde(flatten)]
    audit: AuditResult,
    failures: Vec<String>,
}

/// Measurement at a fixed rate.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct OpenLoop {
    per_second: f64,
    latencies: Latencies,
    /// Number of checkouts that needed a retry.
    #[serde(rename = "askedAgain")]
    retried: u64,
    #[serde(flatten)]
    cost: Cost,
}

/// Measurement of the maximum throughput.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ClosedLoop {
    callers: usize,
    per_second: f64,
    latencies: Latencies,
    #[serde(flatten)]
    cost: Cost,
}

/// The cost of a confirmed checkout.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Cost {
    /// `None` if the system does not report CPU time.
    cpu_millis: Option<CpuMillis>,
    counts: Option<Counts>,
}

/// A load that has run, and its cost.
struct MeasuredRun {
    run: Run,
    cost: Cost,
}

/// Measurement at a fixed rate while a leader is killed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct LeaderKill {
    per_second: f64,
    latencies: Latencies,
    /// Longest time without a response.
    longest_gap_ms: f64,
    /// Number of checkouts that needed a retry.
    #[serde(rename = "askedAgain")]
    retried: u64,
}

/// The services that take part in a checkout.
pub(super) const SERVICES: [&str; 4] = ["order", "payment", "stock", "delivery"];
/// Number of nodes.
pub(super) const NODES: u64 = 3;

pub(super) async fn measure(args: &Args, runner: &mut ClusterRunner) -> Result<CheckoutReport, Failure> {
    runner.with_services(NODES, &SERVICES, async |cluster| run(args, cluster).await).await
}

async fn run(args: &Args, cluster: &mut Cluster) -> Result<CheckoutReport, Failure> {
    let rates: f64 = args.rates.iter().sum::<f64>() + if args.no_kill { 0.0 } else { args.rates[0] };
    let orders = ((rates + MAX_CHECKOUTS_PER_SECOND) * args.seconds) as u64 + 1_000;
    for service in ["ORDER", "PAYMENT", "STOCK"] {
        cluster.set_env(&format!("CORDUROY_{service}_PARTITIONS"), &args.partitions.to_string());
    }
    cluster.start_all().await?;
    eprintln!("creating {orders} orders, and warming up");
    let shop = Shop::open(cluster, args.users, orders).await?;
    let mut load = Load::new(shop.http.clone(), orders);
    // Warm-up, until connections, caches and leaders are stable.
    let mut results = load.open(200.0, Duration::from_secs(2)).await.results;
    let duration = Duration::from_secs_f64(args.seconds);
    let mut open = Vec::new();
    for rate in &args.rates {
        eprintln!("open loop at {rate} checkouts/s for {} s", args.seconds);
        tokio::time::sleep(PAUSE).await;
        let MeasuredRun { run, cost } = measure_cost(args, cluster, load.open(*rate, duration)).await?;
        results.add(&run.results);
        open.push(OpenLoop { per_second: *rate, latencies: run.latencies, retried: run.retried, cost });
    }
    eprintln!("closed loop with {} callers for {} s", args.callers, args.seconds);
    tokio::time::sleep(PAUSE).await;
    let MeasuredRun { run, cost } = measure_cost(args, cluster, load.closed(args.callers, duration)).await?;
    results.add(&run.results);
    let per_second = (run.results.confirmed.len() as f64 / run.took.as_secs_f64()).round();
    let closed = ClosedLoop { callers: args.callers, per_second, latencies: run.latencies, cost };
    let killed = if args.no_kill { None } else { Some(kill(args, cluster, &mut load, &mut results).await?) };
    Ok(CheckoutReport {
        partitions: cluster.admin()?.cluster().await?.partitions.iter().filter(|at| at.topic == "order").count(),
        open,
        closed,
        killed,
        confirmed: results.confirmed.len(),
        refused: results.refused,
        audit: shop.audit(cluster, &results).await?,
        failures: results.failures,
    })
}

async fn measure_cost(args: &Args, cluster: &Cluster, load: impl Future<Output = Run>) -> Result<MeasuredRun, Failure> {
    let pids = cluster.pids();
    let mut meter = CountMeter::new(cluster, &args.count_args)?;
    meter.start().await;
    let before = CpuClock::read(&pids);
    let run = load.await;

    let cpu = before.zip(CpuClock::read(&pids)).map(|(before, after)| after.since(before));
    let confirmed = run.results.confirmed.len() as u64;
    let counts = meter.finish(confirmed).await;
    let cost = Cost { cpu_millis: cpu.map(|cpu| cpu.per_operation(confirmed)), counts };
    Ok(MeasuredRun { run, cost })
}

async fn kill(
    args: &Args,
    cluster: &mut Cluster,
    load: &mut Load,
    results: &mut Results,
) -> Result<LeaderKill, Failure> {
    eprintln!("open loop for {} s, in which a leader is killed", args.seconds);
    tokio::time::sleep(PAUSE).await;
    let status = cluster.admin()?.cluster().await?;
    let leader = status.partitions.iter().find(|at| at.topic == "order" && at.partition == 0).and_then(|at| at.leader);
    let leader = leader.ok_or_else(|| Failure::refused("order/0 has no leader"))?;
    let half = Duration::from_secs_f64(args.seconds / 2.0);
    let running = load.open(args.rates[0], Duration::from_secs_f64(args.seconds));
    let killing = async {
        tokio::time::sleep(half).await;
        cluster.kill(leader).await
    };
    let (run, how) = tokio::join!(running, killing);
    how?;
    results.add(&run.results);
    cluster.start(leader)?;
    cluster.until_ready().await?;
    let gap = super::gap::longest(&run.answer_times(), run.began, run.began + run.took);
    Ok(LeaderKill {
        per_second: args.rates[0],
        latencies: run.latencies,
        longest_gap_ms: super::latencies::rounded(gap.as_secs_f64() * 1000.0),
        retried: run.retried,
    })
}

impl Cost {
    /// The end of a measurement's line, and the line of its counts.
    fn text(&self) -> String {
        let cpu = self.cpu_millis.map_or_else(String::new, |millis| format!("; CPU per checkout: {millis}"));
        format!("{cpu}{}", Counts::line(self.counts.as_ref(), "checkout"))
    }
}

impl Report for CheckoutReport {
    fn text(&self) -> String {
        let mut lines = vec![format!("checkout: {NODES} nodes, partitions per service: {}", self.partitions)];
        for OpenLoop { per_second, latencies, retried, cost } in &self.open {
            let retries = if *retried > 0 { format!(", {retried} retried") } else { String::new() };
            let latencies = latencies.text();
            let cost = cost.text();
            lines.push(format!("open loop, {per_second} checkouts/s: {latencies}{retries}{cost}"));
        }
        let ClosedLoop { callers, per_second, latencies, cost } = &self.closed;
        let latencies = latencies.text();
        let cost = cost.text();
        lines.push(format!("closed loop, {callers} callers: {per_second} checkouts/s, {latencies}{cost}"));
        if let Some(LeaderKill { per_second, latencies, longest_gap_ms, retried }) = &self.killed {
            lines.push(format!(
                "leader killed at {per_second} checkouts/s: longest gap {longest_gap_ms} ms, {retried} retried, {}",
                latencies.text()
            ));
        }
        lines.push(format!("{} refused; {}", self.refused, self.audit));
        lines.join("\n")
    }

    fn check(&self) -> Result<(), Failure> {
        shop::check(&self.failures, &self.audit)
    }
}
