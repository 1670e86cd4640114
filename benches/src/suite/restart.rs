//! `corduroy-bench restart`: how long a node with a long log takes to restart.
//!
//! ```text
//!   fill ─▶ SIGTERM ─▶ start ─▶ ready ─▶ kill -9 ─▶ start ─▶ ready ─▶ ...     the other nodes keep running
//! ```
use super::{
    DataArgs, Report, checkout,
    cluster::Cluster,
    fill::fill,
    latencies::rounded,
    memory::{megabytes, resident},
    orders, targets, values,
};
use corduroy::cli::{Failure, table};
use corduroy_client::Admin;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    path::Path,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

const TOPIC: &str = "bench";
/// The node that is restarted.
const NODE: u64 = 1;
/// Maximum time for the node to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(600);
/// Pause between two status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long the node keeps idempotency keys while orders are created. Short, because a shop has no keys of old orders.
const KEY_RETENTION: Duration = Duration::from_secs(1);
/// Pause before each restart, until pending writes and checkpoints are done.
const SETTLE: Duration = Duration::from_secs(3);

/// Measure restarts with a long log: time until ready, and memory.
///
/// Fills a cluster and restarts one of its nodes several times: in turns after a clean stop and after kill -9. The node
/// is ready when all of its partitions are open and have a leader. Its files are in the page cache, as after a restart
/// of the process, not of the machine.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench restart
  corduroy-bench restart --bytes 10GiB --nodes 1           needs that much disk space for each node
  corduroy-bench restart --orders 10000000                 ten million delivered orders; needs about 16 GB")]
pub(super) struct Args {
    /// Number of nodes. Each has a replica of every partition.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=5))]
    nodes: u64,
    /// Total size of the values of all records, without replication.
    #[arg(long, value_name = "SIZE", default_value = "1GiB")]
    bytes: bytesize::ByteSize,
    /// Number of partitions.
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=1024))]
    partitions: u32,
    /// Size of a record's value.
    #[arg(long, value_name = "BYTES", default_value_t = 128, value_parser = clap::value_parser!(u32).range(i64::from(values::MIN_VALUE_BYTES)..=1 << 16))]
    record_bytes: u32,
    /// Fill a single node with this number of delivered orders of the demo shop, instead of records. The report then
    /// includes the memory per order.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..), conflicts_with_all = ["nodes", "bytes", "record_bytes", "partitions"])]
    orders: Option<u64>,
    /// Number of restarts of each kind.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

impl Args {
    /// Returns the number of nodes.
    pub(super) fn nodes(&self) -> u64 {
        if self.orders.is_some() { 1 } else { self.nodes }
    }

    /// Returns the services of the nodes.
    pub(super) fn services(&self) -> &'static [&'static str] {
        if self.orders.is_some() { &checkout::SERVICES } else { &["none"] }
    }
}

/// The result of `restart`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RestartReport {
    nodes: u64,
    /// Description of the data.
    what: String,
    /// Size of the node's data directory.
    directory_mb: f64,
    rows: Vec<Row>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    /// How the node was stopped: `stopped` (SIGTERM) or `killed` (kill -9).
    how: &'static str,
    /// Time from the start of the process until the node is ready.
    ready_ms: f64,
    /// Resident memory when the node is ready.
    resident_mb: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_per_order: Option<f64>,
}

/// End offsets by topic and partition.
type EndOffsets = BTreeMap<(String, u32), u64>;

pub(super) async fn measure(args: &Args, cluster: &mut Cluster) -> Result<RestartReport, Failure> {
    let what = match args.orders {
        Some(orders) => fill_with_orders(cluster, orders).await?,
        None => fill_with_records(args, cluster).await?,
    };
    sleep(SETTLE).await;
    let admin = cluster.admin()?;
    let address = cluster.node(NODE).admin();
    let ends = ends(&admin, &address).await?;
    let mut rows = Vec::new();
    for _ in 0..args.rounds {
        for how in ["stopped", "killed"] {
            match how {
                "stopped" => cluster.terminate(NODE).await?,
                _ => drop(cluster.kill(NODE).await?),
            }
            let begin = Instant::now();
            cluster.start(NODE)?;
            cluster.while_healthy(ready(&admin, &address, &ends)).await?;
            let ready_ms = rounded(begin.elapsed().as_secs_f64() * 1e3);
            let resident = cluster.node(NODE).pid().and_then(resident);
            let each = |bytes: u64| rounded(bytes as f64 / args.orders.unwrap_or_default() as f64);
            let bytes_per_order = args.orders.and(resident).map(each);
            let row = Row { how, ready_ms, resident_mb: megabytes(resident), bytes_per_order };
            eprintln!("{}", row.cells().join("  "));
            rows.push(row);
            sleep(SETTLE).await;
        }
    }
    let directory_mb = megabytes(Some(size_of_dir(&cluster.node(NODE).data))).unwrap_or_default();
    Ok(RestartReport { nodes: cluster.ids().len() as u64, what, directory_mb, rows })
}

