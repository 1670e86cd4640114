//! Executes the faults of a plan, and checks that each had an effect.
use super::{
    plan::{Fault, FaultKind},
    run::Run,
    stale_batches,
    tally::Event,
};
use corduroy_log::{
    Log, NodeId,
    testing::{LinkStats, NodeStats, Probe, SimConfig},
};
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);
/// All machines. The last one joins the cluster in some runs.
pub(super) const MACHINES: [NodeId; 4] = [1, 2, 3, 4];
/// Maximum time until a node under load reaches a write.
const WRITES: Duration = Duration::from_secs(10);
/// Time until the nodes have enough readings of corrected clocks.
const CLOCKS_AGREE: Duration = Duration::from_secs(4);
const HOUR: i64 = 3_600_000_000;

/// Executes a fault. Afterwards all nodes run without faults.
pub(super) async fn inject(run: &Run, fault: &Fault) -> Result<(), String> {
    let (sim, shop) = (run.sim().clone(), &run.shop);
    let (topic, partition) = fault.leads;
    let node = shop.logs().await_leader(topic, partition).await;
    let others = run.nodes().into_iter().filter(move |other| *other != node);
    sim.trace(format_args!("{:?} of node {node}, which leads {topic}/{partition}", fault.kind));
    let (lasts, detail) = (fault.lasts, fault.detail);
    let before = FaultEffects::of(run, node);
    match fault.kind {
        FaultKind::Kill => {
            wait_for_commands(run).await;
            shop.kill(node);
            sim.sleep(lasts).await;
            restart(run, node).await;
        }
        FaultKind::KillAtWrite | FaultKind::PowerCut => {
            wait_for_commands(run).await;
            let write = 1 + detail % 40;
            match fault.kind {
                FaultKind::PowerCut => sim.power_cut_at(node, write),
                _ => sim.kill_at(node, write),
            }
            let deadline = sim.elapsed() + WRITES;
            while sim.is_alive(node) && sim.elapsed() < deadline {
                sim.sleep(MS).await;
            }
            sim.sleep(lasts).await;
            restart(run, node).await;
        }
        FaultKind::PowerCutOfAll => {
            wait_for_commands(run).await;
            power_off(run).await;
        }
        FaultKind::Cut => {
            others.clone().for_each(|other| sim.cut(node, other));
            sim.sleep(lasts).await;
            others.for_each(|other| sim.heal(node, other));
        }
        FaultKind::Mute => {
            others.clone().for_each(|other| sim.cut_one_way(node, other));
            sim.sleep(lasts).await;
            others.for_each(|other| sim.heal_one_way(node, other));
        }
        FaultKind::Pause => {
            shop.pause(node);
            sim.sleep(lasts).await;
            shop.resume(node);
        }
        FaultKind::WrongClock => {
            // The node leads with a wrong clock, and may do so again after the restart.
            sim.set_clock_offset(node, clock_error_micros(detail));
            sim.sleep(lasts).await;
            shop.kill(node);
            sim.sleep(lasts / 2).await;
            restart(run, node).await;
        }
        FaultKind::JumpingClock => {
            for jump in 0..4 {
                sim.set_clock_offset(node, clock_error_micros(detail + jump));
                sim.sleep(lasts / 4).await;
            }
        }
        FaultKind::Drift => {
            sim.set_clock_rate(node, if detail.is_multiple_of(2) { 500 } else { 2000 });
            sim.sleep(lasts).await;
            sim.set_clock_rate(node, 1000);
        }
        FaultKind::SlowDisk => {
            sim.set_sync_delay(node, 30 * MS..=120 * MS);
            sim.sleep(lasts).await;
            sim.set_sync_delay(node, SimConfig::default().sync_delay);
        }
        FaultKind::StaleBatches => stale_batches::propose(run, topic, partition).await?,
        FaultKind::Unsynced => unsynced(run, node, fault).await,
        FaultKind::QuorumLoss => lose_quorum(run, node, fault).await,
    }
    // A node that has left the cluster meanwhile may have noticed nothing.
    let had_effect = before.has_effect(run, node, fault.kind) || !run.nodes().contains(&node);
    run.check(had_effect, || format!("{:?} of node {node} had no effect, so the run proves nothing", fault.kind));
    run.record(Event::Fault(fault.kind));
    run.result()
}

