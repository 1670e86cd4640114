//! Counters that never go below zero, on three nodes: `cargo run --bin counter -- up`.
use corduroy::prelude::*;

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct Add {
    amount: i64,
}

struct Counter;
contract!(Counter { name: "counter", command: Add, event: Add, state: i64 });

impl Aggregate for Counter {
    fn decide(&self, count: &i64, add: Add, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        if count.checked_add(add.amount).is_none_or(i64::is_negative) {
            return Err(Refusal::new("out-of-range", format!("cannot add {} to {count}", add.amount)));
        }
        cx.emit(add);
        Ok(())
    }

    fn evolve(count: &mut i64, added: &Add) {
        *count += added.amount;
    }
}

async fn add(counter: Caller<Counter>, Path(name): Path<String>, Json(add): Json<Add>) -> Result<Json<i64>, Problem> {
    counter.send(&name, &add).await.map(Json)
}

async fn show(counter: Caller<Counter>, Path(name): Path<String>) -> Result<Json<i64>, Problem> {
    counter.get(&name).await?.map(Json).ok_or_else(|| Problem::unknown("counter", &name))
}

fn main() -> ExitCode {
    let counter = [get(show).needs(Right::Read("counter")), post(add).needs(Right::Write("counter"))];
    App::new("counter").service(Counter).http(Routes::new().route("/counters/{name}", counter)).main()
}
