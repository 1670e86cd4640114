//! Whether an operator may remove a node from the cluster, or keep it after all, and what the forced removal of a lost node would
//! cost. Pure functions of the cluster map (the replicated metadata).
use super::{Departure, Map, PartitionPlan, TopicPlan};
use crate::{
    error::LogError,
    id::{NodeId, PartitionId},
};
use corduroy_proto::{
    Timestamp,
    v1::{PartitionForced, WithoutNode},
};

/// Number of partitions that have to move before a node has left. `members` are the ids of all members, and
/// `unreachable` those of them that do not answer. The node itself may be one of these.
///
/// # Errors
/// [`LogError::Invalid`], which says why the node cannot leave, and what to do.
pub(crate) fn check_removal(
    map: &Map,
    members: &[NodeId],
    unreachable: &[NodeId],
    node: NodeId,
) -> Result<u32, LogError> {
    check_member(map, members, node)?;
    let partitions = map.partitions_on(node);
    if map.departing.contains_key(&node) {
        return Ok(partitions);
    }

    if let Some((other, _)) = map.departing.iter().find(|(_, departure)| **departure == Departure::Leaving) {
        let left = counted(map.partitions_on(*other) as usize, "partition");
        return Err(LogError::Invalid(format!(
            "node {other} is still being emptied ({left} left), and only one node can leave at a time. To keep it: \
             `corduroy members keep {other}`"
        )));
    }

    let others = members.iter().copied().filter(|other| *other != node && !map.departing.contains_key(other));
    let others: Vec<NodeId> = others.collect();
    if others.is_empty() {
        return Err(LogError::Invalid(format!("node {node} cannot be removed: it is the last one. {START_ANOTHER}")));
    }

    // The cluster needs its running nodes while one is down. It does not need a second one that is down.
    if unreachable.contains(&node) {
        check_majorities(map, unreachable, node)?;
    } else if let Some(other) = others.iter().find(|other| unreachable.contains(other)) {
        return Err(LogError::Invalid(format!(
            "node {other} does not answer. Start, replace or remove it before you remove a running node"
        )));
    }

    check_topics(map, &others, node)?;
    Ok(partitions)
}

/// Checks that no partition lacks a majority because both `node` and another member are down. Its replicas could not move, and the
/// other member may return with records that a force would lose.
fn check_majorities(map: &Map, unreachable: &[NodeId], node: NodeId) -> Result<(), LogError> {
    let is_missed =
        |other: &&NodeId| **other != node && unreachable.contains(other) && !map.departing.contains_key(other);
    for (id, topic, plan) in map.partitions().filter(|(.., plan)| plan.hosts.contains(&node)) {
        let running = plan.replicas.iter().filter(|replica| !unreachable.contains(replica)).count();
        if 2 * running <= plan.replicas.len()
            && let Some(other) = plan.hosts.iter().find(is_missed)
        {
            return Err(LogError::Invalid(format!(
                "node {node} cannot be removed: {topic}/{} has no majority without it and node {other}, which does not answer \
                 either. Start one of them. If both are lost for good, delete the topic, or restore a new cluster from the \
                 other nodes: `corduroy restore --folder`",
                id.partition()
            )));
        }
    }
    Ok(())
}

const START_ANOTHER: &str = "Start another one first (`corduroy node --join ...`)";

/// Checks that the other nodes can hold all replicas of the topics that `node` has or may get.
fn check_topics(map: &Map, others: &[NodeId], node: NodeId) -> Result<(), LogError> {
    let mut reasons = Vec::new();
    let mut commands = Vec::new();
    for (name, topic) in &map.topics {
        let left = others.iter().filter(|other| map.may_host(topic, **other)).count();
        // After a change of the replication, the node may not have its replicas yet.
        let is_affected = map.may_host(topic, node) || topic.partitions.iter().any(|plan| plan.hosts.contains(&node));
        let needed = needed_replicas(topic);
        if !is_affected || left >= needed {
            continue;
        }

        let needed = counted(needed, "replica");
        let running = topic.service.as_ref().map(|service| format!(" running {service}")).unwrap_or_default();
        reasons.push(format!("{name} needs {needed}, and {}{running} would be left", counted(left, "node")));
        if left > 0 {
            commands.push(format!("`corduroy topics alter {name} --replication {left}`"));
        }
    }

    if reasons.is_empty() {
        return Ok(());
    }
    let or = if commands.is_empty() { String::new() } else { format!(", or: {}", commands.join("; ")) };
    Err(LogError::Invalid(format!("node {node} cannot be removed: {}. {START_ANOTHER}{or}", reasons.join(". "))))
}

