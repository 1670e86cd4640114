//! The simulated customers. Each one sends its requests one after the other, with pauses between its visits.
//!
//! ```text
//! read items ─▶ create order ─▶ add items ─▶ check out ─┬─▶ paid ─▶ half: mark as delivered ─▶ later: redeem voucher
//!                                                       └─▶ refused: add the credit or the stock that was missing
//! ```
use super::{shop::Shop, stats::Stats};
use corduroy::cli::{Failure, HttpResponse};
use rand::random_range;
use serde_json::{Value, json};
use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    task::{JoinError, JoinSet},
    time::sleep,
};

/// Pause between two visits of a customer, in milliseconds.
const PAUSE: std::ops::Range<u64> = 50..250;

/// All simulated customers, each of which is a task.
pub(super) struct Customers {
    tasks: JoinSet<Result<(), Failure>>,
    /// Tells the customers to stop after their current visit.
    stopping: Arc<AtomicBool>,
}

impl Customers {
    /// Starts a customer for each user of the shop.
    pub(super) fn start(shop: &Shop, stats: &Arc<Stats>) -> Self {
        let mut customers = Customers { tasks: JoinSet::new(), stopping: Arc::default() };
        for (number, user) in shop.users.iter().enumerate() {
            let mut customer = Customer {
                shop: shop.clone(),
                stats: stats.clone(),
                user: user.clone(),
                node: number,
                delivered: None,
            };
            let stopping = customers.stopping.clone();
            customers.tasks.spawn(async move {
                while !stopping.load(Ordering::Relaxed) {
                    customer.visit().await?;
                    sleep(Duration::from_millis(random_range(PAUSE))).await;
                }
                Ok(())
            });
        }
        customers
    }

    /// Waits until all customers have finished their current visit.
    pub(super) async fn stop(mut self) -> Result<(), Failure> {
        self.stopping.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            outcome(ended)?;
        }
        Ok(())
    }

    /// Resolves when a customer gets an unexpected response.
    pub(super) async fn failure(&mut self) -> Failure {
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(failure) = outcome(ended) {
                return failure;
            }
        }
        pending().await
    }
}

fn outcome(ended: Result<Result<(), Failure>, JoinError>) -> Result<(), Failure> {
    let ended = ended.map_err(|error| Failure::refused(format!("a customer failed: {error}")))?;
    ended.map_err(|why| Failure::refused(format!("a customer got an unexpected response: {why}")))
}

struct Customer {
    shop: Shop,
    stats: Arc<Stats>,
    user: String,
    /// Number of the last node that got a request. The next request goes to the next node.
    node: usize,
    /// Order that was delivered at the last visit. The order may have earned a voucher.
    delivered: Option<String>,
}

impl Customer {
    async fn visit(&mut self) -> Result<(), Failure> {
        if let Some(order) = self.delivered.take() {
            self.redeem(&order).await?;
        }

        let items = self.shop.items.clone();
        let some_item = || &items[random_range(0..items.len())];
        for _ in 0..random_range(1..4) {
            self.request_ok("GET", &format!("/stock/find/{}", some_item().id)).await?;
        }

        let created = self.request_ok("POST", &format!("/orders/create/{}", self.user)).await?;
        let order = created["order_id"]
            .as_str()
            .ok_or_else(|| Failure::refused(format!("an order without an id: {created}")))?;
        self.stats.record_response(order);
        for _ in 0..random_range(1..4) {
            let path = format!("/orders/addItem/{order}/{}/{}", some_item().id, random_range(1..3));
            self.request_ok("POST", &path).await?;
            self.stats.record_response(order);
        }

        if self.check_out(order).await? && random_range(0..2) == 0 {
            self.request_ok("POST", &format!("/orders/deliver/{order}")).await?;
            self.stats.record_delivered();
            self.delivered = Some(order.to_owned());
        }
        Ok(())
    }

    /// Checks out an order. Returns whether it is paid now.
    async fn check_out(&mut self, order: &str) -> Result<bool, Failure> {
        let path = format!("/orders/checkout/{order}");
        let began = Instant::now();
        let response = self.request("POST", &path, None).await?;
        self.stats.record_response(order);

        let problem = response.problem();
        match (response.status, problem) {
            (200, _) => {
                self.stats.record_paid(order, began.elapsed());
                return Ok(true);
            }
            (409, "out-of-credit") => self.shop.add_credit(&self.user, &self.stats).await?,
            (409, "out-of-stock") => {
                let short = self.shop.items.iter().find(|item| response.body["itemId"] == item.id.as_str());
                self.shop
                    .add_pieces(short.ok_or_else(|| Failure::refused(response.unexpected(&path)))?, &self.stats)
                    .await?;
            }
            // A service did not answer in time, and the checkout was rolled back.
            (409, "checkout-timeout") => {}
            _ => return Err(Failure::refused(response.unexpected(&path))),
        }

        self.stats.record_refused(problem, began.elapsed());
        Ok(false)
    }

    /// Redeems the vouchers that an order has earned.
    async fn redeem(&mut self, order: &str) -> Result<(), Failure> {
        let found = self.request_ok("GET", &format!("/orders/detail/{order}")).await?;
        let codes = found["vouchers"].as_array().into_iter().flatten().filter_map(|voucher| voucher["code"].as_str());
        for code in codes {
            let path = format!("/vouchers/{code}/redeem");
            let body = json!({ "customerId": self.user });
            self.request("POST", &path, Some(&body)).await?.success(&path).map_err(Failure::refused)?;
            self.stats.record_redeemed();
        }
        Ok(())
    }

    /// Like [`Customer::request`], for requests that must succeed. Returns the body.
    async fn request_ok(&mut self, method: &'static str, path: &str) -> Result<Value, Failure> {
        self.request(method, path, None).await?.success(path).map_err(Failure::refused)
    }

    /// Sends a request to the next node, and retries it until there is a final response.
    async fn request(
        &mut self,
        method: &'static str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<HttpResponse, Failure> {
        self.node += 1;
        let response = self.shop.request(self.node, method, path, body).await?;
        self.stats.record_request();
        Ok(response)
    }
}
