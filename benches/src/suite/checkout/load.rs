//! The load: checkouts at a fixed rate, or as fast as possible.
use crate::suite::{latencies::Latencies, pace::Pace};
use corduroy::cli::{HttpClient, HttpRequest};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// Timeout of a checkout, including retries.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Outcomes of checkouts.
#[derive(Debug, Default, Clone)]
pub(super) struct Results {
    pub(super) confirmed: u64,
    pub(super) refused: u64,
    /// Error messages of all other checkouts.
    pub(super) failures: Vec<String>,
}

impl Results {
    pub(super) fn add(&mut self, other: &Results) {
        self.confirmed += other.confirmed;
        self.refused += other.refused;
        self.failures.extend(other.failures.iter().cloned());
    }
}

/// One measurement.
pub(super) struct Run {
    pub(super) results: Results,
    pub(super) latencies: Latencies,
    /// Number of checkouts that needed a retry.
    pub(super) retried: u64,
    /// Times of all responses, in order.
    pub(super) answered: Vec<Instant>,
    pub(super) began: Instant,
    pub(super) took: Duration,
}

/// Checks out orders, each once.
pub(super) struct Load {
    http: HttpClient,
    next: Arc<AtomicU64>,
    orders: u64,
}

/// The result of one checkout.
struct CheckoutResult {
    /// Whether the order was confirmed (`true`) or refused (`false`).
    outcome: Result<bool, String>,
    /// Latency from the scheduled time.
    took: Duration,
    /// Time of the response.
    at: Instant,
    retries: u32,
}

async fn check_out(http: HttpClient, order: u64, scheduled: Instant) -> CheckoutResult {
    let path = format!("/orders/checkout/{order}");
    let key = format!("bench-{order}");
    let answered = http.send(order as usize, &HttpRequest::post(&path, &key), TIMEOUT).await;
    let at = Instant::now();
    let (outcome, retries) = match answered {
        Ok((answer, retries)) if answer.status == 200 => (Ok(true), retries),
        Ok((answer, retries)) if answer.status == 409 => (Ok(false), retries),
        Ok((answer, retries)) => (Err(answer.unexpected(&path)), retries),
        Err(error) => (Err(error.into()), 0),
    };
    CheckoutResult { outcome, took: at - scheduled, at, retries }
}

impl Load {
    pub(super) fn new(http: HttpClient, orders: u64) -> Self {
        Load { http, next: Arc::default(), orders }
    }

    /// Starts checkouts at a fixed rate, without waiting for responses.
    pub(super) async fn open(&mut self, per_second: f64, duration: Duration) -> Run {
        let began = Instant::now();
        let until = began + duration;
        let mut requests = Pace { begin: began, per_second }.start(move |request| request.at < until);
        let mut running = JoinSet::new();
        let mut run = Run::new(began);
        while let Some(next) = requests.recv().await {
            let order = self.next.fetch_add(1, Ordering::Relaxed);
            running.spawn(check_out(self.http.clone(), order, next.at));
            while let Some(done) = running.try_join_next() {
                run.add(done.expect("a checkout does not panic"));
            }
        }
        while let Some(done) = running.join_next().await {
            run.add(done.expect("a checkout does not panic"));
        }
        run.end()
    }

    /// Runs a number of callers. Each starts the next checkout when the last one is answered.
    pub(super) async fn closed(&mut self, callers: usize, duration: Duration) -> Run {
        let began = Instant::now();
        let mut running = JoinSet::new();
        for _ in 0..callers {
            let http = self.http.clone();
            let next = self.next.clone();
            let orders = self.orders;
            running.spawn(async move {
                let mut all = Vec::new();
                while began.elapsed() < duration {
                    let order = next.fetch_add(1, Ordering::Relaxed);
                    if order >= orders {
                        break;
                    }
                    all.push(check_out(http.clone(), order, Instant::now()).await);
                }
                all
            });
        }
        let mut run = Run::new(began);
        while let Some(all) = running.join_next().await {
            all.expect("a checkout does not panic").into_iter().for_each(|done| run.add(done));
        }
        run.end()
    }
}

impl Run {
    fn new(began: Instant) -> Self {
        Run {
            results: Results::default(),
            latencies: Latencies::new(),
            retried: 0,
            answered: Vec::new(),
            began,
            took: Duration::ZERO,
        }
    }

    fn add(&mut self, done: CheckoutResult) {
        match done.outcome {
            Ok(true) => self.results.confirmed += 1,
            Ok(false) => self.results.refused += 1,
            Err(why) => self.results.failures.push(why),
        }
        self.latencies.record(done.took);
        self.retried += u64::from(done.retries > 0);
        self.answered.push(done.at);
    }

    fn end(mut self) -> Self {
        self.answered.sort_unstable();
        self.took = self.began.elapsed();
        self
    }
}
