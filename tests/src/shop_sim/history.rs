//! Replays the log of campaigns, and checks that it is a valid history.
use super::run::AnsweredCommand;
use corduroy_shop::campaign::rules::{Campaign, campaign_key, event_key};
use corduroy_shop_proto::campaign::{self as pb, Phase, command::Command, event::Event};
use std::collections::{BTreeMap, BTreeSet};

/// The state after the replayed events. Each command sets a different name, so a command that took effect twice is
/// noticed.
#[derive(Default)]
pub(super) struct History {
    /// Existing campaigns and events, by aggregate key.
    pub entries: BTreeMap<String, pb::Entry>,
    /// Keys of deleted campaigns and events.
    deleted: BTreeSet<String>,
    /// Number of campaigns and of events created so far.
    created: (u64, u64),
    /// Result of each create or change, by the name it set.
    by_name: BTreeMap<String, pb::Entry>,
}

/// The aggregate key of a campaign or event.
pub(super) fn key_of(entry: &pb::Entry) -> String {
    if entry.campaign.is_some() { event_key(entry.id) } else { campaign_key(entry.id) }
}

impl History {
    /// Applies the next event, which has this log time.
    pub(super) fn take(&mut self, event: Event, time: u64) -> Result<(), String> {
        match event {
            Event::CampaignCreated(entry) | Event::EventCreated(entry) => {
                let made = if entry.campaign.is_some() { &mut self.created.1 } else { &mut self.created.0 };
                if (entry.id, entry.version) != (*made, 1) {
                    return Err(format!("{entry:?} is created as number {made} (INV-31)"));
                }
                *made += 1;
                self.change(entry)
            }
            Event::OfferMade(offer) | Event::OfferRedeemed(offer) | Event::OfferDeleted(offer) => {
                Err(format!("no client has asked for {offer:?}"))
            }
            Event::CampaignReplaced(entry)
            | Event::CampaignPatched(entry)
            | Event::EventReplaced(entry)
            | Event::EventPatched(entry) => {
                let before = self.known(&entry)?;
                // After a change of its dates an entry starts again.
                let is_next = entry.version == before.version + 1;
                if !is_next || ![before.phase(), Phase::Upcoming].contains(&entry.phase()) {
                    return Err(format!("{before:?} becomes {entry:?}"));
                }
                self.change(entry)
            }
            Event::CampaignStarted(entry)
            | Event::CampaignEnded(entry)
            | Event::EventStarted(entry)
            | Event::EventEnded(entry) => {
                let before = self.known(&entry)?;
                let is_due = match entry.phase() {
                    Phase::Live => before.phase() == Phase::Upcoming && entry.start <= time,
                    Phase::Ended => before.phase() == Phase::Live && entry.end < time,
                    Phase::Unspecified | Phase::Upcoming => false,
                };
                let same = pb::Entry { phase: before.phase, ..entry.clone() } == *before;
                if !is_due || !same {
                    return Err(format!("{before:?} becomes {entry:?} at {time} (INV-29)"));
                }
                self.entries.insert(key_of(&entry), entry);
                Ok(())
            }
            Event::CampaignDeleted(gone) | Event::EventDeleted(gone) => {
                let key = if gone.campaign.is_some() { event_key(gone.id) } else { campaign_key(gone.id) };
                let before = self.entries.remove(&key);
                if before.as_ref().is_none_or(|before| before.version != gone.version) || self.has_events(&gone) {
                    return Err(format!("{before:?} is deleted by {gone:?} (INV-30)"));
                }
                self.deleted.insert(key);
                Ok(())
            }
        }
    }

    fn known(&self, entry: &pb::Entry) -> Result<&pb::Entry, String> {
        self.entries.get(&key_of(entry)).ok_or_else(|| format!("there is no {entry:?}"))
    }

    fn has_events(&self, gone: &pb::Gone) -> bool {
        gone.campaign.is_none() && self.entries.values().any(|entry| entry.campaign == Some(gone.id))
    }

    /// Applies a create or change by a client.
    fn change(&mut self, entry: pb::Entry) -> Result<(), String> {
        if let Some(before) = self.by_name.insert(entry.name.clone(), entry.clone()) {
            return Err(format!("one command took effect twice: {before:?}, {entry:?}"));
        }
        let campaign = entry.campaign.unwrap_or(entry.id);
        self.entries.insert(key_of(&entry), entry);
        let within = self.entries.get(&campaign_key(campaign));
        let is_inside = |event: &pb::Entry| {
            within.is_some_and(|campaign| campaign.start <= event.start && event.end <= campaign.end)
        };
        let outside = self.entries.values().find(|entry| entry.campaign == Some(campaign) && !is_inside(entry));
        outside.map_or(Ok(()), |event| Err(format!("{event:?} is not within the dates of {within:?} (INV-30)")))
    }

    /// Checks that the log has the result that a client got.
    pub(super) fn has(&self, asked: &AnsweredCommand<Campaign>) -> Result<(), String> {
        let name = match &asked.command.command {
            Some(Command::Create(create)) => Some(&create.name),
            Some(Command::Patch(change) | Command::Replace(change)) => change.name.as_ref(),
            _ => None,
        };
        let named = name.and_then(|name| self.by_name.get(name));
        let is_so = match &asked.answer {
            Ok(pb::Reply { entry: Some(entry) }) => named == Some(entry),
            Ok(pb::Reply { entry: None }) => self.deleted.contains(&asked.key),
            Err(_) => named.is_none(),
        };
        if is_so { Ok(()) } else { Err(format!("the log has {named:?}")) }
    }
}
