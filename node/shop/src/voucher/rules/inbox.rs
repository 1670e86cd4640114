//! Messages about orders of other systems. These orders earn the same vouchers as orders of this shop.
//!
//! A strategy is a function that decides from the facts of an order whether it earns a voucher (`strategy.rs`).
use super::{Voucher, key};
use crate::settings::gross;
use corduroy::service::{DeadLetterKind, Decide};
use corduroy_shop_proto::voucher as pb;
use pb::command::Command;
use std::{fmt, time::Duration};

/// The event names that a message can have.
pub const EVENTS: [&str; 2] = ["Order.Created", "Order.Updated"];

/// An invalid field of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidField {
    /// The path of the field in the message, such as `payload.order.id`.
    pub path: &'static str,
    /// Why the field is invalid.
    pub reason: String,
}

impl fmt::Display for InvalidField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.reason)
    }
}

/// The facts in a message that strategies decide on.
///
/// # Errors
/// The first field that is missing or invalid.
pub fn facts(message: &pb::Receive) -> Result<pb::Facts, InvalidField> {
    let invalid = |path, reason: &str| InvalidField { path, reason: reason.into() };
    let missing = |path| move || invalid(path, "the field is missing");

    let event = message.event.as_deref().ok_or_else(missing("payload.event"))?;
    if !EVENTS.contains(&event) {
        return Err(invalid("payload.event", &format!("unknown event {event:?}: expected {}", EVENTS.join(" or "))));
    }

    let order = message.order.clone().ok_or_else(missing("payload.order.id"))?;
    let net = message.net.ok_or_else(missing("payload.order.netTotal"))?;
    if net < 0 {
        return Err(invalid("payload.order.netTotal", "the number is negative"));
    }
    let vat_bp = message.vat_bp.ok_or_else(missing("payload.order.vatRate"))?;
    let gross = gross(net, vat_bp).ok_or_else(|| invalid("payload.order.netTotal", "the number is too large"))?;

    let order_date = message.order_date.ok_or_else(missing("payload.order.orderDate"))?;
    let delivered = message.delivered.ok_or_else(missing("payload.order.deliverySent"))?;

    Ok(pb::Facts { order, net, vat_bp, gross, order_date, delivered, ..pb::Facts::default() })
}

/// Accepts a message for one strategy. The sender gets its reply at once. The strategy decides in a timer, which can be
/// repeated if it is not ready yet, as for an order of this shop.
pub(crate) fn receive(message: &pb::Receive, cx: &mut Decide<'_, Voucher>) {
    match facts(message) {
        Ok(facts) => {
            let key = key(&facts.order, &message.strategy);
            let consider = pb::Consider { facts: Some(facts), strategy: message.strategy.clone() };
            // Each message gets its own timer name, so that a later message for the same order does not replace this timer.
            let name = format!("message-{:x}", cx.random());
            cx.timer_for(key, name).after(Duration::ZERO, pb::Command { command: Some(Command::Consider(consider)) });
        }
        Err(invalid) => cx.fault_as(DeadLetterKind::Invalid, invalid.to_string()),
    }
}
