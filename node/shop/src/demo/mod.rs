//! `shop demo`: runs a busy shop on three nodes, with `--chaos` kills their leaders, and audits the logs at the
//! end.
//!
//! ```text
//! start nodes ─▶ create users and items ─▶ customers send requests ─▶ wait until idle ─▶ read the logs ─▶ audit
//!                                           │ stats ─▶ status line
//!                                           └ --chaos: kill a leader, wait for the new one, restart, kill the next
//! ```
//!
//! - `shop`: users and items. `traffic`: the simulated customers. `chaos`: kills leaders.
//! - `stats`: counters and acknowledged checkouts. `live`: the status line.
//!
//! **Invariant**: the audit only uses the logs, the remaining credit and stock, and the responses that customers got.
mod shop;
mod traffic;

mod chaos;

mod live;
mod stats;

use self::{chaos::Kill, live::StatusLine, shop::Shop, stats::Stats, traffic::Customers};
use crate::measure::{
    audit::{AuditResult, Ledger},
    latencies::Latencies,
};
use corduroy::{
    cli::{Failure, Format, Output, Signals, block_on, console_link, exit},
    cluster::{Cluster, DataArgs},
};
use serde::Serialize;
use std::{
    collections::BTreeMap,
    future::pending,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::sleep;

const NODES: u64 = 3;

/// Run a busy shop on a temporary cluster, and audit it afterwards.
///
/// Starts three nodes in a temporary directory. Simulated customers order, check out, and redeem vouchers through all nodes. With --chaos
/// leaders are killed (`kill -9`) and restarted meanwhile. At the end the logs are audited: each acknowledged checkout must be there exactly
/// once, and no money or stock may be missing.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  shop demo                          until Ctrl-C; prints the address of the console
  shop demo --chaos --seconds 30     kill leaders, and print how long each failover took

Ctrl-C stops the customers and starts the audit. A second Ctrl-C stops everything at once. Exit code 1: the audit failed.

JSON: one object at the end, {\"seconds\",\"requests\",\"checkoutMs\",\"refused\",\"delivered\",\"redeemed\", \
\"kills\":[{\"leader\",\"gaps\":[{\"partition\",\"leader\",\"ledBy\",\"ledAfterMs\",\"longestGapMs\"}],\"paidBefore\",\"paidMeanwhile\"}], \
\"paidAfter\",\"acknowledged\",\"found\",\"lost\",\"doubled\",\"unpaid\",\"moneyMissing\",\"piecesMissing\",\"orders\"}. \
\"orders\" are the first orders with a mistake.")]
pub(crate) struct Args {
    /// Kill leaders, one after the other, and restart them.
    #[arg(long)]
    chaos: bool,
    /// Seconds in which new orders are placed. Those in progress are finished after that. Default: until Ctrl-C.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    seconds: Option<u64>,
    /// Number of simulated customers.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    customers: u32,
    #[command(flatten)]
    data_args: DataArgs,
}

/// The result that is printed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    seconds: u64,
    requests: u64,
    checkout_ms: Latencies,
    /// Refused checkouts, by error name.
    refused: BTreeMap<String, u64>,
    delivered: u64,
    redeemed: u64,
    kills: Vec<Kill>,
    /// Acknowledged checkouts after the restart of the last killed node.
    paid_after: u64,
    #[serde(flatten)]
    audit: AuditResult,
}

pub(crate) fn run(args: Args, format: Option<Format>) -> Result<(), Failure> {
    block_on(async move {
        let mut signals = Signals::listen()?;
        let mut cluster = Cluster::prepare(&args.data_args, NODES, &[])?;
        let outcome = run_shop(&args, &mut cluster, &mut signals).await;
        cluster.stop().await;
        let report = outcome?;

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&report)?,
            Format::Text => out.line(&report.text())?,
        }
        out.flush()?;
        if report.audit.is_clean() { Ok(()) } else { Err(Failure::refused("the audit found errors")) }
    })
}

