//! Seeding: creates many orders with one event, from which each partition computes its own orders.
//!
//! A seeded order is computed when it is read, and stored when it changes. Every partition reserves a number for each
//! order of the seed, including those of other partitions, so that the id follows from the number.
//!
//! An alias is a key that only points to an order (`references.rs`). The incarnation of an order is the offset of the event that created
//! it, so a stored order with an incarnation below the offset of a seed is older than that seed.
use super::{Order, references, refusals, work};
use crate::ids;
use corduroy::service::{At, Decide, Head, Refusal, Row, partition_of};
use corduroy_shop_proto::order as pb;
use pb::{Line, Participant, Status, command::Command, event::Event, state::State};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Key of the event. The event changes the aggregates that it lists; no aggregate with this key changes.
const KEY: &str = "seed";

/// Key of the timer that deletes the aliases that the event does not list. With its own key, the timer does not wait
/// behind dead letters of seeds.
const REST_KEY: &str = "seed/rest";

/// Maximum number of keys that one event lists. The keys have at most 430 KB, and an event can have 1 MiB.
const MAX_REPLACED: usize = 10_000;

/// Maximum number of running checkouts that a seed ends. The event lists them in up to 100 bytes each.
const MAX_ENDED: usize = 2_000;

/// Creates the orders "0" to n-1 and replaces existing ones. Running checkout attempts of replaced orders end, and the
/// participants release their holds when they read the event.
///
/// The event lists the replaced orders and their aliases, so that applying it deletes them. If they do not all fit, the remaining orders
/// stay stored, but [`seeded`] hides them. A timer then deletes the remaining aliases, by sending a seed with zero orders.
pub(crate) fn seed(head: &Head<'_, Order>, seed: &pb::Seed, cx: &mut Decide<'_, Order>) -> Result<(), Refusal> {
    check(seed)?;
    let partition = cx.place().partition;
    let partitions = cx.place().partitions;
    let first = head.partition().counter;
    let last = first.checked_add(seed.orders);
    if last.and_then(|last| references::number(last, partition, partitions)).is_none() {
        return Err(Refusal::rule("orders", "there are not enough order numbers left"));
    }

    let mut ended = Vec::new();
    let mut replaced = Vec::new();
    // The first digits of the ids of seeded orders.
    let digits = 0..seed.orders.min(10);
    for Row { key, state } in digits.flat_map(|digit| head.scan(&digit.to_string()).collect::<Vec<_>>()) {
        let Some(State::Order(order)) = state.state else { continue };
        if ids::decimal(&key).is_none_or(|number| number >= seed.orders) {
            continue;
        }

        if matches!(order.status(), Status::Reserving | Status::Releasing) {
            if ended.len() == MAX_ENDED {
                let why = format!("more than {MAX_ENDED} of these orders are being checked out");
                return Err(Refusal::new("order-busy", why));
            }
            ended.push(end_attempt(&order, cx));
        }
        replaced.push(references::ref_key(order.number));
        if order.status() == Status::Confirmed {
            replaced.push(references::due_key(order.order_date, &key));
        }
        replaced.push(key);
    }

    if seed.orders == 0 {
        replaced.extend(outdated_aliases(head).take(MAX_REPLACED + 1));
    }
    if replaced.len() > MAX_REPLACED {
        replaced.truncate(MAX_REPLACED);
        let rest = Command::Seed(pb::Seed { items: 1, users: 1, ..pb::Seed::default() });
        cx.timer_for(REST_KEY, "rest").after(Duration::ZERO, pb::Command { command: Some(rest) });
    }

    let pb::Seed { orders, items, users, price, seed } = *seed;
    let seeded = pb::OrdersSeeded { orders, items, users, price, seed, ended, replaced, partition, partitions, first };
    cx.emit_for(KEY, pb::Event { event: Some(Event::Seeded(seeded)) });
    cx.reply(pb::Reply::default());
    Ok(())
}

/// Checks the numbers of items and users of a seed, and its price.
fn check(seed: &pb::Seed) -> Result<(), Refusal> {
    for (path, count) in [("items", seed.items), ("users", seed.users)] {
        if count == 0 {
            return Err(Refusal::rule(path, "expected at least one"));
        }
    }

    if seed.price < 0 {
        return Err(Refusal::rule("price", "the number is negative"));
    }
    // Each order has two lines.
    if seed.price.checked_mul(2).is_none() {
        return Err(Refusal::rule("price", "the number is too large"));
    }
    Ok(())
}

/// Stored aliases of orders that a seed has replaced.
fn outdated_aliases(head: &Head<'_, Order>) -> impl Iterator<Item = String> {
    let aliases = [references::DUE, references::REF].into_iter().flat_map(move |prefix| head.scan(prefix));
    aliases.filter_map(move |Row { key, state }| {
        let Some(State::Alias(id)) = state.state else { return None };
        // Only numbers are ids of seeded orders.
        ids::decimal(&id)?;
        let is_current = work::find(head, &id).is_some_and(|order| {
            key == references::ref_key(order.number)
                || (order.status() == Status::Confirmed && key == references::due_key(order.order_date, &id))
        });
        (!is_current).then_some(key)
    })
}

