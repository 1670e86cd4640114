//! Test fixtures for applications that are built on the shop: set up products and accounts, and clean up afterwards.
//! The routes are served only with `automation.enabled`.
//!
//! Each route runs ordinary commands, whose idempotency keys are derived from that of the request. So a request that is
//! repeated with the same key has no further effect.
use crate::{ids, order::rules::Order, payment::rules::Payment, seeds, stock::rules::Stock};
use corduroy_node::{
    http::{Answer, Call, HttpCall, Problem, idempotency, partition_name},
    service::Service,
};
use corduroy_shop_proto::{order, payment, stock};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use order::Status;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Commands in flight at a time.
const AT_ONCE: usize = 64;
/// Aggregates that are read at a time.
const CHUNK: u32 = 1000;

/// Products and accounts that a test needs.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Seed {
    #[serde(default)]
    products: Vec<Product>,
    #[serde(default)]
    accounts: Vec<Account>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Product {
    product_id: String,
    price: i64,
    quantity: i64,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Account {
    customer_id: String,
    credit: i64,
}

impl Default for Seed {
    fn default() -> Self {
        let product = |id: &str, quantity, price| Product { product_id: id.into(), price, quantity };
        Seed {
            products: vec![product("PRODUCT_001", 10, 10), product("PRODUCT_002", 15, 5)],
            accounts: vec![Account { customer_id: "CUSTOMER_001".into(), credit: 1000 }],
        }
    }
}

/// Succeeds once the services for orders, payment and stock answer reads.
pub(crate) async fn ready(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let reads = async {
        request.call.get::<Stock>("any").await?;
        request.call.get::<Payment>("any").await?;
        request.call.get::<Order>("any").await
    };
    match reads.await {
        Ok(_) => Ok(Answer::json(&Ready { ready: true })),
        Err(problem) => Err(Problem::new("not-found", format!("not ready yet: {problem}"))),
    }
}

/// Sets the stock and the credit of the given products and accounts, and creates those that do not exist.
pub(crate) async fn seed(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let seed: Seed = request.json_or_default()?;
    for (at, product) in seed.products.iter().enumerate() {
        ids::id(&format!("products[{at}].productId"), &product.product_id)?;
        ids::not_negative(&format!("products[{at}].price"), product.price)?;
        ids::not_negative(&format!("products[{at}].quantity"), product.quantity)?;
    }
    for (at, account) in seed.accounts.iter().enumerate() {
        ids::id(&format!("accounts[{at}].customerId"), &account.customer_id)?;
        ids::not_negative(&format!("accounts[{at}].credit"), account.credit)?;
    }
    let products = seed.products.clone().into_iter().map(|product| set_stock(&request.call, product));
    stream::iter(products).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    let accounts = seed.accounts.clone().into_iter().map(|account| set_credit(&request.call, account));
    stream::iter(accounts).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    Ok(Answer::json(&seed))
}

/// Executes one of the commands of a request. `step` tells apart the commands that the request runs on the same `key`.
async fn execute<S: Service>(call: &Call, step: &str, key: &str, command: &S::Command) -> Result<S::Reply, Problem> {
    let id = idempotency::derived(call.command_id(S::NAME), &format!("{step} {key}"));
    let partition = call.partition_of::<S>(key)?;
    let reply = call.command_as::<S>(id, partition, key, command).await;
    reply.map(|reply| reply.value).map_err(|error| Problem::of_command(&error, &partition_name::<S>(partition)))
}

/// Creates a product if needed, and sets its free stock.
async fn set_stock(call: &Call, product: Product) -> Result<(), Problem> {
    use stock::command::Command;
    let Product { product_id, price, quantity } = &product;
    let send = |step, command| async move {
        execute::<Stock>(call, step, product_id, &stock::Command { command: Some(command) }).await
    };
    let item = send("create", Command::Create(stock::Create { price: *price })).await?;
    if item.price != *price {
        let problem = Problem::new("price-changed", "the product exists with another price, which cannot be changed");
        return Err(problem.with("itemId", product_id.as_str()).with("price", item.price));
    }
    match quantity - item.free {
        0 => {}
        more if more > 0 => drop(send("fill", Command::Add(more)).await?),
        less => drop(send("fill", Command::Subtract(-less)).await?),
    }
    Ok(())
}

/// Creates an account if needed, and sets its available credit.
async fn set_credit(call: &Call, account: Account) -> Result<(), Problem> {
    use payment::{Amount, command::Command};
    let Account { customer_id, credit } = &account;
    let send = |step, command| async move {
        execute::<Payment>(call, step, customer_id, &payment::Command { command: Some(command) }).await
    };
    let open = send("open", Command::Open(payment::Open {})).await?;
    match credit - open.available {
        0 => {}
        more if more > 0 => drop(send("fill", Command::AddFunds(Amount { amount: more })).await?),
        less => drop(send("fill", Command::Pay(Amount { amount: -less })).await?),
    }
    Ok(())
}

/// Removes all free stock and all available credit, and cancels unpaid orders. Orders of a batch init that have not
/// changed since are not cancelled. Orders, accounts and products stay in the log, so their ids stay in use.
pub(crate) async fn clear(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let call = &request.call;
    let orders = execute_on_all::<Order>(call, |id, state| {
        let Some(order::state::State::Order(order)) = state.state else { return None };
        let is_open = matches!(order.status(), Status::Open | Status::Reserving | Status::Releasing);
        let cancel = order::command::Command::Cancel(order::Cancel {});
        is_open.then_some((id, order::Command { command: Some(cancel) }))
    });
    let orders = orders.await?;
    // Users and items of a batch init that have not changed since are not stored one by one, so a scan does not find
    // them. Another batch init replaces them.
    let kept = call.partition_state::<Payment>(0).await?;
    if let Some(users) = kept.seeds.iter().map(|range| range.users).max() {
        seeds::new_users(call, payment::Seed { users, money: 0 }).await?;
    }
    let kept = call.partition_state::<Stock>(0).await?;
    if let Some(range) = kept.seeds.iter().max_by_key(|range| range.items) {
        seeds::new_items(call, stock::Seed { items: range.items, stock: 0, price: range.price }).await?;
    }
    let users = execute_on_all::<Payment>(call, |id, account| {
        let command = payment::command::Command::Pay(payment::Amount { amount: account.available });
        (account.available > 0).then_some((id, payment::Command { command: Some(command) }))
    });
    let users = users.await?;
    let items = execute_on_all::<Stock>(call, |id, state| {
        let Some(stock::state::State::Item(item)) = state.state else { return None };
        let command = stock::command::Command::Subtract(item.free);
        (item.free > 0).then_some((id, stock::Command { command: Some(command) }))
    });
    Ok(Answer::json(&Changes { orders, accounts: users, products: items.await? }))
}

/// Executes on each aggregate of a service the command that `command` returns for it, if any. Returns their number.
async fn execute_on_all<S: Service>(
    call: &Call,
    command: impl Fn(String, S::State) -> Option<(String, S::Command)>,
) -> Result<usize, Problem> {
    let mut count = 0;
    for partition in 0..call.partitions::<S>()? {
        let mut after = Some(String::new());
        while let Some(behind) = after.take() {
            let (found, more) = call.scan::<S>(partition, "", &behind, CHUNK).await?;
            after = found.last().map(|(key, _)| key.clone()).filter(|_| more);
            let commands: Vec<_> = found.into_iter().filter_map(|(key, state)| command(key, state)).collect();
            count += commands.len();
            let executions = commands
                .into_iter()
                .map(|(key, command)| async move { execute::<S>(call, "clear", &key, &command).await.map(drop) });
            stream::iter(executions).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        }
    }
    Ok(count)
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Ready {
    ready: bool,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Changes {
    orders: usize,
    accounts: usize,
    products: usize,
}
