//! Moves replicas: changes the members of the Raft groups that this node leads until they match the plan in the cluster map (the
//! replicated metadata).
//!
//! [`next_step`] decides, from the group and the plan alone. So nothing has to be remembered: after a crash the next
//! leader continues. `_cluster/0` has no plan in the map; [`next_voters`] says who votes in it, and the other members are learners.
use super::{
    Controller,
    voters::{Absences, next_voters},
};
use crate::{
    error::LogError,
    id::{NodeId, Offset, PartitionId},
    partition::Partition,
    peer::MemberList as _,
    vitals::GroupMembership,
    wal::Space,
    world::{self, Instant},
};
use corduroy_proto::{
    Consistency,
    v1::{PartitionPlaced, cluster_event::Event},
};
use futures::future::join_all;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use step::{Follower, GroupPlan, GroupView, Step, next_step};

mod step;

/// A partition whose replicas are being moved, as its leader sees it, or should be moved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition.
    pub partition: u32,
    /// The nodes with a replica, the preferred leader first.
    pub from: Vec<NodeId>,
    /// The nodes that will have one.
    pub to: Vec<NodeId>,
    /// Entries that the slowest new replica has.
    pub copied: u64,
    /// Entries of the partition. 0: unknown, because its leader does not move it yet.
    pub entries: u64,
    /// How long this leader has been moving it.
    pub since: Duration,
    /// Why nothing moves. `None`: it moves.
    pub waits_for: Option<String>,
}

/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// The shorter pause that is used for [`QUICK_ROUNDS`] rounds after a step has succeeded, because the next step may be possible soon.
const QUICK_INTERVAL: Duration = Duration::from_millis(50);
const QUICK_ROUNDS: u32 = 10;
/// Pause before a transfer of leadership that did not succeed is tried again.
const OFFER_RETRY: Duration = Duration::from_secs(2);
/// Replicas only move while the leader of `_cluster/0` was heard within this time. An old map may have an old plan.
const MAP_AGE: Duration = Duration::from_secs(1);

/// Moves replicas, one step after the other.
pub(crate) struct Mover {
    controller: Arc<Controller>,
    moves: Mutex<Moves>,
    /// While this node leads `_cluster/0`: since when members have been unable to take its entries.
    absent_since: Mutex<BTreeMap<NodeId, Instant>>,
}

/// The partitions that this node leads and whose members are not as planned.
type Moves = BTreeMap<PartitionId, RunningMove>;

struct RunningMove {
    /// For operators. `None`: no replica moves, only members without a vote change.
    status: Option<Move>,
    began: Instant,
    /// When the leadership was last offered to another node.
    offered: Option<Instant>,
}

/// The plan for a partition, and the replicas that it has until the plan is reached.
struct Target {
    from: Vec<NodeId>,
    plan: GroupPlan,
}

/// A step that can be taken now.
struct PossibleStep {
    partition: Partition,
    /// The membership from which the step was decided.
    membership: GroupMembership,
    plan: GroupPlan,
    step: Step,
}

impl Mover {
    pub(crate) fn new(controller: Arc<Controller>) -> Arc<Self> {
        Arc::new(Mover { controller, moves: Mutex::default(), absent_since: Mutex::default() })
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut quick_rounds = 0_u32;
        for round in 0.. {
            world::sleep(if quick_rounds > 0 { QUICK_INTERVAL } else { INTERVAL }).await;
            // A stopping node hands over everything it leads.
            if self.controller.host.vitals.is_leaving() {
                self.lock().clear();
                return;
            }

            let steps = self.still_planned(self.possible_steps(round)).await;
            let steps: Vec<_> = steps.into_iter().map(|step| self.take(step)).collect();
            let has_succeeded = join_all(steps).await.contains(&true);
            quick_rounds = if has_succeeded { QUICK_ROUNDS } else { quick_rounds.saturating_sub(1) };
        }
    }

