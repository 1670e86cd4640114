//! Creates an order, changes its lines, checks it out and cancels it. Also the status of its payment and stock.
use super::{
    json::{Detail, FindResponse},
    lookup,
    rules::{Order, StatusNames, hold_status, total},
};
use crate::ids;
use corduroy_node::{
    http::{Answer, Call, HttpCall, Problem, idempotency, partition_name},
    service::{Ticket, partition_of},
};
use corduroy_shop_proto::order as pb;
use futures::future;
use pb::{HoldStatus, Line, Participant, command::Command};
use schemars::JsonSchema;
use serde::Serialize;
use std::{collections::BTreeSet, sync::Arc};

/// The reply to adding or removing a line.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LineChange<'a> {
    order_id: &'a str,
    item_id: &'a str,
    quantity: i64,
    total_cost: i64,
}

/// The reply to a successful checkout.
#[derive(Serialize, JsonSchema)]
pub(crate) struct CheckoutResponse<'a> {
    order_id: &'a str,
    paid: bool,
    status: &'static str,
    total_cost: i64,
    attempt: u32,
    #[serde(rename = "alreadyPaid")]
    already_paid: bool,
}

/// Sends a command to an order, under the idempotency key of the request. Returns the order after the command.
pub(crate) async fn send(call: &Call, id: &str, command: Command) -> Result<(pb::Order, pb::Reply), Problem> {
    let mut reply = call.command::<Order>(id, &pb::Command { command: Some(command) }).await?;
    let order = reply.order.take().ok_or_else(|| Problem::defect("order"))?;
    Ok((order, reply))
}

/// Sends a command to an order like [`send`], but under an idempotency key of its own.
async fn send_as(
    call: &Call,
    command_id: Ticket,
    id: &str,
    command: Command,
) -> Result<(pb::Order, pb::Reply), Problem> {
    let partition = partition_of(id, call.partitions::<Order>()?);
    let sent = call.command_as::<Order>(command_id, partition, id, &pb::Command { command: Some(command) }).await;
    let mut reply = sent.map_err(|error| Problem::of_command(&error, &partition_name::<Order>(partition)))?.value;
    let order = reply.order.take().ok_or_else(|| Problem::defect("order"))?;
    Ok((order, reply))
}

/// Places an order. Its id is derived from the idempotency key of the request.
pub(crate) async fn place(call: &Call, place: pb::Place) -> Result<pb::Order, Problem> {
    let id = idempotency::text_of(call.command_id("order"));
    Ok(send(call, &id, Command::Place(place)).await?.0)
}

pub(crate) async fn create(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let customer = request.id("user_id")?.to_owned();
    let order = place(&request.call, pb::Place { customer, needs_delivery: true, ..pb::Place::default() }).await?;
    Ok(Answer::json(&NewOrder { order_id: order.id }))
}

pub(crate) async fn find(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    Ok(Answer::json(&FindResponse::of(&lookup::order(&request, "order_id").await?)))
}

pub(crate) async fn detail(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    Ok(Answer::json(&Detail::of(&lookup::order(&request, "order").await?)))
}

/// Adds a line to an order, given by id or reference. The line gets the current price of the item.
pub(crate) async fn add_line(call: &Call, order: &str, item: &str, quantity: i64) -> Result<pb::Order, Problem> {
    let (id, found) = future::try_join(lookup::order_id_of(call, order), lookup::item(call, item)).await?;
    let Some(found) = found else { return Err(Problem::unknown("item", item)) };
    let line = Line { item: item.to_owned(), quantity, price: Some(found.price), quoted: false };
    let sent = send(call, &id, Command::AddLine(line)).await;
    Ok(sent.map_err(|problem| problem.with_renamed_path("line.", ""))?.0)
}

pub(crate) async fn add_item(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let item = request.id("item_id")?;
    let quantity = if request.param("quantity").is_empty() { 1 } else { ids::number(&request, "quantity")? };
    let order = add_line(&request.call, request.id("order_id")?, item, quantity).await?;
    let changed = LineChange { order_id: &order.id, item_id: item, quantity, total_cost: total(&order) };
    Ok(Answer::json(&changed))
}

