//! Backs the cluster up under load and faults, and restores it at the end. Checkouts that were in progress must end in
//! the new cluster, and its books must be balanced.
use super::{DEADLINES, checkout, run::Run, tally::Event};
use corduroy_log::{NodeId, backup::RestoreSource, testing::SimCluster};
use std::{sync::Arc, time::Duration};

/// The machine with the backup. No fault affects it.
const MACHINE: NodeId = 20;
/// Pause after a backup.
const PAUSE: Duration = Duration::from_secs(2);

/// Brings the backup up to date again and again. The last one that it completes ends while the clients work.
pub(super) async fn work(run: Arc<Run>) {
    while !run.is_over() {
        match run.shop.logs().back_up(MACHINE).await {
            Ok(_) => run.record(Event::BackedUp),
            Err(_) if run.is_over() => {}
            Err(error) => run.fail(format_args!("the backup failed: {error}")),
        }
        run.sim().sleep(PAUSE).await;
    }
}

/// Cuts the power of the backup's machine.
pub(super) fn stop(run: &Run) {
    run.sim().power_cut(MACHINE);
}

/// Ends the cluster, restores the backup, and checks the new cluster.
pub(super) async fn check(run: &Run, has_checkout: bool) -> Result<(), String> {
    if run.tally().of(Event::BackedUp) == 0 {
        return Ok(());
    }
    let logs = run.shop.logs();
    logs.running().into_iter().for_each(|node| logs.kill(node));
    let restored = logs.restore(MACHINE, RestoreSource::Backup(SimCluster::BACKUP_DIR.into()), &[]).await;
    let restored = restored.map_err(|error| format!("the restore failed: {error}"))?;
    run.record_many(Event::LeftOut, restored.summary.left_out);
    let shop = run.shop.start_restored(restored.cluster).await;
    shop.logs().resume_cluster().await;
    run.sim().sleep(DEADLINES).await;
    if let Some(halt) = run.sim().halted(MACHINE) {
        return Err(format!("the restored node halts: {halt}"));
    }
    shop.rest().await;
    if has_checkout && let Some(error) = checkout::books(&shop, MACHINE).await.error() {
        return Err(format!("in the restored cluster {error}"));
    }
    Ok(())
}
