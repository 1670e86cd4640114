//! Marks orders as delivered, and adds the vouchers that they earn.
use super::{
    checkout, references, refusals,
    work::{Work, reply_for},
};
use crate::settings::Settings;
use corduroy::service::Refusal;
use corduroy_shop_proto::order as pb;
use pb::{Kind, Status, event::Event};

/// Marks an order as delivered. Repeating this has no effect. The prices of items include tax at an unknown rate. So for an order for
/// items, the event has the total as both net and gross, and the VAT rate of the order date.
pub(crate) fn deliver(settings: &Settings, work: &mut Work<'_, '_>) -> Result<(), Refusal> {
    match work.order.status() {
        // The reply says that the order was delivered before. A request for the next order to deliver then chooses another.
        Status::Delivered => {
            work.cx.reply_with(reply_for(work.key, true));
            return Ok(());
        }
        Status::Confirmed => {
            let order = work.order.clone();
            let (net, vat_bp) = match order.kind() {
                Kind::Value => (order.net, order.vat_bp),
                Kind::Items => (order.gross, settings.vat_bp(order.order_date)),
            };
            work.emit(Event::Delivered(pb::OrderDelivered {
                number: order.number,
                net,
                vat_bp,
                gross: order.gross,
                order_date: order.order_date,
                delivered_at: work.cx.now().0,
                incarnation: order.incarnation,
                needs_delivery: checkout::ships(&order),
                attempt: order.attempt,
                due_key: references::due_key(order.order_date, work.key),
                order: order.id,
                customer: order.customer.clone(),
            }));

            if !order.completed {
                work.emit(Event::Completed(pb::OrderCompleted {
                    order: work.key.to_owned(),
                    customer: order.customer,
                }));
            }
        }
        _ => return Err(refusals::not_deliverable(&work.order)),
    }

    work.reply();
    Ok(())
}

/// Adds a voucher to the order that has earned it, unless the order has it already.
pub(crate) fn link(work: &mut Work<'_, '_>, linked: &pb::Linked) {
    let Some(voucher) = &linked.voucher else { return };
    let is_known = work.order.vouchers.iter().any(|other| other.code == voucher.code);
    if work.order.incarnation == linked.incarnation && !is_known {
        work.emit(Event::VoucherLinked(linked.clone()));
    }
}
