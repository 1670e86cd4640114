//! The recorders of metrics, and their text for Prometheus.
//!
//! Each node has its own recorder, so that several can run in one process. A program's own metrics go to the global recorder of
//! the crate `metrics`. Unless the program has installed one, the global recorder is ours, and each node serves its metrics, too.
use crate::telemetry::catalog::{self, *};
use corduroy_log::{NodeId, telemetry::Recorder};
use metrics::Counter;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Instant,
};

/// Upper bounds of latency buckets in seconds: from the sync of a fast disk to the timeout without a majority.
const LATENCY: &[f64] =
    &[0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0];

/// The global recorder. `None`: the program has its own.
static GLOBAL: OnceLock<Option<PrometheusHandle>> = OnceLock::new();

fn builder() -> PrometheusBuilder {
    let builder = PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".into()), LATENCY);
    builder.expect("the list of buckets is not empty")
}

/// Installs a global recorder, unless the process has one.
pub(crate) fn install_global_recorder() {
    GLOBAL.get_or_init(|| builder().install_recorder().ok());
}

/// Creates a recorder that adds the label `node`.
pub(crate) fn recorder_of(node: NodeId) -> Arc<PrometheusRecorder> {
    Arc::new(builder().add_global_label("node", node.to_string()).build_recorder())
}

/// The recorder of a node, and the metrics that are updated for each read. Each update is one atomic operation.
pub(crate) struct Metrics {
    prometheus: Arc<PrometheusRecorder>,
    pub(crate) recorder: Recorder,
    read_records: Counter,
    read_bytes: Counter,
    pub(crate) subscriptions: metrics::Gauge,
    refused_sign_ins: Counter,
}

impl Metrics {
    pub(crate) fn new(node: NodeId) -> Self {
        let prometheus = recorder_of(node);
        let recorder = Recorder::new(prometheus.clone());
        recorder.describe(catalog::ALL);

        Metrics {
            read_records: recorder.counter(&READ_RECORDS, &[]),
            read_bytes: recorder.counter(&READ_BYTES, &[]),
            subscriptions: recorder.gauge(&SUBSCRIPTIONS, &[]),
            refused_sign_ins: recorder.counter(&REFUSED_SIGN_INS, &[]),
            prometheus,
            recorder,
        }
    }

    /// `method` and `route` must come from fixed lists: a client could make up any number of them.
    pub(crate) fn answered_http(&self, method: &str, route: &str, status: http::StatusCode, since: Instant) {
        self.recorder.count(&HTTP_REQUESTS, &[method, route, status.as_str()]);
        self.recorder.observe(&HTTP_REQUEST_SECONDS, &[method, route], since.elapsed());
        self.refused_sign_ins.increment((status == http::StatusCode::UNAUTHORIZED).into());
    }

    /// As [`Metrics::answered_http`].
    pub(crate) fn answered_grpc(&self, method: &str, code: tonic::Code, since: Instant) {
        self.recorder.count(&GRPC_CALLS, &[method, &format!("{code:?}")]);
        self.recorder.observe(&GRPC_CALL_SECONDS, &[method], since.elapsed());
        self.refused_sign_ins.increment((code == tonic::Code::Unauthenticated).into());
    }

    pub(crate) fn sent(&self, records: u64, bytes: u64) {
        self.read_records.increment(records);
        self.read_bytes.increment(bytes);
    }

    /// Runs `register`. What it registers with the crate `metrics` becomes part of the metrics of this node.
    pub(crate) fn with_recorder<T>(&self, register: impl FnOnce() -> T) -> T {
        metrics::with_local_recorder(&*self.prometheus, register)
    }

    /// Aggregates the samples of histograms. Must be called regularly, or memory grows between two scrapes.
    pub(crate) fn run_upkeep(&self) {
        self.handles().for_each(|handle| handle.run_upkeep());
    }

    /// The counters and histograms in the Prometheus text format.
    pub(crate) fn render(&self) -> String {
        self.handles().map(|handle| handle.render()).collect()
    }

    fn handles(&self) -> impl Iterator<Item = PrometheusHandle> {
        [self.prometheus.handle()].into_iter().chain(GLOBAL.get().cloned().flatten())
    }
}

/// A value that a program reports, computed at each scrape ([`Builder::gauges`](crate::Builder::gauges)).
#[derive(Clone, Debug, PartialEq)]
pub struct Gauge {
    /// Name, such as `corduroy_webhook_waiting_calls`.
    pub name: &'static str,
    /// Help text: what the gauge counts.
    pub help: &'static str,
    /// The values of its labels, by name. The node adds `node`.
    pub labels: BTreeMap<&'static str, String>,
    /// The current value.
    pub value: f64,
}
