//! The members of the cluster and their addresses, merged from the cluster map (the replicated metadata), this node's
//! configuration, and the answer that it got when it joined.
use super::{ClusterMap, Departure, Map};
use crate::{address::NodeAddress, config::Config, id::NodeId, peer::MemberList};
use corduroy_proto::Timestamp;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The nodes of the cluster as this node knows them: from the map, from its configuration, and from the answer to its
/// request to join. The map alone is not enough, because it is empty until the node has read `_cluster/0` from the
/// others.
///
/// Methods without a `map` argument lock the map. Use those with one where it is locked already, as in [`ClusterMap::wait`].
pub(crate) struct Members {
    map: Arc<ClusterMap>,
    /// Addresses from the configuration. Being listed here does not make a node a member.
    configured: Vec<NodeAddress>,
    /// The configured nodes that are members, ascending.
    listed: Vec<NodeId>,
    /// All nodes when this one joined.
    at_join: Vec<NodeAddress>,
    has_joined: bool,
}

impl Members {
    /// `met`: the nodes with which this one has ever done a handshake; `None` until this node is part of the cluster. The founding
    /// nodes of a cluster all meet each other before they become part of it. So a configured node that is not in `met` was added to
    /// the configuration later, and is a member only if the map says so.
    pub(crate) fn new(config: &Config, met: Option<&[NodeId]>, map: Arc<ClusterMap>) -> Arc<Self> {
        let is_member = |node: &NodeId| *node == config.node || met.is_none_or(|met| met.contains(node));
        let mut listed: Vec<NodeId> = config.nodes.iter().map(|node| node.id).filter(is_member).collect();
        listed.sort_unstable();

        let at_join = config.joined.as_ref().map(|joined| joined.nodes.clone()).unwrap_or_default();
        let has_joined = config.joined.is_some();
        Arc::new(Members { map, configured: config.nodes.clone(), listed, at_join, has_joined })
    }

    /// The nodes with which this one begins the cluster, ascending. Empty if it has joined the running cluster.
    pub(crate) fn founders(&self) -> &[NodeId] {
        if self.has_joined { &[] } else { &self.listed }
    }

    /// All members, by id. A configured address wins over a registered one, and a registered address wins over the one
    /// from the time when this node joined.
    pub(crate) fn all_in(&self, map: &Map) -> Vec<NodeAddress> {
        let registered: Vec<NodeAddress> = map.nodes.values().cloned().map(NodeAddress::from_wire).collect();
        let mut members: BTreeMap<NodeId, NodeAddress> = BTreeMap::new();
        for node in self.configured.iter().chain(&registered).chain(&self.at_join) {
            members.entry(node.id).and_modify(|known| complete(known, node)).or_insert_with(|| node.clone());
        }

        let ids = self.ids_in(map);
        members.retain(|id, _| ids.contains(id));
        members.into_values().collect()
    }

    /// As [`MemberList::ids`].
    pub(crate) fn ids_in(&self, map: &Map) -> Vec<NodeId> {
        let known = self.listed.iter().copied().chain(self.at_join.iter().map(|node| node.id));
        let mut ids: Vec<NodeId> = known.chain(map.nodes.keys().copied()).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.retain(|id| !map.removed.contains_key(id));
        ids
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<NodeAddress> {
        self.all().into_iter().find(|member| member.id == node)
    }

    /// A warning if the configuration and the map have different addresses for a node. That node may be unreachable.
    pub(crate) fn address_conflict(&self, node: NodeId) -> Option<String> {
        let configured = &self.configured.iter().find(|known| known.id == node)?.peer;
        let registered = self.map.get().nodes.get(&node)?.peer.clone();
        (!registered.is_empty() && registered != *configured).then(|| format!(
            "node {node} is {configured} here, but was registered as {registered}: if it has moved, change --peers on all nodes"
        ))
    }

    /// The members that may vote in `_cluster/0`, ascending: not those that have been replaced, nor leaving ones without
    /// partitions.
    pub(crate) fn active(&self) -> Vec<NodeId> {
        self.active_in(&self.map.get())
    }

    /// As [`Members::active`].
    pub(crate) fn active_in(&self, map: &Map) -> Vec<NodeId> {
        self.ids_in(map).into_iter().filter(|node| map.is_active(*node)).collect()
    }

    /// The members that are not about to leave, ascending. Only they get partitions of new topics.
    pub(crate) fn staying(&self) -> Vec<NodeId> {
        let map = self.map.get();
        self.ids_in(&map).into_iter().filter(|node| !map.departing.contains_key(node)).collect()
    }
}

impl MemberList for Members {
    fn all(&self) -> Vec<NodeAddress> {
        self.all_in(&self.map.get())
    }

    fn ids(&self) -> Vec<NodeId> {
        self.ids_in(&self.map.get())
    }

    fn replaced(&self) -> BTreeSet<NodeId> {
        let map = self.map.get();
        let departing = map.departing.iter();
        departing.filter(|(_, how)| matches!(how, Departure::Replaced(_))).map(|(node, _)| *node).collect()
    }

    fn removed(&self, node: NodeId) -> Option<Timestamp> {
        self.map.get().removed.get(&node).copied()
    }

