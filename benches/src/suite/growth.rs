//! `corduroy-bench growth`: the cost of a partition, with few and with many partitions.
//!
//! For each number of partitions it starts a new cluster and measures the time until all partitions have leaders,
//! memory and CPU time of the idle nodes, and throughput with the same load spread over all partitions.
use super::{
    ClusterRunner, DataArgs, Report,
    cluster::Cluster,
    counts::{CountArgs, CountMeter, Counts},
    cpu::CpuClock,
    idle::{self, IdleCost},
    latencies::{Latencies, rounded},
    targets::{self, Target},
    values::value_of,
};
use corduroy::cli::{Failure, exit, table};
use corduroy_client::{Client, NewRecord};
use serde::Serialize;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

const NODES: u64 = 3;
const TOPIC: &str = "bench";
/// Pause between the last election and the measurement of the idle cluster.
const SETTLE: Duration = Duration::from_secs(5);
/// Load before the measurement.
const WARM_UP: Duration = Duration::from_secs(2);

/// Measure the cost of partitions: memory, idle CPU time and throughput.
///
/// Starts a new cluster for each number of partitions. The number of requests in flight is always the same, over all
/// partitions together.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench growth
  corduroy-bench growth --partitions 1,64 --batch 1 --in-flight 512")]
pub(super) struct Args {
    /// Numbers of partitions to measure. Each partition has three replicas.
    #[arg(long, value_name = "N,...", default_value = "1,16,128,1024", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=1024))]
    partitions: Vec<u32>,
    /// Records per request.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    batch: u32,
    /// Requests in flight, over all partitions.
    #[arg(long, value_name = "N", default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    in_flight: u32,
    /// Size of a record's value.
    #[arg(long, value_name = "BYTES", default_value_t = 128, value_parser = clap::value_parser!(u32).range(12..=1 << 16))]
    record_bytes: u32,
    /// Duration of each of the two measurements in seconds: of the idle cluster, and under load.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    #[command(flatten)]
    count_args: CountArgs,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

/// The result of `growth`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct GrowthReport {
    nodes: u64,
    batch: u32,
    in_flight: u32,
    record_bytes: u32,
    rows: Vec<Row>,
    failed: Vec<FailedRun>,
}

/// A number of partitions that could not be measured.
#[derive(Debug, Serialize)]
struct FailedRun {
    partitions: u32,
    why: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    partitions: u32,
    /// Time from the request to create the topic until all partitions have leaders.
    created_ms: f64,
    #[serde(flatten)]
    idle: IdleCost,
    records_per_second: u64,
    /// CPU time of the client and the nodes.
    cpu_micros_per_record: Option<f64>,
    /// Of the whole load, including the warm-up. An operation is a request.
    counts: Option<Counts>,
    #[serde(rename = "ackMs")]
    ack: Latencies,
}

pub(super) async fn measure(args: &Args, runner: &mut ClusterRunner) -> Result<GrowthReport, Failure> {
    let mut rows = Vec::new();
    let mut failed = Vec::new();
    for partitions in &args.partitions {
        match runner.with_cluster(NODES, async |cluster| row(args, *partitions, cluster).await).await {
            Ok(row) => {
                eprintln!("{}", row.cells().join("  "));
                rows.push(row);
            }
            Err(failure) if failure.code() == exit::INTERRUPTED => return Err(failure),
            // The results for other numbers of partitions are still useful.
            Err(failure) => {
                eprintln!("{partitions} partitions: {failure}");
                failed.push(FailedRun { partitions: *partitions, why: failure.to_string() });
            }
        }
    }
    let Args { batch, in_flight, record_bytes, .. } = *args;
    Ok(GrowthReport { nodes: NODES, batch, in_flight, record_bytes, rows, failed })
}

