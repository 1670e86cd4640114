//! The page "Nodes": the state of each node, the leader of each partition, and the partitions that are being moved.
use super::{
    format::{self, Count},
    page_request::PageRequest,
};
use crate::monitoring::status::{Consumer, Diagnostics, Finding};
use askama::Template;
use axum::{http::Method, response::Response};
use corduroy_client::MoveView;
use futures::future;
use humantime::{FormattedDuration, format_duration};
use serde::{Deserialize, de::IgnoredAny};
use std::{collections::BTreeMap, time::Duration};

/// The parts of the response of `GET /_corduroy/cluster` that pages show.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Cluster {
    nodes: Vec<Node>,
    partitions: Vec<Partition>,
    pending_moves: u32,
    moves: Vec<Move>,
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
    clock: Option<Clock>,
    views: Vec<View>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Disk {
    space: String,
    free_bytes: u64,
    total_bytes: u64,
}

#[derive(Deserialize)]
struct Clock {
    wrong: bool,
}

#[derive(Deserialize)]
struct View {
    view: String,
    state: String,
    behind: Count,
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
    moves: Vec<(MoveView, FormattedDuration)>,
    /// The largest number of unread records of any consumer.
    lag: Count,
    /// Number of records that were ever appended. A script in the page computes the append rate from it.
    appended: u64,
    /// The sum of the stages of a commit at their 99th percentiles, on the slowest node. `None`: there were no commits.
    commit_seconds: Option<f64>,
    warnings: Vec<Finding>,
    /// Whether the principal may see dead letters.
    shows_dead_letters: bool,
    /// `None`: a node that would know is unreachable.
    dead_letters: Option<usize>,
}

/// A topic, and the replicas on each node.
struct Topic {
    name: String,
    records: Count,
    /// One list per node, in the order of [`Page::nodes`].
    roles: Vec<Vec<Replica>>,
    /// Partitions without a leader.
    leaderless: Vec<u32>,
}

struct Replica {
    partition: u32,
    is_leader: bool,
}

pub(super) async fn page(request: PageRequest) -> Response {
    let content = async {
        // Without this check, each update of the page would be a refused request in the audit log.
        let shows_dead_letters = request.may(Method::GET, "/_corduroy/dead-letters").await;
        let dead_letters = async {
            // Fails while a node that has dead letters is unreachable.
            if shows_dead_letters {
                request.get_stale::<Vec<IgnoredAny>>("/_corduroy/dead-letters").await.ok()
            } else {
                None
            }
        };

        let (cluster, diagnostics, dead_letters) =
            future::join3(request.get("/_corduroy/cluster"), request.get("/_corduroy/diagnostics"), dead_letters).await;
        Ok(Page::new(cluster?, &diagnostics?, shows_dead_letters, dead_letters.map(|letters| letters.len())))
    };
    request.show("Nodes", content.await)
}

impl Page {
    fn has_dead_letters(&self) -> bool {
        self.dead_letters.is_some_and(|count| count > 0)
    }

    fn new(cluster: Cluster, diagnostics: &Diagnostics, shows_dead_letters: bool, dead_letters: Option<usize>) -> Self {
        let Cluster { nodes, partitions, pending_moves, moves } = cluster;
        // The partition of the cluster map is not counted, as in the count of each node.
        let counted = || partitions.iter().filter(|partition| partition.topic != corduroy_log::CLUSTER_TOPIC);
        let lag = Consumer::all(&diagnostics.consumers).iter().filter_map(|consumer| consumer.lag).max().unwrap_or(0);

        Page {
            appended: counted().map(|partition| partition.end_offset).fold(0, u64::saturating_add),
            commit_seconds: nodes.iter().filter_map(|node| slow_commit_seconds(node, diagnostics)).reduce(f64::max),
            warnings: diagnostics.warnings(),
            ready: nodes.iter().filter(|node| node.ready).count(),
            with_leader: counted().filter(|partition| partition.leader.is_some()).count(),
            partitions: counted().count(),
            topics: topics(&nodes, partitions),
            nodes,
            pending_moves,
            moves: moves.into_iter().map(with_duration).collect(),
            lag: Count(lag),
            shows_dead_letters,
            dead_letters,
        }
    }
}

/// The sum of the stages of a commit on a node, at their 99th percentiles. `None`: the node has had no commits.
fn slow_commit_seconds(node: &Node, diagnostics: &Diagnostics) -> Option<f64> {
    let stages = diagnostics.latencies.iter().filter(|stage| stage.node == node.id && stage.subject.is_empty());
    let p99 = |name| stages.clone().find(|stage| stage.stage == name).map(|stage| stage.p99_seconds);
    // The leader's sync is not added: it runs while the leader waits for the majority.
    Some(p99("majority")? + p99("queue").unwrap_or(0.0) + p99("apply").unwrap_or(0.0))
}

fn with_duration(found: Move) -> (MoveView, FormattedDuration) {
    let seconds = found.since_millis / 1_000;
    (found.into(), format_duration(Duration::from_secs(seconds)))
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
            roles: nodes.iter().map(|node| replicas_on(node, partitions)).collect(),
            leaderless: leaderless.map(|partition| partition.partition).collect(),
        }
    }
}

/// The replicas that a node has of these partitions.
fn replicas_on(node: &Node, partitions: &[Partition]) -> Vec<Replica> {
    partitions
        .iter()
        .filter(|partition| partition.replicas.contains(&node.id))
        .map(|partition| Replica { partition: partition.partition, is_leader: partition.leader == Some(node.id) })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
                       "sinceMillis": 65000, "waitsFor": "the disk of node 5 is full"}]
        }"#;
        let page = Page::new(serde_json::from_str(json).expect("valid"), &Diagnostics::default(), false, None)
            .render()
            .expect("a page");
        for text in ["leaving", "replaced by node 5", "75 %", "1m 5s", "the disk of node 5 is full"] {
            assert!(page.contains(text), "{text:?} is missing in {page}");
        }
    }
}
