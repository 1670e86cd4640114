//! Personal offers: a discount that a campaign gives one customer. The customer can redeem it once, while the campaign is live.
//!
//! All of these commands have the key of the campaign.
use super::{Campaign, change::find, entry::check_name, is_live, keys};
use corduroy::service::{Decide, Head, Refusal};
use corduroy_shop_proto::campaign::{self as pb, command::Command, event::Event};
use std::time::Duration;

/// Offers of a deleted campaign that one command deletes. A campaign may have one for each customer, which is too many for a batch.
pub(super) const SWEEP_SIZE: usize = 500;

/// Creates the offer for a customer, or replaces it.
pub(super) fn make(
    head: &Head<'_, Campaign>,
    key: &str,
    wanted: &pb::MakeOffer,
    cx: &mut Decide<'_, Campaign>,
) -> Result<(), Refusal> {
    let campaign = find(head, key)?.id;
    let pb::MakeOffer { customer, name, discount_percent } = wanted.clone();
    check_name(&name)?;
    if !(1..=100).contains(&discount_percent) {
        return Err(Refusal::rule("discountPercent", "expected 1 to 100"));
    }
    if let Ok(earlier) = find_offer(head, campaign, &customer) {
        check_open(&earlier)?;
    }

    store(Event::OfferMade, pb::Offer { campaign, customer, name, discount_percent, redeemed: None }, cx);
    Ok(())
}

pub(super) fn redeem(
    head: &Head<'_, Campaign>,
    key: &str,
    customer: &str,
    cx: &mut Decide<'_, Campaign>,
) -> Result<(), Refusal> {
    let campaign = find(head, key)?;
    let offer = find_offer(head, campaign.id, customer)?;
    check_open(&offer)?;
    let now = cx.now().0;
    if !is_live(&campaign, now) {
        return Err(Refusal::new("campaign-not-live", format!("campaign {} is not live", campaign.id)));
    }

    store(Event::OfferRedeemed, pb::Offer { redeemed: Some(now), ..offer }, cx);
    Ok(())
}

/// Deletes an offer. A redeemed one stays, so that it cannot be made and redeemed again.
pub(super) fn withdraw(
    head: &Head<'_, Campaign>,
    key: &str,
    customer: &str,
    cx: &mut Decide<'_, Campaign>,
) -> Result<(), Refusal> {
    let offer = find_offer(head, find(head, key)?.id, customer)?;
    check_open(&offer)?;

    emit(Event::OfferDeleted, offer, cx);
    cx.reply(pb::Reply::default());
    Ok(())
}

/// Deletes some offers of a deleted campaign, and sets a timer for the next ones.
pub(super) fn sweep(head: &Head<'_, Campaign>, campaign: u64, cx: &mut Decide<'_, Campaign>) {
    let offers =
        Vec::from_iter(head.scan(&keys::offers_of(campaign)).filter_map(|row| row.state.offer).take(SWEEP_SIZE));
    if offers.len() == SWEEP_SIZE {
        let command = pb::Command { command: Some(Command::SweepOffers(campaign)), tenant: None };
        cx.timer_for(keys::campaign(campaign), "sweep").after(Duration::ZERO, command);
    }
    offers.into_iter().for_each(|offer| emit(Event::OfferDeleted, offer, cx));
}

/// The state under the key of an offer.
pub(super) fn state_of(offer: &pb::Offer) -> pb::Entry {
    pb::Entry { offer: Some(offer.clone()), ..pb::Entry::default() }
}

fn find_offer(head: &Head<'_, Campaign>, campaign: u64, customer: &str) -> Result<pb::Offer, Refusal> {
    let unknown = || {
        Refusal::new("unknown-offer", format!("campaign {campaign} has no offer for {customer}")).text("id", customer)
    };
    head.get(&keys::offer(campaign, customer)).and_then(|state| state.offer).ok_or_else(unknown)
}

fn check_open(offer: &pb::Offer) -> Result<(), Refusal> {
    match offer.redeemed {
        Some(_) => Err(Refusal::new("offer-redeemed", format!("{} has redeemed this offer", offer.customer))),
        None => Ok(()),
    }
}

fn store(event: fn(pb::Offer) -> Event, offer: pb::Offer, cx: &mut Decide<'_, Campaign>) {
    cx.reply(pb::Reply { entry: Some(state_of(&offer)) });
    emit(event, offer, cx);
}

fn emit(event: fn(pb::Offer) -> Event, offer: pb::Offer, cx: &mut Decide<'_, Campaign>) {
    cx.emit_for(keys::offer(offer.campaign, &offer.customer), pb::Event { event: Some(event(offer)) });
}
