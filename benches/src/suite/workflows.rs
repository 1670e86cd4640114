//! `corduroy-bench workflows`: the throughput of a saga as a workflow and as an aggregate, and the memory of runs that wait.
//!
//! The saga has three steps: a command that reserves, an effect that returns at once, and a command that settles.
use super::{
    DataArgs, Report,
    cluster::Cluster,
    cluster_runner::ClusterRunner,
    latencies::{Latencies, rounded},
    memory,
};
use corduroy::{
    At, Head, Input, Service,
    cli::{Failure, HttpClient, HttpRequest},
    prelude::*,
    service::CommandId,
};
use corduroy_workflows::prelude::*;
use serde::{Deserialize, Serialize};
use std::time::Instant;
use tokio::task::JoinSet;

const NODES: u64 = 3;
const ACCOUNTS: u64 = 1000;
const DEFAULT_WAITING: u64 = 100_000;
/// Timeout of a request, including retries.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Time after the load in which a node ends its checkpoints.
const REST: Duration = Duration::from_secs(15);
/// Effects that run at once. Each caller has at most one.
const EFFECTS: usize = 1024;

/// Measure a saga of three steps as a workflow and as an aggregate, and the memory of waiting runs.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench workflows
  corduroy-bench workflows --waiting 1000000

