//! The members of a partition's Raft group: who they are, who they should be, and how they change.
//!
//! The *plan* is the list of nodes on which the cluster map places the replicas. The *founders* are the replicas with which a new group
//! starts. During a change there are two sets of voters (joint consensus).
use super::Partition;
use crate::{
    deployment::Deployment,
    id::{LogId, NodeId},
    raft::{self, TypeConfig},
    vitals::{GroupMembership, VoterSets},
    world,
};
use corduroy_proto::v1::WithoutNode;
use openraft::{EntryPayload, Membership, Precondition, async_runtime::watch::WatchReceiver, impls::EmptyNode};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Time for a change of the members to be committed. A leader that was deposed may never learn the outcome.
const APPEND_TIMEOUT: Duration = Duration::from_secs(3);
/// How much earlier a founder starts a new group than the next one.
const HEAD_START: Duration = Duration::from_secs(1);

impl Partition {
    /// The replicas in the order of the plan: the preferred leader first.
    pub(crate) fn order(&self) -> Arc<[NodeId]> {
        self.core.order.lock().expect("no panic while it is locked").clone()
    }

    /// Tells the state machine of a service which builds the nodes with its replicas run.
    pub(crate) fn set_deployment(&self, deployment: &Deployment) {
        self.core.applied.set_deployment(deployment);
    }

    pub(crate) fn set_order(&self, order: &[NodeId]) {
        let mut known = self.core.order.lock().expect("no panic while it is locked");
        if known[..] != *order {
            *known = order.into();
        }
    }

    /// The voters as of the last entry that changed the members, committed or not.
    pub(crate) fn voters(&self) -> Arc<VoterSets> {
        self.core.voters.get()
    }

    /// Counts the founders of a new group as its voters until it has started. Without this, the replica would look like
    /// one that waits to be added to a running group.
    pub(crate) fn expect_founders(&self, founders: &[NodeId]) {
        self.core.voters.set_first(founders);
    }

    /// Starts a new group with these members. Does nothing if it has any. Every founder calls this. The first one acts
    /// at once and each further one a second later, so the group starts even if the first one is down, and rarely has
    /// more than one candidate.
    ///
    /// All founders must pass the same list: each may write the first entry by itself, and that entry must be the same everywhere.
    pub(crate) async fn initialize(&self, founders: &[NodeId]) {
        let rank = founders.iter().position(|node| *node == self.core.host.node).unwrap_or(0);
        world::sleep(HEAD_START * rank as u32).await;

        if !self.may_be_elected(None) || self.core.raft.is_initialized().await.unwrap_or(true) {
            return;
        }

        let members: BTreeMap<NodeId, EmptyNode> = founders.iter().map(|node| (*node, EmptyNode::default())).collect();
        if let Err(error) = self.core.raft.initialize(members).await {
            tracing::debug!(partition = %self.name(), %error, "cannot initialize the Raft group");
        }
    }

    /// Whether this founder has voted for another one, but has not got the first entry in time. The other one may have died, and then no
    /// replica can campaign. It must be opened again, with that entry.
    pub(crate) async fn misses_first_entry(&self) -> bool {
        let has_only_voted = || raft::has_only_voted(self.core.log.wal());
        if has_only_voted() {
            world::sleep(HEAD_START).await;
        }
        has_only_voted()
    }

    /// The last membership in this replica's log.
    pub(crate) fn membership(&self) -> GroupMembership {
        let metrics = self.core.metrics.borrow_watched();
        let last = &metrics.membership_config;
        GroupMembership {
            voters: last.get_joint_config().clone(),
            nodes: last.nodes().map(|(node, _)| *node).collect(),
            id: last.log_id().as_ref().map(raft::from_log_id),
            is_committed: last.log_id() == metrics.committed_membership_config.log_id(),
        }
    }

    /// Whether this partition would lose its majority or its only voter without a node, as far as this replica knows.
    pub(crate) fn without_node(&self, node: NodeId) -> WithoutNode {
        let sets = self.membership().voters;
        WithoutNode {
            last: self.last().map(raft::log_id_to_wire),
            lacks_majority: sets.iter().any(|set| set.contains(&node) && set.len() <= 2),
            is_sole_voter: sets.iter().any(|set| set.contains(&node) && set.len() == 1),
        }
    }

    /// All members, whether they vote or not.
    pub(crate) fn members(&self) -> Vec<NodeId> {
        self.core.metrics.borrow_watched().membership_config.nodes().map(|(node, _)| *node).collect()
    }

