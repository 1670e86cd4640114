//! Applies events to accounts. A hold is an amount reserved for an order; it is later posted (spent) or voided (returned). A tombstone
//! remembers a voided or refused hold, so that a delayed request for it is refused. A seed creates users in bulk, and is stored as a
//! range of ids.
//!
//! **Invariant** (INV-10): available + held + spent = deposited, each at least 0, and `held` is the sum of the holds
//! that are not voided.
use crate::ids;
use corduroy::service::At;
use corduroy_shop_proto::payment::{self as pb, event::Event};

/// How long a voided or refused hold is remembered, in microseconds of log time.
const TOMBSTONE: u64 = 24 * 60 * 60 * 1_000_000;

/// The amount of a hold. `None`: it does not exist, or is voided.
pub(crate) fn held(account: &pb::Account, id: &pb::HoldId) -> Option<i64> {
    let hold = account.holds.iter().find(|hold| !hold.voided && hold.id.as_ref() == Some(id))?;
    Some(hold.amount)
}

/// Whether a hold was voided or refused, so that it must not be taken.
pub(crate) fn is_voided(account: &pb::Account, id: &pb::HoldId) -> bool {
    account.holds.iter().any(|hold| hold.voided && hold.id.as_ref() == Some(id))
}

pub(crate) fn evolve(state: &mut Option<pb::Account>, event: &Event, at: At) {
    if let Event::Opened(_) = event {
        state.get_or_insert_default();
    }

    // Without an account, no tombstone is kept. A delayed hold is refused because the account is missing.
    let Some(account) = state else { return };
    account.holds.retain(|hold| !hold.voided || at.time.0.saturating_sub(hold.at) <= TOMBSTONE);
    match event {
        Event::Opened(_) | Event::Seeded(_) => {}
        Event::FundsAdded(funds) => {
            add(&mut account.available, funds.amount);
            add(&mut account.deposited, funds.amount);
        }
        Event::PaidDirect(funds) => {
            subtract(&mut account.available, funds.amount);
            add(&mut account.spent, funds.amount);
        }
        Event::Held(held) => {
            if account.holds.iter().all(|hold| hold.id != held.hold) {
                subtract(&mut account.available, held.amount);
                add(&mut account.held, held.amount);
                let id = held.hold.clone();
                let amount = held.amount;
                account.holds.push(pb::Hold { id, amount, voided: false, at: 0 });
            }
        }
        Event::Refused(refused) => add_tombstone(account, refused.hold.as_ref(), at),
        Event::Posted(posted) => {
            if let Some(amount) = remove_hold(account, posted.hold.as_ref()) {
                add(&mut account.spent, amount);
            }
        }
        Event::Voided(voided) => {
            if let Some(amount) = remove_hold(account, voided.hold.as_ref()) {
                add(&mut account.available, amount);
            }
            add_tombstone(account, voided.hold.as_ref(), at);
        }
    }
}

/// Removes a hold and returns its amount. The caller adds it to another field, to keep the invariant.
fn remove_hold(account: &mut pb::Account, id: Option<&pb::HoldId>) -> Option<i64> {
    let place = account.holds.iter().position(|hold| !hold.voided && hold.id.as_ref() == id)?;
    let amount = account.holds.remove(place).amount;
    subtract(&mut account.held, amount);
    Some(amount)
}

/// Remembers that a hold was voided or refused.
fn add_tombstone(account: &mut pb::Account, id: Option<&pb::HoldId>, at: At) {
    if account.holds.iter().all(|hold| hold.id.as_ref() != id) {
        account.holds.push(pb::Hold { id: id.cloned(), amount: 0, voided: true, at: at.time.0 });
    }
}

fn add(to: &mut i64, amount: i64) {
    *to = to.saturating_add(amount);
}

fn subtract(from: &mut i64, amount: i64) {
    *from = from.saturating_sub(amount);
}

/// Adds a seed and drops those it covers completely. So each range is shorter than the one before it.
pub(crate) fn add_seed(partition: &mut pb::Partition, seeded: &pb::AccountsSeeded, at: At) {
    partition.seeds.retain(|range| range.users > seeded.users);
    if seeded.users > 0 {
        partition.seeds.push(pb::Range { offset: at.offset, users: seeded.users, money: seeded.money });
    }
}

/// The account that the latest seed gives a user. `None`: no seed covers the user, or the stored account already includes that seed.
pub(crate) fn seeded(partition: &pb::Partition, key: &str, stored: Option<&pb::Account>) -> Option<pb::Account> {
    let user = ids::decimal(key)?;
    let range = partition.seeds.iter().rev().find(|range| user < range.users)?;
    // Counted from 1, because 0 is an account that was opened by a command.
    let seed = range.offset.saturating_add(1);
    if stored.is_some_and(|account| account.seed >= seed) {
        return None;
    }
    Some(pb::Account { available: range.money, deposited: range.money, seed, ..pb::Account::default() })
}
