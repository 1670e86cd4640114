//! The page "Nodes": the verdict of `status`, the state of each node, the leader of each partition, and the partitions that are being moved.
use super::{
    diagnostics::{Findings, severity_class},
    format::{self, Count},
    page_request::PageRequest,
};
use crate::{
    config::show_duration,
    monitoring::status::{Consumer, Diagnostics, Finding, Health, Page as StatusPage, Verdict},
};
use askama::Template;
use axum::response::Response;
use corduroy_client::MoveView;
use futures::future;
use serde::Deserialize;
use std::{collections::BTreeMap, time::Duration};

/// The parts of the response of `GET /_corduroy/cluster` that pages show.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Cluster {
    nodes: Vec<Node>,
    partitions: Vec<Partition>,
    pending_moves: u32,
    moves: Vec<Move>,
    #[serde(flatten)]
    health: Health,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    id: u64,
    state: String,
    replaced_by: Option<u64>,
    /// Number of partitions with a replica on this node.
    partitions: u32,
    http: String,
    #[serde(default)]
    version: String,
    #[serde(default)]
    zone: String,
    pid: Option<u32>,
    ready: bool,
    disk: Option<Disk>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Disk {
    space: String,
    free_bytes: u64,
    total_bytes: u64,
}

/// A partition whose replicas are being moved.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Move {
    topic: String,
    partition: u32,
    from: Vec<u64>,
    to: Vec<u64>,
    copied: u64,
    entries: u64,
    since_millis: u64,
    waits_for: Option<String>,
}

impl From<Move> for MoveView {
    fn from(found: Move) -> Self {
        let Move { topic, partition, from, to, copied, entries, since_millis, waits_for } = found;
        let since = Duration::from_millis(since_millis);
        MoveView { topic, partition, from, to, copied, entries, since, waits_for }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Partition {
    topic: String,
    partition: u32,
    leader: Option<u64>,
    replicas: Vec<u64>,
    start_offset: u64,
    end_offset: u64,
}

#[derive(Template)]
#[template(path = "cluster.html")]
struct Page {
    nodes: Vec<Node>,
    topics: Vec<Topic>,
    ready: usize,
    partitions: usize,
    /// Number of partitions that have a leader.
    with_leader: usize,
    pending_moves: u32,
    /// The pending moves whose partitions have a leader, and how long each has taken.
    moves: Vec<(MoveView, String)>,
    /// The largest number of unread records of any consumer. `None`: that of some consumer is unknown.
    lag: Option<Count>,
    /// Number of records that were ever appended. A script in the page computes the append rate from it.
    appended: u64,
    /// The sum of the stages of a commit at their 99th percentiles, on the slowest node. `None`: there were no commits.
    commit_seconds: Option<f64>,
    health: Health,
    /// `None`: a partition has no leader that answers.
    dead_letters: Option<u64>,
}

/// A topic, and the replicas on each node.
struct Topic {
    name: String,
    records: Count,
    partitions: usize,
    /// One per node, in the order of [`Page::nodes`].
    roles: Vec<Roles>,
    /// Partitions without a leader.
    leaderless: Vec<u32>,
}

/// The numbers of the partitions of a topic that a node leads and follows.
struct Roles {
    leads: usize,
    follows: usize,
    /// The node has replicas, and does not answer.
    is_unknown: bool,
}

pub(super) async fn page(request: PageRequest) -> Response {
    let content = async {
        let (cluster, diagnostics) =
            future::join(request.get("/_corduroy/cluster"), request.get("/_corduroy/diagnostics")).await;
        Ok(Page::new(cluster?, &diagnostics?))
    };
    request.show("Nodes", content.await)
}

impl Page {
    fn new(cluster: Cluster, diagnostics: &Diagnostics) -> Self {
        let Cluster { nodes, partitions, pending_moves, moves, health } = cluster;
        // The partition of the cluster map is not counted, as in the count of each node.
        let counted = || partitions.iter().filter(|partition| partition.topic != corduroy_log::CLUSTER_TOPIC);

        let is_complete = diagnostics.leaderless.is_empty();
        let lag =
            Consumer::all(&diagnostics.consumers).iter().try_fold(0, |most, consumer| Some(consumer.lag?.max(most)));
        let dead_letters = diagnostics.backlogs.iter().map(|backlog| backlog.dead_letters).sum();

        Page {
            appended: counted().map(|partition| partition.end_offset).fold(0, u64::saturating_add),
            commit_seconds: nodes.iter().filter_map(|node| slow_commit_seconds(node, diagnostics)).reduce(f64::max),
            health,
            ready: nodes.iter().filter(|node| node.ready).count(),
            with_leader: counted().filter(|partition| partition.leader.is_some()).count(),
            partitions: counted().count(),
            topics: topics(&nodes, partitions),
            nodes,
            pending_moves,
            moves: moves.into_iter().map(with_duration).collect(),
            lag: lag.filter(|_| is_complete).map(Count),
            dead_letters: is_complete.then_some(dead_letters),
        }
    }

    fn findings(&self) -> Findings<'_> {
        Findings { health: &self.health, page: StatusPage::Nodes }
    }

    fn has_dead_letters(&self) -> bool {
        self.dead_letters.is_some_and(|count| count > 0)
    }

    /// The CSS class for the verdict.
    fn verdict_class(&self) -> &'static str {
        match self.health.verdict {
            Verdict::Healthy => "good",
            Verdict::NeedsAttention => "warn",
            Verdict::NotHealthy => "bad",
        }
    }

