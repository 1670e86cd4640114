//! The work of all nodes per log entry: messages, socket writes, syncs, task polls and context switches.
//!
//! Counts vary less between runs than times do, so they show small gains. Context switches are from `/proc`, all others from `/metrics`.
//! On request, `perf` counts further events.
use super::{
    cluster::Cluster,
    latencies::rounded,
    perf::{EventCounts, Perf},
};
use corduroy::cli::{Failure, HttpClient, HttpRequest};
use corduroy_log::telemetry::{MessageKind, Metric, catalog};
use futures::future::try_join_all;
use serde::Serialize;
use std::{collections::BTreeMap, fmt, fs, io, path::PathBuf, time::Duration};

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(30);

/// Flags for further counts.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct CountArgs {
    /// Also count the system calls of the nodes, or these events, with the program perf. This needs root, and slows the nodes.
    #[arg(long, value_name = "EVENT,...", num_args = 0..=1, default_missing_value = "raw_syscalls:sys_enter")]
    perf: Option<String>,
}

/// Counts the work of a cluster between [`CountMeter::start`] and [`CountMeter::finish`]. No node may restart in between.
pub(super) struct CountMeter {
    client: HttpClient,
    nodes: usize,
    pids: Vec<u32>,
    perf_events: Option<String>,
    before: Option<Reading>,
    perf: Option<Perf>,
}

/// The counters at one moment.
struct Reading {
    /// The text of `/metrics` of all nodes.
    metrics: String,
    /// Context switches by thread, so that a thread that ends does not reduce the sum. Empty if the system does not report them.
    switches: BTreeMap<PathBuf, u64>,
    /// The events that `perf` has counted since the first reading.
    events: EventCounts,
}

/// The work of all nodes during a measurement.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Counts {
    entries: u64,
    entries_per_operation: f64,
    per_entry: Work,
    per_operation: Work,
}

/// Counts per entry, or per operation.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Work {
    messages: f64,
    messages_by_kind: BTreeMap<&'static str, f64>,
    socket_writes: f64,
    syncs: f64,
    task_polls: f64,
    /// With an embedded node, those of the client are included. `None` if the system does not report them.
    context_switches: Option<f64>,
    /// The events of `--perf`. They include those of the client in the same case.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    perf: EventCounts,
}

impl CountMeter {
    /// All nodes must run. One without a process of its own is embedded in this process.
    pub(super) fn new(cluster: &Cluster, args: &CountArgs) -> Result<Self, Failure> {
        let nodes = cluster.nodes.len();
        let mut pids = cluster.pids();
        if pids.len() < nodes {
            pids.push(std::process::id());
        }
        Ok(CountMeter {
            client: cluster.http_client()?,
            nodes,
            pids,
            perf_events: args.perf.clone(),
            before: None,
            perf: None,
        })
    }

    pub(super) async fn start(&mut self) {
        self.before = self.read().await;
        if let Some(events) = &self.perf_events {
            self.perf = Perf::start(events, &self.pids).await.inspect_err(warn_of_perf).ok();
        }
    }

    /// Returns the work since the start. `None` if a node did not answer: the rest of the measurement is still useful.
    pub(super) async fn finish(mut self, operations: u64) -> Option<Counts> {
        let events = match self.perf.take() {
            Some(perf) => perf.finish().await.inspect_err(warn_of_perf).unwrap_or_default(),
            None => EventCounts::new(),
        };

        let after = Reading { events, ..self.read().await? };
        Some(after.since(self.before.as_ref()?, operations))
    }

    async fn read(&self) -> Option<Reading> {
        let switches = self.pids.iter().copied().flat_map(switches_by_thread).collect();
        let scrapes = Vec::from_iter((0..self.nodes).map(|node| self.scrape(node)));
        match try_join_all(scrapes).await {
            Ok(texts) => Some(Reading { metrics: texts.join("\n"), switches, events: EventCounts::new() }),
            Err(failure) => {
                eprintln!("the report has no counts, because the metrics of a node cannot be read: {failure}");
                None
            }
        }
    }

    async fn scrape(&self, node: usize) -> Result<String, Failure> {
        let request = HttpRequest::get("/metrics");
        let response = self.client.send_once(node, &request, SCRAPE_TIMEOUT).await.map_err(Failure::refused)?;
        let body = response.success(request.path).map_err(Failure::refused)?;
        Ok(body.as_str().unwrap_or_default().to_owned())
    }
}

fn warn_of_perf(error: &io::Error) {
    eprintln!("the report lacks the events of --perf: install perf, and run as root. Its error: {error}");
}

impl Reading {
    fn since(&self, before: &Reading, operations: u64) -> Counts {
        let entries = self.increase(before, &catalog::LEADER_ENTRIES, "");
        Counts {
            entries,
            entries_per_operation: rounded(entries as f64 / operations.max(1) as f64),
            per_entry: self.work_since(before, entries),
            per_operation: self.work_since(before, operations),
        }
    }

