//! `corduroy-bench shares`: what the load of one name costs a client with another name, and the memory of the nodes.
//!
//! ```text
//! light client   alone ─┐               ┌─ one at a time ─ 32 at once ─┐  ┌─ alone
//! heavy client          └─ start, alone ┴──────────────────────────────┴──┘
//! ```
//!
//! Each load gets a new cluster, so that it finds neither the data nor the memory of an earlier one.

mod heavy;
mod load;

use self::{
    heavy::{HeavyClient, Route},
    load::Load,
};
use super::{
    DataArgs, Report,
    cluster::Cluster,
    cluster_runner::ClusterRunner,
    commands::SERVICE,
    latencies::rounded,
    leaders::{Leaders, create_topic_led_by},
    memory, targets,
};
use clap::ValueEnum as _;
use corduroy::cli::{Failure, HttpClient, HttpRequest, table};
use corduroy_client::{Admin, Retention};
use futures::future::try_join_all;
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Appends in flight in the second measurement of the light client.
const CONCURRENT: usize = 32;
/// Limits the disk space of the loads that append.
const RETENTION: Retention = Retention { age: None, bytes: Some(64 << 20) };
/// Timeout of a request, and of the wait for a load to take effect.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How often the memory of the nodes is read.
const MEMORY_INTERVAL: Duration = Duration::from_millis(20);

/// Measure how much throughput a client keeps beside the load of another name, and how much the nodes grow.
///
/// A light client appends records of 100 B over HTTP to its own topic: one at a time, and then 32 at once. A heavy client runs a load,
/// with another name and the right for one topic or service. With three nodes they talk to different nodes. The cluster always has
/// a key. The command fails if a load does not take effect, but not because of a figure.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench shares                                     all loads; about three minutes
  corduroy-bench shares --nodes 1 --load commits --load commands

Columns:
  one at a time, 32 at once   the part of its throughput that the light client keeps, compared with the mean of its runs alone
                              before and after the load
  heavy keeps                 the same for the heavy client, while the light one appends one record at a time
  growth                      the largest growth of the resident memory of one node during the load
  failed                      requests of the light and of the heavy client that failed, mostly because a node was overloaded")]
pub(super) struct Args {
    /// Number of nodes.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3))]
    nodes: u64,
    /// Load of the heavy client. Can be repeated. Default: all.
    #[arg(long = "load", value_name = "LOAD", value_enum)]
    loads: Vec<Load>,
    /// Duration of each measurement in seconds, from 0.1 to 10.
    #[arg(long = "seconds", value_name = "N", default_value = "2", value_parser = parse_seconds)]
    duration: Duration,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse::<f64>().ok().filter(|seconds| (0.1..=10.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("expected a number from 0.1 to 10")
}

/// The result of `shares`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SharesReport {
    nodes: u64,
    seconds: f64,
    rows: Vec<Row>,
}

/// The result of one load.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    load: Load,
    sequential: Throughput,
    concurrent: Throughput,
    /// `None` if the load has no throughput.
    heavy: Option<Throughput>,
    /// Of the node that grew most. `None` if the system does not report it.
    growth_mb: Option<f64>,
    light_failed: u64,
    heavy_failed: u64,
    last_heavy_failure: Option<String>,
}

/// Requests per second of one client, without and with the other one.
#[derive(Debug, Serialize)]
struct Throughput {
    alone: f64,
    together: f64,
    /// `together` divided by `alone`. `None` if no request succeeded alone.
    kept: Option<f64>,
}

impl Throughput {
    fn new(alone: f64, together: f64) -> Self {
        let kept = (alone > 0.0).then(|| rounded(together / alone));
        Throughput { alone: rounded(alone), together: rounded(together), kept }
    }

    fn text(&self) -> String {
        self.kept.map_or_else(|| "-".to_owned(), |kept| format!("{kept:.2} of {:.0}/s", self.alone))
    }
}

pub(super) async fn measure(args: &Args, runner: &mut ClusterRunner) -> Result<SharesReport, Failure> {
    let loads = if args.loads.is_empty() { Load::value_variants() } else { args.loads.as_slice() };

    let mut rows = Vec::new();
    for &load in loads {
        eprintln!("measuring the load {load}");
        let row = runner.with_services(args.nodes, &[SERVICE], async |cluster| run(args, load, cluster).await).await;
        rows.push(row.map_err(|failure| Failure::new(failure.code(), format!("load {load}: {failure}")))?);
    }
    Ok(SharesReport { nodes: args.nodes, seconds: args.duration.as_secs_f64(), rows })
}

/// Starts the cluster, gives each client a topic, a node and a token, and measures one load.
async fn run(args: &Args, load: Load, cluster: &mut Cluster) -> Result<Row, Failure> {
    cluster.start_all().await?;
    let admin = cluster.admin()?;
    let replication = args.nodes as u32;

    let own_topic = create_topic_led_by(cluster, "heavy", replication, |_| true).await?;
    admin.set_retention(&own_topic, RETENTION).await?;
    let heavy_node = leader_of(&admin, if load == Load::Commands { SERVICE } else { own_topic.as_str() }).await?;
    let is_apart = |leader: u64| args.nodes == 1 || leader != heavy_node;
    let light_topic = create_topic_led_by(cluster, "light", replication, is_apart).await?;
    let light_node = leader_of(&admin, &light_topic).await?;

    let credentials = admin.create_access("light", &[format!("write:{light_topic}")], None).await?;
    let http = HttpClient::with_credentials(vec![cluster.node(light_node).http()], &credentials, false);
    let path = format!("/_corduroy/topics/{light_topic}/records");
    let light = LightClient { http: http.map_err(Failure::refused)?, path, failed: 0 };

    let topic = if load == Load::Subscriptions { light_topic } else { own_topic };
    let credentials = admin.create_access(heavy::NAME, &[load.rule(&topic)], None).await?;
    let route = Route::new(cluster, heavy_node, topic, credentials).await?;
    load.fill(&route).await?;

    let pids = cluster.pids();
    cluster.while_healthy(compare(load, light, route, &pids, args.duration)).await
}

