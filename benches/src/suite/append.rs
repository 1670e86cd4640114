//! `corduroy-bench append`: throughput of appends, and their latency under full load.
//!
//! Each partition has a producer that keeps a fixed number of batches in flight. It sends the next batch when the
//! oldest one is acknowledged, which means synced to disk by a majority.

mod kafka;
mod load;

use super::{
    DataArgs, Report,
    cluster::Cluster,
    counts::{CountArgs, CountMeter, Counts},
    cpu::{CpuClock, CpuSeconds},
    idle,
    latencies::{Latencies, rounded},
};
use corduroy::cli::Failure;
use corduroy_client::{Client, ReadOptions};
use load::{Load, LoadResult, Schedule};
use serde::Serialize;
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

pub(super) const TOPIC: &str = "bench";
/// Load before the measurement, until connections, caches and CPU frequency are stable.
const WARM_UP: Duration = Duration::from_secs(2);
/// Maximum size of a batch that nodes accept.
const MAX_BATCH_BYTES: u64 = 4 << 20;

/// Measure appends over gRPC or the Kafka port: records per second and latency.
///
/// The nodes and the client share this machine. The first 2 s are not measured. The command fails if the topic does not
/// contain all acknowledged records at the end.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of nodes.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub(super) nodes: u64,
    /// Number of partitions.
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=256))]
    partitions: u32,
    /// Producers of each partition.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    producers: u32,
    /// Number of further partitions, which get no records.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1023))]
    idle_partitions: u32,
    /// Replicas of each partition. Default: 3, or the number of nodes if there are fewer.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=9))]
    replication: Option<u32>,
    /// Size of a record's value.
    #[arg(long, value_name = "BYTES", default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    record_bytes: u32,
    /// Records per batch.
    #[arg(long, value_name = "N", default_value_t = 512, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    batch: u32,
    /// Batches in flight per producer. It can combine waiting batches into one request.
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    in_flight: u32,
    /// Duration of the measurement in seconds, without the warm-up.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Use the Kafka port: idempotent producers, one batch per request, and at most five in flight.
    #[arg(long, conflicts_with = "secure")]
    kafka: bool,
    #[command(flatten)]
    count_args: CountArgs,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

/// The load on [`TOPIC`]. The fields have the meaning of the flags.
#[derive(Clone, Copy, Debug)]
pub(super) struct Producers {
    pub(super) partitions: u32,
    pub(super) per_partition: u32,
    pub(super) record_bytes: u32,
    pub(super) batch: u32,
    pub(super) in_flight: u32,
    pub(super) seconds: u64,
}

/// The result of `append`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AppendReport {
    nodes: u64,
    replication: u32,
    partitions: u32,
    /// Of each partition.
    producers: u32,
    idle_partitions: u32,
    record_bytes: u32,
    batch: u32,
    in_flight: u32,
    seconds: f64,
    records: u64,
    records_per_second: u64,
    megabytes_per_second: f64,
    #[serde(rename = "ackMs")]
    ack: Latencies,
    /// CPU time of the whole load, including the warm-up. `None` if the system does not report it.
    cpu_seconds: Option<CpuSeconds>,
    /// CPU time of the client and the nodes.
    cpu_micros_per_record: Option<f64>,
    /// Of the whole load, too. An operation is a batch.
    counts: Option<Counts>,
    verified: StoredCheck,
}

/// Compares the number of stored records with the number of acknowledged ones, over the whole run.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StoredCheck {
    acknowledged: u64,
    /// Records with an unknown outcome.
    unknown: u64,
    /// Records that were refused, so they were not appended.
    refused: u64,
    stored: u64,
}