/// Removes the newest line of an item from an order, given by id or reference. Also returns the quantity of that line.
pub(crate) async fn remove_line(call: &Call, order: &str, item: &str) -> Result<(pb::Order, i64), Problem> {
    let id = lookup::order_id_of(call, order).await?;
    let (order, reply) = send(call, &id, Command::RemoveLine(item.to_owned())).await?;
    Ok((order, reply.line.map_or(0, |line| line.quantity)))
}

pub(crate) async fn remove_item(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let item = request.id("item_id")?;
    let (order, quantity) = remove_line(&request.call, request.id("order_id")?, item).await?;
    let changed = LineChange { order_id: &order.id, item_id: item, quantity, total_cost: total(&order) };
    Ok(Answer::json(&changed))
}

/// Checks out an order, given by id or reference. Also returns whether it was paid before. With `async`, returns as
/// soon as the checkout has begun.
pub(crate) async fn check_out(call: &Call, order: &str, r#async: bool) -> Result<(pb::Order, bool), Problem> {
    let id = lookup::order_id_of(call, order).await?;
    let checkout = |prices, offers_prices| Command::Checkout(pb::Checkout { prices, r#async, offers_prices });
    let (mut order, mut reply) = send(call, &id, checkout(Vec::new(), true)).await?;
    if reply.needs_prices {
        // Its key is derived from the request's, so that a repetition sends the same command.
        let second = idempotency::derived(call.command_id("order"), "1");
        (order, reply) = send_as(call, second, &id, checkout(prices(call, &order).await?, false)).await?;
    }
    Ok((order, reply.already_paid))
}

pub(crate) async fn checkout(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let (order, already_paid) = check_out(&request.call, request.id("order_id")?, request.prefers_async()).await?;
    let (paid, status) = StatusNames::of(&order).s1;
    if !paid {
        return Ok(Answer::accepted_async(&format!("/sagas/{}", order.id)));
    }
    Ok(Answer::json(&CheckoutResponse {
        order_id: &order.id,
        paid,
        status,
        total_cost: total(&order),
        attempt: order.attempt,
        already_paid,
    }))
}

/// The current prices of items whose lines have no price. Items that do not exist are left out: the order then refuses
/// the checkout.
async fn prices(call: &Call, order: &pb::Order) -> Result<Vec<Line>, Problem> {
    let open: BTreeSet<&str> =
        order.lines.iter().filter(|line| line.price.is_none()).map(|line| line.item.as_str()).collect();
    let price = |item| async move {
        let found = lookup::item(call, item).await?;
        let line = |price| Line { item: item.to_owned(), price: Some(price), ..Line::default() };
        Ok::<_, Problem>(found.map(|found| line(found.price)))
    };
    Ok(future::try_join_all(open.into_iter().map(price)).await?.into_iter().flatten().collect())
}

/// Cancels an order, given by id or reference.
pub(crate) async fn cancel_order(call: &Call, order: &str) -> Result<pb::Order, Problem> {
    let id = lookup::order_id_of(call, order).await?;
    Ok(send(call, &id, Command::Cancel(pb::Cancel {})).await?.0)
}

pub(crate) async fn cancel(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    Ok(Answer::json(&Detail::of(&cancel_order(&request.call, request.id("order")?).await?)))
}

pub(crate) async fn payment_status(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    participant_status(&request, Participant::Payment).await
}

pub(crate) async fn stock_status(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    participant_status(&request, Participant::Stock).await
}

/// Answers with the status of a participant's holds in the latest checkout attempt of an order.
async fn participant_status(request: &HttpCall, participant: Participant) -> Result<Answer, Problem> {
    let id = lookup::order_id(request, "order_id").await?;
    let order = lookup::order_of(&request.call, &id).await?;
    Ok(Answer::json(&match order.map_or(HoldStatus::Asked, |order| hold_status(&order, participant)) {
        HoldStatus::Asked => "MISSING",
        HoldStatus::Held => "PAID",
        HoldStatus::Refused => "REJECTED",
        HoldStatus::Voided => "ROLLEDBACK",
    }))
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct NewOrder {
    order_id: String,
}
