//! Rolls back a failed checkout attempt: releases its holds, the reservations at the participants (payment, stock and delivery).
//!
//! Holds are released in the reverse order of their requests, and each step waits until the one before it is
//! acknowledged. So a client that sees its money again also sees the stock again. All requested holds are released,
//! answered or not: a participant remembers a release that arrives before its hold.
use super::{
    refusals,
    work::{self, Work},
};
use crate::settings::Settings;
use corduroy_shop_proto::order as pb;
use pb::{HoldStatus, Participant, Status, command::Command, event::Event};

/// The order of the releases.
const STEPS: [Participant; 3] = [Participant::Delivery, Participant::Stock, Participant::Payment];

/// Ends an attempt that cannot succeed any more.
pub(crate) fn fail(settings: &Settings, work: &mut Work<'_, '_>, refusal: pb::Refusal) {
    let Some(step) = next_step(&work.order) else { return reject(work, refusal) };

    let timer = pb::AttemptTimer { incarnation: work.order.incarnation, attempt: work.order.attempt };
    work.after(settings.saga_release_wait, Command::ReleaseWait(timer));

    let attempt = Some(work.attempt());
    work.emit(Event::AttemptFailed(pb::AttemptFailed { attempt, refusal: Some(refusal) }));
    request(work, step);
}

/// The participant that has to release its holds next. `None`: nothing is held, and nothing can be held any more.
pub(crate) fn next_step(order: &pb::Order) -> Option<Participant> {
    let holds = |step: &Participant| order.holds.iter().any(|hold| hold.participant() == *step && may_be_held(hold));
    STEPS.into_iter().find(holds)
}

/// Whether the participant holds something, or may do so later. A refused hold stays refused (INV-12).
fn may_be_held(hold: &pb::Hold) -> bool {
    matches!(hold.status(), HoldStatus::Asked | HoldStatus::Held)
}

/// Requests a release from a participant.
fn request(work: &mut Work<'_, '_>, step: Participant) {
    let stock = work.order.holds.iter().filter(|hold| hold.participant() == Participant::Stock && may_be_held(hold));
    let stock = stock.filter(|_| step == Participant::Stock);
    let stock_partitions = stock.map(|hold| hold.partition).collect();

    let request = pb::ReleaseRequested { attempt: Some(work.attempt()), stock_partitions };
    work.emit(match step {
        Participant::Delivery => Event::DeliveryReleaseRequested(request),
        Participant::Stock => Event::StockReleaseRequested(request),
        Participant::Payment => Event::PaymentReleaseRequested(request),
    });
}

/// Continues with the next step if an answer has completed the step `before`.
pub(crate) fn proceed(work: &mut Work<'_, '_>, before: Option<Participant>) {
    let next = next_step(&work.order);
    let Some(done) = before.filter(|_| next != before) else { return };

    let released = pb::Released { attempt: Some(work.attempt()) };
    work.emit(match done {
        Participant::Delivery => Event::DeliveryReleased(released),
        Participant::Stock => Event::StockReleased(released),
        Participant::Payment => Event::PaymentReleased(released),
    });

    match next {
        Some(next) => request(work, next),
        None => {
            let refusal = work.order.last_refusal.clone().unwrap_or_default();
            reject(work, refusal);
        }
    }
}

/// Ends the attempt when nothing is held any more. The order is open again, or cancelled if a client requested that.
fn reject(work: &mut Work<'_, '_>, refusal: pb::Refusal) {
    let before = work.order.clone();
    work.cancel_timer();
    work.add_hold_positions();

    let failure = refusals::attempt_failed(&before, &refusal);
    let attempt = Some(work.attempt());
    let released = before.holds.iter().any(|hold| hold.status() == HoldStatus::Voided);
    work.emit(Event::CheckoutRejected(pb::CheckoutRejected { attempt, refusal: Some(refusal), released }));
    if before.cancelling {
        super::cancel::end(work);
    }

    work.refuse_to(&before.checkouts, &failure);
    work.reply_to(&before.cancels);
}

/// Ends an attempt that has reached its deadline.
pub(crate) fn deadline(settings: &Settings, work: &mut Work<'_, '_>, timer: &pb::AttemptTimer) {
    if !work.is_of(timer) || work.order.status() != Status::Reserving {
        return;
    }

    let reason = "checkout-timeout".to_owned();
    let step = current_step(&work.order).to_owned();
    fail(settings, work, pb::Refusal { reason, step, ..pb::Refusal::default() });
}

/// The name of the last step that the attempt has begun.
pub(crate) fn current_step(order: &pb::Order) -> &'static str {
    order.holds.last().map_or("payment", |hold| work::name(hold.participant()))
}

/// A participant has not acknowledged its release in time. The waiting callers get the refusal now, with
/// `releasePending`.
pub(crate) fn release_wait(work: &mut Work<'_, '_>, timer: &pb::AttemptTimer) {
    if !work.is_of(timer) || work.order.status() != Status::Releasing || work.order.checkouts.is_empty() {
        return;
    }

    let refusal = work.order.last_refusal.clone().unwrap_or_default();
    let refusal = refusals::attempt_failed(&work.order, &refusal).flag("releasePending", true);
    let callers = work.order.checkouts.clone();

    work.emit(Event::CallersTold(pb::CallersTold { order: work.key.to_owned() }));
    work.add_hold_positions();
    work.refuse_to(&callers, &refusal);
}