Each caller starts a saga over HTTP, and waits for its end. The run fails if the ledger lacks a step of a finished saga.")]
pub(super) struct Args {
    /// Duration of each measurement in seconds.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of rounds. Each measures both forms, on new clusters.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Number of callers.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=1024))]
    callers: u64,
    /// Number of runs that wait for a signal, after their first step.
    #[arg(long, value_name = "N", default_value_t = DEFAULT_WAITING, value_parser = clap::value_parser!(u64).range(1..))]
    waiting: u64,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Transfer {
    id: String,
    account: String,
    amount: u64,
    needs_approval: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Entry {
    Reserve(Transfer),
    Settle(Transfer),
    Release(Transfer),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Balance {
    reserved: u64,
    settled: u64,
}

/// The accounts. Each form has its own, because only the aggregate needs one that listens to it.
struct Ledger<const LISTENS: bool>;

impl<const LISTENS: bool> Contract for Ledger<LISTENS> {
    const NAME: &str = if LISTENS { "saga-ledger" } else { "workflow-ledger" };
    type Command = Entry;
    type Event = Entry;
    type State = Balance;
    type Reply = Balance;
}

impl<const LISTENS: bool> Aggregate for Ledger<LISTENS> {
    fn decide(&self, _: &Balance, entry: Entry, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(entry);
        Ok(())
    }

    fn evolve(balance: &mut Balance, entry: &Entry) {
        match entry {
            Entry::Reserve(transfer) => balance.reserved += transfer.amount,
            Entry::Settle(transfer) => balance.settled += transfer.amount,
            Entry::Release(transfer) => balance.reserved -= transfer.amount,
        }
    }

    fn sources(&self, on: &mut Sources<Self>) {
        if LISTENS {
            on.events::<Saga>(Start::Earliest, |event, to| match event.data {
                SagaEvent::Started(transfer, _) => to.send(transfer.account.clone(), Entry::Reserve(transfer)),
                SagaEvent::Paid(transfer) => to.send(transfer.account.clone(), Entry::Settle(transfer)),
                SagaEvent::Reserved | SagaEvent::Settled => {}
            });
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Pay(Transfer);

struct Transfers;

impl Workflow for Transfers {
    const NAME: &str = "workflow";
    type Input = Transfer;
    type Signal = ();
    type Output = ();

    async fn run(cx: &Context<Self>, transfer: Transfer) -> Result<(), Refusal> {
        let book = |entry: fn(Transfer) -> Entry| cx.send::<Ledger<false>>(&transfer.account, entry(transfer.clone()));
        book(Entry::Reserve).compensate(|_| book(Entry::Release)).await?;
        if transfer.needs_approval {
            cx.signal().timeout(Duration::from_hours(48)).await;
        }
        cx.run(Pay(transfer.clone())).pivot().await?;
        book(Entry::Settle).await.map(drop)
    }

    fn sources(on: &mut Sources<Runs<Self>>) {
        on.calls::<Ledger<false>>();
    }
}

impl WorkflowEffect for Pay {
    const NAME: &str = "pay";
    const CONCURRENCY: usize = EFFECTS;
    type Workflow = Transfers;
    type Output = ();
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum SagaCommand {
    Start(Transfer),
    Reserved,
    Paid,
    Settled,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum SagaEvent {
    Started(Transfer, Option<CommandId>),
    Reserved,
    Paid(Transfer),
    Settled,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct SagaState {
    transfer: Transfer,
    caller: Option<CommandId>,
    /// Number of steps that have ended.
    steps: u8,
}

/// The saga as an aggregate. It has no index, and handles no failure.
struct Saga;

contract!(Saga { name: "saga", command: SagaCommand, event: SagaEvent, state: SagaState, reply: bool });

impl Service for Saga {
    type Partition = ();

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let SagaState { transfer, caller, .. } = head.get(input.key).unwrap_or_default();
        match input.command.clone() {
            SagaCommand::Start(transfer) => {
                let caller = cx.defer();
                cx.emit(SagaEvent::Started(transfer, caller));
            }
            SagaCommand::Reserved => {
                cx.effect(Pay(transfer));
                cx.emit(SagaEvent::Reserved);
            }
            SagaCommand::Paid => cx.emit(SagaEvent::Paid(transfer)),
            SagaCommand::Settled => {
                cx.emit(SagaEvent::Settled);
                caller.into_iter().for_each(|caller| cx.reply_to(caller, |_| true));
            }
        }
        Ok(())
    }

    fn evolve(state: &mut Option<SagaState>, _: &str, event: &SagaEvent, _: At) {
        match event.clone() {
            SagaEvent::Started(transfer, caller) => *state = Some(SagaState { transfer, caller, steps: 0 }),
            _ => state.get_or_insert_default().steps += 1,
        }
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Ledger<true>>(Start::Earliest, |event, to| match event.data {
            Entry::Reserve(transfer) => to.send(transfer.id, SagaCommand::Reserved),
            Entry::Settle(transfer) => to.send(transfer.id, SagaCommand::Settled),
            Entry::Release(_) => {}
        });
    }
}

impl Effect for Pay {
    const NAME: &str = "pay";
    const CONCURRENCY: usize = EFFECTS;
    type Service = Saga;

    fn id(&self) -> String {
        self.0.id.clone()
    }
}

/// Adds both forms and their routes to the program of the nodes. Each route for a saga returns whether that has ended.
pub(super) fn with_sagas(app: App) -> App {
    async fn as_aggregate(sagas: Caller<Saga>, Json(transfer): Json<Transfer>) -> Result<Json<bool>, Problem> {
        sagas.send(&transfer.id.clone(), &SagaCommand::Start(transfer)).await.map(Json)
    }
    async fn as_workflow(
        runs: WorkflowCaller<Transfers>,
        Json(transfer): Json<Transfer>,
    ) -> Result<Json<bool>, Problem> {
        let id = transfer.id.clone();
        let progress = match transfer.needs_approval {
            true => runs.runs().send(&id, &corduroy_workflows::Command::StartAndWait(transfer)).await?,
            false => runs.start_and_wait(&id, transfer, TIMEOUT).await?,
        };
        Ok(Json(progress == Progress::Completed(())))
    }
    async fn total<const LISTENS: bool>(ledger: Caller<Ledger<LISTENS>>) -> Result<Json<Balance>, Problem> {
        let balances = ledger.list("", "", ACCOUNTS as u32).await?.rows;
        let reserved = balances.iter().map(|row| row.state.reserved).sum();
        Ok(Json(Balance { reserved, settled: balances.iter().map(|row| row.state.settled).sum() }))
    }

    let routes = Routes::new()
        .route("/saga", [post(as_aggregate), get(total::<true>)])
        .route("/workflow", [post(as_workflow), get(total::<false>)])
        .needs(Right::Admin);
    let app = app.service(Saga).service(Ledger::<true>).effect(async |_: Job<Pay>| Ok(SagaCommand::Paid));
    let app = app.plugin(Workflows::default().with::<Transfers>()).service(Ledger::<false>);
    app.workflow_effect(async |_: Job<Pay>| Ok(())).http(routes)
}

/// A form of the saga: its route, and its services.
#[derive(Clone, Copy)]
struct Form {
    route: &'static str,
    services: [&'static str; 2],
}

const AGGREGATE: Form = Form { route: "/saga", services: [Saga::NAME, Ledger::<true>::NAME] };
const WORKFLOW: Form = Form { route: "/workflow", services: [Transfers::NAME, Ledger::<false>::NAME] };

/// The result of `workflows`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct WorkflowsReport {
    callers: u64,
    /// Sagas per second as a workflow, divided by those as an aggregate.
    ratio: f64,
    aggregate: Vec<Measurement>,
    workflow: Vec<Measurement>,
    waiting: Measurement,
}

/// The measurement of one cluster.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Measurement {
    per_second: f64,
    latencies: Latencies,
    /// Number of sagas that have ended before their response.
    ended: u64,
    ledger: Balance,
    /// The resident memory of the largest node afterwards. `None` if the system does not report it.
    resident_mb: Option<f64>,
    /// The most that any node had at any time.
    peak_mb: Option<f64>,
}

/// When the callers stop.
#[derive(Clone, Copy)]
enum Load {
    For(Duration),
    /// After this many runs that need an approval.
    Waiting(u64),
}

pub(super) async fn measure(args: &Args, runner: &mut ClusterRunner) -> Result<WorkflowsReport, Failure> {
    let mut measure = async |form: Form, load| {
        runner.with_services(NODES, &form.services, async |cluster| run(cluster, form, load, args.callers).await).await
    };

    let load = Load::For(Duration::from_secs(args.seconds));
    let mut aggregate = Vec::new();
    let mut workflow = Vec::new();
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        aggregate.push(measure(AGGREGATE, load).await?);
        workflow.push(measure(WORKFLOW, load).await?);
    }
    eprintln!("starting {} runs that wait", args.waiting);
    let waiting = measure(WORKFLOW, Load::Waiting(args.waiting)).await?;

    let total = |runs: &[Measurement]| runs.iter().map(|run| run.per_second).sum::<f64>();
    let ratio = rounded(total(&workflow) / total(&aggregate));
    Ok(WorkflowsReport { callers: args.callers, ratio, aggregate, workflow, waiting })
}

async fn run(cluster: &mut Cluster, form: Form, load: Load, callers: u64) -> Result<Measurement, Failure> {
    cluster.start_all().await?;
    let client = cluster.http_client()?;

    let began = Instant::now();
    let mut running = JoinSet::new();
    for caller in 0..callers {
        let numbers = (caller..).step_by(callers as usize).take_while(move |number| match load {
            Load::For(duration) => *number < callers || began.elapsed() < duration,
            Load::Waiting(count) => *number < count,
        });
        running.spawn(call(client.clone(), form, numbers, matches!(load, Load::Waiting(_))));
    }

    let mut latencies = Latencies::new();
    let mut ended = 0;
    for responses in running.join_all().await {
        for response in responses.map_err(Failure::refused)? {
            latencies.record(response.took);
            ended += u64::from(response.has_ended);
        }
    }
    let per_second = (latencies.count() as f64 / began.elapsed().as_secs_f64()).round();

    let ledger = client.send(0, &HttpRequest::get(form.route), TIMEOUT).await.map_err(Failure::refused)?;
    let ledger = serde_json::from_value(ledger.body).map_err(Failure::refused)?;

    if let Load::Waiting(count) = load {
        // In proportion, so that a small run ends soon.
        tokio::time::sleep(REST.mul_f64((count as f64 / DEFAULT_WAITING as f64).min(1.0))).await;
    }
    let [resident_mb, peak_mb] = [memory::resident, memory::peak]
        .map(|read| memory::megabytes(cluster.pids().into_iter().filter_map(read).max()));
    Ok(Measurement { per_second, latencies, ended, ledger, resident_mb, peak_mb })
}

struct Response {
    took: Duration,
    has_ended: bool,
}

/// Starts the sagas with these numbers, one after the other.
async fn call(
    client: HttpClient,
    form: Form,
    numbers: impl Iterator<Item = u64>,
    needs_approval: bool,
) -> Result<Vec<Response>, Failure> {
    let mut responses = Vec::new();
    for number in numbers {
        let id = format!("transfer-{number}");
        let transfer = Transfer { id: id.clone(), account: (number % ACCOUNTS).to_string(), amount: 1, needs_approval };
        let body = serde_json::to_vec(&transfer).map_err(Failure::refused)?;
        let request = HttpRequest { body: Some(body.into()), ..HttpRequest::post(form.route, &id) };

        let sent = Instant::now();
        let response = client.send(number as usize, &request, TIMEOUT).await.map_err(Failure::refused)?;
        let has_ended = response.body == true;
        response.success(form.route).map_err(Failure::refused)?;
        responses.push(Response { took: sent.elapsed(), has_ended });
    }
    Ok(responses)
}

impl Report for WorkflowsReport {
    fn text(&self) -> String {
        let mut lines = vec![format!("workflows: {NODES} nodes, {} callers, a saga of three steps", self.callers)];
        for (aggregate, workflow) in self.aggregate.iter().zip(&self.workflow) {
            lines.push(format!("aggregate: {} sagas/s, {}", aggregate.per_second, aggregate.latencies.text()));
            lines.push(format!("workflow:  {} sagas/s, {}", workflow.per_second, workflow.latencies.text()));
        }

        let [resident, peak] = [self.waiting.resident_mb, self.waiting.peak_mb]
            .map(|mb| mb.map_or("unknown".to_owned(), |mb| format!("{mb} MB")));
        lines.push(format!("the workflow has {:.0} % of the throughput of the aggregate", 100.0 * self.ratio));
        lines.push(format!(
            "with {} waiting runs, the resident memory of the largest node is {resident}, after a peak of {peak}",
            self.waiting.latencies.count()
        ));
        lines.join("\n")
    }

    fn check(&self) -> Result<(), Failure> {
        let finished = self.aggregate.iter().chain(&self.workflow).map(|run| (run, run.latencies.count()));
        for (run, ended) in finished.chain([(&self.waiting, 0)]) {
            let started = run.latencies.count();
            if (run.ledger.reserved, run.ledger.settled, run.ended) != (started, ended, ended) {
                let why = format!(
                    "{started} sagas were started and {} have ended, but the ledger has {:?}",
                    run.ended, run.ledger
                );
                return Err(Failure::refused(why));
            }
        }
        Ok(())
    }
}
