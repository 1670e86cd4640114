//! Which links are cut, and where a partition must work then.
use crate::driver::SeededRng;
use corduroy_log::NodeId;
use std::fmt;

/// Nodes 1 to `size`, and the directed links between them that are cut.
#[derive(Clone, Debug)]
pub(super) struct Network {
    pub size: u64,
    pub cuts: Vec<(NodeId, NodeId)>,
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} nodes, cut (from, to) {:?}", self.size, self.cuts)
    }
}

impl Network {
    pub(super) fn whole(size: u64) -> Self {
        Network { size, cuts: Vec::new() }
    }

    /// Each bit of `state` cuts one of the six links.
    pub(super) fn of_three(state: u64) -> Self {
        let cuts = Network::whole(3).links().enumerate().filter(|(bit, _)| state >> bit & 1 == 1);
        Network { size: 3, cuts: cuts.map(|(_, link)| link).collect() }
    }

    /// Half of them have two pairs of nodes with a cut, in one or both directions. The others have up to eight.
    pub(super) fn of_five(draw: &mut SeededRng) -> Self {
        let mut pairs = Vec::from_iter(Network::whole(5).links().filter(|(a, b)| a < b));
        let mut cuts = Vec::new();
        for _ in 0..if draw.percent(50) { 2 } else { draw.within(3..=8) } {
            let (a, b) = pairs.swap_remove(draw.below(pairs.len() as u64) as usize);
            cuts.extend(draw.pick(&[&[(a, b)][..], &[(b, a)], &[(a, b), (b, a)]]));
        }
        Network { size: 5, cuts }
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> + Clone + use<> {
        1..=self.size
    }

    fn links(&self) -> impl Iterator<Item = (NodeId, NodeId)> + use<> {
        let nodes = self.nodes();
        self.nodes().flat_map(move |from| nodes.clone().filter(move |to| *to != from).map(move |to| (from, to)))
    }

    /// A connection needs both directions.
    fn are_linked(&self, a: NodeId, b: NodeId) -> bool {
        !self.cuts.contains(&(a, b)) && !self.cuts.contains(&(b, a))
    }

    /// Directly, or through one other node.
    fn reaches(&self, a: NodeId, b: NodeId) -> bool {
        self.nodes().any(|between| self.are_linked(a, between) && self.are_linked(between, b))
    }

    /// Whether at most one pair of three nodes has a cut, or two pairs of five.
    pub(super) fn has_few_cuts(&self) -> bool {
        self.links().filter(|(a, b)| a < b && !self.are_linked(*a, *b)).count() as u64 <= self.size / 2
    }

    /// The promise: a majority of the replicas reach each other, and this node reaches them.
    pub(super) fn works_at(&self, node: NodeId, replicas: &[NodeId]) -> bool {
        let subset =
            |bits: u32| replicas.iter().enumerate().filter(move |(bit, _)| bits >> bit & 1 == 1).map(|(_, id)| *id);
        let mut majorities =
            (0..1_u32 << replicas.len()).filter(|bits| 2 * bits.count_ones() as usize > replicas.len());
        majorities.any(|bits| subset(bits).all(|a| self.reaches(node, a) && subset(bits).all(|b| self.reaches(a, b))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_of_three_works_at_each_node_that_has_a_link() {
        for network in (0..64).map(Network::of_three) {
            for node in network.nodes() {
                let has_link = network.nodes().any(|other| other != node && network.are_linked(node, other));
                assert_eq!(network.works_at(node, &[1, 2, 3]), has_link, "node {node} of {network}");
            }
        }
        assert_eq!((0..64).filter(|state| Network::of_three(*state).has_few_cuts()).count(), 1 + 3 * 3);
    }
}
