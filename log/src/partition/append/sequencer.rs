//! Tracks the appends of producers and the cursor changes that are in flight at this leader. Pure.
//!
//! Every replica rejects a repeated append when it applies it (in `fold`), but by then the append is in the log. This module recognizes
//! them before they are proposed, and lets a producer have many appends in flight. An append is *settled* once the leader has stopped
//! waiting for its outcome.
//!
//! **Invariant**: an append is proposed only if it is the next one of its producer after everything applied and in flight. If one fails,
//! all later ones of the producer will be rejected, so new ones are refused until those in flight are settled.
use crate::{
    id::Term,
    partition::fold::{MAX_RUNS, Rejection},
    producer::{ProducerId, ProducerStamp},
};
use std::collections::HashMap;

#[derive(Debug, Default)]
pub(super) struct Sequencer {
    /// The term in which the appends and cursor changes were proposed.
    term: Term,
    producers: HashMap<ProducerId, ProducerState>,
    /// For each cursor, the number of its changes that may still be applied.
    cursors: HashMap<String, usize>,
}

#[derive(Clone, Copy, Debug)]
struct ProducerState {
    epoch: u32,
    next: u64,
    in_flight: usize,
    /// One of the appends in flight has failed.
    broken: bool,
}

/// How an append relates to the earlier ones of its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SequenceCheck {
    /// The append is the next one.
    Next,
    /// The append is before the next one. The applied state answers it, once the appends in flight are settled.
    Duplicate,
    /// The append is neither the next one nor a duplicate, so the fold would reject it.
    Rejected(Rejection),
    /// The next one, but the producer has too many appends in flight, or a failed one is not settled yet.
    Busy,
}

impl Sequencer {
    /// Forgets the appends of other terms. Those that were committed are applied by now.
    pub(super) fn start_term(&mut self, term: Term) {
        if self.term != term {
            *self = Sequencer { term, ..Sequencer::default() };
        }
    }

    /// Compares an append with its producer's appends in flight. If there are none, `applied` compares it with the applied state.
    pub(super) fn check(
        &self,
        stamp: &ProducerStamp,
        records: u64,
        applied: impl FnOnce() -> Result<(), Rejection>,
    ) -> SequenceCheck {
        let ProducerStamp { producer, epoch, sequence, .. } = *stamp;
        let Some(state) = self.producers.get(&producer) else {
            return match applied() {
                Ok(()) => SequenceCheck::Next,
                Err(Rejection::Duplicate { .. }) => SequenceCheck::Duplicate,
                Err(rejection) => SequenceCheck::Rejected(rejection),
            };
        };

        if epoch < state.epoch {
            return SequenceCheck::Rejected(Rejection::Epoch { current: state.epoch });
        }

        let next = if epoch == state.epoch { state.next } else { 0 };
        let out_of_sequence = SequenceCheck::Rejected(Rejection::Sequence { expected: stamp.wrapped(next) });
        match stamp.distance_from(next) {
            _ if sequence.checked_add(records).is_none() => out_of_sequence,
            _ if state.broken => SequenceCheck::Busy,
            0 if state.in_flight >= MAX_RUNS => SequenceCheck::Busy,
            0 => SequenceCheck::Next,
            distance if distance + i128::from(records) <= 0 => SequenceCheck::Duplicate,
            _ => out_of_sequence,
        }
    }

    /// Records that the producer's next append is about to be proposed.
    pub(super) fn note_proposed(&mut self, stamp: &ProducerStamp, records: u64) {
        let ProducerStamp { producer, epoch, sequence, .. } = *stamp;
        let idle = ProducerState { epoch, next: sequence, in_flight: 0, broken: false };
        let state = self.producers.entry(producer).or_insert(idle);
        state.epoch = epoch;
        state.next = stamp.wrapped(sequence).strict_add(records);
        state.in_flight += 1;
    }

    /// Records the outcome of an append that was proposed in `term`.
    pub(super) fn note_settled(&mut self, term: Term, producer: &ProducerId, accepted: bool) {
        if term != self.term {
            return;
        }
        let Some(state) = self.producers.get_mut(producer) else { return };

        state.broken |= !accepted;
        state.in_flight -= 1;
        if state.in_flight == 0 {
            self.producers.remove(producer);
        }
    }

    /// Whether the applied state has all changes of a cursor that this leader has proposed.
    pub(super) fn is_cursor_settled(&self, name: &str) -> bool {
        !self.cursors.contains_key(name)
    }

    /// Records that a change of a cursor is about to be proposed.
    pub(super) fn note_cursor_proposed(&mut self, name: &str) {
        *self.cursors.entry(name.to_owned()).or_default() += 1;
    }

