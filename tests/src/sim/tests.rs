//! Tests of the checks that enough happened, with artificial tallies.
use super::{
    kind::FaultKind,
    tally::{Event, FaultCounts, MANY, Tally, TallyExpectation},
    violation::Invariant,
};

const NOTHING: TallyExpectation = TallyExpectation { checkpoints: false, changes: false };

/// A minimal valid run.
fn sound() -> Tally {
    let mut tally = Tally { runs: 1, ..Tally::default() };
    tally.note(Event::Committed, 1);
    tally.note(Event::DisksRead, 1);
    tally.note(Event::LookedUp, 1);
    tally
}

#[track_caller]
fn is_vacuous(tally: &Tally, expected: TallyExpectation, why: &str) {
    let violation = tally.judge(expected).expect_err("a vacuous run");
    assert_eq!(violation.invariant, Invariant::Vacuous);
    assert!(violation.detail.contains(why), "{violation}");
}

#[test]
fn run_with_events_is_not_vacuous() {
    let mut tally = sound();
    *tally.fault_counts_mut(FaultKind::Cut) =
        FaultCounts { planned: 3, skipped: 1, fired: 2, effective: 1, quiet: 1, effects: 7, ineffective: 0 };
    assert_eq!(tally.judge(NOTHING), Ok(()));
    is_vacuous(&Tally::default(), NOTHING, "nothing was committed");
}

#[test]
fn planned_fault_that_did_not_start_makes_a_run_vacuous() {
    let mut tally = sound();
    *tally.fault_counts_mut(FaultKind::Kill) =
        FaultCounts { planned: 2, fired: 1, effective: 1, effects: 1, ..FaultCounts::default() };
    is_vacuous(&tally, NOTHING, "Kill: 2 planned, but 1 fired");
}

#[test]
fn fault_without_a_required_effect_makes_a_run_vacuous() {
    let mut tally = sound();
    *tally.fault_counts_mut(FaultKind::Isolate) =
        FaultCounts { planned: 2, fired: 2, effective: 1, effects: 9, ineffective: 1, ..FaultCounts::default() };
    is_vacuous(&tally, NOTHING, "Isolate: 1 of 2 had no effect");
}

#[test]
fn failed_operations_without_a_fault_make_a_run_vacuous() {
    let mut tally = sound();
    tally.note(Event::Quiet, 20);
    tally.note(Event::QuietDone, 18);
    assert_eq!(tally.judge(NOTHING), Ok(()));
    tally.note(Event::Quiet, 1);
    is_vacuous(&tally, NOTHING, "only 18 of 21");
}

#[test]
fn missing_consequence_of_an_event_makes_a_run_vacuous() {
    for (cause, effect) in
        [(Event::Deposed, Event::Moved), (Event::Outgrown, Event::Rotation), (Event::Checkpoint, Event::Restored)]
    {
        let mut tally = sound();
        tally.note(cause, 1);
        is_vacuous(&tally, NOTHING, "");
        tally.note(effect, 1);
        assert_eq!(tally.judge(NOTHING), Ok(()), "{cause:?}");
    }
    is_vacuous(&sound(), TallyExpectation { checkpoints: true, ..NOTHING }, "time for a checkpoint");
}

#[test]
fn run_without_its_planned_member_changes_is_vacuous() {
    let expected = TallyExpectation { changes: true, ..NOTHING };
    is_vacuous(&sound(), expected, "none was completed");
    let mut tally = sound();
    tally.note(Event::Joined, 1);
    is_vacuous(&tally, expected, "no partition changed its voters");
    tally.note(Event::Reassigned, 1);
    assert_eq!(tally.judge(expected), Ok(()));
}

#[test]
fn many_runs_must_have_had_every_event() {
    let mut tally = Tally { runs: MANY, ..Tally::default() };
    Event::ALL.into_iter().for_each(|event| tally.note(event, 1));
    for kind in FaultKind::ALL {
        *tally.fault_counts_mut(kind) =
            FaultCounts { planned: 1, fired: 1, effective: 1, quiet: 1, effects: 1, ..FaultCounts::default() };
    }
    assert_eq!(tally.missing(), Vec::<String>::new());
    tally.fault_counts_mut(FaultKind::LateRequests).effective = 0;
    assert_eq!(tally.missing(), ["LateRequests"]);
    // Few runs change the members.
    tally.events.remove(&Event::Kept);
    assert_eq!(tally.missing(), ["LateRequests"]);
    tally.runs = 10 * MANY;
    tally.fault_counts_mut(FaultKind::Pause).quiet = 0;
    assert_eq!(tally.missing(), ["LateRequests", "Pause of a quiet replica", "Kept"]);
    tally.runs = MANY - 1;
    assert!(tally.missing().is_empty(), "too few runs");

    let twice = {
        let mut sum = tally.clone();
        sum.add(&tally);
        sum
    };
    assert_eq!(
        (twice.runs, twice.fault_counts(FaultKind::Kill).effects, twice.of(Event::Read)),
        (2 * (MANY - 1), 2, 2)
    );
}
