//! Compares the logs with the responses that customers got, and with the credit and stock that are left.
//!
//! ```text
//!   records of order, payment and stock ────────────────┐
//!   acknowledged checkouts, and what was added ─────────┼─▶ AuditResult
//!   credit and stock that are left ─────────────────────┘
//! ```
mod read;

use corduroy_shop_proto::{order, payment, stock};
use prost::{DecodeError, Message};
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// Topics that the audit reads.
const TOPICS: [&str; 3] = ["order", "payment", "stock"];
/// Maximum number of orders that a result names.
const MAX_ORDERS: usize = 10;

/// Money and stock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amounts {
    /// Money in cents.
    pub money: i64,
    /// Pieces of any items.
    pub pieces: i64,
}

/// What the logs must contain, according to the responses that customers got.
#[derive(Clone, Debug, Default)]
pub struct Expectation {
    /// Orders whose checkout was acknowledged.
    pub paid: BTreeSet<String>,
    /// Credit that was added to users, and pieces that were added to items.
    pub added: Amounts,
}

/// What the logs say about one order.
#[derive(Clone, Copy, Debug, Default)]
struct OrderEntry {
    /// Number of confirmations.
    confirmed: u64,
    /// Price and pieces of the last checkout.
    costs: Amounts,
    /// Number of payments.
    payments: u64,
    /// Money and pieces that were taken in total.
    taken: Amounts,
}

impl OrderEntry {
    fn is_doubled(&self) -> bool {
        self.confirmed > 1 || self.payments > 1
    }

    /// Whether a confirmed order has taken what it costs, and any other order nothing.
    fn is_settled(&self) -> bool {
        self.taken == if self.confirmed > 0 { self.costs } else { Amounts::default() }
    }
}

/// The contents of the logs, by order.
#[derive(Debug, Default)]
pub struct Ledger(BTreeMap<String, OrderEntry>);

impl Ledger {
    /// Adds the value of a record of one of [`TOPICS`]. Topics can be added in any order.
    fn add(&mut self, topic: &str, value: &[u8]) -> Result<(), DecodeError> {
        match topic {
            "order" => self.add_order(order::Event::decode(value)?),
            "payment" => self.add_payment(payment::Event::decode(value)?),
            _ => self.add_stock(stock::Event::decode(value)?),
        }
        Ok(())
    }

    fn entry(&mut self, order: String) -> &mut OrderEntry {
        self.0.entry(order).or_default()
    }

    fn add_order(&mut self, event: order::Event) {
        match event.event {
            Some(order::event::Event::CheckoutStarted(started)) => {
                let pieces = started.lines.iter().map(|line| line.quantity).sum();
                let order = started.attempt.unwrap_or_default().order;
                self.entry(order).costs = Amounts { money: started.total, pieces };
            }
            Some(order::event::Event::Confirmed(confirmed)) => {
                self.entry(confirmed.attempt.unwrap_or_default().order).confirmed += 1;
            }
            _ => {}
        }
    }

    fn add_payment(&mut self, event: payment::Event) {
        if let Some(payment::event::Event::Posted(posted)) = event.event {
            let entry = self.entry(posted.hold.unwrap_or_default().order);
            entry.payments += 1;
            entry.taken.money += posted.amount;
        }
    }

    fn add_stock(&mut self, event: stock::Event) {
        if let Some(stock::event::Event::Posted(posted)) = event.event {
            let pieces: i64 = posted.lines.iter().map(|line| line.quantity).sum();
            self.entry(posted.hold.unwrap_or_default().order).taken.pieces += pieces;
        }
    }

    /// Compares the logs with `expectation`. `left` is the credit of all users and the stock of all items. Call this
    /// only after the services have processed all events.
    pub fn audit(&self, expectation: &Expectation, left: Amounts) -> AuditResult {
        let is_lost = |order: &&String| self.0.get(*order).is_none_or(|entry| entry.confirmed == 0);
        let lost: Vec<&String> = expectation.paid.iter().filter(is_lost).collect();
        let doubled: Vec<&String> = self.orders_where(OrderEntry::is_doubled).collect();
        let unpaid: Vec<&String> = self.orders_where(|entry| !entry.is_doubled() && !entry.is_settled()).collect();

        let money_taken: i64 = self.0.values().map(|entry| entry.taken.money).sum();
        let pieces_taken: i64 = self.0.values().map(|entry| entry.taken.pieces).sum();

        AuditResult {
            acknowledged: expectation.paid.len(),
            confirmed: self.orders_where(|entry| entry.confirmed > 0).count(),
            found: expectation.paid.len() - lost.len(),
            lost: lost.len(),
            doubled: doubled.len(),
            unpaid: unpaid.len(),
            money_missing: expectation.added.money - money_taken - left.money,
            pieces_missing: expectation.added.pieces - pieces_taken - left.pieces,
            orders: lost.into_iter().chain(doubled).chain(unpaid).take(MAX_ORDERS).cloned().collect(),
        }
    }

    /// The ids of the orders that pass a test.
    fn orders_where(&self, test: fn(&OrderEntry) -> bool) -> impl Iterator<Item = &String> {
        self.0.iter().filter(move |(_, entry)| test(entry)).map(|(order, _)| order)
    }
}

/// Result of the audit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AuditResult {
    /// Number of acknowledged checkouts.
    pub acknowledged: usize,
    /// Orders that are confirmed in the log, acknowledged or not.
    #[serde(skip)]
    pub confirmed: usize,
    /// Acknowledged checkouts that are confirmed in the log.
    pub found: usize,
    /// Acknowledged checkouts that are not confirmed in the log.
    pub lost: usize,
    /// Orders that were confirmed or paid more than once.
    pub doubled: usize,
    /// Confirmed orders that have not taken exactly what they cost, and others that have taken anything.
    pub unpaid: usize,
    /// Cents that were added, and are neither taken nor left. Negative: there are more than were added.
    pub money_missing: i64,
    /// Pieces that were added, and are neither taken nor left.
    pub pieces_missing: i64,
    /// The first lost, doubled and unpaid orders.
    pub orders: Vec<String>,
}

impl AuditResult {
    /// Whether the books balance, and every order is right.
    pub fn is_clean(&self) -> bool {
        let wrong = self.lost + self.doubled + self.unpaid;
        wrong == 0 && self.money_missing == 0 && self.pieces_missing == 0
    }
}

impl fmt::Display for AuditResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} acknowledged, {} found, {} doubled, ", self.acknowledged, self.found, self.doubled)?;
        if self.unpaid > 0 {
            write!(f, "{} with wrong amounts, ", self.unpaid)?;
        }
        match (self.money_missing, self.pieces_missing) {
            (0, 0) => f.write_str("money and stock conserved")?,
            (money, pieces) => write!(f, "{money} cents and {pieces} pieces missing")?,
        }
        if self.orders.is_empty() { Ok(()) } else { write!(f, "; wrong orders: {}", self.orders.join(", ")) }
    }
}

#[cfg(test)]
mod tests;
