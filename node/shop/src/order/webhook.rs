//! The format `order-update` for webhooks.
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
    let (name, id, net, vat_bp, order_date, delivered) = match order::Event::decode(record.value.clone()).ok()?.event? {
        Event::Placed(placed) => {
            // Prices of items include tax.
            let (net, vat_bp) = match placed.kind() {
                Kind::Value => (placed.net, placed.vat_bp),
                Kind::Items => (total_of(&placed.lines), 0),
            };
            ("Order.Created", placed.order, net, vat_bp, placed.order_date, false)
        }
        Event::Delivered(delivered) => {
            let vat_bp = if delivered.net == delivered.gross { 0 } else { delivered.vat_bp };
            ("Order.Updated", delivered.order, delivered.net, vat_bp, delivered.order_date, true)
        }
        _ => return None,
    };
    let order = json!({
        "id": id,
        "netTotal": money::show(net),
        "vatRate": vat_bp,
        "orderDate": dates::show(order_date),
        "deliverySent": delivered,
    });
    Some(json!({ "payload": { "event": name, "order": order } }))
}
