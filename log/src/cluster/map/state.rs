//! Converts the cluster map (the replicated metadata) to and from the message that stores it in the checkpoints of `_cluster/0`.
//! The message must contain everything that applying later events depends on.
use super::{Departure, Map, TopicPlan};
use crate::deployment::Deployment;
use corduroy_proto::{Timestamp, v1 as pb};

impl From<&Map> for pb::ClusterState {
    fn from(map: &Map) -> Self {
        let departing = map.departing.iter().map(|(&id, departure)| {
            let replaced_by = match departure {
                Departure::Leaving => 0,
                Departure::Replaced(successor) => *successor,
            };
            pb::DepartingNode { id, replaced_by }
        });
        let removed = map.removed.iter().map(|(id, time)| {
            let incarnation = map.removed_incarnations.get(id).cloned().unwrap_or_default();
            pb::RemovedNode { id: *id, time: time.0, incarnation }
        });
        let services = map.deployments.clone().into_iter().map(|(service, Deployment { builds, state_changes })| {
            pb::ServiceHistory { service, builds, state_changes }
        });

        pb::ClusterState {
            nodes: map.nodes.values().cloned().collect(),
            topics: map.topics.iter().map(|(name, topic)| topic.state(name)).collect(),
            next_offset: map.next,
            services: services.collect(),
            protocol: map.raised_protocol,
            access: map.access.all().into_iter().map(Into::into).collect(),
            restored_holders: map.access.restored_holders(),
            departing: departing.collect(),
            removed: removed.collect(),
            joined: map.joined.iter().copied().collect(),
            restores: map.restores.clone(),
            is_held: map.is_held,
            resumed_at: map.resumed_at.0,
        }
    }
}

impl From<pb::ClusterState> for Map {
    fn from(state: pb::ClusterState) -> Self {
        let mut map = Map {
            nodes: state.nodes.into_iter().map(|node| (node.id, node)).collect(),
            topics: state.topics.into_iter().filter_map(TopicPlan::restore).collect(),
            raised_protocol: state.protocol,
            joined: state.joined.into_iter().collect(),
            restores: state.restores,
            is_held: state.is_held,
            resumed_at: Timestamp(state.resumed_at),
            next: state.next_offset,
            ..Map::default()
        };

        state.access.into_iter().for_each(|granted| map.access.grant(granted));
        map.access.set_restored_holders(state.restored_holders);

        for pb::ServiceHistory { service, builds, state_changes } in state.services {
            map.deployments.insert(service, Deployment { builds, state_changes });
        }
        for pb::DepartingNode { id, replaced_by } in state.departing {
            let departure = if replaced_by == 0 { Departure::Leaving } else { Departure::Replaced(replaced_by) };
            map.departing.insert(id, departure);
        }
        for pb::RemovedNode { id, time, incarnation } in state.removed {
            map.removed.insert(id, Timestamp(time));
            map.removed_incarnations.insert(id, incarnation);
        }

        map
    }
}
