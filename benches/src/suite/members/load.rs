//! The writers during the changes, and what they notice.
use crate::suite::{
    cluster::Cluster,
    gap,
    latencies::{Latencies, rounded},
    record_check::{RecordErrors, check_records},
    targets::{self, read_back},
    writer::Writers,
};
use corduroy::cli::{Failure, table};
use corduroy_client::Client;
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The topic of the writers.
pub(super) const TOPIC: &str = "bench";
/// Time before the first measurement.
const WARM_UP: Duration = Duration::from_secs(1);

/// Writers, one per partition, and the phases measured so far.
pub(super) struct Load {
    client: Client,
    writers: Writers,
    phases: Vec<Phase>,
}

/// What the writers noticed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LoadReport {
    phases: Vec<Phase>,
    acknowledged: u64,
    #[serde(flatten)]
    errors: RecordErrors,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Phase {
    what: &'static str,
    seconds: f64,
    records_per_second: f64,
    /// Time between two acknowledgements of a partition. With one append in flight this is its latency.
    #[serde(rename = "ackMs")]
    ack: Latencies,
    /// Longest time without an acknowledgement of a partition.
    longest_gap_ms: f64,
}

impl Load {
    /// Creates the topic and starts the writers.
    pub(super) async fn start(cluster: &Cluster, partitions: u32) -> Result<Self, Failure> {
        cluster.admin()?.create_topic(TOPIC, partitions, Some(3)).await?;
        let client = cluster.client(8 << 20).await?;
        let writers = Writers::start(&client, TOPIC, partitions);
        sleep(WARM_UP).await;
        Ok(Load { client, writers, phases: Vec::new() })
    }

    /// Adds a phase that lasts as long as `work`.
    pub(super) async fn measure(
        &mut self,
        what: &'static str,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let begin = Instant::now();
        work.await?;
        self.add_phase(what, begin, Instant::now());
        Ok(())
    }

    /// Adds a phase that is over.
    pub(super) fn add_phase(&mut self, what: &'static str, begin: Instant, end: Instant) {
        let mut ack = Latencies::new();
        let mut acknowledged = 0;
        let mut longest = Duration::ZERO;
        for partition in 0..self.writers.partitions() {
            let times: Vec<Instant> = self.writers.history(partition).acks.iter().map(|ack| ack.at).collect();
            longest = longest.max(gap::longest(&times, begin, end));
            let within = &times[times.partition_point(|at| *at < begin)..times.partition_point(|at| *at < end)];
            within.windows(2).for_each(|pair| ack.record(pair[1] - pair[0]));
            acknowledged += within.len();
        }
        let seconds = (end - begin).as_secs_f64();
        self.phases.push(Phase {
            what,
            seconds: rounded(seconds),
            records_per_second: rounded(acknowledged as f64 / seconds),
            ack,
            longest_gap_ms: rounded(longest.as_secs_f64() * 1e3),
        });
    }

    /// Stops the writers, and checks their records.
    pub(super) async fn finish(mut self, cluster: &mut Cluster) -> Result<LoadReport, Failure> {
        let histories = cluster.while_healthy(self.writers.stop()).await?;
        let mut errors = RecordErrors::default();
        let partitions = self.writers.partitions();
        for (target, history) in targets::of_topic(TOPIC, partitions).iter().zip(&histories) {
            errors.add(&check_records(&history.expected(), &read_back(&self.client, target, None).await?));
        }
        let acknowledged = histories.iter().map(|history| history.acks.len() as u64).sum();
        Ok(LoadReport { phases: self.phases, acknowledged, errors })
    }
}

impl LoadReport {
    pub(super) fn text(&self) -> String {
        let row = |phase: &Phase| {
            vec![
                phase.what.to_owned(),
                format!("{:.1}", phase.seconds),
                format!("{:.0}", phase.records_per_second),
                format!("{:.2}", phase.ack.milliseconds(0.5)),
                format!("{:.2}", phase.ack.milliseconds(0.99)),
                format!("{:.0}", phase.longest_gap_ms),
            ]
        };
        let header = ["phase", "seconds", "records/s", "p50 ms", "p99 ms", "longest gap ms"];
        format!(
            "{}\nverified: {} records acknowledged: {}",
            table(&header, self.phases.iter().map(row)),
            self.acknowledged,
            self.errors
        )
    }

    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.errors.is_clean() { Ok(()) } else { Err(Failure::refused(self.errors.to_string())) }
    }
}
