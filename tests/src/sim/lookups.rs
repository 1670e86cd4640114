//! Compares the views of the topics with the logs and with each other at the end of a run.
//!
//! The views went through every fault of their nodes, and were damaged at every crash. They are functions of the logs,
//! so they must be equal on all replicas. The exception is the index by time of a compacted log: it counts batches without records,
//! which a compaction removes. There, only its lookups are checked.
use super::{
    phases::all_partitions,
    run::{CallOutcome, Run, TOPIC},
    tally::Event,
    violation::{CheckResult, Invariant, Violation},
};
use corduroy_log::{
    Consistency, Log, LogError, Partition, Record, Timestamp,
    testing::Probe,
    view::ViewReader,
    world::{Direction, Pair, StoreError, Tree},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

const VIEW: &str = "topics";
/// Number of attempts to read a view, which may be rebuilding.
const ATTEMPTS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(500);
/// The time of every n-th record is looked up.
const SAMPLE: usize = 17;

/// What the view of one replica has of a partition.
struct Content {
    by_key: Vec<Pair>,
    /// `None` if the log is compacted.
    by_time: Option<Vec<Pair>>,
}

/// Looks up every key and some times on every replica, and compares the views of all replicas.
pub(super) async fn compare(run: &Arc<Run>) -> CheckResult {
    for (topic, _, partition) in all_partitions(run) {
        // A leader may append a batch without records at any time, such as a trim. No read waits for such a batch, so one view
        // may have it before another. A wrong lookup is a violation at once.
        if find_difference(run, &topic, partition).await?.is_some() {
            run.sim().sleep(PAUSE).await;
            if let Some(difference) = find_difference(run, &topic, partition).await? {
                return Err(Violation::new(Invariant::Views, difference));
            }
        }
    }

    let rebuilt: u64 =
        run.machines().into_iter().filter_map(|node| run.cluster.log(node)).map(|log| rebuilds(&log)).sum();
    run.state().tally.note(Event::Rebuilt, rebuilt);
    Ok(())
}

/// Checks the view of each replica, and describes the first difference between two of them.
async fn find_difference(run: &Arc<Run>, topic: &str, partition: u32) -> Result<Option<String>, Violation> {
    let (mut by_key, mut by_time) = (Vec::new(), Vec::new());
    for node in run.machines() {
        if run.state().is_damaged(node) {
            continue;
        }
        let place = format!("{topic}/{partition} on node {node}");
        let Some(content) = check_view(run, node, topic, partition, &place).await? else { continue };
        by_time.extend(content.by_time.map(|pairs| (place.clone(), pairs)));
        by_key.push((place, content.by_key));
    }

    if by_key.len() > 1 {
        let compared = if by_time.len() > 1 { by_time.len() } else { 0 };
        let mut state = run.state();
        state.tally.note(Event::TimesCompared, compared as u64);
        state.tally.note(Event::TimesSkipped, (by_key.len() - compared) as u64);
    }
    Ok(first_difference(&by_time).or_else(|| first_difference(&by_key)))
}

/// Takes the name and the pairs of each replica.
fn first_difference(views: &[(String, Vec<Pair>)]) -> Option<String> {
    let ((first, expected), others) = views.split_first()?;
    others.iter().find(|(_, pairs)| pairs != expected).map(|(place, pairs)| {
        let same = pairs.iter().zip(expected).take_while(|(own, other)| own == other).count();
        format!("{place}: pair {same} of its view is {:?}, but {first} has {:?}", pairs.get(same), expected.get(same))
    })
}

fn rebuilds(log: &Log) -> u64 {
    log.views().iter().map(|view| view.rebuilt()).sum()
}

/// Checks the view of one replica and returns its content. Returns `None` if the node has no replica.
async fn check_view(
    run: &Arc<Run>,
    node: u64,
    topic: &str,
    partition: u32,
    place: &str,
) -> Result<Option<Content>, Violation> {
    let mut last = String::new();
    for _ in 0..ATTEMPTS {
        let name = topic.to_owned();
        let by_key = topic == TOPIC && run.settings.key_index;
        let looked = run.call(node, async move |log: Log| {
            let partition = log.partition(&name, partition)?;
            let (wrong, compared) = find_mismatch(&partition, by_key).await?;
            Ok((wrong, compared, view_content(partition).await?))
        });
        match looked.await {
            CallOutcome::Answered(Ok((None, compared, content))) => {
                run.state().tally.note(Event::LookedUp, compared);
                return Ok(Some(content));
            }
            CallOutcome::Answered(Ok((Some(wrong), ..))) => {
                return Err(Violation::new(Invariant::Views, format_args!("{place}: {wrong}")));
            }
            CallOutcome::Answered(Err(LogError::NotHosted { .. })) => return Ok(None),
            CallOutcome::Answered(Err(error)) => last = error.to_string(),
            CallOutcome::NotRunning | CallOutcome::Lost => last = format!("node {node} does not answer"),
        }
        run.sim().sleep(PAUSE).await;
    }
    Err(Violation::new(Invariant::Views, format_args!("{place}: cannot look up keys and times: {last}")))
}

/// Returns the first lookup by key or time that contradicts the log, and the number of lookups.
async fn find_mismatch(partition: &Partition, by_key: bool) -> Result<(Option<String>, u64), LogError> {
    let mut records: Vec<Record> = Vec::new();
    loop {
        let page = partition.read(records.len() as u64, 256 << 10, u32::MAX, Consistency::Linearizable).await?;
        if page.records.is_empty() {
            break;
        }
        records.extend(page.records);
    }
    let mut compared = 0;
    let mut keys: BTreeMap<&[u8], Vec<u64>> = BTreeMap::new();
    for record in records.iter().filter(|_| by_key) {
        if let Some(key) = &record.key {
            keys.entry(key).or_default().push(record.offset);
        }
    }
    for (key, expected) in keys {
        let found = offsets_of_key(partition, key).await?;
        compared += 1;
        if found != expected {
            let key = String::from_utf8_lossy(key);
            return Ok((Some(format!("{key:?} is at {expected:?}, but the view has {found:?}")), compared));
        }
    }
    let sample = records.iter().step_by(SAMPLE).flat_map(|record| [record.time.0, record.time.0 + 1]);
    for time in sample.chain([0, u64::MAX]).collect::<BTreeSet<u64>>() {
        let expected = records.iter().position(|record| record.time.0 >= time).unwrap_or(records.len()) as u64;
        let found = partition.offset_at(Timestamp(time), Consistency::Stale).await?.offset;
        compared += 1;
        if found != expected {
            return Ok((Some(format!("time {time} starts at {expected}, but the view has {found}")), compared));
        }
    }
    Ok((None, compared))
}

async fn offsets_of_key(partition: &Partition, key: &[u8]) -> Result<Vec<u64>, LogError> {
    let mut offsets = Vec::new();
    let mut next = 0;
    loop {
        let page = partition.read_key(key, next, 64 << 10, u32::MAX, Consistency::Stale).await?;
        offsets.extend(page.records.iter().map(|record| record.offset));
        next = page.next;
        if next == page.end {
            return Ok(offsets);
        }
    }
}

async fn view_content(partition: Partition) -> Result<Content, LogError> {
    let everything = |reader: &ViewReader<'_>| {
        let pairs = |tree: Tree| -> Result<_, StoreError> {
            reader.range(tree, (Bound::Unbounded, Bound::Unbounded), Direction::Ascending, usize::MAX)
        };
        Ok((pairs("keys")?, [pairs("times")?, pairs("tail")?].concat()))
    };
    let (by_key, by_time) = partition.read_view(VIEW, Consistency::Stale, everything).await?;

    // These topics have no retention, so only a compaction purges them.
    let is_whole = Probe::new(partition).purged().is_none();
    Ok(Content { by_key, by_time: is_whole.then_some(by_time) })
}
