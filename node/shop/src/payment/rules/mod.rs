//! The payment service: users, their credit, and the amounts reserved ("held") for orders.
//!
//! ```text
//!   none ──hold──▶ held ──post──▶ removed: the amount is spent
//!    │ └──refused─┐  └──void──▶ voided: the amount is returned
//!    └──void──────┴─────────────▶ tombstone, kept for a day: a delayed hold is refused
//! ```
//!
//! An order requests a hold, and later posts or voids it. A void is always answered, even if there is no hold, because
//! the order waits for the answer. Other repeated requests have no effect.
//!
//! - `evolve`: applies events to accounts.
mod evolve;

#[cfg(all(test, feature = "testing"))]
mod tests;

use corduroy::service::{
    At, Contract as _, Decide, Head, Input, Recipients, Refusal, Service, Sources, Start, Unreadable, contract,
};
use corduroy_shop_proto::{
    order::{self, event::Event as OrderEvent},
    payment::{self as pb, command::Command, event::Event},
};

/// The key of the events of seeds, which create many users at once.
const SEED: &str = "seed";

/// The rules of the payment service. An aggregate is the account of a user; its key is the user id.
#[derive(Clone, Copy, Debug, Default)]
pub struct Payment;

contract!(Payment = pb::PaymentContract);