/// A leader is cut off from the third node, and sends entries to a follower with a slow disk. The follower loses them
/// in a power cut. Then it continues with the third node, without the old leader and these entries.
async fn unsynced(run: &Run, leader: NodeId, fault: &Fault) {
    let (sim, shop) = (run.sim(), &run.shop);
    let others = other_nodes(run, leader, fault);
    let (slow, third) = (others[0], others[1]);
    sim.cut(leader, third);
    sim.set_sync_delay(slow, 300 * MS..=500 * MS);
    sim.sleep(MS * (30 + (fault.detail / 2) as u32 % 150)).await;
    wait_for_commands(run).await;
    let deadline = sim.elapsed() + WRITES;
    while !has_unsynced(run, slow) && sim.elapsed() < deadline {
        sim.sleep(MS).await;
    }
    shop.power_cut(slow);
    sim.cut(leader, slow);
    sim.set_sync_delay(slow, SimConfig::default().sync_delay);
    sim.sleep(100 * MS).await;
    restart(run, slow).await;
    sim.sleep(2000 * MS).await;
    sim.heal(leader, third);
    sim.heal(leader, slow);
}

/// Whether a node has entries that a power cut may lose.
fn has_unsynced(run: &Run, node: NodeId) -> bool {
    let log = run.shop.logs().log(node);
    let mut probes = log.iter().flat_map(Log::partitions).map(Probe::new);
    probes.any(|probe| probe.last() != probe.last_durable())
}

/// Cuts all links and heals them one after the other, several times. A leader with the longest log continues to lead
/// with the first follower that it reaches. Slow disks delay the commit of its batches in flight.
async fn lose_quorum(run: &Run, leader: NodeId, fault: &Fault) {
    let sim = run.sim();
    let nodes = [vec![leader], other_nodes(run, leader, fault)].concat();
    let links = nodes.iter().enumerate().flat_map(|(at, a)| nodes[at + 1..].iter().map(move |b| (*a, *b)));
    let links: Vec<(NodeId, NodeId)> = links.collect();
    for round in 1..=3 {
        wait_for_commands(run).await;
        links.iter().for_each(|(a, b)| sim.cut(*a, *b));
        sim.sleep(fault.lasts).await;
        nodes.iter().for_each(|node| sim.set_sync_delay(*node, 100 * MS..=400 * MS));
        for (a, b) in &links {
            sim.heal(*a, *b);
            sim.sleep(MS * (fault.detail / round % 300) as u32).await;
        }
        sim.sleep(300 * MS).await;
        nodes.iter().for_each(|node| sim.set_sync_delay(*node, SimConfig::default().sync_delay));
    }
}

/// The other nodes. Those with a replica of the leader's partition are first, in an order drawn from the seed.
fn other_nodes(run: &Run, leader: NodeId, fault: &Fault) -> Vec<NodeId> {
    let (topic, partition) = fault.leads;
    let placed = run.shop.logs().log(leader).and_then(|log| log.leader_and_replicas(topic, partition).ok());
    let replicas = placed.map(|(_, replicas)| replicas).unwrap_or_default();
    let mut others = run.nodes();
    others.retain(|node| *node != leader);
    others.sort_by_key(|node| !replicas.contains(node));
    if !fault.detail.is_multiple_of(2) {
        others.swap(0, 1);
    }
    others
}

/// Cuts the power of all nodes, and restarts them.
pub(super) async fn power_off(run: &Run) {
    let nodes = run.nodes();
    nodes.iter().for_each(|node| run.shop.power_cut(*node));
    run.sim().sleep(100 * MS).await;
    for node in nodes {
        restart(run, node).await;
    }
}

async fn restart(run: &Run, node: NodeId) {
    // The node may have died by itself. The cluster must know that it is dead.
    run.shop.kill(node);
    run.shop.restart(node).await;
    run.sim().sleep(MS).await;
    let log = run.shop.logs().log(node);
    let restored =
        log.iter().flat_map(Log::partitions).filter(|partition| Probe::new(partition.clone()).restored().is_some());
    run.record_many(Event::Restored, restored.count() as u64);
}

