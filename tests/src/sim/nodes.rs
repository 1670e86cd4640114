//! Restarts and halts nodes for faults, and checks the result.
use super::{damage, plan::SAFETY, run::Run, tally::Event, violation::Invariant};
use corduroy_log::{Halt, NodeId, OpenError, testing::SimStartError};
use std::{sync::Arc, time::Duration};

/// Starts a dead node after some time.
pub(super) async fn restart_after(run: &Arc<Run>, node: NodeId, after: Duration) {
    if run.sim().is_alive(node) {
        run.fail(Invariant::FaultsWork, format_args!("node {node} is alive, but the fault should have killed it"));
    }
    run.sim().sleep(after).await;
    start(run, node).await;
}

/// Starts a node. This may only fail because of another crash, or a disk that was told to fail.
pub(super) async fn start(run: &Arc<Run>, node: NodeId) {
    const ATTEMPTS: u32 = 5;
    /// The runtime takes 100,000 polls at one instant for a busy loop. The connections of 64 nodes need more.
    const STARTS_PER_INSTANT: NodeId = 16;
    if node > STARTS_PER_INSTANT {
        run.sim().sleep(Duration::from_micros(node)).await;
    }
    for _ in 0..ATTEMPTS {
        {
            let state = run.state();
            // The node may have left the cluster while it was down.
            if state.is_lost(node) || !state.members.contains_key(&node) {
                return;
            }
        }
        let damaged = run.state().is_damaged(node).then(|| run.sim().copy_disk(node));
        match run.cluster.restart(node).await {
            Ok(_) if run.sim().is_alive(node) => {
                return run.state().tally.note(Event::DamageOpened, u64::from(damaged.is_some()));
            }
            Ok(_) | Err(SimStartError::Died) => {}
            Err(SimStartError::Open(OpenError::Halt(Halt::DiskFailed(_)))) if run.state().may_halt.contains(&node) => {}
            Err(error) => {
                return match (error, damaged) {
                    (SimStartError::Open(OpenError::Halt(halt)), Some(before)) => {
                        damage::check_refusal(run, node, &halt, Some(&before));
                    }
                    (error, _) => run.fail(Invariant::Start, format_args!("node {node} cannot start: {error}")),
                };
            }
        }
        run.sim().sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until a node with a failed disk halts, checks the reason, repairs the disk and starts the node.
pub(super) async fn wait_for_halt(run: &Arc<Run>, node: NodeId, lasts: Duration) {
    run.state().may_halt.insert(node);
    let deadline = run.now() + Duration::from_secs(5).max(lasts);
    while run.sim().is_alive(node) && run.now() < deadline.min(SAFETY) {
        run.sim().sleep(Duration::from_millis(5)).await;
    }
    match run.sim().halted(node) {
        // The invariants check whether it could be removed.
        Some(Halt::DiskFailed(_) | Halt::Removed(_)) => {}
        Some(other) => {
            let what =
                format_args!("node {node} should have halted because of its disk, but halted because of: {other}");
            run.fail(Invariant::Halts, what);
        }
        // Another fault may have killed it first, or there was nothing to write.
        None => run.cluster.kill(node),
    }
    run.sim().sleep(lasts).await;
    run.sim().clear_disk_faults(node);
    start(run, node).await;
    run.state().may_halt.remove(&node);
}