    /// One finding for each condition that a node has, the problems first.
    fn findings_of(&self, node: &Node) -> Vec<&Finding> {
        let mut findings =
            Vec::from_iter(self.health.conditions.iter().filter(|finding| finding.nodes.contains(&node.id)));
        findings.dedup_by_key(|finding| finding.condition);
        findings
    }

    /// The CSS class for the present state of a node.
    fn node_class(&self, node: &Node) -> &'static str {
        self.findings_of(node).into_iter().find(|finding| !finding.is_past()).map_or("good", severity_class)
    }
}

/// The sum of the stages of a commit on a node, at their 99th percentiles. `None`: the node has had no commits.
fn slow_commit_seconds(node: &Node, diagnostics: &Diagnostics) -> Option<f64> {
    let stages = diagnostics.latencies.iter().filter(|stage| stage.node == node.id && stage.subject.is_empty());
    let p99 = |name| stages.clone().find(|stage| stage.stage == name).map(|stage| stage.p99_seconds);
    // The leader's sync is not added: it runs while the leader waits for the majority.
    Some(p99("majority")? + p99("queue").unwrap_or(0.0) + p99("apply").unwrap_or(0.0))
}

fn with_duration(found: Move) -> (MoveView, String) {
    let seconds = found.since_millis / 1_000;
    (found.into(), show_duration(Duration::from_secs(seconds)))
}

fn topics(nodes: &[Node], partitions: Vec<Partition>) -> Vec<Topic> {
    let mut by_name: BTreeMap<String, Vec<Partition>> = BTreeMap::new();
    for partition in partitions {
        by_name.entry(partition.topic.clone()).or_default().push(partition);
    }
    by_name.into_iter().map(|(name, partitions)| Topic::new(name, &partitions, nodes)).collect()
}

impl Topic {
    fn new(name: String, partitions: &[Partition], nodes: &[Node]) -> Self {
        let records = partitions.iter().map(|partition| partition.end_offset.saturating_sub(partition.start_offset));
        let leaderless = partitions.iter().filter(|partition| partition.leader.is_none());
        Topic {
            name,
            records: Count(records.sum()),
            partitions: partitions.len(),
            roles: nodes.iter().map(|node| roles_of(node, partitions)).collect(),
            leaderless: leaderless.map(|partition| partition.partition).collect(),
        }
    }
}

