//! `corduroy-bench latency`: the latency of single appends without other load.
//!
//! It compares three transports. They alternate every 0.2 s, so that all see the same load of the machine:
//!
//! ```text
//! in process             this process is node 1 and the leader: Partition::append
//! gRPC, same leader      the client library, over a TCP connection to node 1
//! gRPC, another process  the client library, to a leader in its own process
//! ```
//!
//! The first is the latency for an embedded service. The second shows what gRPC adds. The third is the latency for a
//! client on another machine, without the network.
//!
//! By default one append is in flight. With a rate, appends are scheduled at fixed times, and latency counts from the
//! scheduled time, including delays of the benchmark itself.
mod transport;

use super::{
    DataArgs, Report,
    cluster::Cluster,
    counts::{CountArgs, CountMeter, Counts},
    latencies::{Latencies, rounded},
    leaders::create_topic_led_by,
};
use bytes::Bytes;
use corduroy::cli::Failure;
use corduroy_log::{Log, LogError};
use serde::Serialize;
use std::time::Duration;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use transport::{MeasuredTransport, PARTITION, Transport};

/// Number of nodes. One runs in this process, the others in their own processes.
pub(super) const NODES: u64 = 3;
/// Id of the node in this process.
const EMBEDDED: u64 = 1;
/// Load on each transport before the measurement.
const WARM_UP: Duration = Duration::from_secs(1);
/// Maximum time until the embedded node knows the leader of a new topic, and the pause between two checks.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Duration of each turn of a transport.
const SLICE: Duration = Duration::from_millis(200);

/// Measure the latency of single appends, embedded and over gRPC.
///
/// This process is node 1 of a cluster of three; the other two run in their own processes. The difference between the
/// first two rows of the report is the cost of gRPC. Without --rate, one append is in flight. With --rate, appends are
/// scheduled at fixed times, and latency counts from the scheduled time.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench latency
  corduroy-bench latency --rate 500
  corduroy-bench latency --rate 2000 --seconds 30 --record-bytes 1024")]
pub(super) struct Args {
    /// Duration of the measurement of each of the three transports, in seconds.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Appends per second, at fixed times. Default: one after the other.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: Option<u32>,
    /// Size of a record's value.
    #[arg(long, value_name = "BYTES", default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    record_bytes: u32,
    #[command(flatten)]
    count_args: CountArgs,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

/// The result of `latency`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LatencyReport {
    nodes: u64,
    record_bytes: u32,
    seconds: u64,
    /// Appends per second. `None`: one after the other.
    rate: Option<u32>,
    #[serde(rename = "inProcessMs")]
    in_process: Latencies,
    #[serde(rename = "grpcMs")]
    grpc: Latencies,
    #[serde(rename = "grpcOtherProcessMs")]
    grpc_elsewhere: Latencies,
    /// Median over gRPC minus median in process, with the same leader. Milliseconds.
    grpc_adds_ms: f64,
    /// With a rate: time from the scheduled time of an append until the benchmark sent it. Included in the latencies.
    #[serde(rename = "sentLateMs")]
    delay: Option<Latencies>,
    /// Of all transports together. An operation is an append.
    counts: Option<Counts>,
}

/// The result of [`measure_alternating`].
struct Measurement {
    transports: [MeasuredTransport; 3],
    counts: Option<Counts>,
}

