//! Backs the cluster up continuously under load and faults, to a store with faults of its own, and restores it at the end. Checkouts that
//! were in progress must end in the new cluster, and its books must be balanced.
use super::{DEADLINES, checkout, run::Run, tally::Event};
use corduroy_log::{
    NodeId,
    backup::{BackupKey, ContinuousBackup, Location, Repository, RestoreSource},
    testing::{SimStore, StoreFault},
};
use std::{sync::Arc, time::Duration};

/// The machine of the restored cluster.
const MACHINE: NodeId = 20;
/// Time between two restore points.
const EVERY: Duration = Duration::from_secs(1);
/// How long they are kept. A run has several full backups, and cleans.
const KEEP: Duration = Duration::from_secs(30);
/// How long the store has each fault, and then none.
const PHASE: Duration = Duration::from_secs(3);

fn repository(store: &SimStore) -> Repository {
    Repository { location: Location::Store(Arc::new(store.clone())), key: BackupKey::from_secret([1; 32]) }
}

/// Runs the backup, and lets its store have one fault after the other.
pub(super) async fn work(run: Arc<Run>, store: SimStore) {
    let backup = run.shop.logs().back_up_continuously(repository(&store), EVERY, KEEP);
    let faults = [StoreFault::LosesResponses, StoreFault::Down, StoreFault::Slow(EVERY / 2), StoreFault::Full];

    let mut as_of = None;
    for fault in faults.into_iter().cycle().flat_map(|fault| [None, Some(fault)]) {
        if run.is_over() {
            break;
        }
        store.set_fault(fault);
        run.sim().sleep(PHASE).await;

        let newest = backup.copier().and_then(|(_, status)| status.as_of);
        if newest > as_of {
            as_of = newest;
            run.record(Event::BackedUp);
        }
    }
    run.record_many(Event::StoreFailed, store.faulty_requests());
}

/// What is stored now, while the clients still work. `None`: no node has reported a restore point so far.
pub(super) fn snapshot(run: &Run, store: &SimStore) -> Option<Repository> {
    let logs = run.shop.logs();
    let backup = ContinuousBackup::new(repository(store), EVERY, KEEP);
    let knows_point = |node| logs.log(node).is_some_and(|log| backup.status(&log).as_of.is_some());
    if run.tally().of(Event::BackedUp) == 0 && !logs.running().into_iter().any(knows_point) {
        return None;
    }

    let copy = SimStore::default();
    store.objects().into_iter().for_each(|(name, content)| copy.set_object(&name, Some(content)));
    Some(repository(&copy))
}

/// Ends the cluster, restores the backup, and checks the new cluster.
pub(super) async fn check(run: &Run, repository: Repository, has_checkout: bool) -> Result<(), String> {
    let logs = run.shop.logs();
    logs.running().into_iter().for_each(|node| logs.kill(node));
    let restored = logs.restore(MACHINE, RestoreSource::Backup(repository.into()), &[]).await;
    let restored = restored.map_err(|error| format!("the restore failed: {error}"))?;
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
