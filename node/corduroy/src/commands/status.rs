//! `corduroy status`: whether the cluster is healthy, and what is wrong.
//!
//! A *finding* is a problem or a warning, with advice. The *views* of a node are its read models, which follow the log. A cluster is
//! *held* from a restore until an operator resumes it: services execute nothing, and retention deletes no records.
mod wait;

use crate::{
    cli::block_on,
    commands::diagnostics::show_findings,
    connect::AdminArgs,
    exit::Failure,
    http_client::url_of,
    output::{Format, Output, count, table},
};
use corduroy_client::{NodeView, PartitionView};
use corduroy_proto::v1::ClockStatus;
use corduroy_runtime::status::{ClusterReport, Finding};
use std::time::Duration;

/// Number of failed readiness checks that are printed per node.
const MAX_REASONS: usize = 5;

/// Show whether the cluster is healthy, what is wrong, and what helps.
///
/// It is healthy if every node is ready and has disk space, every partition has a leader, and no service has stopped. Warnings are about links that are broken or slow, slow disks,
/// consumers that are five minutes behind, disks that will be full within a week, a backup that is older than a day, and leaders that have
/// failed in the last hour. Others name services that are paused, have a large aggregate, or declare another number of partitions than they
/// have. One reachable node is enough.
///
/// A restored cluster is held. Then the warnings say what `corduroy cluster resume` would start.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy status
  corduroy status --all                      with all nodes, partitions and leaders
  corduroy status --wait 5m                  in scripts: exit code 1 if something is still wrong after this time
  corduroy status --format json | jq '.partitions[] | select(.leader == null)'

JSON: {\"nodes\":[{\"id\",\"state\",\"replacedBy\",\"partitions\",\"peer\",\"http\",\"grpc\",\"pid\",\"ready\", \
\"disk\":{\"space\",\"freeBytes\",\"totalBytes\"}, \"version\",\"zone\",\"voter\", \"clock\":{\"aheadMillis\",\"wrong\"}, \
\"views\":[{\"view\",\"state\",\"behind\",\"rebuilds\"}]}], \
\"partitions\":[{\"topic\",\"partition\",\"leader\",\"term\",\"replicas\",\"startOffset\",\"endOffset\"}], \
\"subscriptions\":[{\"service\",\"partition\",\"topic\",\"source\",\"offset\",\"lag\"}], \"pendingMoves\", \"moves\", \
\"services\":[{\"name\",\"replication\",\"running\",\"started\"}], \"hold\":{\"since\",\"services\":[{\"service\",\"effects\",\"timers\",\"events\"}],\"expiredRecords\":{TOPIC:N}}, \
\"brokenLinks\":[{\"nodes\",\"through\"}], \"stoppedServices\":[{\"node\",\"service\",\"partitions\",\"why\",\"writerNodes\"}]}. \
hold is null unless the cluster is held. running lists the nodes of a service that answer. \
moves, and the state of a node, are as in `corduroy members`. replacedBy, pid, disk, clock, aheadMillis, leader and lag may be null. \
aheadMillis is the difference between the clock of the node and the median of the other nodes; a node whose clock is wrong does not lead. \
A partition of a service has processed the records below offset in partition source of topic. space is plenty, low (appends are refused) \
or full. The state of a view is opening, rebuilding, following or failing; behind counts records.")]
pub(super) struct Args {
    /// Wait until every node is ready and has disk space, every service has enough nodes, every partition has a leader, no partition
    /// moves, no link is broken, and no service has stopped. At most for TIME, if it is given.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait: Option<Option<Duration>>,
    /// Also list all nodes and partitions, as the JSON does.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    block_on(args.admin.run(async |admin| {
        if let Some(limit) = args.wait {
            wait::until_settled(&admin, limit).await?;
        }
        let report = ClusterReport::collect(&admin).await?;

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&report.status())?,
            Format::Text if args.all => out.line(&format!("{}\n\n{}", verdict(&report), tables(&report)))?,
            Format::Text => out.line(&verdict(&report))?,
        }
        out.flush()
    }))
}

/// Whether the cluster is healthy, and then all that is wrong.
fn verdict(report: &ClusterReport) -> String {
    let mut problems = wait::problems(&report.cluster);
    let mut warnings = [report.diagnostics.warnings(), warnings_of_nodes(report)].concat();
    let stops = report.diagnostics.stop_warnings();
    warnings.retain(|warning| !stops.contains(warning));
    problems.splice(..0, stops);

    // A broken link may be the cause of all else.
    if !problems.is_empty() {
        let links = report.diagnostics.link_warnings();
        warnings.retain(|warning| !links.contains(warning));
        problems.splice(..0, links);
    }

    let counted = |findings: &[Finding], noun| count(findings.len() as u64, noun);
    let nodes = count(report.cluster.nodes.len() as u64, "node");
    let mut text = match &problems[..] {
        [] if report.diagnostics.hold.is_some() => format!("held: {nodes} ready, but the cluster is not resumed yet\n"),
        [] => format!("healthy: {nodes} ready, and every partition has a leader\n"),
        _ => format!("not healthy: {}\n{}", counted(&problems, "problem"), show_findings(&problems)),
    };
    if !warnings.is_empty() {
        text += &format!("\n{}\n{}", counted(&warnings, "warning"), show_findings(&warnings));
    }
    text.trim_end().to_owned()
}