pub(super) async fn measure(args: &Args, cluster: &mut Cluster) -> Result<LatencyReport, Failure> {
    for id in cluster.ids() {
        if id != EMBEDDED {
            cluster.start(id)?;
        }
    }
    let log = cluster.embed(EMBEDDED).await?;
    cluster.until_ready().await?;
    let here = create_topic_led_by(cluster, "here", NODES as u32, |leader| leader == EMBEDDED).await?;
    let elsewhere = create_topic_led_by(cluster, "elsewhere", NODES as u32, |leader| leader != EMBEDDED).await?;
    let client = cluster.client(8 << 20).await?;
    let leaders = (known_leader(&log, &here).await?, known_leader(&log, &elsewhere).await?);
    let transports = [
        Transport::InProcess(log.partition(&here, PARTITION).map_err(failed)?),
        Transport::Grpc { client: client.clone(), topic: here.clone() },
        Transport::Grpc { client, topic: elsewhere.clone() },
    ];
    let how = args.rate.map_or("one record at a time".to_owned(), |rate| format!("{rate} records per second"));
    eprintln!("appending {how}, for {} s with each transport", args.seconds);
    let value = Bytes::from(vec![0x2a; args.record_bytes as usize]);
    // The measurement runs on the threads of the runtime, like the code of a user. It is aborted with this function.
    let mut task = JoinSet::new();
    task.spawn(measure_alternating(
        transports.map(MeasuredTransport::new),
        CountMeter::new(cluster, &args.count_args)?,
        value,
        Duration::from_secs(args.seconds),
        args.rate,
    ));
    let Measurement { transports, counts } = tokio::select! {
        done = task.join_next() => match done {
            Some(Ok(measurement)) => measurement?,
            Some(Err(error)) => return Err(Failure::refused(format!("the measuring task failed: {error}"))),
            None => unreachable!("one task was spawned"),
        },
        failure = cluster.node_failure() => return Err(failure),
    };
    if leaders != (leader_of(&log, &here)?, leader_of(&log, &elsewhere)?) {
        return Err(Failure::refused("a leader changed during the measurement: run the benchmark again"));
    }
    let mut delay = Latencies::new();
    transports.iter().for_each(|transport| delay.add(&transport.delay));
    let [in_process, grpc, grpc_elsewhere] = transports.map(|transport| transport.latencies);
    let grpc_adds_ms = rounded(grpc.milliseconds(0.5) - in_process.milliseconds(0.5));
    Ok(LatencyReport {
        nodes: NODES,
        record_bytes: args.record_bytes,
        seconds: args.seconds,
        in_process,
        grpc,
        grpc_elsewhere,
        grpc_adds_ms,
        rate: args.rate,
        delay: args.rate.map(|_| delay),
        counts,
    })
}

/// Waits until the embedded node knows the leader of a topic, and returns it.
async fn known_leader(log: &Log, topic: &str) -> Result<u64, Failure> {
    let known = async {
        loop {
            match leader_of(log, topic) {
                Ok(leader) => return leader,
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    };
    timeout(LEADER_TIMEOUT, known)
        .await
        .map_err(|_| Failure::refused(format!("node {EMBEDDED} does not know the leader of {topic}")))
}

fn leader_of(log: &Log, topic: &str) -> Result<u64, Failure> {
    let leader = log.partition(topic, PARTITION).map_err(failed)?.info().leader;
    leader.ok_or_else(|| Failure::refused(format!("{topic}/{PARTITION} has no leader")))
}

fn failed(error: LogError) -> Failure {
    Failure::refused(error)
}

/// Measures each transport for `time`, in turns.
async fn measure_alternating(
    mut transports: [MeasuredTransport; 3],
    mut meter: CountMeter,
    value: Bytes,
    time: Duration,
    rate: Option<u32>,
) -> Result<Measurement, Failure> {
    for transport in &mut transports {
        transport.run_for(&value, WARM_UP, rate).await?;
        transport.reset();
    }

    meter.start().await;
    let mut left = time;
    while left > Duration::ZERO {
        let slice = SLICE.min(left);
        for transport in &mut transports {
            transport.run_for(&value, slice, rate).await?;
        }
        left -= slice;
    }

    let appends: u64 = transports.iter().map(|transport| transport.latencies.count()).sum();
    let counts = meter.finish(appends).await;
    Ok(Measurement { transports, counts })
}

impl Report for LatencyReport {
    fn text(&self) -> String {
        let how = self
            .rate
            .map_or("one at a time".to_owned(), |rate| format!("at {rate}/s, measured from the scheduled time"));
        let delay =
            self.delay.as_ref().map_or(String::new(), |delay| format!("\n  of that, sent late by    {}", delay.text()));
        let counts = Counts::line(self.counts.as_ref(), "append");
        format!(
            "latency: {} nodes, appends of {} B {how}, synced by a majority, {} s each\n\
             \x20 in process             {}\n\
             \x20 gRPC, same leader      {}\n\
             \x20 gRPC, another process  {}\n\
             \x20 gRPC adds {:.3} ms to the median of the same leader{delay}{counts}",
            self.nodes,
            self.record_bytes,
            self.seconds,
            self.in_process.text(),
            self.grpc.text(),
            self.grpc_elsewhere.text(),
            self.grpc_adds_ms,
        )
    }

    fn check(&self) -> Result<(), Failure> {
        Ok(())
    }
}
