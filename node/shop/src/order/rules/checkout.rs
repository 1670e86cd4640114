//! The checkout, from the beginning of an attempt to the confirmation of the order.
//!
//! An attempt asks the participants for holds (reservations), one after the other: payment, stock, and delivery if its capacity is
//! limited. `answers.rs` handles their answers.
use super::{
    lines, references, refusals,
    work::{self, Work},
};
use crate::settings::Settings;
use corduroy::service::{Refusal, partition_of};
use corduroy_shop_proto::order as pb;
use pb::{HoldStatus, Line, Participant, Status, command::Command, event::Event};
use std::collections::BTreeMap;

/// Begins a checkout attempt, or joins the running one.
pub(crate) fn checkout(settings: &Settings, work: &mut Work<'_, '_>, asked: &pb::Checkout) -> Result<(), Refusal> {
    match work.order.status() {
        Status::Cancelled => return Err(refusals::closed(&work.order)),
        Status::Releasing => return Err(refusals::busy(&work.order)),
        Status::Confirmed | Status::Delivered => work.cx.reply_with(work::reply_for(work.key, true)),
        Status::Reserving if asked.r#async => work.reply(),
        Status::Reserving => {
            if let Some(ticket) = work.cx.defer() {
                let order = work.key.to_owned();
                let checkout = ticket.to_bytes();
                work.emit(Event::Joined(pb::CallerJoined { order, checkout, ..pb::CallerJoined::default() }));
            }
        }
        Status::Open if asked.offers_prices && work.order.lines.iter().any(|line| line.price.is_none()) => {
            work.cx.reply(pb::Reply { order: Some(work.order.clone()), needs_prices: true, ..pb::Reply::default() });
        }
        Status::Open => {
            start(settings, work, &asked.prices, !asked.r#async)?;
            // An order without lines is confirmed at once.
            if asked.r#async || work.order.status() == Status::Confirmed {
                work.reply();
            }
        }
    }
    Ok(())
}

/// Begins an attempt for an open order. If the caller `waits`, it is answered with the outcome. Otherwise the calling
/// function has to reply.
pub(crate) fn start(settings: &Settings, work: &mut Work<'_, '_>, prices: &[Line], waits: bool) -> Result<(), Refusal> {
    let status = work.order.status();
    assert_eq!(status, Status::Open, "a checkout attempt of order {} begins, but the order is not open", work.key);

    let timeout = if waits { settings.saga_timeout } else { settings.saga_async_timeout };
    let attempt = pb::Attempt { attempt: work.order.attempt.saturating_add(1), ..work.attempt() };
    if work.order.lines.is_empty() {
        let number = work.order.number;
        let started = pb::CheckoutStarted { attempt: Some(attempt), number, ..pb::CheckoutStarted::default() };
        work.emit(Event::CheckoutStarted(started));
        confirm(settings, work);
        return Ok(());
    }

    let PricedLines { priced, prices } = price_lines(&work.order.lines, prices)?;
    let total = lines::sum(&priced).ok_or_else(lines::total_too_large)?;

    let caller = if waits { work.cx.defer() } else { None };
    let timer = pb::AttemptTimer { incarnation: attempt.incarnation, attempt: attempt.attempt };
    work.after(timeout, Command::Deadline(timer));

    let micros = u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX);
    work.emit(Event::CheckoutStarted(pb::CheckoutStarted {
        attempt: Some(attempt),
        total,
        lines: lines::merge(&priced),
        deadline: work.cx.now().0.saturating_add(micros),
        caller: caller.map(|ticket| ticket.to_bytes()).unwrap_or_default(),
        prices,
        number: work.order.number,
    }));
    Ok(())
}

/// The lines of an order at the start of a checkout attempt.
struct PricedLines {
    /// All lines, each with a price.
    priced: Vec<Line>,
    /// The prices that were filled in, one for each item.
    prices: Vec<Line>,
}

