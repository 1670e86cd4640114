//! HTTP routes of stock: items, their prices and free quantities.
use super::rules::Stock;
use crate::{ids, latest};
use corduroy::{http::Paging, prelude::*};
use corduroy_shop_proto::stock::{self as pb, command::Command, state::State};
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) fn routes() -> Routes {
    let create = post(create)
        .summary("Create an item without stock")
        .json::<NewItem>(StatusCode::OK, "created")
        .refuses(&["rule-violated"]);
    let add = post(add)
        .summary("Add pieces to the stock of an item")
        .json::<FreeStock>(StatusCode::OK, "added")
        .refuses(&["unknown-item", "rule-violated"]);
    let subtract = post(subtract)
        .summary("Remove pieces from the stock of an item")
        .json::<FreeStock>(StatusCode::OK, "removed")
        .refuses(&["unknown-item", "out-of-stock", "rule-violated"]);
    let find = get(find)
        .summary("Get the price and free stock of an item")
        .json::<Offer>(StatusCode::OK, "the item")
        .refuses(&["unknown-item"]);
    let latest = latest::describe::<ItemRow>(get(latest)).summary("List recently changed items");

    Routes::new()
        .route("/stock/item/create/{price}", create)
        .route("/stock/add/{item_id}/{amount}", add)
        .route("/stock/subtract/{item_id}/{amount}", subtract)
        .needs(Right::Write("stock"))
        .route("/stock/find/{item_id}", find)
        .route("/stock/latest", latest)
        .needs(Right::Read("stock"))
}

#[derive(Serialize, JsonSchema)]
struct NewItem {
    item_id: String,
}

#[derive(Serialize, JsonSchema)]
struct Offer {
    stock: i64,
    price: i64,
}

#[derive(Serialize, JsonSchema)]
struct FreeStock {
    item_id: String,
    stock: i64,
}

#[derive(Serialize, JsonSchema)]
struct ItemRow {
    item_id: String,
    stock: i64,
    held: i64,
    sold: i64,
    price: i64,
}

/// Sends a command to an item.
pub(crate) async fn send(stock: &Caller<Stock>, item: &str, command: Command) -> Result<pb::Reply, Problem> {
    stock.send(item, &pb::Command { command: Some(command) }).await
}

/// The item with this id.
pub(crate) async fn item(stock: &Caller<Stock>, id: &str) -> Result<Option<pb::Item>, Problem> {
    Ok(stock.get(id).await?.and_then(into_item))
}

pub(crate) fn into_item(state: pb::State) -> Option<pb::Item> {
    match state.state? {
        State::Item(item) => Some(item),
        State::Hold(_) => None,
    }
}

async fn create(stock: Caller<Stock>, Path(price): Path<String>) -> Result<Json<NewItem>, Problem> {
    let create = Command::Create(pb::Create { price: ids::amount("price", &price)? });
    Ok(Json(NewItem { item_id: send(&stock, &stock.new_key(), create).await?.item }))
}

async fn add(stock: Caller<Stock>, Path((item, amount)): Path<(String, String)>) -> Result<Json<FreeStock>, Problem> {
    change(&stock, &item, Command::Add(ids::amount("amount", &amount)?)).await
}

async fn subtract(
    stock: Caller<Stock>,
    Path((item, amount)): Path<(String, String)>,
) -> Result<Json<FreeStock>, Problem> {
    change(&stock, &item, Command::Subtract(ids::amount("amount", &amount)?)).await
}

async fn change(stock: &Caller<Stock>, item: &str, command: Command) -> Result<Json<FreeStock>, Problem> {
    let reply = send(stock, ids::id("item_id", item)?, command).await?;
    Ok(Json(FreeStock { item_id: reply.item, stock: reply.free }))
}

async fn find(stock: Caller<Stock>, Path(id): Path<String>) -> Result<Json<Offer>, Problem> {
    let item = item(&stock, ids::id("item_id", &id)?).await?.ok_or_else(|| Problem::unknown("item", &id))?;
    Ok(Json(Offer { stock: item.free, price: item.price }))
}

async fn latest(stock: Caller<Stock>, paging: Paging) -> Result<Json<Vec<ItemRow>>, Problem> {
    let items = latest::latest(&stock, &paging, |item_id, state| {
        let pb::Item { free, held, sold, price, .. } = into_item(state)?;
        Some(ItemRow { item_id, stock: free, held, sold, price })
    });
    items.await.map(Json)
}
