//! The lines of an order: adds, removes, checks and totals them. Two lines for the same item stay separate in the order. A checkout
//! merges them only in its requests to other services.
use super::{
    refusals,
    work::{Work, reply_for},
};
use crate::settings::Settings;
use corduroy::service::Refusal;
use corduroy_shop_proto::order as pb;
use pb::{Line, Status, event::Event};
use std::ops::RangeInclusive;

/// Allowed quantity of a line.
const QUANTITY: RangeInclusive<i64> = 1..=1_000_000;

/// Adds a line. Its price, if it has one, was looked up by the caller.
pub(crate) fn add(settings: &Settings, work: &mut Work<'_, '_>, line: &Line) -> Result<(), Refusal> {
    check_open(&work.order)?;
    check("line", line)?;
    let mut lines = work.order.lines.clone();
    lines.push(line.clone());
    check_all(settings, &lines)?;

    let changed = line_changed(work, line, &lines);
    work.emit(Event::LineAdded(changed));
    work.reply();
    Ok(())
}

/// Removes the newest line of an item.
pub(crate) fn remove(work: &mut Work<'_, '_>, item: &str) -> Result<(), Refusal> {
    check_open(&work.order)?;
    let Some(newest) = newest(&work.order.lines, item) else { return Err(refusals::unknown_item(item)) };

    let mut lines = work.order.lines.clone();
    let line = lines.remove(newest);
    let changed = line_changed(work, &line, &lines);
    work.emit(Event::LineRemoved(changed));

    let reply = reply_for(work.key, false);
    work.cx.reply_with(move |head| pb::Reply { line: Some(line), ..reply(head) });
    Ok(())
}

/// The event for a change of a line. `lines`: the lines of the order after the change.
fn line_changed(work: &Work<'_, '_>, line: &Line, lines: &[Line]) -> pb::LineChanged {
    pb::LineChanged {
        order: work.key.to_owned(),
        line: Some(line.clone()),
        customer: work.order.customer.clone(),
        number: work.order.number,
        total: sum_or_max(lines),
    }
}

fn check_open(order: &pb::Order) -> Result<(), Refusal> {
    match order.status() {
        Status::Open => Ok(()),
        Status::Reserving | Status::Releasing => Err(refusals::busy(order)),
        Status::Confirmed | Status::Delivered | Status::Cancelled => Err(refusals::closed(order)),
    }
}

/// Checks the quantity and the price of a line.
pub(crate) fn check(path: &str, line: &Line) -> Result<(), Refusal> {
    if !QUANTITY.contains(&line.quantity) {
        let reason = format!("expected {} to {}, not {}", QUANTITY.start(), QUANTITY.end(), line.quantity);
        return Err(Refusal::rule(format!("{path}.quantity"), reason));
    }
    if line.price.is_some_and(|price| price < 0) {
        return Err(Refusal::rule(format!("{path}.price"), "the number is negative"));
    }
    Ok(())
}

/// Checks the number of lines of an order, and their total.
pub(crate) fn check_all(settings: &Settings, lines: &[Line]) -> Result<(), Refusal> {
    if lines.len() > settings.max_lines {
        return Err(Refusal::rule("lines", format!("an order can have at most {} lines", settings.max_lines)));
    }
    sum(lines).map(|_| ()).ok_or_else(total_too_large)
}

/// The total does not fit into 64 bits.
pub(crate) fn total_too_large() -> Refusal {
    Refusal::rule("total", "the number is too large")
}

/// The total of lines in cents. Lines without a price count as 0. `None`: the total does not fit into 64 bits.
pub(crate) fn sum(lines: &[Line]) -> Option<i64> {
    let mut costs = lines.iter().map(|line| line.quantity.checked_mul(line.price.unwrap_or(0)));
    costs.try_fold(0_i64, |sum, cost| sum.checked_add(cost?))
}

/// The total of lines in cents, or the largest number if the total does not fit into 64 bits. For events: their lines
/// were checked when the command was decided, and an event cannot be refused.
pub fn sum_or_max(lines: &[Line]) -> i64 {
    sum(lines).unwrap_or(i64::MAX)
}

/// The index of the newest line of an item.
pub(crate) fn newest(lines: &[Line], item: &str) -> Option<usize> {
    lines.iter().rposition(|line| line.item == item)
}

/// The price of an item in a list of prices.
pub(crate) fn price_of(prices: &[Line], item: &str) -> Option<i64> {
    prices.iter().find(|line| line.item == item)?.price
}

/// Merges lines with the same item and price, in the order of the first of them. Lines with different prices stay
/// separate, so that each quoted price is checked.
pub(crate) fn merge(lines: &[Line]) -> Vec<Line> {
    let mut merged: Vec<Line> = Vec::new();
    for line in lines {
        match merged.iter_mut().find(|other| other.item == line.item && other.price == line.price) {
            Some(other) => {
                other.quantity = other.quantity.saturating_add(line.quantity);
                other.quoted |= line.quoted;
            }
            None => merged.push(line.clone()),
        }
    }
    merged
}
