//! Lists the problems of a cluster for `corduroy status`. With `--wait`, waits until the cluster is *settled*: it has no problem, and
//! no link between two nodes is broken.
use super::reasons_not_ready;
use crate::{
    commands::{
        members::{describe_moves, has_low_disk},
        up::wait::ProgressLine,
    },
    exit::{FAILED, Failure, UNREACHABLE},
};
use corduroy_client::{Admin, ClusterStatus, NodeView, ServiceView};
use corduroy_runtime::status::{ClusterReport, Finding};
use humantime::format_duration;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// How often the status is read.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the cluster must be settled. A change that was made just now is not known to all nodes yet.
const SETTLED_FOR: Duration = Duration::from_millis(500);
/// Number of partitions without a leader that are named.
const MAX_LEADERLESS: usize = 5;
/// The advice while partitions move.
const MOVES: &str = "`corduroy members` shows the progress";

/// Waits until every node is ready and has space, every partition has a leader, nothing moves, no link is broken, and no service
/// has stopped.
///
/// # Errors
/// The cluster has not settled within `limit`, or it refuses the request.
pub(super) async fn until_settled(admin: &Admin, limit: Option<Duration>) -> Result<(), Failure> {
    let start = Instant::now();
    let mut settled = None;
    let mut hidden = Vec::new();
    let mut progress = ProgressLine::new();
    loop {
        let (code, reasons) = match admin.cluster().await {
            Ok(cluster) => {
                let mut reasons = reasons(&cluster);
                let since = *settled.get_or_insert_with(Instant::now);
                // Once there are hidden problems, ask for them each time. Otherwise the cluster would seem ready in between.
                if reasons.is_empty() && (since.elapsed() >= SETTLED_FOR || !hidden.is_empty()) {
                    hidden = hidden_problems(admin).await;
                    reasons.clone_from(&hidden);
                    if reasons.is_empty() && since.elapsed() >= SETTLED_FOR {
                        progress.finish();
                        return Ok(());
                    }
                }
                (FAILED, reasons)
            }
            Err(error) if error.is_retryable() => (UNREACHABLE, vec![error.to_string()]),
            Err(error) => return Err(error.into()),
        };

        match reasons.split_first() {
            None => progress.show("the cluster is ready; checking that it stays ready"),
            Some((first, others)) => {
                settled = None;
                let more = if others.is_empty() { String::new() } else { format!(", and {} more", others.len()) };
                progress.show(&format!("waiting: {first}{more}"));
            }
        }

        if let Some(limit) = limit.filter(|limit| start.elapsed() >= *limit) {
            let why = if reasons.is_empty() { "it has just settled".to_owned() } else { reasons.join("\n  ") };
            let text = format!("the cluster has not settled within {}:\n  {why}", format_duration(limit));
            return Err(Failure::new(code, text));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Describes the broken links and the stopped services. With either, a cluster works, but a restart of another node may stop it.
async fn hidden_problems(admin: &Admin) -> Vec<String> {
    match ClusterReport::collect(admin).await {
        Ok(ClusterReport { diagnostics, .. }) => {
            let findings = diagnostics.link_warnings().into_iter().chain(diagnostics.stop_warnings());
            findings.map(|finding| finding.text).collect()
        }
        Err(error) => vec![error.to_string()],
    }
}

/// What keeps a cluster from being settled, one line each.
fn reasons(cluster: &ClusterStatus) -> Vec<String> {
    problems(cluster).into_iter().map(|problem| problem.text).collect()
}

/// What keeps a cluster from being settled, with advice.
pub(super) fn problems(cluster: &ClusterStatus) -> Vec<Finding> {
    let mut problems: Vec<Finding> = cluster.nodes.iter().filter_map(problem_of_node).collect();

    let advice = "`corduroy members` shows which nodes run each service";
    add_group(&mut problems, describe_shortages(&cluster.services), advice);
    let advice = "`/readyz?verbose` on the HTTP port of a node lists all of its checks";
    add_group(&mut problems, reasons_not_ready(&cluster.nodes), advice);
    let advice = "start a majority of the replicas, which `corduroy status --all` lists";
    add_group(&mut problems, describe_leaderless(cluster), advice);

    let waiting = cluster.moves.iter().filter_map(|found| Some((found, found.waits_for.as_ref()?)));
    let waiting = waiting.map(|(found, reason)| format!("{}/{} waits: {reason}", found.topic, found.partition));
    add_group(&mut problems, describe_moves(cluster).into_iter().chain(waiting).collect(), MOVES);
    problems
}

fn problem_of_node(node: &NodeView) -> Option<Finding> {
    let id = node.id;
    let (text, advice) = match (&*node.state, node.replaced_by) {
        (_, Some(successor)) => (format!("node {successor} takes the place of node {id}"), MOVES),
        ("leaving", None) => (format!("node {id} is being emptied"), MOVES),
        _ if node.pid.is_none() => (
            format!("node {id} does not answer"),
            "start it; its log says why it has stopped. If it is lost for good, see `corduroy help members remove`",
        ),
        _ if !node.ready && node.waiting_for.is_empty() => (format!("node {id} is not ready"), "read its log"),
        _ if has_low_disk(node) => (
            format!("node {id} refuses appends: its disk is {}", node.disk.as_ref().map_or("low", |disk| &disk.space)),
            "enlarge the disk, or set a retention. `corduroy disks` shows what takes the space",
        ),
        _ => return None,
    };
    Some(Finding::new(text, advice))
}

/// Adds problems of one kind. Their common advice follows the last line.
fn add_group(problems: &mut Vec<Finding>, lines: Vec<String>, advice: &str) {
    let last = lines.len().saturating_sub(1);
    for (at, line) in lines.into_iter().enumerate() {
        problems.push(Finding::new(line, if at == last { advice } else { "" }));
    }
}

/// Names the first partitions without a leader, and counts the others.
fn describe_leaderless(cluster: &ClusterStatus) -> Vec<String> {
    let mut leaderless = cluster.partitions.iter().filter(|partition| partition.leader.is_none());
    let named = leaderless.by_ref().take(MAX_LEADERLESS);
    let mut lines =
        Vec::from_iter(named.map(|partition| format!("{}/{} has no leader", partition.topic, partition.partition)));

    let more = leaderless.count();
    if more > 0 {
        lines.push(format!("{more} more partitions have no leader"));
    }
    lines
}

/// The services that have too few running nodes. Those with the same problem share a line.
fn describe_shortages(services: &[ServiceView]) -> Vec<String> {
    let dropped = services.iter().find(|service| service.has_started && service.running.is_empty());

    let mut problems: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for ServiceView { name, replication, running, has_started } in services {
        let problem = match running.len() {
            0 => "no running node".to_owned(),
            nodes
                if nodes >= *replication as usize
                    && !has_started
                    && let Some(ServiceView { name: old, .. }) = dropped =>
            {
                format!(
                    "not started while no node runs {old}. If it is that service, give it the name {old} again. Otherwise delete that topic"
                )
            }
            nodes if nodes >= *replication as usize => continue,
            nodes if *has_started => format!("only {nodes} of {replication} nodes running"),
            nodes => format!(
                "not started, with {nodes} of {replication} nodes: start more, or lower the setting `replication`"
            ),
        };
        problems.entry(problem).or_default().push(name);
    }

    let noun = |names: &[&str]| if names.len() == 1 { "service" } else { "services" };
    problems.iter().map(|(problem, names)| format!("{} {}: {problem}", noun(names), names.join(", "))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_client::{DiskView, MoveView, PartitionView};

    #[test]
    fn service_with_too_few_running_nodes_is_a_reason() {
        let service = |(name, nodes, has_started): (&str, u64, bool)| ServiceView {
            name: name.into(),
            replication: 3,
            running: (1..=nodes).collect(),
            has_started,
        };
        let services = [("a", 0, true), ("b", 0, false), ("c", 1, false), ("d", 2, true), ("e", 3, true)];
        assert_eq!(
            reasons(&ClusterStatus { services: services.map(service).into(), ..ClusterStatus::default() }),
            [
                "services a, b: no running node",
                "service c: not started, with 1 of 3 nodes: start more, or lower the setting `replication`",
                "service d: only 2 of 3 nodes running"
            ]
        );
    }

    #[test]
    fn reasons_name_nodes_partitions_and_moves() {
        let node =
            |id, state: &str| NodeView { id, state: state.into(), pid: Some(7), ready: true, ..NodeView::default() };
        let partition = |partition, leader| PartitionView {
            topic: "order".into(),
            partition,
            leader,
            term: 1,
            replicas: vec![1],
            end_offset: 0,
            ..PartitionView::default()
        };
        let settled = ClusterStatus {
            nodes: vec![node(1, "active"), node(2, "active")],
            partitions: vec![partition(0, Some(1))],
            ..ClusterStatus::default()
        };
        assert!(reasons(&settled).is_empty());
        let mut full = settled.clone();
        full.nodes[1].disk = Some(DiskView { space: "low".into(), ..DiskView::default() });
        assert_eq!(reasons(&full), ["node 2 refuses appends: its disk is low"]);
        full.nodes[1].disk = Some(DiskView { space: "full".into(), ..DiskView::default() });
        assert_eq!(reasons(&full), ["node 2 refuses appends: its disk is full"]);
        let waiting = MoveView {
            topic: "order".into(),
            partition: 1,
            from: vec![2],
            to: vec![1],
            copied: 0,
            entries: 9,
            since: Duration::ZERO,
            waits_for: Some("node 1 does not answer".into()),
        };
        let busy = ClusterStatus {
            nodes: vec![
                NodeView { ready: false, waiting_for: vec!["order/0: no leader".into()], ..node(1, "active") },
                node(2, "leaving"),
                NodeView { replaced_by: Some(5), pid: None, ready: false, ..node(3, "replaced") },
                NodeView { pid: None, ready: false, ..node(4, "active") },
            ],
            partitions: (0..7).map(|number| partition(number, None)).collect(),
            moves: vec![waiting],
            pending_moves: 1,
            ..ClusterStatus::default()
        };
        assert_eq!(
            reasons(&busy),
            [
                "node 2 is being emptied",
                "node 5 takes the place of node 3",
                "node 4 does not answer",
                "node 1: order/0: no leader",
                "order/0 has no leader",
                "order/1 has no leader",
                "order/2 has no leader",
                "order/3 has no leader",
                "order/4 has no leader",
                "2 more partitions have no leader",
                "1 partition moves",
                "order/1 waits: node 1 does not answer",
            ]
        );
    }
}