async fn row(args: &Args, partitions: u32, cluster: &mut Cluster) -> Result<Row, Failure> {
    cluster.start_all().await?;
    eprintln!("creating {partitions} partitions");
    let begin = Instant::now();
    cluster.admin()?.create_topic(TOPIC, partitions, Some(NODES as u32)).await?;
    cluster.until_ready().await?;
    let created_ms = rounded(begin.elapsed().as_secs_f64() * 1e3);
    let time = Duration::from_secs(args.seconds);
    tokio::time::sleep(SETTLE).await;
    eprintln!("idle for {time:?}");
    let idle = idle::measure_idle(cluster, time).await?;
    eprintln!("appending for {WARM_UP:?} of warm-up and {time:?}");
    let client = cluster.client(8 << 20).await?;
    let pids = cluster.pids();
    let mut meter = CountMeter::new(cluster, &args.count_args)?;
    meter.start().await;
    let worker = Worker {
        targets: targets::of_topic(TOPIC, partitions).into(),
        client,
        next: Arc::default(),
        begin: Instant::now() + WARM_UP,
        end: Instant::now() + WARM_UP + time,
        batch: args.batch,
        record_bytes: args.record_bytes,
    };
    let before = CpuClock::read(&pids);
    let done = cluster.while_healthy(load(worker, args.in_flight)).await?;
    let cpu = before.zip(CpuClock::read(&pids)).map(|(before, after)| after.since(before).total());
    Ok(Row {
        partitions,
        created_ms,
        idle,
        records_per_second: (done.measured as f64 / time.as_secs_f64()) as u64,
        cpu_micros_per_record: cpu.map(|cpu| rounded(cpu * 1e6 / done.records.max(1) as f64)),
        counts: meter.finish(done.records / u64::from(args.batch)).await,
        ack: done.ack,
    })
}

/// Keeps one request in flight.
#[derive(Clone)]
struct Worker {
    targets: Arc<[Target]>,
    client: Client,
    /// Number of the next request, shared by all workers.
    next: Arc<AtomicU64>,
    begin: Instant,
    end: Instant,
    batch: u32,
    record_bytes: u32,
}

/// Numbers of acknowledged records, and latencies.
struct LoadResult {
    records: u64,
    /// Records that were acknowledged during the measurement.
    measured: u64,
    ack: Latencies,
}

async fn load(worker: Worker, in_flight: u32) -> Result<LoadResult, Failure> {
    let mut workers = JoinSet::new();
    for _ in 0..in_flight {
        workers.spawn(worker.clone().run());
    }
    let mut all = LoadResult { records: 0, measured: 0, ack: Latencies::new() };
    while let Some(done) = workers.join_next().await {
        let done = done.map_err(|error| Failure::refused(format!("a worker failed: {error}")))??;
        all.records += done.records;
        all.measured += done.measured;
        all.ack.add(&done.ack);
    }
    Ok(all)
}

impl Worker {
    async fn run(self) -> Result<LoadResult, Failure> {
        let mut done = LoadResult { records: 0, measured: 0, ack: Latencies::new() };
        let batch = u64::from(self.batch);
        while Instant::now() < self.end {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let Target { number: target, topic, partition } =
                &self.targets[(number % self.targets.len() as u64) as usize];
            let value = |record| NewRecord::new(value_of(*target, number * batch + record, self.record_bytes));
            let records = (0..batch).map(value).collect();
            let start = Instant::now();
            self.client.append(topic, Some(*partition), records).await?;
            let now = Instant::now();
            done.records += batch;
            if (self.begin..self.end).contains(&now) {
                done.measured += batch;
                done.ack.record(now - start);
            }
        }
        Ok(done)
    }
}

impl Row {
    fn counts_text(&self) -> String {
        match &self.counts {
            Some(counts) => format!("\nwith {} partitions:{}", self.partitions, Counts::line(Some(counts), "request")),
            None => String::new(),
        }
    }

    fn cells(&self) -> Vec<String> {
        let [percent, resident] = self.idle.cells();
        vec![
            self.partitions.to_string(),
            format!("{:.0}", self.created_ms),
            resident,
            percent,
            self.records_per_second.to_string(),
            self.cpu_micros_per_record.map_or("-".into(), |us| us.to_string()),
            format!("{:.2}", self.ack.milliseconds(0.5)),
            format!("{:.2}", self.ack.milliseconds(0.99)),
        ]
    }
}

impl Report for GrowthReport {
    fn text(&self) -> String {
        let headings = [
            "partitions",
            "leaders after ms",
            "MB resident",
            "idle: % of a core",
            "records/s",
            "CPU us per record",
            "p50 ms",
            "p99 ms",
        ];
        let counts: String = self.rows.iter().map(Row::counts_text).collect();
        format!(
            "growth: {} nodes, {} records of {} B per request, {} requests in flight; memory and idle CPU time of all \
             nodes together\n{}{counts}",
            self.nodes,
            self.batch,
            self.record_bytes,
            self.in_flight,
            table(&headings, self.rows.iter().map(Row::cells)),
        ) + &self.failed.iter().map(|failed| format!("\n{}: {}", failed.partitions, failed.why)).collect::<String>()
    }

    fn check(&self) -> Result<(), Failure> {
        let counts: Vec<String> = self.failed.iter().map(|failed| failed.partitions.to_string()).collect();
        match &counts[..] {
            [] => Ok(()),
            some => Err(Failure::refused(format!("the measurement failed with {} partitions", some.join(", ")))),
        }
    }
}
