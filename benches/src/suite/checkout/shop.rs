//! Creates users, items and orders, and checks the sums at the end.
use super::load::Results;
use crate::suite::cluster::Cluster;
use corduroy::cli::{Failure, HttpClient, HttpRequest};
use std::time::Duration;

/// Initial credit of each user in cents, initial stock of each item, and price of an item in cents.
const MONEY: i64 = 1_000_000_000;
const PIECES: i64 = 1_000_000_000;
const PRICE: i64 = 3;
/// Timeout of one request before or after the measurement.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A shop with equal numbers of users and items. Each order has two items.
pub(super) struct Shop {
    pub(super) http: HttpClient,
    users: u64,
}

impl Shop {
    pub(super) async fn open(cluster: &Cluster, users: u64, orders: u64) -> Result<Self, Failure> {
        let http = cluster.http_client()?;
        let shop = Shop { http, users };
        let init = [
            format!("/payment/batch_init/{users}/{MONEY}"),
            format!("/stock/batch_init/{users}/{PIECES}/{PRICE}"),
            format!("/orders/batch_init/{orders}/{users}/{users}/{PRICE}"),
        ];
        for (number, path) in init.iter().enumerate() {
            let key = format!("bench-init-{number}");
            let answered = shop.http.send(number, &HttpRequest::post(path, &key), TIMEOUT).await;
            answered.map_err(Failure::refused)?.0.success(path).map_err(Failure::refused)?;
        }
        Ok(shop)
    }

    /// Returns the cents and items that are missing, given the number of confirmed checkouts. Both must be 0.
    pub(super) async fn count(&self, results: &Results) -> Result<(i64, i64), Failure> {
        let confirmed = results.confirmed as i64;
        let credits = self.sum("/payment/find_user", "credit").await?;
        let pieces = self.sum("/stock/find", "stock").await?;
        let users = self.users as i64;
        Ok((users * MONEY - 2 * PRICE * confirmed - credits, users * PIECES - 2 * confirmed - pieces))
    }

    /// Sums up a field over all users or items.
    async fn sum(&self, path: &str, field: &str) -> Result<i64, Failure> {
        let paths = (0..self.users).map(|id| format!("{path}/{id}"));
        self.http.sum(paths, field, TIMEOUT).await.map_err(Failure::refused)
    }
}
