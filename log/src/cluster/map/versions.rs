//! The versions in the cluster map, which make rolling upgrades safe: the protocol version of the log, and the *deployment* of each
//! service, which lists the builds (executables) that run it.
//!
//! ```text
//!   each node registers what its build can read ──▶ an operator finalizes the upgrade, which raises the protocol
//!   version ──▶ nodes may write what is new in it, and a build that does not know it halts
//! ```
use super::{Map, PartitionPlan};
use crate::{deployment::ReplicaBuilds, error::LogError, id::NodeId, protocol};
use corduroy_proto::v1::{NodeRegistered, ServiceBuild};
use std::collections::BTreeMap;

/// A build does not know the protocol version that the cluster uses.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster uses protocol version {used}, but this build knows only those up to {known}: run the release with which the cluster \
     was created or last finalized, or a later one"
)]
pub(crate) struct OutdatedBuild {
    used: u32,
    known: u32,
}

impl Map {
    /// The version of the entries and snapshots that nodes may write, and of the rules by which they apply entries.
    pub(crate) fn protocol(&self) -> u32 {
        self.raised_protocol.max(protocol::FIRST)
    }

    /// The latest protocol version that all of these nodes know, according to their registrations.
    pub(crate) fn common_protocol(&self, nodes: impl IntoIterator<Item = NodeId>) -> u32 {
        let of = |node| self.nodes.get(&node).map_or(0, |node| node.protocol);
        nodes.into_iter().map(of).min().unwrap_or(0).max(protocol::FIRST)
    }

    /// The version to which finalizing raises the cluster. `None`: no member knows a later one than the cluster uses.
    pub(crate) fn protocol_to_finalize(&self, members: &[NodeId]) -> Option<u32> {
        members.iter().map(|node| self.common_protocol([*node])).max().filter(|latest| *latest > self.protocol())
    }

    /// Checks that all members know the version `protocol`. `answers` has each member with the version that its process has just
    /// reported, if it has answered.
    ///
    /// The registrations alone do not show that. A node that is down may be getting the older build again, and an older build
    /// runs for a moment before it has registered.
    pub(crate) fn check_finalize(&self, protocol: u32, answers: &[(NodeId, Option<u32>)]) -> Result<(), LogError> {
        let refuse = |why: String| Err(LogError::Invalid(format!("cannot finalize the upgrade: {why}")));
        let is_older = |(node, answer): &&(NodeId, Option<u32>)| {
            self.common_protocol([*node]) < protocol || answer.is_some_and(|known| known < protocol)
        };

        if let Some((node, _)) = answers.iter().find(is_older) {
            return refuse(format!("node {node} does not know protocol version {protocol}. Upgrade all nodes first"));
        }
        if let Some((node, _)) = answers.iter().find(|(_, answer)| answer.is_none()) {
            return refuse(format!("node {node} does not answer. Start it, replace it or remove it first"));
        }
        Ok(())
    }

    /// Applies `ProtocolRaised`. A node with an older build may have registered since the proposal, so the version is limited to
    /// what all nodes know now.
    pub(super) fn raise_protocol(&mut self, protocol: u32) {
        let known = self.common_protocol(self.nodes.keys().copied().filter(|node| self.is_active(*node)));
        self.raised_protocol = self.raised_protocol.max(protocol.min(known));
    }

    /// Checks that a build that knows the versions up to `known` can run in the cluster.
    pub(crate) fn check_protocol(&self, known: u32) -> Result<(), OutdatedBuild> {
        let used = self.protocol();
        if used > known { Err(OutdatedBuild { used, known }) } else { Ok(()) }
    }

    /// The builds that `nodes` have for a partition of a service. `own` is the registration of the node that asks, which may be newer
    /// than the one in the map.
    pub(crate) fn replica_builds(
        &self,
        service: &str,
        partition: u32,
        nodes: &[NodeId],
        own: &NodeRegistered,
    ) -> ReplicaBuilds {
        let mut builds = ReplicaBuilds::default();
        let Some(deployment) = self.deployments.get(service) else { return builds };

        for known in nodes.iter().filter_map(|node| if *node == own.id { Some(own) } else { self.registration(*node) })
        {
            let Some(build) = known.builds.iter().find(|build| build.service == service) else { continue };
            match known.stopped.iter().any(|stop| stop.service == service && stop.partition == partition) {
                true => builds.stopped.push(deployment.rank(build)),
                false => _ = builds.running.insert(known.id, deployment.rank(build)),
            }
        }
        builds
    }

    /// The nodes with a replica of a service's partition that must not lead it (R81). `own` is as in [`Map::replica_builds`].
    pub(crate) fn followers_only(
        &self,
        service: &str,
        partition: u32,
        plan: &PartitionPlan,
        own: &NodeRegistered,
    ) -> Vec<NodeId> {
        if !self.deployments.contains_key(service) {
            return Vec::new();
        }

        // A replica that moves away may lead, but is not counted.
        let hosts = self.replica_builds(service, partition, &Vec::from_iter(plan.hosts.clone()), own);
        let counted = self.replica_builds(service, partition, plan.order(), own);
        let may_lead = |node: &NodeId| hosts.running.get(node).is_some_and(|rank| counted.may_lead(*rank));
        plan.hosts.iter().copied().filter(|node| !may_lead(node)).collect()
    }

    /// The nodes that run a build.
    pub(crate) fn nodes_with_build(&self, id: u64) -> Vec<NodeId> {
        let has_build =
            |node: &&NodeRegistered| self.is_active(node.id) && node.builds.iter().any(|build| build.id == id);
        self.nodes.values().filter(has_build).map(|node| node.id).collect()
    }

    /// Makes the deployments of the services match the registrations.
    pub(super) fn update_deployments(&mut self) {
        let mut current: BTreeMap<&String, Vec<&ServiceBuild>> = BTreeMap::new();
        for build in self.nodes.values().filter(|node| self.is_active(node.id)).flat_map(|node| &node.builds) {
            current.entry(&build.service).or_default().push(build);
        }

        for (service, builds) in current {
            self.deployments.entry(service.clone()).or_default().update(&builds);
        }
    }
}
