//! Decides on the results of the two effects: a report of new events queues calls, and the result of a call leads to the next call, a
//! retry or a dead letter. A group is a queue of pending calls, of which only the first is made. To redrive a dead letter is to retry it.
use super::{
    RETRY_TIMER, ReadEvents, Webhook, change_group, emit, find, find_group, group_prefix, id_of, is_due,
    subscription_of,
};
use crate::proto::{self as pb, Outcome, command::Command, event::Event};
use corduroy::service::DeadLetterKind;
use corduroy_runtime::service::{Contract as _, Decide, EventPosition, Head, NewDeadLetter, Refusal, Timestamp};
use std::time::Duration;

/// The default pauses between failed calls.
pub(crate) const RETRY: [Duration; 5] = [
    Duration::from_mins(5),
    Duration::from_mins(25),
    Duration::from_mins(125),
    Duration::from_mins(625),
    Duration::from_mins(3125),
];

/// Maximum pause that a receiver can request with `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(30 * 24 * 3600);

/// Queues the calls for new events, and asks for the next read. A report that does not continue at the cursors is refused: it comes from
/// a deleted subscription with the same id.
pub(crate) fn report(
    head: &Head<'_, Webhook>,
    key: &str,
    report: &pb::Report,
    cx: &mut Decide<'_, Webhook>,
) -> Result<(), Refusal> {
    check_cursors(&find(head, key)?, report)?;

    let pb::Report { ranges, groups, attempts, recreated, added } = report.clone();
    emit(cx, key, Event::Reported(pb::Reported { ranges, attempts, recreated, added, ..pb::Reported::default() }));
    for pb::GroupReport { group, calls } in groups {
        change_group(head, &format!("{}{group}", group_prefix(key)), Event::CallsQueued(pb::CallsQueued { calls }), cx);
    }

    cx.effect(ReadEvents);
    Ok(())
}

/// Refuses a report that does not continue at the cursors of the subscription.
fn check_cursors(subscription: &pb::Subscription, report: &pb::Report) -> Result<(), Refusal> {
    for range in &report.ranges {
        let is_of = |cursor: &&pb::Cursor| (&cursor.topic, cursor.partition) == (&range.topic, range.partition);
        let at = subscription.cursors.iter().find(is_of).map(|cursor| cursor.offset);
        if at != Some(range.from) || range.to < range.from {
            let pb::Range { topic, partition, from, .. } = range;
            let why = format!("the report begins at offset {from} of {topic}/{partition}, but the cursor is {at:?}");
            return Err(Refusal::new("cursor-moved", why));
        }
    }

    let origin = |cursor: &pb::Cursor| (cursor.topic_id, cursor.restored_at);
    let is_outdated =
        |new: &&pb::Cursor| subscription.cursors.iter().any(|old| old.topic == new.topic && origin(old) >= origin(new));
    if let Some(new) = report.recreated.iter().find(is_outdated) {
        let why = format!("the cursors of {} already belong to topic {} or a later one", new.topic, new.topic_id);
        return Err(Refusal::new("cursor-moved", why));
    }

    for new in &report.added {
        let of_topic = || subscription.cursors.iter().filter(|old| old.topic == new.topic);
        if !of_topic().any(|old| origin(old) == origin(new)) || of_topic().any(|old| old.partition == new.partition) {
            let why = format!("the cursors of {} have changed since partition {} was added", new.topic, new.partition);
            return Err(Refusal::new("cursor-moved", why));
        }
    }
    Ok(())
}

