//! `corduroy status`: nodes, partitions, leaders, and how far services have read.
mod wait;

use crate::{
    cli::block_on,
    connect::AdminArgs,
    exit::Failure,
    http_client::url_of,
    members::describe_moves,
    output::{Format, Output, table},
};
use corduroy_client::{NodeView, PartitionView};
use corduroy_node::status::{ClusterReport, SourceProgress};
use corduroy_proto::v1::ClockStatus;
use std::{collections::BTreeMap, time::Duration};

/// Number of failed readiness checks that are printed per node.
const MAX_REASONS: usize = 5;

/// Show the nodes, partitions and leaders of the cluster.
///
/// One reachable node is enough. Nodes that cannot be reached have the state `no answer`. A partition without a leader accepts
/// no appends.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy status
  corduroy status --wait 5m                  in scripts: exit code 1 if something is still wrong after this time
  corduroy status --format json | jq '.partitions[] | select(.leader == null)'

JSON: {\"nodes\":[{\"id\",\"state\",\"replacedBy\",\"partitions\",\"peer\",\"http\",\"grpc\",\"pid\",\"ready\", \
\"disk\":{\"space\",\"freeBytes\",\"totalBytes\"}, \"clock\":{\"aheadMillis\",\"wrong\"}, \
\"views\":[{\"view\",\"state\",\"behind\",\"rebuilds\"}]}], \
\"partitions\":[{\"topic\",\"partition\",\"leader\",\"term\",\"replicas\",\"startOffset\",\"endOffset\"}], \
\"subscriptions\":[{\"service\",\"partition\",\"topic\",\"source\",\"offset\",\"lag\"}], \"pendingMoves\", \"moves\", \
\"services\":[{\"name\",\"replication\",\"running\",\"started\"}]}. running lists the nodes of a service that answer. \
moves, and the state of a node, are as in `corduroy members`. replacedBy, pid, disk, clock, aheadMillis, leader and lag may be null. \
aheadMillis is the difference between the clock of the node and the median of the other nodes; a node whose clock is wrong does not lead. \
A partition of a service has processed the records below offset in partition source of topic. space is plenty, low (appends are refused) \
or full. The state of a view is opening, rebuilding, following or failing; behind counts records.")]
pub(super) struct Args {
    /// Wait until every node is ready and has disk space, every service has enough nodes, every partition has a leader, and no partition moves. At most for TIME, if it is given.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait: Option<Option<Duration>>,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    block_on(args.admin.run(async |admin| {
        let report = match args.wait {
            Some(limit) => wait::until_settled(&admin, limit).await?,
            None => ClusterReport::collect(&admin).await?,
        };
        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&report.status())?,
            Format::Text => text(&mut out, &report)?,
        }
        out.flush()
    }))
}

fn text(out: &mut Output, report: &ClusterReport) -> Result<(), Failure> {
    match &wait::reasons(&report.cluster)[..] {
        [] => out.line("healthy: every node is ready, and every partition has a leader\n")?,
        reasons => out.line(&format!("not healthy:\n  {}\n", reasons.join("\n  ")))?,
    }
    let nodes = report.cluster.nodes.iter().map(|node| {
        let pid = node.pid.map_or("-".into(), |pid| pid.to_string());
        let state = match (node.pid, node.ready) {
            (None, _) => "no answer".to_owned(),
            (Some(_), true) => "ready".to_owned(),
            (Some(_), false) => "not ready".to_owned(),
        };
        let short = node.disk.as_ref().filter(|disk| disk.space != "plenty");
        let state = short.map_or(state.clone(), |disk| {
            format!("{state}; disk {}, {} bytes free: refuses appends", disk.space, disk.free_bytes)
        });
        let wrong = report.clock_of(node.id).filter(|clock| clock.wrong);
        let state = wrong.map_or(state.clone(), |clock| format!("{state}; {}", describe_wrong_clock(clock)));
        let views = report.views_of(node.id).iter().filter(|view| view.state != "following");
        let state = views.fold(state, |state, view| {
            format!("{state}; view {} is {}, {} records behind", view.name, view.state, view.behind)
        });
        // The addresses of a node that has never joined are unknown.
        let http = if node.http.is_empty() { String::new() } else { url_of(&node.http) };
        vec![node.id.to_string(), state, pid, http, node.grpc.clone(), node.admin.clone()]
    });
    out.line(&table(&["node", "state", "pid", "http", "grpc", "admin"], nodes))?;
    out.line("")?;
    out.line(&partitions_table(&report.cluster.partitions))?;
    if let Some(moves) = describe_moves(&report.cluster) {
        out.hint(&format!("\n{moves}: see `corduroy members`"))?;
    }
    // JSON has one entry for each partition of a service and each partition that it reads. The table has one row for
    // all partitions of the service: the lowest offset and the largest lag.
    let mut read: BTreeMap<(&str, &str, u32), (u64, Option<u64>)> = BTreeMap::new();
    for SourceProgress { service, topic, source, offset, lag, .. } in report.source_progress() {
        let (least, most) = read.entry((service, topic, source)).or_insert((offset, lag));
        (*least, *most) = (offset.min(*least), most.zip(lag).map(|(most, lag)| most.max(lag)));
    }
    if read.is_empty() {
        return Ok(());
    }
    let rows = read.into_iter().map(|((service, topic, source), (offset, lag))| {
        let lag = lag.map_or("unknown".into(), |lag| lag.to_string());
        vec![service.to_owned(), format!("{topic}/{source}"), offset.to_string(), lag]
    });
    out.line("")?;
    out.line(&table(&["service", "reads", "offset", "lag"], rows))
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
    let rows = partitions.into_iter().map(|p| {
        let leader = p.leader.map_or("none".into(), |leader| leader.to_string());
        let replicas: Vec<String> = p.replicas.iter().map(u64::to_string).collect();
        if replicas.is_empty() {
            return [&format!("{}/{}", p.topic, p.partition), "none", "-", "no answer", "-", "-"]
                .map(str::to_owned)
                .into();
        }
        vec![
            format!("{}/{}", p.topic, p.partition),
            leader,
            p.term.to_string(),
            replicas.join(","),
            p.start_offset.to_string(),
            p.end_offset.to_string(),
        ]
    });
    table(&["partition", "leader", "term", "replicas", "start", "end"], rows)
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
