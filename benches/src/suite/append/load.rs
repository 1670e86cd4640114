//! The load on one partition.
use crate::suite::latencies::Latencies;
use corduroy::cli::Failure;
use corduroy_client::{Client, Delivery, Error, NewRecord, Producer};
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

/// When to measure. The load runs until `end`. Batches that are acknowledged from `begin` to `end` are measured.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    pub(super) begin: Instant,
    pub(super) end: Instant,
}

/// A closed loop with a fixed number of batches in flight.
pub(super) struct Load {
    pub(super) client: Client,
    pub(super) topic: String,
    pub(super) partition: u32,
    pub(super) batch: Vec<NewRecord>,
    pub(super) in_flight: usize,
    pub(super) schedule: Schedule,
    /// Number of acknowledged records of all producers.
    pub(super) progress: Arc<AtomicU64>,
}

/// Numbers of records by outcome, and latencies.
#[derive(Debug)]
pub(in crate::suite) struct LoadResult {
    pub(in crate::suite) acknowledged: u64,
    /// Records that were acknowledged during the measurement.
    pub(in crate::suite) measured: u64,
    pub(super) unknown: u64,
    pub(super) refused: u64,
    /// Latency of each batch that was acknowledged during the measurement.
    pub(in crate::suite) latencies: Latencies,
}

impl Default for LoadResult {
    fn default() -> Self {
        LoadResult { acknowledged: 0, measured: 0, unknown: 0, refused: 0, latencies: Latencies::new() }
    }
}

impl LoadResult {
    pub(super) fn add(&mut self, other: &LoadResult) {
        self.acknowledged += other.acknowledged;
        self.measured += other.measured;
        self.unknown += other.unknown;
        self.refused += other.refused;
        self.latencies.add(&other.latencies);
    }
}

/// Creates records with different values. The values share one allocation, so copying them costs little.
pub(super) fn batch(records: usize, record_bytes: usize) -> Vec<NewRecord> {
    let mut bytes = vec![0; records * record_bytes];
    rand::fill(&mut bytes[..]);
    let bytes = bytes::Bytes::from(bytes);
    (0..records).map(|n| NewRecord::new(bytes.slice(n * record_bytes..(n + 1) * record_bytes))).collect()
}

impl Load {
    /// Runs until the schedule is over and every append is answered. Fails if the client refuses a batch.
    pub(super) async fn run(self) -> Result<LoadResult, Failure> {
        let mut result = LoadResult::default();
        let producer = self.producer();
        // Appends are answered in order.
        let mut pending: VecDeque<(Instant, Delivery)> = VecDeque::with_capacity(self.in_flight);
        loop {
            while pending.len() < self.in_flight && Instant::now() < self.schedule.end {
                let sent = Instant::now();
                pending.push_back((sent, producer.send_batch(self.batch.clone()).await?));
            }
            let Some((sent, delivery)) = pending.pop_front() else { return Ok(result) };
            self.record_answer(sent, delivery.await.map(drop), &mut result);
        }
    }

    fn producer(&self) -> Producer {
        // Default settings: the producer collects batches for the next request while others are in flight.
        self.client.producer(&self.topic).partition(self.partition).build()
    }

    pub(super) fn record_answer(&self, sent: Instant, answer: Result<(), Error>, result: &mut LoadResult) {
        let now = Instant::now();
        let records = self.batch.len() as u64;
        match answer {
            Ok(()) => {
                result.acknowledged += records;
                self.progress.fetch_add(records, Ordering::Relaxed);
                if (self.schedule.begin..self.schedule.end).contains(&now) {
                    result.measured += records;
                    result.latencies.record(now - sent);
                }
            }
            Err(Error::UnknownOutcome(_)) => result.unknown += records,
            Err(_) => result.refused += records,
        }
    }
}
