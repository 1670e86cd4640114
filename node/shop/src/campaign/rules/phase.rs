//! Tells when an entry (a campaign or one of its events) is live, and announces its start and its end in the log, by durable timers. The
//! stored phase of an entry records which of the two were already announced.
//!
//! ```text
//!   created, changed ─▶ timer for the next start or end ─ due ─▶ event Started, Ended, or both if late ─▶ next timer
//! ```
//!
//! A change cancels the timer and sets a new one. If the old one fires nevertheless, it has an outdated version and is
//! ignored.
use super::{Campaign, keys};
use corduroy::service::{Decide, Head};
use corduroy_shop_proto::campaign::{self as pb, Phase, command::Command, event::Event};
use std::time::Duration;

/// Whether an entry is live: from its start to its end, both included (INV-29). `now` is in microseconds since 1970.
pub fn is_live(entry: &pb::Entry, now: u64) -> bool {
    entry.start <= now && now <= entry.end
}

/// The start of an upcoming entry, or the end of a live one. `None`: it has ended.
pub fn next_change(entry: &pb::Entry, now: u64) -> Option<u64> {
    if now < entry.start { Some(entry.start) } else { (now <= entry.end).then_some(entry.end) }
}

fn phase_at(entry: &pb::Entry, now: u64) -> Phase {
    match now {
        now if now < entry.start => Phase::Upcoming,
        now if now <= entry.end => Phase::Live,
        _ => Phase::Ended,
    }
}

/// Resets the phase if changed dates put an entry into an earlier phase than the announced one. Its start is then
/// announced again.
pub(crate) fn reset(entry: &mut pb::Entry, now: u64) {
    if phase_at(entry, now) < entry.phase() {
        entry.set_phase(Phase::Upcoming);
    }
}

/// Name of the timer for the next start or end.
const TIMER: &str = "phase";

/// Replaces the timer of an entry with one for its next start or end.
pub(crate) fn set_timer(entry: &pb::Entry, cx: &mut Decide<'_, Campaign>) {
    let due = match entry.phase() {
        Phase::Unspecified | Phase::Upcoming => entry.start,
        // The end itself is included.
        Phase::Live => entry.end.saturating_add(1),
        Phase::Ended => return cancel_timer(entry, cx),
    };

    let left = Duration::from_micros(due.saturating_sub(cx.now().0));
    let command = Command::Due(pb::Due { version: entry.version });
    cx.timer_for(keys::of(entry), TIMER).after(left, pb::Command { command: Some(command), tenant: None });
}

/// Cancels the timer of an entry, if it has one.
pub(crate) fn cancel_timer(entry: &pb::Entry, cx: &mut Decide<'_, Campaign>) {
    cx.timer_for(keys::of(entry), TIMER).cancel();
}

/// Emits the events for a start and an end that were not announced yet.
pub(crate) fn announce(head: &Head<'_, Campaign>, key: &str, due: &pb::Due, cx: &mut Decide<'_, Campaign>) {
    let Some(mut entry) = head.get(key).filter(|entry| entry.version == due.version) else { return };
    let announced = entry.phase();
    let current = phase_at(&entry, cx.now().0);
    if current <= announced {
        return;
    }

    entry.set_phase(current);
    set_timer(&entry, cx);

    let key = keys::emit_key(entry.id, entry.campaign);
    let mut emit = |event| cx.emit_for(key.clone(), pb::Event { event: Some(event) });
    if announced < Phase::Live {
        let started = pb::Entry { phase: Phase::Live.into(), ..entry.clone() };
        let is_event = started.campaign.is_some();
        emit(if is_event { Event::EventStarted(started) } else { Event::CampaignStarted(started) });
    }
    if current == Phase::Ended {
        emit(if entry.campaign.is_some() { Event::EventEnded(entry) } else { Event::CampaignEnded(entry) });
    }
}
