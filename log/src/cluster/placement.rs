//! Chooses the replicas and the preferred leader of each partition. Pure functions.
//!
//! Each partition uses the nodes that have the fewest replicas of its topic so far, so their numbers differ by at most one. Among equals
//! it ranks the nodes by its own hash, which spreads topics with few partitions. One replica of each partition is its
//! preferred leader, chosen so that the numbers of partitions that the nodes lead differ by at most one. If a node has too few
//! replicas for that, it replaces another replica in as few partitions as necessary.
//!
//! Zones (groups of nodes that may fail together) take precedence over both: a partition gets a second replica in a zone only
//! after it has one in each.
//!
//! The other replicas are listed in the order in which they should succeed the leader. This order is spread as well, so
//! the partitions of a lost node are taken over evenly by the others.
use super::{CLUSTER_TOPIC, Map};
use crate::{
    error::LogError,
    id::NodeId,
    topic::{PEOPLE_TOPIC, check_name, check_topic_name},
};
use corduroy_proto::{NewTopic, v1::NodeRegistered};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
};
use xxhash_rust::xxh3::xxh3_64;

/// Default number of replicas, if there are enough nodes.
pub(crate) const REPLICATION: u32 = 3;

/// Validates a requested topic. `partition_limit` is the maximum number of partitions per topic.
pub(crate) fn check_topic(new: &NewTopic, partition_limit: u32) -> Result<(), LogError> {
    if new.name == CLUSTER_TOPIC {
        return Err(LogError::TopicExists(new.name.clone()));
    }
    check_topic_name(new.name.strip_prefix('_').unwrap_or(&new.name))?;
    if new.partitions == 0 || new.partitions > partition_limit {
        let text =
            format!("topic {:?}: {} partitions requested, valid are 1 to {partition_limit}", new.name, new.partitions);
        return Err(LogError::Invalid(text));
    }

    match &new.service {
        Some(service) if service != PEOPLE_TOPIC || new.name != PEOPLE_TOPIC => check_name(service),
        _ => Ok(()),
    }
}

/// Whether a node has registered that it runs a service. `false` for a node that has never started: its registration is a
/// placeholder, with an empty incarnation (the id of its data directory).
pub(crate) fn runs_service(node: &NodeRegistered, service: &str) -> bool {
    !node.incarnation.is_empty() && node.services.iter().any(|name| name == service)
}

/// Where the replicas of a topic may be placed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Candidates {
    /// The nodes that may get replicas.
    pub nodes: Vec<NodeId>,
    /// Number of replicas per partition.
    pub replicas: u32,
}

/// The nodes that may get replicas of a topic, and the number of replicas. `nodes` are the members that are not about
/// to leave; `known` are the nodes of the cluster map, with their services.
pub(crate) fn candidates(
    new: &NewTopic,
    nodes: &[NodeId],
    known: &BTreeMap<NodeId, NodeRegistered>,
) -> Result<Candidates, LogError> {
    if new.replication == Some(0) {
        return Err(invalid_replication(new, 0, "at least 1 is needed"));
    }

    let Some(service) = &new.service else {
        let wanted = new.replication.unwrap_or(REPLICATION.min(nodes.len() as u32));
        return match wanted as usize <= nodes.len() {
            true => Ok(Candidates { nodes: nodes.to_vec(), replicas: wanted }),
            false => Err(invalid_replication(new, wanted, &format!("the cluster has {} nodes", nodes.len()))),
        };
    };

    let runs_service = |node: &&NodeId| known.get(node).is_some_and(|known| runs_service(known, service));
    let eligible: Vec<NodeId> = nodes.iter().filter(runs_service).copied().collect();
    let has_registered = |node: &NodeId| known.get(node).is_some_and(|known| !known.incarnation.is_empty());
    let unregistered: Vec<NodeId> = nodes.iter().copied().filter(|node| !has_registered(node)).collect();

    let available = eligible.len() as u32;
    let wanted = new.replication.unwrap_or(REPLICATION.min(available).max(1));
    if !unregistered.is_empty() && (new.replication.is_none() || wanted > available) {
        let text = format!(
            "topic {:?}: nodes {unregistered:?} have not registered yet, so it is unknown whether they run service {service:?}; start them",
            new.name
        );
        return Err(LogError::Unavailable(text));
    }
    if wanted > available {
        let reason = format!("service {service:?} runs on {available} nodes ({eligible:?})");
        return Err(invalid_replication(new, wanted, &reason));
    }
    Ok(Candidates { nodes: eligible, replicas: wanted })
}