/// Number of replicas that must be possible after a removal. A topic without a configured replication must keep as many as it has
/// now. The exception is that two may become one, because neither number tolerates the loss of a node.
fn needed_replicas(topic: &TopicPlan) -> usize {
    let now = topic.partitions.iter().map(|plan| plan.replicas.len()).max().unwrap_or_default();
    match topic.replication as usize {
        0 if now == 2 => 1,
        0 => now,
        wanted => wanted,
    }
}

/// A partition that has lost its majority for good, and how it can go on.
#[derive(Debug)]
pub(crate) struct LostPartition {
    pub topic: String,
    pub event: PartitionForced,
    /// Whether acknowledged records may be missing afterwards.
    pub loses_records: bool,
    /// The result, as a sentence for the operator.
    pub outcome: String,
}

impl LostPartition {
    fn new((id, topic, plan): (PartitionId, &str, &PartitionPlan), survivor: NodeId, loss: Loss) -> Self {
        let fate = match loss {
            Loss::Nothing => "goes on with all its records",
            Loss::LastRecords => "goes on, possibly without its last records,",
            Loss::All => "has lost all records and cursors, and begins again at offset 0",
        };
        LostPartition {
            topic: topic.into(),
            event: PartitionForced {
                topic_id: id.topic(),
                partition: id.partition(),
                node: survivor,
                replaces: plan.version,
            },
            loses_records: loss != Loss::Nothing,
            outcome: format!("{topic}/{} {fate} on node {survivor}", id.partition()),
        }
    }
}

/// What a partition may lose if it goes on without a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    Nothing,
    LastRecords,
    All,
}

/// Checks a partition that was moving to a lost node. The partition is lost if that node had already become a voter, and there is
/// no majority without it. The map does not know the current voters, so the answer of the replica with the latest entry is used.
/// That replica has all committed entries, unless the lost node could commit alone.
pub(crate) fn lost_in_move(
    partition: (PartitionId, &str, &PartitionPlan),
    replicas: &[(NodeId, WithoutNode)],
) -> Option<LostPartition> {
    let (survivor, state) = replicas.iter().max_by_key(|(_, state)| state.last.map(|id| (id.term, id.index)))?;
    let loss = if state.is_sole_voter { Loss::LastRecords } else { Loss::Nothing };
    state.lacks_majority.then(|| LostPartition::new(partition, *survivor, loss))
}

/// The partitions that have no majority without a node, and without the other departing ones that are `unreachable`.
///
/// # Errors
/// [`LogError::Invalid`], which says why a partition cannot go on, and what to do.
pub(crate) fn lost_partitions(map: &Map, unreachable: &[NodeId], node: NodeId) -> Result<Vec<LostPartition>, LogError> {
    if !unreachable.contains(&node) {
        return Err(LogError::Invalid(format!("node {node} answers, so nothing is lost: remove it without --force")));
    }

    let is_left =
        |other: &NodeId| *other != node && !(unreachable.contains(other) && map.departing.contains_key(other));
    let mut lost = Vec::new();
    for (id, topic, plan) in map.partitions() {
        let replicas = plan.replicas.iter().copied().filter(is_left).count();
        if !plan.replicas.contains(&node) || 2 * replicas > plan.replicas.len() {
            continue;
        }

        let name = format!("{topic}/{}", id.partition());
        let (survivor, loss) = match plan.hosts.iter().copied().filter(is_left).collect::<Vec<_>>()[..] {
            [only] if 2 * replicas < plan.replicas.len() => (only, Loss::LastRecords),
            [only] => (only, Loss::Nothing),
            [] => {
                let may_host =
                    |other: &NodeId| !unreachable.contains(other) && map.may_host(&map.topics[topic], *other);
                let emptiest = map.nodes.keys().copied().filter(may_host).min_by_key(|other| map.partitions_on(*other));
                let emptiest =
                    emptiest.ok_or_else(|| LogError::Invalid(format!("no node can take {name}. {START_ANOTHER}")))?;
                (emptiest, Loss::All)
            }
            _ => {
                return Err(LogError::Invalid(format!(
                    "{name} has several copies left, which may differ. Delete its topic, or restore a new cluster from \
                     the nodes: `corduroy restore --folder`"
                )));
            }
        };
        lost.push(LostPartition::new((id, topic, plan), survivor, loss));
    }
    Ok(lost)
}

