//! The stock service: items, their free quantities, and the quantities reserved ("held") for orders.
//!
//! ```text
//!   order ──StockRequested──▶ hold: all lines in this partition, or none ──post──▶ removed: sold
//!                              │ └─refused─┐                          └──void──▶ voided: free again
//!          void before its hold ──────────┴──────────▶ tombstone, kept for a day: a delayed hold is refused
//! ```
//!
//! Items and holds are aggregates. The key of an item is its id. The key of a hold is `hold/{order}/{incarnation}/{attempt}`, which is no
//! valid item id; the incarnation tells apart orders that had the same id. One event of a hold changes the hold and all of its items. A
//! void is always answered, even if there is no hold, because the order waits for the answer.
//!
//! - `holds`: decides on holds.
//! - `evolve`: applies events to items and holds.
mod evolve;
mod holds;

#[cfg(all(test, feature = "testing"))]
mod tests;

use corduroy::service::{
    At, Contract as _, Decide, Head, Input, Recipients, Refusal, Service, Sources, Start, Unreadable, contract,
};
use corduroy_shop_proto::{
    order::{self, event::Event as OrderEvent},
    stock::{self as pb, command::Command, event::Event, state},
};

/// The key of the events of seeds, which create many items at once.
const SEED: &str = "seed";

/// The rules of the stock service. An aggregate is an item or a hold.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stock;

contract!(Stock = pb::StockContract);

impl Service for Stock {
    /// Each partition has its own hold for an order.
    const LOCAL_KEYS: bool = true;

    type Partition = pb::Partition;

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let item = input.key;
        match &input.command.command {
            Some(Command::Create(create)) => {
                self::create(item, head, create.price, cx)?;
                reply(cx, item);
            }
            Some(Command::Seed(seed)) => {
                not_negative("stock", seed.stock)?;
                not_negative("price", seed.price)?;
                let pb::Seed { items, stock, price } = *seed;
                emit(cx, SEED, Event::Seeded(pb::ItemsSeeded { items, stock, price }));
                cx.reply(pb::Reply::default());
            }
            Some(Command::Add(amount)) => {
                add(item, &existing(item, head)?, *amount, cx)?;
                reply(cx, item);
            }
            Some(Command::Subtract(amount)) => {
                subtract(item, &existing(item, head)?, *amount, cx)?;
                reply(cx, item);
            }
            Some(Command::Hold(request)) => holds::hold(head, request, cx),
            Some(Command::Post(id)) => holds::post(head, id, cx),
            Some(Command::Void(id)) => holds::void(head, id, cx),
            Some(Command::Forget(id)) => holds::forget(head, id, cx),
            None => cx.fault("unknown command type"),
        }
        Ok(())
    }

    fn event_names() -> Vec<String> {
        corduroy_shop_proto::event_names(Self::NAME)
    }

    fn knows(event: &pb::Event) -> bool {
        event.event.is_some()
    }

    fn evolve(state: &mut Option<pb::State>, key: &str, event: &pb::Event, _at: At) {
        if let Some(event) = &event.event {
            evolve::evolve(state, key, event);
        }
    }

    fn evolve_partition(partition: &mut pb::Partition, _key: &str, event: &pb::Event, at: At) {
        if let Some(Event::Seeded(seeded)) = &event.event {
            evolve::add_seed(partition, seeded, at);
        }
    }

    fn concerns<'e>(key: &'e str, event: &'e pb::Event) -> Vec<&'e str> {
        let lines: &[pb::Line] = match &event.event {
            Some(Event::Seeded(_)) => return Vec::new(),
            Some(Event::Held(held)) => &held.lines,
            Some(Event::Posted(settled) | Event::Voided(settled)) => &settled.lines,
            _ => &[],
        };
        lines.iter().map(|line| line.item.as_str()).chain([key]).collect()
    }

    fn seeded(partition: &pb::Partition, key: &str, stored: Option<&pb::State>) -> Option<pb::State> {
        evolve::seeded(partition, key, stored)
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.oneof::<order::OrderContract, _>(Start::Earliest, |event| event.event, |event, _, to| route(event, to));
    }
}