fn invalid_replication(new: &NewTopic, wanted: u32, reason: &str) -> LogError {
    LogError::Invalid(format!("topic {:?}: {wanted} replicas requested, {reason}", new.name))
}

/// Replicas of each partition: the preferred leader, then the others in the order in which they should succeed it.
/// `replication` is at most the number of nodes. `map` has their zones.
pub(crate) fn place(topic: &str, partitions: u32, replication: u32, nodes: &[NodeId], map: &Map) -> Vec<Vec<NodeId>> {
    let ranked: Vec<Vec<NodeId>> = (0..partitions).map(|partition| ranked(topic, partition, nodes)).collect();
    let mut hosted = nodes.iter().map(|node| (*node, 0)).collect();
    let mut sets = Vec::from_iter(ranked.iter().map(|nodes| choose_replicas(nodes, replication, &mut hosted, map)));

    let leaders = LeaderAssignment::choose(nodes, &ranked, &mut sets, map);
    let mut order = SuccessorOrder::default();
    sets.into_iter().zip(leaders).map(|(set, leader)| order.of(leader, set)).collect()
}

/// The nodes in the order of a partition's ranking.
fn ranked(topic: &str, partition: u32, nodes: &[NodeId]) -> Vec<NodeId> {
    let mut ranked = nodes.to_vec();
    ranked.sort_by_key(|node| (Reverse(xxh3_64(format!("{topic}/{partition}/{node}").as_bytes())), *node));
    ranked
}

/// Takes nodes one by one: in a zone that has the fewest so far, the highest-ranked one of those that host the fewest replicas.
/// Adds them to `hosted`.
fn choose_replicas(ranked: &[NodeId], count: u32, hosted: &mut BTreeMap<NodeId, usize>, map: &Map) -> Vec<NodeId> {
    let mut set = Vec::new();
    for _ in 0..count {
        let others = ranked.iter().copied().filter(|node| !set.contains(node));
        let next = others.min_by_key(|node| (map.zone_peers(*node, &set), hosted[node]));
        let next = next.expect("there are at least as many nodes as replicas");

        *hosted.entry(next).or_default() += 1;
        set.push(next);
    }
    set
}

/// Assigns the preferred leaders.
struct LeaderAssignment<'a> {
    sets: &'a mut [Vec<NodeId>],
    /// Leader of each partition.
    leaders: Vec<NodeId>,
    /// Number of partitions each node leads.
    led: BTreeMap<NodeId, usize>,
}

/// A partition that its leader could give to another of its replicas.
struct Handover {
    partition: usize,
    taker: NodeId,
}

