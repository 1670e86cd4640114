//! Command batches as changing leaders propose them: out of order, twice, late, and with source offsets that do not
//! match.
use super::{array, number};
use crate::{
    batch::{Batch, CommandBatch},
    id::{LogId, Offset, PartitionId, Term},
    limits::Limits,
    partition::fold::{Fold, FoldOptions, Verdict},
};
use arbitrary::Unstructured;
use corduroy_proto::{NewRecord, Timestamp};
use std::{collections::BTreeMap, ops::Range};

/// A minimal model of which command batches are accepted.
#[derive(Default)]
struct Model {
    term: Term,
    count: u64,
    sources: BTreeMap<PartitionId, Offset>,
    end: Offset,
}

impl Model {
    fn next(&self, term: Term) -> u64 {
        if self.term == term { self.count } else { 0 }
    }

    /// Returns whether a batch is accepted in an entry of this term, and applies it to the model if so.
    fn take(&mut self, term: Term, batch: &CommandBatch) -> bool {
        let fits = |(partition, read): (&PartitionId, &Range<Offset>)| {
            self.sources.get(partition).is_none_or(|at| read.start == *at) && read.end >= read.start
        };
        let accepted = batch.term == term && batch.sequence == self.next(term) && batch.sources.iter().all(fits);
        if accepted {
            (self.term, self.count) = (term, batch.sequence + 1);
            self.sources.extend(batch.sources.iter().map(|(partition, read)| (*partition, read.end)));
            self.end += batch.events.len() as u64;
        }
        accepted
    }
}

/// Checks that a fold accepts the same command batches as the model, that a rejected one changes nothing, and that
/// storing and restoring the fold makes no difference.
pub fn command_batch(data: &[u8]) {
    let mut input = Unstructured::new(data);
    let mut fold = Fold::new(FoldOptions::default());
    let mut model = Model::default();
    let mut term = 1;
    for index in 1..=1 + number(&mut input, 40) as u64 {
        if number(&mut input, 4) == 0 {
            term += 1 + number(&mut input, 2) as u64;
        }
        let proposed = batch(&mut input, &model, term);
        let sealed = proposed.seal(&Limits::default()).expect("it is below the limits");
        let verified = Batch::verify(sealed.bytes().clone(), sealed.crc()).expect("a sealed batch is valid");
        let read: BTreeMap<_, _> = verified.sources().collect();
        assert_eq!((read, verified.effects()), (proposed.sources.clone(), proposed.effects.clone()));
        let header = verified.command_header().expect("it is a command batch");
        assert_eq!((header.term, header.sequence, verified.time()), (proposed.term, proposed.sequence, proposed.time));

        let before = (fold.end, fold.command_fence.clone());
        let applied = fold.apply(LogId { term, index }, &verified);
        let accepted = model.take(term, &proposed);
        assert_eq!(matches!(applied.verdict, Verdict::Accepted), accepted, "{proposed:?}: {:?}", applied.verdict);
        if !accepted {
            assert_eq!((fold.end, &fold.command_fence), (before.0, &before.1), "a rejected batch changed the state");
        }
        assert_eq!((fold.end, fold.command_fence.next(term)), (model.end, model.next(term)));
        assert_eq!(fold.command_fence.source_offsets().collect::<BTreeMap<_, _>>(), model.sources);
        if number(&mut input, 8) == 0 {
            let stored = fold.image().expect("an entry was applied").encode();
            fold = Fold::restore(&stored, FoldOptions::default()).expect("it was stored");
        }
    }
}

/// A batch that the model accepts, or one with a few mistakes.
fn batch(input: &mut Unstructured<'_>, model: &Model, term: Term) -> CommandBatch {
    let mut sources = BTreeMap::new();
    for _ in 0..number(input, 4) {
        let partition = PartitionId::new(1, number(input, 3) as u32);
        let at = model.sources.get(&partition).copied().unwrap_or_default();
        let start = if number(input, 8) == 0 { number(input, 10) as u64 } else { at };
        let end = match number(input, 16) {
            0 => u64::from_le_bytes(array(input)),
            more => start.saturating_add(more as u64 - 1),
        };
        sources.insert(partition, start..end);
    }
    let other_term = number(input, 8) == 0;
    let other_sequence = number(input, 8) == 0;
    let term = if other_term { number(input, 8) as u64 } else { term };
    let sequence = if other_sequence { number(input, 8) as u64 } else { model.next(term) };
    let effects: [u8; 8] = array(input);
    CommandBatch {
        term,
        sequence,
        time: Timestamp(u64::from_le_bytes(array(input))),
        sources,
        effects: effects[..number(input, 9)].to_vec().into(),
        events: (0..number(input, 4)).map(|_| NewRecord::new("event")).collect(),
    }
}