/// Turns an event of an order into commands for the partitions that have its items.
fn route(event: OrderEvent, to: &mut Recipients<'_, Stock>) -> Result<(), Unreadable> {
    match event {
        OrderEvent::StockRequested(requested) => {
            let id = hold_of(requested.attempt)?;
            for part in requested.parts {
                let lines = part.lines.into_iter().map(line_of).collect();
                send(to, part.partition, &id, Command::Hold(pb::HoldRequest { id: Some(id.clone()), lines }));
            }
        }
        OrderEvent::Confirmed(confirmed) => {
            let id = hold_of(confirmed.attempt)?;
            confirmed.stock_partitions.iter().for_each(|at| send(to, *at, &id, Command::Post(id.clone())));
            to.can_wait();
        }
        OrderEvent::StockReleaseRequested(release) => {
            let id = hold_of(release.attempt)?;
            release.stock_partitions.iter().for_each(|at| send(to, *at, &id, Command::Void(id.clone())));
        }
        OrderEvent::Seeded(seeded) => {
            for ended in seeded.ended {
                let id = hold_of(ended.attempt)?;
                ended.stock_partitions.iter().for_each(|at| send(to, *at, &id, Command::Void(id.clone())));
            }
        }
        _ => {}
    }
    Ok(())
}

fn send(to: &mut Recipients<'_, Stock>, partition: u32, id: &pb::HoldId, command: Command) {
    // The key is the order. So a dead letter blocks later commands of the same order, but not those of its items.
    to.to_partition(partition, &id.order, pb::Command { command: Some(command) });
}

fn hold_of(attempt: Option<order::Attempt>) -> Result<pb::HoldId, Unreadable> {
    let attempt = attempt.ok_or_else(|| Unreadable("the order event has no attempt".into()))?;
    Ok(pb::HoldId { order: attempt.order, incarnation: attempt.incarnation, attempt: attempt.attempt })
}

/// Converts a line of an order. Only a price that the caller quoted is checked: others came from this service.
fn line_of(line: order::Line) -> pb::Line {
    let price = line.price.filter(|_| line.quoted);
    pb::Line { item: line.item, quantity: line.quantity, price, seed: 0 }
}

fn create(item: &str, head: &Head<'_, Stock>, price: i64, cx: &mut Decide<'_, Stock>) -> Result<(), Refusal> {
    not_negative("price", price)?;
    if item.contains('/') {
        return Err(Refusal::rule("id", "an item id cannot have a slash"));
    }

    if item_of(head, item).is_none() {
        emit(cx, item, Event::Created(pb::ItemCreated { item: item.into(), price }));
    }
    Ok(())
}

fn add(item: &str, state: &pb::Item, amount: i64, cx: &mut Decide<'_, Stock>) -> Result<(), Refusal> {
    not_negative("amount", amount)?;
    // `free` never exceeds `added`, so only `added` can overflow.
    if state.added.checked_add(amount).is_none() {
        return Err(Refusal::rule("amount", "the number is too large"));
    }

    if amount > 0 {
        let free = state.free.saturating_add(amount);
        emit(cx, item, Event::Added(pb::Moved { item: item.into(), amount, free }));
    }
    Ok(())
}

fn subtract(item: &str, state: &pb::Item, amount: i64, cx: &mut Decide<'_, Stock>) -> Result<(), Refusal> {
    not_negative("amount", amount)?;
    if amount > state.free {
        let detail = format!("insufficient stock: {amount} pieces of item {item} requested, {} available", state.free);
        let refusal = Refusal::new("out-of-stock", detail);
        return Err(refusal.text("itemId", item).number("requested", amount).number("available", state.free));
    }

    if amount > 0 {
        let free = state.free.saturating_sub(amount);
        emit(cx, item, Event::Subtracted(pb::Moved { item: item.into(), amount, free }));
    }
    Ok(())
}

fn item_of(head: &Head<'_, Stock>, key: &str) -> Option<pb::Item> {
    match head.get(key)?.state? {
        state::State::Item(item) => Some(item),
        state::State::Hold(_) => None,
    }
}

fn existing(item: &str, head: &Head<'_, Stock>) -> Result<pb::Item, Refusal> {
    item_of(head, item)
        .ok_or_else(|| Refusal::new("unknown-item", format!("item {item} does not exist")).text("id", item))
}

fn emit(cx: &mut Decide<'_, Stock>, key: &str, event: Event) {
    cx.emit_for(key, pb::Event { event: Some(event) });
}

/// Replies with the item after the command.
fn reply(cx: &mut Decide<'_, Stock>, item: &str) {
    let key = item.to_owned();
    cx.reply_with(move |head| {
        let pb::Item { free, price, .. } = item_of(head, &key).unwrap_or_default();
        pb::Reply { item: key, free, price }
    });
}

fn not_negative(path: &str, amount: i64) -> Result<(), Refusal> {
    if amount < 0 { Err(Refusal::rule(path, "the number is negative")) } else { Ok(()) }
}
