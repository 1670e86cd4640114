//! Computes the next moves of replicas, as a pure function of the cluster map (the replicated metadata) and the state of the nodes.
//! A *plan* is the new list of replicas for one partition. Replicas move, in this order of priority:
//!
//! 1. away from nodes that leave, have been replaced, or no longer run the service of the topic,
//! 2. to as many replicas as the topic should have,
//! 3. to different zones,
//! 4. to nodes that have joined, until they have their share.
//!
//! No replica moves just because its node is down: the node may come back, and copying everything would slow down the others.
//!
//! **Invariant**: a plan adds at most one replica to those that a partition has, and removes at most one.
//!
//! Planning terminates. Steps 1 and 2 make the number of wrong replicas smaller, and step 3 the number of replicas
//! that share a zone. No step undoes an earlier one.
//! Step 4 moves a replica only to a node that has at least two fewer than the old one, which lowers the sum of the squared replica
//! counts.
use crate::{
    cluster::{Departure, Map, PartitionPlan, TopicPlan},
    id::NodeId,
};
use corduroy_proto::v1::PartitionPlanned;
use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BTreeSet},
    iter,
};

mod reasons;

pub(super) use reasons::wait_reasons;

/// Partitions that move at the same time.
const MAX_MOVES: usize = 4;
/// Replicas that a node gets or loses at the same time.
const MAX_MOVES_PER_NODE: usize = 2;

/// The nodes as the leader of `_cluster/0` sees them.
#[derive(Clone, Debug)]
pub(super) struct NodeStates {
    pub connected: BTreeSet<NodeId>,
    /// Nodes that can take more replicas: their disks have space and are fast enough.
    pub healthy: BTreeSet<NodeId>,
}

/// The next plans, for different partitions. None of them has to wait for another.
pub(super) fn next_plans(map: &Map, nodes: &NodeStates) -> Vec<PartitionPlanned> {
    Layout::planned(map, nodes).partitions.into_iter().filter_map(Partition::into_event).collect()
}

/// Whether one of steps 1 to 3 applies to the replicas that a partition should have.
pub(super) fn is_misplaced(map: &Map, topic: &TopicPlan, plan: &PartitionPlan) -> bool {
    let order = plan.order();
    order.len() != map.wanted_replicas(topic, order)
        || has_vacating(map, topic, order)
        || !zone_moves(map, topic, order).is_empty()
}

fn has_vacating(map: &Map, topic: &TopicPlan, nodes: &[NodeId]) -> bool {
    nodes.iter().any(|node| map.must_vacate(topic, *node))
}

/// The move of one replica to another node.
#[derive(Clone, Copy)]
struct ReplicaMove {
    from: NodeId,
    to: NodeId,
}

/// The moves after which fewer replicas share a zone.
fn zone_moves(map: &Map, topic: &TopicPlan, replicas: &[NodeId]) -> Vec<ReplicaMove> {
    let crowded = replicas.iter().filter(|node| map.zone_peers(**node, replicas) > 0);
    let moves = crowded.flat_map(|from| map.nodes.keys().map(move |to| ReplicaMove { from: *from, to: *to }));
    let possible = moves.filter(|ReplicaMove { to, .. }| !replicas.contains(to) && map.may_host(topic, *to));
    possible.filter(|ReplicaMove { from, to }| zone_change(map, replicas, *from, *to).is_lt()).collect()
}

/// Whether fewer or more replicas share a zone after a move.
fn zone_change(map: &Map, replicas: &[NodeId], from: NodeId, to: NodeId) -> Ordering {
    map.zone_conflicts(&exchange(replicas, from, to)).cmp(&map.zone_conflicts(replicas))
}

/// The replicas with `to` in the place of `from`.
fn exchange(replicas: &[NodeId], from: NodeId, to: NodeId) -> Vec<NodeId> {
    replicas.iter().map(|node| if *node == from { to } else { *node }).collect()
}

/// The nodes that get or lose a replica.
fn moved_nodes<'a>(replicas: &'a [NodeId], order: &'a [NodeId]) -> impl Iterator<Item = NodeId> + 'a {
    let lost = replicas.iter().filter(move |node| !order.contains(node));
    let got = order.iter().filter(move |node| !replicas.contains(node));
    lost.chain(got).copied()
}

/// A partition, and its new plan.
struct Partition<'a> {
    topic: &'a TopicPlan,
    number: u32,
    plan: &'a PartitionPlan,
    next: Option<Vec<NodeId>>,
}