impl Service for Payment {
    type Partition = pb::Partition;

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let user = input.key;
        // The account is read only when needed: a seed goes to every partition, and its key is not a user.
        let account = || head.get(user);
        match &input.command.command {
            Some(Command::Open(_)) => {
                if account().is_none() {
                    emit(cx, user, Event::Opened(pb::AccountOpened { user: user.into() }));
                }
                reply(cx, user);
            }
            Some(Command::Seed(seed)) => {
                not_negative("money", seed.money)?;
                emit(cx, SEED, Event::Seeded(pb::AccountsSeeded { users: seed.users, money: seed.money }));
                cx.reply(pb::Reply::default());
            }
            Some(Command::AddFunds(pb::Amount { amount })) => {
                let account = existing(user, account())?;
                add_funds(user, &account, *amount, cx)?;
                reply(cx, user);
            }
            Some(Command::Pay(pb::Amount { amount })) => {
                let account = existing(user, account())?;
                pay(user, &account, *amount, cx)?;
                reply(cx, user);
            }
            Some(Command::Hold(request)) => hold(user, account().as_ref(), request, cx),
            Some(Command::Post(id)) => {
                if let Some(amount) = account().as_ref().and_then(|account| evolve::held(account, id)) {
                    emit(cx, user, Event::Posted(settled(user, id, amount)));
                }
            }
            Some(Command::Void(id)) => {
                let amount = account().as_ref().and_then(|account| evolve::held(account, id)).unwrap_or(0);
                emit(cx, user, Event::Voided(settled(user, id, amount)));
            }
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

    fn evolve(state: &mut Option<pb::Account>, _key: &str, event: &pb::Event, at: At) {
        if let Some(event) = &event.event {
            evolve::evolve(state, event, at);
        }
    }

    fn evolve_partition(partition: &mut pb::Partition, _key: &str, event: &pb::Event, at: At) {
        if let Some(Event::Seeded(seeded)) = &event.event {
            evolve::add_seed(partition, seeded, at);
        }
    }

    fn concerns<'e>(key: &'e str, event: &'e pb::Event) -> Vec<&'e str> {
        match &event.event {
            Some(Event::Seeded(_)) => Vec::new(),
            _ => vec![key],
        }
    }

    fn seeded(partition: &pb::Partition, key: &str, stored: Option<&pb::Account>) -> Option<pb::Account> {
        evolve::seeded(partition, key, stored)
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.oneof::<order::OrderContract, _>(Start::Earliest, |event| event.event, |event, _, to| route(event, to));
    }
}

/// Turns an event of an order into commands for the account of its customer.
fn route(event: OrderEvent, to: &mut Recipients<'_, Payment>) -> Result<(), Unreadable> {
    match event {
        // An order without lines costs nothing.
        OrderEvent::CheckoutStarted(started) if !started.lines.is_empty() => {
            let (customer, id) = hold_of(started.attempt)?;
            send(to, customer, Command::Hold(pb::HoldRequest { id: Some(id), amount: started.total }));
        }
        OrderEvent::Confirmed(confirmed) if confirmed.payment => {
            let (customer, id) = hold_of(confirmed.attempt)?;
            send(to, customer, Command::Post(id));
            to.can_wait();
        }
        OrderEvent::PaymentReleaseRequested(release) => {
            let (customer, id) = hold_of(release.attempt)?;
            send(to, customer, Command::Void(id));
        }
        OrderEvent::Seeded(seeded) => {
            for ended in seeded.ended {
                let (customer, id) = hold_of(ended.attempt)?;
                send(to, customer, Command::Void(id));
            }
        }
        _ => {}
    }
    Ok(())
}

fn send(to: &mut Recipients<'_, Payment>, customer: String, command: Command) {
    to.send(customer, pb::Command { command: Some(command) });
}

/// The customer of a checkout attempt, and the id of its hold.
fn hold_of(attempt: Option<order::Attempt>) -> Result<(String, pb::HoldId), Unreadable> {
    let attempt = attempt.ok_or_else(|| Unreadable("the order event has no attempt".into()))?;
    let id = pb::HoldId { order: attempt.order, incarnation: attempt.incarnation, attempt: attempt.attempt };
    Ok((attempt.customer, id))
}

fn add_funds(user: &str, account: &pb::Account, amount: i64, cx: &mut Decide<'_, Payment>) -> Result<(), Refusal> {
    not_negative("amount", amount)?;
    // `available` never exceeds `deposited`, so only `deposited` can overflow.
    if account.deposited.checked_add(amount).is_none() {
        return Err(Refusal::rule("amount", "the number is too large"));
    }

    if amount > 0 {
        let available = account.available.saturating_add(amount);
        emit(cx, user, Event::FundsAdded(pb::Funds { user: user.into(), amount, available }));
    }
    Ok(())
}

fn pay(user: &str, account: &pb::Account, amount: i64, cx: &mut Decide<'_, Payment>) -> Result<(), Refusal> {
    not_negative("amount", amount)?;
    if amount > account.available {
        let detail = format!("insufficient credit: user {user} has {} cents, {amount} requested", account.available);
        let refusal = Refusal::new("out-of-credit", detail);
        return Err(refusal.text("userId", user).number("requested", amount).number("available", account.available));
    }

    if amount > 0 {
        let available = account.available.saturating_sub(amount);
        emit(cx, user, Event::PaidDirect(pb::Funds { user: user.into(), amount, available }));
    }
    Ok(())
}

/// Reserves an amount for an order. A refusal is an event too, because the order reads it.
fn hold(user: &str, account: Option<&pb::Account>, request: &pb::HoldRequest, cx: &mut Decide<'_, Payment>) {
    let amount = request.amount;
    let Some(id) = &request.id else { return cx.fault("the hold has no id") };
    if amount < 0 {
        return cx.fault(format!("the amount of the hold is negative: {amount}"));
    }

    let refused = |available, reason: &str| Event::Refused(refused_hold(user, id, amount, available, reason));
    let event = match account {
        None => refused(0, "account-missing"),
        Some(account) if evolve::is_voided(account, id) => refused(account.available, "voided"),
        Some(account) if evolve::held(account, id).is_some() => return,
        Some(account) if amount > account.available => refused(account.available, "out-of-credit"),
        Some(account) => {
            let available = account.available.saturating_sub(amount);
            Event::Held(pb::PaymentHeld { user: user.into(), hold: Some(id.clone()), amount, available })
        }
    };
    emit(cx, user, event);
}

fn refused_hold(user: &str, id: &pb::HoldId, amount: i64, available: i64, reason: &str) -> pb::PaymentHoldRefused {
    pb::PaymentHoldRefused { user: user.into(), hold: Some(id.clone()), amount, available, reason: reason.into() }
}

fn settled(user: &str, id: &pb::HoldId, amount: i64) -> pb::PaymentSettled {
    pb::PaymentSettled { user: user.into(), hold: Some(id.clone()), amount }
}

fn emit(cx: &mut Decide<'_, Payment>, key: &str, event: Event) {
    cx.emit_for(key, pb::Event { event: Some(event) });
}

/// Replies with the credit of the user after the command.
fn reply(cx: &mut Decide<'_, Payment>, user: &str) {
    let user = user.to_owned();
    cx.reply_with(move |head| pb::Reply { available: head.get(&user).map_or(0, |account| account.available), user });
}

fn existing(user: &str, account: Option<pb::Account>) -> Result<pb::Account, Refusal> {
    account.ok_or_else(|| Refusal::new("unknown-user", format!("user {user} does not exist")).text("id", user))
}

fn not_negative(path: &str, amount: i64) -> Result<(), Refusal> {
    if amount < 0 { Err(Refusal::rule(path, "the number is negative")) } else { Ok(()) }
}
