//! The status of the whole cluster: `corduroy status --format json` prints it, and `GET /_corduroy/cluster` returns it. The help
//! of the command documents the fields.
//!
//! ```text
//!   answers of all nodes ──┐                  problems ─┐             ┌─▶ `status`: text, JSON and exit code
//!                          ├─▶ ClusterReport ─▶ warnings ─┼─▶ Health ─┼─▶ the console
//!   answer of one node ────┘                  gaps ─────┘             └─▶ `corduroy_condition` ─▶ alert rules
//! ```
//!
//! **Invariant**: only this module decides what is wrong. The commands, the console and the alert rules show its [`Health`].
mod condition;
mod diagnostics;
mod gaps;
mod health;
mod problems;
mod warnings;

#[cfg(test)]
pub(crate) mod tests;

pub(crate) use self::diagnostics::backup_state;
pub use self::{
    condition::{Condition, Page, Severity},
    diagnostics::{
        Backup, BrokenLink, Consumer, ConsumerLag, ContinuousBackup, Diagnostics, DiskUsage, Election, HeldWork, Hold,
        LargeAggregate, MissingSource, NearLimit, NodeState, OtherFiles, PartitionMismatch, PausedConsumer,
        ResourceUsage, ServiceBacklog, StageLatency, StalledReplicas, StoppedService, TimeAhead, TimingMismatch,
        TopicUsage,
    },
    gaps::ClientPort,
    health::{Finding, Gap, Health, Subject, Verdict, show_findings, show_gaps},
    warnings::{show_seconds, show_size},
};

use corduroy_client::{Admin, ClusterStatus, Error, MoveView, NodeView, PartitionView, ServiceView};
use corduroy_proto::v1::{
    ClockStatus, GetDiagnosticsRequest, NodeDiagnostics, NodeReport, NodeStatusResponse, ViewStatus,
};
use futures::future::{join, join_all};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Elections of this time are part of the status.
pub(crate) const RECENT: Duration = Duration::from_hours(1);
/// Why a node that runs has no diagnostics.
const LOG_NOT_OPEN: &str = "its log is not open yet";

/// The status of all reachable nodes, collected from each of them.
#[derive(Default)]
pub struct ClusterReport {
    /// Nodes, topics and partitions.
    pub cluster: ClusterStatus,
    /// Views by node.
    views: BTreeMap<u64, Vec<ViewStatus>>,
    /// Clocks by node.
    clocks: BTreeMap<u64, ClockStatus>,
    /// Consumers, latencies, disks, backups and elections.
    pub diagnostics: Diagnostics,
}

/// A [`ClusterReport`] in the documented JSON format.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Status<'a> {
    nodes: Vec<Node<'a>>,
    partitions: Vec<Partition<'a>>,
    subscriptions: Vec<SourceProgress<'a>>,
    pending_moves: u32,
    moves: Vec<Move<'a>>,
    services: Vec<ServiceNodes<'a>>,
    hold: Option<&'a Hold>,
    broken_links: &'a [BrokenLink],
    stopped_services: &'a [StoppedService],
    #[serde(flatten)]
    health: &'a Health,
}

/// What the nodes that run have answered.
#[derive(Clone, Default)]
struct Answers {
    statuses: Vec<NodeStatusResponse>,
    diagnostics: Vec<NodeDiagnostics>,
    /// By node, why its answer is missing.
    failures: BTreeMap<u64, String>,
}

/// The nodes that a service needs, and those that run it.
#[derive(Serialize, JsonSchema)]
struct ServiceNodes<'a> {
    name: &'a str,
    replication: u32,
    running: &'a [u64],
    started: bool,
}

/// The position of a partition of a service in a partition of a topic that it reads.
#[derive(Serialize, JsonSchema)]
struct SourceProgress<'a> {
    /// Name of the reading service.
    service: &'a str,
    /// Partition of the reading service.
    partition: u32,
    /// Topic it reads.
    topic: &'a str,
    /// Partition of that topic.
    source: u32,
    /// Next offset it will read.
    offset: u64,
    /// Number of records that it has not read yet. `None`: the end of the topic is unknown.
    lag: Option<u64>,
}

