//! The delivery service: it reserves a delivery slot on a day for each order.
//!
//! ```text
//!   none ──hold──▶ held ──schedule──▶ scheduled ──deliver──▶ delivered
//!    │ └─refused    └──void──▶ voided        ▲
//!    └──schedule without a hold ─────────────┘
//! ```
//!
//! A hold reserves a slot during a checkout attempt, and a void releases it. Orders request a hold only if the capacity per day is
//! limited (`delivery.capacity_per_day`).
//!
//! An aggregate is the delivery of an order; its key is the order id. Its state is that of the latest checkout attempt:
//! delayed requests of earlier attempts do not change it. A void is always answered, even if there is no hold, because
//! the order waits for the answer.
//!
//! - `slots`: counts the slots of each day, and finds a day with a free one.
//! - `evolve`: applies events to deliveries. `index`: index keys of deliveries.
mod evolve;
mod index;
mod slots;

#[cfg(all(test, feature = "testing"))]
mod tests;

use crate::settings::Settings;
use corduroy::service::{
    At, Contract as _, Decide, Head, IndexKey, Input, Recipients, Refusal, Service, Sources, Start, Unreadable,
    contract,
};
use corduroy_shop_proto::{
    delivery::{self as pb, Status, command::Command, event::Event},
    order::{self, event::Event as OrderEvent},
};
pub use index::{day_of, of_day, of_state, state_name};
use slots::Calendar;

/// The rules of the delivery service.
#[derive(Clone, Debug)]
pub struct Delivery {
    settings: Settings,
}

impl Delivery {
    /// Creates the rules. They use the `delivery_*` settings: capacity, lead days and horizon.
    pub fn new(settings: Settings) -> Self {
        Delivery { settings }
    }
}

contract!(Delivery = pb::DeliveryContract);

impl Service for Delivery {
    /// One partition counts the slots of a day.
    const PARTITIONS: u32 = 1;
    const INDEXES: &'static [&'static str] = index::NAMES;
    const INDEX_VERSION: u16 = index::VERSION;

    type Partition = pb::Partition;

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let state = head.get(input.key);
        match &input.command.command {
            Some(Command::Hold(request)) => match &request.id {
                Some(id) => self.hold(head, CheckoutAttempt::new(input.key, id, state), &request.customer, cx),
                None => cx.fault("the hold has no id"),
            },
            Some(Command::Schedule(request)) => match &request.id {
                Some(id) => self.schedule(head, CheckoutAttempt::new(input.key, id, state), &request.customer, cx),
                None => cx.fault("the delivery has no id"),
            },
            Some(Command::Void(id)) => void(CheckoutAttempt::new(input.key, id, state), cx),
            Some(Command::Deliver(id)) => deliver(CheckoutAttempt::new(input.key, id, state), cx),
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

    fn evolve(state: &mut Option<pb::Delivery>, _key: &str, event: &pb::Event, at: At) {
        if let Some(event) = &event.event {
            evolve::evolve(state, event, at);
        }
    }

    fn evolve_partition(partition: &mut pb::Partition, _key: &str, event: &pb::Event, at: At) {
        if let Some(event) = &event.event {
            slots::count(partition, event, at.time);
        }
    }

    fn index(_key: &str, delivery: &pb::Delivery) -> Vec<IndexKey> {
        index::of(delivery)
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.oneof::<order::OrderContract, _>(Start::Earliest, |event| event.event, |event, _, to| route(event, to));
    }
}

/// Turns an event of an order into commands for its delivery.
fn route(event: OrderEvent, to: &mut Recipients<'_, Delivery>) -> Result<(), Unreadable> {
    match event {
        OrderEvent::DeliveryRequested(requested) => {
            let (id, customer) = hold_of(requested.attempt)?;
            send(to, id.order.clone(), Command::Hold(pb::Request { id: Some(id), customer }));
        }
        OrderEvent::Confirmed(confirmed) if confirmed.delivery => {
            let (id, customer) = hold_of(confirmed.attempt)?;
            send(to, id.order.clone(), Command::Schedule(pb::Request { id: Some(id), customer }));
            to.can_wait();
        }
        OrderEvent::DeliveryReleaseRequested(release) => {
            let (id, _) = hold_of(release.attempt)?;
            send(to, id.order.clone(), Command::Void(id));
        }
        OrderEvent::Delivered(delivered) if delivered.needs_delivery => {
            let order::OrderDelivered { order, incarnation, attempt, .. } = delivered;
            send(to, order.clone(), Command::Deliver(pb::HoldId { order, incarnation, attempt }));
        }
        OrderEvent::Seeded(seeded) => {
            for ended in seeded.ended.into_iter().filter(|ended| ended.delivery) {
                let (id, _) = hold_of(ended.attempt)?;
                send(to, id.order.clone(), Command::Void(id));
            }
        }
        _ => {}
    }
    Ok(())
}

fn send(to: &mut Recipients<'_, Delivery>, order: String, command: Command) {
    to.send(order, pb::Command { command: Some(command) });
}

/// The id of the hold for a checkout attempt, and the customer.
fn hold_of(attempt: Option<order::Attempt>) -> Result<(pb::HoldId, String), Unreadable> {
    let attempt = attempt.ok_or_else(|| Unreadable("the order event has no attempt".into()))?;
    let id = pb::HoldId { order: attempt.order, incarnation: attempt.incarnation, attempt: attempt.attempt };
    Ok((id, attempt.customer))
}

