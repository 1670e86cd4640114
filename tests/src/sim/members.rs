//! Changes the members of the cluster while faults happen, and checks that every replica is where it should be
//! afterwards.
use super::{
    changes::{MemberChange, MemberChangeKind},
    faults::AFTERMATH,
    phases::advance,
    plan::SAFETY,
    run::{CallOutcome, Run, TOPIC},
    settings::MAX_VOTERS,
    tally::Event,
    violation::{CheckResult, Invariant, Violation},
    watch::Watch,
};
use corduroy_log::{
    Halt, Log, LogError, MemberState, NodeId, Partition, PartitionId,
    testing::{Probe, SimCluster, SimStartError},
    world,
};
use std::{sync::Arc, time::Duration};

/// Pause between two attempts of an operator.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Time after which an operator gives up.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(6);
/// Duration of one attempt to join.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time after the faults within which a machine must have joined.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time after the faults within which all replicas must have moved.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time without a move after which none is expected any more. The product plans moves once a second.
const SETTLED_FOR: Duration = Duration::from_secs(4);
/// Number of replicas with which the topic survives the loss of a disk.
const LEAST_REPLICAS: u32 = 3;

/// The result of an operator's request.
#[derive(Clone, Copy)]
struct RequestOutcome {
    /// The cluster has accepted it.
    accepted: bool,
    /// No attempt had an unknown outcome.
    certain: bool,
}

/// Makes the planned changes, one after the other.
pub(super) async fn change(run: Arc<Run>, changes: Vec<MemberChange>) {
    let mut spares = run.settings.nodes + 1..=run.settings.machines();
    for change in changes {
        run.sleep_until(change.at).await;
        if run.is_over() {
            return;
        }
        run.sim().trace(format_args!("begins {change}"));
        let machine = match change.kind {
            MemberChangeKind::Join => spares.next(),
            _ => Some(run.member_near(1 + change.choice % run.settings.machines())),
        };
        let done = match machine {
            Some(machine) => perform(&run, change, machine).await,
            None => false,
        };
        run.sim().trace(format_args!("ended {change}: {}", if done { "done" } else { "not done" }));
    }
}

async fn perform(run: &Arc<Run>, change: MemberChange, machine: NodeId) -> bool {
    let delay = Duration::from_millis(change.delay);
    let (done, event) = match change.kind {
        MemberChangeKind::Join => (join(run, machine, delay).await, Event::Joined),
        // Counted when the node halts, because its replicas must move first.
        MemberChangeKind::Remove => return remove(run, machine).await.accepted,
        MemberChangeKind::Keep => (keep(run, machine, delay).await, Event::Kept),
        MemberChangeKind::Replace => (replace(run, machine, delay).await, Event::Replaced),
        MemberChangeKind::Alter => (alter(run, change.choice).await, Event::Altered),
    };
    run.state().tally.note(event, u64::from(done));
    done
}

/// Lets a machine join, and repeats that until it succeeds: once a node has an id, the cluster waits for it. If `delay`
/// is not zero, the power of the machine fails after this time, unless it has joined before.
async fn join(run: &Arc<Run>, machine: NodeId, delay: Duration) -> bool {
    let mut limit = if delay.is_zero() { ATTEMPT_TIMEOUT } else { delay };
    loop {
        match world::timeout(limit, run.cluster.join(machine)).await {
            Ok(Ok(node)) if run.sim().is_alive(machine) => {
                run.sim().trace(format_args!("machine {machine} has joined as node {node}"));
                run.state().members.insert(machine, node);
                return true;
            }
            Ok(Ok(_) | Err(SimStartError::Died)) => {}
            Ok(Err(error)) => run.sim().trace(format_args!("machine {machine} cannot join yet: {error}")),
            Err(_) => run.cluster.power_cut(machine),
        }
        if run.now() > SAFETY + JOIN_TIMEOUT {
            run.fail(Invariant::Members, format_args!("machine {machine} cannot join within {JOIN_TIMEOUT:?}"));
            return false;
        }
        limit = ATTEMPT_TIMEOUT;
        run.sim().sleep(RETRY_PAUSE).await;
    }
}

/// Removes a node. It halts as soon as its replicas have moved.
async fn remove(run: &Arc<Run>, machine: NodeId) -> RequestOutcome {
    let node = run.state().members[&machine];
    // It may have left before the answer arrives.
    run.state().leaving.insert(node);
    let request = move |log: Log| async move { log.remove_node(node).await.map(drop) };
    let answer = ask(run, Some(machine), request).await;
    if !answer.accepted && answer.certain {
        run.state().leaving.remove(&node);
    }
    answer
}