/// A partition whose replicas are being moved.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Move<'a> {
    topic: &'a str,
    partition: u32,
    from: &'a [u64],
    to: &'a [u64],
    copied: u64,
    entries: u64,
    since_millis: u64,
    waits_for: Option<&'a str>,
}

/// A node.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Member<'a> {
    id: u64,
    state: &'a str,
    replaced_by: Option<u64>,
    partitions: u32,
    peer: &'a str,
    http: &'a str,
    grpc: &'a str,
    pid: Option<u32>,
    ready: bool,
    disk: Option<Disk<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct Node<'a> {
    #[serde(flatten)]
    member: Member<'a>,
    version: &'a str,
    zone: &'a str,
    /// It votes in the cluster map.
    voter: bool,
    clock: Option<Clock>,
    views: Vec<View<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct View<'a> {
    view: &'a str,
    state: &'a str,
    behind: u64,
    rebuilds: u64,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Disk<'a> {
    space: &'a str,
    free_bytes: u64,
    total_bytes: u64,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Clock {
    ahead_millis: Option<i64>,
    wrong: bool,
}

/// A partition.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Partition<'a> {
    topic: &'a str,
    partition: u32,
    leader: Option<u64>,
    term: u64,
    replicas: &'a [u64],
    start_offset: u64,
    end_offset: u64,
}

impl ClusterReport {
    /// Asks every node for its status.
    ///
    /// # Errors
    /// No node answers.
    pub async fn collect(admin: &Admin) -> Result<Self, Error> {
        ClusterReport::collect_since(admin, SystemTime::now() - RECENT, false).await
    }

    /// As [`ClusterReport::collect`], with the elections since a time. `details`: also the metrics and settings of each node.
    ///
    /// # Errors
    /// No node answers.
    pub async fn collect_since(admin: &Admin, since: SystemTime, details: bool) -> Result<Self, Error> {
        let cluster = admin.cluster().await?;

        let request = GetDiagnosticsRequest { elections_since: unix_micros(since), details };
        let running: Vec<&NodeView> = cluster.nodes.iter().filter(|node| node.pid.is_some()).collect();
        let asked: Vec<_> = running
            .iter()
            .map(|node| join(admin.node_status(&node.admin), admin.diagnostics(&node.admin, request)))
            .collect();

        let mut answers = Answers::default();
        for (node, answer) in running.into_iter().zip(join_all(asked).await) {
            match answer {
                (Ok(status), Ok(diagnostics)) => {
                    answers.statuses.push(status);
                    answers.diagnostics.push(diagnostics);
                }
                (Err(error), _) | (_, Err(error)) => _ = answers.failures.insert(node.id, error.to_string()),
            }
        }
        Ok(ClusterReport::new(cluster, answers, unix_micros(SystemTime::now())))
    }

    /// The cluster according to the reports that a node has collected from its peers. `now`: in microseconds since 1970.
    pub(crate) fn from_reports(reports: Vec<NodeReport>, now: u64) -> Self {
        let mut answers = Answers::default();
        for NodeReport { status, diagnostics, .. } in reports {
            let Some(status) = status else { continue };
            match diagnostics {
                Some(diagnostics) => answers.diagnostics.push(diagnostics),
                None => _ = answers.failures.insert(status.node, LOG_NOT_OPEN.to_owned()),
            }
            answers.statuses.push(status);
        }

        ClusterReport::new(ClusterStatus::from_answers(&answers.statuses), answers, now)
    }