    fn work_since(&self, before: &Reading, divisor: u64) -> Work {
        let divide = |count: u64| rounded(count as f64 / divisor.max(1) as f64);
        let of = |metric: &Metric, label: &str| divide(self.increase(before, metric, label));
        let of_kind = |kind: &str| of(&catalog::PEER_MESSAGES, &format!("kind=\"{kind}\""));

        let switches =
            self.switches.iter().map(|(thread, now)| now.saturating_sub(*before.switches.get(thread).unwrap_or(&0)));
        let events = self.events.iter().map(|(group, count)| (group.clone(), rounded(count / divisor.max(1) as f64)));
        Work {
            messages: of(&catalog::PEER_MESSAGES, ""),
            messages_by_kind: MessageKind::ALL.map(|kind| (kind.as_str(), of_kind(kind.as_str()))).into(),
            socket_writes: of(&catalog::PEER_SOCKET_WRITES, ""),
            syncs: of(&catalog::WAL_SYNCS, ""),
            task_polls: of(&catalog::TASK_POLLS, ""),
            context_switches: switches.reduce(u64::saturating_add).map(divide),
            perf: events.collect(),
        }
    }

    fn increase(&self, before: &Reading, metric: &Metric, label: &str) -> u64 {
        self.sum(metric, label).saturating_sub(before.sum(metric, label))
    }

    /// Adds the series of a counter whose labels contain the text `label`.
    fn sum(&self, metric: &Metric, label: &str) -> u64 {
        let series = self.metrics.lines().filter_map(|line| line.strip_prefix(metric.name)?.strip_prefix('{'));
        series.filter(|rest| rest.contains(label)).filter_map(|rest| rest.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
    }
}

fn switches_by_thread(pid: u32) -> BTreeMap<PathBuf, u64> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let read = |path: PathBuf| fs::read_to_string(&path).ok().map(|status| (path, context_switches(&status)));
    threads.map(|thread| thread.path().join("status")).filter_map(read).collect()
}

/// Adds the voluntary and the involuntary context switches in the status of a thread.
fn context_switches(status: &str) -> u64 {
    status.lines().filter_map(|line| line.split_once("voluntary_ctxt_switches:")?.1.trim().parse::<u64>().ok()).sum()
}

impl Counts {
    /// The line of a report, with its line break before it. Empty without counts. `operation` is a noun, such as `command`.
    pub(super) fn line(counts: Option<&Counts>, operation: &str) -> String {
        let Some(Counts { entries_per_operation, per_entry, per_operation, .. }) = counts else { return String::new() };
        let kinds = MessageKind::ALL.map(MessageKind::as_str);
        let kinds = kinds.map(|kind| format!("{kind} {}", per_entry.messages_by_kind[kind])).join(", ");
        format!(
            "\n  per entry: {per_entry}; messages by kind: {kinds}; per {operation}: {entries_per_operation} entries, \
             {per_operation}"
        )
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Work { messages, socket_writes, syncs, task_polls, context_switches, perf, .. } = self;
        write!(f, "{messages} messages, {socket_writes} socket writes, {syncs} syncs, {task_polls} polls")?;
        context_switches.map_or(Ok(()), |switches| write!(f, ", {switches} context switches"))?;
        perf.iter().try_for_each(|(group, count)| write!(f, ", {count} {group}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_context_switches_are_added() {
        assert_eq!(context_switches("Pid:\t9\nvoluntary_ctxt_switches:\t40\nnonvoluntary_ctxt_switches:\t2\n"), 42);
    }

    #[test]
    fn increases_of_all_nodes_are_divided_by_the_entries() {
        let before = Reading {
            metrics: "corduroy_leader_entries_total{node=\"1\"} 5".into(),
            switches: [("ended".into(), 900), ("running".into(), 10)].into(),
            events: EventCounts::new(),
        };
        let metrics = [
            "# TYPE corduroy_leader_entries_total counter",
            "corduroy_leader_entries_total{node=\"1\"} 11",
            "corduroy_leader_entries_total{node=\"2\"} 4",
            "corduroy_peer_messages_total{node=\"1\",kind=\"ack\"} 20",
            "corduroy_peer_messages_total{node=\"1\",kind=\"heartbeat-ack\"} 5",
            "corduroy_wal_syncs_total{node=\"1\"} 30",
        ];
        let switches = [("running".into(), 40), ("new".into(), 10)].into();
        let events = [("raw_syscalls".to_owned(), 60.0)].into();
        let after = Reading { metrics: metrics.join("\n"), switches, events };

        assert_eq!(
            Counts::line(Some(&after.since(&before, 20)), "command"),
            "\n  per entry: 2.5 messages, 0 socket writes, 3 syncs, 0 polls, 4 context switches, 6 raw_syscalls; \
             messages by kind: append 0, commit 0, ack 2, heartbeat 0, heartbeat-ack 0.5, other 0; per command: \
             0.5 entries, 1.25 messages, 0 socket writes, 1.5 syncs, 0 polls, 2 context switches, 3 raw_syscalls"
        );
    }
}
