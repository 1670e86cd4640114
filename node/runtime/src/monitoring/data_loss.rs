//! Describes the records that a change of a topic deletes. The command line and the console show this before they ask for
//! confirmation. Pure.
use super::status::show_size;
use crate::config::{MONTH, YEAR};
use corduroy_client::{ClusterStatus, PartitionView, Retention, TopicInfo};
use std::time::Duration;

/// Sentences on what a new retention deletes. Empty: nothing.
pub fn of_retention(cluster: &ClusterStatus, topic: &TopicInfo, new: Retention) -> Vec<String> {
    let TopicInfo { name, retention: old, .. } = topic;
    let age = new.age.filter(|age| old.age.is_none_or(|old| *age < old));
    let bytes = new.bytes.filter(|bytes| old.bytes.is_none_or(|old| *bytes < old));
    let share = bytes.map(|bytes| show_size(bytes.div_ceil(u64::from(topic.partitions))));
    let limits = [
        age.map(|age| format!("older than {}", show_age(age))),
        share.map(|share| format!("beyond the newest {share} of their partition")),
    ];
    let limits: Vec<String> = limits.into_iter().flatten().collect();
    if limits.is_empty() {
        return Vec::new();
    }

    let deleted = |records| format!("{name} has {records}. Those {} are deleted at once", limits.join(" or "));
    let mut sentences = Vec::from_iter(content(cluster, topic).map(deleted));
    if is_of_service(topic) {
        sentences.push(format!(
            "{name} is the topic of a service. Once events are deleted, new services cannot read them, and `corduroy \
             inspect` cannot show earlier states"
        ));
    }
    sentences
}

/// Whether a topic holds the events of the service with its name.
pub fn is_of_service(topic: &TopicInfo) -> bool {
    topic.service.as_ref() == Some(&topic.name)
}

/// Such as `100 records in 2.1 kB`. `None`: it is known to be empty.
pub fn content(cluster: &ClusterStatus, topic: &TopicInfo) -> Option<String> {
    let partitions: Vec<&PartitionView> = cluster.partitions.iter().filter(|view| view.topic == topic.name).collect();
    let records: u64 = partitions.iter().map(|view| view.end_offset.saturating_sub(view.start_offset)).sum();
    let plural = if records == 1 { "" } else { "s" };
    let text = format!("{records} record{plural} in {}", show_size(partitions.iter().map(|view| view.bytes).sum()));

    let is_known = partitions.iter().filter(|view| view.leader.is_some()).count() == topic.partitions as usize;
    if is_known { (records > 0).then_some(text) } else { Some(format!("at least {text}")) }
}

/// A time in its largest whole unit. A year has 365.25 days, and a month 30.44.
pub fn show_age(age: Duration) -> String {
    let units = [(YEAR.as_secs(), "y"), (MONTH.as_secs(), "months"), (86_400, "d"), (3600, "h"), (60, "min")];
    let (seconds, unit) =
        units.into_iter().find(|(seconds, _)| age.as_secs().is_multiple_of(*seconds)).unwrap_or((1, "s"));
    format!("{}{unit}", age.as_secs() / seconds)
}
