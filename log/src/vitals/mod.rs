//! What a node knows about itself and its peers: disks, clocks, leaders, dead processes, quiet (idle) Raft groups, voters, and
//! bytes in flight.
//!
//! The links to peers and the partitions both write and read this state, so it lies below both. The tasks that react are in
//! `health`, which has a diagram of both.
mod budget;
mod voters;

mod clocks;
pub(crate) mod leader_fitness;
mod leaders;
mod node;

pub(crate) mod death_reports;
mod processes;

mod quiet;

pub(crate) use budget::{Budget, Permit};
pub use clocks::ClusterTime;
pub(crate) use leader_fitness::Condition;
pub(crate) use leaders::Leaderships;
pub(crate) use node::Vitals;
pub(crate) use processes::Processes;
pub(crate) use quiet::{Contact, PeerTimes, QuietGroup, QuietGroups};
pub(crate) use voters::{GroupMembership, VoterSets, Voters};
