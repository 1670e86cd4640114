//! Admits new nodes to the running cluster, at the member that they ask. The module `join` is the other side.
//!
//! The member collects what it knows ([`Facts`]), and [`decide`] decides. Then it appends `NodeJoined` to the cluster map (the
//! replicated metadata), and applying that event assigns the id. The map gives each *incarnation*, the random id of a data
//! directory, only one node id. So a node that asks again gets the same id.
use super::Controller;
use crate::{
    address::NodeAddress,
    error::LogError,
    halt::Halt,
    id::{NodeId, PartitionId},
    limits::MAX_MEMBERS,
    partition::bounds_request,
    peer::{MemberList as _, identify, refused},
    world::{self, Instant},
};
use corduroy_proto::{
    Consistency,
    v1::{
        BoundsResponse, JoinCheck, Joined, NodeJoined, NodeRegistered, Refusal, Refused, bounds_response,
        cluster_event::Event, peer_response,
    },
};
use futures::future::join_all;
use std::{collections::BTreeSet, time::Duration};

/// How long the member tries to reach a newcomer at its address. Its DNS name may not resolve everywhere yet.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the connection to a dead machine may look alive.
const DEAD_CONNECTION: Duration = Duration::from_secs(6);
/// Time for a partition to show that it has a leader. An election may be needed first.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before something is checked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What a member knows about a node that wants to join.
#[derive(Clone, Debug)]
struct Facts {
    /// Its address for other nodes.
    address: String,
    /// Who answers at that address.
    owner: AddressOwner,
    /// The member that had this address until now.
    predecessor: Option<Predecessor>,
    /// Number of members that are active.
    members: usize,
}

/// Who answers at the address of a newcomer.
#[derive(Clone, Debug, PartialEq, Eq)]
enum AddressOwner {
    Newcomer,
    /// A node that is a member, or was one.
    Member(NodeId),
    /// Another node that wants to join.
    Other,
    /// Nobody, for this reason.
    Nobody(String),
}

/// A member whose address a newcomer has.
#[derive(Clone, Debug)]
struct Predecessor {
    node: NodeId,
    /// The member is connected, so it runs.
    is_connected: bool,
    /// Its partitions that have no leader.
    leaderless: Vec<String>,
}

/// The remedy if the old directories cannot be started.
const IF_LOST: &str = "If the data is permanently lost, see `corduroy restore --help`";

/// Why a node may not join. The text says what to do.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum AdmissionError {
    #[error("{address} is node {node}, which is running: give this node another address")]
    AddressOfMember { address: String, node: NodeId },
    #[error("another new node answers at {address}: give each node an address of its own")]
    AddressOfOtherNewcomer { address: String },
    #[error("nobody answers at {address}, where other nodes should reach this one ({why})")]
    Unreachable { address: String, why: String },
    #[error("the cluster has {members} nodes, and {MAX_MEMBERS} are the maximum: remove one first")]
    ClusterFull { members: usize },
    /// Without the predecessor `node`, the partition `first` and a number of `others` have no leader.
    #[error(
        "without node {node} nobody leads {first}{}. \
         Its old folder may hold the only copy of acknowledged records: keep it, and start it. {IF_LOST}",
        and_more(*others)
    )]
    PredecessorNeeded { node: NodeId, first: String, others: usize },
}

/// The end of a list of which only the first item is named.
fn and_more(others: usize) -> String {
    if others == 0 { String::new() } else { format!(" and {others} more") }
}

/// Decides whether a node may join. Returns the node that it replaces.
fn decide(facts: Facts) -> Result<Option<NodeId>, AdmissionError> {
    let Facts { address, owner, predecessor, members } = facts;
    match owner {
        AddressOwner::Newcomer => {}
        AddressOwner::Member(node) => return Err(AdmissionError::AddressOfMember { address, node }),
        AddressOwner::Other => return Err(AdmissionError::AddressOfOtherNewcomer { address }),
        AddressOwner::Nobody(why) => return Err(AdmissionError::Unreachable { address, why }),
    }

    let Some(Predecessor { node, is_connected, leaderless }) = predecessor else {
        return if members >= MAX_MEMBERS { Err(AdmissionError::ClusterFull { members }) } else { Ok(None) };
    };
    if is_connected {
        return Err(AdmissionError::AddressOfMember { address, node });
    }

    let Some((first, others)) = leaderless.split_first() else { return Ok(Some(node)) };
    Err(AdmissionError::PredecessorNeeded { node, first: first.clone(), others: others.len() })
}

