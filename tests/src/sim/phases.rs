//! The phases of a run: faults, a majority that must make progress, then recovery of all nodes.
use super::{
    backup,
    clients::Client,
    faults, members, nodes,
    plan::{NonCoreState, Plan, SAFETY},
    retention,
    run::{IDLE_NUMBER, IDLE_TOPIC, Run, TOPIC},
    tally::Event,
    verdict::TIME_FOR_CHECKPOINTS,
    violation::{CheckResult, Invariant, Violation},
    watch::Watch,
};
use corduroy_log::{LogError, NodeId, testing::SimLink, world};
use std::{path::Path, sync::Arc, time::Duration};

/// Interval between checks of the invariants.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// Interval between checks of the disks.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// Time within which a healed majority must serve.
const RECOVERY: Duration = Duration::from_secs(15);
const RECOVERS: (Duration, Invariant) = (RECOVERY, Invariant::Liveness);
/// Time within which a started node must run its partitions.
const OPENS: (Duration, Invariant) = (Duration::from_secs(20), Invariant::Damage);
/// Time within which all replicas must agree after all nodes have recovered.
const SETTLES: (Duration, Invariant) = (Duration::from_secs(30), Invariant::Settling);

/// The safety phase: clients work while faults happen, and no invariant may break.
pub(super) async fn safety(run: &Arc<Run>, plan: &Plan, watch: &mut Watch) -> CheckResult {
    let last = plan.operations.iter().map(|operation| operation.client).max().map_or(0, |client| client + 1);
    let clients: Vec<_> = (0..last)
        .map(|number| {
            let own = plan.operations.iter().filter(|operation| operation.client == number).copied().collect();
            world::spawn(Client::new(run, number).work(own))
        })
        .collect();
    let faults: Vec<_> = plan.faults.iter().map(|fault| world::spawn(faults::inflict(run.clone(), *fault))).collect();
    let changes = plan.changes.clone();
    let operator = (!changes.is_empty()).then(|| world::spawn(members::change(run.clone(), changes)));
    let retaining = run.settings.has_retention.then(|| world::spawn(retention::work(run.clone())));
    let backing_up = backup::is_planned(run).then(|| world::spawn(backup::work(run.clone())));
    let mut read_disks = DISK_CHECK_INTERVAL;
    while run.now() < SAFETY {
        advance(run, watch).await?;
        if run.now() >= read_disks {
            watch.read_disks();
            read_disks += DISK_CHECK_INTERVAL;
        }
    }
    if backing_up.is_some() {
        backup::stop(run);
    }
    // Tasks that still run end by themselves, because all of their waits are bounded.
    for task in faults.into_iter().chain(clients).chain(operator).chain(retaining).chain(backing_up) {
        let mut task = std::pin::pin!(task);
        while world::timeout(CHECK_INTERVAL, &mut task).await.is_err() {
            advance(run, watch).await?;
        }
    }
    Ok(())
}

/// Lets some time pass, and checks the invariants.
pub(super) async fn advance(run: &Arc<Run>, watch: &mut Watch) -> CheckResult {
    run.sim().sleep(CHECK_INTERVAL).await;
    watch.check();
    run.failure().map_or(Ok(()), Err)
}

/// Waits until `missing` returns `None`, and checks the invariants meanwhile.
async fn wait_until(
    run: &Arc<Run>,
    watch: &mut Watch,
    (bound, invariant): (Duration, Invariant),
    what: &str,
    mut missing: impl FnMut() -> Option<String>,
) -> CheckResult {
    let deadline = run.now() + bound;
    while let Some(missing) = missing() {
        if run.now() > deadline {
            return Err(Violation::new(invariant, format_args!("{what}, but after {bound:?}: {missing}")));
        }
        advance(run, watch).await?;
    }
    Ok(())
}

