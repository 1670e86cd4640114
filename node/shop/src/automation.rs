//! Test fixtures for applications that are built on the shop: set up products and accounts, and clean up afterwards.
//! The routes are served only with `automation.enabled`.
//!
//! Each route runs ordinary commands, whose idempotency keys are derived from that of the request. So a request that is
//! repeated with the same key has no further effect.
use crate::{
    ids,
    order::{lookup::into_order, rules::Order},
    payment::{http::send as send_to_payment, rules::Payment},
    problems, seeds,
    stock::{
        http::{into_item, send as send_to_stock},
        rules::Stock,
    },
};
use corduroy::{Contract, ProblemKind, prelude::*};
use corduroy_shop_proto::{order, payment, stock};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use order::Status;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Commands in flight at a time.
const AT_ONCE: usize = 64;
/// Aggregates that are read at a time.
const CHUNK: u32 = 1000;

pub(crate) fn routes() -> Routes {
    const SEED: &str = r#"{"products":[{"productId":"PRODUCT_001","price":10,"quantity":10}],
        "accounts":[{"customerId":"CUSTOMER_001","credit":1000}]}"#;
    let ready = get(ready)
        .summary("Check that the node is ready for tests")
        .json::<Ready>(StatusCode::OK, "ready")
        .refuses(&["not-found"]);
    let seed = post(seed)
        .summary("Set the stock and credit for a test, replacing existing values")
        .optional_body::<Seed>()
        .example(SEED)
        .json::<Seed>(StatusCode::OK, "the new values")
        .refuses(&["price-changed", "rule-violated"]);
    let clear = delete(clear)
        .summary("Remove all stock and credit, and cancel open orders")
        .json::<Changes>(StatusCode::OK, "the number of changes");

    Routes::new()
        .route("/automation-testing/ready", ready)
        .route("/automation-testing/seed", seed)
        .route("/automation-testing/all", clear)
        .needs(Right::Admin)
}

/// Products and accounts that a test needs.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct Seed {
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
async fn ready(orders: Caller<Order>, payments: Caller<Payment>, stock: Caller<Stock>) -> Result<Json<Ready>, Problem> {
    let reads = async {
        stock.get("any").await?;
        payments.get("any").await?;
        orders.get("any").await
    };
    match reads.await {
        Ok(_) => Ok(Json(Ready { ready: true })),
        Err(problem) => Err(Problem::new(ProblemKind::NOT_FOUND, format!("not ready yet: {problem}"))),
    }
}

/// Sets the stock and the credit of the given products and accounts, and creates those that do not exist.
async fn seed(
    payments: Caller<Payment>,
    stock: Caller<Stock>,
    seed: Option<Json<Seed>>,
) -> Result<Json<Seed>, Problem> {
    let Json(seed) = seed.unwrap_or_default();
    for (at, product) in seed.products.iter().enumerate() {
        ids::id(&format!("products[{at}].productId"), &product.product_id)?;
        ids::not_negative(&format!("products[{at}].price"), product.price)?;
        ids::not_negative(&format!("products[{at}].quantity"), product.quantity)?;
    }
    for (at, account) in seed.accounts.iter().enumerate() {
        ids::id(&format!("accounts[{at}].customerId"), &account.customer_id)?;
        ids::not_negative(&format!("accounts[{at}].credit"), account.credit)?;
    }

    let products = seed.products.clone().into_iter().map(|product| set_stock(&stock, product));
    stream::iter(products).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    let accounts = seed.accounts.clone().into_iter().map(|account| set_credit(&payments, account));
    stream::iter(accounts).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    Ok(Json(seed))
}

