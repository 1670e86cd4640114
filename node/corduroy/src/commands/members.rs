//! `corduroy members`: shows the nodes of the cluster and the partitions that move, and removes nodes.
mod removal;

use crate::{
    cli::block_on,
    connect::AdminArgs,
    exit::Failure,
    output::{Format, Output, confirm, count, table},
};
use corduroy_client::{ClusterStatus, DiskView, Error, MoveView, NodeView, Removal};
use corduroy_log::CLUSTER_TOPIC;
use corduroy_log::ServiceBuild;
use corduroy_runtime::{
    config::{parse_duration, show_duration},
    status::{Member, Move},
};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Show the members of the cluster and moving partitions, or remove a member.
///
/// A node that is removed keeps running until other nodes have its partitions. Dead nodes can be removed, too. The id is never used again. To
/// replace a dead node, do not remove it: start a new one at its address, with `corduroy node --join`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy members
  corduroy members remove 2                  ends when the machine of node 2 can be shut down

JSON: {\"nodes\":[{\"id\",\"state\",\"replacedBy\",\"partitions\",\"peer\",\"http\",\"grpc\",\"pid\",\"ready\", \
\"disk\":{\"space\",\"freeBytes\",\"totalBytes\"},\"leads\",\"zone\",\"votes\",\"services\",\"version\",\"builds\":[{\"service\",\"stateVersion\",\"eventFormat\"}],\"protocol\"}], \
\"protocol\", \"pendingMoves\", \"moves\":[{\"topic\",\"partition\",\"from\",\"to\",\"copied\",\"entries\",\"sinceMillis\",\"waitsFor\"}]}. \
pid, replacedBy, disk and waitsFor may be null. state is active, leaving or replaced. votes says whether the node votes on the cluster map. \
The protocol of a node is the latest version that it knows, that of the cluster is the one in use. \
from and to are the old and the new replicas. \
copied counts the entries that the slowest new replica has.")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Move the partitions of a node to other nodes, and then remove it.
    ///
    /// Waits until the node has left: then other nodes have all of its data, and its machine can be shut down. The removal
    /// goes on if you interrupt this command. Repeat the command to wait again, or cancel the removal with `corduroy members keep`.
    ///
    /// JSON: {"node","partitions","hasLeft"}.
    Remove {
        /// Id of the node.
        id: u64,
        /// The node is lost for good. Partitions that have no majority without it go on with the replica that is left, or begin again empty.
        /// This can lose acknowledged records. Refused if such a partition also misses another node.
        #[arg(long)]
        force: bool,
        /// Do not ask before --force.
        #[arg(long)]
        yes: bool,
        /// Wait at most for this time, and then exit with 1. Default: no limit.
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        wait: Option<Duration>,
        /// Only begin the removal.
        #[arg(long, conflicts_with = "wait")]
        no_wait: bool,
    },
    /// Keep a node that is being removed. Partitions that have moved do not return.
    Keep {
        /// Id of the node.
        id: u64,
    },
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let format = format.unwrap_or(Format::Text);
    block_on(args.admin.run(async |admin| {
        let mut out = Output::new();
        match args.command {
            None => {
                let cluster = admin.cluster().await?;
                match format {
                    Format::Json => out.json(&to_json(&cluster))?,
                    Format::Text => out.line(&to_text(&cluster))?,
                }
            }
            Some(Command::Remove { id, force, yes, wait, no_wait }) => {
                if force && !yes {
                    confirm(&consequence_of_force(&admin.cluster().await?, id))?;
                }
                let Removal { partitions, forced } = match force {
                    true => admin.remove_lost_node(id).await.map_err(refusal)?,
                    false => Removal { partitions: admin.remove_node(id).await.map_err(refusal)?, forced: Vec::new() },
                };

                forced.iter().for_each(|partition| eprintln!("warning: {partition}"));
                if !no_wait {
                    removal::wait(&admin, id, wait).await?;
                }

                match format {
                    Format::Json => out.json(&json!({ "node": id, "partitions": partitions, "hasLeft": !no_wait }))?,
                    // The node may have left long ago, and its machine may have joined again under another id.
                    Format::Text if !no_wait && partitions == 0 => out.line(&format!(
                        "node {id} has left the cluster, and had nothing to hand over. Before you shut down its machine, \
                         check in the list of members that it runs no node with another id"
                    ))?,
                    Format::Text if !no_wait => {
                        out.line(&format!("node {id} has left the cluster: its machine can be shut down"))?;
                    }
                    Format::Text => out.hint(&format!(
                        "node {id} is being emptied: {}. Show the progress: `corduroy members`. Cancel: `corduroy members \
                         keep {id}`",
                        count(partitions, "partition")
                    ))?,
                }
            }
            Some(Command::Keep { id }) => {
                admin.keep_node(id).await.map_err(refusal)?;
                match format {
                    Format::Json => out.json(&json!({ "kept": id }))?,
                    Format::Text => out.line(&format!("node {id} stays a member"))?,
                }
            }
        }
        out.flush()
    }))
}