/// The liveness phase: the core is healed and must serve, independent of the other nodes.
pub(super) async fn liveness(run: &Arc<Run>, plan: &Plan, watch: &mut Watch) -> CheckResult {
    let (sim, cluster) = (run.sim(), &run.cluster);
    let core = if run.settings.spares > 0 { run.machines() } else { plan.core.clone() };
    let outside: Vec<NodeId> = run.machines().into_iter().filter(|node| !core.contains(node)).collect();
    sim.trace(format_args!("liveness: core {core:?}, {outside:?} {:?}", plan.outside));
    heal(run);
    for node in run.machines() {
        if outside.contains(&node) {
            set_node_state(run, node, plan.outside).await;
        } else if cluster.log(node).is_none() {
            nodes::start(run, node).await;
        }
    }
    let healed = run.now();
    let partitions = all_partitions(run);
    let led = || {
        partitions.iter().find_map(|(name, _, partition)| {
            // If the other nodes work, any of them may lead.
            let may_lead = |leader: NodeId| plan.outside == NonCoreState::Healed || core.contains(&leader);
            let led = cluster.leader(name, *partition).is_some_and(may_lead);
            (!led).then(|| format!("{name}/{partition} has no leader"))
        })
    };
    wait_until(run, watch, RECOVERS, "a majority is healed, so every partition must be led", led).await?;
    let mut client = Client::new(run, u32::MAX);
    // Two calls to a suspended node would use up all the time. Finding the leader is not tested here.
    if plan.outside == NonCoreState::Paused {
        client.avoided = outside;
    }
    for (name, topic, partition) in &partitions {
        let deadline = healed + RECOVERY;
        if let Some(leader) = cluster.leader(name, *partition) {
            client.set_route(name, *partition, leader);
        }
        let writing = async {
            while !client.append(name, *topic, *partition, 1, 30).await {
                if run.now() > deadline {
                    let what = "accepts no append although a majority is healed,";
                    let what = format_args!("{name}/{partition} {what} for {RECOVERY:?}");
                    return Err(Violation::new(Invariant::Liveness, what));
                }
                // A leader without a majority answers at once. Without a pause, no time would pass in which it could be replaced.
                run.sim().sleep(CHECK_INTERVAL).await;
            }
            Ok(())
        };
        let mut writing = std::pin::pin!(writing);
        loop {
            match world::timeout(CHECK_INTERVAL, &mut writing).await {
                Ok(written) => break written?,
                Err(_) => advance(run, watch).await?,
            }
        }
    }
    let calls = || {
        let state = run.state();
        let open = state.open_calls.iter().find(|(node, calls)| core.contains(node) && **calls > 0);
        open.map(|(node, calls)| format!("{calls} calls to node {node} are open"))
    };
    wait_until(run, watch, RECOVERS, "every call must be answered", calls).await?;
    wait_until(run, watch, RECOVERS, "the replicas of the core must agree", || find_difference(run, &core)).await?;
    let unready = || {
        let checks = core.iter().filter_map(|node| Some((node, cluster.log(*node)?.readiness())));
        let mut unready =
            checks.flat_map(|(node, checks)| checks.into_iter().filter(|c| !c.ok).map(move |c| (node, c)));
        unready.next().map(|(node, check)| format!("{check:?} on node {node}"))
    };
    wait_until(run, watch, RECOVERS, "the core must be ready", unready).await?;
    watch.read_disks();
    run.failure().map_or(Ok(()), Err)
}

/// Heals all links.
fn heal(run: &Run) {
    run.sim().heal_all();
    let nodes = run.machines();
    for (a, b) in nodes.iter().flat_map(|a| nodes.iter().map(move |b| (*a, *b))).filter(|(a, b)| a != b) {
        run.sim().set_link(a, b, SimLink::default());
    }
}

async fn set_node_state(run: &Arc<Run>, node: NodeId, outside: NonCoreState) {
    match outside {
        NonCoreState::Healed if run.cluster.log(node).is_none() => nodes::start(run, node).await,
        NonCoreState::Healed => {}
        NonCoreState::Dead => run.cluster.kill(node),
        NonCoreState::CutOff => {
            for other in run.machines().into_iter().filter(|other| *other != node) {
                run.sim().cut(node, other);
            }
        }
        NonCoreState::Paused => run.cluster.pause(node),
    }
}

/// Name, topic number for the checker, and partition of everything that clients can append to.
pub(super) fn all_partitions(run: &Run) -> Vec<(String, u64, u32)> {
    let of = |name: &str, number: u64, count: u32| (0..count).map(move |p| (name.to_owned(), number, p)).collect();
    let mut all: Vec<(String, u64, u32)> = of(TOPIC, 0, run.settings.partitions);
    all.push((IDLE_TOPIC.to_owned(), IDLE_NUMBER, 0));
    for (name, (number, count)) in &run.state().topics {
        let more: Vec<_> = of(name, *number, *count);
        all.extend(more);
    }
    all
}

