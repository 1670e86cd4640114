//! The load: checkouts at a fixed rate, or as fast as possible.
use crate::suite::{latencies::Latencies, pace::Pace, timeline::Sample};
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
pub(in crate::suite) struct Results {
    /// The numbers of the confirmed orders.
    pub(in crate::suite) confirmed: Vec<u64>,
    pub(in crate::suite) refused: u64,
    /// Error messages of all other checkouts.
    pub(in crate::suite) failures: Vec<String>,
}

impl Results {
    pub(in crate::suite) fn add(&mut self, other: &Results) {
        self.confirmed.extend(&other.confirmed);
        self.refused += other.refused;
        self.failures.extend(other.failures.iter().cloned());
    }
}

/// One measurement.
pub(in crate::suite) struct Run {
    pub(in crate::suite) results: Results,
    pub(in crate::suite) latencies: Latencies,
    /// Number of checkouts that needed a retry.
    pub(in crate::suite) retried: u64,
    /// In the order of the responses.
    pub(in crate::suite) samples: Vec<Sample>,
    pub(in crate::suite) began: Instant,
    pub(in crate::suite) took: Duration,
}

/// Checks out orders, each once.
pub(in crate::suite) struct Load {
    http: HttpClient,
    next: Arc<AtomicU64>,
    orders: u64,
}

/// The result of one checkout.
struct CheckoutResult {
    /// Whether the order was confirmed (`true`) or refused (`false`).
    outcome: Result<bool, String>,
    order: u64,
    scheduled: Instant,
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
        Ok(answer) if answer.status == 200 => (Ok(true), answer.retries),
        Ok(answer) if answer.status == 409 => (Ok(false), answer.retries),
        Ok(answer) => (Err(answer.unexpected(&path).to_string()), answer.retries),
        Err(error) => (Err(error.to_string()), 0),
    };
    CheckoutResult { outcome, order, scheduled, at, retries }
}

impl Load {
    pub(in crate::suite) fn new(http: HttpClient, orders: u64) -> Self {
        Load { http, next: Arc::default(), orders }
    }

    /// Starts checkouts at a fixed rate, without waiting for responses.
    pub(in crate::suite) async fn open(&mut self, per_second: f64, duration: Duration) -> Run {
        let until = Instant::now() + duration;
        self.open_while(per_second, move |scheduled| scheduled < until).await
    }

    /// As [`Load::open`], while `goes_on` accepts the scheduled times.
    pub(in crate::suite) async fn open_while(
        &mut self,
        per_second: f64,
        goes_on: impl Fn(Instant) -> bool + Send + 'static,
    ) -> Run {
        let began = Instant::now();
        let mut requests = Pace { begin: began, per_second }.start(move |request| goes_on(request.at));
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
    pub(in crate::suite) async fn closed(&mut self, callers: usize, duration: Duration) -> Run {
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
            samples: Vec::new(),
            began,
            took: Duration::ZERO,
        }
    }

    fn add(&mut self, done: CheckoutResult) {
        self.samples.push(Sample {
            scheduled: done.scheduled,
            answered: done.at,
            acked: (done.outcome == Ok(true)).into(),
        });
        match done.outcome {
            Ok(true) => self.results.confirmed.push(done.order),
            Ok(false) => self.results.refused += 1,
            Err(why) => self.results.failures.push(why),
        }
        self.latencies.record(done.at - done.scheduled);
        self.retried += u64::from(done.retries > 0);
    }

    /// Times of all responses, in order.
    pub(in crate::suite) fn answer_times(&self) -> Vec<Instant> {
        self.samples.iter().map(|sample| sample.answered).collect()
    }

    fn end(mut self) -> Self {
        self.samples.sort_unstable_by_key(|sample| sample.answered);
        self.took = self.began.elapsed();
        self
    }
}