/// Applies the result of the first call of a group.
pub(crate) fn tried(
    head: &Head<'_, Webhook>,
    id: &str,
    tried: &pb::Tried,
    retry: &[Duration],
    cx: &mut Decide<'_, Webhook>,
) -> Result<(), Refusal> {
    let subscription = find(head, id)?;
    let key = &tried.group;
    let Some(group) = find_group(head, key).filter(is_due) else { return Ok(()) };

    let outcome = tried.outcome();
    let is_resumed = outcome == Outcome::Skipped && subscription.status() == pb::Status::Active;
    let Some(call) = group.calls.first().filter(|first| tried.call.as_ref() == Some(*first) && !is_resumed) else {
        // The state has changed since the effect read it.
        super::call(key, cx);
        return Ok(());
    };

    cx.follows_from(event_of(call));
    let result = tried.result.clone();
    if outcome != Outcome::Skipped {
        let reported = pb::Reported {
            attempts: vec![pb::Attempt { id: id_of(call), at: cx.now().0, result: result.clone() }],
            delivered: u64::from(outcome == Outcome::Delivered),
            gone: outcome == Outcome::Gone,
            ..pb::Reported::default()
        };
        emit(cx, id, Event::Reported(reported));
    }

    // Neither a test nor a redriven call is retried.
    let is_test = call.topic == Webhook::NAME;
    let pause = retry.get(group.failed as usize).filter(|_| !is_test && call.redriven == 0);
    let event = match (outcome, pause) {
        (Outcome::Delivered, _) => Event::CallDelivered(pb::CallDelivered {}),
        (Outcome::Gone | Outcome::Skipped, _) => Event::CallPostponed(pb::CallPostponed {}),
        (Outcome::Failed, Some(pause)) => {
            let due = cx.now() + (*pause).max(Duration::from_micros(tried.retry_after).min(MAX_RETRY_AFTER));
            cx.timer_for(key, RETRY_TIMER).at(due, pb::Command { command: Some(Command::Due(pb::Due {})) });
            Event::CallFailed(pb::CallFailed { result, due: due.0 })
        }
        (Outcome::Failed, None) if is_test => give_up(key, result, false, cx),
        (Outcome::Failed, None) => {
            let error = format!("{} was not delivered to {}: {result}", id_of(call), subscription.url);
            add_dead_letter(&subscription, key, call, group.failed, DeadLetterKind::Undeliverable, error, cx);
            give_up(key, result, subscription.ordered, cx)
        }
        // No attempt could ever succeed, and a new event with the same offset or key waits behind this call.
        (Outcome::Lost, _) => give_up(key, result, false, cx),
        (Outcome::Expired, _) => {
            let allowed = Duration::from_micros(subscription.max_age);
            let error = format!("event {} expired: it was older than {allowed:?}", id_of(call));
            add_dead_letter(&subscription, key, call, 0, DeadLetterKind::Expired, error, cx);
            give_up(key, result, subscription.ordered, cx)
        }
    };
    change_group(head, key, event, cx);
    Ok(())
}

fn event_of(call: &pb::Call) -> EventPosition<'_> {
    EventPosition { topic: &call.topic, partition: call.partition, offset: call.offset, time: Timestamp(call.time) }
}

/// Adds a dead letter. Redriving it makes one more call.
fn add_dead_letter(
    subscription: &pb::Subscription,
    key: &str,
    call: &pb::Call,
    failed: u32,
    kind: DeadLetterKind,
    error: String,
    cx: &mut Decide<'_, Webhook>,
) {
    let pb::Call { redriven, tries, .. } = *call;
    let tries = tries.saturating_add(failed);
    let next = pb::Call { redriven: redriven.saturating_add(1), tries, ..call.clone() };
    let again = pb::Again { subscription: subscription.id.clone(), call: Some(next) };

    let source = Some(event_of(call));
    let command = &pb::Command { command: Some(Command::Again(again)) };
    cx.add_dead_letter(NewDeadLetter { key, command, source, kind, error, tries, redriven });
}

/// Removes the first call of a group. With `parks` the group is blocked by its dead letter: the `Release` command has the
/// group's key, so the runtime holds it back until the dead letter is settled.
fn give_up(key: &str, result: String, parks: bool, cx: &mut Decide<'_, Webhook>) -> Event {
    if parks {
        let release = pb::Command { command: Some(Command::Release(pb::Release {})) };
        cx.timer_for(key, "release").after(Duration::ZERO, release);
    }
    Event::CallGivenUp(pb::CallGivenUp { result, parks })
}

/// Unblocks a group whose dead letter was discarded. After a redrive the group is not blocked any more, and the
/// redriven call is the first one.
pub(crate) fn release(head: &Head<'_, Webhook>, key: &str, cx: &mut Decide<'_, Webhook>) {
    if find_group(head, key).is_some_and(|group| group.parked) {
        change_group(head, key, Event::GroupReleased(pb::GroupReleased {}), cx);
    }
}

/// Puts the call of a redriven dead letter back into its group, for one more attempt with the same id.
pub(crate) fn again(head: &Head<'_, Webhook>, key: &str, again: &pb::Again, cx: &mut Decide<'_, Webhook>) {
    if find(head, subscription_of(key)).is_err() {
        return cx.fault(format!("webhook {} was deleted: discard this dead letter", again.subscription));
    }

    if let Some(call) = &again.call {
        cx.follows_from(event_of(call));
    }
    change_group(head, key, Event::CallRedriven(pb::CallRedriven { call: again.call.clone() }), cx);
}