/// The advice for the operator if the cluster has no majority because these members do not answer.
fn explain_missing(members: &[NodeId]) -> String {
    let Some((last, others)) = members.split_last().filter(|(_, others)| !others.is_empty()) else {
        let node = members.first().copied().unwrap_or_default();
        return format!(
            "the cluster has no majority, because node {node} does not answer. Keep its old directory, and start it. \
             {IF_LOST}"
        );
    };

    let others: Vec<String> = others.iter().map(NodeId::to_string).collect();
    format!(
        "the cluster has no majority, because nodes {} and {last} do not answer. Keep their old directories, and start \
         one of them. {IF_LOST}",
        others.join(", ")
    )
}

impl Controller {
    /// Adds a node to the cluster, and returns when this node knows it. If it is a member already, it gets the same id
    /// again.
    pub(crate) async fn admit(&self, newcomer: NodeRegistered) -> Result<Joined, Refused> {
        let undecided = |error: LogError| refused(Refusal::Unavailable, error.to_string());
        let refreshed = self.refresh_map().await;
        refreshed.map_err(|error| refused(Refusal::Unavailable, self.explain_old_map(&error)))?;

        if self.id_of(&newcomer).is_none() {
            let checked = self.map.get().check_protocol(newcomer.protocol);
            checked.map_err(|error| refused(Refusal::OutdatedBuild, error.to_string()))?;
            let replaces = decide(self.facts(&newcomer).await);
            let replaces = replaces.map_err(|error| refused(Refusal::NotAdmitted, error.to_string()))?;
            self.add(newcomer.clone(), replaces).await.map_err(undecided)?;
        }

        let changed = || refused(Refusal::Unavailable, "the cluster map has changed meanwhile".into());
        let id = self.id_of(&newcomer).ok_or_else(changed)?;
        if self.map.get().removed.contains_key(&id) {
            return Err(refused(Refusal::Removed, Halt::removed(id).detail().into()));
        }

        let nodes = self.members.all().iter().map(NodeAddress::to_wire).collect();
        tracing::info!(node = id, address = %newcomer.peer, "a node has joined the cluster");
        Ok(Joined { node: id, nodes })
    }

    /// Waits until this node's map has every change that was committed before this call.
    pub(crate) async fn refresh_map(&self) -> Result<(), LogError> {
        let starting = || LogError::Unavailable("the member that was asked is starting".into());
        let cluster = self.hosted.partition(PartitionId::CLUSTER).ok_or_else(starting)?;
        cluster.offsets(Consistency::Linearizable).await.map(drop)
    }

    /// Why [`Controller::refresh_map`] has failed.
    fn explain_old_map(&self, error: &LogError) -> String {
        let answers = |node: NodeId| node == self.host.node || self.host.peers.is_connected(node);
        let voters = self.hosted.partition(PartitionId::CLUSTER).map(|cluster| cluster.voters()).unwrap_or_default();
        let missing: Vec<NodeId> = voters.in_order(&[]).into_iter().filter(|node| !answers(*node)).collect();
        if missing.is_empty() || voters.has_majority(answers) {
            return error.to_string();
        }
        explain_missing(&missing)
    }

    fn id_of(&self, newcomer: &NodeRegistered) -> Option<NodeId> {
        self.map.get().node_with(&newcomer.incarnation)
    }

