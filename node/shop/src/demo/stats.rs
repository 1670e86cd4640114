//! Statistics of the simulated customers, for the status line and for the audit.
use crate::measure::{
    audit::{Amounts, Expectation},
    latencies::Latencies,
};
use corduroy::service::partition_of;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Statistics that all customers share.
#[derive(Debug, Default)]
pub(super) struct Stats(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// What the audit has to find in the logs.
    expectation: Expectation,
    /// Since the start.
    total: Counters,
    /// Since the last call of [`Stats::take_recent`].
    recent: Counters,
    /// `None`: response times are not being recorded.
    response_times: Option<ResponseTimes>,
}

/// When partitions of orders responded.
#[derive(Debug)]
struct ResponseTimes {
    partitions: u32,
    by_partition: BTreeMap<u32, Vec<Instant>>,
}

/// Counters over some time.
#[derive(Clone, Debug, Default)]
pub(super) struct Counters {
    pub(super) requests: u64,
    /// Latencies of all checkouts, including refused ones.
    pub(super) checkouts: Latencies,
    /// Refused checkouts, by error name.
    pub(super) refused: BTreeMap<String, u64>,
    pub(super) delivered: u64,
    pub(super) redeemed: u64,
}

impl Stats {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, add: impl Fn(&mut Counters)) {
        let mut inner = self.lock();
        add(&mut inner.total);
        add(&mut inner.recent);
    }

    /// Counts a request that got its final response.
    pub(super) fn record_request(&self) {
        self.add(|counters| counters.requests += 1);
    }

    /// Records that the partition of an order responded now.
    pub(super) fn record_response(&self, order: &str) {
        if let Some(ResponseTimes { partitions, by_partition }) = &mut self.lock().response_times {
            by_partition.entry(partition_of(order, *partitions)).or_default().push(Instant::now());
        }
    }

    /// Records an acknowledged checkout.
    pub(super) fn record_paid(&self, order: &str, took: Duration) {
        self.add(|counters| counters.checkouts.record(took));
        self.lock().expectation.paid.insert(order.to_owned());
    }

    /// Records a refused checkout. `problem` is the error name.
    pub(super) fn record_refused(&self, problem: &str, took: Duration) {
        self.add(|counters| {
            counters.checkouts.record(took);
            *counters.refused.entry(problem.to_owned()).or_default() += 1;
        });
    }

    pub(super) fn record_delivered(&self) {
        self.add(|counters| counters.delivered += 1);
    }

    pub(super) fn record_redeemed(&self) {
        self.add(|counters| counters.redeemed += 1);
    }

    /// Records credit that was added to a user, or pieces that were added to an item.
    pub(super) fn record_added(&self, amounts: Amounts) {
        let added = &mut self.lock().expectation.added;
        added.money += amounts.money;
        added.pieces += amounts.pieces;
    }

    /// Number of acknowledged checkouts.
    pub(super) fn paid_orders(&self) -> u64 {
        self.lock().expectation.paid.len() as u64
    }

    /// Resolves when there are more acknowledged checkouts than `paid`.
    pub(super) async fn until_more_paid_than(&self, paid: u64) {
        while self.paid_orders() <= paid {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// What the audit has to find in the logs.
    pub(super) fn expectation(&self) -> Expectation {
        self.lock().expectation.clone()
    }

    /// Counters since the start.
    pub(super) fn total(&self) -> Counters {
        self.lock().total.clone()
    }

    /// Counters since the last call.
    pub(super) fn take_recent(&self) -> Counters {
        std::mem::take(&mut self.lock().recent)
    }

    /// Starts recording when the partitions of orders respond. `partitions` is their number.
    pub(super) fn start_response_times(&self, partitions: u32) {
        self.lock().response_times = Some(ResponseTimes { partitions, by_partition: BTreeMap::new() });
    }

    /// Stops recording response times. Returns those since the start, by partition.
    pub(super) fn take_response_times(&self) -> BTreeMap<u32, Vec<Instant>> {
        self.lock().response_times.take().map(|times| times.by_partition).unwrap_or_default()
    }
}

/// Formats refused checkouts: `3 out-of-stock, 2 out-of-credit`, or `none`.
pub(super) fn format_refused(refused: &BTreeMap<String, u64>) -> String {
    if refused.is_empty() {
        return "none".to_owned();
    }
    refused.iter().map(|(problem, count)| format!("{count} {problem}")).collect::<Vec<_>>().join(", ")
}
