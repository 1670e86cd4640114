//! The body format `order-update` for webhooks: placed and delivered orders, as the JSON that another shop's `voucher/inbox.rs` accepts.
use super::rules::total_of;
use crate::{dates, money};
use corduroy::log::Record;
use corduroy_shop_proto::order::{self, Kind, event::Event};
use corduroy_webhooks::BodyFormat;
use prost::Message as _;
use serde_json::{Value, json};

pub(crate) const ORDER_UPDATE: BodyFormat = BodyFormat { name: "order-update", topic: "order", body: order_update };

/// Formats an event as the inbox of the shop accepts it. `None`: it is neither a placed nor a delivered order.
fn order_update(record: &Record) -> Option<Value> {
    let update = match order::Event::decode(record.value.clone()).ok()?.event? {
        Event::Placed(placed) => OrderUpdate::placed(placed),
        Event::Delivered(delivered) => OrderUpdate::delivered(delivered),
        _ => return None,
    };

    let order = json!({
        "id": update.id,
        "netTotal": money::show(update.net),
        "vatRate": update.vat_bp,
        "orderDate": dates::show(update.order_date),
        "deliverySent": update.is_delivered,
    });
    Some(json!({ "payload": { "event": update.event, "order": order } }))
}

/// The content of a message about an order.
struct OrderUpdate {
    event: &'static str,
    id: String,
    /// The amount without tax, in cents.
    net: i64,
    /// The VAT rate in basis points.
    vat_bp: u32,
    /// Microseconds since 1970.
    order_date: u64,
    is_delivered: bool,
}

impl OrderUpdate {
    fn placed(placed: order::OrderPlaced) -> Self {
        // Prices of items include tax.
        let (net, vat_bp) = match placed.kind() {
            Kind::Value => (placed.net, placed.vat_bp),
            Kind::Items => (total_of(&placed.lines), 0),
        };
        let order_date = placed.order_date;
        OrderUpdate { event: "Order.Created", id: placed.order, net, vat_bp, order_date, is_delivered: false }
    }

    fn delivered(delivered: order::OrderDelivered) -> Self {
        let order::OrderDelivered { order: id, net, gross, vat_bp, order_date, .. } = delivered;
        let vat_bp = if net == gross { 0 } else { vat_bp };
        OrderUpdate { event: "Order.Updated", id, net, vat_bp, order_date, is_delivered: true }
    }
}