    /// Whether exactly these nodes vote, these are the only other members, and that is committed.
    pub(crate) fn has_members(&self, voters: &[NodeId], learners: &[NodeId]) -> bool {
        let metrics = self.core.metrics.borrow_watched();
        let last = &metrics.membership_config;
        let [set] = &last.get_joint_config()[..] else { return false };
        set.len() == voters.len()
            && voters.iter().all(|node| set.contains(node))
            && last.nodes().count() == voters.len() + learners.len()
            && learners.iter().all(|node| last.get_node(node).is_some())
            && last.log_id() == metrics.committed_membership_config.log_id()
    }

    /// Whether this replica may become leader by an election: it votes, or did so until a change that is not committed.
    pub(crate) fn can_campaign(&self) -> bool {
        let metrics = self.core.metrics.borrow_watched();
        let node = self.core.host.node;
        let both = [&metrics.membership_config, &metrics.committed_membership_config];
        both.into_iter().any(|membership| membership.get_joint_config().iter().any(|set| set.contains(&node)))
            && self.may_be_elected(self.last())
    }

    /// Whether a candidate whose log ends with `last` may be elected with the vote of this replica. The candidate may be this replica.
    ///
    /// When a replica moves away from a node, its entries are deleted. If it later moves back, it copies the log again from the start,
    /// and so passes through old memberships in which this node is a voter. With its short new log it would vote for candidates that lack
    /// entries it once acknowledged, and nodes that missed the move could elect a second leader. So a candidate must be at least as up to
    /// date as the log that was deleted.
    pub(crate) fn may_be_elected(&self, last: Option<LogId>) -> bool {
        last >= self.core.log.wal().last_before_reset()
    }

    /// Replaces the membership by one more entry, and waits until it is committed and applied here. See
    /// `cluster::mover`.
    ///
    /// openraft refuses it unless the membership is still `from`, that one is committed, an entry of this leader's own
    /// term is committed, and the two memberships share a voter set. So any two majorities that could decide have a node
    /// in common, even if the leader changes. openraft's other calls for this do not check all of that.
    ///
    /// # Errors
    /// The reason as text. After a timeout the entry may still be committed.
    pub(crate) async fn append_membership(
        &self,
        from: &GroupMembership,
        voters: Vec<BTreeSet<NodeId>>,
        nodes: BTreeSet<NodeId>,
    ) -> Result<(), String> {
        let membership = Membership::new_with_defaults(voters, nodes);
        let last_membership_log_id = from.id.map(raft::to_log_id);
        let unchanged = [Precondition::<TypeConfig>::LastMembershipLogId { last_membership_log_id }];
        self.core.wake_for_write().await;
        let appended = self.core.raft.append_membership(membership, EntryPayload::Blank, unchanged);
        match world::timeout(APPEND_TIMEOUT, appended).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("not committed within {APPEND_TIMEOUT:?}")),
        }
    }

    /// At the leader: last index that each other member is known to have, including learners, and the leader's last
    /// index. Members that have nothing yet are missing.
    pub(crate) fn replicated(&self) -> Option<(BTreeMap<NodeId, u64>, u64)> {
        self.core.raft.as_leader().ok()?;
        let metrics = self.core.metrics.borrow_watched();
        let others = metrics.replication.as_ref()?.iter().filter(|(node, _)| **node != self.core.host.node);
        let matched = others.filter_map(|(node, id)| Some((*node, id.as_ref()?.index())));
        Some((matched.collect(), metrics.last_log_index.unwrap_or(0)))
    }

    /// At the leader: the members that have answered a heartbeat lately. An open connection proves less, because a suspended
    /// process keeps its connections.
    pub(crate) fn answering(&self) -> BTreeSet<NodeId> {
        let host = &self.core.host;
        let quiet = host.quiet.contact(self.id(), |contact| contact.is_leader.then(|| contact.peers.clone()));
        let metrics = self.core.metrics.borrow_watched();
        let answers = metrics.heartbeat.iter().flatten().filter_map(|(node, at)| Some((*node, **at.as_ref()?)));
        let answers = answers.chain(quiet.unwrap_or_default());

        // The router allows a slow link more time.
        let limit = |node| host.timing.election_min + host.peers.router().patience(node);
        answers.filter(|(node, at)| at.elapsed() < limit(*node)).map(|(node, _)| node).collect()
    }
}
