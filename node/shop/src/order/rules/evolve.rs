//! Applies events to orders, to their aliases and to the state of the partition, in the same way on every replica.
//!
//! An alias is a key whose state is only the id of an order (`references.rs`). A hold is a reservation that a checkout has requested from
//! a participant: payment, stock or delivery. The incarnation of an order is the offset of the event that created it.
use super::{lines, references, seed};
use bytes::Bytes;
use corduroy::service::At;
use corduroy_shop_proto::order as pb;
use pb::{Hold, HoldStatus, Kind, Participant, Status, event::Event, state::State};

/// Applies an event to an aggregate.
pub(crate) fn evolve(state: &mut Option<pb::State>, key: &str, event: &pb::Event, at: At) {
    let Some(event) = &event.event else { return };
    if key.starts_with(references::REF) || key.starts_with(references::DUE) {
        return alias(state, event);
    }

    match event {
        Event::Seeded(_) => *state = None,
        Event::Placed(_) => {
            let mut order = pb::Order::default();
            apply(&mut order, event, at);
            *state = Some(pb::State { state: Some(State::Order(order)) });
        }
        _ => {
            if let Some(pb::State { state: Some(State::Order(order)) }) = state {
                apply(order, event, at);
            }
        }
    }
}

/// Applies an event to an alias. An alias exists from the event that places or confirms its order until the next event
/// that concerns the alias.
fn alias(state: &mut Option<pb::State>, event: &Event) {
    let order = match event {
        Event::Placed(placed) => Some(placed.order.clone()),
        Event::Confirmed(confirmed) => confirmed.attempt.as_ref().map(|attempt| attempt.order.clone()),
        _ => None,
    };
    *state = order.map(|order| pb::State { state: Some(State::Alias(order)) });
}

/// Applies an event to an order.
pub(crate) fn apply(order: &mut pb::Order, event: &Event, at: At) {
    match event {
        Event::Placed(placed) => *order = new(placed, at),
        Event::LineAdded(changed) => {
            order.lines.extend(changed.line.clone());
            order.gross = lines::sum_or_max(&order.lines);
        }
        Event::LineRemoved(changed) => {
            if let Some(line) = changed.line.as_ref().and_then(|line| lines::newest(&order.lines, &line.item)) {
                order.lines.remove(line);
            }
            order.gross = lines::sum_or_max(&order.lines);
        }
        Event::CheckoutStarted(started) => start(order, started, at),
        Event::Joined(joined) => {
            order.checkouts.extend(non_empty(&joined.checkout));
            order.cancels.extend(non_empty(&joined.cancel));
            order.cancelling |= joined.cancelling;
        }
        Event::PaymentSecured(e) => {
            answer(order, Participant::Payment, e.partition, HoldStatus::Held, e.position);
        }
        Event::PaymentDeclined(e) => {
            answer(order, Participant::Payment, e.partition, HoldStatus::Refused, e.position);
        }
        Event::StockRequested(requested) => order.holds.extend(requested.parts.iter().map(requested_stock_hold)),
        Event::StockSecured(e) => answer(order, Participant::Stock, e.partition, HoldStatus::Held, e.position),
        Event::StockDeclined(e) => answer(order, Participant::Stock, e.partition, HoldStatus::Refused, e.position),
        Event::DeliveryRequested(_) => order.holds.push(requested_hold(Participant::Delivery)),
        Event::DeliverySecured(e) => {
            answer(order, Participant::Delivery, e.partition, HoldStatus::Held, e.position);
        }
        Event::DeliveryDeclined(e) => {
            answer(order, Participant::Delivery, e.partition, HoldStatus::Refused, e.position);
        }
        Event::AnswerNoted(e) => answer(order, e.participant(), e.partition, e.status(), e.position),
        Event::Confirmed(_) => end(order, Status::Confirmed),
        Event::AttemptFailed(failed) => {
            order.set_status(Status::Releasing);
            order.last_refusal = failed.refusal.clone();
        }
        Event::CallersTold(_) => order.checkouts.clear(),
        Event::CheckoutRejected(rejected) => {
            end(order, Status::Open);
            order.last_refusal = rejected.refusal.clone();
        }
        Event::Delivered(delivered) => {
            order.set_status(Status::Delivered);
            order.delivered_at = delivered.delivered_at;
        }
        Event::VoucherLinked(linked) => order.vouchers.extend(linked.voucher.clone()),
        Event::Completed(_) => order.completed = true,
        Event::Cancelled(_) => end(order, Status::Cancelled),
        // Requests and results of releases. The answers of the participants change the holds.
        Event::DeliveryReleaseRequested(_)
        | Event::StockReleaseRequested(_)
        | Event::PaymentReleaseRequested(_)
        | Event::DeliveryReleased(_)
        | Event::StockReleased(_)
        | Event::PaymentReleased(_)
        | Event::Seeded(_) => {}
    }
}