    fn has_joined(&self) -> bool {
        self.has_joined
    }
}

/// Adds the addresses that are missing.
fn complete(known: &mut NodeAddress, other: &NodeAddress) {
    let addresses = [
        (&mut known.peer, &other.peer),
        (&mut known.grpc, &other.grpc),
        (&mut known.http, &other.http),
        (&mut known.admin, &other.admin),
    ];
    for (address, other) in addresses.into_iter().filter(|(address, _)| address.is_empty()) {
        address.clone_from(other);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::JoinedNode, id::ClusterId};
    use corduroy_proto::v1::{
        NodeJoined, NodeLeaves, NodeRegistered, NodeRemoved, PartitionPlacement, TopicCreated, TopicDeleted,
        cluster_event::Event,
    };

    fn registered(id: NodeId, peer: &str, grpc: &str) -> NodeRegistered {
        let incarnation = vec![id as u8; 16].into();
        NodeRegistered { id, incarnation, peer: peer.into(), grpc: grpc.into(), ..NodeRegistered::default() }
    }

    /// A map with nodes 1 to 3, of which node 4 has replaced the last.
    fn map() -> Arc<ClusterMap> {
        let map = Arc::new(ClusterMap::default());
        for id in 1..=3 {
            map.get().apply(id, Event::NodeRegistered(registered(id, "registered:1", "registered:2")));
        }
        let node = Some(registered(4, "registered:1", ""));
        map.get().apply(4, Event::NodeJoined(NodeJoined { node, replaces: 3, least_id: 4 }));
        map
    }

    #[test]
    fn configured_address_wins_over_registered_one() {
        let nodes = vec![NodeAddress::new(1, "configured:1"), NodeAddress::new(5, "configured:5")];
        let members = Members::new(&Config::new("/data", ClusterId([1; 16]), 1, nodes), None, map());
        let known = members.get(1).unwrap();
        assert_eq!((&known.peer[..], &known.grpc[..]), ("configured:1", "registered:2"));
        assert_eq!(members.get(2).unwrap().peer, "registered:1");
        assert_eq!(members.ids(), [1, 2, 3, 4, 5], "node 5 has not registered yet");
        assert_eq!(members.all().iter().map(|member| member.id).collect::<Vec<_>>(), members.ids());
    }

    #[test]
    fn node_that_was_added_to_the_list_is_member_only_by_the_map() {
        let nodes = (1..=5).map(|id| NodeAddress::new(id, format!("configured:{id}"))).collect();
        let members = Members::new(&Config::new("/data", ClusterId([1; 16]), 1, nodes), Some(&[2, 3]), map());
        assert_eq!((members.founders(), members.ids()), (&[1, 2, 3][..], vec![1, 2, 3, 4]));
        assert_eq!((members.get(4).unwrap().peer, members.get(5)), ("configured:4".into(), None));
    }

    #[test]
    fn joined_node_knows_members_before_it_has_the_map() {
        let nodes = (1..=4).map(|id| NodeAddress::new(id, format!("told:{id}"))).collect();
        let joined = JoinedNode { id: 4, incarnation: [4; 16], nodes };
        let config = Config::joined("/data", ClusterId([1; 16]), joined, NodeAddress::new(0, "own:4"));
        let peers = |members: &Members| members.all().into_iter().map(|member| member.peer).collect::<Vec<_>>();
        let members = Members::new(&config, None, Arc::default());
        assert_eq!(peers(&members), ["told:1", "told:2", "told:3", "own:4"]);
        let members = Members::new(&config, None, map());
        assert_eq!(peers(&members), ["registered:1", "registered:1", "registered:1", "own:4"]);
    }

    #[test]
    fn departing_node_is_member_until_it_is_removed() {
        let map = map();
        let members = Members::new(&Config::new("/data", ClusterId([1; 16]), 1, Vec::new()), None, map.clone());
        assert_eq!((members.ids(), members.active()), (vec![1, 2, 3, 4], vec![1, 2, 4]));
        assert_eq!(members.replaced(), BTreeSet::from([3]));
        map.get().apply(5, Event::NodeRemoved(NodeRemoved { id: 3, time: 7 }));
        assert_eq!((members.ids(), members.removed(3)), (vec![1, 2, 4], Some(Timestamp(7))));
        assert!(!members.contains(3) && members.removed(4).is_none());
    }

    #[test]
    fn leaving_node_votes_until_it_has_no_partition() {
        let map = map();
        let members = Members::new(&Config::new("/data", ClusterId([1; 16]), 1, Vec::new()), None, map.clone());
        let partitions = vec![PartitionPlacement { replicas: vec![2] }];
        let created = TopicCreated { name: "order".into(), partitions, ..TopicCreated::default() };
        map.get().apply(5, Event::TopicCreated(created));
        map.get().apply(6, Event::NodeLeaves(NodeLeaves { id: 2 }));
        assert_eq!((members.active(), members.staying()), (vec![1, 2, 4], vec![1, 4]));
        map.get().apply(7, Event::TopicDeleted(TopicDeleted { topic_id: 6, ..TopicDeleted::default() }));
        assert_eq!(members.active(), [1, 4]);
    }
}
