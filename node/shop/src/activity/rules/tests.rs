//! Tests of the rules without a cluster.
mod properties;

use super::*;
use corduroy::Timestamp;
use corduroy::testing::Rules;
use std::collections::BTreeMap;

/// Start of 2024-07-01, in microseconds since 1970.
const MIDNIGHT: u64 = 1_719_792_000_000_000;

fn rules() -> Rules<Activity> {
    Rules::new(Activity::new(Settings::default()))
}

fn placed() -> OrderEvent {
    OrderEvent::Placed(order::OrderPlaced { order: "o".into(), ..Default::default() })
}

fn completed() -> OrderEvent {
    OrderEvent::Completed(order::OrderCompleted { order: "o".into(), ..Default::default() })
}

fn cancelled() -> OrderEvent {
    OrderEvent::Cancelled(order::OrderCancelled { order: "o".into(), ..Default::default() })
}

fn seeded(orders: u64, partition: u32, partitions: u32) -> OrderEvent {
    OrderEvent::Seeded(order::OrdersSeeded { orders, partition, partitions, ..Default::default() })
}

/// Processes an order event with this log time, and returns the events that this emits.
fn process(rules: &mut Rules<Activity>, time: u64, event: OrderEvent) -> Vec<Event> {
    rules.set_now(Timestamp(time));
    let thens = rules.receive_at("order", 0, 0, "o", &order::Event { event: Some(event) }).expect("an event of order");
    assert!(thens.iter().all(|then| then.fault().is_none()), "{thens:?}");
    thens.iter().flat_map(|then| then.events()).filter_map(|event| event.event).collect()
}

/// The counters of all days.
fn counts(rules: &Rules<Activity>) -> BTreeMap<(String, u32), u64> {
    let of_day = |(day, state): (String, pb::Day)| {
        state.counters.into_iter().map(move |counter| ((day.clone(), counter.r#type), counter.quantity))
    };
    rules.states().into_iter().flat_map(of_day).collect()
}

#[test]
fn order_events_are_counted_by_type() {
    let mut rules = rules();
    let counted =
        |kind: u32, n| vec![Event::Counted(pb::ActivityCounted { day: "2024-07-01".into(), r#type: kind, n })];
    assert_eq!(process(&mut rules, MIDNIGHT, placed()), counted(1, 1));
    assert_eq!(process(&mut rules, MIDNIGHT, completed()), counted(2, 1));
    assert_eq!(process(&mut rules, MIDNIGHT, cancelled()), counted(3, 1));
    assert_eq!(process(&mut rules, MIDNIGHT, cancelled()), counted(3, 1));
    let day = rules.state("2024-07-01").expect("a day");
    let counters: Vec<_> = day.counters.iter().map(|counter| (counter.r#type, counter.quantity)).collect();
    assert_eq!(counters, [(1, 1), (2, 1), (3, 2)]);
    assert_eq!(TYPES.map(|known| with_code(known.code)), TYPES.map(|known| with_number(known.number)));
}

/// A32.
#[test]
fn event_counts_on_day_of_its_log_time() {
    let mut rules = rules();
    process(&mut rules, MIDNIGHT - 1, placed());
    process(&mut rules, MIDNIGHT - 1, completed());
    process(&mut rules, MIDNIGHT, placed());
    process(&mut rules, MIDNIGHT, placed());
    process(&mut rules, MIDNIGHT + 1, cancelled());
    // An event of the day before is processed late.
    process(&mut rules, MIDNIGHT - 2, placed());
    let of = |day: &str, kind| ((day.to_owned(), kind), 1);
    let mut expected: BTreeMap<_, u64> = [of("2024-06-30", 2), of("2024-07-01", 3)].into();
    expected.extend([(("2024-06-30".to_owned(), 1), 2), (("2024-07-01".to_owned(), 1), 2)]);
    assert_eq!(counts(&rules), expected);
    assert_eq!(rules.state("2024-07-02"), None, "no event on this day");
}

#[test]
fn seeded_orders_are_counted_exactly_once() {
    for (orders, partitions) in [(100_000, 4), (7, 4), (3, 4), (0, 4), (5, 1), (11, 3)] {
        let mut rules = rules();
        let seeded = (0..partitions).map(|partition| seeded(orders, partition, partitions));
        let events = seeded.map(|event| process(&mut rules, MIDNIGHT, event));
        assert!(events.map(|events| events.len()).all(|events| events < 2));
        let counted = counts(&rules).remove(&("2024-07-01".into(), 1));
        assert_eq!(counted.unwrap_or_default(), orders, "{orders} of {partitions}");
    }
    let mut rules = rules();
    assert_eq!(process(&mut rules, MIDNIGHT, seeded(9, 0, 0)).len(), 1, "zero partitions do not panic");
}

#[test]
fn other_order_events_are_not_counted() {
    let mut rules = rules();
    for event in [
        OrderEvent::Confirmed(order::OrderConfirmed::default()),
        OrderEvent::Delivered(order::OrderDelivered::default()),
        OrderEvent::LineAdded(order::LineChanged::default()),
    ] {
        assert_eq!(process(&mut rules, MIDNIGHT, event), []);
    }
    assert!(rules.states().is_empty());
}

/// INV-28.
#[test]
fn disabled_type_becomes_dead_letter_and_is_not_counted() {
    let settings = Settings { activity_types: vec!["ORDER_CREATED".into()], ..Settings::default() };
    let mut rules = Rules::new(Activity::new(settings));
    rules.set_now(Timestamp(MIDNIGHT));
    let thens =
        rules.receive_at("order", 0, 0, "o", &order::Event { event: Some(cancelled()) }).expect("it can be read");
    let faults: Vec<_> = thens.iter().filter_map(|then| then.fault()).collect();
    assert_eq!(faults, ["activity type ORDER_CANCELLED is not in activity.types"]);
    let unknown = pb::Command { command: Some(Command::Count(pb::Count { r#type: 99, n: 1 })) };
    assert!(rules.when("2024-07-01", &unknown).fault().is_some_and(|fault| fault.contains("99")));
    assert!(rules.states().is_empty());
    process(&mut rules, MIDNIGHT, placed());
    assert_eq!(counts(&rules), [(("2024-07-01".to_owned(), 1), 1)].into(), "enabled types are counted");
}

#[test]
fn unreadable_input_becomes_dead_letter() {
    let mut rules = rules();
    assert!(rules.when("2024-07-01", &pb::Command::default()).fault().is_some());
    assert!(rules.receive_at("order", 0, 0, "o", &order::Event::default()).is_err());
    assert!(!Activity::knows(&pb::Event::default()));
}
