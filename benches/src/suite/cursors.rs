//! `corduroy-bench cursors`: the cost of cursor commits, with few and with many cursors.
//!
//! ```text
//!   n cursors of one partition ◀── CommitCursor: several in flight, each cursor in turn ── one gRPC connection
//! ```
//!
//! At the end, each cursor must have the offset of its last acknowledged commit.
use super::{
    DataArgs, Report,
    cluster::Cluster,
    cpu::CpuClock,
    fill::fill,
    latencies::{Latencies, rounded},
    leaders::Leaders,
    memory::{megabytes, resident_of_all},
    targets,
    values::MIN_VALUE_BYTES,
};
use corduroy::cli::{Failure, table};
use corduroy_proto::v1::{CommitCursorRequest, Consistency, ListCursorsRequest, log_client::LogClient};
use serde::Serialize;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

pub(super) const NODES: u64 = 3;
const TOPIC: &str = "bench";
/// Number of records in the partition. Cursors are committed to offsets below it.
const RECORDS: u64 = 1_000_000;
/// Timeout of one commit. Longer than a node's own timeout for an append.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response. Enough for a list of more than ten thousand cursors.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// Measure cursor commits: commits per second and CPU time per commit.
///
/// All cursors belong to one partition. They are committed in turn, so each commit changes another cursor. All
/// measurements use the same cluster of three nodes; each adds cursors to those of the one before.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench cursors
  corduroy-bench cursors --cursors 512,10000 --in-flight 512")]
pub(super) struct Args {
    /// Numbers of cursors to measure, in ascending order.
    #[arg(long, value_name = "N,...", default_value = "10,100,1000,10000", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    cursors: Vec<u64>,
    /// Commits in flight. At most the smallest number of cursors, because each cursor has only one commit in flight.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    in_flight: u64,
    /// Duration of each measurement in seconds. Before it, each cursor is committed once.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

/// The result of `cursors`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CursorReport {
    nodes: u64,
    in_flight: u64,
    rows: Vec<Row>,
    /// Number of cursors that do not have the offset of their last acknowledged commit.
    misplaced: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    cursors: u64,
    commits_per_second: u64,
    /// CPU time of all nodes.
    node_micros_per_commit: Option<f64>,
    /// Resident memory of all nodes at the end of the measurement.
    resident_mb: Option<f64>,
    #[serde(rename = "commitMs")]
    commit: Latencies,
}

/// The cursors of the partition.
struct Cursors {
    client: LogClient<Channel>,
    /// Last committed offset of each cursor. Each commit advances it by 1.
    offsets: Vec<AtomicU64>,
}

pub(super) async fn measure(args: &Args, cluster: &mut Cluster) -> Result<CursorReport, Failure> {
    if !args.cursors.is_sorted() {
        return Err(Failure::usage("--cursors must be in ascending order, such as 10,100,1000"));
    }
    if args.cursors.iter().any(|count| *count < args.in_flight) {
        return Err(Failure::usage(format!(
            "--in-flight {} must not be greater than the smallest number in --cursors",
            args.in_flight
        )));
    }
    if args.data_args.secure {
        return Err(Failure::usage("this benchmark has no --secure: its gRPC connection is not encrypted"));
    }
    cluster.start_all().await?;
    let admin = cluster.admin()?;
    admin.create_topic(TOPIC, 1, Some(NODES as u32)).await?;
    let targets = targets::of_topic(TOPIC, 1);
    fill(cluster, &targets, RECORDS, MIN_VALUE_BYTES).await?;
    let leader = Leaders::find(&admin, &targets).await?.busiest_node()?;
    let cursors =
        Arc::new(Cursors::new(&cluster.node(leader).grpc(), args.cursors.iter().copied().max().unwrap_or(0))?);
    let pids = cluster.pids();
    let mut rows = Vec::new();
    for count in &args.cursors {
        let work = async {
            run(&cursors, *count, args.in_flight, LoadEnd::OneRound).await?;
            let before = CpuClock::read(&pids);
            let begin = Instant::now();
            let until = LoadEnd::Deadline(begin + Duration::from_secs(args.seconds));
            let commit = run(&cursors, *count, args.in_flight, until).await?;
            let seconds = begin.elapsed().as_secs_f64();
            let cpu = before.zip(CpuClock::read(&pids));
            let commits = commit.count();
            let micros =
                |(before, after): (CpuClock, CpuClock)| after.since(before).nodes * 1e6 / commits.max(1) as f64;
            Ok(Row {
                cursors: *count,
                commits_per_second: (commits as f64 / seconds) as u64,
                node_micros_per_commit: cpu.map(|cpu| rounded(micros(cpu))),
                resident_mb: megabytes(resident_of_all(&pids)),
                commit,
            })
        };
        let row = cluster.while_healthy(work).await?;
        eprintln!("{}", row.cells().join("  "));
        rows.push(row);
    }
    let misplaced = cursors.misplaced(*args.cursors.last().expect("clap wants one")).await?;
    Ok(CursorReport { nodes: NODES, in_flight: args.in_flight, rows, misplaced })
}

