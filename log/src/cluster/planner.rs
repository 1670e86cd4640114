//! Plans where the replicas of all partitions should be. The leader of `_cluster/0` does so for the whole cluster.
//!
//! [`layout`] decides, from the cluster map (the replicated metadata in `_cluster/0`) and the state of the nodes alone. So nothing
//! has to be remembered: a new leader continues where the last one stopped. The leader of each partition then moves its replicas
//! ([`super::mover`]).
use super::{Controller, Map};
use crate::{
    cluster::Move,
    error::LogError,
    id::{NodeId, PartitionId},
    partition::Partition,
    peer::MemberList as _,
    vitals::GroupMembership,
    world,
};
use corduroy_proto::v1::{NodeRemoved, cluster_event::Event};
use layout::{NodeStates, next_plans, wait_reasons};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

mod layout;

/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// Makes the plans, and removes departing nodes once they have neither a replica nor a vote.
pub(crate) struct Planner {
    controller: Arc<Controller>,
}

impl Planner {
    pub(crate) fn new(controller: Arc<Controller>) -> Arc<Self> {
        Arc::new(Planner { controller })
    }

    /// Runs until it is dropped. Does nothing while another node leads `_cluster/0`.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            world::sleep(INTERVAL).await;
            let cluster = self.controller.hosted.partition(PartitionId::CLUSTER);
            // Once `leader_term` is set, this node has applied all changes of earlier leaders.
            if let Some(cluster) = cluster.filter(|cluster| cluster.leader_term().is_some())
                && let Err(error) = self.act(&cluster).await
            {
                tracing::debug!(%error, "changing the cluster map failed, retrying");
            }
        }
    }

    async fn act(&self, cluster: &Partition) -> Result<(), LogError> {
        let nodes = node_states(&self.controller);
        let plans = next_plans(&self.controller.map.get(), &nodes);
        for plan in plans {
            let partition = PartitionId::new(plan.topic_id, plan.partition);
            tracing::info!(%partition, replicas = ?plan.replicas, "moving replicas");
            self.controller.propose(Event::PartitionPlanned(plan)).await?;
        }

        let unused = unused_nodes(&self.controller.map.get());
        for id in unused {
            // Wait until the node has lost its vote. Otherwise the majority that commits its removal could depend on it.
            if is_without_vote(&cluster.membership(), id) {
                tracing::info!(node = id, "removing a node that has no partition any more");
                let time = self.controller.host.env.clock.now().0;
                self.controller.propose(Event::NodeRemoved(NodeRemoved { id, time })).await?;
            }
        }
        Ok(())
    }
}

fn node_states(controller: &Controller) -> NodeStates {
    let host = &controller.host;
    let me = host.node;
    let vitals = &host.vitals;

    let is_connected = |node: &NodeId| *node == me || host.peers.is_connected(*node);
    let others = vitals.replicas(|_| true).into_iter();
    let others = others.filter(|other| other.connected && other.condition.takes_replicas()).map(|other| other.node);
    let own = vitals.own_condition().takes_replicas().then_some(me);
    NodeStates {
        connected: controller.members.ids().into_iter().filter(is_connected).collect(),
        healthy: others.chain(own).collect(),
    }
}

/// The partitions that should move, but cannot, with the reason. Empty unless this node leads `_cluster/0`.
pub(crate) fn waiting_moves(controller: &Controller) -> Vec<Move> {
    let cluster = controller.hosted.partition(PartitionId::CLUSTER);
    if cluster.is_none_or(|cluster| cluster.leader_term().is_none()) {
        return Vec::new();
    }

    let nodes = node_states(controller);
    let map = controller.map.get();
    let mut reasons = wait_reasons(&map, &nodes);

    let mut moves = Vec::new();
    for (name, topic) in &map.topics {
        for (number, plan) in (0..).zip(&topic.partitions) {
            if let Some(reason) = reasons.remove(&PartitionId::new(topic.id, number)) {
                let staying = plan.order().iter().copied().filter(|node| !map.must_vacate(topic, *node));
                moves.push(Move {
                    topic: name.clone(),
                    partition: number,
                    from: plan.replicas.clone(),
                    to: staying.collect(),
                    copied: 0,
                    entries: 0,
                    since: Duration::ZERO,
                    waits_for: Some(reason),
                });
            }
        }
    }
    moves
}

/// Whether a node does not vote, and no change of the voters is under way.
fn is_without_vote(membership: &GroupMembership, node: NodeId) -> bool {
    membership.is_committed && matches!(&membership.voters[..], [voters] if !voters.contains(&node))
}

/// The departing nodes without a partition.
fn unused_nodes(map: &Map) -> Vec<NodeId> {
    map.departing.keys().copied().filter(|node| map.is_unused(*node)).collect()
}

/// Number of partitions whose replicas are not where they should be. At least 1 while anything is left to plan.
pub(crate) fn pending_moves(map: &Map) -> usize {
    let everyone: BTreeSet<NodeId> = map.nodes.keys().copied().collect();
    let nodes = NodeStates { connected: everyone.clone(), healthy: everyone };
    let partitions = map.topics.values().flat_map(|topic| topic.partitions.iter().map(move |plan| (topic, plan)));
    let pending = partitions.filter(|(topic, plan)| plan.target.is_some() || layout::is_misplaced(map, topic, plan));
    pending.count().max(next_plans(map, &nodes).len())
}

#[cfg(test)]
mod tests;