fn new(placed: &pb::OrderPlaced, at: At) -> pb::Order {
    let mut order = pb::Order {
        id: placed.order.clone(),
        incarnation: at.offset,
        number: placed.number,
        customer: placed.customer.clone(),
        kind: placed.kind,
        net: placed.net,
        vat_bp: placed.vat_bp,
        gross: placed.gross,
        order_date: placed.order_date,
        lines: placed.lines.clone(),
        needs_delivery: placed.needs_delivery,
        content: placed.content,
        ..pb::Order::default()
    };

    match placed.kind() {
        Kind::Items => order.gross = lines::sum_or_max(&order.lines),
        Kind::Value => order.set_status(Status::Confirmed),
    }
    order
}

fn start(order: &mut pb::Order, started: &pb::CheckoutStarted, at: At) {
    order.since = at.time.0;
    order.attempt = started.attempt.as_ref().map_or(order.attempt, |attempt| attempt.attempt);
    order.set_status(Status::Reserving);
    order.last_refusal = None;
    order.checkouts = non_empty(&started.caller).into_iter().collect();
    order.deadline = started.deadline;

    for line in order.lines.iter_mut().filter(|line| line.price.is_none()) {
        line.price = lines::price_of(&started.prices, &line.item);
    }
    order.gross = started.total;

    // An order without lines needs no holds.
    order.holds = if order.lines.is_empty() { Vec::new() } else { vec![requested_hold(Participant::Payment)] };
}

/// Ends a checkout attempt: no caller waits any more. The holds remain as a record of what the participants answered.
fn end(order: &mut pb::Order, status: Status) {
    order.set_status(status);
    order.checkouts.clear();
    order.cancels.clear();
    order.deadline = 0;
    order.cancelling = false;
}

fn requested_hold(participant: Participant) -> Hold {
    Hold { participant: participant.into(), status: HoldStatus::Asked.into(), ..Hold::default() }
}

fn requested_stock_hold(part: &pb::StockPart) -> Hold {
    Hold { partition: part.partition, lines: part.lines.clone(), ..requested_hold(Participant::Stock) }
}

/// Records the answer of a participant in its hold.
fn answer(order: &mut pb::Order, participant: Participant, partition: u32, status: HoldStatus, position: u64) {
    if let Some(hold) = order.holds.iter_mut().find(|hold| is_of(hold, participant, partition)) {
        hold.set_status(status);
        hold.partition = partition;
        hold.position = position;
    }
}

/// Whether a hold belongs to this partition of a participant. An order has several holds only in stock; the partition
/// of the other participants is not known before they answer.
pub(crate) fn is_of(hold: &Hold, participant: Participant, partition: u32) -> bool {
    hold.participant() == participant && (participant != Participant::Stock || hold.partition == partition)
}

fn non_empty(ticket: &Bytes) -> Option<Bytes> {
    (!ticket.is_empty()).then(|| ticket.clone())
}

/// Applies an event to the state of the partition.
pub(crate) fn partition(partition: &mut pb::Partition, event: &pb::Event, at: At) {
    match &event.event {
        Some(Event::Placed(_)) => partition.counter = partition.counter.saturating_add(1),
        Some(Event::Seeded(seeded)) => seed::apply(partition, seeded, at),
        _ => {}
    }
    partition.end = at.offset.saturating_add(1);
}
