//! Executes the faults of a plan.
use super::{
    damage,
    effects::{FaultTargets, must_take_effect},
    kind::FaultKind,
    nodes::{restart_after, start, wait_for_halt},
    plan::{Fault, Victim},
    run::{Run, TOPIC},
    tally::Event,
};
use corduroy_log::{
    NodeId,
    testing::{Probe, SimLink},
};
use std::{io, sync::Arc, time::Duration};

/// Time after a fault during which operations may still fail because of leases, elections and reconnects.
pub(super) const AFTERMATH: Duration = Duration::from_secs(5);
/// A leader that is away for this long, without another fault, must be replaced.
const LONG: Duration = Duration::from_secs(3);

/// Waits for the start of the fault, executes it and ends it.
pub(super) async fn inflict(run: Arc<Run>, fault: Fault) {
    run.sleep_until(fault.at).await;
    let Some(victims) = reserve_victims(&run, &fault) else {
        run.sim().trace(format_args!("skipped {fault}: no target is available"));
        run.state().tally.fault_counts_mut(fault.kind).skipped += 1;
        return;
    };
    run.sim().trace(format_args!("begins {fault}: nodes {victims:?}"));
    let began = run.now();
    let window = {
        let mut state = run.state();
        state.windows.push((began, Duration::MAX));
        state.windows.len() - 1
    };
    let targets = FaultTargets::of(&run, &fault, &victims);
    let before = targets.effects(&run, fault.kind);
    // While a member is replaced, the others can be too few for a bridge or a ring.
    let lacks_links = fault.kind.affects_links() && targets.links.is_empty();
    let lively = !lacks_links && targets.can_take_effect(&run);
    let led = (0..run.settings.partitions).any(|partition| run.cluster.leader(TOPIC, partition) == Some(victims[0]));
    let replicas = run.cluster.log(victims[0]).map(|log| log.partitions()).unwrap_or_default();
    let has_load = replicas.iter().any(|replica| replica.info().topic == TOPIC);
    let is_quiet = replicas.into_iter().any(|replica| Probe::new(replica).is_quiet());
    let blackouts = run.state().blackouts;
    run.state().links.extend(&targets.links);
    run_fault(&run, &fault, &victims, &targets).await;
    run.state().release_links(&targets.links);
    for victim in &victims {
        // The victim may be down because another fault cut the power of all nodes.
        if fault.kind.is_exclusive() && run.cluster.log(*victim).is_none() {
            start(&run, *victim).await;
        }
    }
    let is_masked = fault.kind != FaultKind::PowerCutAll && run.state().blackouts > blackouts;
    let lively = lively && !is_masked && targets.can_take_effect(&run);
    let effects = targets.effects(&run, fault.kind) - before;
    run.sim().trace(format_args!("ended {fault}: {effects} effects"));
    let ended = run.now();
    let mut state = run.state();
    let alone = state
        .windows
        .iter()
        .enumerate()
        .all(|(at, (from, to))| at == window || to.saturating_sub(AFTERMATH) < began || *from > ended);
    if led && alone && fault.kind.deposes_leader() && run.settings.nodes > 2 && fault.lasts >= LONG {
        state.tally.note(Event::Deposed, 1);
    }
    let counts = state.tally.fault_counts_mut(fault.kind);
    counts.fired += 1;
    counts.effective += u64::from(effects > 0);
    counts.quiet += u64::from(effects > 0 && is_quiet);
    counts.effects += effects;
    // Without a majority there may be no writes, and a node that has just joined may have no replica yet.
    let has_writes = alone && has_load;
    let expected = lively && (has_writes || !fault.kind.needs_writes()) && must_take_effect(fault.kind, fault.lasts);
    counts.ineffective += u64::from(effects == 0 && expected);
    // Damage is permanent.
    if !fault.kind.is_damage() || effects == 0 {
        // The last slow sync may have just begun.
        let last_sync =
            if fault.kind == FaultKind::SlowDisk { Duration::from_millis(fault.detail) } else { Duration::ZERO };
        state.windows[window].1 = ended + last_sync + AFTERMATH;
    }
    for victim in victims.into_iter().filter(|_| fault.kind.is_exclusive()) {
        state.busy.remove(&victim);
    }
}

