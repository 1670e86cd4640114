//! Backs the cluster up beside all faults and changes of the members, and restores the last backup at the end.
use super::{
    phases::all_partitions,
    run::Run,
    tally::Event,
    verdict::read_all,
    violation::{CheckResult, Invariant, Violation},
};
use crate::checker::Entry;
use corduroy_log::{
    Log, NodeId, Offset,
    backup::{BackupError, RestoreSource},
    testing::SimCluster,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The machine with the backup. No fault affects it.
const MACHINE: NodeId = 20;
/// Pause between two backups.
const PAUSE: Duration = Duration::from_secs(5);

/// The highest applied offset of each partition before the last complete backup began.
pub(super) type BackedUp = BTreeMap<(String, u32), Offset>;

/// Whether a run has backups.
pub(super) fn is_planned(run: &Run) -> bool {
    run.settings.seed.is_multiple_of(3)
}

/// Brings the backup up to date again and again, until the safety phase is over.
pub(super) async fn work(run: Arc<Run>) {
    loop {
        run.sim().sleep(PAUSE).await;
        if run.is_over() {
            return;
        }
        let replicas =
            run.machines().into_iter().filter_map(|node| run.cluster.log(node)).flat_map(|log| log.partitions());
        let mut ends = BackedUp::new();
        for info in replicas.map(|replica| replica.info()) {
            let end = ends.entry((info.topic, info.partition)).or_default();
            *end = info.end.max(*end);
        }
        match run.cluster.back_up(MACHINE).await {
            Ok(_) => {
                let mut state = run.state();
                state.backed_up = Some(ends);
                state.tally.note(Event::BackedUp, 1);
            }
            // Faults may last longer than it waits.
            Err(BackupError::Unavailable { .. } | BackupError::Source(_)) => {}
            Err(error) => run.fail(Invariant::Backup, error),
        }
    }
}

/// Ends a backup that still waits for a majority.
pub(super) fn stop(run: &Run) {
    run.sim().power_cut(MACHINE);
}

/// Checks that each restored log is a prefix of the final one, with all records from before the backup.
pub(super) async fn check(run: &Arc<Run>) -> CheckResult {
    let Some(ends) = run.state().backed_up.clone() else { return Ok(()) };
    let fail = |what: String| Violation::new(Invariant::Backup, what);
    let restored = run.cluster.restore(MACHINE, RestoreSource::Backup(SimCluster::BACKUP_DIR.into()), &[]).await;
    let restored = restored.map_err(|error| fail(error.to_string()))?.cluster;
    restored.start().await;
    for (topic, _, partition) in all_partitions(run) {
        let Some(&before) = ends.get(&(topic.clone(), partition)) else { continue };
        let found = records(&restored, &topic, partition).await.map_err(fail)?;
        // A damaged leader may not be able to read its records.
        let Ok(all) = records(&run.cluster, &topic, partition).await else { continue };
        if (found.len() as u64) < before || !all.starts_with(&found) {
            let found = found.len();
            let all = all.len();
            let what =
                format!("{topic}/{partition}: {found} records are restored, expected {before} or more of the {all}");
            return Err(fail(what));
        }
    }
    run.state().tally.note(Event::BackupRestored, 1);
    Ok(())
}

async fn records(cluster: &SimCluster, topic: &str, partition: u32) -> Result<Vec<Entry>, String> {
    let leader = cluster.await_leader(topic, partition).await;
    let name = topic.to_owned();
    let read = cluster.on(leader, async move |log: Log| read_all(&log, &name, partition).await).await;
    read.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
