//! `corduroy topics`: lists, creates, describes, alters and deletes topics.
mod consequences;
mod retention;

use self::retention::RetentionChange;
use crate::{
    cli::block_on,
    commands::{members::refusal, status::partitions_table},
    connect::AdminArgs,
    exit::Failure,
    output::{Format, Output, confirm, count, show_size, table},
};
use corduroy_client::{Admin, ClusterStatus, Error, NewTopic, PartitionView, Retention, TopicInfo};
use corduroy_runtime::{program, status::Partition};
use serde_json::json;
use std::collections::BTreeSet;

/// Manage topics.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy topics create clicks --partitions 4
  corduroy topics create accounts --key-index
  corduroy topics list
  corduroy topics describe clicks --format json
  corduroy topics alter clicks --partitions 8
  corduroy topics alter clicks --replication 5
  corduroy topics alter clicks --retain 7d,50GB
  corduroy topics delete clicks

JSON of `list`: [{\"name\",\"partitions\",\"replication\",\"keyIndex\",\"service\",\"retainSeconds\",\"retainBytes\"}]. \
`create` and `alter` print one such object. `describe` prints one whose \"partitions\" are as in `corduroy status`, with \
\"bytes\" and \"retentionDelay\".")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List topics.
    List,
    /// Create a topic and wait until each partition has a leader.
    Create {
        /// Name: at most 249 letters, digits, '.', '_' and '-'.
        name: String,
        /// Number of partitions. `alter` adds more, unless the topic has a key index.
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        partitions: u32,
        /// Replicas of each partition. Default: 3, or the number of nodes if there are fewer. A majority of them must run.
        #[arg(long, value_name = "R", value_parser = clap::value_parser!(u32).range(1..))]
        replication: Option<u32>,
        /// Index records by key, for `read --key` and conditional appends. Takes memory for each key. A key can then be appended only to
        /// the partition that its hash chooses.
        #[arg(long)]
        key_index: bool,
        /// Place replicas only on nodes that run this service. Default: any node.
        #[arg(long, value_name = "NAME")]
        service: Option<String>,
        /// Delete records that are older than a time, or beyond a size: 7d, 50GB, 7d,50GB or all.
        #[arg(long, value_name = "LIMITS", default_value = "all", value_parser = RetentionChange::parse)]
        retain: RetentionChange,
        /// Succeed if the topic exists already, and print it. Its settings may differ.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// Show a topic and its partitions.
    Describe {
        /// Topic to show. `_cluster` holds the metadata of the cluster.
        name: String,
    },
    /// Change the partitions, the replicas or the retention of a topic.
    ///
    /// If partitions are added, no record moves, but keys change their partition: the order of a key's records across the change
    /// is not kept. Groups and cursors begin the new partitions at offset 0, and a retention by size grows in proportion.
    ///
    /// Replicas are created or removed in the background. `corduroy members` shows the progress.
    ///
    /// The size of a retention counts one replica of all partitions, and each partition has an equal share. A key index counts
    /// for 256 bytes per record. Records are deleted in steps, so a topic keeps some more. Records that a service has not read
    /// yet are never deleted.
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Alter {
        /// Topic to change.
        name: String,
        /// Number of partitions afterwards. It cannot decrease. Not for services, or topics with a key index.
        #[arg(long, group = "change", conflicts_with_all = ["replication", "retain"], value_name = "N")]
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        partitions: Option<u32>,
        /// Replicas of each partition.
        #[arg(long, group = "change", value_name = "R", value_parser = clap::value_parser!(u32).range(1..))]
        replication: Option<u32>,
        /// Delete records that are older than a time, or beyond a size: 7d, 50GB, 7d,50GB or all.
        /// A time alone keeps the size that the topic has, and a size its time; all,7d removes the size.
        #[arg(long, group = "change", value_name = "LIMITS", value_parser = RetentionChange::parse)]
        retain: Option<RetentionChange>,
        /// Do not ask before records or replicas are deleted, or keys move.
        #[arg(long)]
        yes: bool,
    },
    /// Delete a topic and all its records.
    ///
    /// Asks for confirmation first. Scripts need --yes.
    Delete {
        /// Topic to delete.
        name: String,
        /// Delete the topic of a service, and its state with it. A node that starts with that service creates it again, empty.
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let format = format.unwrap_or(Format::Text);
    block_on(args.admin.run(async |admin| {
        let mut out = Output::new();
        match &args.command {
            Command::List => list(&mut out, &admin, format).await?,
            Command::Create { name, partitions, replication, key_index, service, retain, if_not_exists } => {
                let new = NewTopic {
                    replication: *replication,
                    key_index: *key_index,
                    service: service.clone(),
                    retention: retain.limits,
                    ..NewTopic::new(name, *partitions)
                };
                let (result, topic) = match admin.create(new).await {
                    Err(Error::TopicExists(_)) if *if_not_exists => ("found", find(&admin, name).await?),
                    created => ("created", created?),
                };

                warn_of_two_replicas(*replication);
                match format {
                    Format::Json => out.json(&topic_json(&topic))?,
                    Format::Text => out.line(&format!("{result} {}", summary(&topic)))?,
                }
            }
            Command::Describe { name } => describe(&mut out, &admin, name, format).await?,
            Command::Alter { name, partitions: Some(total), yes, .. } => {
                let (_, topic) = look_up(&admin, name).await?;
                if !yes && let Some(consequence) = consequences::of_growth(&topic, *total) {
                    confirm_change(&admin, &topic, &consequence).await?;
                }

                let grown = admin.add_partitions(name, *total).await.map_err(refusal)?;
                let result = if grown.partitions == topic.partitions { "found" } else { "changed" };
                match format {
                    Format::Json => out.json(&topic_json(&grown))?,
                    Format::Text => out.line(&format!("{result} {}", summary(&grown)))?,
                }
            }
            Command::Alter { name, partitions: None, replication, retain, yes } => {
                let (cluster, topic) = look_up(&admin, name).await?;
                let retain = retain.map(|change| change.apply_to(topic.retention));
                let lost = consequences::of_change(&cluster, &topic, *replication, retain.unwrap_or(topic.retention));
                if !yes && !lost.is_empty() {
                    confirm_change(&admin, &topic, &lost.join(". ")).await?;
                }
                alter(&mut out, &admin, name, *replication, retain, format).await?;
            }
            Command::Delete { name, force, yes } => {
                if !yes {
                    let (cluster, topic) = look_up(&admin, name).await?;
                    confirm_change(&admin, &topic, &consequences::of_deletion(&cluster, &topic)).await?;
                }

                if *force {
                    admin.delete_service_topic(name).await?
                } else {
                    admin.delete_topic(name).await?
                }
                match format {
                    Format::Json => out.json(&json!({ "deleted": name }))?,
                    Format::Text => out.line(&format!("deleted {name}"))?,
                }
            }
        }
        out.flush()
    }))
}

/// Users of Kafka expect two replicas to tolerate one failure. Here a majority must run.
fn warn_of_two_replicas(replication: Option<u32>) {
    if replication == Some(2) {
        eprintln!("warning: a partition with 2 replicas stops while either of them is down. 3 tolerate one failure");
    }
}

/// Asks the user to confirm. The answer may come hours later, so this fails if the topic has changed since it was shown.
async fn confirm_change(admin: &Admin, topic: &TopicInfo, consequence: &str) -> Result<(), Failure> {
    confirm(consequence)?;
    let (_, current) = look_up(admin, &topic.name).await?;
    match current == *topic {
        true => Ok(()),
        false => Err(Failure::refused(format!("{} was changed or replaced meanwhile: run this again", topic.name))),
    }
}

/// The status of the cluster, and a topic that is about to be changed.
async fn look_up(admin: &Admin, name: &str) -> Result<(ClusterStatus, TopicInfo), Failure> {
    if name == corduroy_log::CLUSTER_TOPIC {
        return Err(Failure::refused(format!("{name} holds the metadata of the cluster, and cannot be changed")));
    }

    let cluster = admin.cluster().await?;
    let topic = match cluster.topics.iter().find(|topic| topic.name == name) {
        Some(topic) => topic.clone(),
        // `find` waits for nodes that are starting.
        None => find(admin, name).await?,
    };
    Ok((cluster, topic))
}

async fn alter(
    out: &mut Output,
    admin: &Admin,
    name: &str,
    replication: Option<u32>,
    retain: Option<Retention>,
    format: Format,
) -> Result<(), Failure> {
    let mut altered = None;
    let mut lines = Vec::new();
    if let Some(replication) = replication {
        let topic = altered.insert(admin.set_replication(name, replication).await.map_err(refusal)?);
        warn_of_two_replicas(Some(replication));
        lines.push(format!("changed {}. Show the progress: {} members", summary(topic), program::name()));
    }
    if let Some(retain) = retain {
        let topic = altered.insert(admin.set_retention(name, retain).await.map_err(refusal)?);
        let more = if retain.bytes.is_none() { "" } else { ". Up to twice that is on disk" };
        lines.push(format!("{name} {}{more}", retention::show(topic.retention, topic.partitions)));
    }

    match format {
        Format::Json => out.json(&altered.as_ref().map(topic_json)),
        Format::Text => out.line(&lines.join("\n")),
    }
}

async fn find(admin: &Admin, name: &str) -> Result<TopicInfo, Failure> {
    let found = admin.list_topics().await?.into_iter().find(|topic| topic.name == name);
    found.ok_or_else(|| Failure::refused(format!("no topic named {name:?}")))
}

async fn list(out: &mut Output, admin: &Admin, format: Format) -> Result<(), Failure> {
    let topics = admin.list_topics().await?;
    match format {
        Format::Json => out.json(&topics.iter().map(topic_json).collect::<Vec<_>>()),
        Format::Text if topics.is_empty() => {
            out.hint("no topics yet; try `corduroy topics create clicks --partitions 4`")
        }
        Format::Text => {
            out.line(&table(&["topic", "partitions", "replication", "retention"], topics.iter().map(topic_row)))
        }
    }
}

fn topic_row(topic: &TopicInfo) -> Vec<String> {
    vec![
        topic.name.clone(),
        topic.partitions.to_string(),
        topic.replication.to_string(),
        retention::show_limits(topic.retention),
    ]
}

async fn describe(out: &mut Output, admin: &Admin, name: &str, format: Format) -> Result<(), Failure> {
    let mut cluster = admin.cluster().await?;
    if cluster.partitions.iter().all(|partition| partition.topic != name) {
        // A node that is starting has a status, but may not know all topics. `find` waits for them.
        find(admin, name).await?;
        cluster = admin.cluster().await?;
    }
    if let Some(warning) = show_unconfirmed_leaders(&mut cluster, name) {
        eprintln!("warning: {warning}");
    }

    let partitions: Vec<&PartitionView> = cluster.partitions.iter().filter(|p| p.topic == name).collect();
    let topic = match cluster.topics.into_iter().find(|topic| topic.name == name) {
        Some(topic) => topic,
        // `_cluster`, the topic of the cluster map, is not in the list of topics.
        None => match partitions.first() {
            Some(first) => TopicInfo {
                id: corduroy_log::PartitionId::CLUSTER.topic(),
                name: name.to_owned(),
                partitions: u32::try_from(partitions.len()).unwrap_or(u32::MAX),
                replication: u32::try_from(first.replicas.len()).unwrap_or(u32::MAX),
                key_index: false,
                service: None,
                retention: Retention::ALL,
            },
            None => find(admin, name).await?,
        },
    };

    match format {
        Format::Json => {
            let rows: Vec<_> = partitions.into_iter().map(partition_json).collect();
            let mut described = topic_json(&topic);
            described["partitions"] = json!(rows);
            out.json(&described)
        }
        Format::Text => print_description(out, &topic, &partitions),
    }
}

/// Takes the word of followers for the leaders of a topic that this command cannot reach, as through one forwarded port. Returns a
/// warning if there are such leaders.
fn show_unconfirmed_leaders(cluster: &mut ClusterStatus, topic: &str) -> Option<String> {
    let mut silent = BTreeSet::new();
    for partition in cluster.partitions.iter_mut().filter(|partition| partition.topic == topic) {
        silent.extend(partition.unconfirmed_leader);
        partition.leader = partition.leader.or(partition.unconfirmed_leader);
    }

    let nodes = Vec::from_iter(silent.iter().map(|node| format!("node {node}"))).join(", ");
    (!silent.is_empty()).then(|| {
        format!("some leaders are down, or unreachable from here: {nodes}. Their partitions are shown as a follower last saw them")
    })
}

fn print_description(out: &mut Output, topic: &TopicInfo, partitions: &[&PartitionView]) -> Result<(), Failure> {
    let name = topic.name.as_str();
    out.line(&summary(topic))?;
    out.line(&partitions_table(partitions.iter().copied()))?;

    let bytes = partitions.iter().map(|partition| partition.bytes).sum();
    let index = if topic.key_index { ", with its key index" } else { "" };
    let is_trimmed = partitions.iter().any(|partition| partition.start_offset > 0);
    let deleted = if is_trimmed { " (with deleted records that are still on disk)" } else { "" };
    out.line(&format!("size of one replica{index}: {}{deleted}", show_size(bytes)))?;
    if topic.service.as_deref() == Some(name) {
        let state = show_size(partitions.iter().map(|partition| partition.state_bytes).sum());
        out.line(&format!(
            "copies of its state on one node: {state}. They shrink only when the service deletes aggregates"
        ))?;
    }

    partitions.iter().try_for_each(|PartitionView { partition, retention_delay, .. }| match retention_delay {
        Some(reason) => out.line(&format!("{name}/{partition} cannot delete more: {reason}")),
        None => Ok(()),
    })
}

fn partition_json(partition: &PartitionView) -> serde_json::Value {
    let mut row = json!(Partition::from(partition));
    row["bytes"] = json!(partition.bytes);
    row["stateBytes"] = json!(partition.state_bytes);
    row["retentionDelay"] = json!(partition.retention_delay);
    row
}

fn topic_json(topic: &TopicInfo) -> serde_json::Value {
    json!({
        "name": topic.name,
        "partitions": topic.partitions,
        "replication": topic.replication,
        "keyIndex": topic.key_index,
        "service": topic.service,
        "retainSeconds": topic.retention.age.map(|age| age.as_secs()),
        "retainBytes": topic.retention.bytes,
    })
}

/// Describes a topic in one line.
fn summary(topic: &TopicInfo) -> String {
    let keys = if topic.key_index { ", with a key index" } else { "" };
    let service = topic.service.as_ref().map_or_else(String::new, |service| format!(", on nodes that run {service:?}"));
    let keeps = Some(topic.retention).filter(|retention| *retention != Retention::ALL);
    let keeps =
        keeps.map_or_else(String::new, |retention| format!("; {}", retention::show(retention, topic.partitions)));
    format!(
        "{}: {}, {} of each{keys}{service}{keeps}",
        topic.name,
        count(topic.partitions, "partition"),
        count(topic.replication, "replica")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_leader_is_shown_with_a_warning() {
        let partition = |topic: &str, leader, unconfirmed_leader| PartitionView {
            topic: topic.into(),
            leader,
            unconfirmed_leader,
            ..PartitionView::default()
        };
        let partitions = vec![partition("a", Some(1), None), partition("b", None, Some(2)), partition("b", None, None)];
        let mut cluster = ClusterStatus { partitions, ..ClusterStatus::default() };

        assert_eq!(show_unconfirmed_leaders(&mut cluster, "a"), None);
        let warning = show_unconfirmed_leaders(&mut cluster, "b").expect("node 2 does not answer");
        assert!(warning.contains("unreachable from here: node 2."), "{warning}");
        assert_eq!(Vec::from_iter(cluster.partitions.iter().map(|view| view.leader)), [Some(1), Some(2), None]);
    }
}
