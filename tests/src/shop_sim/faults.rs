//! Executes the faults of a plan, and checks that each had an effect.
use super::{plan::PlannedFault, run::Run, tally::Event};
use corduroy_log::{
    Log, NodeId,
    testing::{LinkStats, NodeStats, Probe},
};
use corduroy_runtime::testing::{
    SimServices,
    faults::{Fault, FaultKind, FaultTarget, WRITE_TIMEOUT},
};
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);
/// All machines. The last one joins the cluster in some runs.
pub(super) const MACHINES: [NodeId; 4] = [1, 2, 3, 4];
/// Time until the nodes have enough readings of corrected clocks.
const CLOCKS_AGREE: Duration = Duration::from_secs(4);

/// Executes a fault. Afterwards all nodes run without faults.
pub(super) async fn inject(run: &Run, fault: &Fault) -> Result<(), String> {
    let Fault { kind, topic, partition, .. } = *fault;
    let node = run.shop.logs().await_leader(topic, partition).await;
    run.sim().trace(format_args!("{kind:?} of node {node}, which leads {topic}/{partition}"));

    let before = FaultEffects::of(run, node);
    fault.inject(run, node).await;

    // A node that has left the cluster meanwhile may have noticed nothing.
    let had_effect = before.has_effect(run, node, kind) || !run.nodes().contains(&node);
    run.check(had_effect, || format!("{kind:?} of node {node} had no effect, so the run proves nothing"));
    run.record(Event::Fault(kind));
    run.result()
}

impl FaultTarget for Run {
    fn cluster(&self) -> &SimServices {
        &self.shop
    }

    fn nodes(&self) -> Vec<NodeId> {
        Run::nodes(self)
    }

    async fn restart(&self, node: NodeId) {
        // The node may have died by itself. The cluster must know that it is dead.
        self.shop.kill(node);
        self.shop.restart(node).await;
        self.sim().sleep(MS).await;

        let log = self.shop.logs().log(node);
        let probes = log.iter().flat_map(Log::partitions).map(Probe::new);
        self.record_many(Event::Restored, probes.filter(|probe| probe.restored().is_some()).count() as u64);
    }

    fn set_clock_error(&self, node: NodeId, micros: i64) {
        self.sim().set_clock_offset(node, micros);
    }

    async fn wait_for_commands(&self) {
        let deadline = self.sim().elapsed() + WRITE_TIMEOUT;
        while self.in_flight() == 0 && self.sim().elapsed() < deadline {
            self.sim().sleep(MS).await;
        }
        if self.in_flight() > 0 {
            self.record(Event::Interrupted);
        }
    }

    fn count_fenced(&self, batches: u64) {
        self.record_many(Event::Fenced, batches);
    }
}

/// Corrects the clocks if several are wrong, and services have stopped because no majority agrees. They need to tolerate only
/// one wrong clock.
pub(super) async fn end_dispute_of_clocks(run: &Run, faults: &[PlannedFault]) {
    let wrong =
        faults.iter().filter(|planned| matches!(planned.fault.kind, FaultKind::WrongClock | FaultKind::JumpingClock));
    let is_disputed = |node: &NodeId| run.shop.logs().log(*node).is_some_and(|log| log.time().is_disputed);
    if wrong.count() < 2 || !run.nodes().iter().any(is_disputed) {
        return;
    }

    run.nodes().into_iter().for_each(|node| run.sim().synchronize_clock(node));
    run.sim().sleep(CLOCKS_AGREE).await;
    run.shop.ready().await;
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
