//! A topic with a small retention, beside all faults and changes of the members.
//!
//! Each record is appended on the condition that it gets a certain offset, and its value follows from that offset. So
//! the records need no history to be checked. The last thirty must be readable, although a consumer commits
//! and one clock may be wrong.
use super::{
    run::{CallOutcome, Run},
    settings::Settings,
    tally::Event,
    violation::{CheckResult, Invariant, Violation},
};
use corduroy_log::{
    Consistency, Log, LogError, NewRecord, NewTopic, NodeId, Offset, Record, Retention, wal::read_offline,
};
use std::{ops::Range, path::Path, sync::Arc, time::Duration};

pub(super) const TOPIC: &str = "clicks";
/// Pause between two appends.
const PAUSE: Duration = Duration::from_millis(30);
/// The retention, in records.
const KEPT_RECORDS: u64 = 30;
/// The retention by time. No run lasts that long, so it must delete nothing.
const AGE: Duration = Duration::from_hours(1);
/// Bytes that a record counts for beside its content, as docs/operate/sizing.md says.
const RECORD_OVERHEAD: u64 = 12;
/// Time within which all replicas must have the same start.
const AGREES: Duration = Duration::from_secs(30);

pub(super) fn new_topic(settings: &Settings) -> NewTopic {
    let retention =
        Retention { bytes: Some(KEPT_RECORDS * (value_len(settings) as u64 + RECORD_OVERHEAD)), age: Some(AGE) };
    NewTopic { replication: Some(settings.replication), retention, ..NewTopic::new(TOPIC, 1) }
}

/// Whether most clocks have been right so far. Only then does a retention by time promise anything.
fn are_most_clocks_right(run: &Run) -> bool {
    let state = run.state();
    2 * state.jumped_clocks.len() < state.members.len().min(run.settings.nodes as usize)
}

fn value_len(settings: &Settings) -> usize {
    settings.limits.record_bytes.min(2000) as usize
}

fn value(offset: Offset, len: usize) -> Vec<u8> {
    offset.to_le_bytes().into_iter().cycle().take(len).collect()
}

/// Appends until the safety phase is over, and reads the whole topic now and then.
pub(super) async fn work(run: Arc<Run>) {
    let mut next = 0;
    let len = value_len(&run.settings);
    for turn in 0_usize.. {
        run.sim().sleep(PAUSE).await;
        if run.is_over() {
            return;
        }
        if turn % 20 == 0 {
            let machines = run.machines();
            if let CallOutcome::Answered(Err(ReadError::Wrong(wrong))) =
                read(&run, machines[turn / 20 % machines.len()]).await
            {
                run.fail(Invariant::Retention, wrong);
            }
        }
        let Some(leader) = run.cluster.leader(TOPIC, 0) else { continue };
        if turn % 8 == 0 {
            let commit = async move |log: Log| {
                log.partition(TOPIC, 0)?.commit_cursor_with("reader", next, 0, &"x".repeat(len)).await
            };
            run.call(leader, commit).await;
        }
        let append = async move |log: Log| {
            log.partition(TOPIC, 0)?.append_if(next, vec![NewRecord::new(value(next, len))]).await
        };
        match run.call(leader, append).await {
            CallOutcome::Answered(Ok(_)) => {
                next += 1;
                run.state().retained_end = next;
            }
            CallOutcome::Answered(Err(LogError::OffsetMismatch { actual, .. })) if actual > next => next = actual,
            _ => {}
        }
    }
}

/// Why a replica could not be checked, or failed the check.
enum ReadError {
    Refused(LogError),
    Wrong(String),
}

/// Reads all records of a replica, and the one before its start. Returns the start and the end.
async fn read(run: &Arc<Run>, node: NodeId) -> CallOutcome<Result<(Offset, Offset), ReadError>> {
    let len = value_len(&run.settings);
    let acknowledged = run.state().retained_end;
    let own_run = run.clone();
    let read = async move |log: Log| {
        let wrong = |what: String| Err(ReadError::Wrong(format!("{TOPIC}/0 on node {node}: {what}")));
        let partition = log.partition(TOPIC, 0).map_err(ReadError::Refused)?;
        let Range { start, end } = partition.offsets(Consistency::Linearizable).await.map_err(ReadError::Refused)?;
        let is_short = start > 0 && end - start < KEPT_RECORDS && are_most_clocks_right(&own_run);
        if end < acknowledged || is_short {
            return wrong(format!("it has the offsets {start}..{end}, and {acknowledged} records were acknowledged"));
        }
        if start > 0
            && !matches!(partition.read(start - 1, 1, 1, Consistency::Stale).await, Err(LogError::Trimmed { .. }))
        {
            return wrong(format!("offset {} is before the start, but not refused", start - 1));
        }
        let records = match partition.read(start, u64::MAX, u32::MAX, Consistency::Stale).await {
            Ok(read) => read.records,
            Err(error @ LogError::Unavailable(_)) => return wrong(error.to_string()),
            Err(error) => return Err(ReadError::Refused(error)),
        };
        let is_right =
            |(record, offset): (&Record, Offset)| record.offset == offset && record.value == value(offset, len);
        if (records.len() as u64) < end - start || !records.iter().zip(start..).all(is_right) {
            return wrong(format!("the records {start}..{end} are not those that were appended"));
        }
        Ok((start, end))
    };
    run.call(node, read).await
}

/// Checks that all replicas have the same records, once no more is trimmed.
pub(super) async fn check(run: &Arc<Run>) -> CheckResult {
    let deadline = run.now() + AGREES;
    let start = loop {
        let mut found = Vec::new();
        for node in run.machines() {
            match read(run, node).await {
                CallOutcome::Answered(Ok(bounds)) => found.push(Ok(bounds)),
                CallOutcome::Answered(Err(ReadError::Refused(LogError::NotHosted { .. }))) => {}
                CallOutcome::Answered(Err(ReadError::Wrong(wrong))) => {
                    return Err(Violation::new(Invariant::Retention, wrong));
                }
                CallOutcome::Answered(Err(ReadError::Refused(error))) => found.push(Err(error.to_string())),
                CallOutcome::NotRunning | CallOutcome::Lost => found.push(Err(format!("node {node} does not answer"))),
            }
        }
        match found.first() {
            Some(Ok((start, _))) if found.iter().all(|other| *other == found[0]) => break *start,
            _ if run.now() < deadline => run.sim().sleep(Duration::from_secs(1)).await,
            _ => return Err(Violation::new(Invariant::Retention, format_args!("the replicas differ: {found:?}"))),
        }
    };
    let disks = run.machines().into_iter().map(|node| read_offline(&run.sim().durable_disk(node), Path::new("/data")));
    let purged = disks.flatten().flat_map(|wal| wal.partitions()).filter(|found| found.purged.is_some()).count();
    let mut state = run.state();
    state.tally.note(Event::Trimmed, start);
    state.tally.note(Event::Purged, purged as u64);
    Ok(())
}
