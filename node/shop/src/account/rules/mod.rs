//! The account service: everything that concerns a customer, in one sequence.
//!
//! ```text
//!   order ────┐
//!   payment ──┼──▶ route: which customer? ──▶ CustomerEvent {customer, seq, source, ...}
//!   voucher ──┘
//! ```
//!
//! All readers see the events of a customer in the same order. An aggregate is the account of a customer. Its key is
//! the customer id, which is also the user id in the payment service. No other service waits for this one.
//!
//! An account has the latest orders and the offsets of the latest events. The events themselves are records of this service's topic. A
//! seed, which creates users or orders in bulk, adds no customer events: the partition stores it as a range of ids.
//!
//! - `sources`: maps events of other services to customers. `evolve`: applies events to accounts. `seeds`: seeded users
//!   and orders.
//!
//! **Invariant**: `seq` counts the events of a customer from 1, without gaps (INV-20).
mod evolve;
mod seeds;
mod sources;

#[cfg(all(test, feature = "testing"))]
mod tests;

use corduroy::{
    Sealed,
    service::{At, Contract as _, Decide, Head, Input, Origin, Refusal, Service, Sources, contract},
};
use corduroy_shop_proto::account::{self as pb, command::Command, event::Event, seed::What};
pub use evolve::{MAX_EVENTS, MAX_ORDERS};

/// Maximum number of characters of a display name or contact.
const MAX_TEXT: usize = 500;
/// The key of seeds. It cannot be a customer id, because customer ids have no slash.
const SEED: &str = "/seed";

/// The rules of the account service.
#[derive(Clone, Copy, Debug, Default)]
pub struct Account;

contract!(Account = pb::AccountContract);

impl Service for Account {
    type Partition = pb::Partition;

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        match &input.command.command {
            Some(Command::Note(note)) => self::note(head, input.key, note, cx),
            Some(Command::Seed(seed)) => self::seed(seed, cx),
            Some(Command::SetProfile(profile)) => set_profile(head, input.key, profile, input.origin, cx)?,
            None => cx.fault("unknown command type"),
        }
        Ok(())
    }

    fn event_names() -> Vec<String> {
        corduroy_shop_proto::event_names(Self::NAME)
    }

    fn knows(event: &pb::Event) -> bool {
        match &event.event {
            Some(Event::Customer(_)) => true,
            Some(Event::Seeded(seed)) => seed.what.is_some(),
            None => false,
        }
    }

    fn evolve(state: &mut Option<pb::Account>, _key: &str, event: &pb::Event, at: At) {
        if let Some(Event::Customer(event)) = &event.event {
            evolve::evolve(state, event, at);
        }
    }

    fn evolve_partition(partition: &mut pb::Partition, _key: &str, event: &pb::Event, at: At) {
        if let Some(Event::Seeded(seed)) = &event.event {
            seeds::add(partition, seed, at);
        }
    }

    fn concerns<'e>(key: &'e str, event: &'e pb::Event) -> Vec<&'e str> {
        match &event.event {
            Some(Event::Seeded(_)) => Vec::new(),
            _ => vec![key],
        }
    }

    fn seeded(partition: &pb::Partition, key: &str, stored: Option<&pb::Account>) -> Option<pb::Account> {
        seeds::seeded(partition, key, stored)
    }

    fn sources(&self, on: &mut Sources<Self>) {
        sources::sources(on);
    }
}

/// Appends an event to a customer's sequence.
fn note(head: &Head<'_, Account>, customer: &str, note: &pb::Note, cx: &mut Decide<'_, Account>) {
    let account = head.get(customer).unwrap_or_default();
    let returned = (note.returned != 0).then(|| account.balance.saturating_add(note.returned));
    let event = pb::CustomerEvent {
        source: note.source.clone(),
        name: note.name.clone(),
        subjects: note.subjects.clone(),
        order: note.order.clone(),
        balance: note.balance.or(returned),
        voucher: note.voucher.clone(),
        ..next_event(customer, &account)
    };
    cx.emit_for(customer, pb::Event { event: Some(Event::Customer(event)) });
}

/// The next event of a customer, with only its sequence number set.
fn next_event(customer: &str, account: &pb::Account) -> pb::CustomerEvent {
    pb::CustomerEvent { customer: customer.into(), seq: account.seq.saturating_add(1), ..pb::CustomerEvent::default() }
}

/// Records a seed of another service. The event includes the number of partitions of that service, because all replicas
/// need it to compute which ids the seed covers.
fn seed(seed: &pb::Seed, cx: &mut Decide<'_, Account>) {
    let topic = match &seed.what {
        Some(What::Users(_)) => "payment",
        Some(What::Orders(_)) => "order",
        None => return cx.fault("unknown seed type"),
    };
    let looked_up = cx.place().peers.get(topic).copied().unwrap_or_default();
    let partitions = if seed.partitions == 0 { looked_up } else { seed.partitions };
    if partitions == 0 {
        return cx.fault(format!("the number of partitions of topic {topic} is unknown"));
    }

    let seed = pb::Seed { partitions, ..*seed };
    cx.emit_for(SEED, pb::Event { event: Some(Event::Seeded(seed)) });
}

/// Refuses a display name or a contact that is too long. The rules cannot read a contact, so its handler calls this.
pub(crate) fn check_length(path: &str, text: Option<&str>) -> Result<(), Refusal> {
    if text.is_some_and(|text| text.chars().count() > MAX_TEXT) {
        return Err(Refusal::rule(path, format!("expected at most {MAX_TEXT} characters")));
    }
    Ok(())
}

fn set_profile(
    head: &Head<'_, Account>,
    customer: &str,
    profile: &pb::Profile,
    origin: Origin<'_>,
    cx: &mut Decide<'_, Account>,
) -> Result<(), Refusal> {
    if !matches!(origin, Origin::Client { .. }) {
        cx.fault("only a client can set a profile");
        return Ok(());
    }
    check_length("displayName", profile.display_name.as_deref())?;
    // A contact that is not sealed for this customer would stay readable after they are forgotten.
    let is_sealed = |text: &String| text.parse::<Sealed<String>>().is_ok_and(|sealed| sealed.person() == customer);
    if !profile.contact.iter().all(is_sealed) {
        return Err(Refusal::rule("contact", "expected a value that is sealed for this customer"));
    }

    let unknown = || Refusal::new("unknown-user", format!("customer {customer} has no events")).text("id", customer);
    let account = head.get(customer).ok_or_else(unknown)?;

    // An unchanged profile emits no event.
    if account.profile.clone().unwrap_or_default() != *profile {
        let name = "ProfileChanged".to_owned();
        let profile = Some(profile.clone());
        let event = pb::CustomerEvent { name, profile, ..next_event(customer, &account) };
        cx.emit_for(customer, pb::Event { event: Some(Event::Customer(event)) });
    }

    cx.reply(pb::Reply { profile: Some(profile.clone()) });
    Ok(())
}
