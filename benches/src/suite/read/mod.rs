//! `corduroy-bench read`: throughput of subscriptions, and end-to-end latency.
//!
//! ```text
//!   fill ─▶ partitions, one per subscriber ─┬─ the end, from memory ──▶ in process │ gRPC ─▶ 1, n subscribers
//!                                           └─ all, from page cache ─▶ the same
//!   append at scheduled times, at the leader ─▶ subscriber at another node: latency from the scheduled time
//! ```
//!
//! Each record contains its number, which equals its offset. The benchmark fails if a subscriber misses a record, or
//! gets records twice or out of order.
mod subscriber;

mod end_to_end;

use super::{
    DataArgs, Report,
    cluster::Cluster,
    cpu::{CpuClock, CpuSeconds},
    fill::fill,
    latencies::{Latencies, rounded},
    leaders::create_topic_led_by,
    targets::{self, Target},
    values,
};
use corduroy::cli::{Failure, table};
use corduroy_log::Log;
use serde::Serialize;
use std::time::{Duration, Instant};
use subscriber::{Source, Subscriber, Transport};
use tokio::{task::JoinSet, time::timeout};

/// Number of nodes. One runs in this process, the others in their own processes.
pub(super) const NODES: u64 = 3;
/// Id of the node in this process.
const EMBEDDED: u64 = 1;
/// Id of the node whose replica is read over gRPC.
const OTHER: u64 = 2;
const TOPIC: &str = "bench";
/// Maximum time for the replicas to get all records.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of the end of a partition that is surely in memory: less than a node keeps there (`limits.hot_tail`). Bytes.
const HOT_BYTES: u64 = 8 << 20;

/// Measure subscriptions: records per second, and the end-to-end latency of new records.
///
/// This process is node 1 of a cluster of three. It reads from its own replica, and over gRPC from that of node 2.
/// Afterwards it appends records at a steady rate, and measures when a subscriber at a follower receives them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench read
  corduroy-bench read --subscribers 1,2,8 --records 500000
  corduroy-bench read --record-bytes 1024 --records 300000

The nodes, the subscribers and the appending client share this machine, so throughput per subscriber falls if there \
are more subscribers than cores.")]
pub(super) struct Args {
    /// Numbers of concurrent subscribers to measure. Each subscriber has its own partition.
    #[arg(long, value_name = "N,...", default_value = "1,4", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=64))]
    subscribers: Vec<u32>,
    /// Records in each partition.
    #[arg(long, value_name = "N", default_value_t = 1_500_000, value_parser = clap::value_parser!(u64).range(100_000..=1_000_000_000))]
    records: u64,
    /// Size of a record's value.
    #[arg(long, value_name = "BYTES", default_value_t = 128, value_parser = clap::value_parser!(u32).range(i64::from(values::MIN_VALUE_BYTES)..=1 << 16))]
    record_bytes: u32,
    /// Duration of each measurement in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Appends per second during the measurement of the end-to-end latency.
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

/// The result of `read`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReadReport {
    nodes: u64,
    record_bytes: u32,
    records: u64,
    rows: Vec<Row>,
    rate: u32,
    /// Time from the scheduled time of an append until a subscriber at another node receives the record.
    #[serde(rename = "seenMs")]
    end_to_end: Latencies,
    /// Time from the scheduled time until the append is acknowledged.
    #[serde(rename = "ackMs")]
    ack: Latencies,
}

/// Throughput with one transport, one source and one number of subscribers.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    #[serde(rename = "road")]
    transport: Transport,
    #[serde(rename = "part")]
    source: Source,
    subscribers: u32,
    /// Mean of all subscribers.
    records_per_second_each: u64,
    megabytes_per_second_each: f64,
    /// CPU time of the client and the nodes.
    cpu_micros_per_record: Option<f64>,
}

pub(super) async fn measure(args: &Args, cluster: &mut Cluster) -> Result<ReadReport, Failure> {
    for id in cluster.ids() {
        if id != EMBEDDED {
            cluster.start(id)?;
        }
    }
    let log = cluster.embed(EMBEDDED).await?;
    cluster.until_ready().await?;
    let most = args.subscribers.iter().copied().max().expect("clap wants one");
    cluster.admin()?.create_topic(TOPIC, most, Some(NODES as u32)).await?;
    let targets = targets::of_topic(TOPIC, most);
    eprintln!("filling {most} partitions with {} records of {} B", args.records, args.record_bytes);
    fill(cluster, &targets, args.records, args.record_bytes).await?;
    wait_for_replicas(cluster, &log, &targets, args.records).await?;
    let mut rows = Vec::new();
    for transport in [Transport::InProcess, Transport::Grpc] {
        for source in [Source::Memory, Source::PageCache] {
            for subscribers in &args.subscribers {
                let row = row(args, cluster, &log, &targets[..*subscribers as usize], transport, source).await?;
                eprintln!("{}", row.cells().join("  "));
                rows.push(row);
            }
        }
    }
    let topic = create_topic_led_by(cluster, "seen", NODES as u32, |leader| leader != EMBEDDED).await?;
    eprintln!("measuring the end-to-end latency at {} appends per second", args.rate);
    let (end_to_end, ack) = end_to_end::measure(args, cluster, topic).await?;
    let (record_bytes, records, rate) = (args.record_bytes, args.records, args.rate);
    Ok(ReadReport { nodes: NODES, record_bytes, records, rows, rate, end_to_end, ack })
}

