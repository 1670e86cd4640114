//! `examples/counter` with timers and a source, which can become dead letters, with rules that hang or abort, with protobuf, and with a metric of its own.
//! On request it also keeps notes, calls another system, and runs a projection.
use corduroy::{
    calls::{CommandOptions, id_of_key},
    prelude::*,
    protobuf,
    tokio::{self, io::AsyncReadExt as _, net::TcpStream, task::JoinSet},
};
use serde::{Deserialize, Serialize};
use std::{hint::black_box, net::SocketAddr, path::PathBuf};

/// The state of one counter.
#[derive(Clone, PartialEq, prost::Message, Serialize)]
struct Count {
    #[prost(int64, tag = "1")]
    value: i64,
    #[prost(string, tag = "2")]
    #[serde(skip)]
    notes: String,
}

/// The command: add an amount, now or after some seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Add {
    amount: i64,
    #[serde(default)]
    after: u32,
    /// The counter keeps all notes, so its state grows.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    note: String,
    /// The system to call after the addition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    notify: Option<SocketAddr>,
}

/// The event.
#[derive(Clone, PartialEq, prost::Message, Serialize)]
struct Added {
    #[prost(int64, tag = "1")]
    amount: i64,
    #[prost(string, tag = "2")]
    #[serde(skip)]
    note: String,
}

protobuf!(Count, Added);

/// Counters by name, which never go below zero.
struct Counter;

contract!(Counter { name: "counter", command: Add, event: Added, state: Count });

/// Does not return, if the name of the counter says so for this rule.
fn misbehave(rule: &str, name: &str) {
    match name.strip_prefix(rule) {
        Some("-hangs") => loop {
            std::thread::park();
        },
        Some("-aborts") => std::process::abort(),
        Some("-overflows") => _ = overflow(0),
        _ => {}
    }
}

fn overflow(depth: u64) -> u64 {
    if black_box(true) { black_box(overflow(depth + 1)) + 1 } else { depth }
}

impl Aggregate for Counter {
    fn decide(&self, count: &Count, add: Add, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        let Add { amount, after, .. } = add;
        if after > 0 {
            cx.timer(format!("add {amount}")).after(Duration::from_secs(after.into()), Add { after: 0, ..add });
            return Ok(());
        }

        misbehave("decide", cx.key());
        if count.value + amount < 0 {
            return Err(Refusal::new("out-of-range", format!("cannot add {amount} to {}", count.value)));
        }

        cx.emit(Added { amount, note: add.note });
        if let Some(address) = add.notify {
            cx.effect(Notify { address });
        }
        Ok(())
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.topic::<Add>("additions", Start::Earliest, |add, to| {
            misbehave("source", &add.key);
            to.send(add.key, add.data);
        });
    }

    fn evolve(count: &mut Count, event: &Added) {
        count.value += event.amount;
        count.notes += &event.note;
    }
}

/// The effect: connect to another system, and wait for the first byte of its answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Notify {
    address: SocketAddr,
}

impl Effect for Notify {
    const NAME: &'static str = "notify";
    /// So long that an attempt without an answer becomes late before it fails.
    const TIMEOUT: Duration = Duration::from_hours(1);
    type Service = Counter;

    fn id(&self) -> String {
        self.address.to_string()
    }
}

async fn notify(job: Job<Notify>) -> EffectResult<Notify> {
    TcpStream::connect(job.data.address).await?.read_u8().await?;
    Ok(Add::default())
}

/// A projection that stores only its position, in this file.
struct Report(PathBuf);

impl Projection for Report {
    const NAME: &'static str = "report";
    const RUNS_ON: RunsOn = RunsOn::OneNode;
    const START: Start = Start::Earliest;
    type Source = Counter;

    async fn position(&mut self) -> Result<String, ProjectionError> {
        Ok(tokio::fs::read_to_string(&self.0).await?)
    }

    async fn apply(&mut self, batch: Batch<Self>) -> Result<(), ProjectionError> {
        Ok(tokio::fs::write(&self.0, batch.position).await?)
    }
}

async fn add(counter: Caller<Counter>, Path(name): Path<String>, Json(add): Json<Add>) -> Result<Json<Count>, Problem> {
    metrics::counter!("additions_total").increment(1);
    Ok(Json(counter.send(&name, &add).await?))
}

async fn show(counter: Caller<Counter>, Path(name): Path<String>) -> Result<Json<Count>, Problem> {
    counter.get(&name).await?.map(Json).ok_or_else(|| Problem::unknown("counter", &name))
}

/// The result of a burst of commands.
#[derive(Serialize)]
struct Burst {
    /// The reply to the first one.
    first: i64,
    replayed: u64,
}

/// Adds 1 to a counter for each of `count` idempotency keys of a client, from `from` on. A request for each would be much slower.
async fn burst(counter: Caller<Counter>, Path((from, count)): Path<(u64, u64)>) -> Result<Json<Burst>, Problem> {
    let mut commands = JoinSet::new();
    for number in from..from + count {
        let services = counter.services().clone();
        let id = id_of_key("", "counter", &number.to_string());
        let options = CommandOptions { is_client_key: true, ..CommandOptions::new(id) };
        let add = Add { amount: 1, ..Add::default() };
        commands.spawn(async move {
            (number, services.command::<Counter>(&(number % 10).to_string(), &add, &options).await)
        });
    }

    let mut burst = Burst { first: 0, replayed: 0 };
    for (number, answer) in commands.join_all().await {
        let answer = answer.map_err(|error| Problem::of_command(&error, "counter"))?;
        burst.replayed += u64::from(answer.replayed);
        if number == from {
            burst.first = answer.value.value;
        }
    }
    Ok(Json(burst))
}

fn routes() -> Routes {
    Routes::new()
        .route("/counters/{name}", [get(show).needs(Right::Read("counter")), post(add).needs(Right::Write("counter"))])
        .route("/bursts/{from}/{count}", post(burst).needs(Right::Admin))
}

fn main() -> ExitCode {
    let app = App::new("counter").service(Counter).effect(notify).http(routes());

    // A projection is a consumer and holds back the retention, which most tests do not expect.
    match std::env::var_os("REPORT_FILE") {
        Some(file) => app.projection(async move |_| Ok(Report(file.into()))).main(),
        None => app.main(),
    }
}