/// Ends the running checkout attempt of an order that is replaced.
fn end_attempt(order: &pb::Order, cx: &mut Decide<'_, Order>) -> pb::EndedAttempt {
    work::cancel_timer(order, cx);
    work::refuse_to(&order.checkouts, &refusals::checkout_cancelled(order.attempt), cx);
    work::refuse_to(&order.cancels, &refusals::unknown_order(&order.id), cx);

    let stock = order.holds.iter().filter(|hold| hold.participant() == Participant::Stock);
    pb::EndedAttempt {
        attempt: Some(work::attempt(order)),
        stock_partitions: stock.map(|hold| hold.partition).collect(),
        delivery: order.holds.iter().any(|hold| hold.participant() == Participant::Delivery),
    }
}

/// Adds a seed to the state of the partition.
pub(crate) fn apply(partition: &mut pb::Partition, seeded: &pb::OrdersSeeded, at: At) {
    // The new seed replaces all orders of a seed that is not larger.
    partition.seeds.retain(|range| range.orders > seeded.orders);
    partition.seeds.push(pb::Range {
        offset: at.offset,
        orders: seeded.orders,
        items: seeded.items,
        users: seeded.users,
        price: seeded.price,
        seed: seeded.seed,
        first: seeded.first,
        time: at.time.0,
        partition: seeded.partition,
        partitions: seeded.partitions,
    });
    partition.counter = partition.counter.saturating_add(seeded.orders);
}

/// The state that a seed gives to a key. `None`: the stored state counts.
pub(crate) fn seeded(partition: &pb::Partition, key: &str, stored: Option<&pb::State>) -> Option<pb::State> {
    if partition.seeds.is_empty() {
        return None;
    }
    if let Some(number) = key.strip_prefix(references::REF).and_then(ids::decimal) {
        // Numbers are unique: a stored alias belongs to an order that was placed.
        return if stored.is_none() { alias(partition, number) } else { None };
    }

    let index = ids::decimal(key)?;
    let range = newest(partition, index)?;
    if let Some(pb::State { state: Some(State::Order(order)) }) = stored
        && order.incarnation >= range.offset
    {
        return None;
    }

    let order = is_here(range, key).then(|| order(range, index, key)).flatten()?;
    Some(pb::State { state: Some(State::Order(order)) })
}

/// The latest seed that contains the order with this index.
fn newest(partition: &pb::Partition, index: u64) -> Option<&pb::Range> {
    partition.seeds.iter().rev().find(|range| index < range.orders)
}

/// Whether the partition of the seed contains this key.
fn is_here(range: &pb::Range, key: &str) -> bool {
    partition_of(key, range.partitions.max(1)) == range.partition
}

/// The alias of a seeded order, by order number.
fn alias(partition: &pb::Partition, number: u64) -> Option<pb::State> {
    let found = partition.seeds.iter().find_map(|range| {
        let counter = references::counter(number, range.partition, range.partitions)?;
        let index = counter.checked_sub(range.first).filter(|index| *index < range.orders)?;
        Some((range, index))
    });
    let (range, index) = found?;

    let key = index.to_string();
    let is_last = is_here(range, &key) && newest(partition, index).is_some_and(|newest| newest.offset == range.offset);
    is_last.then_some(pb::State { state: Some(State::Alias(key)) })
}

fn order(range: &pb::Range, index: u64, key: &str) -> Option<pb::Order> {
    Some(pb::Order {
        id: key.to_owned(),
        incarnation: range.offset,
        number: references::number(range.first.checked_add(index)?, range.partition, range.partitions)?,
        customer: random(range, index, 0).checked_rem(range.users)?.to_string(),
        gross: range.price.saturating_mul(2),
        order_date: range.time,
        lines: vec![draw_line(range, index, 1)?, draw_line(range, index, 2)?],
        needs_delivery: true,
        ..pb::Order::default()
    })
}

/// A line of the seeded order with this index, for a random item.
fn draw_line(range: &pb::Range, index: u64, draw: u64) -> Option<Line> {
    let item = random(range, index, draw).checked_rem(range.items)?.to_string();
    Some(Line { item, quantity: 1, price: Some(range.price), quoted: false })
}

/// A random number that depends only on the arguments, so that all replicas compute the same orders.
fn random(range: &pb::Range, index: u64, draw: u64) -> u64 {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&index.to_le_bytes());
    bytes[8..].copy_from_slice(&draw.to_le_bytes());
    xxh3_64_with_seed(&bytes, range.seed)
}