    async fn facts(&self, newcomer: &NodeRegistered) -> Facts {
        let address = newcomer.peer.clone();
        let owner = self.find_owner(newcomer).await;

        let active = self.members.active();
        // With any other owner the newcomer is refused anyway, and checking the predecessor takes time.
        let previous_owner = match owner {
            AddressOwner::Newcomer => self.previous_owner(newcomer, &active).await,
            _ => None,
        };
        let predecessor = match previous_owner {
            Some(node) => Some(self.predecessor(node).await),
            None => None,
        };

        Facts { address, owner, predecessor, members: active.len() }
    }

    /// The active member whose address leads to the newcomer now. The newcomer may have another name for that address.
    async fn previous_owner(&self, newcomer: &NodeRegistered, active: &[NodeId]) -> Option<NodeId> {
        let mut members = self.members.all();
        members.retain(|member| active.contains(&member.id));
        if let Some(member) = members.iter().rfind(|member| member.peer == newcomer.peer) {
            return Some(member.id);
        }

        members.retain(|member| member.id != self.host.node && !self.host.peers.is_connected(member.id));
        let answers = join_all(members.iter().map(|member| identify(&self.host.env.net, &member.peer))).await;
        let is_newcomer = |check: JoinCheck| check.incarnation == newcomer.incarnation;
        members
            .iter()
            .zip(answers)
            .filter_map(|(member, answer)| answer.is_ok_and(is_newcomer).then_some(member.id))
            .max()
    }

