//! Describes which data is lost if a topic is deleted or altered. `corduroy topics` shows this text when it asks for confirmation.
use crate::output::count;
use corduroy_client::{ClusterStatus, Retention, TopicInfo};
use corduroy_runtime::data_loss::{content, is_of_service, of_retention};

pub(super) fn of_deletion(cluster: &ClusterStatus, topic: &TopicInfo) -> String {
    let records = content(cluster, topic).unwrap_or_else(|| "no records".into());
    let state = if is_of_service(topic) { ", and the state of its service" } else { "" };
    format!("{} has {records}. This deletes it with its cursors{state}", topic.name)
}

/// `None`: no key moves, because the topic has enough partitions or the nodes refuse to add any.
pub(super) fn of_growth(topic: &TopicInfo, total: u32) -> Option<String> {
    let TopicInfo { name, partitions, .. } = topic;
    let is_fixed = topic.key_index || is_of_service(topic) || name.starts_with('_');
    let retention = if topic.retention.bytes.is_some() { ". Its retention by size grows in proportion" } else { "" };
    (total > *partitions && !is_fixed).then(|| {
        format!(
            "{name} grows from {partitions} to {total} partitions, and cannot shrink again. Keys move to other partitions, so \
             readers may get a key's new records before its old ones{retention}"
        )
    })
}

/// Empty: nothing is destroyed.
pub(super) fn of_change(
    cluster: &ClusterStatus,
    topic: &TopicInfo,
    replication: Option<u32>,
    new: Retention,
) -> Vec<String> {
    let name = &topic.name;
    let mut sentences = Vec::new();
    if let Some(fewer) = replication.filter(|new| *new < topic.replication) {
        let tolerated = count((fewer - 1) / 2, "failed node");
        sentences.push(format!(
            "{name} loses {} of its {} replicas, and then tolerates {tolerated}",
            topic.replication - fewer,
            topic.replication
        ));
    }

    sentences.extend(of_retention(cluster, topic, new));
    sentences
}