/// Removes a node, and keeps it after some time.
async fn keep(run: &Arc<Run>, machine: NodeId, after: Duration) -> bool {
    let node = run.state().members[&machine];
    let removed = remove(run, machine).await;
    if !removed.accepted {
        return false;
    }
    run.sim().sleep(after).await;
    let request = move |log: Log| async move { log.keep_node(node).await };
    let kept = ask(run, Some(machine), request).await;
    if kept.accepted && kept.certain && removed.certain {
        run.state().leaving.remove(&node);
    }
    kept.accepted
}

/// Destroys the disk of a machine, which then joins again at its address.
async fn replace(run: &Arc<Run>, machine: NodeId, after: Duration) -> bool {
    let until = SAFETY.min(run.now() + OPERATOR_TIMEOUT);
    while !reserve(run, machine) {
        if run.now() > until {
            return false;
        }
        run.sim().sleep(RETRY_PAUSE).await;
    }
    let window = {
        let (began, mut state) = (run.now(), run.state());
        let node = state.members.remove(&machine);
        state.gone.extend(node);
        state.windows.push((began, Duration::MAX));
        state.windows.len() - 1
    };
    run.cluster.wipe(machine);
    run.sim().sleep(after).await;
    let joined = join(run, machine, Duration::ZERO).await;
    let (ended, mut state) = (run.now(), run.state());
    state.windows[window].1 = ended + AFTERMATH;
    state.busy.remove(&machine);
    joined
}

/// Reserves a machine whose disk may be lost now: every partition must keep a majority without it.
fn reserve(run: &Run, machine: NodeId) -> bool {
    let (node, gone) = {
        let state = run.state();
        let free = state.members.get(&machine).filter(|_| !state.busy.contains(&machine));
        let Some(node) = free.copied() else { return false };
        (node, state.gone.clone())
    };
    let stays = |voter: &&NodeId| **voter != node && !gone.contains(*voter);
    let survives = |voters: &Vec<NodeId>| voters.iter().filter(stays).count() > voters.len() / 2;
    let is_safe = |partition: Partition| {
        let membership = Probe::new(partition).membership();
        membership.is_none_or(|membership| membership.voters.iter().all(survives))
    };
    // A dead node may have the membership that counts.
    let logs: Option<Vec<Log>> = run.machines().into_iter().map(|machine| run.cluster.log(machine)).collect();
    let may_lose = logs.is_some_and(|logs| logs.iter().flat_map(Log::partitions).all(is_safe));
    may_lose && run.state().busy.insert(machine)
}

/// Gives the topic another number of replicas.
async fn alter(run: &Arc<Run>, choice: u64) -> bool {
    let topic = run.machines().into_iter().find_map(|machine| run.cluster.log(machine)?.topic(TOPIC));
    let most = run.machines().len().min(5) as u32;
    let others = (LEAST_REPLICAS..=most).filter(|count| topic.as_ref().is_some_and(|now| now.replication != *count));
    let others: Vec<u32> = others.collect();
    let Some(count) = others.get(choice as usize % others.len().max(1)).copied() else { return false };
    let request = move |log: Log| async move { log.set_replication(TOPIC, count).await.map(drop) };
    ask(run, None, request).await.accepted
}

/// Sends a request to one member after the other until one accepts it. `besides` is not asked.
async fn ask<F>(run: &Arc<Run>, besides: Option<NodeId>, request: impl Fn(Log) -> F + Send + Sync) -> RequestOutcome
where
    F: Future<Output = Result<(), LogError>> + Send + 'static,
{
    let until = SAFETY.min(run.now() + OPERATOR_TIMEOUT);
    let mut turn = 0;
    let mut certain = true;
    loop {
        let mut machines = run.machines();
        machines.retain(|machine| Some(*machine) != besides);
        match run.call(machines[turn % machines.len()], &request).await {
            CallOutcome::Answered(Ok(())) => return RequestOutcome { accepted: true, certain },
            CallOutcome::Answered(Err(LogError::UnknownOutcome(_))) | CallOutcome::Lost => certain = false,
            CallOutcome::Answered(Err(error)) => run.sim().trace(format_args!("refused: {error}")),
            CallOutcome::NotRunning => {}
        }
        if run.now() > until {
            return RequestOutcome { accepted: false, certain };
        }
        turn += 1;
        run.sim().sleep(RETRY_PAUSE).await;
    }
}