impl Partition<'_> {
    /// The nodes that should have a replica, according to the newest plan.
    fn order(&self) -> &[NodeId] {
        self.next.as_deref().unwrap_or(self.plan.order())
    }

    fn is_moving(&self) -> bool {
        self.next.is_some() || self.plan.target.is_some()
    }

    fn into_event(self) -> Option<PartitionPlanned> {
        let topic_id = self.topic.id;
        let partition = self.number;
        let replaces = self.plan.version;
        self.next.map(|replicas| PartitionPlanned { topic_id, partition, replicas, replaces })
    }
}

/// What a node has, once all plans are carried out.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    replicas: usize,
    /// Partitions of which it is the preferred leader.
    preferred: usize,
    /// Replicas that it gets or loses now.
    moves: usize,
}

/// All partitions, with the plans made so far.
struct Layout<'a> {
    map: &'a Map,
    nodes: &'a NodeStates,
    partitions: Vec<Partition<'a>>,
    loads: BTreeMap<NodeId, Load>,
    /// Number of partitions that move.
    moving: usize,
}

impl<'a> Layout<'a> {
    fn new(map: &'a Map, nodes: &'a NodeStates) -> Self {
        let of_topic = |topic: &'a TopicPlan| {
            (0..).zip(&topic.partitions).map(move |(number, plan)| Partition { topic, number, plan, next: None })
        };
        let partitions: Vec<Partition<'a>> = map.topics.values().flat_map(of_topic).collect();

