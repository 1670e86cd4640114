//! Advances a checkout when a participant (payment, stock or delivery) answers a request for a hold or for its release. A hold is a
//! reservation of money, items or a delivery slot. A voided hold is one that was released.
use super::{checkout, evolve, release, status, work::Work};
use crate::settings::Settings;
use corduroy_shop_proto::order as pb;
use pb::{HoldStatus, Participant, Status, event::Event};
use std::time::Duration;

/// Time until an answer is handled again, if the next service to ask is not known yet.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Handles an answer. A repeated answer has no effect. Neither has one for another attempt, or for an earlier order with the same id
/// (another incarnation).
pub(crate) fn answer(settings: &Settings, work: &mut Work<'_, '_>, answer: &pb::HoldAnswer) {
    let order = &work.order;
    if order.incarnation != answer.incarnation || order.attempt != answer.attempt {
        return;
    }

    let hold = order.holds.iter().find(|hold| evolve::is_of(hold, answer.participant(), answer.partition));
    let Some(before) = hold.map(|hold| hold.status()) else { return };
    match (before, answer.status()) {
        (HoldStatus::Asked, HoldStatus::Held | HoldStatus::Refused | HoldStatus::Voided)
        | (HoldStatus::Held, HoldStatus::Voided) => {}
        // A refused or voided hold never changes again.
        _ => return,
    }

    match (order.status(), answer.status()) {
        (Status::Reserving, HoldStatus::Held) => held(settings, work, answer),
        (Status::Reserving, HoldStatus::Refused) => refused(settings, work, answer),
        (Status::Releasing, _) => {
            let step = release::next_step(&work.order);
            record(work, answer);
            release::proceed(work, step);
        }
        // Participants never void a hold without a request. If one did, the order would only record that. A running attempt could then
        // not be confirmed, and would end at its deadline.
        _ => record(work, answer),
    }
}

fn record(work: &mut Work<'_, '_>, answer: &pb::HoldAnswer) {
    let pb::HoldAnswer { participant, partition, status, position, .. } = *answer;
    let attempt = Some(work.attempt());
    work.emit(Event::AnswerNoted(pb::AnswerNoted { attempt, participant, partition, status, position }));
}

fn held(settings: &Settings, work: &mut Work<'_, '_>, answer: &pb::HoldAnswer) {
    let attempt = Some(work.attempt());
    let partition = answer.partition;
    let position = answer.position;

    match answer.participant() {
        Participant::Payment => {
            let available = answer.available;
            work.emit(Event::PaymentSecured(pb::PaymentSecured { attempt, available, partition, position }));
            if !checkout::request_stock(work) {
                // This node does not know the stock service yet: the cluster is just starting.
                work.cx.retry(RETRY_AFTER);
            }
        }
        Participant::Stock => {
            let stock = work.order.holds.iter().filter(|hold| hold.participant() == Participant::Stock);
            let mut others = stock.filter(|hold| hold.partition != partition);
            let all = others.all(|hold| hold.status() == HoldStatus::Held);
            work.emit(Event::StockSecured(pb::StockSecured { attempt, partition, position, all }));
            if status::hold_status(&work.order, Participant::Stock) == HoldStatus::Held {
                checkout::after_stock(settings, work);
            }
        }
        Participant::Delivery => {
            work.emit(Event::DeliverySecured(pb::DeliverySecured { attempt, position, partition }));
            checkout::confirm_if_held(settings, work);
        }
    }
}

fn refused(settings: &Settings, work: &mut Work<'_, '_>, answer: &pb::HoldAnswer) {
    let attempt = Some(work.attempt());
    let partition = answer.partition;
    let position = answer.position;
    let refusal = answer.refusal.clone().unwrap_or_default();
    let available = refusal.available;

    work.emit(match answer.participant() {
        Participant::Payment => Event::PaymentDeclined(pb::PaymentDeclined { attempt, available, partition, position }),
        Participant::Stock => {
            let item = refusal.item.clone();
            Event::StockDeclined(pb::StockDeclined { attempt, partition, position, item, available })
        }
        Participant::Delivery => {
            let pb::Refusal { from_day, to_day, .. } = refusal;
            Event::DeliveryDeclined(pb::DeliveryDeclined { attempt, position, from_day, to_day, partition })
        }
    });

    release::fail(settings, work, refusal);
}
