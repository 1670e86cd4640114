//! Commands of clients: create, change and delete entries. An entry is a campaign or one of its events, such as a night sale.
//!
//! Versions are checked here, where commands are executed one after the other. So no other change can come between the
//! check and the change.
use super::{
    Campaign,
    entry::{check, check_version, date_outside, unknown_entry},
    keys, offers, phase,
};
use corduroy::service::{Decide, Head, Refusal};
use corduroy_shop_proto::campaign::{self as pb, Phase, event::Event};

/// Maximum number of events of a campaign. A campaign is deleted with all of them in one batch.
pub const MAX_EVENTS: usize = 1000;

/// The log events that a change emits: one kind if the entry is a campaign, another if it is an event of a campaign.
pub(crate) struct EventKinds {
    campaign: fn(pb::Entry) -> Event,
    event: fn(pb::Entry) -> Event,
}

const CREATE: EventKinds = EventKinds { campaign: Event::CampaignCreated, event: Event::EventCreated };
pub(crate) const REPLACE: EventKinds = EventKinds { campaign: Event::CampaignReplaced, event: Event::EventReplaced };
pub(crate) const PATCH: EventKinds = EventKinds { campaign: Event::CampaignPatched, event: Event::EventPatched };

pub(crate) fn create(
    head: &Head<'_, Campaign>,
    create: &pb::Create,
    cx: &mut Decide<'_, Campaign>,
) -> Result<(), Refusal> {
    let within = create.campaign.map(|id| find(head, &keys::campaign(id))).transpose()?;
    let next = head.partition();
    let entry = pb::Entry {
        id: if within.is_some() { next.next_event } else { next.next_campaign },
        campaign: create.campaign,
        name: create.name.clone(),
        start: create.start,
        end: create.end,
        created: cx.now().0,
        version: 1,
        tenant: create.tenant.clone(),
        phase: Phase::Upcoming.into(),
        offer: None,
    };

    check(&entry)?;
    if let Some(campaign) = within {
        check_inside(&entry, &campaign)?;
        if events(head, campaign.id).len() >= MAX_EVENTS {
            return Err(Refusal::rule(
                "campaign",
                format!("the campaign already has {MAX_EVENTS} events, the maximum"),
            ));
        }
    }

    store(entry, &CREATE, cx);
    Ok(())
}

/// Changes an entry and increments its version. If nothing changes, it emits no event and keeps the version.
pub(crate) fn change(
    head: &Head<'_, Campaign>,
    key: &str,
    change: &pb::Change,
    kinds: EventKinds,
    cx: &mut Decide<'_, Campaign>,
) -> Result<(), Refusal> {
    let before = find(head, key)?;
    check_version(&before, change.condition.as_ref())?;
    if change.campaign.is_some() && change.campaign != before.campaign {
        return Err(Refusal::rule("campaign", "an event cannot move to another campaign"));
    }

    let mut after = before.clone();
    after.name.clone_from(change.name.as_ref().unwrap_or(&before.name));
    after.start = change.start.unwrap_or(before.start);
    after.end = change.end.unwrap_or(before.end);
    if let Some(tenant) = &change.tenant {
        after.tenant.clone_from(&tenant.name);
    }
    if after == before {
        cx.reply(pb::Reply { entry: Some(before) });
        return Ok(());
    }

    check(&after)?;
    match after.campaign {
        Some(campaign) => check_inside(&after, &find(head, &keys::campaign(campaign))?)?,
        None => {
            let is_outside = |event: pb::Entry| Some((event.id, date_outside(&event, &after)?));
            if let Some((event, path)) = events(head, after.id).into_iter().find_map(is_outside) {
                return Err(Refusal::rule(path, format!("event {event} would be outside of the campaign")));
            }
        }
    }

    after.version = after.version.saturating_add(1);
    phase::reset(&mut after, cx.now().0);
    store(after, &kinds, cx);
    Ok(())
}

/// Deletes an entry. The events of a campaign are deleted first, so that none is ever without its campaign.
pub(crate) fn delete(
    head: &Head<'_, Campaign>,
    key: &str,
    delete: &pb::Delete,
    cx: &mut Decide<'_, Campaign>,
) -> Result<(), Refusal> {
    let entry = find(head, key)?;
    check_version(&entry, delete.condition.as_ref())?;

    if entry.campaign.is_none() {
        events(head, entry.id).iter().for_each(|event| remove(event, cx));
        offers::sweep(head, entry.id, cx);
    }
    remove(&entry, cx);
    cx.reply(pb::Reply::default());
    Ok(())
}

pub(super) fn find(head: &Head<'_, Campaign>, key: &str) -> Result<pb::Entry, Refusal> {
    let (what, id) = keys::parse(key);
    head.get(key).ok_or_else(|| unknown_entry(what, id))
}

/// The events of a campaign.
fn events(head: &Head<'_, Campaign>, campaign: u64) -> Vec<pb::Entry> {
    head.scan(&keys::of_campaign(campaign)).map(|row| row.state).collect()
}

fn check_inside(event: &pb::Entry, campaign: &pb::Entry) -> Result<(), Refusal> {
    let violated = |path| Err(Refusal::rule(path, format!("the event would be outside of campaign {}", campaign.id)));
    date_outside(event, campaign).map_or(Ok(()), violated)
}

/// Stores an entry with the timer for its next start or end, and replies with it.
fn store(entry: pb::Entry, kinds: &EventKinds, cx: &mut Decide<'_, Campaign>) {
    phase::set_timer(&entry, cx);
    let key = keys::emit_key(entry.id, entry.campaign);
    let event = if entry.campaign.is_some() { kinds.event } else { kinds.campaign };
    cx.emit_for(key, pb::Event { event: Some(event(entry.clone())) });
    cx.reply(pb::Reply { entry: Some(entry) });
}

fn remove(entry: &pb::Entry, cx: &mut Decide<'_, Campaign>) {
    phase::cancel_timer(entry, cx);
    let gone = pb::Gone { id: entry.id, campaign: entry.campaign, version: entry.version };
    let event = if entry.campaign.is_some() { Event::EventDeleted } else { Event::CampaignDeleted };
    cx.emit_for(keys::emit_key(entry.id, entry.campaign), pb::Event { event: Some(event(gone)) });
}