/// Creates a product if needed, and sets its free stock.
async fn set_stock(stock: &Caller<Stock>, Product { product_id: id, price, quantity }: Product) -> Result<(), Problem> {
    use stock::command::Command;
    let create = Command::Create(stock::Create { price });
    let item = send_to_stock(&stock.for_step(format!("create {id}")), &id, create).await?;
    if item.price != price {
        let problem =
            Problem::new(problems::PRICE_CHANGED, "the product exists with another price, which cannot be changed");
        return Err(problem.with("itemId", id).with("price", item.price));
    }

    let change = match quantity - item.free {
        0 => return Ok(()),
        more @ 1.. => Command::Add(more),
        less => Command::Subtract(-less),
    };
    send_to_stock(&stock.for_step(format!("fill {id}")), &id, change).await.map(drop)
}

/// Creates an account if needed, and sets its available credit.
async fn set_credit(payments: &Caller<Payment>, Account { customer_id: id, credit }: Account) -> Result<(), Problem> {
    use payment::{Amount, command::Command};
    let open = send_to_payment(&payments.for_step(format!("open {id}")), &id, Command::Open(payment::Open {})).await?;

    let change = match credit - open.available {
        0 => return Ok(()),
        more @ 1.. => Command::AddFunds(Amount { amount: more }),
        less => Command::Pay(Amount { amount: -less }),
    };
    send_to_payment(&payments.for_step(format!("fill {id}")), &id, change).await.map(drop)
}

/// Removes all free stock and all available credit, and cancels unpaid orders. Orders that were created in bulk (a batch init, see
/// `seeds.rs`) and have not changed since are not cancelled. Orders, accounts and products stay in the log, so their ids stay in use.
async fn clear(
    orders: Caller<Order>,
    payments: Caller<Payment>,
    stock: Caller<Stock>,
) -> Result<Json<Changes>, Problem> {
    let cancelled = send_to_each(&orders, |state| {
        let is_open = matches!(into_order(state)?.status(), Status::Open | Status::Reserving | Status::Releasing);
        is_open.then_some(order::Command { command: Some(order::command::Command::Cancel(order::Cancel {})) })
    });
    let cancelled = cancelled.await?;

    // Users and items of a batch init that have not changed since are not stored one by one, so a scan does not find
    // them. Another batch init replaces them.
    if let Some(users) = payments.partition_state(0).await?.seeds.iter().map(|range| range.users).max() {
        seeds::new_users(&payments, payment::Seed { users, money: 0 }).await?;
    }
    if let Some(range) = stock.partition_state(0).await?.seeds.iter().max_by_key(|range| range.items) {
        seeds::new_items(&stock, stock::Seed { items: range.items, stock: 0, price: range.price }).await?;
    }

    let accounts = send_to_each(&payments, |account| {
        let command = payment::command::Command::Pay(payment::Amount { amount: account.available });
        (account.available > 0).then_some(payment::Command { command: Some(command) })
    });
    let accounts = accounts.await?;
    let products = send_to_each(&stock, |state| {
        let free = into_item(state)?.free;
        (free > 0).then_some(stock::Command { command: Some(stock::command::Command::Subtract(free)) })
    });
    Ok(Json(Changes { orders: cancelled, accounts, products: products.await? }))
}

/// Sends to each aggregate of a service the command that `command` returns for its state, if any. Returns their number.
async fn send_to_each<S: Contract>(
    service: &Caller<S>,
    command: fn(S::State) -> Option<S::Command>,
) -> Result<usize, Problem> {
    let mut count = 0;
    let mut next = Some(String::new());
    while let Some(after) = next {
        let page = service.list("", after, CHUNK).await?;
        let commands = Vec::from_iter(page.rows.into_iter().filter_map(|row| Some((row.key, command(row.state)?))));
        count += commands.len();
        next = page.next;

        let replies = commands.into_iter().map(|(key, command)| async move {
            service.for_step(format!("clear {key}")).send(&key, &command).await.map(drop)
        });
        stream::iter(replies).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    }
    Ok(count)
}

#[derive(Serialize, JsonSchema)]
struct Ready {
    ready: bool,
}

#[derive(Serialize, JsonSchema)]
struct Changes {
    orders: usize,
    accounts: usize,
    products: usize,
}
