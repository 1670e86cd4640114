//! Decides on holds. A hold reserves, for one checkout attempt, all lines of an order whose items are in this partition. It is later
//! posted (sold) or voided (released). A voided or refused hold stays for a day as a tombstone, so that a delayed request for it is
//! refused.
use super::{Stock, emit, item_of};
use corduroy::service::{Decide, Head};
use corduroy_shop_proto::stock::{self as pb, command::Command, event::Event, state};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::Duration,
};

/// How long a voided or refused hold is remembered, in log time.
const TOMBSTONE: Duration = Duration::from_secs(24 * 60 * 60);

/// The key of a hold. It cannot be the key of an item, because item ids have no slash. The incarnation tells apart orders that had the
/// same id.
pub(crate) fn key_of(id: &pb::HoldId) -> String {
    format!("hold/{}/{}/{}", id.order, id.incarnation, id.attempt)
}

fn hold_at(head: &Head<'_, Stock>, key: &str) -> Option<pb::Hold> {
    match head.get(key)?.state? {
        state::State::Hold(hold) => Some(hold),
        state::State::Item(_) => None,
    }
}

/// Reserves all lines of an order in this partition, or none. A refusal is an event too, because the order reads it.
pub(crate) fn hold(head: &Head<'_, Stock>, request: &pb::HoldRequest, cx: &mut Decide<'_, Stock>) {
    let Some(id) = &request.id else { return cx.fault("the hold has no id") };
    let key = key_of(id);
    let partition = cx.place().partition;

    let decided = match hold_at(head, &key) {
        Some(hold) if hold.voided => Err(refusal(&ItemDemand::default(), None, "voided")),
        Some(_) => return,
        None => match merge_lines(&request.lines) {
            Some(demand) => demand.iter().map(|demand| demand.reserve(head)).collect(),
            None => return cx.fault("the quantity of a line is not positive, or the total quantity is too large"),
        },
    };

    match decided {
        Ok(lines) => emit(cx, &key, Event::Held(pb::StockHeld { hold: Some(id.clone()), lines, partition })),
        Err(refusal) => {
            forget_later(head, &key, id, cx);
            let refusal = pb::StockHoldRefused { hold: Some(id.clone()), partition, ..refusal };
            emit(cx, &key, Event::Refused(refusal));
        }
    }
}

pub(crate) fn post(head: &Head<'_, Stock>, id: &pb::HoldId, cx: &mut Decide<'_, Stock>) {
    let key = key_of(id);
    if let Some(hold) = hold_at(head, &key).filter(|hold| !hold.voided) {
        let settled = settled(head, id, hold, cx);
        emit(cx, &key, Event::Posted(settled));
    }
}

/// Releases a hold. Emits an event even if there is no hold, because the order waits for the answer.
pub(crate) fn void(head: &Head<'_, Stock>, id: &pb::HoldId, cx: &mut Decide<'_, Stock>) {
    let key = key_of(id);
    forget_later(head, &key, id, cx);
    let settled = settled(head, id, hold_at(head, &key).unwrap_or_default(), cx);
    emit(cx, &key, Event::Voided(settled));
}

pub(crate) fn forget(head: &Head<'_, Stock>, id: &pb::HoldId, cx: &mut Decide<'_, Stock>) {
    let key = key_of(id);
    if hold_at(head, &key).is_some_and(|hold| hold.voided) {
        emit(cx, &key, Event::Forgotten(id.clone()));
    }
}

/// Sets the timer that deletes the tombstone of a hold, unless the hold is voided already and has one.
fn forget_later(head: &Head<'_, Stock>, key: &str, id: &pb::HoldId, cx: &mut Decide<'_, Stock>) {
    if !hold_at(head, key).is_some_and(|hold| hold.voided) {
        cx.timer_for(key, "forget").after(TOMBSTONE, pb::Command { command: Some(Command::Forget(id.clone())) });
    }
}

/// The content of the event that posts or voids a hold. It leaves out items that were seeded (reset in bulk) since the hold, because the
/// seed has reset their held quantity.
fn settled(head: &Head<'_, Stock>, id: &pb::HoldId, hold: pb::Hold, cx: &Decide<'_, Stock>) -> pb::StockSettled {
    let is_current = |line: &pb::Line| item_of(head, &line.item).is_some_and(|item| item.seed == line.seed);
    let lines = hold.lines.into_iter().filter(is_current).collect();
    pb::StockSettled { hold: Some(id.clone()), lines, partition: cx.place().partition }
}

/// The lines of an order for one item, added up.
#[derive(Default)]
struct ItemDemand<'a> {
    item: &'a str,
    quantity: i64,
    /// The prices that the caller quoted.
    prices: Vec<i64>,
}

/// Adds up the lines of each item, in the order of their first lines. `None`: a quantity is not positive, or a sum
/// overflows.
fn merge_lines(lines: &[pb::Line]) -> Option<Vec<ItemDemand<'_>>> {
    let mut all: Vec<ItemDemand<'_>> = Vec::new();
    let mut places = BTreeMap::new();
    for line in lines {
        let place = match places.entry(line.item.as_str()) {
            Entry::Occupied(place) => *place.get(),
            Entry::Vacant(place) => {
                all.push(ItemDemand { item: &line.item, ..ItemDemand::default() });
                *place.insert(all.len() - 1)
            }
        };
        let demand = all.get_mut(place)?;
        demand.quantity = demand.quantity.checked_add(line.quantity).filter(|_| line.quantity > 0)?;
        demand.prices.extend(line.price);
    }
    Some(all)
}

impl ItemDemand<'_> {
    /// The line to reserve, or why it cannot be reserved.
    fn reserve(&self, head: &Head<'_, Stock>) -> Result<pb::Line, pb::StockHoldRefused> {
        let Some(item) = item_of(head, self.item) else { return Err(refusal(self, None, "item-missing")) };
        if self.prices.iter().any(|price| *price != item.price) {
            return Err(refusal(self, Some(&item), "price-changed"));
        }
        if self.quantity > item.free {
            return Err(refusal(self, Some(&item), "out-of-stock"));
        }

        let price = self.prices.first().copied();
        Ok(pb::Line { item: self.item.into(), quantity: self.quantity, price, seed: item.seed })
    }
}

fn refusal(demand: &ItemDemand<'_>, item: Option<&pb::Item>, reason: &str) -> pb::StockHoldRefused {
    pb::StockHoldRefused {
        item: demand.item.into(),
        requested: demand.quantity,
        available: item.map_or(0, |item| item.free),
        price: item.map_or(0, |item| item.price),
        reason: reason.into(),
        ..pb::StockHoldRefused::default()
    }
}
