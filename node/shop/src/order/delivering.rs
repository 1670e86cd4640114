//! Marks orders as delivered: a given order, or the next one that is due.
//!
//! A repeated request must deliver the same next order as the first time, although another one may be due by then. So
//! the choice is stored before the order is marked: the command `ChooseNext` changes nothing, but its reply names the
//! chosen order, and a service stores the reply to every command under its idempotency key.
//!
//! ```text
//!   due: X, Y ──▶ ChooseNext(X) ──▶ reply: X      (stored: a repetition also gets X)
//!                       └──▶ mark X ──▶ delivered: reply
//!                              └─ refused, or delivered by another request: choose again
//! ```
use super::{
    http as orders,
    json::OrderAmounts,
    lookup,
    rules::{DUE, Order},
};
use corduroy_node::{
    client::CommandError,
    http::{Answer, Call, HttpCall, Problem, idempotency, partition_name},
    service::{Contract as _, Ticket},
};
use corduroy_shop_proto::order::{self as pb, command::Command, state::State};
use futures::future;
use std::sync::Arc;

/// Maximum number of choices. Another one is needed each time that another request delivers the chosen order first.
const TRIES: usize = 100;

pub(crate) async fn deliver(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    Ok(Answer::json(&OrderAmounts::of(&mark_one(&request.call, request.id("order")?).await?)))
}

pub(crate) async fn next(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    Ok(Answer::json(&OrderAmounts::of(&mark_next(&request.call).await?)))
}

/// Marks an order as delivered, given by id or reference.
pub(crate) async fn mark_one(call: &Call, order: &str) -> Result<pb::Order, Problem> {
    let id = lookup::order_id_of(call, order).await?;
    Ok(orders::send(call, &id, Command::MarkDelivered(pb::MarkDelivered {})).await?.0)
}

/// Marks the first confirmed order as delivered, by order date and then id.
pub(crate) async fn mark_next(call: &Call) -> Result<pb::Order, Problem> {
    let own = call.command_id(Order::NAME);
    for turn in 0..TRIES {
        let due = first_due(call).await?;
        let chosen = choose(call, idempotency::derived(own, &format!("turn {turn}")), due).await?;
        if chosen.is_empty() {
            let problem = Problem::new("no-undelivered-order", "all confirmed orders are delivered");
            return Err(problem.with("hint", "create one: POST /orders/value"));
        }
        if let Some(order) = mark(call, idempotency::derived(own, &chosen), &chosen).await? {
            return Ok(order);
        }
    }
    Err(Problem::new("overloaded", format!("other requests were faster {TRIES} times: try again"))
        .with("partition", Order::NAME))
}

/// The confirmed order with the earliest order date. Empty if no order waits for its delivery.
async fn first_due(call: &Call) -> Result<String, Problem> {
    let scans = (0..call.partitions::<Order>()?).map(|partition| call.scan::<Order>(partition, DUE, "", 1));
    let found = future::try_join_all(scans).await?;
    // Keys sort by order date, then by id.
    let first = found.into_iter().flat_map(|(found, _)| found).min_by(|(key, _), (other, _)| key.cmp(other));
    Ok(match first.and_then(|(_, state)| state.state) {
        Some(State::Alias(order)) => order,
        Some(State::Order(_)) | None => String::new(),
    })
}

/// Stores `due` as the choice of this turn, or returns the choice that the same request stored earlier. The partition
/// depends on the request alone, so that a repetition finds it.
async fn choose(call: &Call, id: Ticket, due: String) -> Result<String, Problem> {
    let partition = call.partition_of::<Order>(call.key().text())?;
    let command = pb::Command { command: Some(Command::ChooseNext(due)) };
    // The key is empty, because the choice belongs to no order.
    match call.command_as::<Order>(id, partition, "", &command).await {
        Ok(reply) => Ok(reply.value.chosen),
        Err(error) => Err(Problem::of_command(&error, &partition_name::<Order>(partition))),
    }
}

/// Marks the chosen order as delivered. `None`: another request delivered it first, or it cannot be delivered any more.
async fn mark(call: &Call, id: Ticket, order: &str) -> Result<Option<pb::Order>, Problem> {
    let partition = call.partition_of::<Order>(order)?;
    let command = pb::Command { command: Some(Command::MarkDelivered(pb::MarkDelivered {})) };
    match call.command_as::<Order>(id, partition, order, &command).await {
        Ok(marked) if marked.value.already_paid => Ok(None),
        Ok(marked) => marked.value.order.map(Some).ok_or_else(|| Problem::defect("order")),
        Err(CommandError::Refused(refusal)) if refusal.value.name() != "fault" => Ok(None),
        Err(error) => Err(Problem::of_command(&error, &partition_name::<Order>(partition))),
    }
}