/// Starts the nodes, runs the customers, and audits the logs.
async fn run_shop(args: &Args, cluster: &mut Cluster, signals: &mut Signals) -> Result<Report, Failure> {
    let stats = Arc::<Stats>::default();
    let http = cluster.http_client()?;
    let opening = async {
        cluster.start_all().await?;
        let shop = Shop::open(http.clone(), args.customers, &stats).await?;
        eprintln!("the console is at {}; Ctrl-C ends the traffic", console_link(&http).await?);
        Ok::<_, Failure>(shop)
    };
    let shop = unless_interrupted(signals, opening).await?;

    let status_line = StatusLine::new();
    let began = Instant::now();
    let mut customers = Customers::start(&shop, &stats);
    let printing = tokio::spawn(status_line.clone().run(stats.clone()));
    let outcome = run_traffic(args, cluster, signals, &mut customers, &stats, &status_line).await;
    printing.abort();
    status_line.finish();
    let kills = outcome?;
    let seconds = began.elapsed().as_secs();

    eprintln!("auditing the logs");
    let closing = async {
        customers.stop().await?;
        Ok(Ledger::read(cluster).await?.audit(&stats.expectation(), shop.remaining().await?))
    };
    let audit = unless_interrupted(signals, closing).await?;

    let total = stats.total();
    let counted = kills.iter().map(Kill::paid).sum::<u64>();
    Ok(Report {
        seconds,
        requests: total.requests,
        checkout_ms: total.checkouts,
        refused: total.refused,
        delivered: total.delivered,
        redeemed: total.redeemed,
        paid_after: stats.paid_orders() - counted,
        kills,
        audit,
    })
}

/// Waits until the time is up, or for Ctrl-C. With `--chaos` kills leaders meanwhile, and returns these kills.
async fn run_traffic(
    args: &Args,
    cluster: &mut Cluster,
    signals: &mut Signals,
    customers: &mut Customers,
    stats: &Stats,
    status_line: &StatusLine,
) -> Result<Vec<Kill>, Failure> {
    let over = async {
        match args.seconds {
            Some(seconds) => tokio::select! {
                () = sleep(Duration::from_secs(seconds)) => {}
                () = signals.next() => {}
            },
            None => signals.next().await,
        }
    };
    tokio::pin!(over);

    let mut kills: Vec<Kill> = Vec::new();
    loop {
        let counted = kills.iter().map(Kill::paid).sum();
        let steady = async {
            if !args.chaos {
                return pending().await;
            }
            sleep(chaos::KILL_INTERVAL).await;
            stats.until_more_paid_than(counted).await;
        };
        tokio::select! {
            () = &mut over => break,
            failure = cluster.node_failure() => return Err(failure),
            failure = customers.failure() => return Err(failure),
            () = steady => {}
        }

        // A kill is not interrupted when the time is up, because the audit needs all nodes.
        let kill = chaos::kill_leader(cluster, stats, &kills).await?;
        kill.gaps.iter().for_each(|gap| status_line.print(&gap.to_string()));
        kills.push(kill);
    }

    if !kills.is_empty() {
        sleep(chaos::KILL_INTERVAL).await;
        chaos::until_checkout(stats, kills.iter().map(Kill::paid).sum()).await?;
    }
    Ok(kills)
}

/// Runs `work`, and stops it at Ctrl-C.
async fn unless_interrupted<T>(
    signals: &mut Signals,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        done = work => done,
        () = signals.next() => Err(Failure::new(exit::INTERRUPTED, "interrupted; the nodes are stopped")),
    }
}

impl Report {
    fn text(&self) -> String {
        let Report { seconds, requests, delivered, redeemed, .. } = self;
        let refused = stats::format_refused(&self.refused);
        let checkouts = self.checkout_ms.text();
        format!(
            "{seconds} s, {requests} requests; {delivered} orders delivered, {redeemed} vouchers redeemed\n\
             checkouts: {checkouts}; refused: {refused}\n\
             {}",
            self.audit
        )
    }
}
