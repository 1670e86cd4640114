//! Places orders, for a net amount or for items. This needs only the partition of the order, so it works while all other services are
//! down (INV-8).
use super::{
    Order, checkout, lines, references, refusals,
    work::{self, Work},
};
use crate::{
    ids,
    settings::{self, Settings},
};
use corduroy::service::{Decide, Head, Refusal};
use corduroy_shop_proto::order as pb;
use pb::{Kind, Line, event::Event};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

/// Places an order. If an order with this id exists, the content is compared: the same content has no further effect,
/// other content is refused. Unlike idempotency keys, which are forgotten after some time, this comparison protects forever.
pub(crate) fn place(
    settings: &Settings,
    head: &Head<'_, Order>,
    key: &str,
    place: &pb::Place,
    before: Option<pb::Order>,
    cx: &mut Decide<'_, Order>,
) -> Result<(), Refusal> {
    let content = content(place);
    if let Some(before) = before {
        if before.content != content {
            return Err(refusals::id_conflict(key));
        }
        cx.reply_with(work::reply_for(key, false));
        return Ok(());
    }

    let order_date = place.order_date.unwrap_or(cx.now().0);
    let TaxedAmount { vat_bp, gross } = check(settings, key, place, order_date)?;
    let here = cx.place();
    let Some(number) = references::number(head.partition().counter, here.partition, here.partitions) else {
        cx.fault("there are no order numbers left");
        return Ok(());
    };

    let value = place.kind() == Kind::Value;
    let mut work = Work::new(head, key, pb::Order::default(), cx);
    work.emit(Event::Placed(pb::OrderPlaced {
        order: key.to_owned(),
        number,
        customer: place.customer.clone(),
        kind: place.kind,
        net: if value { place.net } else { 0 },
        vat_bp,
        order_date,
        lines: place.lines.clone(),
        needs_delivery: place.needs_delivery && !value,
        content,
        gross,
        ref_key: references::ref_key(number),
        due_key: if value { references::due_key(order_date, key) } else { String::new() },
    }));

    if place.checkout && !value {
        checkout::start(settings, &mut work, &place.prices, false)?;
    }
    work.reply();
    Ok(())
}

/// The tax rate and the total of an order for an amount. Both are 0 for items, whose prices include the tax.
#[derive(Default)]
struct TaxedAmount {
    /// The VAT rate in basis points.
    vat_bp: u32,
    /// The amount with tax, in cents.
    gross: i64,
}

/// Checks an order, and adds the tax to its amount.
fn check(settings: &Settings, key: &str, place: &pb::Place, order_date: u64) -> Result<TaxedAmount, Refusal> {
    check_id("id", key)?;
    if place.kind() == Kind::Items || !place.customer.is_empty() {
        check_id("customer", &place.customer)?;
    }

    if place.kind() == Kind::Items {
        for (at, line) in place.lines.iter().enumerate() {
            check_id(&format!("lines[{at}].item"), &line.item)?;
            lines::check(&format!("lines[{at}]"), line)?;
        }
        lines::check_all(settings, &place.lines)?;
        return Ok(TaxedAmount::default());
    }

    if place.net < 0 {
        return Err(Refusal::rule("net", "the number is negative"));
    }
    if !place.lines.is_empty() {
        return Err(Refusal::rule("lines", "an order for an amount cannot have lines"));
    }

    let vat_bp = settings.vat_bp(order_date);
    let gross = settings::gross(place.net, vat_bp).ok_or_else(lines::total_too_large)?;
    Ok(TaxedAmount { vat_bp, gross })
}

/// Refuses a text that is not an id. Other keys, such as those with a slash, belong to aliases and holds.
fn check_id(path: &str, id: &str) -> Result<(), Refusal> {
    if ids::is_id(id) {
        Ok(())
    } else {
        Err(Refusal::rule(path, "an id has 1 to 64 characters of A-Z a-z 0-9 . _ ~ -"))
    }
}

/// A hash of what the caller has specified. Prices that were looked up for the caller are left out: they may differ
/// when the request is repeated.
fn content(place: &pb::Place) -> u64 {
    let line = |line: &Line| Line { price: line.price.filter(|_| line.quoted), ..line.clone() };
    let specified = pb::Place {
        customer: place.customer.clone(),
        kind: place.kind,
        net: place.net,
        lines: place.lines.iter().map(line).collect(),
        needs_delivery: place.needs_delivery,
        ..pb::Place::default()
    };
    xxh3_64(&specified.encode_to_vec())
}