/// Finds a partition whose replicas on these nodes have applied different offsets.
fn find_difference(run: &Run, nodes: &[NodeId]) -> Option<String> {
    all_partitions(run).into_iter().find_map(|(name, _, partition)| {
        let mut ends = Vec::new();
        for node in nodes {
            match run.cluster.log(*node)?.partition(&name, partition) {
                Ok(partition) => ends.push((*node, partition.applied_offset())),
                Err(LogError::NotHosted { .. }) => {}
                Err(error) => return Some(error.to_string()),
            }
        }
        let equal = ends.windows(2).all(|pair| pair[0].1 == pair[1].1);
        (!equal).then(|| format!("{name}/{partition} has different applied offsets (by node): {ends:?}"))
    })
}

/// Restarts all nodes and waits until they have caught up. Then cuts the power of all nodes, and checks that everything
/// is still there. A damaged node need not catch up.
pub(super) async fn settle(run: &Arc<Run>, watch: &mut Watch) -> CheckResult {
    let (sim, cluster) = (run.sim(), &run.cluster);
    sim.trace("settling");
    heal(run);
    for node in run.machines() {
        cluster.resume(node);
        if cluster.log(node).is_none() {
            nodes::start(run, node).await;
        }
    }
    let (damaged, well): (Vec<_>, Vec<_>) = run.machines().into_iter().partition(|node| run.state().is_damaged(*node));
    let agree = || missing_node(run, &well).or_else(|| find_difference(run, &well));
    wait_until(run, watch, SETTLES, "all replicas must agree", agree).await?;
    // Perhaps no process has lived long enough for a checkpoint yet.
    let interval = run.settings.timing.checkpoint_interval;
    let deadline = run.now() + if interval <= TIME_FOR_CHECKPOINTS { 2 * TIME_FOR_CHECKPOINTS } else { Duration::ZERO };
    while count_checkpoints(run, &well) == 0 && run.now() < deadline {
        sim.sleep(Duration::from_secs(1)).await;
    }
    let checkpoints = count_checkpoints(run, &well);
    run.state().tally.note(Event::Checkpoint, checkpoints);
    sim.trace("the last power cut");
    for node in run.machines() {
        cluster.power_cut(node);
    }
    for node in &well {
        nodes::start(run, *node).await;
    }
    if run.failure().is_none() {
        cluster.ready().await;
    }
    for node in &damaged {
        nodes::start(run, *node).await;
    }
    wait_until(run, watch, SETTLES, "all replicas must agree", agree).await?;
    let whole = || damaged.iter().find_map(|node| find_unopened(run, *node));
    wait_until(run, watch, OPENS, "a damaged node must run what it has, or halt", whole).await?;
    watch.list_all();
    run.failure().map_or(Ok(()), Err)
}

/// Finds a partition that a live node should run, but does not.
fn find_unopened(run: &Run, node: NodeId) -> Option<String> {
    let log = run.cluster.log(node)?;
    all_partitions(run).into_iter().find_map(|(name, _, partition)| match log.partition(&name, partition) {
        Ok(_) | Err(LogError::NotHosted { .. }) => None,
        // No other node has its damaged entry, which was never committed or is purged there.
        Err(_)
            if log
                .readiness()
                .iter()
                .any(|check| check.name == format!("{name}/{partition}") && check.detail.contains("/data/wal/")) =>
        {
            None
        }
        Err(error) => Some(format!("node {node}: {error}")),
    })
}

/// Counts the checkpoints that the next start can use.
fn count_checkpoints(run: &Run, nodes: &[NodeId]) -> u64 {
    let is_checkpoint = |path: &Path| path.extension().is_some_and(|extension| extension == "ckpt");
    let on = |node: &NodeId| run.sim().durable_image(*node).files().filter(|file| is_checkpoint(file.path)).count();
    nodes.iter().map(on).sum::<usize>() as u64
}

fn missing_node(run: &Run, nodes: &[NodeId]) -> Option<String> {
    nodes.iter().find(|node| run.cluster.log(**node).is_none()).map(|node| format!("node {node} is down"))
}