fn warnings_of_nodes(report: &ClusterReport) -> Vec<Finding> {
    let mut warnings = Vec::new();
    for NodeView { id, .. } in &report.cluster.nodes {
        if let Some(clock) = report.clock_of(*id).filter(|clock| clock.wrong) {
            warnings
                .push(Finding::new(format!("node {id}: {}", describe_wrong_clock(clock)), "check NTP on its machine"));
        }
        for view in report.views_of(*id).iter().filter(|view| view.state != "following") {
            let text = format!("node {id}: view {} is {}, {} records behind", view.name, view.state, view.behind);
            warnings.push(Finding::new(text, "reads by index are refused there until it has caught up"));
        }
    }

    // In a held cluster all retention is delayed, and the warnings about the hold say so already.
    for partition in report.cluster.partitions.iter().filter(|_| report.diagnostics.hold.is_none()) {
        let PartitionView { topic, partition, retention_delay: Some(why), .. } = partition else { continue };
        let text = format!("{topic}/{partition} keeps records that its retention lets go: {why}");
        warnings.push(Finding::new(text, &format!("`corduroy topics describe {topic}` shows its size")));
    }
    warnings
}

fn tables(report: &ClusterReport) -> String {
    let nodes = report.cluster.nodes.iter().map(|node| {
        let pid = node.pid.map_or("-".into(), |pid| pid.to_string());
        let state = match (node.pid, node.ready) {
            (None, _) => "no answer",
            (Some(_), true) => "ready",
            (Some(_), false) => "not ready",
        };
        // The addresses of a node that has never joined are unknown.
        let http = if node.http.is_empty() { String::new() } else { url_of(&node.http) };
        vec![node.id.to_string(), state.into(), pid, http, node.grpc.clone(), node.admin.clone()]
    });
    let nodes = table(&["node", "state", "pid", "http", "grpc", "admin"], nodes);
    format!("{nodes}\n\n{}", partitions_table(&report.cluster.partitions))
}

/// Lists why nodes are not ready, one line per failed check.
fn reasons_not_ready(nodes: &[NodeView]) -> Vec<String> {
    let mut lines = Vec::new();
    for node in nodes.iter().filter(|node| !node.ready) {
        let shown = node.waiting_for.iter().take(MAX_REASONS);
        lines.extend(shown.map(|reason| format!("node {}: {reason}", node.id)));
        let more = node.waiting_for.len().saturating_sub(MAX_REASONS);
        if more > 0 {
            lines.push(format!("node {}: and {more} more", node.id));
        }
    }
    lines
}

fn describe_wrong_clock(clock: &ClockStatus) -> String {
    let place = match clock.ahead {
        Some(micros) if micros < 0 => format!("{:.1} s behind the other nodes'", micros.unsigned_abs() as f64 / 1e6),
        Some(micros) => format!("{:.1} s ahead of the other nodes'", micros as f64 / 1e6),
        None => "far from the other nodes'".into(),
    };
    format!("its clock is {place}: does not lead")
}

/// Formats partitions as a table.
pub(super) fn partitions_table<'a>(partitions: impl IntoIterator<Item = &'a PartitionView>) -> String {
    table(&["partition", "leader", "term", "replicas", "start", "end"], partitions.into_iter().map(partition_row))
}

fn partition_row(view: &PartitionView) -> Vec<String> {
    let name = format!("{}/{}", view.topic, view.partition);
    if view.replicas.is_empty() {
        return [name.as_str(), "none", "-", "no answer", "-", "-"].map(str::to_owned).into();
    }

    let replicas: Vec<String> = view.replicas.iter().map(u64::to_string).collect();
    vec![
        name,
        view.leader.map_or("none".into(), |leader| leader.to_string()),
        view.term.to_string(),
        replicas.join(","),
        view.start_offset.to_string(),
        view.end_offset.to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_five_reasons_are_listed_per_node() {
        let node = |id, checks: u32| NodeView {
            id,
            pid: Some(1),
            ready: checks == 0,
            waiting_for: (0..checks).map(|check| format!("seats/{check}: no leader")).collect(),
            ..NodeView::default()
        };
        let lines = reasons_not_ready(&[node(1, 0), node(2, 5), node(3, 7)]);
        assert_eq!(lines.len(), 5 + 6, "{lines:?}");
        assert_eq!((&*lines[4], &*lines[5]), ("node 2: seats/4: no leader", "node 3: seats/0: no leader"));
        assert_eq!(lines[10], "node 3: and 2 more");
    }

    #[test]
    fn wrong_clock_is_shown_with_its_difference() {
        let clock = ClockStatus { ahead: Some(-2_500_000), wrong: true };
        assert_eq!(describe_wrong_clock(&clock), "its clock is 2.5 s behind the other nodes': does not lead");
    }
}
