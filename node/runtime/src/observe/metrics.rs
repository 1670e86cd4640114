//! The metrics of a node in the Prometheus text format.
//!
//! Each node has its own recorder. So several nodes can run in one process, and a program that embeds a node can have a
//! recorder for itself.
use crate::{leader::loops::LoopStatus, server::DeadLetters};
use corduroy_log::{
    NodeId, PartitionInfo,
    view::{RebuildReason, ViewState, ViewStatus},
    wal::{DamageReport, DiskSpace, Space},
};
use metrics::{Counter, Histogram, Unit};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};
use std::{
    fmt::Write as _,
    sync::Arc,
    time::{Duration, Instant},
};

/// Upper bounds of latency buckets in seconds: from the sync of a fast disk to the timeout without a majority.
const LATENCY: &[f64] =
    &[0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0];

/// The recorder of a node and its registered metrics. Updating a metric is one atomic operation.
pub(crate) struct Metrics {
    recorder: Arc<PrometheusRecorder>,
    node: NodeId,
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
        metrics::with_local_recorder(&*recorder.clone(), || Self::register(recorder, node))
    }

    fn register(recorder: Arc<PrometheusRecorder>, node: NodeId) -> Self {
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
            node,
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

    /// All metrics, including gauges of the current state. `clock`: microseconds ahead of the other nodes, and whether
    /// it is trusted. `None`: the log is not open yet.
    pub(crate) fn render(
        &self,
        uptime: Duration,
        ready: bool,
        disk: Option<DiskSpace>,
        clock: Option<(Option<i64>, bool)>,
        views: &[ViewStatus],
        partitions: &[PartitionInfo],
    ) -> String {
        let mut text = self.recorder.handle().render();
        let node = self.node;
        let mut gauge = |name: &str, help: &str, value: &dyn Fn(&PartitionInfo) -> u64| {
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge");
            for info in partitions {
                let (topic, number) = (&info.topic, info.partition);
                let value = value(info);
                let _ = writeln!(text, "{name}{{node=\"{node}\",topic=\"{topic}\",partition=\"{number}\"}} {value}");
            }
        };
        gauge("corduroy_partition_start_offset", "First offset in the log.", &|p| p.start);
        gauge("corduroy_partition_end_offset", "First offset that cannot be read yet.", &|p| p.end);
        gauge("corduroy_partition_term", "Raft term.", &|p| p.term);
        gauge("corduroy_partition_is_leader", "1 if this node is the leader.", &|p| u64::from(p.leader == Some(node)));
        gauge("corduroy_partition_has_leader", "1 if a leader is known.", &|p| u64::from(p.leader.is_some()));
        if let Some(disk) = disk {
            let refusing = u64::from(disk.space != Space::Plenty);
            for (name, help, value) in [
                ("corduroy_disk_free_bytes", "Free bytes in the file system of the data directory.", disk.free),
                ("corduroy_disk_total_bytes", "Size of that file system.", disk.total),
                ("corduroy_disk_low_bytes", "Appends are refused if less is free.", disk.low),
                ("corduroy_disk_refuses_appends", "1 while appends are refused for lack of space.", refusing),
            ] {
                let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge\n{name}{{node=\"{node}\"}} {value}");
            }
        }
        text.push_str(&render_clock(node, clock));
        text.push_str(&render_views(node, views));
        let ready = u8::from(ready);
        let seconds = uptime.as_secs_f64();
        let _ =
            writeln!(text, "# HELP corduroy_ready 1 while this node should get traffic.\n# TYPE corduroy_ready gauge");
        let _ = writeln!(text, "corduroy_ready{{node=\"{node}\"}} {ready}");
        let _ = writeln!(
            text,
            "# HELP corduroy_uptime_seconds Since the process started the node.\n# TYPE corduroy_uptime_seconds gauge"
        );
        let _ = writeln!(text, "corduroy_uptime_seconds{{node=\"{node}\"}} {seconds:.3}");
        text
    }
}

/// The gauges of the wall clock.
fn render_clock(node: NodeId, clock: Option<(Option<i64>, bool)>) -> String {
    let mut text = String::new();
    let Some((ahead, trusted)) = clock else { return text };
    let mut gauge = |name: &str, help: &str, value: f64| {
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge\n{name}{{node=\"{node}\"}} {value}");
    };
    if let Some(micros) = ahead {
        let help = "How far the wall clock is ahead of the median of the other nodes' clocks.";
        gauge("corduroy_clock_ahead_seconds", help, micros as f64 / 1e6);
    }
    gauge("corduroy_clock_wrong", "1 while a wrong clock keeps this node from leading.", f64::from(!trusted));
    text
}

/// The gauges of the replicas in the whole cluster, as this node sees it.
pub(crate) fn render_replicas(node: NodeId, pending_moves: usize, missing: u32) -> String {
    let mut text = String::new();
    let mut gauge = |name: &str, help: &str, value: u64| {
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge\n{name}{{node=\"{node}\"}} {value}");
    };
    let help = "Partitions of the cluster whose replicas are not where they should be.";
    gauge("corduroy_pending_moves", help, pending_moves as u64);
    let help = "Replicas of the cluster on nodes that this node does not reach.";
    gauge("corduroy_missing_replicas", help, u64::from(missing));
    text
}

/// The metrics of corruption on this node's disk.
pub(crate) fn render_damage(node: NodeId, damage: &DamageReport) -> String {
    let metrics = [
        (
            "corduroy_repaired_entries_total",
            "counter",
            "Damaged entries that were fetched from other nodes.",
            damage.repaired,
        ),
        (
            "corduroy_unrepaired_damage",
            "gauge",
            "Damaged places on the disk that are not repaired.",
            damage.unrepaired.len() as u64,
        ),
        ("corduroy_scrubbed_bytes_total", "counter", "Bytes that the scrub has verified.", damage.scrubbed_bytes),
    ];
    let render = |(name, kind, help, value)| {
        format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name}{{node=\"{node}\"}} {value}\n")
    };
    metrics.map(render).concat()
}

/// The metrics of the views.
fn render_views(node: NodeId, views: &[ViewStatus]) -> String {
    let mut text = String::new();
    let mut gauge = |name: &str, help: &str, value: &dyn Fn(&ViewStatus) -> u64| {
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge");
        for view in views {
            let _ = writeln!(text, "{name}{{node=\"{node}\",view=\"{}\"}} {}", view.name, value(view));
        }
    };
    gauge("corduroy_view_following", "1 while the view follows the log, 0 while it is opened or rebuilt.", &|view| {
        u64::from(view.state == ViewState::Following)
    });
    gauge("corduroy_view_behind_records", "Records that are applied, but not in the view yet.", &ViewStatus::behind);
    let name = "corduroy_view_rebuilds_total";
    let _ = writeln!(text, "# HELP {name} Rebuilds of the view from the log, by reason.\n# TYPE {name} counter");
    for (view, reason) in views.iter().flat_map(|view| RebuildReason::ALL.map(|reason| (view, reason))) {
        let times = view.rebuilds.iter().find(|(found, _)| *found == reason).map_or(0, |(_, times)| *times);
        let view = view.name;
        let _ = writeln!(text, "{name}{{node=\"{node}\",view=\"{view}\",reason=\"{reason}\"}} {times}");
    }
    text
}

/// A gauge that an application reports, computed at each scrape ([`Builder::gauges`](crate::Builder::gauges)).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gauge {
    /// Name, such as `corduroy_webhook_waiting_calls`.
    pub name: &'static str,
    /// Help text: what the gauge counts.
    pub help: &'static str,
    /// Labels in the Prometheus text format (`subscription="7"`), and the value.
    pub rows: Vec<(String, u64)>,
}

/// The metrics of services. Dead letters are those of partitions that this node leads, so the sum over all nodes is
/// that of the cluster.
pub(crate) fn render_services(
    node: NodeId,
    loops: &[LoopStatus],
    letters: &[(&'static str, u32, DeadLetters)],
    gauges: Vec<Gauge>,
) -> String {
    let mut text = String::new();
    let mut metric = |name: &str, kind: &str, help: &str, rows: Vec<(String, u64)>| {
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in rows {
            let _ = writeln!(text, "{name}{{node=\"{node}\",{labels}}} {value}");
        }
    };
    let label = |status: &LoopStatus| format!("loop=\"{}\"", status.name);
    let running = loops.iter().filter_map(|status| Some((label(status), u64::from(status.ok?))));
    let help = "1 while a loop of a service runs on this node, 0 while it hangs or restarts.";
    metric("corduroy_loop_running", "gauge", help, running.collect());
    let failures = loops.iter().map(|status| (label(status), status.failures));
    metric("corduroy_loop_failures_total", "counter", "Number of times a defect ended the loop.", failures.collect());
    let counts = letters.iter().map(|(service, partition, letters)| {
        (format!("service=\"{service}\",partition=\"{partition}\""), letters.len() as u64)
    });
    let help = "Dead letters in the partitions that this node leads.";
    metric("corduroy_dead_letters", "gauge", help, counts.collect());
    for gauge in gauges {
        metric(gauge.name, "gauge", gauge.help, gauge.rows);
    }
    text
}