/// Starts the cluster and fills a topic with records. Returns a description of the data.
async fn fill_with_records(args: &Args, cluster: &mut Cluster) -> Result<String, Failure> {
    let replication = u32::try_from(args.nodes).expect("at most 5");
    let each = args.bytes.0 / u64::from(args.record_bytes) / u64::from(args.partitions);
    if each == 0 {
        return Err(Failure::usage(format!("--bytes {} is less than one record per partition", args.bytes)));
    }
    cluster.start_all().await?;
    cluster.admin()?.create_topic(TOPIC, args.partitions, Some(replication)).await?;
    eprintln!("filling {} partitions with {each} records of {} B each", args.partitions, args.record_bytes);
    fill(cluster, &targets::of_topic(TOPIC, args.partitions), each, args.record_bytes).await?;
    let records = each * u64::from(args.partitions);
    Ok(format!("{} partitions, {records} records of {} B", args.partitions, args.record_bytes))
}

/// Fills the node with orders while it runs inside this process, and then starts it as its own process. Returns a
/// description of the data.
async fn fill_with_orders(cluster: &mut Cluster, orders: u64) -> Result<String, Failure> {
    eprintln!("creating {orders} orders");
    let mut config = cluster.config_of(NODE)?;
    config.services.keep.client_keys = KEY_RETENTION;
    config.services.keep.gateway_keys = KEY_RETENTION;
    // This process continues after the shutdown. If that timed out on a large state, the data directory would stay locked.
    config.shutdown_timeout = Duration::from_secs(1800);
    let services = cluster.embed_with(corduroy_shop::app().with_default_settings().config(config)).await?.services();
    cluster.until_ready().await?;
    orders::deliver_orders(&services, orders).await?;
    drop(services);
    cluster.stop_embedded().await;
    cluster.start_all().await?;
    Ok(format!("{orders} orders, placed and delivered"))
}

/// Returns the end offsets of all partitions of a node.
async fn ends(admin: &Admin, address: &str) -> Result<EndOffsets, Failure> {
    let status = admin.node_status(address).await?;
    Ok(status.partitions.into_iter().map(|found| ((found.topic, found.partition), found.end_offset)).collect())
}

/// Resolves when the node is ready and has all records up to these end offsets.
async fn ready(admin: &Admin, address: &str, expected: &EndOffsets) -> Result<(), Failure> {
    let ready = async {
        loop {
            if let Ok(status) = admin.node_status(address).await
                && status.ready
                && let Ok(found) = ends(admin, address).await
                && expected.iter().all(|(partition, end)| found.get(partition).is_some_and(|found| found >= end))
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(READY_TIMEOUT, ready)
        .await
        .map_err(|_| Failure::refused(format!("the node was not ready within {READY_TIMEOUT:?} of its restart")))
}

/// Returns the total size of all files in a directory and its subdirectories, in bytes.
fn size_of_dir(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(data) if data.is_dir() => size_of_dir(&entry.path()),
        Ok(data) => data.len(),
        Err(_) => 0,
    };
    entries.map(size).sum()
}

impl Row {
    fn cells(&self) -> Vec<String> {
        let cell = |number: Option<f64>| number.map_or("-".into(), |number| number.to_string());
        vec![self.how.to_owned(), format!("{:.0}", self.ready_ms), cell(self.resident_mb), cell(self.bytes_per_order)]
    }
}

impl Report for RestartReport {
    fn text(&self) -> String {
        format!(
            "restart: node 1 of {}, {}, {} MB in its data directory\n{}",
            self.nodes,
            self.what,
            self.directory_mb,
            table(&["before", "ready after ms", "MB resident", "B per order"], self.rows.iter().map(Row::cells)),
        )
    }

    fn check(&self) -> Result<(), Failure> {
        Ok(())
    }
}
