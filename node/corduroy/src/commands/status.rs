//! `corduroy status`: whether the cluster is healthy, and what is wrong. The runtime judges that; this command prints it.
mod live;
mod ports;
mod wait;

use crate::{
    cli::block_on,
    connect::AdminArgs,
    exit::Failure,
    http_client::{parse_address, url_of},
    output::{Format, Output, table},
};
use corduroy_client::PartitionView;
use corduroy_runtime::{config::parse_duration, status::ClusterReport};
use std::time::Duration;

/// Show whether the cluster is healthy, what is wrong, and what helps.
///
/// The verdict is "not healthy" if there is a problem, such as a node that is down or a partition without a leader. The exit code is
/// then 1. It is "needs attention" if there are only warnings, such as dead letters, a slow disk or an old backup. The exit code is then
/// 0, or 1 with --strict. Lines that begin with "incomplete" say what could not be seen, and to which HTTP, gRPC and Kafka ports this
/// machine cannot connect. One reachable node is enough.
///
/// A restored cluster is held. Then the warnings say what `corduroy cluster resume` would start.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy status
  corduroy status --all                      with all nodes, partitions and leaders
  corduroy status --wait 5m                  in scripts: exit code 1 if something is still wrong after this time
  corduroy status --live 127.0.0.1:8000      only whether this one node answers
  corduroy status --format json | jq '.partitions[] | select(.leader == null)'

JSON: {\"nodes\":[{\"id\",\"state\",\"replacedBy\",\"partitions\",\"peer\",\"http\",\"grpc\",\"pid\",\"ready\", \
\"disk\":{\"space\",\"freeBytes\",\"totalBytes\"}, \"version\",\"zone\",\"voter\", \"clock\":{\"aheadMillis\",\"wrong\"}, \
\"views\":[{\"view\",\"state\",\"behind\",\"rebuilds\"}]}], \
\"partitions\":[{\"topic\",\"partition\",\"leader\",\"term\",\"replicas\",\"startOffset\",\"endOffset\"}], \
\"subscriptions\":[{\"service\",\"partition\",\"topic\",\"source\",\"offset\",\"lag\"}], \"pendingMoves\", \"moves\", \
\"services\":[{\"name\",\"replication\",\"running\",\"started\"}], \"hold\":{\"since\",\"services\":[{\"service\",\"effects\",\"timers\",\"events\"}],\"expiredRecords\":{TOPIC:N}}, \
\"brokenLinks\":[{\"nodes\",\"through\"}], \"stoppedServices\":[{\"node\",\"service\",\"partitions\",\"why\",\"writerNodes\"}], \
\"verdict\", \"summary\", \"conditions\":[{\"condition\",\"severity\",\"nodes\",\"text\",\"advice\"}], \"unknown\":[{\"subject\",\"text\"}]}. \
verdict is healthy, needs-attention or not-healthy. severity is problem or warning. \
hold is null unless the cluster is held. running lists the nodes of a service that answer. \
moves, and the state of a node, are as in `corduroy members`. replacedBy, pid, disk, clock, aheadMillis, leader, lag and through may be null. \
aheadMillis is the difference between the clock of the node and the median of the other nodes; a node whose clock is wrong does not lead. \
A partition of a service has processed the records below offset in partition source of topic. space is plenty, low (appends are refused) \
or full. The state of a view is opening, rebuilding, following or failing; behind counts records. With --live: {\"live\":true}.")]
pub(super) struct Args {
    /// Wait until there is no problem, no partition moves, no replica is stalled, and no link is broken. At most for TIME, if it is given.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    wait: Option<Option<Duration>>,
    /// Exit with 1 also if there are only warnings.
    #[arg(long)]
    strict: bool,
    /// Also list all nodes and partitions, as the JSON does.
    #[arg(long)]
    all: bool,
    /// Check only that the node with this HTTP address answers, also if the others are down. This is the health check of a container.
    #[arg(long, value_name = "ADDR", value_parser = parse_address, conflicts_with_all = ["wait", "strict", "all"])]
    live: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    if let Some(address) = &args.live {
        return block_on(live::check(address, &args.admin, format));
    }

    let mut passes = false;
    block_on(args.admin.run(async |admin| {
        let mut report = match args.wait {
            Some(limit) => wait::until_settled(&admin, limit).await?,
            None => ClusterReport::collect(&admin).await?,
        };
        let unreachable = ports::unreachable(report.client_ports()).await;
        report.set_unreachable_ports(&unreachable);

        let health = report.health();
        passes = health.passes(args.strict);

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&report.status())?,
            Format::Text if args.all => out.line(&format!("{}\n{}", verdict(&report), tables(&report)))?,
            Format::Text => out.line(verdict(&report).trim_end())?,
        }
        out.flush()
    }))?;

    // The output has the reasons, so the failure needs no message.
    if passes { Ok(()) } else { Err(Failure::refused("")) }
}

/// The health, and the age of the continuous backup unless a warning has it.
fn verdict(report: &ClusterReport) -> String {
    let text = report.health().to_string();
    match report.diagnostics.continuous_backup.as_ref().map(|backup| backup.describe_age()) {
        Some(age) if !text.contains(&age) && report.diagnostics.hold.is_none() => format!("{text}backup: {age}\n"),
        _ => text,
    }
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
    let leader = match (view.leader, view.unconfirmed_leader) {
        (Some(leader), _) => leader.to_string(),
        (None, Some(leader)) => format!("{leader} (no answer)"),
        (None, None) => "none".into(),
    };
    vec![
        name,
        leader,
        view.term.to_string(),
        replicas.join(","),
        view.start_offset.to_string(),
        view.end_offset.to_string(),
    ]
}
