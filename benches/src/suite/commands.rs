//! `corduroy-bench commands`: the smallest service, with serde types. It shows the cost of the runtime, apart from that of the shop.
use super::{
    DataArgs, Report,
    cluster::Cluster,
    cluster_runner::ClusterRunner,
    counts::{CountArgs, CountMeter, Counts},
    cpu::{CpuClock, CpuMillis},
    latencies::Latencies,
};
use corduroy::{
    cli::{Failure, HttpRequest},
    prelude::*,
};
use corduroy_log::NodeId;
use corduroy_runtime::{
    Node,
    calls::{CommandOptions, Services},
};
use serde::{Deserialize, Serialize};
use std::time::Instant;
use tokio::task::JoinSet;

/// Name of the service, and of its topic.
pub(super) const SERVICE: &str = Counter::NAME;
const NODES: u64 = 3;
/// Timeout of a request, including retries.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Measure the commands of the smallest service, over HTTP and in the process of its leader.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench commands
  corduroy-bench commands --callers 1     the latency of one command

Each command adds 1 to a counter, and each caller sends the next one when the last one is answered. There are four measurements:

  over HTTP           requests go to all nodes, so two of three commands are forwarded to the leader
  at the leader       all requests go to the leader
  without a command   the same requests to all nodes, for a route that answers at once. This is the cost of HTTP
  in process          the leader moves into this process, so its CPU time counts as that of the client")]
