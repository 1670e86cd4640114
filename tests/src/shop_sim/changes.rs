//! Changes the cluster while its clients work and faults happen: nodes join and leave, and topics get more or fewer
//! replicas. At the end every partition must be where it belongs.
use super::{plan::ClusterChange, run::Run, tally::Event};
use crate::sim::describe_moves;
use corduroy_log::{Log, Member, MemberState, NodeId};
use std::{sync::Arc, time::Duration};

/// The machine that joins.
const JOINING: NodeId = 4;
/// Pause between two looks at the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time until all partitions have moved, after the last fault.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Makes changes, one after the other.
pub(super) async fn make(run: Arc<Run>, changes: Vec<ClusterChange>) {
    for change in changes {
        run.sim().trace(format_args!("change of the cluster: {change:?}"));
        while !advance(&run, change).await {
            run.sim().sleep(POLL_INTERVAL).await;
        }
        run.record(event_of(change));
    }
}

fn event_of(change: ClusterChange) -> Event {
    match change {
        ClusterChange::Join => Event::Joined,
        ClusterChange::Remove(_) => Event::Removed,
        ClusterChange::Replicate(..) => Event::Replicated,
    }
}

/// Asks for a change, unless that was done before. Returns whether it is complete.
async fn advance(run: &Run, change: ClusterChange) -> bool {
    let logs = run.shop.logs();
    match change {
        ClusterChange::Join => {
            // If it died, it may be a member all the same. The fault that killed it restarts it.
            let is_member = logs.nodes().contains(&JOINING);
            is_member || (!logs.running().is_empty() && run.shop.join(JOINING).await.is_ok())
        }
        ClusterChange::Remove(node) => {
            let Some(other) = logs.running().into_iter().find(|other| *other != node) else { return false };
            let remove = async move |log: Log| {
                let stays = |member: &Member| member.address.id == node && matches!(member.state, MemberState::Active);
                if log.members().iter().any(stays) {
                    // A fault may prevent it. Then the next call asks again.
                    log.remove_node(node).await.ok();
                }
            };
            logs.on(other, remove).await.ok();
            !run.nodes().contains(&node)
        }
        ClusterChange::Replicate(name, replication) => {
            let Some(node) = logs.running().first().copied() else { return false };
            let alter = async move |log: Log| {
                let Some(topic) = log.topic(name) else { return false };
                if topic.replication != replication {
                    log.set_replication(name, replication).await.ok();
                    return false;
                }
                topic.partitions.iter().all(|replicas| replicas.len() == replication as usize)
            };
            logs.on(node, alter).await.is_ok_and(|is_complete| is_complete)
        }
    }
}

/// Waits until all changes are complete and no partition has to move any more.
pub(super) async fn finish(run: &Run, changes: &[ClusterChange]) -> Result<(), String> {
    if !changes.is_empty() {
        // A leader does not hand over to a node with a wrong clock.
        run.nodes().into_iter().for_each(|node| run.sim().synchronize_clock(node));
    }
    let deadline = run.sim().elapsed() + TIMEOUT;
    loop {
        let tally = run.tally();
        let logs = run.shop.logs();
        let made = tally.of(Event::Joined) + tally.of(Event::Removed) + tally.of(Event::Replicated);
        let pending: usize = logs.running().into_iter().filter_map(|node| Some(logs.log(node)?.pending_moves())).sum();
        if made == changes.len() as u64 && pending == 0 {
            return Ok(());
        }
        if run.sim().elapsed() > deadline {
            let moves = describe_moves(logs);
            return Err(format!("only {made} of the changes {changes:?} are complete{moves}"));
        }
        run.sim().sleep(POLL_INTERVAL).await;
    }
}
