//! The metrics of a node in the Prometheus text format.
//!
//! Each node has its own recorder. So several nodes can run in one process, and a program that embeds a node can have a
//! recorder for itself.
use corduroy_log::NodeId;
use metrics::{Counter, Histogram, Unit};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};
use std::{sync::Arc, time::Instant};

/// Upper bounds of latency buckets in seconds: from the sync of a fast disk to the timeout without a majority.
const LATENCY: &[f64] =
    &[0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0];

/// The recorder of a node and its registered metrics. Updating a metric is one atomic operation.
pub(crate) struct Metrics {
    recorder: Arc<PrometheusRecorder>,
    appends: Counter,
    append_records: Counter,
    append_bytes: Counter,
    append_failures: Counter,
    append_seconds: Histogram,
    read_records: Counter,
    read_bytes: Counter,
    pub(crate) subscriptions: metrics::Gauge,
}

impl Metrics {
    pub(crate) fn new(node: NodeId) -> Self {
        let builder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), LATENCY)
            .expect("the list of buckets is not empty")
            .add_global_label("node", node.to_string());
        let recorder = Arc::new(builder.build_recorder());
        metrics::with_local_recorder(&*recorder.clone(), || Self::register(recorder))
    }

    fn register(recorder: Arc<PrometheusRecorder>) -> Self {
        metrics::describe_counter!("corduroy_appends_total", "Batches acknowledged by this node as leader.");
        metrics::describe_counter!("corduroy_append_records_total", "Records acknowledged by this node as leader.");
        metrics::describe_counter!("corduroy_append_bytes_total", Unit::Bytes, "Bytes of those records.");
        metrics::describe_counter!("corduroy_append_failures_total", "Append requests that were not acknowledged.");
        metrics::describe_histogram!("corduroy_append_seconds", Unit::Seconds, "From request to acknowledgement.");
        metrics::describe_counter!("corduroy_read_records_total", "Records sent to readers and subscribers.");
        metrics::describe_counter!("corduroy_read_bytes_total", Unit::Bytes, "Bytes of those records.");
        metrics::describe_gauge!("corduroy_subscriptions", "Open subscriptions.");
        Metrics {
            recorder,
            appends: metrics::counter!("corduroy_appends_total"),
            append_records: metrics::counter!("corduroy_append_records_total"),
            append_bytes: metrics::counter!("corduroy_append_bytes_total"),
            append_failures: metrics::counter!("corduroy_append_failures_total"),
            append_seconds: metrics::histogram!("corduroy_append_seconds"),
            read_records: metrics::counter!("corduroy_read_records_total"),
            read_bytes: metrics::counter!("corduroy_read_bytes_total"),
            subscriptions: metrics::gauge!("corduroy_subscriptions"),
        }
    }

    pub(crate) fn appended(&self, records: u64, bytes: u64, since: Instant) {
        self.appends.increment(1);
        self.append_records.increment(records);
        self.append_bytes.increment(bytes);
        self.append_seconds.record(since.elapsed());
    }

    pub(crate) fn append_failed(&self) {
        self.append_failures.increment(1);
    }

    pub(crate) fn sent(&self, records: u64, bytes: u64) {
        self.read_records.increment(records);
        self.read_bytes.increment(bytes);
    }

    /// Runs `register`. What it registers with the crate `metrics` becomes part of the metrics of this node.
    pub(crate) fn with_recorder<T>(&self, register: impl FnOnce() -> T) -> T {
        metrics::with_local_recorder(&*self.recorder, register)
    }

    /// Aggregates the samples of histograms. Must be called regularly, or memory grows between two scrapes.
    pub(crate) fn run_upkeep(&self) {
        self.recorder.handle().run_upkeep();
    }

    /// The counters and histograms in the Prometheus text format.
    pub(crate) fn render(&self) -> String {
        self.recorder.handle().render()
    }
}

/// A value that a program reports, computed at each scrape ([`Builder::gauges`](crate::Builder::gauges)).
#[derive(Clone, Debug, PartialEq)]
pub struct Gauge {
    /// Name, such as `corduroy_webhook_waiting_calls`.
    pub name: &'static str,
    /// Help text: what the gauge counts.
    pub help: &'static str,
    /// Names and values of its labels. The node adds `node`.
    pub labels: Vec<(&'static str, String)>,
    /// The current value.
    pub value: f64,
}
