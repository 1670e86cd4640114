//! Describes which data is lost if a topic is deleted or altered. `corduroy topics` shows this text when it asks for confirmation.
use super::retention::show_age;
use crate::output::{count, show_size};
use corduroy_client::{ClusterStatus, PartitionView, Retention, TopicInfo};

pub(super) fn of_deletion(cluster: &ClusterStatus, topic: &TopicInfo) -> String {
    let records = content(cluster, topic).unwrap_or_else(|| "no records".into());
    let state = if is_of_service(topic) { ", and the state of its service" } else { "" };
    format!("{} has {records}. This deletes it with its cursors{state}", topic.name)
}

/// Empty: nothing is destroyed.
pub(super) fn of_change(
    cluster: &ClusterStatus,
    topic: &TopicInfo,
    replication: Option<u32>,
    new: Retention,
) -> Vec<String> {
    let TopicInfo { name, retention: old, .. } = topic;
    let mut sentences = Vec::new();
    if let Some(fewer) = replication.filter(|new| *new < topic.replication) {
        let tolerated = count((fewer - 1) / 2, "failed node");
        sentences.push(format!(
            "{name} loses {} of its {} replicas, and then tolerates {tolerated}",
            topic.replication - fewer,
            topic.replication
        ));
    }

    let age = new.age.filter(|age| old.age.is_none_or(|old| *age < old));
    let bytes = new.bytes.filter(|bytes| old.bytes.is_none_or(|old| *bytes < old));
    let share = bytes.map(|bytes| show_size(bytes / u64::from(topic.partitions)));
    let limits = [
        age.map(|age| format!("older than {}", show_age(age))),
        share.map(|share| format!("beyond the newest {share} of their partition")),
    ];
    let limits: Vec<String> = limits.into_iter().flatten().collect();
    if limits.is_empty() {
        return sentences;
    }

    let deleted = |records| format!("{name} has {records}. Those {} are deleted at once", limits.join(" or "));
    sentences.extend(content(cluster, topic).map(deleted));
    if is_of_service(topic) {
        sentences.push(format!(
            "{name} is the topic of a service. Once events are deleted, new services cannot read them, and `corduroy \
             inspect` cannot show earlier states"
        ));
    }
    sentences
}

fn is_of_service(topic: &TopicInfo) -> bool {
    topic.service.as_ref() == Some(&topic.name)
}

/// Such as `100 records in 2.1 kB`. `None`: it is known to be empty.
fn content(cluster: &ClusterStatus, topic: &TopicInfo) -> Option<String> {
    let partitions: Vec<&PartitionView> = cluster.partitions.iter().filter(|view| view.topic == topic.name).collect();
    let records: u64 = partitions.iter().map(|view| view.end_offset.saturating_sub(view.start_offset)).sum();
    let text = format!("{} in {}", count(records, "record"), show_size(partitions.iter().map(|view| view.bytes).sum()));
    let is_known = partitions.iter().filter(|view| view.leader.is_some()).count() == topic.partitions as usize;
    if is_known { (records > 0).then_some(text) } else { Some(format!("at least {text}")) }
}