    /// The moves of partitions that this node leads.
    pub(crate) fn moves(&self) -> Vec<Move> {
        let moves = self.lock();
        let statuses = moves.values().filter_map(|running| Some((running.status.clone()?, running.began)));
        statuses.map(|(status, began)| Move { since: began.elapsed(), ..status }).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Moves> {
        self.moves.lock().expect("no panic while it is locked")
    }

    /// Looks at the partitions that this node leads. Most are as planned, and cost little.
    fn possible_steps(&self, round: usize) -> Vec<PossibleStep> {
        let partitions = self.controller.hosted.due(round);
        let mut targets = self.targets(partitions.iter());
        let is_map_current = self.is_map_current();
        let mut moves = self.lock();
        let mut before = std::mem::take(&mut *moves);

        let mut steps = Vec::new();
        for partition in partitions {
            let id = partition.id();
            // Without a plan, the topic was deleted, or another node leads `_cluster/0`.
            let Some(Target { from, plan }) = targets.remove(&id) else { continue };
            let is_placed = plan.version.is_none() && partition.has_members(&plan.voters, &plan.learners);
            if is_placed || partition.leader_term().is_none() {
                continue;
            }

            // Idle (quiet) partitions are only looked at in some rounds. Keep this one awake, so that the move continues in the next.
            partition.wake();
            let Some(view) = self.view(&partition, plan) else { continue };
            let step = match is_map_current {
                true => next_step(&view),
                false => Step::Wait("this node does not hear the leader of _cluster/0".into()),
            };

            let running = before.remove(&id);
            let began = running.as_ref().map_or_else(Instant::now, |running| running.began);
            let mut offered = running.and_then(|running| running.offered);
            let status = move_status(&partition, from, &view, &step);
            let is_possible = match step {
                Step::Done | Step::Copy | Step::Wait(_) => false,
                Step::HandOver(_) => offered.is_none_or(|when| when.elapsed() > OFFER_RETRY),
                Step::Append { .. } | Step::Report(_) => true,
            };
            if matches!(step, Step::HandOver(_)) && is_possible {
                offered = Some(Instant::now());
            }

            moves.insert(id, RunningMove { status, began, offered });
            if is_possible {
                steps.push(PossibleStep { partition, membership: view.membership, plan: view.plan, step });
            }
        }
        steps
    }

    /// The plans of these partitions, from one version of the map. The list of replicas that a `Partition` stores may be older, so
    /// it is not used.
    fn targets<'a>(&self, partitions: impl Iterator<Item = &'a Partition>) -> BTreeMap<PartitionId, Target> {
        let Controller { host, hosted, map, members, .. } = &*self.controller;
        let voters = hosted.partition(PartitionId::CLUSTER).map(|cluster| cluster.membership().voters);
        let from: Vec<NodeId> = voters.into_iter().flatten().next_back().unwrap_or_default().into_iter().collect();
        let absences = self.observe_absences();

        let map = map.get();
        let mut targets = BTreeMap::new();
        if let Some(absences) = absences {
            let voters = next_voters(&map, &members.active_in(&map), &from, &absences);
            let learners = members.ids_in(&map).into_iter().filter(|node| !voters.contains(node)).collect();
            let plan = GroupPlan { voters, learners, lost: Vec::new(), version: None };
            targets.insert(PartitionId::CLUSTER, Target { from, plan });
        }

        let is_connected = |node: NodeId| node == host.node || host.peers.is_connected(node);
        let topics = BTreeMap::from_iter(map.topics.values().map(|topic| (topic.id, topic)));
        for id in partitions.map(Partition::id) {
            let Some(topic) = topics.get(&id.topic()) else { continue };
            let Some(partition) = topic.partitions.get(id.partition() as usize) else { continue };
            let version = partition.target.is_some().then_some(partition.version);
            let voters = map.leader_order(topic, partition);
            let is_lost = |node: &NodeId| {
                partition.replicas.contains(node) && map.must_vacate(topic, *node) && !is_connected(*node)
            };
            let lost = voters.iter().copied().filter(is_lost).collect();
            let plan = GroupPlan { voters, learners: Vec::new(), lost, version };
            targets.insert(id, Target { from: partition.replicas.clone(), plan });
        }
        targets
    }

    /// Notes which members do not answer or have a full disk. `None`: this node does not lead `_cluster/0`.
    fn observe_absences(&self) -> Option<Absences> {
        let Controller { host, hosted, members, .. } = &*self.controller;
        let mut since = self.absent_since.lock().expect("no panic while it is locked");
        let before = std::mem::take(&mut *since);
        let cluster = hosted.partition(PartitionId::CLUSTER).filter(|cluster| cluster.leader_term().is_some())?;

        let answering = cluster.answering();
        let mut present = host.vitals.replicas(|node| answering.contains(&node));
        present.retain(|other| other.condition.space != Space::Full);
        let is_absent = |node: &NodeId| *node != host.node && present.iter().all(|other| other.node != *node);
        for node in members.ids().into_iter().filter(is_absent) {
            since.insert(node, before.get(&node).copied().unwrap_or_else(Instant::now));
        }

        Some(since.iter().map(|(node, since)| (*node, since.elapsed())).collect())
    }

