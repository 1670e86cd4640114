//! Decides how a Raft group gets the members that it should have, one step at a time. Pure functions.
//!
//! ```text
//!   {1,2,3} ─▶ {1,2,3}, learner 4 ─▶ 4 copies the log ─▶ {1,2,3} and {1,2,4} ─▶ {1,2,4}
//! ```
//!
//! A step depends only on the members of the group and on the plan. So the next leader continues where the last one
//! stopped, and the plan may change at any time.
//!
//! **Invariant**: a replica votes only after it has copied the log. Until then the others need no answer from it.
//! **Invariant**: from a joint configuration (two voter sets) the group always continues to the newer set, even if the plan has
//! changed meanwhile. The new plan is then reached from there. If groups could turn back, a plan that changes often would keep them
//! half way.
use crate::{
    cluster::leader_choice::is_caught_up,
    id::{NodeId, Offset},
    vitals::GroupMembership,
};
use std::collections::{BTreeMap, BTreeSet};

/// The members that a group should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupPlan {
    /// The preferred leader first.
    pub voters: Vec<NodeId>,
    /// Members without a vote.
    pub learners: Vec<NodeId>,
    /// Those of `voters` that have a replica according to the cluster map, must give it up, and are not connected.
    pub lost: Vec<NodeId>,
    /// Identifies this plan in the cluster map (the replicated metadata), to which the leader reports when it is reached. `None`:
    /// the map expects no report.
    pub version: Option<Offset>,
}

/// Another node that is or should be a member, as the leader sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Follower {
    /// Index of the last entry that it is known to have. `None`: it has nothing.
    pub matched: Option<u64>,
    /// The follower has answered a heartbeat lately.
    pub answers: bool,
    pub is_full: bool,
    /// Its node is connected, and fit to lead.
    pub is_healthy: bool,
}

/// A Raft group as its leader sees it.
#[derive(Clone, Debug)]
pub(super) struct GroupView {
    pub me: NodeId,
    pub membership: GroupMembership,
    /// Index of the leader's last entry.
    pub last: u64,
    pub followers: BTreeMap<NodeId, Follower>,
    pub plan: GroupPlan,
}

/// What the leader of a group does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Nothing: the group is as planned.
    Done,
    /// Report to the cluster map that the target of this version is reached.
    Report(Offset),
    /// Wait while new replicas copy the log.
    Copy,
    /// Wait for this reason.
    Wait(String),
    /// Transfer the leadership, because this node is about to lose its vote.
    HandOver(NodeId),
    /// Replace the membership.
    Append { voters: Vec<BTreeSet<NodeId>>, nodes: BTreeSet<NodeId> },
}

/// The next step on the way from the members of a group to the planned ones.
pub(super) fn next_step(view: &GroupView) -> Step {
    let GroupMembership { voters: sets, nodes, is_committed, .. } = &view.membership;
    let mut planned: BTreeSet<NodeId> = view.plan.voters.iter().copied().collect();
    let Some(newest) = sets.last().filter(|_| !planned.is_empty()) else { return Step::Done };
    if !is_committed {
        return Step::Wait("no majority has confirmed the last change of the replicas".into());
    }

    if sets.len() > 1 {
        if newest.contains(&view.me) {
            return view.append(vec![newest.clone()]);
        }
        return view.successor(newest).map_or_else(no_leader, Step::HandOver);
    }

    let members: BTreeSet<NodeId> = planned.iter().chain(&view.plan.learners).copied().collect();

    // A plan can change after the group has reached it, and before the map knows that. The new plan may then keep a lost node that the
    // group has removed. That node never copies the log, so the group goes on without it, and the next plan replaces it.
    planned.retain(|node| newest.contains(node) || !view.plan.lost.contains(node));
    let left_out = view.plan.voters.len() - planned.len();

    // New nodes become learners before they get a vote.
    if *newest == planned && *nodes == members {
        return view.plan.version.map_or(Step::Done, Step::Report);
    }
    if *newest == planned || !members.is_subset(nodes) {
        return view.append(vec![newest.clone()]);
    }

    let is_ready = |node: &NodeId| view.trouble(*node).is_none() && view.has_log(*node);
    // Only `_cluster/0` gets several new voters at a time. One that never starts must not keep the others from voting.
    if view.plan.version.is_none() && planned.difference(newest).any(is_ready) {
        planned.retain(|node| newest.contains(node) || is_ready(node));
    }
    let new = || planned.difference(newest).copied();
    if let Some(trouble) = new().find_map(|node| view.trouble(node)) {
        return Step::Wait(trouble);
    }
    if !new().all(|node| view.has_log(node)) {
        return Step::Copy;
    }

    // With the next entry, the group needs a majority of the planned replicas, too.
    let ready = planned.iter().filter(|node| is_ready(node)).count();
    if 2 * ready <= planned.len() + left_out {
        return planned
            .iter()
            .chain(&view.plan.lost)
            .find_map(|node| view.trouble(*node))
            .map_or(Step::Copy, Step::Wait);
    }

    if !planned.contains(&view.me) && view.successor(&planned).is_none() {
        return no_leader();
    }
    let staying: BTreeSet<NodeId> = newest.intersection(&planned).copied().collect();
    match view.successor(&staying) {
        Some(to) if !planned.contains(&view.me) => Step::HandOver(to),
        _ => view.append(vec![newest.clone(), planned]),
    }
}

/// The step if the leader has to give up its vote, but no other replica can take over.
fn no_leader() -> Step {
    Step::Wait("none of the new replicas is fit to lead: check their disks and clocks".into())
}

impl GroupView {
    /// The step that sets these voters. Planned nodes without a vote become learners, and all other nodes leave the group.
    fn append(&self, voters: Vec<BTreeSet<NodeId>>) -> Step {
        let planned = self.plan.voters.iter().chain(&self.plan.learners);
        let nodes = voters.iter().flatten().chain(planned).copied().collect();
        Step::Append { voters, nodes }
    }

    fn follower(&self, node: NodeId) -> Follower {
        self.followers.get(&node).copied().unwrap_or_default()
    }

    /// Why a node cannot take entries.
    fn trouble(&self, node: NodeId) -> Option<String> {
        match self.follower(node) {
            _ if node == self.me => None,
            Follower { answers: false, .. } => Some(format!("node {node} does not answer")),
            Follower { is_full: true, .. } => Some(format!("the disk of node {node} is full")),
            _ => None,
        }
    }

    /// Whether a node has almost the whole log.
    fn has_log(&self, node: NodeId) -> bool {
        node == self.me || self.follower(node).matched.is_some_and(|matched| is_caught_up(matched, self.last))
    }

    /// The first of these nodes in the order of the plan that can take over the leadership.
    fn successor(&self, among: &BTreeSet<NodeId>) -> Option<NodeId> {
        let can_lead = |node: &&NodeId| {
            let Follower { answers, is_healthy, .. } = self.follower(**node);
            among.contains(node) && answers && is_healthy && self.has_log(**node) && **node != self.me
        };
        self.plan.voters.iter().chain(among).find(can_lead).copied()
    }
}

#[cfg(test)]
mod tests;