fn roles_of(node: &Node, partitions: &[Partition]) -> Roles {
    let hosted = partitions.iter().filter(|partition| partition.replicas.contains(&node.id));
    if node.pid.is_none() {
        return Roles { leads: 0, follows: 0, is_unknown: hosted.count() > 0 };
    }

    let leads = hosted.clone().filter(|partition| partition.leader == Some(node.id)).count();
    Roles { leads, follows: hosted.count() - leads, is_unknown: false }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitoring::status::{ClusterReport, Condition, Severity, tests::Reports};

    /// The page for a report, by way of the JSON that the routes return.
    fn render(report: &ClusterReport) -> String {
        let json = serde_json::to_string(&report.status()).expect("serializable");
        Page::new(serde_json::from_str(&json).expect("valid"), &report.diagnostics).render().expect("a page")
    }

    #[test]
    fn page_shows_each_condition_with_its_severity_and_a_link() {
        let healthy = render(&Reports::healthy().of_cluster());
        assert!(healthy.contains(r#"class="verdict good">healthy: "#), "{healthy}");
        assert_eq!(healthy.matches(r#"class="state good">ready"#).count(), 3, "{healthy}");

        for &condition in Condition::ALL {
            let report = Reports::with(condition).of_cluster();
            let page = render(&report);
            let class = if condition.severity() == Severity::Problem { "bad" } else { "warn" };
            let expected = [
                format!(r#"class="verdict {class}">"#),
                format!(r#"class="finding {class}" id="{}">"#, condition.id()),
                format!(r#"href="/_corduroy/console{}">Show "#, condition.page().path()),
            ];
            assert_eq!(expected.iter().find(|text| !page.contains(*text)), None, "{page}");

            let finding = &report.health().conditions[0];
            let at_fault = if finding.is_past() { 0 } else { finding.nodes.len() };
            assert_eq!(page.matches(r#"class="state good">ready"#).count(), 3 - at_fault, "{page}");
        }
    }

    #[test]
    fn node_that_does_not_answer_has_no_known_role() {
        let json = r#"{
            "nodes": [{"id": 2, "state": "active", "partitions": 1, "http": "b:8000", "ready": false}],
            "partitions": [{"topic": "orders", "partition": 2, "replicas": [2], "startOffset": 0, "endOffset": 0}],
            "pendingMoves": 0, "moves": [], "verdict": "not-healthy", "summary": "", "conditions": [], "unknown": []
        }"#;
        let cluster = serde_json::from_str(json).expect("valid");
        let page = Page::new(cluster, &Diagnostics::default()).render().expect("a page");

        assert!(page.contains("no leader for partition 2<") && !page.contains("follows"), "{page}");
        assert!(page.contains(r#"<span class="quiet">unknown</span>"#), "{page}");
    }

    /// The offsets are those that another node has reported.
    #[test]
    fn partition_that_ends_before_its_start_has_no_records() {
        let json = r#"{"topic":"orders","partition":0,"leader":null,"replicas":[],"startOffset":5,"endOffset":3}"#;
        let partition = serde_json::from_str(json).expect("valid");
        assert_eq!(topics(&[], vec![partition])[0].records, Count(0));
    }

    #[test]
    fn page_shows_who_leaves_and_why_a_move_waits() {
        let json = r#"{
            "nodes": [
                {"id": 2, "state": "leaving", "replacedBy": null, "partitions": 4, "http": "b:8000", "pid": 7,
                 "ready": true, "disk": null, "clock": null, "views": []},
                {"id": 3, "state": "replaced", "replacedBy": 5, "partitions": 9, "http": "c:8000", "pid": null,
                 "ready": false, "disk": null, "clock": null, "views": []}
            ],
            "partitions": [], "pendingMoves": 2,
            "moves": [{"topic": "order", "partition": 1, "from": [1, 3], "to": [1, 5], "copied": 30, "entries": 40,
                       "sinceMillis": 65000, "waitsFor": "the disk of node 5 is full"}],
            "verdict": "not-healthy", "summary": "", "conditions": [], "unknown": []
        }"#;
        let page =
            Page::new(serde_json::from_str(json).expect("valid"), &Diagnostics::default()).render().expect("a page");
        for text in ["leaving", "replaced by node 5", "75 %", "1m 5s", "the disk of node 5 is full"] {
            assert!(page.contains(text), "{text:?} is missing in {page}");
        }
    }
}