    /// The cluster as one node sees it without asking the others. Those that it is connected to or hears count as ready: they report
    /// on themselves. `diagnostics` is `None` until its log is open. `now`: in microseconds since 1970.
    pub(crate) fn of_node(status: NodeStatusResponse, diagnostics: Option<NodeDiagnostics>, now: u64) -> Self {
        let state = diagnostics.as_ref().and_then(|answer| answer.state.as_ref());
        let runs =
            |peer: &u64| state.is_none_or(|state| !state.disconnected.contains(peer) || state.heard.contains(peer));
        let peers = status.nodes.iter().map(|node| node.id).filter(|peer| *peer != status.node && runs(peer));
        let assumed = peers.map(|node| NodeStatusResponse { node, ready: true, ..NodeStatusResponse::default() });

        let mut cluster = ClusterStatus::from_answers(&Vec::from_iter(assumed.chain([status.clone()])));
        // It knows nothing of the partitions of which it has no replica.
        cluster.partitions.retain(|partition| !partition.replicas.is_empty());

        let failure = diagnostics.is_none().then(|| (status.node, LOG_NOT_OPEN.to_owned()));
        let answers = Answers {
            statuses: vec![status],
            diagnostics: Vec::from_iter(diagnostics),
            failures: BTreeMap::from_iter(failure),
        };
        ClusterReport::new(cluster, answers, now)
    }

    fn new(mut cluster: ClusterStatus, answers: Answers, now: u64) -> Self {
        let Answers { statuses, diagnostics, mut failures } = answers;

        // A missing answer may be a fault of the way that it takes. Without this, the verdict would depend on who asks.
        let silent = cluster.nodes.iter().filter(|node| node.pid.is_none());
        let unchecked =
            BTreeMap::from_iter(silent.filter_map(|node| Some((node.id, sign_of_life(node, &diagnostics)?))));
        unchecked.keys().for_each(|node| count_as_running(&mut cluster, *node));
        failures.extend(unchecked);

        let diagnostics = Diagnostics::merge(&cluster, diagnostics, failures, now);
        let clocks = statuses.iter().filter_map(|status| Some((status.node, status.clock?))).collect();
        let views = statuses.into_iter().map(|status| (status.node, status.views)).collect();
        let mut report = ClusterReport { cluster, views, clocks, diagnostics };
        report.judge(Vec::new());
        report
    }

    /// Sets the verdict. `other_gaps`: those that the answers of the nodes do not show.
    fn judge(&mut self, other_gaps: Vec<Gap>) {
        let findings = [self.problems(), self.warnings()].concat();
        let gaps = [self.diagnostics.gaps(), other_gaps].concat();
        self.diagnostics.health = Health::new(findings, gaps, self.cluster.nodes.len());
    }

    /// The report in its JSON format.
    pub fn status(&self) -> Status<'_> {
        Status {
            nodes: self.cluster.nodes.iter().map(|node| self.node(node)).collect(),
            partitions: self.cluster.partitions.iter().map(Partition::from).collect(),
            subscriptions: self.diagnostics.consumers.iter().filter_map(SourceProgress::of).collect(),
            pending_moves: self.cluster.pending_moves,
            moves: self.cluster.moves.iter().map(Move::from).collect(),
            services: self.cluster.services.iter().map(ServiceNodes::from).collect(),
            hold: self.diagnostics.hold.as_ref(),
            broken_links: &self.diagnostics.broken_links,
            stopped_services: &self.diagnostics.stopped_services,
            health: self.health(),
        }
    }

    /// The verdict, with all that is wrong or unknown.
    pub fn health(&self) -> &Health {
        &self.diagnostics.health
    }

    /// Whether a node has answered, if only with an error, or another one hears it.
    fn runs(&self, node: u64) -> bool {
        self.diagnostics.failures.contains_key(&node)
            || self.cluster.nodes.iter().any(|view| view.id == node && view.pid.is_some())
    }

    /// The views of a node. Empty if the node has not answered.
    fn views_of(&self, node: u64) -> &[ViewStatus] {
        self.views.get(&node).map_or(&[], Vec::as_slice)
    }

    /// The clock of a node. `None`: the node has not answered, or its log is not open yet.
    fn clock_of(&self, node: u64) -> Option<&ClockStatus> {
        self.clocks.get(&node)
    }

    fn node<'a>(&'a self, node: &'a NodeView) -> Node<'a> {
        let clock = self
            .clock_of(node.id)
            .map(|clock| Clock { ahead_millis: clock.ahead.map(|micros| micros / 1000), wrong: clock.wrong });
        let views = self.views_of(node.id).iter().map(to_view).collect();
        Node { member: node.into(), version: &node.version, zone: &node.zone, voter: node.is_voter, clock, views }
    }
}

