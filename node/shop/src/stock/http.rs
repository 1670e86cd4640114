//! HTTP routes of stock: items, their prices and free quantities.
use super::rules::Stock;
use crate::{ids, latest, order::lookup};
use corduroy_node::http::{Answer, Call, HttpCall, Problem, idempotency};
use corduroy_shop_proto::stock::{self as pb, command::Command, state::State};
use schemars::JsonSchema;
use serde::Serialize;
use std::sync::Arc;

/// Executes a command on an item.
pub(crate) async fn execute(call: &Call, item: &str, command: Command) -> Result<pb::Reply, Problem> {
    call.command::<Stock>(item, &pb::Command { command: Some(command) }).await
}

/// Creates an item without stock. Its id is derived from the idempotency key, so a repeated request creates no second
/// item.
pub(crate) async fn create_item(call: &Call, price: i64) -> Result<pb::Reply, Problem> {
    execute(call, &idempotency::text_of(call.command_id("stock")), Command::Create(pb::Create { price })).await
}

/// The item with an id, or the problem `unknown-item`.
pub(crate) async fn item(call: &Call, id: &str) -> Result<pb::Item, Problem> {
    lookup::item(call, id).await?.ok_or_else(|| Problem::unknown("item", id))
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct NewItem {
    item_id: String,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Offer {
    stock: i64,
    price: i64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct FreeStock {
    item_id: String,
    stock: i64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ItemRow {
    item_id: String,
    stock: i64,
    held: i64,
    sold: i64,
    price: i64,
}

pub(crate) async fn create(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let created = create_item(&request.call, ids::amount(&request, "price")?).await?;
    Ok(Answer::json(&NewItem { item_id: created.item }))
}

pub(crate) async fn find(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let item = item(&request.call, request.id("item_id")?).await?;
    Ok(Answer::json(&Offer { stock: item.free, price: item.price }))
}

pub(crate) async fn latest(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let items = latest::latest::<Stock, _>(&request, |id, state| match state.state {
        Some(State::Item(pb::Item { free, held, sold, price, .. })) => {
            Some(ItemRow { item_id: id, stock: free, held, sold, price })
        }
        Some(State::Hold(_)) | None => None,
    });
    Ok(Answer::json(&items.await?))
}

pub(crate) async fn add(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    change(&request, Command::Add(ids::amount(&request, "amount")?)).await
}

pub(crate) async fn subtract(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    change(&request, Command::Subtract(ids::amount(&request, "amount")?)).await
}

async fn change(request: &HttpCall, command: Command) -> Result<Answer, Problem> {
    let reply = execute(&request.call, request.id("item_id")?, command).await?;
    Ok(Answer::json(&FreeStock { item_id: reply.item, stock: reply.free }))
}
