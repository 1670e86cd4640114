//! Applies events to the delivery of an order.
//!
//! A delivery has the state of the order's latest checkout attempt; events of earlier attempts are ignored. The incarnation tells apart
//! orders that had the same id: it is the offset of the event that created the order.
use corduroy::service::At;
use corduroy_shop_proto::delivery::{self as pb, Status, event::Event};
use std::cmp::Ordering;

/// Sorts the checkout attempts of one order: earlier attempts have a lower rank.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    incarnation: u64,
    attempt: u32,
}

pub(crate) fn rank(id: Option<&pb::HoldId>) -> Rank {
    id.map(|id| Rank { incarnation: id.incarnation, attempt: id.attempt }).unwrap_or_default()
}

pub(crate) fn evolve(state: &mut Option<pb::Delivery>, event: &Event, at: At) {
    let (hold, customer, day) = match event {
        Event::Held(slot) | Event::Scheduled(slot) | Event::Voided(slot) | Event::Delivered(slot) => {
            (&slot.hold, &slot.customer, slot.day)
        }
        Event::Refused(refused) => (&refused.hold, &refused.customer, 0),
    };

    // The status that this attempt has so far. `None`: the event is the first one of this attempt.
    let before = match state {
        Some(state) => match rank(state.hold.as_ref()).cmp(&rank(hold.as_ref())) {
            Ordering::Less => None,
            Ordering::Equal => Some(state.status()),
            Ordering::Greater => return,
        },
        None => None,
    };
    let after = match (event, before) {
        (Event::Held(_), None) => Status::Held,
        (Event::Refused(_), None) => Status::Refused,
        (Event::Voided(_), None | Some(Status::Held)) => Status::Voided,
        (Event::Scheduled(_), None | Some(Status::Held)) => Status::Scheduled,
        (Event::Delivered(_), Some(Status::Scheduled)) => Status::Delivered,
        _ => return,
    };

    let hold = hold.clone();
    let customer = customer.clone();
    let at = at.time.0;
    *state = Some(pb::Delivery { customer, day, status: after.into(), hold, at });
}