/// Waits until commands are in flight, because a crash that interrupts nothing tests nothing.
async fn wait_for_commands(run: &Run) {
    let deadline = run.sim().elapsed() + WRITES;
    while run.in_flight() == 0 && run.sim().elapsed() < deadline {
        run.sim().sleep(MS).await;
    }
    if run.in_flight() > 0 {
        run.record(Event::Interrupted);
    }
}

/// Corrects the clocks if several are wrong, and services have stopped because no majority agrees. They need to tolerate only
/// one wrong clock.
pub(super) async fn end_dispute_of_clocks(run: &Run, faults: &[Fault]) {
    let wrong = faults.iter().filter(|fault| matches!(fault.kind, FaultKind::WrongClock | FaultKind::JumpingClock));
    let is_disputed = |node: &NodeId| run.shop.logs().log(*node).is_some_and(|log| log.time().is_disputed);
    if wrong.count() < 2 || !run.nodes().iter().any(is_disputed) {
        return;
    }

    run.nodes().into_iter().for_each(|node| run.sim().synchronize_clock(node));
    run.sim().sleep(CLOCKS_AGREE).await;
    run.shop.ready().await;
}

/// An error of up to two hours for a wall clock. With an error of days, idempotency keys would expire.
fn clock_error_micros(detail: u64) -> i64 {
    let ahead = detail.is_multiple_of(2);
    let off = (detail % 7 + 1) as i64 * HOUR / 4;
    if ahead { off } else { -off }
}

/// Counters of the simulated world for a node and its links.
struct FaultEffects {
    deaths: u64,
    /// Nodes that died during the write chosen by the fault.
    interrupted: u64,
    /// Unsynced sectors that were lost in power cuts of any node.
    unsynced: u64,
    held_back: u64,
    wrong_clock_reads: u64,
    drifted_clock_reads: u64,
    slow_syncs: u64,
    /// Slow syncs of all nodes.
    all_slow_syncs: u64,
    cut: u64,
    fenced: u64,
}

impl FaultEffects {
    fn of(run: &Run, node: NodeId) -> Self {
        let stats = run.sim().node_stats(node);
        let all = |of: fn(NodeStats) -> u64| MACHINES.into_iter().map(|node| of(run.sim().node_stats(node))).sum();
        let of = |LinkStats { held, unanswered, .. }: LinkStats| held + unanswered;
        let links = MACHINES.into_iter().flat_map(|other| [(node, other), (other, node)]).filter(|(a, b)| a != b);
        FaultEffects {
            deaths: all(|stats| stats.deaths),
            interrupted: all(|stats| stats.deaths_at_operations),
            unsynced: all(|stats| stats.unsynced_sectors),
            held_back: stats.held_back,
            wrong_clock_reads: stats.wrong_clock_reads,
            drifted_clock_reads: stats.drifted_clock_reads,
            slow_syncs: stats.slow_syncs,
            all_slow_syncs: all(|stats| stats.slow_syncs),
            cut: links.map(|(from, to)| of(run.sim().link_stats(from, to))).sum(),
            fenced: run.tally().of(Event::Fenced),
        }
    }

    /// Whether a fault of this kind has had an effect since these counters were read.
    fn has_effect(&self, run: &Run, node: NodeId, kind: FaultKind) -> bool {
        let now = FaultEffects::of(run, node);
        match kind {
            FaultKind::Kill => now.deaths > self.deaths,
            FaultKind::KillAtWrite | FaultKind::PowerCut => now.interrupted > self.interrupted,
            FaultKind::PowerCutOfAll => now.deaths >= self.deaths + 3,
            FaultKind::Cut | FaultKind::Mute => now.cut > self.cut,
            FaultKind::Pause => now.held_back > self.held_back,
            FaultKind::WrongClock | FaultKind::JumpingClock => now.wrong_clock_reads > self.wrong_clock_reads,
            FaultKind::Drift => now.drifted_clock_reads > self.drifted_clock_reads,
            FaultKind::SlowDisk => now.slow_syncs > self.slow_syncs,
            FaultKind::StaleBatches => now.fenced > self.fenced,
            FaultKind::Unsynced => now.unsynced > self.unsynced && now.cut > self.cut,
            FaultKind::QuorumLoss => now.cut > self.cut && now.all_slow_syncs > self.all_slow_syncs,
        }
    }
}
