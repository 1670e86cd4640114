//! Batch init: creates many users, items or orders by one command per partition.
//!
//! The idempotency keys of the commands are derived from that of the request. So when a request is repeated with the
//! same key, partitions that have executed their command do not execute it again.
use crate::{ids, order::rules::Order, payment::rules::Payment, stock::rules::Stock};
use corduroy_node::{
    client::CommandError,
    http::{Answer, Call, HttpCall, Problem, idempotency, partition_name},
    service::{Contract as _, Service},
};
use corduroy_shop_proto::{order, payment, stock};
use futures::future;
use schemars::JsonSchema;
use serde::Serialize;
use std::sync::Arc;

/// Key of the commands. They concern a whole partition, not one aggregate.
const KEY: &str = "seed";

#[derive(Serialize, JsonSchema)]
pub(crate) struct Confirmation {
    msg: &'static str,
}

pub(crate) async fn orders(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let number = |name| ids::number(&request, name);
    let items = ids::nonzero("n_items", number("n_items")?)?;
    let users = ids::nonzero("n_users", number("n_users")?)?;
    let orders = ids::seed_count("n", number("n")?)?;
    let price = ids::amount(&request, "item_price")?;
    new_orders(&request.call, orders, items, users, price).await?;
    Ok(Answer::json(&Confirmation { msg: "Batch init for orders successful" }))
}

/// Creates orders `0` to `orders - 1`, replacing existing ones. Each has a random user below `users` and two random
/// items below `items`.
pub(crate) async fn new_orders(call: &Call, orders: u64, items: u64, users: u64, price: i64) -> Result<(), Problem> {
    let seed = idempotency::seed_of(call.command_id(Order::NAME));
    let seed = order::command::Command::Seed(order::Seed { orders, items, users, price, seed });
    execute_everywhere::<Order>(call, order::Command { command: Some(seed) }).await
}

pub(crate) async fn users(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let users = ids::seed_count("n", ids::number(&request, "n")?)?;
    new_users(&request.call, payment::Seed { users, money: ids::amount(&request, "starting_money")? }).await?;
    Ok(Answer::json(&Confirmation { msg: "Batch init for users successful" }))
}

/// Creates users `0` to `n - 1`, replacing existing ones.
pub(crate) async fn new_users(call: &Call, seed: payment::Seed) -> Result<(), Problem> {
    execute_everywhere::<Payment>(call, payment::Command { command: Some(payment::command::Command::Seed(seed)) }).await
}

pub(crate) async fn items(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let items = ids::seed_count("n", ids::number(&request, "n")?)?;
    let stock = ids::amount(&request, "starting_stock")?;
    let price = ids::amount(&request, "item_price")?;
    new_items(&request.call, stock::Seed { items, stock, price }).await?;
    Ok(Answer::json(&Confirmation { msg: "Batch init for stock successful" }))
}

/// Creates items `0` to `n - 1`, replacing existing ones.
pub(crate) async fn new_items(call: &Call, seed: stock::Seed) -> Result<(), Problem> {
    execute_everywhere::<Stock>(call, stock::Command { command: Some(stock::command::Command::Seed(seed)) }).await
}

/// Executes a command in every partition of a service, and waits for all answers.
async fn execute_everywhere<S: Service>(call: &Call, command: S::Command) -> Result<(), Problem> {
    let request = call.command_id(S::NAME);
    let command = &command;
    let execute = |partition: u32| async move {
        let id = idempotency::derived(request, &partition.to_string());
        let reply = call.command_as::<S>(id, partition, KEY, command).await;
        reply.map(drop).map_err(|error| (partition, error))
    };
    let outcomes: Vec<_> = future::join_all((0..call.partitions::<S>()?).map(execute)).await;
    combine::<S>(&outcomes)
}

/// The result of a request, from the results of its partitions. If only some partitions have executed the command, the
/// outcome is unknown, so that the client repeats the request.
fn combine<S: Service>(outcomes: &[Result<(), (u32, CommandError)>]) -> Result<(), Problem> {
    let failed = || outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    let problem =
        |(partition, error): &(u32, CommandError)| Problem::of_command(error, &partition_name::<S>(*partition));
    let is_final = |error: &CommandError| matches!(error, CommandError::Refused(_) | CommandError::Mismatch);
    let Some(first) = failed().next() else { return Ok(()) };
    if let Some(refused) = failed().find(|(_, error)| is_final(error)) {
        return Err(problem(refused));
    }
    let is_undone = |error: &CommandError| !is_final(error) && !matches!(error, CommandError::Unknown(_));
    if failed().count() == outcomes.len() && failed().all(|(_, error)| is_undone(error)) {
        return Err(problem(first));
    }
    let done = outcomes.len() - failed().count();
    let detail = format!("{done} of {} partitions have executed the command: {}", outcomes.len(), first.1);
    Err(Problem::new("outcome-unknown", detail).with("partition", partition_name::<S>(first.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partly_executed_batch_init_has_an_unknown_outcome() {
        let of = |outcomes: &[Option<CommandError>]| {
            let outcome = |(at, error): (usize, &Option<CommandError>)| match error {
                None => Ok(()),
                Some(error) => Err((u32::try_from(at).expect("a few"), error.clone())),
            };
            let outcomes: Vec<_> = outcomes.iter().enumerate().map(outcome).collect();
            combine::<Payment>(&outcomes).map_err(|problem| problem.name().to_owned())
        };
        let none = CommandError::NoQuorum("x".into());
        let busy = CommandError::Busy("x".into());
        let unknown = CommandError::Unknown("x".into());
        assert_eq!(of(&[None, None]), Ok(()));
        assert_eq!(of(&[Some(none.clone()), Some(busy)]), Err("no-quorum".into()));
        assert_eq!(of(&[Some(none.clone()), None]), Err("outcome-unknown".into()));
        assert_eq!(of(&[Some(none), Some(unknown.clone())]), Err("outcome-unknown".into()));
        assert_eq!(of(&[Some(unknown), Some(CommandError::Mismatch)]), Err("idempotency-mismatch".into()));
    }
}
