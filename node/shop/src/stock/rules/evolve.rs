//! Applies events to items and holds. A hold reserves items for an order; it is later posted (sold) or voided (free again). A seed
//! creates or resets the items with ids from 0 up to a number. It changes no aggregate: `add_seed` stores its range in the partition, and
//! the runtime calls `seeded` each time it loads an item.
//!
//! The service emits `Refused` when it cannot reserve a hold, for example because an item is out of stock. A refused or voided
//! hold stays as a *tombstone* (`voided: true`), so that a delayed request for it is refused. A day later, a timer makes the
//! service emit `Forgotten`, which deletes the tombstone. `holds.rs` decides both.
//!
//! **Invariant** (INV-14 in `node/shop/README.md`): for each item, free + held + sold = added, and none is negative.
//! `held` is the item's quantity in the open holds that were made since its latest seed.
use super::{Event, holds::key_of};
use crate::ids;
use corduroy::service::At;
use corduroy_shop_proto::stock::{
    self as pb,
    state::State::{Hold, Item},
};

/// Applies an event to the aggregate with this key. The runtime calls it once for each key that `Stock::concerns` lists for the
/// event. For `Held`, `Posted` and `Voided`, these are the hold and the item of each line.
pub(crate) fn evolve(state: &mut Option<pb::State>, key: &str, event: &Event) {
    let before = state.take().and_then(|state| state.state);
    let after = match (event_hold(event), before) {
        (Some(id), before) if key_of(id) == key => {
            let before = before.and_then(|state| if let Hold(hold) = state { Some(hold) } else { None });
            hold_after(before, event).map(Hold)
        }
        (_, Some(Item(item))) => Some(Item(item_after(item, key, event))),
        (_, Some(Hold(hold))) => Some(Hold(hold)),
        (_, None) => match event {
            Event::Created(created) => Some(Item(pb::Item { price: created.price, ..pb::Item::default() })),
            _ => None,
        },
    };
    *state = after.map(|state| pb::State { state: Some(state) });
}

fn event_hold(event: &Event) -> Option<&pb::HoldId> {
    match event {
        Event::Held(held) => held.hold.as_ref(),
        Event::Refused(refused) => refused.hold.as_ref(),
        Event::Posted(settled) | Event::Voided(settled) => settled.hold.as_ref(),
        Event::Forgotten(id) => Some(id),
        Event::Created(_) | Event::Seeded(_) | Event::Added(_) | Event::Subtracted(_) => None,
    }
}

/// The hold after an event. `None`: it is deleted, or never existed.
fn hold_after(before: Option<pb::Hold>, event: &Event) -> Option<pb::Hold> {
    let voided = pb::Hold { lines: Vec::new(), voided: true };
    match (event, before) {
        (Event::Held(held), None) => Some(pb::Hold { lines: held.lines.clone(), voided: false }),
        (Event::Refused(_), None) | (Event::Voided(_), _) => Some(voided),
        // `Posted` deletes an open hold, and `Forgotten` deletes a tombstone. The filters keep the other kind. They are only a
        // safeguard: `holds.rs` never emits these events for it.
        (Event::Posted(_), before) => before.filter(|hold| hold.voided),
        (Event::Forgotten(_), before) => before.filter(|hold| !hold.voided),
        (_, before) => before,
    }
}

fn item_after(mut item: pb::Item, key: &str, event: &Event) -> pb::Item {
    match event {
        Event::Added(moved) => {
            item.free = item.free.saturating_add(moved.amount);
            item.added = item.added.saturating_add(moved.amount);
        }
        Event::Subtracted(moved) => {
            item.free = item.free.saturating_sub(moved.amount);
            item.added = item.added.saturating_sub(moved.amount);
        }
        Event::Held(held) => {
            let quantity = find_quantity(&held.lines, key, item.seed);
            item.free = item.free.saturating_sub(quantity);
            item.held = item.held.saturating_add(quantity);
        }
        Event::Posted(posted) => {
            let quantity = find_quantity(&posted.lines, key, item.seed);
            item.held = item.held.saturating_sub(quantity);
            item.sold = item.sold.saturating_add(quantity);
        }
        Event::Voided(voided) => {
            let quantity = find_quantity(&voided.lines, key, item.seed);
            item.held = item.held.saturating_sub(quantity);
            item.free = item.free.saturating_add(quantity);
        }
        Event::Created(_) | Event::Seeded(_) | Event::Refused(_) | Event::Forgotten(_) => {}
    }
    item
}

/// The quantity of an item in the lines of a hold. 0 if the item has no line, or was seeded again since the hold.
fn find_quantity(lines: &[pb::Line], item: &str, seed: u64) -> i64 {
    let line = lines.iter().find(|line| line.item == item && line.seed == seed);
    line.map_or(0, |line| line.quantity)
}

/// Adds a seed and drops those it covers completely. So each range is shorter than the one before it.
pub(crate) fn add_seed(partition: &mut pb::Partition, seeded: &pb::ItemsSeeded, at: At) {
    let pb::ItemsSeeded { items, stock, price } = *seeded;
    partition.seeds.retain(|range| range.items > items);
    if items > 0 {
        partition.seeds.push(pb::Range { offset: at.offset, items, stock, price });
    }
}

/// The item as the latest seed creates it. `None`: no seed covers the item, or the stored item already includes that seed.
pub(crate) fn seeded(partition: &pb::Partition, key: &str, stored: Option<&pb::State>) -> Option<pb::State> {
    let number = ids::decimal(key)?;
    let range = partition.seeds.iter().rev().find(|range| number < range.items)?;
    // Counted from 1, because 0 is an item that was created by a command.
    let seed = range.offset.saturating_add(1);
    if let Some(pb::State { state: Some(Item(item)) }) = stored
        && item.seed >= seed
    {
        return None;
    }

    let pb::Range { price, stock, .. } = *range;
    let item = pb::Item { price, free: stock, added: stock, seed, ..pb::Item::default() };
    Some(pb::State { state: Some(Item(item)) })
}