fn consequence_of_force(cluster: &ClusterStatus, node: u64) -> String {
    // The replicas of a partition are unknown if none of them answers.
    let at_risk = cluster.partitions.iter().filter(|view| {
        view.replicas.is_empty() || view.replicas.contains(&node) && (view.replicas.len() < 3 || view.leader.is_none())
    });
    let names: Vec<String> = at_risk.map(|view| format!("{}/{}", view.topic, view.partition)).collect();
    let names = if names.is_empty() { "none at the moment".into() } else { names.join(", ") };
    format!("--force gives up all records that only node {node} has. Partitions that can lose records: {names}")
}

/// The failure of a command with valid arguments that the cluster refuses in its present state.
pub(super) fn refusal(error: Error) -> Failure {
    match error {
        Error::Invalid(message) => Failure::refused(message),
        error => error.into(),
    }
}

fn to_json(cluster: &ClusterStatus) -> Value {
    json!({
        "nodes": cluster.nodes.iter().map(|node| member_json(cluster, node)).collect::<Vec<_>>(),
        "protocol": cluster.protocol,
        "pendingMoves": cluster.pending_moves,
        "moves": cluster.moves.iter().map(Move::from).collect::<Vec<_>>(),
    })
}

fn member_json(cluster: &ClusterStatus, node: &NodeView) -> Value {
    let mut member = json!(Member::from(node));
    member["leads"] = leads(cluster, node).into();
    member["zone"] = node.zone.clone().into();
    member["votes"] = node.is_voter.into();
    member["services"] = node.services.clone().into();
    member["version"] = node.version.clone().into();
    member["builds"] = node.builds.iter().map(build_json).collect();
    member["protocol"] = node.protocol.into();
    member
}

fn build_json(ServiceBuild { service, state_version, event_format, .. }: &ServiceBuild) -> Value {
    json!({ "service": service, "stateVersion": state_version, "eventFormat": event_format })
}

/// A table of the nodes, and one of the partitions that move, if there are any.
fn to_text(cluster: &ClusterStatus) -> String {
    let nodes = cluster.nodes.iter().map(|node| {
        vec![
            node.id.to_string(),
            describe_state(node),
            node.partitions.to_string(),
            node.pid.map_or("-".into(), |_| leads(cluster, node).to_string()),
            node.disk.as_ref().map_or("-".into(), describe_disk),
            if node.is_voter { "yes" } else { "no" }.into(),
            if node.zone.is_empty() { "-".into() } else { node.zone.clone() },
            node.peer.clone(),
        ]
    });
    let mut text = table(&["node", "state", "partitions", "leads", "disk free", "votes", "zone", "address"], nodes);

    for paragraph in [describe_services(cluster), describe_upgrade(cluster), describe_moves(cluster)].iter().flatten() {
        text.push_str(&format!("\n\n{paragraph}"));
    }
    if !cluster.moves.is_empty() {
        let moves = table(&["partition", "from", "to", "copied", "since"], cluster.moves.iter().map(move_cells));
        text.push_str(&format!(":\n{moves}"));
    }
    text
}