async fn leader_of(admin: &Admin, topic: &str) -> Result<u64, Failure> {
    Leaders::find(admin, &targets::of_topic(topic, 1)).await?.busiest_node()
}

/// Measures both clients alone and together, each time for `duration`.
async fn compare(
    load: Load,
    mut light: LightClient,
    route: Route,
    pids: &[u32],
    duration: Duration,
) -> Result<Row, Failure> {
    // Connections are opened, and queues fill or drain, in times that are not measured.
    let settling = duration / 2;
    light.append(CONCURRENT, settling).await?;
    let sequential_before = light.append(1, duration).await?;
    let concurrent_before = light.append(CONCURRENT, duration).await?;

    let mut growth = Growth::new(pids);
    let heavy = HeavyClient::start(load, route).await?;
    let tally = heavy.tally();
    growth.during(tally.wait_beyond(0)).await?;
    growth.during(sleep(settling)).await;
    let ((), heavy_alone) = growth.during(tally.rate_during(sleep(duration))).await;

    let (sequential, heavy_together) = growth.during(tally.rate_during(light.append(1, duration))).await;
    let sequential = sequential?;
    let concurrent = growth.during(light.append(CONCURRENT, duration)).await?;

    // A load that had stopped on the way would make the figures of the light client look good.
    tally.wait_beyond(if load.is_repeated() { tally.succeeded() } else { 0 }).await?;
    let heavy_failed = tally.failed();
    let last_heavy_failure = tally.last_failure();
    drop(heavy);

    light.append(CONCURRENT, settling).await?;
    let sequential_after = light.append(1, duration).await?;
    let concurrent_after = light.append(CONCURRENT, duration).await?;

    Ok(Row {
        load,
        sequential: Throughput::new(sequential_before.midpoint(sequential_after), sequential),
        concurrent: Throughput::new(concurrent_before.midpoint(concurrent_after), concurrent),
        heavy: load.has_throughput().then(|| Throughput::new(heavy_alone, heavy_together)),
        growth_mb: memory::megabytes(growth.largest),
        light_failed: light.failed,
        heavy_failed,
        last_heavy_failure,
    })
}

/// Appends small records over HTTP, at the node that leads its topic.
struct LightClient {
    http: HttpClient,
    path: String,
    /// Appends that the node has answered with a server error. They do not count as throughput.
    failed: u64,
}

impl LightClient {
    /// Keeps this number of appends in flight for `duration`. Returns the acknowledged ones per second.
    async fn append(&mut self, in_flight: usize, duration: Duration) -> Result<f64, Failure> {
        let body = Some(load::json_record(100));
        let request = HttpRequest { method: "POST", path: &self.path, body, ..HttpRequest::default() };

        let began = Instant::now();
        let appenders = (0..in_flight).map(|_| self.append_until(&request, began + duration));
        let statuses = try_join_all(appenders).await?.concat();
        let seconds = began.elapsed().as_secs_f64();

        let acknowledged = statuses.iter().filter(|status| **status == 200).count();
        self.failed += (statuses.len() - acknowledged) as u64;
        Ok(acknowledged as f64 / seconds)
    }

    /// Sends one append after the other, and returns the status of each response.
    async fn append_until(&self, request: &HttpRequest<'_>, end: Instant) -> Result<Vec<u16>, Failure> {
        let mut statuses = Vec::new();
        while statuses.is_empty() || Instant::now() < end {
            let response = self.http.send_once(0, request, TIMEOUT).await.map_err(Failure::refused)?;
            if (300..500).contains(&response.status) {
                return Err(Failure::refused(response.unexpected(request.path)));
            }
            statuses.push(response.status);
        }
        Ok(statuses)
    }
}

/// Tracks the largest growth of the resident memory of one node.
struct Growth {
    /// The process id of each node, with its bytes at the start.
    baselines: Vec<(u32, u64)>,
    /// Bytes. `None` if the system does not report them.
    largest: Option<u64>,
}

impl Growth {
    fn new(pids: &[u32]) -> Self {
        let baselines = pids.iter().filter_map(|&pid| Some((pid, memory::resident(pid)?))).collect();
        Growth { baselines, largest: None }
    }

    /// Runs `work`, and reads the memory of the nodes meanwhile.
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            for &(pid, baseline) in &self.baselines {
                self.largest = self.largest.max(memory::resident(pid).map(|bytes| bytes.saturating_sub(baseline)));
            }
            if let Ok(result) = tokio::time::timeout(MEMORY_INTERVAL, &mut work).await {
                return result;
            }
        }
    }
}

impl Report for SharesReport {
    fn text(&self) -> String {
        let cells = |row: &Row| {
            vec![
                row.load.to_string(),
                row.sequential.text(),
                row.concurrent.text(),
                row.heavy.as_ref().map_or_else(|| "-".to_owned(), Throughput::text),
                row.growth_mb.map_or_else(|| "-".to_owned(), |megabytes| format!("{megabytes:.0} MB")),
                format!("{}, {}", row.light_failed, row.heavy_failed),
            ]
        };

        let headings = ["load", "one at a time", "32 at once", "heavy keeps", "growth", "failed"];
        let rows = table(&headings, self.rows.iter().map(cells));
        format!("shares: {} nodes, {} s per measurement\n{rows}", self.nodes, self.seconds)
    }

    fn check(&self) -> Result<(), Failure> {
        Ok(())
    }
}