    /// Finds out who answers at the address of a newcomer.
    async fn find_owner(&self, newcomer: &NodeRegistered) -> AddressOwner {
        let began = Instant::now();
        loop {
            match identify(&self.host.env.net, &newcomer.peer).await {
                Ok(JoinCheck { incarnation, .. }) if incarnation == newcomer.incarnation => {
                    return AddressOwner::Newcomer;
                }
                Ok(JoinCheck { node: 0, .. }) => return AddressOwner::Other,
                Ok(JoinCheck { node, .. }) => return AddressOwner::Member(node),
                Err(error) if began.elapsed() > ADDRESS_TIMEOUT => return AddressOwner::Nobody(error.to_string()),
                Err(_) => world::sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn predecessor(&self, node: NodeId) -> Predecessor {
        let is_connected = self.stays_connected(node).await;
        let leaderless = if is_connected { Vec::new() } else { self.leaderless_partitions(node).await };
        Predecessor { node, is_connected, leaderless }
    }

    /// Whether a node stays connected for so long that its machine cannot be dead. Returns `false` as soon as it is disconnected.
    async fn stays_connected(&self, node: NodeId) -> bool {
        let began = Instant::now();
        while node == self.host.node || self.host.peers.is_connected(node) {
            if began.elapsed() > DEAD_CONNECTION {
                return true;
            }
            world::sleep(RETRY_PAUSE).await;
        }
        false
    }

    /// Of the partitions with a replica on `node`, those that have no leader.
    async fn leaderless_partitions(&self, node: NodeId) -> Vec<String> {
        let mut hosted = Vec::new();
        for (topic, plan) in &self.map.get().topics {
            let partitions = (0..).zip(&plan.partitions).filter(|(_, partition)| partition.hosts.contains(&node));
            hosted.extend(partitions.map(|(number, partition)| {
                (format!("{topic}/{number}"), PartitionId::new(plan.id, number), partition.hosts.clone())
            }));
        }

        let checks = hosted.into_iter().map(|(name, id, hosts)| async move {
            let led = async {
                while !self.confirms_leader(id, &hosts).await {
                    world::sleep(RETRY_PAUSE).await;
                }
            };
            world::timeout(LEADER_TIMEOUT, led).await.is_err().then_some(name)
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    /// Whether any replica serves a linearizable read. That needs a leader, and a majority that follows it.
    async fn confirms_leader(&self, id: PartitionId, hosts: &BTreeSet<NodeId>) -> bool {
        if let Some(here) = self.hosted.partition(id)
            && here.offsets(Consistency::Linearizable).await.is_ok()
        {
            return true;
        }

        for node in hosts {
            let Some(link) = self.host.peers.link(*node) else { continue };
            let request = bounds_request(Consistency::Linearizable, None);
            let answer = link.request(id, request, LEADER_TIMEOUT).await;
            if let Ok(peer_response::Body::Bounds(BoundsResponse { outcome })) = answer
                && matches!(outcome, Some(bounds_response::Outcome::Bounds(_)))
            {
                return true;
            }
        }
        false
    }

    /// Adds a node to the cluster map.
    async fn add(&self, newcomer: NodeRegistered, replaces: Option<NodeId>) -> Result<(), LogError> {
        // Configured nodes that have never started are not in the map, and a newcomer has no configured list of nodes. So register
        // them first.
        let members = self.members.all();
        let known: BTreeSet<NodeId> = self.map.get().nodes.keys().copied().collect();
        for member in members.iter().filter(|member| !known.contains(&member.id)) {
            self.propose(Event::NodeRegistered(member.to_wire())).await?;
        }

        let least_id = members.iter().map(|member| member.id).max().unwrap_or_default().saturating_add(1);
        let node = NodeRegistered { id: 0, ..newcomer };
        let joined = NodeJoined { node: Some(node), replaces: replaces.unwrap_or_default(), least_id };
        self.propose(Event::NodeJoined(joined)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: &str = "c:7100";

    fn facts() -> Facts {
        Facts { address: ADDRESS.into(), owner: AddressOwner::Newcomer, predecessor: None, members: 3 }
    }

    /// Node 3, which does not run any more.
    fn predecessor(leaderless: &[&str]) -> Option<Predecessor> {
        let leaderless = leaderless.iter().map(|name| (*name).to_owned()).collect();
        Some(Predecessor { node: 3, is_connected: false, leaderless })
    }

    #[test]
    fn newcomer_replaces_the_dead_member_at_its_address() {
        assert_eq!(decide(facts()), Ok(None));
        assert_eq!(decide(Facts { predecessor: predecessor(&[]), ..facts() }), Ok(Some(3)));
        assert_eq!(decide(Facts { members: 63, ..facts() }), Ok(None));
        assert_eq!(decide(Facts { members: 64, predecessor: predecessor(&[]), ..facts() }), Ok(Some(3)));
    }

    #[test]
    fn refused_newcomer_is_told_what_to_do() {
        let running = "c:7100 is node 3, which is running: give this node another address";
        let connected = predecessor(&[]).map(|predecessor| Predecessor { is_connected: true, ..predecessor });
        let copy = "Its old folder may hold the only copy of acknowledged records: keep it, and start it";
        for (facts, expected) in [
            (Facts { owner: AddressOwner::Member(3), ..facts() }, running.to_owned()),
            (Facts { predecessor: connected, ..facts() }, running.to_owned()),
            (
                Facts { owner: AddressOwner::Other, ..facts() },
                "another new node answers at c:7100: give each node an address of its own".to_owned(),
            ),
            (
                Facts { owner: AddressOwner::Nobody("refused".into()), ..facts() },
                "nobody answers at c:7100, where other nodes should reach this one (refused)".to_owned(),
            ),
            (
                Facts { predecessor: predecessor(&["order/2"]), ..facts() },
                format!("without node 3 nobody leads order/2. {copy}. {IF_LOST}"),
            ),
            (
                Facts { predecessor: predecessor(&["order/2", "a/0", "a/1", "b/0"]), ..facts() },
                format!("without node 3 nobody leads order/2 and 3 more. {copy}. {IF_LOST}"),
            ),
            (
                Facts { members: 64, ..facts() },
                "the cluster has 64 nodes, and 64 are the maximum: remove one first".to_owned(),
            ),
        ] {
            assert_eq!(decide(facts).unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn missing_members_are_named_with_remedy() {
        let why = "the cluster has no majority, because";
        let several = "do not answer. Keep their old directories, and start one of them";
        for (members, expected) in [
            (&[2][..], format!("{why} node 2 does not answer. Keep its old directory, and start it")),
            (&[2, 3], format!("{why} nodes 2 and 3 {several}")),
            (&[2, 3, 5], format!("{why} nodes 2, 3 and 5 {several}")),
        ] {
            assert_eq!(explain_missing(members), format!("{expected}. {IF_LOST}"));
        }
    }
}