        let mut layout = Layout { map, nodes, partitions, loads: BTreeMap::new(), moving: 0 };
        for at in 0..layout.partitions.len() {
            layout.count(at, |count| *count += 1);
        }
        layout
    }

    /// The partitions with all plans that can be made now.
    fn planned(map: &'a Map, nodes: &'a NodeStates) -> Self {
        let mut layout = Layout::new(map, nodes);
        let mut fits = true;
        for at in layout.misplaced() {
            fits &= layout.plan(at, |layout, partition| layout.repair(partition));
        }

        while fits && let Some((at, ReplicaMove { from, to })) = layout.find_uneven() {
            let even = |layout: &Self, partition: &Partition<'a>| {
                Some(layout.choose_leader(partition.topic, exchange(partition.order(), from, to)))
            };
            fits = layout.plan(at, even);
        }
        layout
    }

    /// Adds a partition to the loads, or takes it out.
    fn count(&mut self, at: usize, change: fn(&mut usize)) {
        let partition = &self.partitions[at];
        let order = partition.order();
        for node in order {
            change(&mut self.loads.entry(*node).or_default().replicas);
        }
        if let Some(first) = order.first() {
            change(&mut self.loads.entry(*first).or_default().preferred);
        }

        if partition.is_moving() {
            change(&mut self.moving);
            for node in moved_nodes(&partition.plan.replicas, order) {
                change(&mut self.loads.entry(node).or_default().moves);
            }
        }
    }

    fn load(&self, node: NodeId) -> Load {
        self.loads.get(&node).copied().unwrap_or_default()
    }

    /// The partitions that may need another plan, those of step 1 first.
    fn misplaced(&self) -> Vec<usize> {
        let partitions = self.partitions.iter().enumerate();
        let misplaced = partitions.filter(|(_, partition)| is_misplaced(self.map, partition.topic, partition.plan));
        let mut misplaced: Vec<usize> = misplaced.map(|(at, _)| at).collect();
        misplaced.sort_by_key(|at| !has_vacating(self.map, self.partitions[*at].topic, self.partitions[*at].order()));
        misplaced
    }

    /// Plans a partition again, if `choose` returns another order. `false`: the plan has to wait for other moves.
    fn plan(&mut self, at: usize, choose: impl FnOnce(&Self, &Partition<'a>) -> Option<Vec<NodeId>>) -> bool {
        // Choose as if the partition did not exist yet.
        self.count(at, |count| *count -= 1);

        let partition = &self.partitions[at];
        let next = choose(self, partition);
        let has_room = |node| self.load(node).moves < MAX_MOVES_PER_NODE;
        let fits = match &next {
            Some(next) => self.moving < MAX_MOVES && moved_nodes(&partition.plan.replicas, next).all(has_room),
            None => true,
        };

        if fits {
            self.partitions[at].next = next;
        }
        self.count(at, |count| *count += 1);
        fits
    }

    /// Steps 1 to 3. `None`: nothing is wrong, or nothing can be done now.
    fn repair(&self, Partition { topic, plan, .. }: &Partition<'_>) -> Option<Vec<NodeId>> {
        let replicas = &plan.replicas;
        let Some(target) = &plan.target else {
            return if self.has_majority(replicas) { self.step(topic, replicas) } else { None };
        };

        // The partition is moving already. Its target is replaced only if the new replica is on a node that must give it up, or if
        // that node is disconnected while another replica has to move away.
        let is_lost = |node: &NodeId| self.map.must_vacate(topic, *node) || !self.nodes.connected.contains(node);
        let is_obsolete = target.iter().filter(|node| !replicas.contains(node)).any(is_lost);
        if !is_obsolete || !has_vacating(self.map, topic, target) {
            return None;
        }

        // The new target is one step from the current replicas, or the replicas themselves.
        let next = self.step(topic, replicas).unwrap_or_else(|| replicas.clone());
        (next != *target).then_some(next)
    }

    /// Whether the partition can have a leader that moves its replicas. Without a leader, its move would only delay other moves.
    fn has_majority(&self, replicas: &[NodeId]) -> bool {
        2 * replicas.iter().filter(|node| self.nodes.connected.contains(node)).count() > replicas.len()
    }

    /// The list of replicas after one change: one is removed, exchanged or added. `None`: no change is needed or possible.
    fn step(&self, topic: &TopicPlan, replicas: &[NodeId]) -> Option<Vec<NodeId>> {
        let wanted = self.map.wanted_replicas(topic, replicas);
        if replicas.len() > wanted.max(1) {
            let removed = self.least_useful(topic, replicas)?;
            return Some(self.choose_leader(topic, replicas.iter().copied().filter(|node| *node != removed).collect()));
        }

        let departing = replicas.iter().copied().filter(|node| self.map.must_vacate(topic, *node));
        let mut departing: Vec<NodeId> = departing.collect();
        // Nodes that do not answer are replaced first.
        departing.sort_by_key(|node| self.nodes.connected.contains(node));
        let replaced = departing.into_iter().find_map(|node| self.replace(topic, replicas, node));
        if replaced.is_some() {
            return replaced;
        }

        if replicas.len() == wanted {
            return self.spread(topic, replicas);
        }
        let added = self.least_loaded(topic, replicas).filter(|_| replicas.len() < wanted)?;
        Some(self.choose_leader(topic, [replicas, &[added]].concat()))
    }

    /// Step 3: the replicas with one of them in another zone.
    fn spread(&self, topic: &TopicPlan, replicas: &[NodeId]) -> Option<Vec<NodeId>> {
        let moves = zone_moves(self.map, topic, replicas).into_iter();
        let possible = moves.filter(|ReplicaMove { to, .. }| self.nodes.healthy.contains(to));
        let ReplicaMove { from, to } = possible
            .min_by_key(|ReplicaMove { from, to }| (self.load(*to).replicas, Reverse(self.load(*from).replicas)))?;
        Some(self.choose_leader(topic, exchange(replicas, from, to)))
    }

    /// The replicas with another node in place of `departing`. If a new node has taken its address, that node gets its position in
    /// the list, and thus its leaderships. Otherwise the least loaded node is chosen.
    fn replace(&self, topic: &TopicPlan, replicas: &[NodeId], departing: NodeId) -> Option<Vec<NodeId>> {
        let may_host = |node: &NodeId| self.map.may_host(topic, *node) && !replicas.contains(node);
        let keeps_zones = |node: &NodeId| zone_change(self.map, replicas, departing, *node).is_le();
        match self.successor(departing).filter(may_host).filter(keeps_zones) {
            Some(node) => self.nodes.healthy.contains(&node).then(|| exchange(replicas, departing, node)),
            None => {
                let staying: Vec<NodeId> = replicas.iter().copied().filter(|node| *node != departing).collect();
                let node = self.least_loaded(topic, &staying)?;
                Some(self.choose_leader(topic, exchange(replicas, departing, node)))
            }
        }
    }

    /// The node that now has the address of a lost node. The first successor may have been replaced, too.
    fn successor(&self, node: NodeId) -> Option<NodeId> {
        let next = |node: &NodeId| match self.map.departing.get(node) {
            Some(Departure::Replaced(next)) => Some(*next),
            _ => None,
        };
        // This ends, because a successor has a higher id.
        iter::successors(next(&node), next).last()
    }

    /// Of the nodes that can take another replica of a topic, the one with the fewest replicas in the least used zone.
    fn least_loaded(&self, topic: &TopicPlan, replicas: &[NodeId]) -> Option<NodeId> {
        let healthy = self.nodes.healthy.iter().copied();
        let possible = healthy.filter(|node| self.map.may_host(topic, *node) && !replicas.contains(node));
        possible.min_by_key(|node| (self.map.zone_peers(*node, replicas), self.load(*node).replicas))
    }

    /// The replica to remove if there are too many. First one on a disconnected node, because removing another could cost the
    /// majority; then a replica that has to move; then one that shares a zone; then the one on the node with the most replicas.
    fn least_useful(&self, topic: &TopicPlan, replicas: &[NodeId]) -> Option<NodeId> {
        let rank = |node: &NodeId| {
            let must_move = self.map.must_vacate(topic, *node);
            (
                !self.nodes.connected.contains(node),
                must_move,
                self.map.zone_peers(*node, replicas),
                self.load(*node).replicas,
            )
        };
        replicas.iter().copied().max_by_key(rank)
    }

    /// Makes the replica that leads the fewest other partitions the preferred leader.
    fn choose_leader(&self, topic: &TopicPlan, mut replicas: Vec<NodeId>) -> Vec<NodeId> {
        let rank = |at: &usize| {
            let node = replicas[*at];
            (self.map.must_vacate(topic, node), self.load(node).preferred)
        };
        if let Some(first) = (0..replicas.len()).min_by_key(rank) {
            replicas[..=first].rotate_right(1);
        }
        replicas
    }

    /// Step 4: the index of a partition, and the move of one of its replicas.
    fn find_uneven(&self) -> Option<(usize, ReplicaMove)> {
        let has_room = |node: &NodeId| self.load(*node).moves < MAX_MOVES_PER_NODE;
        let joined = self.map.joined.intersection(&self.nodes.healthy).copied();
        let mut takers: Vec<NodeId> = joined.filter(has_room).filter(|node| self.lacks_replicas(*node)).collect();
        takers.sort_by_key(|node| self.load(*node).replicas);

        takers.into_iter().find_map(|to| {
            let enough = self.load(to).replicas + 2;
            let givers = self.loads.keys().copied().filter(|node| self.load(*node).replicas >= enough);
            let mut givers: Vec<NodeId> = givers.filter(has_room).collect();
            givers.sort_by_key(|node| Reverse(self.load(*node).replicas));
            givers.into_iter().find_map(|from| Some((self.find_movable(from, to)?, ReplicaMove { from, to })))
        })
    }

    /// Whether a node has at least two replicas fewer than if all were spread evenly.
    fn lacks_replicas(&self, node: NodeId) -> bool {
        /// Shares are calculated in thousandths of a replica.
        const UNIT: usize = 1000;
        let topics = self.map.topics.values().filter(|topic| self.map.may_host(topic, node));
        let shares = topics.map(|topic| {
            let hosts = self.map.nodes.keys().filter(|other| self.map.may_host(topic, **other)).count();
            UNIT * topic.partitions.len() * self.map.wanted_replicas(topic, &[]).min(hosts) / hosts
        });
        let share: usize = shares.sum();
        (self.load(node).replicas + 2) * UNIT <= share
    }

    /// A partition that can move from one node to another. It belongs to the topic that is spread most unevenly over
    /// these two nodes, so that a new node does not get partitions of one topic only.
    fn find_movable(&self, from: NodeId, to: NodeId) -> Option<usize> {
        let mut surplus: BTreeMap<u32, isize> = BTreeMap::new();
        for partition in &self.partitions {
            let gives = partition.order().contains(&from);
            let has = partition.order().contains(&to);
            *surplus.entry(partition.topic.id).or_default() += isize::from(gives) - isize::from(has);
        }

        let movable = (0..self.partitions.len()).filter(|at| self.is_movable(&self.partitions[*at], from, to));
        movable.max_by_key(|at| (surplus[&self.partitions[*at].topic.id], Reverse(*at)))
    }

    fn is_movable(&self, partition: &Partition<'_>, from: NodeId, to: NodeId) -> bool {
        let order = partition.order();
        order.contains(&from)
            && !order.contains(&to)
            && !partition.is_moving()
            && !has_vacating(self.map, partition.topic, order)
            && self.has_majority(order)
            && self.map.may_host(partition.topic, to)
            && zone_change(self.map, order, from, to).is_le()
    }
}
