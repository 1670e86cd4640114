//! Counters that survive the loss of a node: the smallest complete program. `docs/use/first-program.md` explains it.
//!
//! ```text
//! cargo run -p counter -- up
//! curl localhost:8001/counters/visits --json '{"amount": 2}'
//! ```
use corduroy::{
    App, At, Caller, Decide, Head, Http, Input, Problem, Refusal, Right, Service,
    axum::{Json, Router, extract::Path, routing::get},
};
use serde::{Deserialize, Serialize};
use std::{process::ExitCode, time::Duration};

/// The state of one counter.
#[derive(Clone, PartialEq, prost::Message, Serialize)]
struct Count {
    #[prost(int64, tag = "1")]
    value: i64,
}

/// The command: add an amount, now or after some seconds.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
struct Add {
    #[prost(int64, tag = "1")]
    amount: i64,
    #[prost(uint32, tag = "2")]
    #[serde(default)]
    after: u32,
}

/// The event.
#[derive(Clone, PartialEq, prost::Message, Serialize)]
struct Added {
    #[prost(int64, tag = "1")]
    amount: i64,
}

/// Counters by name, which never go below zero.
struct Counter;

impl Service for Counter {
    const NAME: &'static str = "counter";
    type State = Count;
    type Partition = ();
    type Event = Added;
    type Command = Add;
    type Reply = Count;

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let Add { amount, after } = *input.command;
        let count = head.get(input.key).unwrap_or_default();
        if after > 0 {
            cx.after(Duration::from_secs(after.into()), input.key, &Add { amount, after: 0 });
            cx.reply(count);
            return Ok(());
        }
        let Some(value @ 0..) = count.value.checked_add(amount) else {
            return Err(Refusal::new("out-of-range", format!("cannot add {amount} to {}", count.value)));
        };
        cx.emit(input.key, Added { amount });
        cx.reply(Count { value });
        Ok(())
    }

    fn evolve(state: &mut Option<Count>, _name: &str, event: &Added, _at: At) {
        state.get_or_insert_default().value += event.amount;
    }
}

async fn add(counter: Caller<Counter>, Path(name): Path<String>, Json(add): Json<Add>) -> Result<Json<Count>, Problem> {
    Ok(Json(counter.send(&name, &add).await?))
}

async fn show(counter: Caller<Counter>, Path(name): Path<String>) -> Result<Json<Count>, Problem> {
    counter.get(&name).await?.map(Json).ok_or_else(|| Problem::unknown("counter", &name))
}

fn routes() -> Http {
    Http::new(Router::new().route("/counters/{name}", get(show).post(add)))
        .needs("GET /counters/{name}", Right::Read("counter"))
        .needs("POST /counters/{name}", Right::Write("counter"))
}

fn main() -> ExitCode {
    App::new("counter").service(Counter).http(routes()).main()
}