pub(super) async fn measure(args: &Args, cluster: &mut Cluster) -> Result<AppendReport, Failure> {
    let Args { partitions, record_bytes, batch, in_flight, seconds, .. } = *args;
    let producers = Producers { partitions, per_partition: args.producers, record_bytes, batch, in_flight, seconds };
    let request = producers.batch_bytes();
    if request > MAX_BATCH_BYTES {
        return Err(Failure::usage(format!(
            "a batch has {request} bytes, the maximum is {MAX_BATCH_BYTES}: reduce --batch or --record-bytes"
        )));
    }
    let kafka_ports = args.kafka.then(|| cluster.open_kafka_ports()).transpose()?;
    cluster.start_all().await?;
    let topic = cluster.admin()?.create_topic(TOPIC, args.partitions, args.replication).await?;
    if args.idle_partitions > 0 {
        idle::create_partitions(cluster, args.idle_partitions).await?;
    }
    let client = producers.connect(cluster).await?;
    let pids = cluster.pids();
    let mut meter = CountMeter::new(cluster, &args.count_args)?;
    meter.start().await;
    let before = CpuClock::read(&pids);
    let result = tokio::select! {
        result = produce(&producers, &client, kafka_ports) => result?,
        failure = cluster.node_failure() => return Err(failure),
    };
    let cpu_seconds = before.zip(CpuClock::read(&pids)).map(|(before, after)| after.since(before));
    let counts = meter.finish(result.acknowledged / u64::from(args.batch)).await;
    let verified = StoredCheck::read(&client, args.partitions, &result).await?;
    let seconds = args.seconds as f64;
    let bytes = result.measured as f64 * f64::from(args.record_bytes);
    Ok(AppendReport {
        nodes: args.nodes,
        replication: topic.replication,
        partitions: args.partitions,
        producers: args.producers,
        idle_partitions: args.idle_partitions,
        record_bytes: args.record_bytes,
        batch: args.batch,
        in_flight: if args.kafka { args.in_flight.min(kafka::MAX_IN_FLIGHT as u32) } else { args.in_flight },
        seconds,
        records: result.measured,
        records_per_second: (result.measured as f64 / seconds) as u64,
        megabytes_per_second: rounded(bytes / seconds / 1e6),
        ack: result.latencies,
        cpu_seconds,
        cpu_micros_per_record: cpu_seconds.map(|cpu| rounded(cpu.total() * 1e6 / result.acknowledged.max(1) as f64)),
        counts,
        verified,
    })
}

impl Producers {
    fn batch_bytes(&self) -> u64 {
        u64::from(self.batch) * (u64::from(self.record_bytes) + 12)
    }

    /// Connects a client with room for all batches in flight, so that its limit does not slow down the load.
    pub(super) async fn connect(&self, cluster: &Cluster) -> Result<Client, Failure> {
        let window = (self.batch_bytes() as usize + (64 << 10)).saturating_mul(self.in_flight as usize + 1);
        cluster.client(window).await
    }
}

/// Runs all producers until the time is over and everything is answered.
pub(super) async fn produce(
    args: &Producers,
    client: &Client,
    kafka_ports: Option<Vec<String>>,
) -> Result<LoadResult, Failure> {
    eprintln!("appending for {WARM_UP:?} of warm-up and {} s", args.seconds);
    let begin = Instant::now() + WARM_UP;
    let schedule = Schedule { begin, end: begin + Duration::from_secs(args.seconds) };
    let progress = Arc::new(AtomicU64::new(0));
    let mut producers = JoinSet::new();
    for partition in (0..args.per_partition).flat_map(|_| 0..args.partitions) {
        let load = Load {
            client: client.clone(),
            topic: TOPIC.to_owned(),
            partition,
            batch: load::batch(args.batch as usize, args.record_bytes as usize),
            in_flight: args.in_flight as usize,
            schedule,
            progress: progress.clone(),
        };
        match kafka_ports.clone() {
            Some(ports) => producers.spawn(async { load.run_kafka(ports).await.map_err(Failure::refused) }),
            None => producers.spawn(load.run()),
        };
    }
    let mut progress_printer =
        ProgressPrinter { schedule, since: Instant::now(), before: 0, record_bytes: args.record_bytes };
    let mut all = LoadResult::default();
    let mut ticks =
        tokio::time::interval_at(tokio::time::Instant::now() + Duration::from_secs(1), Duration::from_secs(1));
    loop {
        tokio::select! {
            done = producers.join_next() => match done {
                None => return Ok(all),
                Some(Ok(done)) => all.add(&done?),
                Some(Err(error)) => return Err(Failure::refused(format!("a producer failed: {error}"))),
            },
            _ = ticks.tick() => progress_printer.line(progress.load(Ordering::Relaxed)),
        }
    }
}

