//! The status of the whole cluster: `corduroy status --format json` prints it, and `GET /_corduroy/cluster` returns it. The help
//! of the command documents the fields.
mod diagnostics;
mod warnings;

pub(crate) use self::diagnostics::backup_state;
pub use self::{
    diagnostics::{
        Backup, BrokenLink, Consumer, ConsumerLag, Diagnostics, DiskUsage, Election, HeldWork, Hold, LargeAggregate,
        NearLimit, PartitionMismatch, StageLatency, StoppedService, TopicUsage,
    },
    warnings::{Finding, show_seconds, show_size},
};

use corduroy_client::{Admin, ClusterStatus, Error, MoveView, NodeView, PartitionView, ServiceView};
use corduroy_proto::v1::{ClockStatus, GetDiagnosticsRequest, ViewStatus};
use futures::future::{join, join_all};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Elections of this time are part of the status.
const RECENT: Duration = Duration::from_hours(1);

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
        let mut report = ClusterReport { cluster: admin.cluster().await?, ..ClusterReport::default() };

        let request = GetDiagnosticsRequest { elections_since: unix_micros(since), details };
        let running = report.cluster.nodes.iter().filter(|node| node.pid.is_some());
        let asked: Vec<_> =
            running.map(|node| join(admin.node_status(&node.admin), admin.diagnostics(&node.admin, request))).collect();

        let mut answers = Vec::new();
        for (status, diagnostics) in join_all(asked).await {
            if let Ok(status) = status {
                report.views.insert(status.node, status.views);
                report.clocks.extend(status.clock.map(|clock| (status.node, clock)));
            }
            answers.extend(diagnostics);
        }

        report.diagnostics = Diagnostics::merge(&report.cluster, answers, unix_micros(SystemTime::now()));
        Ok(report)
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
        }
    }

    /// The views of a node. Empty if the node has not answered.
    pub fn views_of(&self, node: u64) -> &[ViewStatus] {
        self.views.get(&node).map_or(&[], Vec::as_slice)
    }

    /// The clock of a node. `None`: the node has not answered, or its log is not open yet.
    pub fn clock_of(&self, node: u64) -> Option<&ClockStatus> {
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

fn unix_micros(time: SystemTime) -> u64 {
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

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_client::DiskView;
    use std::time::Duration;

    #[test]
    fn json_has_exactly_the_documented_shape() {
        let cluster = ClusterStatus {
            nodes: vec![NodeView {
                id: 1,
                state: "replaced".into(),
                replaced_by: Some(4),
                partitions: 1,
                peer: "127.0.0.1:7101".into(),
                http: "127.0.0.1:8001".into(),
                grpc: "127.0.0.1:7001".into(),
                disk: Some(DiskView { space: "low".into(), free_bytes: 5, total_bytes: 100 }),
                ..NodeView::default()
            }],
            partitions: vec![PartitionView {
                topic: "_cluster".into(),
                partition: 0,
                leader: Some(2),
                term: 3,
                replicas: vec![1, 2],
                end_offset: 5,
                ..PartitionView::default()
            }],
            topics: Vec::new(),
            services: vec![ServiceView { name: "receipt".into(), replication: 3, running: vec![2], has_started: true }],
            moves: vec![MoveView {
                topic: "order".into(),
                partition: 2,
                from: vec![1, 2],
                to: vec![4, 2],
                copied: 70,
                entries: 100,
                since: Duration::from_millis(1_500),
                waits_for: Some("the disk of node 4 is full".into()),
            }],
            pending_moves: 3,
        };
        let view = ViewStatus {
            name: "topics".into(),
            state: "rebuilding".into(),
            behind: 7,
            rebuilds: 1,
            ..ViewStatus::default()
        };
        let read = corduroy_proto::v1::ConsumerPosition {
            kind: "service".into(),
            name: "receipt".into(),
            partition: Some(1),
            topic: "order".into(),
            source: 2,
            offset: 5,
            lag: Some(2),
            ..Default::default()
        };
        let clock = ClockStatus { ahead: Some(-2_500_000), wrong: true };
        let report = ClusterReport {
            cluster,
            views: [(1, vec![view])].into(),
            clocks: [(1, clock)].into(),
            diagnostics: Diagnostics { consumers: vec![read.into()], ..Diagnostics::default() },
        };
        assert_eq!(
            serde_json::to_string(&report.status()).expect("serializable"),
            concat!(
                r#"{"nodes":[{"id":1,"state":"replaced","replacedBy":4,"partitions":1,"peer":"127.0.0.1:7101","#,
                r#""http":"127.0.0.1:8001","grpc":"127.0.0.1:7001","pid":null,"ready":false,"#,
                r#""disk":{"space":"low","freeBytes":5,"totalBytes":100},"#,
                r#""version":"","zone":"","voter":false,"clock":{"aheadMillis":-2500,"wrong":true},"#,
                r#""views":[{"view":"topics","state":"rebuilding","behind":7,"rebuilds":1}]}],"#,
                r#""partitions":[{"topic":"_cluster","partition":0,"leader":2,"term":3,"replicas":[1,2],"#,
                r#""startOffset":0,"endOffset":5}],"#,
                r#""subscriptions":[{"service":"receipt","partition":1,"topic":"order","source":2,"#,
                r#""offset":5,"lag":2}],"#,
                r#""pendingMoves":3,"moves":[{"topic":"order","partition":2,"from":[1,2],"to":[4,2],"copied":70,"#,
                r#""entries":100,"sinceMillis":1500,"waitsFor":"the disk of node 4 is full"}],"#,
                r#""services":[{"name":"receipt","replication":3,"running":[2],"started":true}],"hold":null,"#,
                r#""brokenLinks":[],"stoppedServices":[]}"#
            )
        );
    }
}
