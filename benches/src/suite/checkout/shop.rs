//! Creates users, items and orders, and audits the books at the end.
use super::load::Results;
use crate::suite::cluster::Cluster;
use corduroy::cli::{Failure, HttpClient, HttpRequest};
use corduroy_shop::measure::audit::{Amounts, AuditResult, Expectation, Ledger};
use std::time::{Duration, Instant};

/// Initial credit of each user in cents, initial stock of each item, and price of an item in cents.
const MONEY: i64 = 1_000_000_000;
const PIECES: i64 = 1_000_000_000;
const PRICE: i64 = 3;
/// Timeout of one request before or after the measurement.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A shop with equal numbers of users and items. Each order has two items.
pub(in crate::suite) struct Shop {
    pub(in crate::suite) http: HttpClient,
    users: u64,
}

impl Shop {
    pub(in crate::suite) async fn open(cluster: &Cluster, users: u64, orders: u64) -> Result<Self, Failure> {
        let http = cluster.http_client()?;
        let shop = Shop { http, users };
        let init = [
            format!("/payment/batch_init/{users}/{MONEY}"),
            format!("/stock/batch_init/{users}/{PIECES}/{PRICE}"),
            format!("/orders/batch_init/{orders}/{users}/{users}/{PRICE}"),
        ];
        for (number, path) in init.iter().enumerate() {
            let key = format!("bench-init-{number}");
            let began = Instant::now();
            let answered = shop.http.send(number, &HttpRequest::post(path, &key), TIMEOUT).await;
            answered.map_err(Failure::refused)?.success(path).map_err(Failure::refused)?;
            eprintln!("{path} took {:.1?}", began.elapsed());
        }
        Ok(shop)
    }

    /// Compares the logs with the confirmed checkouts, and with the credit and stock that are left.
    pub(in crate::suite) async fn audit(&self, cluster: &Cluster, results: &Results) -> Result<AuditResult, Failure> {
        eprintln!("auditing the books");
        let ledger = Ledger::read(cluster).await?;
        let users = self.users as i64;
        let paid = results.confirmed.iter().map(u64::to_string).collect();
        let expectation = Expectation { paid, added: Amounts { money: users * MONEY, pieces: users * PIECES } };
        let money = self.sum("/payment/find_user", "credit").await?;
        let pieces = self.sum("/stock/find", "stock").await?;
        Ok(ledger.audit(&expectation, Amounts { money, pieces }))
    }

    /// Sums up a field over all users or items.
    async fn sum(&self, path: &str, field: &str) -> Result<i64, Failure> {
        let paths = (0..self.users).map(|id| format!("{path}/{id}"));
        self.http.sum(paths, field, TIMEOUT).await.map_err(Failure::refused)
    }
}

/// Returns an error unless every checkout was answered, the books balance, and exactly the acknowledged orders are confirmed.
pub(in crate::suite) fn check(failures: &[String], audit: &AuditResult) -> Result<(), Failure> {
    match failures.first() {
        Some(first) => Err(Failure::refused(format!("{} checkouts failed; the first: {first}", failures.len()))),
        None if audit.is_clean() && audit.confirmed == audit.acknowledged && audit.confirmed > 0 => Ok(()),
        None => Err(Failure::refused(format!("the logs confirm {} orders; {audit}", audit.confirmed))),
    }
}