/// Prints the current throughput once per second.
struct ProgressPrinter {
    schedule: Schedule,
    since: Instant,
    before: u64,
    record_bytes: u32,
}

impl ProgressPrinter {
    fn line(&mut self, records: u64) {
        let now = Instant::now();
        if now > self.schedule.end {
            return;
        }
        let rate = (records - self.before) as f64 / now.duration_since(self.since).as_secs_f64();
        (self.since, self.before) = (now, records);
        // The ticks and the schedule started at nearly the same time, so this is nearly a whole number.
        let phase = match now.saturating_duration_since(self.schedule.begin).as_secs_f64().round() {
            0.0 => "warm-up".to_owned(),
            seconds => format!("{seconds} s"),
        };
        eprintln!("{phase:>8}  {rate:>12.0} records/s  {:>8.1} MB/s", rate * f64::from(self.record_bytes) / 1e6);
    }
}

impl StoredCheck {
    /// Counts the records in the topic.
    pub(super) async fn read(client: &Client, partitions: u32, result: &LoadResult) -> Result<Self, Failure> {
        let mut stored = 0;
        for partition in 0..partitions {
            stored += client.offsets(TOPIC, partition, &ReadOptions::default()).await?.end;
        }
        Ok(StoredCheck { acknowledged: result.acknowledged, unknown: result.unknown, refused: result.refused, stored })
    }

    /// Whether all acknowledged records are stored, and no others except those with an unknown outcome.
    fn is_consistent(&self) -> bool {
        (self.acknowledged..=self.acknowledged + self.unknown).contains(&self.stored)
    }

    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.is_consistent() {
            return Ok(());
        }
        let StoredCheck { acknowledged, unknown, stored, .. } = self;
        Err(Failure::refused(format!(
            "{acknowledged} records were acknowledged and {unknown} have an unknown outcome, but {stored} are stored"
        )))
    }
}

impl fmt::Display for StoredCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StoredCheck { acknowledged, unknown, refused, stored } = self;
        let verdict = if self.is_consistent() { "none lost or duplicated" } else { "INCONSISTENT" };
        write!(
            f,
            "{acknowledged} records acknowledged, {unknown} of unknown outcome, {refused} refused; {stored} stored: {verdict}"
        )
    }
}

impl Report for AppendReport {
    fn text(&self) -> String {
        let verified = &self.verified;
        let cpu = self.cpu_seconds.zip(self.cpu_micros_per_record);
        let cpu = cpu.map_or_else(String::new, |(cpu, record)| format!("\n  {cpu}; {record} us per record"));
        let counts = Counts::line(self.counts.as_ref(), "batch");
        format!(
            "append: {} nodes, replication {}, {} partitions, batches of {} records of {} B, {} batches in flight per \
             producer, {} producers\n\
             \x20 {} records/s, {} MB/s, synced by a majority ({} records in {} s)\n\
             \x20 latency: {}{cpu}{counts}\n\
             \x20 verified: {verified}",
            self.nodes,
            self.replication,
            self.partitions,
            self.batch,
            self.record_bytes,
            self.in_flight,
            self.partitions * self.producers,
            self.records_per_second,
            self.megabytes_per_second,
            self.records,
            self.seconds,
            self.ack.text(),
        )
    }

    fn check(&self) -> Result<(), Failure> {
        self.verified.check()
    }
}