/// Reserves the nodes of a fault, so that no other exclusive fault affects them. Returns `None` if none is available.
fn reserve_victims(run: &Run, fault: &Fault) -> Option<Vec<NodeId>> {
    let node = match fault.victim {
        Victim::Node(node) => run.member_near(node),
        Victim::LeaderOf(partition) => run.cluster.leader(TOPIC, partition)?,
    };
    let mut state = run.state();
    let free = |node: &NodeId| !state.busy.contains(node) && run.cluster.log(*node).is_some();
    let victims: Vec<NodeId> = match fault.kind {
        FaultKind::PowerCutAll => state.members.keys().copied().filter(free).collect(),
        // Faults of links and clocks are not exclusive.
        FaultKind::OneWay | FaultKind::Cut | FaultKind::Flap | FaultKind::HalfOpen if fault.detail == node => {
            return None;
        }
        kind if !kind.is_exclusive() => return Some(vec![node]),
        _ => [node].into_iter().filter(free).collect(),
    };
    state.busy.extend(&victims);
    (!victims.is_empty()).then_some(victims)
}

async fn run_fault(run: &Arc<Run>, fault: &Fault, victims: &[NodeId], targets: &FaultTargets) {
    let (sim, cluster) = (run.sim(), &run.cluster);
    let node = victims[0];
    match fault.kind {
        FaultKind::Kill => {
            cluster.kill(node);
            restart_after(run, node, fault.lasts).await;
        }
        FaultKind::PowerCut => {
            cluster.power_cut(node);
            restart_after(run, node, fault.lasts).await;
        }
        FaultKind::PowerCutAll => {
            run.state().blackouts += 1;
            // Also nodes that another fault has killed. That fault restarts them.
            for node in run.machines() {
                cluster.power_cut(node);
            }
            sim.sleep(fault.lasts).await;
            for node in victims {
                start(run, *node).await;
            }
        }
        FaultKind::PowerCutAtOperation => {
            sim.power_cut_at(node, fault.detail);
            sim.sleep(fault.lasts / 2).await;
            // An idle disk does not reach the operation.
            cluster.power_cut(node);
            restart_after(run, node, fault.lasts / 2).await;
        }
        FaultKind::CutInRecovery => {
            cluster.power_cut(node);
            sim.sleep(fault.lasts / 3).await;
            sim.power_cut_at(node, fault.detail);
            let opened = cluster.restart(node).await;
            sim.trace(format_args!("node {node} recovers with the power about to fail: {:?}", opened.map(drop)));
            sim.sleep(fault.lasts / 3).await;
            cluster.power_cut(node);
            restart_after(run, node, fault.lasts / 3).await;
        }
        FaultKind::Pause => {
            cluster.pause(node);
            sim.sleep(fault.lasts).await;
            cluster.resume(node);
        }
        FaultKind::OneWay | FaultKind::Cut | FaultKind::Isolate | FaultKind::Ring | FaultKind::Bridge => {
            cut_links(run, fault.lasts, &targets.links).await;
        }
        FaultKind::Flap => {
            const TIMES: u32 = 6;
            for _ in 0..TIMES {
                cut_links(run, fault.lasts / (2 * TIMES), &targets.links).await;
                sim.sleep(fault.lasts / (2 * TIMES)).await;
            }
        }
        FaultKind::SlowDisk => {
            let slow = Duration::from_millis(fault.detail);
            // A node halts if its disk does not answer for a long time.
            let hangs = slow > run.settings.timing.disk.failed;
            if hangs {
                run.state().may_halt.insert(node);
            }
            sim.set_sync_delay(node, slow / 2..=slow);
            sim.sleep(if hangs { fault.lasts + slow } else { fault.lasts }).await;
            sim.set_sync_delay(node, run.settings.world.sync_delay.clone());
            if hangs {
                // Its last sync may still hang.
                cluster.kill(node);
            }
            if cluster.log(node).is_none() {
                start(run, node).await;
            }
            run.state().may_halt.remove(&node);
        }
        FaultKind::FailSync => {
            sim.fail_next_sync(node, io::ErrorKind::Other);
            wait_for_halt(run, node, fault.lasts).await;
        }
        FaultKind::FailWrite => {
            sim.fail_next_write(node, io::ErrorKind::Other);
            wait_for_halt(run, node, fault.lasts).await;
        }
        FaultKind::Drift => {
            sim.set_clock_rate(node, fault.detail);
            sim.sleep(fault.lasts).await;
            sim.set_clock_rate(node, 1000);
        }
        FaultKind::SlowLinks => {
            let slow = Duration::from_millis(fault.detail);
            degrade_links(run, targets, fault.lasts, SimLink { latency: Some(slow / 20..=slow), ..SimLink::default() })
                .await;
        }
        FaultKind::LossyLinks => {
            degrade_links(run, targets, fault.lasts, SimLink { loss_percent: fault.detail, ..SimLink::default() })
                .await;
        }
        FaultKind::LateRequests => {
            degrade_links(run, targets, fault.lasts, SimLink { late_percent: fault.detail, ..SimLink::default() })
                .await;
        }
        FaultKind::NarrowLinks => {
            let narrow = SimLink { bytes_per_second: Some(fault.detail), ..SimLink::default() };
            degrade_links(run, targets, fault.lasts, narrow).await;
        }
        FaultKind::Resets => {
            const TIMES: u32 = 5;
            for _ in 0..TIMES {
                // Both directions at once.
                for (a, b) in targets.links.iter().filter(|(a, _)| *a == node) {
                    sim.reset(*a, *b);
                }
                sim.sleep(fault.lasts / TIMES).await;
            }
        }
        FaultKind::HalfOpen => {
            sim.half_open(node, fault.detail);
            sim.sleep(fault.lasts).await;
            sim.end_half_open(node, fault.detail);
        }
        FaultKind::HeldEntries => {
            sim.hold_entries(node);
            sim.sleep(fault.lasts).await;
            sim.release_entries(node);
        }
        FaultKind::DiskFull => {
            sim.set_disk_capacity(node, Some(sim.disk_used(node) + fault.detail));
            sim.sleep(fault.lasts).await;
            sim.set_disk_capacity(node, None);
        }
        FaultKind::ReadOnly => {
            sim.set_disk_read_only(node, true);
            wait_for_halt(run, node, fault.lasts).await;
        }
        FaultKind::ClockJump => {
            const THIRTY_DAYS_MILLIS: i64 = 30 * 86_400_000;
            run.state().jumped_clocks.insert(node);
            sim.set_clock_offset(node, (fault.detail as i64 - THIRTY_DAYS_MILLIS) * 1000);
            sim.sleep(fault.lasts).await;
            sim.set_clock_offset(node, 0);
        }
        FaultKind::Damage => {
            cluster.kill(node);
            sim.sleep(fault.lasts / 2).await;
            damage::inflict(run, node, fault.detail);
            restart_after(run, node, fault.lasts / 2).await;
        }
        FaultKind::DamageInUse => {
            damage::inflict(run, node, fault.detail);
            sim.sleep(fault.lasts).await;
        }
    }
}

/// Sets the quality of links for some time. If two such faults overlap, the later one applies, and the first that ends
/// resets the links.
async fn degrade_links(run: &Arc<Run>, targets: &FaultTargets, lasts: Duration, link: SimLink) {
    let set = |link: &SimLink| {
        for (from, to) in &targets.links {
            run.sim().set_link(*from, *to, link.clone());
        }
    };
    set(&link);
    run.sim().sleep(lasts).await;
    set(&SimLink::default());
}

/// Cuts links for some time. A link that is cut by several faults is healed by the last of them.
async fn cut_links(run: &Arc<Run>, lasts: Duration, links: &[(NodeId, NodeId)]) {
    for (from, to) in links {
        *run.state().cuts.entry((*from, *to)).or_default() += 1;
        run.sim().cut_one_way(*from, *to);
    }
    run.sim().sleep(lasts).await;
    for (from, to) in links {
        let mended = {
            let mut state = run.state();
            let count = state.cuts.entry((*from, *to)).or_default();
            *count = count.saturating_sub(1);
            *count == 0
        };
        if mended {
            run.sim().heal_one_way(*from, *to);
        }
    }
}