impl LeaderAssignment<'_> {
    /// Chooses a leader for each set of replicas, so that the numbers of leaderships per node differ by at most one. Changes sets
    /// if necessary.
    fn choose(nodes: &[NodeId], ranked: &[Vec<NodeId>], sets: &mut [Vec<NodeId>], map: &Map) -> Vec<NodeId> {
        let mut led: BTreeMap<NodeId, usize> = nodes.iter().map(|node| (*node, 0)).collect();
        let mut leaders = Vec::with_capacity(sets.len());
        for set in sets.iter() {
            // Among equals `min_by_key` takes the first, which has the highest rank.
            let leader = *set.iter().min_by_key(|node| led[node]).expect("a set has at least one replica");
            *led.get_mut(&leader).expect("one of the nodes") += 1;
            leaders.push(leader);
        }

        let mut spread = LeaderAssignment { sets, leaders, led };
        while let Some(idle) = spread.most_idle() {
            if !spread.reassign(idle) {
                spread.replace(idle, ranked, map);
            }
        }
        spread.leaders
    }

    /// The node that leads the fewest partitions, if another one leads at least two more.
    fn most_idle(&self) -> Option<NodeId> {
        let (node, least) = self.led.iter().min_by_key(|(node, led)| (**led, **node))?;
        let most = self.led.values().max()?;
        (most - least > 1).then_some(*node)
    }

    fn is_busy(&self, node: NodeId, idle: NodeId) -> bool {
        self.led[&node] > self.led[&idle] + 1
    }

    /// Gives `idle` one more partition to lead by reassigning leaders within the sets, with as few changes as possible.
    /// `false` if that is impossible.
    fn reassign(&mut self, idle: NodeId) -> bool {
        // Breadth-first search from the idle node: the partition each visited node could give away, and to whom.
        let mut gives: BTreeMap<NodeId, Handover> = BTreeMap::new();
        let mut next = VecDeque::from([idle]);
        while let Some(taker) = next.pop_front() {
            for partition in (0..self.sets.len()).filter(|partition| self.sets[*partition].contains(&taker)) {
                let giver = self.leaders[partition];
                if giver == idle || gives.contains_key(&giver) {
                    continue;
                }
                gives.insert(giver, Handover { partition, taker });
                if self.is_busy(giver, idle) {
                    self.reassign_along(giver, &gives);
                    return true;
                }
                next.push_back(giver);
            }
        }
        false
    }

    /// Reassigns leaders along the path from a busy node to the idle one.
    fn reassign_along(&mut self, busy: NodeId, gives: &BTreeMap<NodeId, Handover>) {
        let mut giver = busy;
        while let Some(Handover { partition, taker }) = gives.get(&giver) {
            self.lead(*partition, *taker);
            giver = *taker;
        }
    }

    /// Puts `idle` into a set as its leader: of the sets led by a busy node, the one that ranks `idle` highest.
    fn replace(&mut self, idle: NodeId, ranked: &[Vec<NodeId>], map: &Map) {
        let rank = |partition: usize| ranked[partition].iter().position(|node| *node == idle);
        let led_by_busy = (0..self.sets.len()).filter(|partition| self.is_busy(self.leaders[*partition], idle));
        let partition = led_by_busy.min_by_key(|partition| (rank(*partition), *partition));
        let partition = partition.expect("a node leads two more than the idle one");

        // `idle` replaces a replica in its own zone, or else the last replica.
        let replaced = self.sets[partition].iter_mut().max_by_key(|node| map.zone_peers(idle, &[**node]));
        *replaced.expect("a set has at least one replica") = idle;
        self.lead(partition, idle);
    }

    fn lead(&mut self, partition: usize, node: NodeId) {
        let before = std::mem::replace(&mut self.leaders[partition], node);
        *self.led.get_mut(&before).expect("one of the nodes") -= 1;
        *self.led.get_mut(&node).expect("one of the nodes") += 1;
    }
}

/// Orders the successors of each leader, so that the partitions of a lost leader are spread over the others.
#[derive(Default)]
struct SuccessorOrder {
    /// How often a node is at a position behind a leader: (leader, position, node).
    behind: BTreeMap<(NodeId, usize, NodeId), usize>,
}

impl SuccessorOrder {
    fn of(&mut self, leader: NodeId, mut set: Vec<NodeId>) -> Vec<NodeId> {
        set.retain(|node| *node != leader);

        let mut order = vec![leader];
        while !set.is_empty() {
            let place = order.len();
            let often = |node: &NodeId| self.behind.get(&(leader, place, *node)).copied().unwrap_or_default();
            // Among equals `min_by_key` takes the first, which has the highest rank.
            let next = (0..set.len()).min_by_key(|at| often(&set[*at])).expect("the set is not empty");
            let next = set.remove(next);
            *self.behind.entry((leader, place, next)).or_default() += 1;
            order.push(next);
        }
        order
    }
}

#[cfg(test)]
mod tests;
