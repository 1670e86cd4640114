//! The verdict on a run: compares the clients' history with every replica's log, and checks that enough happened.
use super::{
    clients::{checker_number, entry},
    phases::all_partitions,
    plan::{OperationKind, Plan},
    run::{CallOutcome, Run},
    tally::{Event, Tally, TallyExpectation},
    violation::{Invariant, Violation},
    watch::Watch,
};
use crate::checker::{Checker, Entry, Expectation, FinalLogs, MalformedHistory};
use corduroy_log::{Consistency, Log, LogError};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A cluster with at most this checkpoint interval must take checkpoints.
pub(super) const TIME_FOR_CHECKPOINTS: Duration = Duration::from_secs(10);

/// Reads the log of every replica. A damaged replica may lack records, but must not have wrong ones.
pub(super) async fn dump(run: &Arc<Run>) -> Result<FinalLogs, Violation> {
    let mut logs = FinalLogs::new();
    for (name, topic, partition) in all_partitions(run) {
        for node in run.machines() {
            let damaged = run.state().is_damaged(node);
            let topic_name = name.clone();
            let dumped = run.call(node, async move |log: Log| read_all(&log, &topic_name, partition).await);
            match dumped.await {
                CallOutcome::Answered(Ok(records)) => {
                    if let Some(pair) = records.windows(2).find(|pair| pair[0].time > pair[1].time) {
                        let what = format!("{name}/{partition} on node {node}: log time decreases at {:?}", pair[1]);
                        return Err(Violation::new(Invariant::NothingGoesBack, what));
                    }
                    check_keys(run, &records).map_err(|what| {
                        Violation::new(Invariant::Answers, format_args!("{name}/{partition} on node {node}: {what}"))
                    })?;
                    logs.add_records(node, checker_number(topic, partition), !damaged, 0, records);
                }
                CallOutcome::Answered(Err(LogError::NotHosted { .. })) => {}
                _ if damaged => {}
                CallOutcome::Answered(Err(error)) => {
                    let what = format!("{name}/{partition} on node {node}: {error}");
                    return Err(Violation::new(Invariant::Settling, what));
                }
                CallOutcome::NotRunning | CallOutcome::Lost => {
                    return Err(Violation::new(Invariant::Settling, format_args!("node {node} does not answer")));
                }
            }
        }
    }
    Ok(logs)
}

/// Checks appends on a condition about a key: the key's previous record must be at the expected offset.
fn check_keys(run: &Run, records: &[Entry]) -> Result<(), String> {
    let state = run.state();
    let mut last = BTreeMap::new();
    for Entry { offset, id, .. } in records {
        let Some((key, expected)) = id.and_then(|id| state.keyed.get(&id)) else { continue };
        let found = last.insert(key, *offset);
        if found != *expected {
            let key = String::from_utf8_lossy(key);
            return Err(format!(
                "offset {offset} expected the last record of {key} at {expected:?}; it was at {found:?}"
            ));
        }
    }
    Ok(())
}

pub(super) async fn read_all(log: &Log, topic: &str, partition: u32) -> Result<Vec<Entry>, LogError> {
    let partition = log.partition(topic, partition)?;
    let mut records: Vec<Entry> = Vec::new();
    loop {
        // A replica that was just started may not know yet which entries are committed. Its leader does.
        let read = partition.read(records.len() as u64, 256 << 10, u32::MAX, Consistency::Linearizable).await?;
        if read.records.is_empty() {
            return Ok(records);
        }
        records.extend(read.records.iter().map(entry));
    }
}

/// Checks the history with the log checker, and that enough happened.
pub(super) fn judge(run: &Run, logs: FinalLogs, watch: &Watch, plan: &Plan) -> Result<Tally, Violation> {
    watch.count();
    let partitions = all_partitions(run).len();
    let mut state = run.state();
    let asks = |what: &OperationKind| matches!(what, OperationKind::Read { .. } | OperationKind::Subscribe { .. });
    let reads = u64::from(plan.operations.iter().any(|operation| asks(&operation.kind)));
    let lost = usize::from(state.damaged.is_some());
    let expected = Expectation {
        acked: u64::from(!plan.operations.is_empty()),
        reads: reads.min(state.reads.len() as u64),
        partitions,
        replicas: run.settings.replication.min(3) as usize - lost,
        percent_acked_outside_faults: 0,
        faults: Vec::new(),
    };
    let malformed = |error: MalformedHistory| Violation::new(Invariant::Vacuous, error);
    let mut checker = Checker::new(logs, expected);
    for append in &state.appends {
        checker.append(append).map_err(malformed)?;
    }
    for read in &state.reads {
        checker.read(read).map_err(malformed)?;
    }
    let report = checker.finish();
    if let Some(first) = report.violations.first() {
        return Err(Violation::new(Invariant::Log(first.rule), report));
    }
    let outside = |at: &Duration| state.windows.iter().all(|(from, to)| at < from || at > to);
    let quiet: Vec<bool> = state.operations.iter().filter(|(at, _)| outside(at)).map(|(_, done)| *done).collect();
    let full = state.full.values().sum();
    let unsynced = state.members.keys().map(|node| run.sim().node_stats(*node).unsynced_sectors).sum();
    let tally = &mut state.tally;
    for fault in &plan.faults {
        tally.fault_counts_mut(fault.kind).planned += 1;
    }
    let counts = [
        (Event::Acknowledged, report.acked),
        (Event::Refused, report.refused),
        (Event::Unknown, report.unknown),
        (Event::Read, report.reads),
        (Event::Full, full),
        (Event::Unsynced, unsynced),
        (Event::Quiet, quiet.len() as u64),
        (Event::QuietDone, quiet.iter().filter(|done| **done).count() as u64),
    ];
    counts.into_iter().for_each(|(event, times)| tally.note(event, times));
    tally.runs = 1;
    tally.judge(TallyExpectation {
        checkpoints: run.settings.timing.checkpoint_interval <= TIME_FOR_CHECKPOINTS,
        changes: !plan.changes.is_empty(),
    })?;
    Ok(tally.clone())
}
