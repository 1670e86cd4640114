//! Cancels unpaid orders for items, and undelivered orders for an amount.
use super::{references, refusals, release, work::Work};
use crate::settings::Settings;
use corduroy::service::Refusal;
use corduroy_shop_proto::order as pb;
use pb::{Kind, Status, event::Event};

/// Cancels an order. A running checkout attempt ends first, and the caller waits until the order is cancelled.
pub(crate) fn cancel(settings: &Settings, work: &mut Work<'_, '_>) -> Result<(), Refusal> {
    match (work.order.status(), work.order.kind()) {
        (Status::Open, _) | (Status::Confirmed, Kind::Value) => {
            end(work);
            work.reply();
        }
        (Status::Cancelled, _) => work.reply(),
        (Status::Confirmed | Status::Delivered, _) => return Err(refusals::closed(&work.order)),
        (Status::Reserving, _) => {
            join(work);
            let reason = "checkout-cancelled".to_owned();
            let step = release::current_step(&work.order).to_owned();
            release::fail(settings, work, pb::Refusal { reason, step, ..pb::Refusal::default() });
        }
        (Status::Releasing, _) => join(work),
    }
    Ok(())
}

/// Marks the order to be cancelled once its reservations are released, and defers the reply until then.
fn join(work: &mut Work<'_, '_>) {
    let cancel = work.cx.defer().map(|ticket| ticket.to_bytes()).unwrap_or_default();
    let order = work.key.to_owned();
    work.emit(Event::Joined(pb::CallerJoined { order, cancel, cancelling: true, ..pb::CallerJoined::default() }));
}

/// Marks the order as cancelled.
pub(crate) fn end(work: &mut Work<'_, '_>) {
    let order_date = work.order.order_date;
    let due = work.order.status() == Status::Confirmed;
    work.emit(Event::Cancelled(pb::OrderCancelled {
        order: work.key.to_owned(),
        reason: "asked for".to_owned(),
        order_date,
        due_key: if due { references::due_key(order_date, work.key) } else { String::new() },
        customer: work.order.customer.clone(),
        number: work.order.number,
        total: work.order.gross,
    }));
}
