//! The builds (executables) that run one service on the nodes of the cluster. During a rolling upgrade there are several.
//!
//! Each node registers its build with two versions: the *state version*, which is that of the service's state, and the latest
//! *event format* that it can read.
use crate::id::NodeId;
use corduroy_proto::v1::ServiceBuild;
use std::collections::BTreeMap;

/// The builds of a service on all nodes, running or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deployment {
    /// In the order in which nodes registered them. If no node has the service any more, the last ones stay.
    pub builds: Vec<ServiceBuild>,
    /// How often a build with another state version was registered.
    pub state_changes: u64,
}

impl Deployment {
    /// Updates the list to the builds that the nodes have now.
    pub(crate) fn update(&mut self, current: &[&ServiceBuild]) {
        for build in current {
            if !self.builds.contains(build) {
                self.state_changes += u64::from(!self.has_only(build.state_version));
                self.builds.push((*build).clone());
            }
        }
        self.builds.retain(|build| current.contains(&build));
    }

    /// The latest event format that all builds can read.
    pub fn event_format(&self) -> u32 {
        self.builds.iter().map(|build| build.event_format).min().unwrap_or(1)
    }

    /// The number of builds that were registered before this one.
    pub(crate) fn rank(&self, build: &ServiceBuild) -> usize {
        self.builds.iter().take_while(|other| other.id != build.id).count()
    }

    /// Whether all builds have this state version.
    pub fn has_only(&self, state_version: u32) -> bool {
        self.builds.iter().all(|build| build.state_version == state_version)
    }

    /// Whether `build` is a canary: another build with the same state version was registered before it. If the two compute
    /// different states, the earlier build counts as right.
    pub fn is_canary(&self, build: &ServiceBuild) -> bool {
        let first = self.builds.iter().find(|other| other.state_version == build.state_version);
        first.is_some_and(|first| first.id != build.id)
    }
}

/// The replicas of a partition that have its service, each with the [rank](Deployment::rank) of its build.
#[derive(Debug, Default)]
pub(crate) struct ReplicaBuilds {
    pub running: BTreeMap<NodeId, usize>,
    /// The ranks of the replicas on which the service has stopped.
    pub stopped: Vec<usize>,
}

impl ReplicaBuilds {
    /// Whether a build of this rank may lead: earlier builds run on less than half of the replicas (R81).
    ///
    /// A leader decides what all replicas must apply, and nothing tells whether the earlier builds can. So one updated node must not
    /// lead. A replica that has stopped counts only if it was updated, because two updated nodes are no longer one.
    pub(crate) fn may_lead(&self, rank: usize) -> bool {
        let earliest = self.running.values().min();
        let earlier = self.running.values().filter(|other| **other < rank).count();
        let replicas = self.running.len() + self.stopped.iter().filter(|other| Some(*other) > earliest).count();
        earlier == 0 || 2 * earlier < replicas
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ranks that may lead, of replicas with these ranks.
    fn leading(ranks: &[usize]) -> Vec<usize> {
        leading_beside(ranks, &[])
    }

    fn leading_beside(ranks: &[usize], stopped: &[usize]) -> Vec<usize> {
        let builds = ReplicaBuilds { running: (1..).zip(ranks.iter().copied()).collect(), stopped: stopped.into() };
        ranks.iter().copied().filter(|rank| builds.may_lead(*rank)).collect()
    }

    #[test]
    fn stopped_replica_counts_only_if_it_was_updated() {
        assert_eq!(leading_beside(&[0, 2], &[1]), [0, 2], "the fix must lead while the last old node restarts");
        assert_eq!(leading_beside(&[0, 1], &[0]), [0], "only one node is updated");
        assert_eq!(leading_beside(&[1], &[0, 0]), [1], "no earlier build runs");
    }

    #[test]
    fn build_leads_once_a_majority_has_it_or_a_later_one() {
        assert_eq!(leading(&[0, 0, 1]), [0, 0]);
        assert_eq!(leading(&[0, 1, 1]), [0, 1, 1]);
        assert_eq!(leading(&[0, 1, 2]), [0, 1]);
        assert_eq!(leading(&[0, 1]), [0], "half is no majority");
        assert_eq!(leading(&[0, 0, 0, 1, 1]), [0, 0, 0]);
    }
}
