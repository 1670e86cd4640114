//! Finds the partition for a request, and refuses topics that clients cannot write.
use crate::{
    access::{Principal, Right, consumer_of},
    alerts,
    registry::Registry,
};
use corduroy_log::{CLUSTER_TOPIC, Consistency, Log, LogError, NewRecord, NodeId, Partition, Topic, check_topic_name};
use std::time::{Duration, Instant};

/// How long the creation of a topic waits until all partitions have leaders. After that it succeeds too: the topic exists.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two checks for leaders.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Cursors that one consumer may have in a partition, unless its principal may change all cursors.
const CURSORS_PER_CONSUMER: u32 = 1000;

/// Refuses invalid topic names, and topics whose names begin with `_`: clients cannot have cursors in them.
pub(crate) fn check_cursors(topic: &str) -> Result<(), LogError> {
    match topic.strip_prefix('_') {
        Some(name) if check_topic_name(name).is_ok() => Err(written_by_nodes(topic)),
        _ => check_topic_name(topic),
    }
}

/// Refuses a new cursor of a principal that has its share of those that a partition can have.
pub(crate) async fn check_cursor_quota(
    log: &Log,
    by: &Principal,
    (topic, partition): (&str, u32),
    name: &str,
) -> Result<(), LogError> {
    if by.may(Right::Cursor("*")) || log.cursor(topic, partition, name, Consistency::Stale).await?.is_some() {
        return Ok(());
    }
    let prefix = format!("{}/", consumer_of(name));
    let next = log.cursors(topic, partition, &prefix, CURSORS_PER_CONSUMER, Consistency::Stale).await?;
    if next.iter().filter(|(other, _)| other.starts_with(&prefix)).count() < CURSORS_PER_CONSUMER as usize {
        return Ok(());
    }
    let limit = CURSORS_PER_CONSUMER.into();
    Err(LogError::TooMany { what: "cursors of one consumer", partition: format!("{topic}/{partition}"), limit })
}

/// Refuses topics that clients can only read. They cannot append to them, create them or delete them.
pub(crate) fn check_writable(registry: &Registry, topic: &str) -> Result<(), LogError> {
    check_cursors(topic)?;
    if topic == alerts::TOPIC {
        return Err(written_by_nodes(topic));
    }
    if registry.is_service_topic(registry.log()?, topic) {
        let why = "is the topic of a service and holds its data: only commands to the service change it";
        return Err(LogError::Invalid(format!("{topic} {why}")));
    }
    Ok(())
}

fn written_by_nodes(topic: &str) -> LogError {
    LogError::Invalid(format!("{topic} is a topic of the nodes: clients can only read it"))
}

/// The partition for an append, and its number: `partition` if given, otherwise that of the keys.
pub(crate) fn to_append(
    log: &Log,
    topic: &str,
    partition: Option<u32>,
    records: &[NewRecord],
) -> Result<(u32, Partition), LogError> {
    let number = match partition {
        Some(number) => number,
        None => log.partition_of(topic, records)?,
    };
    Ok((number, log.partition(topic, number)?))
}

/// Finds a topic, also if another node has only just created it. So "no such topic" is final.
pub(crate) async fn find_topic(log: &Log, name: &str) -> Result<Topic, LogError> {
    match log.find_topic(name) {
        Err(LogError::UnknownTopic(_)) => {
            log.offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await?;
            log.find_topic(name)
        }
        found => found,
    }
}

/// Waits until this node knows the leaders of a new topic.
pub(crate) async fn await_leaders(log: &Log, topic: &Topic) {
    let began = Instant::now();
    let lacks_leader = |partition| {
        let is_opening = matches!(log.partition(&topic.name, partition), Err(LogError::Unavailable(_)));
        is_opening || matches!(log.leader_and_term(&topic.name, partition), Ok((None, _)))
    };
    while (0..topic.partitions.len() as u32).any(lacks_leader) {
        if began.elapsed() > LEADER_TIMEOUT {
            return tracing::warn!(topic = %topic.name, after = ?LEADER_TIMEOUT, "a partition still has no leader");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The gRPC address of a node, if known.
pub(crate) fn grpc_address(log: &Log, node: NodeId) -> Option<String> {
    log.nodes().into_iter().find(|known| known.id == node).map(|known| known.grpc).filter(|address| !address.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_of_the_nodes_have_no_cursors_of_clients() {
        let refusal = |topic: &str| check_cursors(topic).expect_err(topic).to_string();
        for topic in ["_cluster", "_audit"] {
            assert_eq!(refusal(topic), format!("{topic} is a topic of the nodes: clients can only read it"));
        }
        let long = refusal(&format!("_{}", "x".repeat(1 << 20)));
        assert!(long.contains("is not a topic name") && long.len() < 300, "the name is cut: {long}");
        assert_eq!(check_cursors("alerts"), Ok(()));
    }
}