/// Fills in the missing prices of lines from the prices that the caller offers.
fn price_lines(order_lines: &[Line], offered: &[Line]) -> Result<PricedLines, Refusal> {
    let mut priced = order_lines.to_vec();
    let mut used: BTreeMap<&str, i64> = BTreeMap::new();
    for (line, asked) in priced.iter_mut().zip(order_lines).filter(|(line, _)| line.price.is_none()) {
        let price = lines::price_of(offered, &asked.item).ok_or_else(|| refusals::item_missing(&asked.item))?;
        if price < 0 {
            return Err(Refusal::rule("prices", format!("the price of item {} is negative", asked.item)));
        }
        line.price = Some(price);
        used.insert(&asked.item, price);
    }

    let prices =
        used.into_iter().map(|(item, price)| Line { item: item.to_owned(), price: Some(price), ..Line::default() });
    Ok(PricedLines { priced, prices: prices.collect() })
}

/// Requests holds from all partitions of stock that have an item of the order. `false`: this node does not know the
/// number of partitions yet.
pub(crate) fn request_stock(work: &mut Work<'_, '_>) -> bool {
    let Some(partitions) = work.cx.place().peers.get("stock").copied().filter(|partitions| *partitions > 0) else {
        return false;
    };

    let mut parts: BTreeMap<u32, Vec<Line>> = BTreeMap::new();
    for line in lines::merge(&work.order.lines) {
        parts.entry(partition_of(&line.item, partitions)).or_default().push(line);
    }
    let parts = parts.into_iter().map(|(partition, lines)| pb::StockPart { partition, lines }).collect();

    let attempt = Some(work.attempt());
    work.emit(Event::StockRequested(pb::StockRequested { attempt, parts }));
    true
}

/// Continues when all stock is held: requests a delivery slot if the capacity is limited, or confirms the order.
pub(crate) fn after_stock(settings: &Settings, work: &mut Work<'_, '_>) {
    if settings.delivery_capacity.is_some() && work.order.needs_delivery {
        let attempt = Some(work.attempt());
        work.emit(Event::DeliveryRequested(pb::DeliveryRequested { attempt }));
    } else {
        confirm_if_held(settings, work);
    }
}

/// Confirms the order if all requested holds are held.
pub(crate) fn confirm_if_held(settings: &Settings, work: &mut Work<'_, '_>) {
    if work.order.holds.iter().all(|hold| hold.status() == HoldStatus::Held) {
        confirm(settings, work);
    }
}

/// Confirms the order. From here on the saga cannot be rolled back: the participants will post all holds, that is, make them final.
fn confirm(settings: &Settings, work: &mut Work<'_, '_>) {
    let before = work.order.clone();
    let is_all_held = before.holds.iter().all(|hold| hold.status() == HoldStatus::Held);
    assert!(is_all_held, "order {} is confirmed with the holds {:?}", work.key, before.holds);

    work.cancel_timer();
    work.add_hold_positions();

    let stock = before.holds.iter().filter(|hold| hold.participant() == Participant::Stock);
    let delivery = ships(&before) && settings.delivers;
    work.emit(Event::Confirmed(pb::OrderConfirmed {
        attempt: Some(work::attempt(&before)),
        total: before.gross,
        gross: before.gross,
        order_date: before.order_date,
        payment: !before.holds.is_empty(),
        stock_partitions: stock.map(|hold| hold.partition).collect(),
        delivery,
        due_key: references::due_key(before.order_date, work.key),
        slot_held: before.holds.iter().any(|hold| hold.participant() == Participant::Delivery),
    }));
    if !ships(&before) {
        let order = work.key.to_owned();
        let customer = before.customer.clone();
        work.emit(Event::Completed(pb::OrderCompleted { order, customer }));
    }

    work.reply_to(&before.checkouts);
    let closed = refusals::closed(&work.order);
    work.refuse_to(&before.cancels, &closed);
}

/// Whether the order has items to deliver.
pub(crate) fn ships(order: &pb::Order) -> bool {
    order.needs_delivery && !order.lines.is_empty()
}
