//! A load of customers who place and check out orders.
use corduroy_log::world::{self, Tasks};
use corduroy_runtime::testing::SimServices;
use corduroy_shop::order::rules::Order;
use corduroy_shop_proto::order;
use corduroy_tests::shop_sim::{ITEMS, PRICE, USERS};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

/// The customers, and the results they got. Clones share their state.
#[derive(Clone, Default)]
pub struct Customers {
    stopped: Arc<AtomicBool>,
    /// Number of the next order.
    next: Arc<AtomicU64>,
    confirmed: Arc<AtomicU64>,
    /// Ids of the acknowledged orders, by customer.
    placed: Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>,
}

type Task = <Tasks as openraft_rt::AsyncRuntime>::JoinHandle<()>;

impl Customers {
    /// Starts four tasks that order one after the other.
    pub fn start(&self, shop: &SimServices) -> Vec<Task> {
        (0..4).map(|number| world::spawn(self.clone().place_orders(shop.clone(), number))).collect()
    }

    /// Stops the tasks after their current order.
    pub async fn stop(&self, tasks: Vec<Task>) {
        self.stopped.store(true, Ordering::Relaxed);
        for task in tasks {
            task.await.unwrap();
        }
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// Number of successful checkouts.
    pub fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Relaxed)
    }

    /// Ids of the acknowledged orders of a customer.
    pub fn placed(&self, customer: &str) -> BTreeSet<String> {
        self.placed.lock().unwrap().get(customer).cloned().unwrap_or_default()
    }

    async fn place_orders(self, shop: SimServices, number: u64) {
        let sim = shop.logs().sim().clone();
        let command = |command| order::Command { command: Some(command) };
        let line =
            |item: u64, quantity| order::Line { item: item.to_string(), quantity, price: Some(PRICE), quoted: false };
        while !self.is_stopped() {
            let count = self.next.fetch_add(1, Ordering::Relaxed);
            let id = format!("order-{count}");
            let customer = ((count * 7 + number) % USERS).to_string();
            let place = order::command::Command::Place(order::Place {
                customer: customer.clone(),
                lines: vec![line(count % ITEMS, 1 + (count % 3) as i64), line((count / 2 + number) % ITEMS, 1)],
                needs_delivery: count.is_multiple_of(2),
                ..order::Place::default()
            });
            if shop.command::<Order>(&id, &command(place)).await.is_err() {
                continue;
            }
            self.placed.lock().unwrap().entry(customer).or_default().insert(id.clone());
            let checkout = order::command::Command::Checkout(order::Checkout::default());
            if shop.command::<Order>(&id, &command(checkout)).await.is_ok() {
                self.confirmed.fetch_add(1, Ordering::Relaxed);
            }
            sim.sleep(Duration::from_millis(100 + number)).await;
        }
    }
}