/// Describes a rolling upgrade: which nodes run which version, and which nodes must be upgraded before a new state version, event
/// format or protocol version is used. `None`: no versions differ.
fn describe_upgrade(cluster: &ClusterStatus) -> Option<String> {
    let nodes: Vec<&NodeView> = cluster.nodes.iter().filter(|node| node.replaced_by.is_none()).collect();
    let mut lines = Vec::new();

    let versions: BTreeSet<&str> =
        nodes.iter().map(|node| &*node.version).filter(|version| !version.is_empty()).collect();
    if versions.len() > 1 {
        for version in versions {
            lines.push(format!("version {version}: {}", list_nodes(&nodes, |node| node.version == version)));
        }
    }

    let services: BTreeSet<_> = nodes.iter().flat_map(|node| &node.builds).map(|build| &build.service).collect();
    for service in services {
        let what = format!("{service}: state version");
        lines.extend(describe_wait(&nodes, &what, |node| build_of(node, service).state_version));
        let what = format!("{service}: event format");
        lines.extend(describe_wait(&nodes, &what, |node| build_of(node, service).event_format));
    }
    let unfinalized =
        cluster.pending_protocol().map(|latest| format!("protocol version {latest} waits for `cluster finalize`"));
    let outdated = list_nodes(&nodes, |node| (1..cluster.protocol).contains(&node.protocol));
    if outdated.is_empty() {
        lines.extend(describe_wait(&nodes, "protocol version", |node| node.protocol).or(unfinalized));
    } else {
        lines.push(format!(
            "protocol version {} is finalized: {outdated} cannot run without an upgrade",
            cluster.protocol
        ));
    }

    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Names the nodes that do not know the latest version of `what` yet. Nodes whose version is 0 (unknown) are left out.
fn describe_wait(nodes: &[&NodeView], what: &str, version_of: impl Fn(&NodeView) -> u32) -> Option<String> {
    let latest = nodes.iter().copied().map(&version_of).max().unwrap_or_default();
    let older = list_nodes(nodes, |node| (1..latest).contains(&version_of(node)));
    (!older.is_empty()).then(|| format!("{what} {latest} waits for an upgrade of {older}"))
}

/// Such as `node 1, node 5`.
fn list_nodes(nodes: &[&NodeView], is_listed: impl Fn(&NodeView) -> bool) -> String {
    let listed = nodes.iter().filter(|node| is_listed(node));
    listed.map(|node| format!("node {}", node.id)).collect::<Vec<_>>().join(", ")
}

fn build_of(node: &NodeView, service: &str) -> ServiceBuild {
    node.builds.iter().find(|build| build.service == service).cloned().unwrap_or_default()
}

/// Which nodes run which services. `None`: all run the same.
fn describe_services(cluster: &ClusterStatus) -> Option<String> {
    let mut groups: BTreeMap<&[String], Vec<String>> = BTreeMap::new();
    for node in &cluster.nodes {
        groups.entry(&node.services).or_default().push(node.id.to_string());
    }

    let rows = groups.iter().map(|(services, nodes)| {
        vec![nodes.join(","), if services.is_empty() { "none".into() } else { services.join(", ") }]
    });
    (groups.len() > 1).then(|| table(&["nodes", "services"], rows))
}

/// How many partitions move, such as `4 partitions move`. `None`: none does.
fn describe_moves(cluster: &ClusterStatus) -> Option<String> {
    let led = u32::try_from(cluster.moves.len()).unwrap_or(u32::MAX);
    match cluster.pending_moves.max(led) {
        0 => None,
        1 => Some("1 partition moves".into()),
        moves => Some(format!("{moves} partitions move")),
    }
}

/// Number of partitions that a node leads. As in its number of partitions, `_cluster/0` does not count.
fn leads(cluster: &ClusterStatus, node: &NodeView) -> usize {
    let led = cluster.partitions.iter().filter(|partition| partition.leader == Some(node.id));
    led.filter(|partition| partition.topic != CLUSTER_TOPIC).count()
}

fn describe_state(node: &NodeView) -> String {
    let running = match (node.pid, node.ready) {
        (None, _) => "no answer",
        (Some(_), false) => "not ready",
        (Some(_), true) => node.disk.as_ref().and_then(describe_shortage).unwrap_or("ready"),
    };
    match (&*node.state, node.replaced_by) {
        (_, Some(successor)) => format!("lost, node {successor} takes its place"),
        ("leaving", None) => format!("{running}, being emptied"),
        _ => running.to_owned(),
    }
}

/// Why a node with this disk refuses appends. `None`: it accepts them.
fn describe_shortage(disk: &DiskView) -> Option<&'static str> {
    match &*disk.space {
        "plenty" => None,
        // The file system has no inodes left, or a quota is reached. `status` tells these apart.
        "full" if disk.free_bytes > disk.low_bytes => Some("cannot create files"),
        "full" => Some("disk full"),
        _ => Some("disk low"),
    }
}

