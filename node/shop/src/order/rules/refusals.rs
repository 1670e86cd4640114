//! The refusals of the order service: the errors with which it rejects commands. Clients rely on their names and fields.
use super::status::StatusNames;
use corduroy::service::Refusal;
use corduroy_shop_proto::order as pb;

pub(crate) fn unknown_order(id: &str) -> Refusal {
    Refusal::new("unknown-order", format!("order {id} does not exist")).text("id", id)
}

pub(crate) fn unknown_item(id: &str) -> Refusal {
    Refusal::new("unknown-item", format!("the order has no line for item {id}")).text("id", id)
}

pub(crate) fn id_conflict(id: &str) -> Refusal {
    Refusal::new("id-conflict", format!("order {id} already exists with different content")).text("id", id)
}

pub(crate) fn busy(order: &pb::Order) -> Refusal {
    let detail = format!("checkout attempt {} is still running", order.attempt);
    Refusal::new("order-busy", detail).number("attempt", order.attempt.into())
}

pub(crate) fn closed(order: &pb::Order) -> Refusal {
    let status = StatusNames::of(order).own;
    Refusal::new("order-closed", format!("the order is {status}")).text("orderStatus", status)
}

pub(crate) fn not_deliverable(order: &pb::Order) -> Refusal {
    let status = StatusNames::of(order).own;
    Refusal::new("not-deliverable", format!("the order is {status}: only confirmed orders can be delivered"))
        .text("orderStatus", status)
}

/// A line has no price, because its item does not exist.
pub(crate) fn item_missing(item: &str) -> Refusal {
    Refusal::new("item-missing", format!("item {item} does not exist")).text("itemId", item)
}

/// The checkout attempt has ended because the order was cancelled, or replaced by a seed.
pub(crate) fn checkout_cancelled(attempt: u32) -> Refusal {
    let detail = format!("checkout attempt {attempt} was cancelled");
    Refusal::new("checkout-cancelled", detail).number("attempt", attempt.into())
}

/// The refusal for the callers that waited for a failed attempt.
pub(crate) fn attempt_failed(order: &pb::Order, refusal: &pb::Refusal) -> Refusal {
    let pb::Refusal { reason, step, item, requested, available, price, from_day, to_day } = refusal;
    let user = &order.customer;
    match reason.as_str() {
        "out-of-credit" => Refusal::new(
            reason,
            format!(
                "insufficient credit: user {user} has {}, the order costs {}",
                cents(*available),
                cents(*requested)
            ),
        )
        .text("userId", user)
        .number("requested", *requested)
        .number("available", *available),
        "account-missing" => Refusal::new(reason, format!("user {user} does not exist")).text("userId", user),
        "out-of-stock" => Refusal::new(
            reason,
            format!("insufficient stock: {requested} pieces of item {item} ordered, {available} available"),
        )
        .text("itemId", item)
        .number("requested", *requested)
        .number("available", *available),
        "item-missing" => item_missing(item).number("price", *price),
        "price-changed" => {
            Refusal::new(reason, format!("the price of item {item} has changed: it now costs {}", cents(*price)))
                .text("itemId", item)
                .number("price", *price)
        }
        "no-delivery-slot" => {
            let from = date(*from_day);
            let to = date(*to_day);
            Refusal::new(reason, format!("no delivery slot from {from} to {to}")).text("from", from).text("to", to)
        }
        "checkout-timeout" => {
            let detail = format!("checkout attempt {} timed out: no answer from {step}", order.attempt);
            Refusal::new(reason, detail).number("attempt", order.attempt.into()).text("step", step)
        }
        _ => checkout_cancelled(order.attempt),
    }
}

/// An amount in cents, with two decimal places.
fn cents(amount: i64) -> String {
    format!("{}.{:02}", amount / 100, (amount % 100).abs())
}

/// A day, counted from 1970-01-01, as a date.
fn date(day: i64) -> String {
    let date = jiff::Span::new().try_days(day).and_then(|days| jiff::civil::date(1970, 1, 1).checked_add(days));
    // The day is out of the range of the calendar.
    date.map_or_else(|_| format!("day {day}"), |date| date.to_string())
}
