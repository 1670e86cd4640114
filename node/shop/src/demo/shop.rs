//! The demo's HTTP client for the shop: creates users with credit and items with stock, refills them, and sums up what is left.
use super::stats::Stats;
use crate::measure::audit::Amounts;
use corduroy::cli::{Failure, HttpClient, HttpRequest, HttpResponse};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;
use std::{sync::Arc, time::Duration};

/// Timeout of one request, retries included. Longer than any failover.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of concurrent requests that create users and items.
const CONCURRENCY: usize = 16;

/// Credit of a new user in cents. A user whose credit does not suffice gets the same again.
const CREDIT: i64 = 50_000;
/// Prices of the items, in multiples of [`PRICE_STEP`].
const PRICES: std::ops::RangeInclusive<i64> = 1..=12;
/// Difference between two prices, in cents.
const PRICE_STEP: i64 = 495;

/// An item of the shop.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub(super) id: String,
    /// Number of pieces at the start. The same number is added when there are too few.
    pub(super) restock: i64,
}

/// The shop. Clones share the same users and items.
#[derive(Clone)]
pub(super) struct Shop {
    http: HttpClient,
    pub(super) users: Arc<Vec<String>>,
    pub(super) items: Arc<Vec<Item>>,
}

impl Shop {
    /// Creates a user per customer, and the items.
    pub(super) async fn open(http: HttpClient, customers: u32, stats: &Stats) -> Result<Self, Failure> {
        let shop = Shop { http, users: Arc::default(), items: Arc::default() };

        let users = stream::iter(0..customers).map(|number| shop.create_user(number, stats));
        let users = users.buffer_unordered(CONCURRENCY).try_collect::<Vec<_>>();
        let items = stream::iter(PRICES).map(|price| shop.create_item(price, stats));
        let items = items.buffer_unordered(CONCURRENCY).try_collect::<Vec<_>>();
        let (users, items) = tokio::try_join!(users, items).map_err(Failure::refused)?;

        Ok(Shop { users: users.into(), items: items.into(), ..shop })
    }

    /// Creates a user with credit, and returns its id.
    async fn create_user(&self, number: u32, stats: &Stats) -> Result<String, Failure> {
        let id = self.create(number as usize, "/payment/create_user", "user_id").await?;
        self.add_credit(&id, stats).await?;
        Ok(id)
    }

    /// Creates an item with stock. `price` is in multiples of [`PRICE_STEP`].
    async fn create_item(&self, price: i64, stats: &Stats) -> Result<Item, Failure> {
        let path = format!("/stock/item/create/{}", price * PRICE_STEP);
        let id = self.create(price as usize, &path, "item_id").await?;

        // The cheapest item is often out of stock.
        let item = Item { id, restock: if price == *PRICES.start() { 20 } else { 1000 } };
        self.add_pieces(&item, stats).await?;
        Ok(item)
    }

    /// Sends a request under a new idempotency key until a node gives a final response. Begins with node number `node`.
    pub(super) async fn request(
        &self,
        node: usize,
        method: &'static str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<HttpResponse, Failure> {
        let key = uuid::Uuid::now_v7().to_string();
        let key = (method != "GET").then_some(&*key);
        let body = body.map(|body| body.to_string().into());
        let request = HttpRequest { method, path, key, body, ..HttpRequest::default() };
        self.http.send(node, &request, REQUEST_TIMEOUT).await.map_err(Failure::refused)
    }

    /// Like [`Shop::request`], for requests that must succeed. Returns the body.
    pub(super) async fn request_ok(&self, node: usize, method: &'static str, path: &str) -> Result<Value, Failure> {
        self.request(node, method, path, None).await?.success(path).map_err(Failure::refused)
    }

    /// Creates a user or an item, and returns its id from the field `id` of the response.
    async fn create(&self, node: usize, path: &str, id: &str) -> Result<String, Failure> {
        let created = self.request_ok(node, "POST", path).await?;
        created[id].as_str().map(str::to_owned).ok_or_else(|| Failure::refused(format!("{path}: no {id} in {created}")))
    }

    pub(super) async fn add_credit(&self, user: &str, stats: &Stats) -> Result<(), Failure> {
        self.request_ok(0, "POST", &format!("/payment/add_funds/{user}/{CREDIT}")).await?;
        stats.record_added(Amounts { money: CREDIT, pieces: 0 });
        Ok(())
    }

    pub(super) async fn add_pieces(&self, item: &Item, stats: &Stats) -> Result<(), Failure> {
        self.request_ok(0, "POST", &format!("/stock/add/{}/{}", item.id, item.restock)).await?;
        stats.record_added(Amounts { money: 0, pieces: item.restock });
        Ok(())
    }

    /// The credit of all users and the stock of all items, now.
    pub(super) async fn remaining(&self) -> Result<Amounts, Failure> {
        let users = self.users.iter().map(|user| format!("/payment/find_user/{user}"));
        let items = self.items.iter().map(|item| format!("/stock/find/{}", item.id));
        let money = self.http.sum(users, "credit", REQUEST_TIMEOUT).await.map_err(Failure::refused)?;
        let pieces = self.http.sum(items, "stock", REQUEST_TIMEOUT).await.map_err(Failure::refused)?;
        Ok(Amounts { money, pieces })
    }
}