/// Checks that a node can stay, although an operator has removed it before.
///
/// # Errors
/// [`LogError::Invalid`], which says why the node cannot stay.
pub(crate) fn check_keeping(map: &Map, members: &[NodeId], node: NodeId) -> Result<(), LogError> {
    check_member(map, members, node)?;
    match map.departing.get(&node) {
        Some(Departure::Replaced(successor)) => {
            Err(LogError::Invalid(format!("node {node} cannot be kept: node {successor} has taken its place")))
        }
        _ => Ok(()),
    }
}

fn check_member(map: &Map, members: &[NodeId], node: NodeId) -> Result<(), LogError> {
    match map.removed.get(&node) {
        Some(time) => {
            Err(LogError::Invalid(format!("node {node} left the cluster on {}; its id is not used again", date(*time))))
        }
        None if members.contains(&node) => Ok(()),
        None => Err(LogError::Invalid(format!("there is no node {node}"))),
    }
}

/// Such as `1 node` or `2 nodes`.
fn counted(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The date of a time in UTC, such as `2026-12-01`.
fn date(time: Timestamp) -> String {
    let time = i64::try_from(time.0).ok().and_then(|micros| jiff::Timestamp::from_microsecond(micros).ok());
    time.unwrap_or(jiff::Timestamp::MAX).strftime("%F").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_proto::v1::{
        NodeJoined, NodeLeaves, NodeRegistered, NodeRemoved, PartitionPlacement, TopicCreated, cluster_event::Event,
    };

    fn registered(id: NodeId, services: &[&str]) -> NodeRegistered {
        let services = services.iter().map(|service| (*service).to_owned()).collect();
        NodeRegistered { id, incarnation: vec![id as u8; 16].into(), services, ..NodeRegistered::default() }
    }

    /// Nodes 1 to 4. `order` has replicas on the first three, and `seats`, a service of nodes 3 and 4, on these two.
    fn map() -> Map {
        let mut map = Map::default();
        for id in 1..=4 {
            let services: &[&str] = if id < 3 { &["order"] } else { &["order", "seats"] };
            map.apply(map.next, Event::NodeRegistered(registered(id, services)));
        }
        for (name, service, replicas) in [("order", "", vec![1, 2, 3]), ("seats", "seats", vec![3, 4])] {
            let created = TopicCreated {
                name: name.into(),
                service: service.into(),
                replication: replicas.len() as u32,
                partitions: vec![PartitionPlacement { replicas }; 2],
                ..TopicCreated::default()
            };
            map.apply(map.next, Event::TopicCreated(created));
        }
        map
    }

    #[test]
    fn removal_is_refused_with_reason_and_remedy() {
        let all = [1, 2, 3, 4];
        let full = map();
        let check = |map: &Map, members: &[NodeId], unreachable: &[NodeId], node| {
            check_removal(map, members, unreachable, node).unwrap_err().to_string()
        };
        assert_eq!(check(&full, &all, &[], 7), "there is no node 7");
        assert_eq!(
            check(&full, &all, &[1], 2),
            "node 1 does not answer. Start, replace or remove it before you remove a running node"
        );
        assert_eq!(
            check(&full, &all, &[1, 2], 2),
            "node 2 cannot be removed: order/0 has no majority without it and node 1, which does not answer either. Start \
             one of them. If both are lost for good, delete the topic, or restore a new cluster from the other nodes: \
             `corduroy restore --folder`"
        );
        assert_eq!(
            check(&full, &all, &[], 4),
            "node 4 cannot be removed: seats needs 2 replicas, and 1 node running seats would be left. Start another \
             one first (`corduroy node --join ...`), or: `corduroy topics alter seats --replication 1`"
        );
        assert_eq!(
            check(&full, &[1, 2, 3], &[], 2),
            "node 2 cannot be removed: order needs 3 replicas, and 2 nodes would be left. Start another one first \
             (`corduroy node --join ...`), or: `corduroy topics alter order --replication 2`"
        );
        assert_eq!(
            check(&full, &[1], &[], 1),
            "node 1 cannot be removed: it is the last one. Start another one first (`corduroy node --join ...`)"
        );

        let mut leaving = full;
        leaving.apply(leaving.next, Event::NodeLeaves(NodeLeaves { id: 1 }));
        assert_eq!(
            check(&leaving, &all, &[], 2),
            "node 1 is still being emptied (2 partitions left), and only one node can leave at a time. To keep it: \
             `corduroy members keep 1`"
        );
        leaving.topics.clear();
        leaving.apply(leaving.next, Event::NodeRemoved(NodeRemoved { id: 1, time: 1_796_083_200_000_000 }));
        assert_eq!(
            check(&leaving, &[2, 3, 4], &[], 1),
            "node 1 left the cluster on 2026-12-01; its id is not used again"
        );
    }

    #[test]
    fn default_replicas_shrink_only_from_two_to_one() {
        let mut map = map();
        map.topics.values_mut().for_each(|topic| topic.replication = 0);
        let refused = check_removal(&map, &[1, 2, 3], &[], 2).unwrap_err().to_string();
        assert!(refused.contains("order needs 3 replicas, and 2 nodes would be left"), "{refused}");
        assert_eq!(check_removal(&map, &[1, 2, 3, 4], &[], 4), Ok(2), "`seats` has two replicas");
    }

    #[test]
    fn node_that_is_about_to_get_a_replica_cannot_be_removed() {
        let mut map = map();
        map.topics.remove("seats");
        map.topics.get_mut("order").unwrap().replication = 4;
        let refused = check_removal(&map, &[1, 2, 3, 4], &[], 4).unwrap_err().to_string();
        assert!(refused.contains("order needs 4 replicas, and 3 nodes would be left"), "{refused}");
    }

    #[test]
    fn removal_is_possible_while_enough_nodes_are_left() {
        let mut map = map();
        let all = [1, 2, 3, 4];
        assert_eq!(check_removal(&map, &all, &[], 2), Ok(2));
        assert_eq!(check_removal(&map, &all, &[2], 2), Ok(2), "the node itself may be dead");
        assert_eq!(check_removal(&map, &all, &[2, 4], 2), Ok(2), "no partition is on both dead nodes");
        map.apply(map.next, Event::NodeLeaves(NodeLeaves { id: 2 }));
        assert_eq!(check_removal(&map, &all, &[1], 2), Ok(2), "it is leaving already");
        assert_eq!(check_keeping(&map, &all, 2), Ok(()));
    }

    #[test]
    fn replaced_node_blocks_no_removal_and_cannot_stay() {
        let mut map = map();
        let node = Some(registered(5, &["order", "seats"]));
        map.apply(map.next, Event::NodeJoined(NodeJoined { node, replaces: 1, least_id: 5 }));
        let all = [1, 2, 3, 4, 5];
        assert_eq!(check_removal(&map, &all, &[1], 2), Ok(2), "nodes 3, 4 and 5 are left");
        assert_eq!(
            check_keeping(&map, &all, 1),
            Err(LogError::Invalid("node 1 cannot be kept: node 5 has taken its place".into()))
        );
    }
}
