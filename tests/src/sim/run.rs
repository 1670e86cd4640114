//! State shared by all parts of a run: the cluster, the history, and the first violation.
use super::{
    damage::DamagedNode,
    plan::SAFETY,
    settings::Settings,
    tally::{Event, Tally},
    violation::{Invariant, Violation},
};
use crate::checker::{Append, Moment, Read, RecordId};
use corduroy_log::{
    Log, NodeId,
    testing::{Sim, SimCluster},
    world::{self, TaskError},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::Future,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// The topic under load.
pub(super) const TOPIC: &str = "order";
/// A topic that no client uses during the faults, so that they hit a quiet group.
pub(super) const IDLE_TOPIC: &str = "idle";
/// Its number for the checker: above those of all operations.
pub(super) const IDLE_NUMBER: u64 = 1_000_000;
/// Timeout of a client's call.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// A run, shared by all of its tasks.
pub(super) struct Run {
    pub(super) settings: Settings,
    pub(super) cluster: SimCluster,
    /// When the cluster was ready. The times of the plan count from here.
    pub(super) began: Duration,
    state: Mutex<RunState>,
}

/// The mutable state of a run.
#[derive(Debug, Default)]
pub(super) struct RunState {
    pub(super) appends: Vec<Append>,
    pub(super) reads: Vec<Read>,
    /// Records that were appended on a condition about their key: the key, and the expected offset of its last record.
    pub(super) keyed: BTreeMap<RecordId, (Vec<u8>, Option<u64>)>,
    /// Operations by start time, and whether they succeeded.
    pub(super) operations: Vec<(Duration, bool)>,
    /// Topics created during the run, with their numbers for the checker and their partition counts.
    pub(super) topics: BTreeMap<String, (u64, u32)>,
    /// Number of records of the topic with a retention that were acknowledged.
    pub(super) retained_end: u64,
    /// The machines whose wall clock has been wrong.
    pub jumped_clocks: BTreeSet<NodeId>,
    /// What the last backup must have. `None`: none is complete.
    pub(super) backed_up: Option<super::backup::BackedUp>,
    /// Start and end of the times around faults, in which operations may fail.
    pub(super) windows: Vec<(Duration, Duration)>,
    pub(super) tally: Tally,
    /// The machines whose nodes are members of the cluster, with the ids of these nodes.
    pub(super) members: BTreeMap<NodeId, NodeId>,
    /// Nodes that an operator has removed, or may have.
    pub(super) leaving: BTreeSet<NodeId>,
    /// Nodes that never run again: they have left the cluster, or lost their disk.
    pub(super) gone: BTreeSet<NodeId>,
    /// Machines whose nodes have left the cluster.
    pub(super) removed: BTreeSet<NodeId>,
    /// Appends refused because the disk was full, by node.
    pub(super) full: BTreeMap<NodeId, u64>,
    /// The node whose WAL was damaged.
    pub(super) damaged: Option<DamagedNode>,
    /// Nodes with an exclusive fault.
    pub(super) busy: BTreeSet<NodeId>,
    /// Number of times that all nodes have lost power, also those with an exclusive fault.
    pub(super) blackouts: u64,
    /// Links affected by faults, once for each fault.
    pub(super) links: Vec<(NodeId, NodeId)>,
    /// Nodes that may halt because their disk was told to fail.
    pub(super) may_halt: BTreeSet<NodeId>,
    /// Number of faults that cut each direction of a link.
    pub(super) cuts: BTreeMap<(NodeId, NodeId), u32>,
    /// Number of unanswered calls, by node.
    pub(super) open_calls: BTreeMap<NodeId, u64>,
    next_id: u64,
    failure: Option<Violation>,
}

impl RunState {
    /// Releases the links of a fault.
    pub(super) fn release_links(&mut self, links: &[(NodeId, NodeId)]) {
        for link in links {
            let at = self.links.iter().position(|taken| taken == link).expect("it was taken");
            self.links.swap_remove(at);
        }
    }

    /// Number of appends refused because the node's disk was full.
    pub(super) fn full(&self, node: NodeId) -> u64 {
        self.full.get(&node).copied().unwrap_or_default()
    }

    /// Whether the WAL of the node was damaged.
    pub(super) fn is_damaged(&self, node: NodeId) -> bool {
        self.damaged.as_ref().is_some_and(|damaged| damaged.node == node)
    }

    /// Whether the node refused its damaged WAL, and stays down.
    pub(super) fn is_lost(&self, node: NodeId) -> bool {
        self.damaged.as_ref().is_some_and(|damaged| damaged.node == node && damaged.refused)
    }
}

/// The outcome of a call to a node.
pub(super) enum CallOutcome<T> {
    /// The node answered.
    Answered(T),
    /// The node was down, so the call had no effect.
    NotRunning,
    /// The node died or did not answer in time, so the outcome is unknown.
    Lost,
}

impl Run {
    pub(super) fn new(settings: Settings, cluster: SimCluster) -> Arc<Self> {
        let began = cluster.sim().elapsed();
        let members = (1..=settings.nodes).map(|machine| (machine, machine)).collect();
        let state = Mutex::new(RunState { members, ..RunState::default() });
        Arc::new(Run { settings, cluster, began, state })
    }

    pub(super) fn sim(&self) -> &Sim {
        self.cluster.sim()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, RunState> {
        self.state.lock().expect("bookkeeping does not panic")
    }

    /// The machines whose nodes are members of the cluster. Faults and clients use only these.
    pub(super) fn machines(&self) -> Vec<NodeId> {
        self.state().members.keys().copied().collect()
    }

    /// The machine itself, or another one if its node is no member.
    pub(super) fn member_near(&self, machine: NodeId) -> NodeId {
        let machines = self.machines();
        if machines.contains(&machine) { machine } else { machines[machine as usize % machines.len()] }
    }

    /// The machine of a node, or any if the node has left.
    pub(super) fn machine_of(&self, node: NodeId) -> NodeId {
        let found = self.state().members.iter().find(|(_, member)| **member == node).map(|(machine, _)| *machine);
        found.unwrap_or_else(|| self.member_near(node))
    }

    /// Records that a node has left the cluster. Returns whether it may: an operator must have removed it.
    pub(super) fn note_removed(&self, machine: NodeId) -> bool {
        let mut state = self.state();
        let node = state.members.get(&machine).copied().filter(|node| state.leaving.contains(node));
        let Some(node) = node else { return false };
        state.members.remove(&machine);
        state.gone.insert(node);
        state.removed.insert(machine);
        state.tally.note(Event::Removed, 1);
        true
    }

    /// Time since the cluster was ready.
    pub(super) fn now(&self) -> Duration {
        self.sim().elapsed().saturating_sub(self.began)
    }

    pub(super) fn moment(&self) -> Moment {
        Moment(self.sim().elapsed().as_nanos() as u64)
    }

    pub(super) async fn sleep_until(&self, at: Duration) {
        self.sim().sleep(at.saturating_sub(self.now())).await;
    }

    /// Whether the safety phase is over. Clients then start no more operations.
    pub(super) fn is_over(&self) -> bool {
        self.now() >= SAFETY
    }

    /// Records a violation. The first one fails the run.
    pub(super) fn fail(&self, invariant: Invariant, what: impl fmt::Display) {
        let violation = Violation::new(invariant, what);
        self.sim().trace(format_args!("violation: {violation}"));
        self.state().failure.get_or_insert(violation);
    }

    pub(super) fn failure(&self) -> Option<Violation> {
        self.state().failure.clone()
    }

    /// Returns a new record id.
    pub(super) fn next_id(&self) -> RecordId {
        let mut state = self.state();
        state.next_id += 1;
        RecordId::new(state.next_id).expect("counted from 1")
    }

    /// Calls a node as a client on the same machine would: the call ends if the node dies, or after a timeout.
    pub(super) async fn call<T, F>(self: &Arc<Self>, node: NodeId, work: impl FnOnce(Log) -> F) -> CallOutcome<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        if self.cluster.log(node).is_none() {
            return CallOutcome::NotRunning;
        }
        let open = OpenCall::new(self, node);
        let answer = self.cluster.on(node, |log| {
            let working = work(log);
            async move {
                let _open = open;
                working.await
            }
        });
        match world::timeout(CALL_TIMEOUT, answer).await {
            Ok(Ok(answer)) => CallOutcome::Answered(answer),
            Ok(Err(TaskError::Cancelled)) | Err(_) => CallOutcome::Lost,
            Ok(Err(TaskError::Panicked(message))) => {
                self.fail(Invariant::NoPanic, format_args!("a call to node {node} panicked: {message}"));
                CallOutcome::Lost
            }
        }
    }
}

/// Counts a call as unanswered until it is dropped.
struct OpenCall {
    run: Arc<Run>,
    node: NodeId,
}

impl OpenCall {
    fn new(run: &Arc<Run>, node: NodeId) -> Self {
        *run.state().open_calls.entry(node).or_default() += 1;
        OpenCall { run: run.clone(), node }
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        if let Some(calls) = self.run.state().open_calls.get_mut(&self.node) {
            *calls -= 1;
        }
    }
}