/// Resolves when the replicas to read from have all records.
async fn wait_for_replicas(cluster: &mut Cluster, log: &Log, targets: &[Target], end: u64) -> Result<(), Failure> {
    let admin = cluster.admin()?;
    let other = cluster.node(OTHER).admin();
    let reached = async {
        loop {
            let status = admin.node_status(&other).await?;
            let there = |target: &Target| {
                let mut all = status.partitions.iter();
                let there =
                    all.any(|p| p.topic == target.topic && p.partition == target.partition && p.end_offset >= end);
                there && log.partition(&target.topic, target.partition).is_ok_and(|here| here.applied_offset() >= end)
            };
            if targets.iter().all(there) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let reached = async {
        let late = || Failure::refused(format!("a replica did not get all records within {REPLICATION_TIMEOUT:?}"));
        timeout(REPLICATION_TIMEOUT, reached).await.unwrap_or_else(|_| Err(late()))
    };
    cluster.while_healthy(reached).await
}

/// Runs one subscriber per target at the same time, and returns their throughput.
async fn row(
    args: &Args,
    cluster: &mut Cluster,
    log: &Log,
    targets: &[Target],
    transport: Transport,
    source: Source,
) -> Result<Row, Failure> {
    let hot_records = HOT_BYTES / u64::from(args.record_bytes + 16);
    let range = match source {
        Source::Memory => args.records - hot_records.min(args.records)..args.records,
        Source::PageCache => 0..args.records,
    };
    let address = cluster.node(OTHER).grpc();
    let pids = cluster.pids();
    let mut subscribers_running = JoinSet::new();
    let before = CpuClock::read(&pids);
    let begin = Instant::now();
    let end = begin + Duration::from_secs(args.seconds);
    for target in targets {
        let subscriber = Subscriber::new(cluster, log, target.clone(), transport, &address).await?;
        subscribers_running.spawn(subscriber.run(range.clone(), end));
    }
    let mut rate = 0.0;
    let mut records = 0;
    while let Some(result) = subscribers_running.join_next().await {
        let result = result.map_err(|error| Failure::refused(format!("a subscriber failed: {error}")))??;
        rate += result.records as f64 / result.time.as_secs_f64();
        records += result.records;
    }
    let cpu: Option<CpuSeconds> = before.zip(CpuClock::read(&pids)).map(|(before, after)| after.since(before));
    let each = rate / targets.len() as f64;
    Ok(Row {
        transport,
        source,
        subscribers: targets.len() as u32,
        records_per_second_each: each as u64,
        megabytes_per_second_each: rounded(each * f64::from(args.record_bytes) / 1e6),
        cpu_micros_per_record: cpu.map(|cpu| rounded(cpu.total() * 1e6 / records.max(1) as f64)),
    })
}

impl Row {
    fn cells(&self) -> Vec<String> {
        vec![
            self.transport.to_string(),
            self.source.to_string(),
            self.subscribers.to_string(),
            self.records_per_second_each.to_string(),
            self.megabytes_per_second_each.to_string(),
            self.cpu_micros_per_record.map_or("-".into(), |us| us.to_string()),
        ]
    }
}

impl Report for ReadReport {
    fn text(&self) -> String {
        let headings = ["transport", "from", "subscribers", "records/s each", "MB/s each", "CPU us per record"];
        format!(
            "read: {} nodes, {} records of {} B per partition, one partition per subscriber\n{}\n\
             end-to-end latency at {} appends/s, to a subscriber at another node: {}\n\
             latency of the acknowledgement: {}",
            self.nodes,
            self.records,
            self.record_bytes,
            table(&headings, self.rows.iter().map(Row::cells)),
            self.rate,
            self.end_to_end.text(),
            self.ack.text(),
        )
    }

    fn check(&self) -> Result<(), Failure> {
        Ok(())
    }
}