/// When the load ends.
#[derive(Clone, Copy)]
enum LoadEnd {
    /// When each cursor was committed once.
    OneRound,
    Deadline(Instant),
}

/// Commits the first `count` cursors in turn. Each commit in flight has a worker with its own share of the cursors.
async fn run(cursors: &Arc<Cursors>, count: u64, in_flight: u64, until: LoadEnd) -> Result<Latencies, Failure> {
    let mut workers = JoinSet::new();
    for worker in 0..in_flight {
        let cursors = cursors.clone();
        workers.spawn(async move {
            let mut times = Latencies::new();
            loop {
                for cursor in (worker..count).step_by(in_flight as usize) {
                    if let LoadEnd::Deadline(end) = until
                        && Instant::now() >= end
                    {
                        return Ok::<_, Failure>(times);
                    }
                    let start = Instant::now();
                    cursors.commit(cursor).await?;
                    times.record(start.elapsed());
                }
                if matches!(until, LoadEnd::OneRound) {
                    return Ok(times);
                }
            }
        });
    }
    let mut all = Latencies::new();
    while let Some(done) = workers.join_next().await {
        all.add(&done.map_err(|error| Failure::refused(format!("a worker failed: {error}")))??);
    }
    Ok(all)
}

impl Cursors {
    fn new(leader: &str, count: u64) -> Result<Self, Failure> {
        let endpoint = Endpoint::from_shared(format!("http://{leader}"));
        let endpoint = endpoint
            .map_err(|error| Failure::refused(format!("{leader}: {error}")))?
            .tcp_nodelay(true)
            .timeout(COMMIT_TIMEOUT);
        let client = LogClient::new(endpoint.connect_lazy()).max_decoding_message_size(MAX_RESPONSE_BYTES);
        Ok(Cursors { client, offsets: (0..count).map(|_| AtomicU64::new(0)).collect() })
    }

    /// Advances a cursor by one record. Each cursor belongs to one worker, so there are no concurrent commits.
    async fn commit(&self, cursor: u64) -> Result<(), Failure> {
        let committed = &self.offsets[cursor as usize];
        let offset = (committed.load(Ordering::Relaxed) + 1) % RECORDS;
        let request = CommitCursorRequest { topic: TOPIC.into(), name: name(cursor), offset, ..Default::default() };
        let mut client = self.client.clone();
        client.commit_cursor(request).await.map_err(|status| Failure::refused(status.message()))?;
        committed.store(offset, Ordering::Relaxed);
        Ok(())
    }

    /// Returns how many of the first `count` cursors do not have their last committed offset.
    async fn misplaced(&self, count: u64) -> Result<u64, Failure> {
        let mut client = self.client.clone();
        let request = ListCursorsRequest {
            topic: TOPIC.into(),
            partition: 0,
            consistency: Consistency::Linearizable.into(),
            session_offset: 0,
            after: String::new(),
        };
        let found = client.list_cursors(request).await.map_err(|status| Failure::refused(status.message()))?;
        let mut correct = 0;
        for cursor in found.into_inner().cursors {
            let number: Option<usize> = cursor.name.strip_prefix("cursor-").and_then(|number| number.parse().ok());
            let committed = number.and_then(|number| self.offsets.get(number));
            correct += u64::from(committed.is_some_and(|offset| offset.load(Ordering::Relaxed) == cursor.offset));
        }
        Ok(count.saturating_sub(correct))
    }
}

fn name(cursor: u64) -> String {
    format!("cursor-{cursor}")
}

impl Row {
    fn cells(&self) -> Vec<String> {
        let cell = |figure: Option<f64>| figure.map_or("-".into(), |figure| figure.to_string());
        vec![
            self.cursors.to_string(),
            self.commits_per_second.to_string(),
            cell(self.node_micros_per_commit),
            cell(self.resident_mb),
            format!("{:.2}", self.commit.milliseconds(0.5)),
            format!("{:.2}", self.commit.milliseconds(0.99)),
        ]
    }
}

impl Report for CursorReport {
    fn text(&self) -> String {
        let headings = ["cursors", "commits/s", "CPU us of the nodes per commit", "MB resident", "p50 ms", "p99 ms"];
        format!(
            "cursors: {} nodes, one partition, {} commits in flight\n{}\ncursors with a wrong offset at the end: {}",
            self.nodes,
            self.in_flight,
            table(&headings, self.rows.iter().map(Row::cells)),
            self.misplaced,
        )
    }

    fn check(&self) -> Result<(), Failure> {
        match self.misplaced {
            0 => Ok(()),
            count => Err(Failure::refused(format!("{count} cursors do not have their last committed offset"))),
        }
    }
}