    /// Records that a change which was proposed in `term` is applied. A change with an unknown outcome stays in flight
    /// until the term ends.
    pub(super) fn note_cursor_applied(&mut self, term: Term, name: &str) {
        match self.cursors.get_mut(name).filter(|_| term == self.term) {
            Some(1) => drop(self.cursors.remove(name)),
            Some(count) => *count -= 1,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRODUCER: ProducerId = ProducerId([7; 16]);

    fn stamp(epoch: u32, sequence: u64) -> ProducerStamp {
        ProducerStamp { producer: PRODUCER, epoch, sequence, wraps: false }
    }

    fn sequencer() -> Sequencer {
        let mut sequencer = Sequencer::default();
        sequencer.start_term(3);
        sequencer
    }

    fn never() -> Result<(), Rejection> {
        panic!("the applied state is not needed while appends are in flight")
    }

    #[test]
    fn next_append_continues_after_those_in_flight() {
        let mut sequencer = sequencer();
        assert_eq!(sequencer.check(&stamp(0, 0), 5, || Ok(())), SequenceCheck::Next);
        sequencer.note_proposed(&stamp(0, 0), 5);
        assert_eq!(sequencer.check(&stamp(0, 5), 2, never), SequenceCheck::Next);
        sequencer.note_proposed(&stamp(0, 5), 2);
        assert_eq!(sequencer.check(&stamp(0, 0), 5, never), SequenceCheck::Duplicate);
        assert_eq!(sequencer.check(&stamp(0, 5), 2, never), SequenceCheck::Duplicate);
        assert_eq!(
            sequencer.check(&stamp(0, 6), 2, never),
            SequenceCheck::Rejected(Rejection::Sequence { expected: 7 })
        );
        assert_eq!(
            sequencer.check(&stamp(0, 8), 2, never),
            SequenceCheck::Rejected(Rejection::Sequence { expected: 7 })
        );
    }

    #[test]
    fn wrapping_sequence_at_end_of_u64_continues_in_its_cycle() {
        let wrapping = |sequence| ProducerStamp { wraps: true, ..stamp(0, sequence) };
        let mut sequencer = sequencer();
        sequencer.note_proposed(&wrapping(u64::MAX), 5);
        assert_eq!(sequencer.check(&wrapping(4), 1, never), SequenceCheck::Next);
    }

    #[test]
    fn appends_after_a_failure_are_refused_until_all_are_settled() {
        let mut sequencer = sequencer();
        sequencer.note_proposed(&stamp(0, 0), 5);
        sequencer.note_proposed(&stamp(0, 5), 5);
        sequencer.note_settled(3, &PRODUCER, false);
        assert_eq!(sequencer.check(&stamp(0, 0), 5, never), SequenceCheck::Busy);
        assert_eq!(sequencer.check(&stamp(0, 10), 5, never), SequenceCheck::Busy);
        sequencer.note_settled(3, &PRODUCER, false);
        assert_eq!(sequencer.check(&stamp(0, 0), 5, || Ok(())), SequenceCheck::Next, "the applied state is used again");
    }

    #[test]
    fn later_epoch_starts_at_zero_and_fences_earlier_one_in_flight() {
        let mut sequencer = sequencer();
        sequencer.note_proposed(&stamp(0, 0), 5);
        assert_eq!(
            sequencer.check(&stamp(1, 5), 5, never),
            SequenceCheck::Rejected(Rejection::Sequence { expected: 0 })
        );
        assert_eq!(sequencer.check(&stamp(1, 0), 5, never), SequenceCheck::Next);
        sequencer.note_proposed(&stamp(1, 0), 5);
        assert_eq!(sequencer.check(&stamp(0, 5), 5, never), SequenceCheck::Rejected(Rejection::Epoch { current: 1 }));
    }

    #[test]
    fn appends_in_flight_per_producer_are_limited() {
        let mut sequencer = sequencer();
        (0..MAX_RUNS as u64).for_each(|n| sequencer.note_proposed(&stamp(0, n), 1));
        assert_eq!(sequencer.check(&stamp(0, MAX_RUNS as u64), 1, never), SequenceCheck::Busy);
        sequencer.note_settled(3, &PRODUCER, true);
        assert_eq!(sequencer.check(&stamp(0, MAX_RUNS as u64), 1, never), SequenceCheck::Next);
    }

    #[test]
    fn cursor_is_settled_once_all_its_changes_are_applied() {
        let mut sequencer = sequencer();
        sequencer.note_cursor_proposed("mail");
        sequencer.note_cursor_proposed("mail");
        assert!(!sequencer.is_cursor_settled("mail") && sequencer.is_cursor_settled("other"));

        sequencer.note_cursor_applied(3, "mail");
        sequencer.note_cursor_applied(2, "mail");
        assert!(!sequencer.is_cursor_settled("mail"), "outcomes of other terms are ignored");

        sequencer.note_cursor_applied(3, "mail");
        assert!(sequencer.is_cursor_settled("mail"));
    }

    #[test]
    fn new_term_starts_from_applied_state() {
        let mut sequencer = sequencer();
        sequencer.note_proposed(&stamp(0, 0), 5);
        sequencer.start_term(4);
        assert_eq!(sequencer.check(&stamp(0, 0), 5, || Ok(())), SequenceCheck::Next);
        sequencer.note_proposed(&stamp(0, 0), 5);
        sequencer.note_settled(3, &PRODUCER, false);
        assert_eq!(sequencer.check(&stamp(0, 5), 5, never), SequenceCheck::Next, "old outcomes are ignored");
    }
}