/// Waits until all replicas are where the map wants them, and nothing moves any more. Nodes that have left come back,
/// and must halt again.
pub(super) async fn finish(run: &Arc<Run>, watch: &mut Watch) -> CheckResult {
    let removed = run.state().removed.clone();
    for machine in removed {
        let started = run.cluster.restart(machine).await.map(drop);
        run.sim().trace(format_args!("the node of machine {machine} has left, and is started: {started:?}"));
    }
    // A leader does not hand over to a node with a wrong clock.
    run.machines().into_iter().for_each(|machine| run.sim().synchronize_clock(machine));
    let deadline = run.now() + MOVE_TIMEOUT;
    let mut still_since = None;
    loop {
        match find_unfinished(run) {
            Some(what) if run.now() > deadline => {
                let moves = describe_moves(&run.cluster);
                let what = format_args!("after {MOVE_TIMEOUT:?} without faults: {what}{moves}");
                return Err(Violation::new(Invariant::Members, what));
            }
            Some(_) => still_since = None,
            None if run.now() >= *still_since.get_or_insert(run.now()) + SETTLED_FOR => return Ok(()),
            None => {}
        }
        for _ in 0..50 {
            advance(run, watch).await?;
        }
    }
}

/// A line for each unfinished move, as each running node reports it.
pub(crate) fn describe_moves(cluster: &SimCluster) -> String {
    let logs = cluster.running().into_iter().filter_map(|machine| cluster.log(machine));
    let lines =
        logs.flat_map(|log| log.moves().into_iter().map(move |found| format!("\n  node {}: {found:?}", log.node())));
    lines.collect()
}

/// Finds a change that is not complete. `None`: the members are those that joined and did not leave, and each has the
/// replicas that the map gives it.
fn find_unfinished(run: &Run) -> Option<String> {
    let (members, removed) = {
        let state = run.state();
        (state.members.clone(), state.removed.clone())
    };
    let runs = |machine: &NodeId| !matches!(run.sim().halted(*machine), Some(Halt::Removed(_)));
    if let Some(machine) = removed.into_iter().find(runs) {
        return Some(format!("the node of machine {machine} has left, but did not halt because of that"));
    }
    let mut nodes: Vec<NodeId> = members.values().copied().collect();
    nodes.sort_unstable();
    members.keys().find_map(|machine| match run.cluster.log(*machine) {
        Some(log) => find_move(&log, &nodes).map(|what| format!("{what}, according to node {}", log.node())),
        None => Some(format!("machine {machine} is down")),
    })
}

/// Finds a member that departs, or a partition that has to move, as one node sees it.
fn find_move(log: &Log, nodes: &[NodeId]) -> Option<String> {
    let members = log.members();
    if let Some(member) = members.iter().find(|member| !matches!(member.state, MemberState::Active)) {
        return Some(format!("node {} has not left yet", member.address.id));
    }
    let known: Vec<NodeId> = members.iter().map(|member| member.address.id).collect();
    if known != nodes {
        return Some(format!("the members are {known:?}, not {nodes:?}"));
    }
    let pending = log.pending_moves();
    let moves = log.moves().len();
    if pending + moves > 0 {
        return Some(format!("{pending} partitions have to move, and {moves} are moving"));
    }
    log.partitions().into_iter().find_map(|partition| find_misplaced(log, partition, nodes))
}

/// Compares the voters of a partition with the map.
fn find_misplaced(log: &Log, partition: Partition, nodes: &[NodeId]) -> Option<String> {
    let (id, name) = (partition.id(), partition.name());
    let mut planned = nodes.to_vec();
    if id == PartitionId::CLUSTER {
        let members = log.members();
        planned.retain(|node| members.iter().any(|member| member.address.id == *node && member.is_voter));
        if planned.len() != nodes.len().min(MAX_VOTERS as usize) {
            return Some(format!("{name} has the voters {planned:?}, of the members {nodes:?}"));
        }
    } else {
        // A partition of a deleted topic is about to be closed.
        let topic = log.topics().into_iter().find(|topic| topic.id == id.topic())?;
        planned = topic.partitions.get(id.partition() as usize)?.clone();
        if planned.len() != topic.replication as usize {
            return Some(format!("{name} has the replicas {planned:?}, but {} are wanted", topic.replication));
        }
    }
    planned.sort_unstable();
    let voters = Probe::new(partition).membership().map(|membership| membership.voters).unwrap_or_default();
    (voters != std::slice::from_ref(&planned)).then(|| format!("{name} has the voters {voters:?}, not {planned:?}"))
}