    /// Brings the map up to date, and drops the steps whose plan has changed.
    async fn still_planned(&self, steps: Vec<PossibleStep>) -> Vec<PossibleStep> {
        if steps.is_empty() {
            return steps;
        }
        if let Err(error) = self.controller.refresh_map().await {
            tracing::debug!(%error, "no replica moves: the cluster map may be old");
            return Vec::new();
        }

        let targets = self.targets(steps.iter().map(|step| &step.partition));
        let is_planned =
            |step: &PossibleStep| targets.get(&step.partition.id()).is_some_and(|target| target.plan == step.plan);
        steps.into_iter().filter(is_planned).collect()
    }

    /// Whether this node hears the leader of `_cluster/0`. Its map may still be old: see [`Mover::still_planned`].
    fn is_map_current(&self) -> bool {
        let Some(cluster) = self.controller.hosted.partition(PartitionId::CLUSTER) else { return false };
        cluster.leader_term().is_some() || cluster.since_leader_heard().is_some_and(|ago| ago < MAP_AGE)
    }

    /// The group as this node sees it. `None`: this node does not lead it any more.
    fn view(&self, partition: &Partition, plan: GroupPlan) -> Option<GroupView> {
        let (matched, last) = partition.replicated()?;
        let membership = partition.membership();
        let answering = partition.answering();

        let host = &self.controller.host;
        let others = host.vitals.replicas(|node| membership.nodes.contains(&node) || plan.voters.contains(&node));
        let followers = others.into_iter().map(|other| {
            let is_healthy = other.connected && other.condition.is_healthy() && partition.takes_entries(other.node);
            let matched = matched.get(&other.node).copied();
            let answers = answering.contains(&other.node);
            let is_full = other.condition.space == Space::Full;
            (other.node, Follower { matched, answers, is_full, is_healthy })
        });
        let followers = followers.collect();
        Some(GroupView { me: host.node, membership, last, followers, plan })
    }

    /// Takes a step. Returns whether it succeeded.
    async fn take(&self, PossibleStep { partition, membership, step, .. }: PossibleStep) -> bool {
        let taken = match step {
            Step::Append { voters, nodes } => {
                tracing::info!(partition = %partition.name(), ?voters, ?nodes, "changing the members");
                partition.append_membership(&membership, voters, nodes).await
            }
            Step::HandOver(to) => {
                tracing::info!(partition = %partition.name(), to, "transferring leadership: this replica moves away");
                partition.transfer_leadership(to).await;
                Ok(())
            }
            Step::Report(version) => {
                tracing::info!(partition = %partition.name(), voters = ?membership.voters, "the replicas are in place");
                report(&self.controller, &partition, &membership, version).await.map_err(|error| error.to_string())
            }
            Step::Done | Step::Copy | Step::Wait(_) => return false,
        };

        if let Err(error) = &taken {
            tracing::debug!(partition = %partition.name(), error, "a step of a move failed, retrying");
        }
        taken.is_ok()
    }
}

/// Why the end of a move was not reported to the cluster map.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ReportError {
    #[error("the members have changed meanwhile")]
    MembersChanged,
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Tells the cluster map that a partition has reached its target with these members.
async fn report(
    controller: &Controller,
    partition: &Partition,
    reached: &GroupMembership,
    version: Offset,
) -> Result<(), ReportError> {
    // Another node may have become leader and changed the members. A linearizable read waits until this node has those entries.
    partition.offsets(Consistency::Linearizable).await?;
    if partition.membership() != *reached {
        return Err(ReportError::MembersChanged);
    }

    let id = partition.id();
    let placed = PartitionPlaced { topic_id: id.topic(), partition: id.partition(), version };
    Ok(controller.propose(Event::PartitionPlaced(placed)).await?)
}

/// The state of a move, for operators. `None`: all planned voters vote already, and the map expects no report.
fn move_status(partition: &Partition, from: Vec<NodeId>, view: &GroupView, step: &Step) -> Option<Move> {
    let to = view.plan.voters.clone();
    let is_reached =
        view.membership.voters.len() == 1 && from.len() == to.len() && from.iter().all(|node| to.contains(node));
    if view.plan.version.is_none() && is_reached {
        return None;
    }

    let entries = view.last + 1;
    let new = to.iter().filter(|node| !from.contains(node) && **node != view.me);
    let copied = new.map(|node| view.followers.get(node).and_then(|follower| follower.matched).map_or(0, |at| at + 1));
    let waits_for = if let Step::Wait(reason) = step { Some(reason.clone()) } else { None };
    Some(Move {
        topic: partition.info().topic,
        partition: partition.id().partition(),
        copied: copied.min().unwrap_or(entries),
        entries,
        from,
        to,
        since: Duration::ZERO,
        waits_for,
    })
}

#[cfg(test)]
mod tests;
