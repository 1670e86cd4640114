//! The transports of the benchmark, with their measured latencies.
use crate::suite::{latencies::Latencies, pace::Pace};
use bytes::Bytes;
use corduroy::cli::Failure;
use corduroy_client::{Client, NewRecord};
use corduroy_log::Partition;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The only partition of each topic of this benchmark.
pub(super) const PARTITION: u32 = 0;

/// How an append reaches the leader.
#[derive(Clone)]
pub(super) enum Transport {
    InProcess(Partition),
    Grpc { client: Client, topic: String },
}

impl Transport {
    async fn append(&self, value: Bytes) -> Result<(), Failure> {
        match self {
            Transport::InProcess(partition) => {
                let appended = partition.append(vec![NewRecord::new(value)]).await;
                appended.map(drop).map_err(Failure::refused)
            }
            Transport::Grpc { client, topic } => client
                .append(topic, Some(PARTITION), vec![NewRecord::new(value)])
                .await
                .map(drop)
                .map_err(Failure::from),
        }
    }
}

/// A transport with its measurements.
pub(super) struct MeasuredTransport {
    transport: Transport,
    pub(super) latencies: Latencies,
    /// With a rate: time from the scheduled time of each append until it was sent. Included in the latencies.
    pub(super) delay: Latencies,
}

impl MeasuredTransport {
    pub(super) fn new(transport: Transport) -> Self {
        MeasuredTransport { transport, latencies: Latencies::new(), delay: Latencies::new() }
    }

    /// Appends for this duration: one after the other, or with this rate per second.
    pub(super) async fn run_for(
        &mut self,
        value: &Bytes,
        duration: Duration,
        rate: Option<u32>,
    ) -> Result<(), Failure> {
        match rate {
            None => self.closed_loop(value, duration).await,
            Some(rate) => self.open_loop(value, duration, rate).await,
        }
    }

    pub(super) fn reset(&mut self) {
        (self.latencies, self.delay) = (Latencies::new(), Latencies::new());
    }

    async fn closed_loop(&mut self, value: &Bytes, duration: Duration) -> Result<(), Failure> {
        let end = Instant::now() + duration;
        let mut start = Instant::now();
        while start < end {
            self.transport.append(value.clone()).await?;
            let done = Instant::now();
            self.latencies.record(done - start);
            start = done;
        }
        Ok(())
    }

    async fn open_loop(&mut self, value: &Bytes, duration: Duration, rate: u32) -> Result<(), Failure> {
        let pace = Pace { begin: Instant::now(), per_second: rate.into() };
        let end = pace.begin + duration;
        let mut requests = pace.start(move |request| request.at < end);
        let mut pending = JoinSet::new();
        while let Some(next) = requests.recv().await {
            self.delay.record(Instant::now() - next.at);
            let (transport, value) = (self.transport.clone(), value.clone());
            pending.spawn(async move { transport.append(value).await.map(|()| next.at.elapsed()) });
            while let Some(done) = pending.try_join_next() {
                self.record(done)?;
            }
        }
        while let Some(done) = pending.join_next().await {
            self.record(done)?;
        }
        Ok(())
    }

    fn record(&mut self, done: Result<Result<Duration, Failure>, tokio::task::JoinError>) -> Result<(), Failure> {
        self.latencies.record(done.map_err(|error| Failure::refused(format!("an append failed: {error}")))??);
        Ok(())
    }
}
