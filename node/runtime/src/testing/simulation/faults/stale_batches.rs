//! Injects stale *command batches* (the log entries with a leader's decisions), as a deposed leader or a second leader loop might
//! propose them: repeated in the same term, left over from an earlier term, or with a gap in their numbers. None of them may take
//! effect.
//!
//! Under other faults, Raft stops most such batches. Here they do reach the log, so every replica must reject (*fence*) them: a
//! batch counts only in the term in which it was decided, and only as the next one of that term (R47).
use crate::testing::SimServices;
use corduroy_log::{
    CommandBatch, Log, LogError, Term, WriteOutcome,
    testing::{Probe, command_batch_in},
};
use futures::StreamExt as _;
use std::ops::Range;

/// Number of offsets before the end in which batches are searched.
const LOOKBACK: u64 = 400;
/// Number of batches proposed of each kind.
const BATCHES_OF_A_KIND: usize = 4;
/// Gap in the batch numbers, larger than any number reached meanwhile.
const GAP: u64 = 100_000;

/// Proposes stale batches at the leader of a partition, until a fence has rejected some. Returns their number.
///
/// # Panics
/// One of them has taken effect.
pub(super) async fn propose(cluster: &SimServices, topic: &'static str, partition: u32) -> u64 {
    for _ in 0..50 {
        let node = cluster.logs().await_leader(topic, partition).await;
        let proposed = cluster.logs().on(node, async move |log| on_leader(&log, topic, partition).await);

        let mut fenced = 0;
        for Proposal { batch: CommandBatch { term, sequence, .. }, outcome } in
            proposed.await.ok().and_then(Result::ok).unwrap_or_default()
        {
            match outcome {
                Ok(WriteOutcome::Accepted { base, end }) => {
                    panic!(
                        "{topic}/{partition}: batch {sequence} of term {term} took effect again, at offsets {base} to {end}"
                    )
                }
                Ok(WriteOutcome::Rejected(_)) => fenced += 1,
                // Raft rejected it because its term is over.
                Err(_) => {}
            }
        }
        if fenced > 0 {
            return fenced;
        }

        // The leader may have just been deposed.
        cluster.logs().sim().sleep(std::time::Duration::from_millis(50)).await;
    }
    0
}

/// A stale batch that was proposed.
struct Proposal {
    batch: CommandBatch,
    outcome: Result<WriteOutcome, LogError>,
}

/// Reads the latest batches of a partition, and proposes some of them again. Does nothing unless this node leads.
async fn on_leader(log: &Log, topic: &str, partition: u32) -> Result<Vec<Proposal>, LogError> {
    let partition = log.partition(topic, partition)?;

    let Range { start, end } = partition.offsets(corduroy_log::Consistency::Stale).await?;
    let mut decided = Vec::new();
    let mut at = end.saturating_sub(LOOKBACK).max(start);
    let mut batches = partition.subscribe_batches(at, 1 << 20);
    while at < end
        && let Some(some) = batches.next().await
    {
        for placed in some? {
            at = placed.end();
            decided.extend(command_batch_in(&placed));
        }
    }

    let Some(term) = partition.leader_term() else { return Ok(Vec::new()) };
    // Proposes all batches before it awaits the first outcome. Otherwise the real executor would write in between.
    let mut proposed = Vec::new();
    let probe = Probe::new(partition.clone());
    for batch in stale_batches(&decided, term, partition.next_command_batch(term)) {
        proposed.push((probe.write_unchecked(&batch).await, batch));
    }

    let mut proposals = Vec::new();
    for (outcome, batch) in proposed {
        let outcome = match outcome {
            Ok(outcome) => outcome.await,
            Err(error) => Err(error),
        };
        proposals.push(Proposal { batch, outcome });
    }
    Ok(proposals)
}

/// Selects batches that a stale executor might propose when batch `next` of this term is due.
fn stale_batches(decided: &[CommandBatch], term: Term, next: u64) -> Vec<CommandBatch> {
    let of_this_term = || decided.iter().rev().filter(|batch| batch.term == term);
    // A batch with sources is fenced by their cursors, too. A batch without sources is only fenced by its number.
    let again =
        of_this_term().filter(|batch| batch.sources.is_empty()).chain(of_this_term()).take(BATCHES_OF_A_KIND).cloned();

    // An idle leader has written no batch that could be repeated.
    let last = of_this_term().next().cloned().unwrap_or_else(|| CommandBatch { term, ..CommandBatch::default() });
    let behind_a_gap = [CommandBatch { sequence: next + GAP, ..last }];

    let of_before = decided.iter().filter(|batch| batch.term < term);
    let of_before =
        of_before.filter(|batch| (next..next + 2 * BATCHES_OF_A_KIND as u64).contains(&batch.sequence)).cloned();

    // Batches of earlier terms with the next number go first, while no other batch is in flight.
    of_before.chain(again).chain(behind_a_gap).collect()
}