/// Why a node that runs has sent no status. `None`: nothing shows that it runs.
fn sign_of_life(node: &NodeView, others: &[NodeDiagnostics]) -> Option<String> {
    let hears = |other: &&NodeDiagnostics| other.state.iter().any(|state| state.heard.contains(&node.id));
    let witness = others.iter().find(hears).map(|other| other.node);
    let is_lost = |witness| format!("its answer does not arrive, although node {witness} gets messages from it");
    node.refusal.clone().or_else(|| witness.map(is_lost))
}

/// Lets a node that has not answered lead the partitions in which others follow it, and run its services.
fn count_as_running(cluster: &mut ClusterStatus, node: u64) {
    for partition in cluster.partitions.iter_mut().filter(|partition| partition.unconfirmed_leader == Some(node)) {
        partition.leader = partition.unconfirmed_leader.take();
    }

    let services = cluster.nodes.iter().filter(|view| view.id == node).flat_map(|view| &view.services);
    for service in cluster.services.iter_mut().filter(|service| services.clone().any(|name| *name == service.name)) {
        service.running.push(node);
        service.running.sort_unstable();
    }
}

/// The time of a node, or that of the other nodes if its clock is wrong. Ages are measured against it.
pub(crate) fn cluster_time(own: SystemTime, clock: Option<ClockStatus>) -> SystemTime {
    let ahead = clock.filter(|clock| clock.wrong).and_then(|clock| clock.ahead).unwrap_or(0);
    UNIX_EPOCH + Duration::from_micros(unix_micros(own).saturating_add_signed(ahead.saturating_neg()))
}

pub(crate) fn unix_micros(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros() as u64)
}

fn to_view(view: &ViewStatus) -> View<'_> {
    View { view: &view.name, state: &view.state, behind: view.behind, rebuilds: view.rebuilds }
}

impl<'a> SourceProgress<'a> {
    /// `None`: the consumer is not a service.
    fn of(read: &'a ConsumerLag) -> Option<Self> {
        let ConsumerLag { name, partition, topic, source, offset, lag, .. } = read;
        Some(SourceProgress {
            service: name,
            partition: (*partition)?,
            topic,
            source: *source,
            offset: *offset,
            lag: *lag,
        })
    }
}

impl<'a> From<&'a ServiceView> for ServiceNodes<'a> {
    fn from(view: &'a ServiceView) -> Self {
        ServiceNodes {
            name: &view.name,
            replication: view.replication,
            running: &view.running,
            started: view.has_started,
        }
    }
}

impl<'a> From<&'a NodeView> for Member<'a> {
    fn from(view: &'a NodeView) -> Self {
        let disk = view.disk.as_ref().map(|disk| Disk {
            space: &disk.space,
            free_bytes: disk.free_bytes,
            total_bytes: disk.total_bytes,
        });
        Member {
            id: view.id,
            state: &view.state,
            replaced_by: view.replaced_by,
            partitions: view.partitions,
            peer: &view.peer,
            http: &view.http,
            grpc: &view.grpc,
            pid: view.pid,
            ready: view.ready,
            disk,
        }
    }
}

impl<'a> From<&'a PartitionView> for Partition<'a> {
    fn from(view: &'a PartitionView) -> Self {
        Partition {
            topic: &view.topic,
            partition: view.partition,
            leader: view.leader,
            term: view.term,
            replicas: &view.replicas,
            start_offset: view.start_offset,
            end_offset: view.end_offset,
        }
    }
}

impl<'a> From<&'a MoveView> for Move<'a> {
    fn from(view: &'a MoveView) -> Self {
        Move {
            topic: &view.topic,
            partition: view.partition,
            from: &view.from,
            to: &view.to,
            copied: view.copied,
            entries: view.entries,
            since_millis: u64::try_from(view.since.as_millis()).unwrap_or(u64::MAX),
            waits_for: view.waits_for.as_deref(),
        }
    }
}