/// Whether a node refuses appends for lack of space.
pub(super) fn has_low_disk(node: &NodeView) -> bool {
    node.disk.as_ref().is_some_and(|disk| disk.space != "plenty")
}

/// Free and total space, such as `41 of 252 GB`.
fn describe_disk(disk: &DiskView) -> String {
    let (unit, name) = if disk.total_bytes < 10_000_000_000 { (1e6, "MB") } else { (1e9, "GB") };
    format!("{:.0} of {:.0} {name}", disk.free_bytes as f64 / unit, disk.total_bytes as f64 / unit)
}

fn move_cells(found: &MoveView) -> Vec<String> {
    let since = show_duration(Duration::from_secs(found.since.as_secs()));
    vec![
        format!("{}/{}", found.topic, found.partition),
        found.losing(),
        found.getting(),
        format!("{} %", found.percent()),
        found.waits_for.as_ref().map_or_else(|| since.to_string(), |reason| format!("{since}, waits: {reason}")),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_client::PartitionView;

    fn cluster() -> ClusterStatus {
        let node = |id: u64, state: &str| NodeView {
            id,
            state: state.into(),
            partitions: 9,
            is_voter: id != 3,
            zone: if id == 5 { "west".into() } else { String::new() },
            peer: format!("127.0.0.1:{}", 7100 + id),
            pid: Some(7),
            ready: true,
            disk: Some(DiskView {
                space: "plenty".into(),
                free_bytes: 41_000_000_000,
                total_bytes: 252_000_000_000,
                low_bytes: 12_600_000_000,
            }),
            ..NodeView::default()
        };
        let lost = NodeView { replaced_by: Some(5), pid: None, ready: false, disk: None, ..node(3, "replaced") };
        let partition = |partition, leader| PartitionView {
            topic: "order".into(),
            partition,
            leader: Some(leader),
            term: 1,
            replicas: vec![1, 2, 3],
            end_offset: 0,
            ..PartitionView::default()
        };
        let copying = MoveView {
            topic: "order".into(),
            partition: 0,
            from: vec![1, 2, 3],
            to: vec![1, 2, 5],
            copied: 370,
            entries: 1000,
            since: Duration::from_millis(12_300),
            waits_for: None,
        };
        let waiting =
            MoveView { partition: 1, copied: 0, waits_for: Some("node 5 does not answer".into()), ..copying.clone() };
        ClusterStatus {
            nodes: vec![node(1, "active"), node(2, "leaving"), lost, node(5, "active")],
            partitions: vec![
                PartitionView { topic: CLUSTER_TOPIC.into(), ..partition(0, 5) },
                partition(0, 1),
                partition(1, 1),
            ],
            moves: vec![copying, waiting],
            pending_moves: 9,
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn text_shows_states_and_moves() {
        let expected = "\
node  state                         partitions  leads  disk free     votes  zone  address
1     ready                         9           2      41 of 252 GB  yes    -     127.0.0.1:7101
2     ready, being emptied          9           0      41 of 252 GB  yes    -     127.0.0.1:7102
3     lost, node 5 takes its place  9           -      -             no     -     127.0.0.1:7103
5     ready                         9           0      41 of 252 GB  yes    west  127.0.0.1:7105

9 partitions move:
partition  from  to  copied  since
order/0    3     5   37 %    12s
order/1    3     5   0 %     12s, waits: node 5 does not answer";
        assert_eq!(to_text(&cluster()), expected);
        let settled = ClusterStatus { moves: Vec::new(), pending_moves: 0, ..cluster() };
        assert!(!to_text(&settled).contains("move"));
    }

    #[test]
    fn text_names_services_if_nodes_differ() {
        let mut cluster = cluster();
        cluster.nodes[3].services = vec!["billing".into(), "seats".into()];
        assert!(to_text(&cluster).contains("nodes  services\n1,2,3  none\n5      billing, seats\n"));
    }

    #[test]
    fn text_names_a_low_disk() {
        let mut cluster = cluster();
        let disk = DiskView { space: "low".into(), ..DiskView::default() };
        cluster.nodes[0].disk = Some(disk);
        let text = to_text(&cluster);
        assert!(text.contains("\n1     disk low  "), "{text}");
    }

    #[test]
    fn disk_that_refuses_files_despite_free_bytes_is_not_called_full() {
        let disk = |free_bytes| DiskView { space: "full".into(), free_bytes, total_bytes: 1000, low_bytes: 50 };
        assert_eq!(describe_shortage(&disk(10)), Some("disk full"));
        assert_eq!(describe_shortage(&disk(900)), Some("cannot create files"));
    }

    #[test]
    fn text_names_the_nodes_that_an_upgrade_waits_for() {
        let mut cluster = cluster();
        for (node, (version, format)) in
            cluster.nodes.iter_mut().zip([("0.2.0", 2), ("0.1.0", 1), ("", 1), ("0.2.0", 2)])
        {
            node.version = version.into();
            node.builds = vec![ServiceBuild { service: "seats".into(), id: 0, state_version: 1, event_format: format }];
            node.protocol = format + 3;
        }
        let expected = "version 0.1.0: node 2\nversion 0.2.0: node 1, node 5\nseats: event format 2 waits for an upgrade of node 2\n\
             protocol version 5 waits for an upgrade of node 2";
        assert!(to_text(&cluster).contains(expected), "{}", to_text(&cluster));

        cluster.protocol = 5;
        assert!(to_text(&cluster).contains("protocol version 5 is finalized: node 2 "), "{}", to_text(&cluster));
    }

    #[test]
    fn json_has_the_documented_fields() {
        let json = to_json(&cluster());
        assert_eq!(
            json["nodes"][2],
            json!({
                "id": 3, "pid": null, "ready": false, "state": "replaced", "replacedBy": 5, "partitions": 9,
                "zone": "", "votes": false, "services": [],
                "leads": 0, "disk": null, "peer": "127.0.0.1:7103", "http": "", "grpc": "", "version": "", "builds": [],
                "protocol": 0,
            })
        );
        assert_eq!(
            json["moves"][0],
            json!({
                "topic": "order", "partition": 0, "from": [1, 2, 3], "to": [1, 2, 5], "copied": 370, "entries": 1000,
                "sinceMillis": 12_300, "waitsFor": null,
            })
        );
        assert_eq!(json["pendingMoves"], 9);
    }
}