/// The checkout attempt that a command names, compared with the stored delivery of the order.
struct CheckoutAttempt<'a> {
    key: &'a str,
    id: &'a pb::HoldId,
    stored: StoredAttempt,
}

/// The attempt that the stored delivery belongs to, compared with the attempt of a command.
enum StoredAttempt {
    /// There is no delivery yet.
    Missing,
    /// An earlier attempt, which may still hold a slot.
    Earlier(pb::Delivery),
    /// The attempt of the command.
    Same(pb::Delivery),
    /// A later attempt.
    Later,
}

impl<'a> CheckoutAttempt<'a> {
    fn new(key: &'a str, id: &'a pb::HoldId, state: Option<pb::Delivery>) -> Self {
        use std::cmp::Ordering::{Equal, Greater, Less};
        let stored = match state {
            None => StoredAttempt::Missing,
            Some(state) => match evolve::rank(Some(id)).cmp(&evolve::rank(state.hold.as_ref())) {
                Less => StoredAttempt::Later,
                Equal => StoredAttempt::Same(state),
                Greater => StoredAttempt::Earlier(state),
            },
        };
        CheckoutAttempt { key, id, stored }
    }

    fn slot(&self, customer: &str, day: i64, counted: bool) -> pb::Slot {
        pb::Slot { hold: Some(self.id.clone()), customer: customer.into(), day, counted }
    }

    fn emit(&self, event: Event, cx: &mut Decide<'_, Delivery>) {
        cx.emit_for(self.key, pb::Event { event: Some(event) });
    }

    /// Releases the slot of an earlier attempt. Normally the order has done that before its next attempt. If not, the
    /// slot would stay taken.
    fn release_earlier(&self, cx: &mut Decide<'_, Delivery>) {
        if let StoredAttempt::Earlier(earlier) = &self.stored
            && earlier.status() == Status::Held
        {
            let hold = earlier.hold.clone();
            let customer = earlier.customer.clone();
            self.emit(Event::Voided(pb::Slot { hold, customer, day: earlier.day, counted: true }), cx);
        }
    }
}

impl Delivery {
    /// Reserves a slot. A refusal is an event too, because the order reads it.
    fn hold(&self, head: &Head<'_, Self>, attempt: CheckoutAttempt<'_>, customer: &str, cx: &mut Decide<'_, Self>) {
        let calendar = Calendar::new(&self.settings, cx.now(), head.partition());
        let day = match &attempt.stored {
            StoredAttempt::Missing | StoredAttempt::Earlier(_) => calendar.first_free().ok_or("no-delivery-slot"),
            StoredAttempt::Same(state) => match state.status() {
                Status::Held | Status::Scheduled | Status::Delivered => return,
                Status::Unspecified | Status::Refused | Status::Voided => Err("voided"),
            },
            StoredAttempt::Later => Err("voided"),
        };

        attempt.release_earlier(cx);
        let event = match day {
            Ok(day) => Event::Held(attempt.slot(customer, day, true)),
            Err(reason) => {
                let from = calendar.first_day();
                let to = calendar.last_day();
                let hold = Some(attempt.id.clone());
                let customer = customer.into();
                let reason = reason.into();
                Event::Refused(pb::SlotRefused { hold, customer, from, to, reason })
            }
        };
        attempt.emit(event, cx);
    }

    /// Schedules the delivery of a confirmed order, which can no longer be refused.
    fn schedule(&self, head: &Head<'_, Self>, attempt: CheckoutAttempt<'_>, customer: &str, cx: &mut Decide<'_, Self>) {
        let slot = match &attempt.stored {
            StoredAttempt::Missing | StoredAttempt::Earlier(_) => {
                let calendar = Calendar::new(&self.settings, cx.now(), head.partition());
                attempt.slot(customer, calendar.guaranteed_day(), true)
            }
            StoredAttempt::Same(state) if state.status() == Status::Held => attempt.slot(customer, state.day, false),
            StoredAttempt::Same(_) | StoredAttempt::Later => return,
        };

        attempt.release_earlier(cx);
        attempt.emit(Event::Scheduled(slot), cx);
    }
}

/// Releases a slot. Emits an event even if there is no hold, because the order waits for the answer.
fn void(attempt: CheckoutAttempt<'_>, cx: &mut Decide<'_, Delivery>) {
    attempt.release_earlier(cx);
    let slot = match &attempt.stored {
        StoredAttempt::Same(state) => attempt.slot(&state.customer, state.day, state.status() == Status::Held),
        StoredAttempt::Missing | StoredAttempt::Earlier(_) | StoredAttempt::Later => attempt.slot("", 0, false),
    };
    attempt.emit(Event::Voided(slot), cx);
}

fn deliver(attempt: CheckoutAttempt<'_>, cx: &mut Decide<'_, Delivery>) {
    if let StoredAttempt::Same(state) = &attempt.stored
        && state.status() == Status::Scheduled
    {
        attempt.emit(Event::Delivered(attempt.slot(&state.customer, state.day, false)), cx);
    }
}
