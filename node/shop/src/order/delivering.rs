//! HTTP routes that mark an order as delivered: a given order, or the next one that is due (the oldest confirmed order).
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
    http::{OrderReply, send},
    json::OrderAmounts,
    lookup,
    rules::{DUE, Order},
};
use crate::problems;
use corduroy::{
    Contract as _, ProblemKind,
    axum::response::{IntoResponse as _, Response},
    prelude::*,
};
use corduroy_shop_proto::order::{self as pb, command::Command, state::State};

/// Maximum number of choices. Another one is needed each time that another request delivers the chosen order first.
const TRIES: usize = 100;

/// Why an order cannot be delivered.
const REFUSALS: &[&str] = &["unknown-order", "not-deliverable"];

pub(crate) fn routes() -> Routes {
    let deliver = post(deliver)
        .summary("Mark a confirmed order as delivered")
        .json::<OrderAmounts<'_>>(StatusCode::OK, "delivered")
        .refuses(REFUSALS);
    let deliver_next = post(deliver_next)
        .summary("Mark the oldest undelivered order as delivered")
        .json::<OrderAmounts<'_>>(StatusCode::OK, "delivered")
        .refuses(&["no-undelivered-order"]);

    Routes::new()
        .route("/orders/deliver/{order}", deliver)
        .route("/orders/deliver-next", deliver_next)
        .needs(Right::Write("order"))
}

async fn deliver(orders: Caller<Order>, Path(order): Path<String>) -> Result<Response, Problem> {
    let id = lookup::order_id(&orders, "order", &order).await?;
    let delivered = send(&orders, &id, Command::MarkDelivered(pb::MarkDelivered {})).await?.order;
    Ok(Json(OrderAmounts::of(&delivered)).into_response())
}

/// Marks the first confirmed order as delivered, by order date and then id.
async fn deliver_next(orders: Caller<Order>) -> Result<Response, Problem> {
    for turn in 0..TRIES {
        let chosen = choose(&orders, turn, first_due(&orders).await?).await?;
        if chosen.is_empty() {
            let problem = Problem::new(problems::NO_UNDELIVERED_ORDER, "all confirmed orders are delivered");
            return Err(problem.with("hint", "create one: POST /orders/value"));
        }
        if let Some(delivered) = mark(&orders, &chosen).await? {
            return Ok(Json(OrderAmounts::of(&delivered)).into_response());
        }
    }

    let problem = Problem::new(ProblemKind::OVERLOADED, format!("other requests were faster {TRIES} times: try again"));
    Err(problem.with("partition", Order::NAME))
}

/// The confirmed order with the earliest order date. Empty if no order waits for its delivery.
async fn first_due(orders: &Caller<Order>) -> Result<String, Problem> {
    // These keys sort by order date, then by id.
    let first = orders.unrestricted().list(DUE, "", 1).await?.rows.pop();
    Ok(match first.and_then(|row| row.state.state) {
        Some(State::Alias(order)) => order,
        Some(State::Order(_)) | None => String::new(),
    })
}

/// Stores `due` as the choice of this turn, or returns the choice that the same request stored earlier.
async fn choose(orders: &Caller<Order>, turn: usize, due: String) -> Result<String, Problem> {
    // The partition depends on the request alone, so that a repetition finds the choice. The choice belongs to no
    // order, so its key is empty.
    let partition = orders.in_partition(orders.partition_of(orders.idempotency_key())?);
    let choice = pb::Command { command: Some(Command::ChooseNext(due)) };
    Ok(partition.for_step(format!("turn {turn}")).send("", &choice).await?.chosen)
}

/// Marks the chosen order as delivered. `None`: another request delivered it first, or it cannot be delivered any more.
async fn mark(orders: &Caller<Order>, id: &str) -> Result<Option<pb::Order>, Problem> {
    match send(&orders.for_step(format!("mark {id}")), id, Command::MarkDelivered(pb::MarkDelivered {})).await {
        Ok(OrderReply { order, details }) => Ok((!details.already_paid).then_some(order)),
        Err(problem) if REFUSALS.contains(&problem.name()) => Ok(None),
        Err(problem) => Err(problem),
    }
}
