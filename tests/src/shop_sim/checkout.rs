//! Customers that order all the time. The answers they got must match the final state (INV-4 and INV-7 of
//! `node/shop/README.md`). [`Books`] checks that the services agree with each other.
use super::{
    run::{AnsweredCommand, Run},
    tally::Event,
};
use corduroy_log::{NodeId, world};
use corduroy_runtime::{
    Registry,
    calls::{CommandError, CommandOptions, Services},
    service::CommandId,
    testing::SimServices,
};
use corduroy_shop::{
    account::rules::Account, activity::rules::Activity, delivery::rules::Delivery, order::rules::Order,
    payment::rules::Payment, settings::Settings, stock::rules::Stock, testing::Books, voucher::rules::Voucher,
};
use corduroy_shop_proto::{order, payment, stock};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);
/// Number of users. Their ids are `0` to `11`.
pub const USERS: u64 = 12;
/// Number of items. Their ids are `0` to `5`.
pub const ITEMS: u64 = 6;
/// Price of every item, in cents.
pub const PRICE: i64 = 4;
/// Initial balance of each user, in cents.
pub(super) const INITIAL_BALANCE: i64 = 90;
/// Initial stock of each item.
pub(super) const INITIAL_STOCK: i64 = 45;
/// Number of checkouts that are repeated at the end of a run.
const REPEATED: usize = 20;

/// Adds the checkout services, with short deadlines. With a capacity, the saga also reserves a delivery slot.
pub fn services(node: Registry, capacity: Option<i64>) -> Registry {
    let settings = Settings {
        saga_timeout: 4 * SECOND,
        saga_release_wait: SECOND,
        delivery_capacity: capacity,
        ..Settings::default()
    };
    node.service_with(Order::new(settings.clone()), 2)
        .service_with(Payment, 2)
        .service_with(Stock, 2)
        .service_with(Delivery::new(settings.clone()), 1)
        .service_with(Voucher::new(settings.clone()), 2)
        .service_with(Activity::new(settings), 1)
        .service_with(Account, 2)
}

/// The answers that customers got for each order.
#[derive(Default)]
pub(super) struct Checkouts(Mutex<OrderAnswers>);

#[derive(Default)]
struct OrderAnswers {
    next: u64,
    checkouts: Vec<Arc<AnsweredCommand<Order>>>,
    /// Orders that exist, with the final status of those that were delivered or cancelled.
    orders: BTreeMap<String, Option<order::Status>>,
    unknown: u64,
}

fn order_command(command: order::command::Command) -> order::Command {
    order::Command { command: Some(command) }
}

fn checkout_command() -> order::Command {
    order_command(order::command::Command::Checkout(order::Checkout::default()))
}

fn cancel_command() -> order::Command {
    order_command(order::command::Command::Cancel(order::Cancel {}))
}

fn line(item: u64, quantity: i64) -> order::Line {
    order::Line { item: item.to_string(), quantity, price: Some(PRICE), quoted: false }
}

/// Creates [`USERS`] accounts with a balance, and [`ITEMS`] items with a stock. Both services have two partitions.
///
/// # Errors
/// If node 1 is down, or the accounts exist already.
pub async fn create_accounts_and_items(shop: &SimServices, money: i64, pieces: i64) -> Result<(), String> {
    let (users, items) = (shop.id(), shop.id());
    let seeded = shop.on(1, async move |services: Services| {
        for partition in 0..2 {
            // Each partition needs its own idempotency key.
            let of = |mut id: CommandId| {
                id.0[0] = partition as u8 + 1;
                CommandOptions::new(id)
            };
            let accounts = payment::Seed { users: USERS, money };
            let accounts = payment::Command { command: Some(payment::command::Command::Seed(accounts)) };
            services.command_to::<Payment>(partition, "seed", &accounts, &of(users)).await?;
            let shelves = stock::Seed { items: ITEMS, stock: pieces, price: PRICE };
            let shelves = stock::Command { command: Some(stock::command::Command::Seed(shelves)) };
            services.command_to::<Stock>(partition, "seed", &shelves, &of(items)).await?;
        }
        Ok::<_, CommandError>(())
    });
    let seeded = seeded.await.ok_or("node 1 does not run")?;
    seeded.map_err(|error| format!("cannot create users and items: {error}"))
}

/// The states of all services on a node.
pub(super) async fn books(shop: &SimServices, node: NodeId) -> Books {
    Books {
        orders: shop.aggregates::<Order>(node).await,
        payments: shop.aggregates::<Payment>(node).await,
        paid_otherwise: BTreeMap::new(),
        stock: shop.aggregates::<Stock>(node).await,
        vouchers: shop.aggregates::<Voucher>(node).await,
        days: shop.aggregates::<Activity>(node).await,
        customers: shop.aggregates::<Account>(node).await,
    }
}

