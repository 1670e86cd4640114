//! Counts what happened. A run in which nothing happens proves nothing.
use corduroy_runtime::testing::faults::FaultKind;
use std::{collections::BTreeMap, fmt};

/// Number of runs that together must have had every event.
pub const MANY: u64 = 30;

/// An event that is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// A fault that had an effect.
    Fault(FaultKind),
    /// A node was killed while commands were in flight.
    Interrupted,
    /// A command was answered.
    Answered,
    /// A command had an unknown outcome.
    Unknown,
    /// A command was repeated at another node, and got the same answer.
    Repeated,
    /// A command was sent to two nodes at once, and got the same answer from both.
    SentTwice,
    /// Another command with a used idempotency key was refused.
    KeyReuseRefused,
    /// A command was refused by a rule of its service.
    Forbidden,
    /// A timer fired.
    TimerFired,
    /// An order was confirmed.
    Confirmed,
    /// A checkout was refused because the balance was too low.
    OutOfCredit,
    /// A checkout was refused because an item was out of stock.
    OutOfStock,
    /// A checkout reached its deadline.
    TimedOut,
    /// An order was cancelled.
    Cancelled,
    /// An order was delivered.
    Delivered,
    /// A voucher exists. Counted once for each node.
    VoucherIssued,
    /// A change was refused because another client had changed the entry meanwhile.
    VersionConflict,
    /// A read at any node returned an answered change.
    Read,
    /// A campaign or event started or ended.
    PhaseChanged,
    /// A receiver accepted an event.
    WebhookDelivered,
    /// A receiver accepted an event again.
    WebhookRepeated,
    /// A receiver refused an event.
    WebhookFailed,
    /// A receiver answered that it is gone.
    ReceiverGone,
    /// An event became a dead letter.
    Undeliverable,
    /// A dead letter was redriven.
    Redriven,
    /// A replica was restored from a checkpoint.
    Restored,
    /// A stale command batch was rejected by a fence.
    Fenced,
    /// A node joined the cluster.
    Joined,
    /// All partitions of a node moved to others, and it left the cluster.
    Removed,
    /// The partitions of a topic got more or fewer replicas.
    Replicated,
    /// A replica of a service begins after offset 0.
    Trimmed,
    /// The log of such a replica begins after a checkpoint.
    Purged,
    /// The backup had a new restore point.
    BackedUp,
    /// A fault of its store affected a request.
    StoreFailed,
}

impl Event {
    /// Events of every load.
    const ALWAYS: [Event; 11] = [
        Event::BackedUp,
        Event::StoreFailed,
        Event::Interrupted,
        Event::Answered,
        Event::Repeated,
        Event::KeyReuseRefused,
        Event::Restored,
        Event::Fenced,
        Event::Joined,
        Event::Removed,
        Event::Replicated,
    ];
    /// Events with tills.
    const TILLS: [Event; 5] = [Event::SentTwice, Event::Forbidden, Event::TimerFired, Event::Trimmed, Event::Purged];
    /// Events with the checkout.
    const CHECKOUT: [Event; 6] = [
        Event::Confirmed,
        Event::OutOfCredit,
        Event::OutOfStock,
        Event::Cancelled,
        Event::Delivered,
        Event::VoucherIssued,
    ];
    /// Events with campaigns and webhooks.
    const CAMPAIGNS: [Event; 9] = [
        Event::VersionConflict,
        Event::Read,
        Event::PhaseChanged,
        Event::WebhookDelivered,
        Event::WebhookRepeated,
        Event::WebhookFailed,
        Event::ReceiverGone,
        Event::Undeliverable,
        Event::Redriven,
    ];
}

/// Number of times each event happened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally(BTreeMap<Event, u64>);

impl Tally {
    pub(super) fn record(&mut self, event: Event, times: u64) {
        *self.0.entry(event).or_default() += times;
    }

    /// Number of times an event happened.
    pub fn of(&self, event: Event) -> u64 {
        self.0.get(&event).copied().unwrap_or_default()
    }

    /// Number of effective faults.
    pub fn faults(&self) -> u64 {
        FaultKind::ALL.into_iter().map(|kind| self.of(Event::Fault(kind))).sum()
    }

    /// Adds the counters of another tally.
    pub fn add(&mut self, other: &Tally) {
        for (event, times) in &other.0 {
            self.record(*event, *times);
        }
    }

    /// Events that must happen in many runs, but did not.
    pub fn missing(&self, loads: &[super::Load]) -> Vec<Event> {
        let mut expected: Vec<Event> = Event::ALWAYS.into();
        expected.extend(FaultKind::ALL.into_iter().map(Event::Fault));
        for load in loads {
            match load {
                super::Load::Tills => expected.extend(Event::TILLS),
                super::Load::Checkout => expected.extend(Event::CHECKOUT),
                super::Load::Campaigns => expected.extend(Event::CAMPAIGNS),
            }
        }
        expected.retain(|event| self.of(*event) == 0);
        expected
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (event, times) in &self.0 {
            writeln!(f, "{times:>8}  {event:?}")?;
        }
        Ok(())
    }
}
