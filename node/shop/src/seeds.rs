//! HTTP routes for a batch init, also called a seed: creates many users, items or orders with one command per partition.
//!
//! When a request is repeated with the same idempotency key, partitions that have executed their command do not execute
//! it again.
use crate::{ids, order::rules::Order, payment::rules::Payment, stock::rules::Stock};
use corduroy::{Contract, http::Endpoint, prelude::*};
use corduroy_shop_proto::{order, payment, stock};
use futures::future;
use schemars::JsonSchema;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

/// Key of the commands. They concern a whole partition, not one aggregate.
const KEY: &str = "seed";

pub(crate) fn routes() -> Routes {
    let orders = post(orders).needs(Right::Write("order")).refuses(&["order-busy"]);
    let users = post(users).needs(Right::Write("payment"));
    let items = post(items).needs(Right::Write("stock"));

    Routes::new()
        .route("/orders/batch_init/{n}/{n_items}/{n_users}/{item_price}", describe(orders, "orders"))
        .route("/payment/batch_init/{n}/{starting_money}", describe(users, "users"))
        .route("/stock/batch_init/{n}/{starting_stock}/{item_price}", describe(items, "items"))
}

fn describe(endpoint: Endpoint, things: &str) -> Endpoint {
    endpoint
        .summary(&format!("Create {things} 0 to n-1, replacing existing ones"))
        .json::<Confirmation>(StatusCode::OK, "created")
        .refuses(&["rule-violated"])
}

#[derive(Serialize, JsonSchema)]
struct Confirmation {
    msg: &'static str,
}

/// Creates orders `0` to `n - 1`. Each has a random user and two random items.
async fn orders(
    orders: Caller<Order>,
    Path((count, items, users, price)): Path<(String, String, String, String)>,
) -> Result<Json<Confirmation>, Problem> {
    let seed = order::Seed {
        items: ids::nonzero("n_items", &items)?,
        users: ids::nonzero("n_users", &users)?,
        orders: ids::seed_count("n", &count)?,
        price: ids::amount("item_price", &price)?,
        // A repeated request must send the same command.
        seed: xxh3_64(orders.new_key().as_bytes()),
    };
    send_to_all(&orders, order::Command { command: Some(order::command::Command::Seed(seed)) }).await?;
    Ok(Json(Confirmation { msg: "Batch init for orders successful" }))
}

async fn users(
    payments: Caller<Payment>,
    Path((count, money)): Path<(String, String)>,
) -> Result<Json<Confirmation>, Problem> {
    let seed = payment::Seed { users: ids::seed_count("n", &count)?, money: ids::amount("starting_money", &money)? };
    new_users(&payments, seed).await?;
    Ok(Json(Confirmation { msg: "Batch init for users successful" }))
}

/// Creates users `0` to `n - 1`, replacing existing ones.
pub(crate) async fn new_users(payments: &Caller<Payment>, seed: payment::Seed) -> Result<(), Problem> {
    send_to_all(payments, payment::Command { command: Some(payment::command::Command::Seed(seed)) }).await
}

async fn items(
    stock: Caller<Stock>,
    Path((count, pieces, price)): Path<(String, String, String)>,
) -> Result<Json<Confirmation>, Problem> {
    let seed = stock::Seed {
        items: ids::seed_count("n", &count)?,
        stock: ids::amount("starting_stock", &pieces)?,
        price: ids::amount("item_price", &price)?,
    };
    new_items(&stock, seed).await?;
    Ok(Json(Confirmation { msg: "Batch init for stock successful" }))
}

/// Creates items `0` to `n - 1`, replacing existing ones.
pub(crate) async fn new_items(stock: &Caller<Stock>, seed: stock::Seed) -> Result<(), Problem> {
    send_to_all(stock, stock::Command { command: Some(stock::command::Command::Seed(seed)) }).await
}

/// Sends a command to every partition of a service, and waits for all answers.
async fn send_to_all<S: Contract>(service: &Caller<S>, command: S::Command) -> Result<(), Problem> {
    let partitions =
        service.partitions()?.map(|number| service.in_partition(number).for_step(format!("seed {number}")));
    let partitions = Vec::from_iter(partitions);
    let replies = future::join_all(partitions.iter().map(|partition| partition.send(KEY, &command))).await;

    // Prefer a final problem to a temporary one. The node turns a temporary problem into `outcome-unknown` if some
    // partition has executed the command, so that the client repeats the request.
    replies.into_iter().filter_map(Result::err).min_by_key(Problem::is_temporary).map_or(Ok(()), Err)
}