impl Checkouts {
    fn answers(&self) -> MutexGuard<'_, OrderAnswers> {
        self.0.lock().expect("bookkeeping does not panic")
    }

    /// Runs a customer, which orders all the time.
    pub(super) async fn customer(self: Arc<Self>, run: Arc<Run>, number: u64) {
        while !run.is_over() {
            let count = {
                let mut answers = self.answers();
                answers.next += 1;
                answers.next
            };
            if count % 6 == 5 {
                self.order_value(&run, number, count).await;
            } else {
                self.order(&run, number, count).await;
            }
            run.sim().sleep(Duration::from_millis(40 + 5 * number)).await;
        }
    }

    /// Creates an order for an amount and marks it as delivered. Every second one earns a voucher.
    async fn order_value(&self, run: &Run, number: u64, count: u64) {
        let id = format!("order-{count}");
        let place = order::Place {
            customer: ((count * 7 + number) % USERS).to_string(),
            kind: order::Kind::Value.into(),
            net: if count.is_multiple_of(2) { 8_402 } else { 8_403 },
            ..order::Place::default()
        };
        if self.expect_success(run, &id, order::command::Command::Place(place), None).await {
            self.deliver(run, &id).await;
        }
    }

    async fn deliver(&self, run: &Run, id: &str) {
        let deliver = order::command::Command::MarkDelivered(order::MarkDelivered {});
        if self.expect_success(run, id, deliver, Some(order::Status::Delivered)).await {
            run.record(Event::Delivered);
        }
    }

    /// Sends a command that must not be refused. Returns `false` if the outcome is unknown.
    async fn expect_success(
        &self,
        run: &Run,
        id: &str,
        command: order::command::Command,
        ends: Option<order::Status>,
    ) -> bool {
        match run.track(run.shop.command::<Order>(id, &order_command(command))).await {
            Ok(_) => {
                run.answered();
                self.answers().orders.insert(id.to_owned(), ends);
                return true;
            }
            Err(CommandError::Refused(refusal)) => run.fail(format_args!("{id}: {}", refusal.value)),
            Err(_) => self.unknown(run),
        }
        false
    }

    async fn order(&self, run: &Arc<Run>, number: u64, count: u64) {
        let id = format!("order-{count}");
        let place = order::Place {
            customer: ((count * 7 + number) % USERS).to_string(),
            lines: vec![line(count % ITEMS, 1 + (count % 3) as i64), line((count / 2 + number) % ITEMS, 1)],
            needs_delivery: count.is_multiple_of(2),
            ..order::Place::default()
        };
        if !self.expect_success(run, &id, order::command::Command::Place(place), None).await {
            return;
        }
        let cancelling = (count % 5 == 4).then(|| {
            let (run, id) = (run.clone(), id.clone());
            world::spawn(async move { run.shop.command::<Order>(&id, &cancel_command()).await.is_ok() })
        });
        let ticket = run.shop.id();
        let outcome = match run.track(run.shop.command_as::<Order>(ticket, &id, &checkout_command())).await {
            Ok(answered) => {
                run.record(Event::Confirmed);
                Some(Ok(answered.value))
            }
            Err(CommandError::Refused(refusal)) => {
                let name = refusal.value.name().to_owned();
                match name.as_str() {
                    "out-of-credit" => run.record(Event::OutOfCredit),
                    "out-of-stock" => run.record(Event::OutOfStock),
                    "checkout-timeout" => run.record(Event::TimedOut),
                    _ => {}
                }
                Some(Err(name))
            }
            Err(_) => None,
        };
        let is_paid = matches!(outcome, Some(Ok(_)));
        match outcome {
            Some(answer) => {
                run.answered();
                let asked = AnsweredCommand { id: ticket, key: id.clone(), command: checkout_command(), answer };
                self.answers().checkouts.push(Arc::new(asked));
            }
            None => self.unknown(run),
        }
        if let Some(cancelling) = cancelling
            && cancelling.await == Ok(true)
        {
            self.answers().orders.insert(id.clone(), Some(order::Status::Cancelled));
            run.record(Event::Cancelled);
        }
        if is_paid && count % 6 == 1 {
            self.deliver(run, &id).await;
        }
    }

    fn unknown(&self, run: &Run) {
        run.record(Event::Unknown);
        let mut answers = self.answers();
        answers.unknown += 1;
        let unknown = answers.unknown;
        drop(answers);
        run.check(unknown < 30, || format!("{unknown} commands have an unknown outcome"));
    }

    /// Repeats checkouts from all over the run.
    pub(super) async fn repeat(&self, run: &Run) {
        let checkouts = self.answers().checkouts.clone();
        let step = (checkouts.len() / REPEATED).max(1);
        for (turn, checkout) in (0..).zip(checkouts.iter().step_by(step)) {
            run.repeat(run.node(turn), checkout, &cancel_command()).await;
        }
    }

    /// Checks the state of every node, and compares it with the answers.
    pub(super) async fn judge(&self, run: &Run) {
        for node in run.nodes() {
            let books = books(&run.shop, node).await;
            run.record_many(Event::VoucherIssued, books.vouchers.len() as u64);
            if let Some(error) = books.error() {
                run.fail(format_args!("on node {node} {error}"));
            }
            let is_given = books.payments.values().all(|account| account.deposited == INITIAL_BALANCE)
                && books.items().all(|(_, item)| item.added == INITIAL_STOCK);
            run.check(is_given, || {
                format!("node {node} has another total balance or stock than was created: {books:?}")
            });
            self.judge_orders(run, &books);
        }
    }

    fn judge_orders(&self, run: &Run, books: &Books) {
        let statuses: BTreeMap<&str, order::Status> = books.orders().map(|(id, order)| (id, order.status())).collect();
        let answers = self.answers();
        for (order, ended) in &answers.orders {
            let status = statuses.get(order.as_str());
            run.check(status.is_some() && ended.is_none_or(|ended| Some(&ended) == status), || {
                format!("{order} is {status:?}, but its customer was told that it exists, with final status {ended:?} (INV-7)")
            });
        }
        for checkout in &answers.checkouts {
            let (order, answer) = (&checkout.key, &checkout.answer);
            let status = statuses.get(order.as_str());
            let confirmed = matches!(status, Some(order::Status::Confirmed | order::Status::Delivered));
            run.check(answer.is_ok() == confirmed, || {
                format!("{order} is confirmed: {confirmed}, but the checkout returned {answer:?} (INV-4)")
            });
        }
    }
}
