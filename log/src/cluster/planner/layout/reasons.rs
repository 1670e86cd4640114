//! Explains to operators why the replicas of a partition do not move, although they should.
use super::{Layout, NodeStates, Partition, is_misplaced};
use crate::{
    cluster::{Map, TopicPlan},
    id::{NodeId, PartitionId},
};
use std::collections::BTreeMap;

/// The reason for each partition that should move, but has no plan, or no leader to carry out its plan.
pub(in crate::cluster::planner) fn wait_reasons(map: &Map, nodes: &NodeStates) -> BTreeMap<PartitionId, String> {
    let layout = Layout::planned(map, nodes);
    let reason = |partition: &Partition<'_>| {
        Some((PartitionId::new(partition.topic.id, partition.number), layout.reason(partition)?))
    };
    layout.partitions.iter().filter_map(reason).collect()
}

impl Layout<'_> {
    /// `None`: the partition is where it should be, or it moves.
    fn reason(&self, Partition { topic, plan, next, .. }: &Partition<'_>) -> Option<String> {
        let replicas = &plan.replicas[..];
        let has_target = plan.target.is_some();
        if next.is_some() || !has_target && !is_misplaced(self.map, topic, plan) {
            return None;
        }

        if !self.has_majority(replicas) {
            let silent = replicas.iter().filter(|node| !self.nodes.connected.contains(node));
            let silent: Vec<String> = silent.map(|node| format!("node {node} does not answer")).collect();
            let is_lost =
                |node: &&NodeId| self.map.departing.contains_key(node) && !self.nodes.connected.contains(node);
            let remedy = |node| format!(". If node {node} is lost for good: `corduroy members remove {node} --force`");
            let remedy = replicas.iter().find(is_lost).map(remedy).unwrap_or_default();
            return Some(format!("no majority of its replicas: {}{remedy}", silent.join(", ")));
        }

        if has_target {
            // The move is planned. If it waits, the leader of the partition reports the reason.
            return None;
        }
        Some(match self.step(topic, replicas) {
            Some(_) => "other partitions move first".into(),
            None => self.describe_shortage(topic, replicas),
        })
    }

    /// Why no node can take another replica.
    fn describe_shortage(&self, topic: &TopicPlan, replicas: &[NodeId]) -> String {
        let may_host = |node: &NodeId| self.map.may_host(topic, *node) && !replicas.contains(node);
        let successor = |lost: &NodeId| Some((*lost, self.successor(*lost).filter(may_host)?));
        if let Some((lost, node)) = replicas.iter().find_map(successor) {
            return format!("node {node}, which takes the place of node {lost}, {}", self.trouble(node));
        }

        let others = self.map.nodes.keys().copied().filter(may_host).filter(|node| !self.nodes.healthy.contains(node));
        let others: Vec<String> = others.map(|node| format!("node {node} {}", self.trouble(node))).collect();
        match &topic.service {
            _ if !others.is_empty() => others.join(", "),
            Some(service) => format!("no other node runs {service}"),
            None => "there is no other node".into(),
        }
    }

    /// Why a node that is not healthy cannot take replicas.
    fn trouble(&self, node: NodeId) -> &'static str {
        if self.nodes.connected.contains(&node) { "has a slow or full disk" } else { "does not answer" }
    }
}
