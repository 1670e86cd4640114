//! Two small services. A *till* is a cash register, which adds up payments. A *ledger* reads the events of all tills,
//! and sets a timer for each payment.
//!
//! They check themselves on every replica. Each event contains the sum on which it was decided, so a decision on
//! outdated state is noticed even if the final sums are correct. Log time must never decrease, and timers must fire in
//! order, and not before they are due.
use corduroy_runtime::service::{At, Decide, Head, Input, Refusal, Service, Sources, Start, contract, protobuf};
use std::time::Duration;

/// State of a till.
#[derive(Clone, PartialEq, prost::Message, serde::Serialize)]
pub struct TillState {
    /// Sum of all payments.
    #[prost(uint64, tag = "1")]
    pub paid: u64,
    /// Number of payments.
    #[prost(uint64, tag = "2")]
    pub times: u64,
    /// Whether a payment was decided on an outdated sum.
    #[prost(bool, tag = "3")]
    pub stale: bool,
    /// Log time of the last payment.
    #[prost(uint64, tag = "4")]
    pub last: u64,
    /// Whether log time has decreased.
    #[prost(bool, tag = "5")]
    pub backwards: bool,
}

/// The event of a till: an amount was paid.
#[derive(Clone, PartialEq, prost::Message, serde::Serialize)]
pub struct Payment {
    /// Amount.
    #[prost(uint64, tag = "1")]
    pub amount: u64,
    /// The sum before, as the executor knew it.
    #[prost(uint64, tag = "2")]
    pub before: u64,
}

/// The command of a till: pay an amount.
#[derive(Clone, PartialEq, prost::Message, serde::Serialize)]
pub struct Pay {
    /// Amount.
    #[prost(uint64, tag = "1")]
    pub amount: u64,
}

/// The service of the tills.
#[derive(Clone, Copy, Debug, Default)]
pub struct Till;

/// An amount that is refused.
pub const FORBIDDEN: u64 = 13;
/// An amount for which `decide` panics.
pub const POISON: u64 = 666;
/// An amount for which `evolve` panics.
pub const POISON_FACT: u64 = 667;

protobuf!(TimerOrder, TillState, Payment, Pay, LedgerEntry, TillSummary);
contract!(Till { name: "till", command: Pay, event: Payment, state: TillState });

impl Service for Till {
    const PARTITIONS: u32 = 2;
    type Partition = TillState;

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let amount = input.command.amount;
        let before = head.get(input.key).unwrap_or_default().paid;
        match amount {
            FORBIDDEN => return Err(Refusal::new("forbidden", "this is not taken").number("amount", 13)),
            POISON => panic!("a rule that cannot do this"),
            _ => {}
        }
        cx.emit(Payment { amount, before });
        let key = input.key.to_owned();
        cx.reply_with(move |head| head.get(&key).unwrap_or_default());
        Ok(())
    }

    fn evolve(state: &mut Option<TillState>, _key: &str, event: &Payment, at: At) {
        assert_ne!(event.amount, POISON_FACT, "a fact that cannot be taken");
        let sum = state.get_or_insert_default();
        sum.stale |= sum.paid != event.before;
        sum.take(event, at);
    }

    fn evolve_partition(partition: &mut TillState, _key: &str, event: &Payment, at: At) {
        partition.take(event, at);
    }
}

impl TillState {
    fn take(&mut self, event: &Payment, at: At) {
        (self.paid, self.times) = (self.paid + event.amount, self.times + 1);
        self.backwards |= at.time.0 < self.last;
        self.last = at.time.0;
    }
}

/// Command and event of the ledger: a payment was booked, or its timer fired.
#[derive(Clone, PartialEq, prost::Message, serde::Serialize)]
pub struct LedgerEntry {
    /// Amount.
    #[prost(uint64, tag = "1")]
    pub amount: u64,
    /// Whether it comes from a timer.
    #[prost(bool, tag = "2")]
    pub audited: bool,
    /// The sum before, as the executor knew it.
    #[prost(uint64, tag = "3")]
    pub before: u64,
    /// When the timer was due.
    #[prost(uint64, tag = "4")]
    pub due: u64,
}

/// The ledger's state of a till.
#[derive(Clone, PartialEq, prost::Message, serde::Serialize)]
pub struct TillSummary {
    /// Sum of all payments.
    #[prost(uint64, tag = "1")]
    pub paid: u64,
    /// Number of payments.
    #[prost(uint64, tag = "2")]
    pub times: u64,
    /// Number of timers that fired.
    #[prost(uint64, tag = "3")]
    pub audits: u64,
    /// Whether an entry was decided on an outdated sum.
    #[prost(bool, tag = "4")]
    pub stale: bool,
}

/// The timers of one partition of the ledger.
#[derive(Clone, PartialEq, prost::Message, serde::Serialize)]
pub struct TimerOrder {
    /// Due time of the last timer that fired.
    #[prost(uint64, tag = "1")]
    pub due: u64,
    /// Whether a timer fired too early, or after one that was due later.
    #[prost(bool, tag = "2")]
    pub disordered: bool,
}

/// The service of the ledger.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ledger;

contract!(Ledger { name: "ledger", command: LedgerEntry, event: LedgerEntry, state: TillSummary, reply: () });

impl Service for Ledger {
    const PARTITIONS: u32 = 2;
    type Partition = TimerOrder;

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let before = head.get(input.key).unwrap_or_default().paid;
        if !input.command.audited {
            // The delay varies, so some later timers are due earlier.
            let wait = Duration::from_millis(150 + input.command.amount % 5 * 80);
            let due = cx.now().0 + wait.as_micros() as u64;
            let name = format!("audit-{:x}", cx.random());
            cx.timer(name).after(wait, LedgerEntry { audited: true, due, ..*input.command });
        }
        cx.emit(LedgerEntry { before, ..*input.command });
        Ok(())
    }

    fn evolve(state: &mut Option<TillSummary>, _key: &str, event: &LedgerEntry, _at: At) {
        let page = state.get_or_insert_default();
        page.stale |= page.paid != event.before;
        if event.audited {
            page.audits += 1;
        } else {
            (page.paid, page.times) = (page.paid + event.amount, page.times + 1);
        }
    }

    fn evolve_partition(rota: &mut TimerOrder, _key: &str, event: &LedgerEntry, at: At) {
        if event.audited {
            rota.disordered |= event.due < rota.due || event.due > at.time.0;
            rota.due = event.due;
        }
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Till>(Start::Earliest, |event, to| {
            let paid: Payment = event.data;
            to.send(event.key, LedgerEntry { amount: paid.amount, ..LedgerEntry::default() });
            if paid.amount.is_multiple_of(2) {
                to.can_wait();
            }
        });
    }
}
