//! The activity service: counts order events by day and type.
//!
//! ```text
//!   order ──placed, seeded, completed, cancelled──▶ the day of the event's log time ──▶ ActivityCounted {day, type, n}
//! ```
//!
//! The key of an aggregate is a UTC day such as `2024-07-01`, and its state has the counters. An event counts on the
//! day of its log time, no matter when it is processed. So counting again from the beginning gives the same numbers.
//!
//! Sums do not depend on the order of events, so a dead letter blocks no later events. An event of a type that is not
//! counted becomes a dead letter. If it is redriven after its type was enabled, it counts on its own day.
//!
//! - `activity_types`: the types that are counted. `days`: converts log time to days.
mod activity_types;
mod days;

#[cfg(all(test, feature = "testing"))]
mod tests;

use crate::settings::Settings;
pub use activity_types::{ActivityType, TYPES, with_code, with_number};
use corduroy::service::{
    Aggregate, Contract as _, Decide, EventPosition, Recipients, Refusal, Sources, Start, Unreadable, contract,
};
use corduroy_shop_proto::{
    activity::{self as pb, command::Command, event::Event},
    order::{self, event::Event as OrderEvent},
};

/// The activity service.
#[derive(Clone, Debug)]
pub struct Activity {
    settings: Settings,
}

impl Activity {
    /// Creates the service. It counts the types in `settings.activity_types`.
    pub fn new(settings: Settings) -> Self {
        Activity { settings }
    }
}

contract!(Activity = pb::ActivityContract);

impl Aggregate for Activity {
    const PARKS: bool = false;

    fn decide(&self, _day: &pb::Day, command: pb::Command, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        match command.command {
            Some(Command::Count(count)) if self.counts(count.r#type) => {
                let counted = pb::ActivityCounted { day: cx.key().into(), r#type: count.r#type, n: count.n };
                cx.emit(pb::Event { event: Some(Event::Counted(counted)) });
            }
            Some(Command::Count(count)) => {
                let code = activity_types::code_or_number(count.r#type);
                cx.fault(format!("activity type {code} is not in activity.types"));
            }
            None => cx.fault("unknown command type"),
        }
        Ok(())
    }

    fn event_names() -> Vec<String> {
        corduroy_shop_proto::event_names(Self::NAME)
    }

    fn knows(event: &pb::Event) -> bool {
        event.event.is_some()
    }

    fn evolve(day: &mut pb::Day, event: &pb::Event) {
        let Some(Event::Counted(counted)) = &event.event else { return };
        let counters = &mut day.counters;
        match counters.binary_search_by_key(&counted.r#type, |counter| counter.r#type) {
            Ok(place) => {
                if let Some(counter) = counters.get_mut(place) {
                    counter.quantity = counter.quantity.saturating_add(counted.n);
                }
            }
            Err(place) => counters.insert(place, pb::Counter { r#type: counted.r#type, quantity: counted.n }),
        }
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.oneof::<order::OrderContract, _>(Start::Earliest, |event| event.event, route);
    }
}

/// Sends a count to the day of an order event, if the event is an activity.
fn route(event: OrderEvent, source: EventPosition<'_>, to: &mut Recipients<'_, Activity>) -> Result<(), Unreadable> {
    let (kind, n) = match event {
        OrderEvent::Placed(_) => (activity_types::CREATED, 1),
        OrderEvent::Seeded(seeded) => (activity_types::CREATED, share(&seeded)),
        OrderEvent::Completed(_) => (activity_types::COMPLETED, 1),
        OrderEvent::Cancelled(_) => (activity_types::CANCELLED, 1),
        _ => return Ok(()),
    };

    if n > 0 {
        let count = pb::Count { r#type: kind.number, n };
        to.send(days::of(source.time.0), pb::Command { command: Some(Command::Count(count)) });
        to.can_wait();
    }
    Ok(())
}

impl Activity {
    fn counts(&self, number: u32) -> bool {
        let known = activity_types::with_number(number);
        known.is_some_and(|known| self.settings.activity_types.iter().any(|code| code == known.code))
    }
}

/// Number of seeded (bulk-created) orders to count for one partition of the order service. The exact number would need a hash of each id,
/// so the orders are divided equally. The sum over all partitions is exact.
fn share(seeded: &order::OrdersSeeded) -> u64 {
    let partitions = u64::from(seeded.partitions.max(1));
    let extra = u64::from(u64::from(seeded.partition) < seeded.orders % partitions);
    seeded.orders / partitions + extra
}
