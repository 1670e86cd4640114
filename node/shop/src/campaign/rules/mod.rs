//! The campaign service: marketing campaigns, their events (such as a night sale, not events of the log), and when they are live.
//!
//! ```text
//!   none ──create──▶ entry, version 1 ──replace, patch──▶ version + 1 ──delete──▶ deleted, a campaign with its events
//!                      │
//!                      └─ upcoming ──start──▶ live ──after the end──▶ ended: by timers, with an event for subscribers
//! ```
//!
//! Campaigns and events are both entries. Whether an entry is live is not stored, but calculated from its dates
//! ([`is_live`]). The phase of an entry says which of its start and end were already announced by an event. So each is
//! announced once, and again if the dates are moved.
//!
//! - `change`: commands of clients. `entry`: checks of a single entry. `phase`: announces starts and ends.
//! - `offers`: discounts for single customers. `tenants`: limits a tenant to its campaigns. `keys`: keys of entries and offers.
//!
//! **Invariant** (INV-30): every event belongs to an existing campaign, and lies within its dates. **Invariant**
//! (INV-31): ids of campaigns are 0, 1, 2 and so on, those of events too, and none is reused.
mod change;
mod entry;
mod keys;
mod offers;
mod phase;
mod tenants;

#[cfg(all(test, feature = "testing"))]
mod tests;

pub use self::{
    change::MAX_EVENTS,
    entry::MAX_NAME,
    keys::{CAMPAIGNS, EVENTS, campaign as campaign_key, event as event_key, of_campaign, offers_for, offers_of},
    phase::{is_live, next_change},
};
use corduroy::service::{At, Contract as _, Decide, Head, Input, Refusal, Service, contract};
use corduroy_shop_proto::campaign::{self as pb, command::Command, event::Event};

/// The campaign service. It has one partition, because ids are counted per partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct Campaign;

contract!(Campaign = pb::CampaignContract);

impl Service for Campaign {
    /// A campaign and its events are in one partition.
    const LOCAL_KEYS: bool = true;
    const PARTITIONS: u32 = 1;

    type Partition = pb::Partition;

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        if let pb::Command { command: Some(command), tenant: Some(tenant) } = &input.command {
            tenants::check(head, input.key, command, tenant)?;
        }

        match &input.command.command {
            Some(Command::Create(create)) => change::create(head, create, cx)?,
            Some(Command::Replace(asked)) => change::change(head, input.key, asked, change::REPLACE, cx)?,
            Some(Command::Patch(asked)) => change::change(head, input.key, asked, change::PATCH, cx)?,
            Some(Command::Delete(delete)) => change::delete(head, input.key, delete, cx)?,
            Some(Command::Due(due)) => phase::announce(head, input.key, due, cx),
            Some(Command::MakeOffer(wanted)) => offers::make(head, input.key, wanted, cx)?,
            Some(Command::RedeemOffer(customer)) => offers::redeem(head, input.key, customer, cx)?,
            Some(Command::WithdrawOffer(customer)) => offers::withdraw(head, input.key, customer, cx)?,
            Some(Command::SweepOffers(campaign)) => offers::sweep(head, *campaign, cx),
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

    fn evolve(state: &mut Option<pb::Entry>, _key: &str, event: &pb::Event, _at: At) {
        match &event.event {
            Some(Event::CampaignDeleted(_) | Event::EventDeleted(_) | Event::OfferDeleted(_)) => *state = None,
            Some(Event::OfferMade(offer) | Event::OfferRedeemed(offer)) => *state = Some(offers::state_of(offer)),
            Some(
                Event::CampaignCreated(entry)
                | Event::CampaignReplaced(entry)
                | Event::CampaignPatched(entry)
                | Event::EventCreated(entry)
                | Event::EventReplaced(entry)
                | Event::EventPatched(entry)
                | Event::CampaignStarted(entry)
                | Event::CampaignEnded(entry)
                | Event::EventStarted(entry)
                | Event::EventEnded(entry),
            ) => *state = Some(entry.clone()),
            None => {}
        }
    }

    fn evolve_partition(partition: &mut pb::Partition, _key: &str, event: &pb::Event, _at: At) {
        let (next, id) = match &event.event {
            Some(Event::CampaignCreated(campaign)) => (&mut partition.next_campaign, campaign.id),
            Some(Event::EventCreated(event)) => (&mut partition.next_event, event.id),
            _ => return,
        };
        *next = id.saturating_add(1).max(*next);
    }

    fn concerns<'e>(key: &'e str, _event: &'e pb::Event) -> Vec<&'e str> {
        keys::affected(key)
    }
}
