//! The builds (executables) that run one service on the nodes of the cluster. During a rolling upgrade there are several.
//!
//! Each node registers its build with two versions: the *state version*, which is that of the service's state, and the latest
//! *event format* that it can read.
use corduroy_proto::v1::ServiceBuild;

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