pub(super) struct Args {
    /// Duration of each measurement in seconds.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Number of callers.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=1024))]
    callers: u64,
    /// Number of counters.
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    keys: u64,
    #[command(flatten)]
    count_args: CountArgs,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Add {
    amount: i64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Count {
    sum: i64,
}

struct Counter;
contract!(Counter { name: "counter", command: Add, event: Add, state: Count });

impl Aggregate for Counter {
    fn decide(&self, _: &Count, add: Add, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(add);
        Ok(())
    }

    fn evolve(count: &mut Count, added: &Add) {
        count.sum += added.amount;
    }
}

/// Adds the service and its routes to the program of the nodes.
pub(super) fn with_counter(app: App) -> App {
    async fn add(
        counter: Caller<Counter>,
        Path(key): Path<String>,
        Json(add): Json<Add>,
    ) -> Result<Json<Count>, Problem> {
        counter.send(&key, &add).await.map(Json)
    }
    async fn echo(_: Path<String>, Json(add): Json<Add>) -> Json<Count> {
        Json(Count { sum: add.amount })
    }

    let routes = Routes::new()
        .route("/counters/{key}", post(add).needs(Right::Write(Counter::NAME)))
        .route("/echoes/{key}", post(echo).needs(Right::Write(Counter::NAME)));
    app.service(Counter).http(routes)
}

/// The result of `commands`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CommandsReport {
    callers: u64,
    http: Measurement,
    at_leader: Measurement,
    without_command: Measurement,
    in_process: Measurement,
    /// The sum of all counters at the end.
    sum: i64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Measurement {
    per_second: f64,
    latencies: Latencies,
    /// CPU time per command. `None` if the system does not report it.
    cpu_millis: Option<CpuMillis>,
    counts: Option<Counts>,
}

pub(super) async fn measure(args: &Args, runner: &mut ClusterRunner) -> Result<CommandsReport, Failure> {
    runner.with_services(NODES, &[Counter::NAME], async |cluster| run(args, cluster).await).await
}

async fn run(args: &Args, cluster: &mut Cluster) -> Result<CommandsReport, Failure> {
    cluster.start_all().await?;
    let leader = preferred_leader(cluster).await?;

    eprintln!("sending commands over HTTP for {} s", args.seconds);
    let http = over_http(args, cluster, "counters", None).await?;
    eprintln!("sending them only to the leader");
    let at_leader = over_http(args, cluster, "counters", Some(leader)).await?;
    eprintln!("sending requests without a command");
    // Counts are per entry, and these requests have none.
    let without_command = Measurement { counts: None, ..over_http(args, cluster, "echoes", None).await? };

    eprintln!("moving the leader into this process");
    let services = embed_leader(cluster, leader).await?;
    eprintln!("sending commands in process for {} s", args.seconds);
    let sender = services.clone();
    let directly = async move |_, key: u64| {
        let options = CommandOptions::new(sender.new_id());
        let answer = sender.command::<Counter>(&key.to_string(), &Add { amount: 1 }, &options).await;
        answer.map(drop).map_err(Failure::refused)
    };
    let in_process = closed_loop(args, cluster, directly).await?;

    eprintln!("reading all counters");
    let mut sum = 0;
    for key in 0..args.keys {
        let count = services.get::<Counter>(&key.to_string(), corduroy_log::Consistency::Linearizable).await;
        sum += count.map_err(Failure::refused)?.value.unwrap_or_default().sum;
    }
    Ok(CommandsReport { callers: args.callers, http, at_leader, without_command, in_process, sum })
}

/// Sends requests to a route: all to one node, or to each in turn.
async fn over_http(
    args: &Args,
    cluster: &Cluster,
    route: &'static str,
    only: Option<NodeId>,
) -> Result<Measurement, Failure> {
    let client = cluster.http_client()?;
    let id_prefix = if only.is_some() { "one" } else { "all" };

    let send = async move |number: u64, key: u64| {
        let path = format!("/{route}/{key}");
        let id = format!("{id_prefix}-{number}");
        let request = HttpRequest { body: Some(r#"{"amount":1}"#.into()), ..HttpRequest::post(&path, &id) };
        let first = only.map_or(number, |node| node - 1);
        let response = client.send(first as usize, &request, TIMEOUT).await.map_err(Failure::refused)?;
        response.success(&path).map(drop).map_err(Failure::refused)
    };
    closed_loop(args, cluster, send).await
}

async fn preferred_leader(cluster: &Cluster) -> Result<NodeId, Failure> {
    let status = cluster.admin()?.cluster().await?;
    let partition = status.partitions.iter().find(|partition| partition.topic == Counter::NAME);
    Ok(partition.ok_or_else(|| Failure::refused("the service has no partition"))?.replicas[0])
}

/// Starts the preferred leader again in this process, and waits until it leads.
async fn embed_leader(cluster: &mut Cluster, leader: NodeId) -> Result<Services, Failure> {
    cluster.terminate(leader).await?;
    let node = cluster.embed_with(Node::builder().config(cluster.config_of(leader)?).service(Counter)).await?;
    let began = Instant::now();
    while !node.log().partition(Counter::NAME, 0).is_ok_and(|partition| partition.leader_term().is_some()) {
        if began.elapsed() > TIMEOUT {
            return Err(Failure::refused(format!("node {leader} does not lead again after {TIMEOUT:?}")));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(node.services())
}

/// Runs the callers. `send` gets the number of a command, and its key.
async fn closed_loop<F: Future<Output = Result<(), Failure>> + Send>(
    args: &Args,
    cluster: &Cluster,
    send: impl FnOnce(u64, u64) -> F + Clone + Send + 'static,
) -> Result<Measurement, Failure> {
    let Args { seconds, callers, keys, .. } = *args;
    let mut meter = CountMeter::new(cluster, &args.count_args)?;
    meter.start().await;
    let before = CpuClock::read(&cluster.pids());
    let began = Instant::now();
    let mut running = JoinSet::<Result<Vec<Duration>, Failure>>::new();
    for caller in 0..callers {
        let send = send.clone();
        running.spawn(async move {
            let mut times = Vec::new();
            while times.is_empty() || began.elapsed() < Duration::from_secs(seconds) {
                let number = times.len() as u64 * callers + caller;
                let sent = Instant::now();
                send.clone()(number, number % keys).await?;
                times.push(sent.elapsed());
            }
            Ok(times)
        });
    }
    let mut latencies = Latencies::new();
    for times in running.join_all().await {
        times.map_err(Failure::refused)?.into_iter().for_each(|time| latencies.record(time));
    }
    let per_second = (latencies.count() as f64 / began.elapsed().as_secs_f64()).round();
    let cpu = before.zip(CpuClock::read(&cluster.pids())).map(|(before, after)| after.since(before));
    let counts = meter.finish(latencies.count()).await;
    Ok(Measurement { per_second, counts, cpu_millis: cpu.map(|cpu| cpu.per_operation(latencies.count())), latencies })
}

impl Report for CommandsReport {
    fn text(&self) -> String {
        let line = |how: &str, Measurement { per_second, latencies, cpu_millis, counts }: &Measurement| {
            let cpu = cpu_millis.map_or_else(String::new, |millis| format!("; CPU per command: {millis}"));
            let counts = Counts::line(counts.as_ref(), "command");
            format!("{how}, {} callers: {per_second}/s, {}{cpu}{counts}", self.callers, latencies.text())
        };
        let lines = [
            line("over HTTP", &self.http),
            line("at the leader", &self.at_leader),
            line("without a command", &self.without_command),
            line("in process", &self.in_process),
        ];
        lines.join("\n")
    }

    fn check(&self) -> Result<(), Failure> {
        let with_commands = [&self.http, &self.at_leader, &self.in_process];
        match with_commands.iter().map(|measured| measured.latencies.count()).sum::<u64>() {
            answered if i64::try_from(answered) == Ok(self.sum) => Ok(()),
            answered => {
                Err(Failure::refused(format!("{answered} commands were answered, but the counters have {}", self.sum)))
            }
        }
    }
}
