//! Properties that hold for any sequence of order events.
use super::*;
use proptest::prelude::*;

/// Log time, kind of the event, and number of seeded orders.
type TimedEvent = (u64, u8, u64);

fn timed_event() -> impl Strategy<Value = TimedEvent> {
    // A few days, and often close to midnight.
    let time =
        prop_oneof![Just(MIDNIGHT - 1), Just(MIDNIGHT), (MIDNIGHT - 200_000_000_000)..(MIDNIGHT + 200_000_000_000)];
    (time, 0..5_u8, 0..1_000_u64)
}

fn event((_, kind, n): &TimedEvent) -> OrderEvent {
    match kind {
        0 => placed(),
        1 => completed(),
        2 => cancelled(),
        3 => seeded(*n, 0, 1),
        _ => OrderEvent::Confirmed(order::OrderConfirmed::default()),
    }
}

/// Counts all events again from the beginning (INV-26).
fn recount(all: &[TimedEvent]) -> BTreeMap<(String, u32), u64> {
    let mut counts = BTreeMap::new();
    for (time, kind, n) in all {
        let (kind, n) = match kind {
            0 => (1, 1),
            1 => (2, 1),
            2 => (3, 1),
            3 => (1, *n),
            _ => (0, 0),
        };
        if n > 0 {
            *counts.entry((days::of(*time), kind)).or_default() += n;
        }
    }
    counts
}

proptest! {
    #[test]
    fn counters_equal_recount(all in proptest::collection::vec(timed_event(), 0..60)) {
        let mut rules = rules();
        let mut facts = Vec::new();
        for (number, one) in all.iter().enumerate() {
            facts.extend(process(&mut rules, one.0, event(one)));
            prop_assert_eq!(counts(&rules), recount(&all[..=number]));
        }
        // INV-27: replaying the emitted events gives the same counters, and so does another order of the order events.
        let replayed = facts.into_iter().fold(self::rules(), |rules, fact| {
            let Event::Counted(counted) = &fact;
            let day = counted.day.clone();
            rules.given(&day, &[pb::Event { event: Some(fact) }])
        });
        prop_assert_eq!(counts(&replayed), counts(&rules));
        let mut backwards = self::rules();
        all.iter().rev().for_each(|one| drop(process(&mut backwards, one.0, event(one))));
        prop_assert_eq!(counts(&backwards), counts(&rules));
    }

    #[test]
    fn restored_state_behaves_like_the_original(
        all in proptest::collection::vec(timed_event(), 1..40),
        at in any::<proptest::sample::Index>(),
    ) {
        let mut straight = rules();
        let mut stored = rules();
        for (number, one) in all.iter().enumerate() {
            if number == at.index(all.len()) {
                stored = stored.restored();
            }
            process(&mut straight, one.0, event(one));
            process(&mut stored, one.0, event(one));
            prop_assert_eq!(straight.hash(), stored.hash());
        }
    }
}
