//! Results of calls: reports of the sender, retries and dead letters.
use super::{Webhook, emit, find, find_group, group_prefix, id_of, subscription_of};
use crate::proto::{self as pb, Outcome, command::Command, event::Event};
use corduroy_node::service::{Decide, Head, NewDeadLetter, Refusal, Service};
use corduroy_proto::runtime::SourceCause;
use std::time::Duration;

/// Maximum pause that a receiver can request with `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(30 * 24 * 3600);

/// Applies a report of the sender. It must begin where the last one ended, so if two nodes both believe that they are
/// the leader, only one of them is accepted.
pub(crate) fn report(
    head: &Head<'_, Webhook>,
    key: &str,
    report: &pb::Report,
    retry: &[Duration],
    cx: &mut Decide<'_, Webhook>,
) -> Result<(), Refusal> {
    let subscription = find(head, key)?;
    for range in &report.ranges {
        let is_of = |cursor: &&pb::Cursor| (&cursor.topic, cursor.partition) == (&range.topic, range.partition);
        let at = subscription.cursors.iter().find(is_of).map(|cursor| cursor.offset);
        if at != Some(range.from) || range.to < range.from {
            let (topic, partition, from) = (&range.topic, range.partition, range.from);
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
    let groups = report.groups.iter().map(|pb::GroupReport { group: name, calls, tried }| {
        let key = format!("{}{name}", group_prefix(key));
        let group = find_group(head, &key).unwrap_or_default();
        let first = group.calls.first().or(calls.first());
        // A result of any other attempt comes from an earlier leader, and is ignored.
        let is_first = |tried: &&pb::Tried| (tried.call.as_ref(), tried.failed) == (first, group.failed);
        (key, calls, tried.as_ref().filter(is_first))
    });
    let groups: Vec<_> = groups.collect();
    let is_delivered = |tried: &&pb::Tried| tried.outcome() == Outcome::Delivered;
    let all = report.groups.iter().filter_map(|of_group| of_group.tried.as_ref()).filter(is_delivered).count();
    let counted = groups.iter().filter_map(|(_, _, tried)| *tried).filter(is_delivered).count();
    let pb::Report { ranges, delivered, attempts, gone, recreated, .. } = report.clone();
    let delivered = delivered.saturating_sub((all - counted) as u64);
    emit(cx, key, Event::Reported(pb::Reported { ranges, delivered, attempts, gone, recreated }));
    for (key, calls, tried) in groups {
        if !calls.is_empty() {
            emit(cx, &key, Event::CallsQueued(pb::CallsQueued { calls: calls.clone() }));
        }
        if let Some(tried) = tried
            && let Some(call) = &tried.call
        {
            settle(&subscription, &key, call, tried, retry, cx);
        }
    }
    Ok(())
}

/// Applies the result of the first call of a group.
fn settle(
    subscription: &pb::Subscription,
    key: &str,
    call: &pb::Call,
    tried: &pb::Tried,
    retry: &[Duration],
    cx: &mut Decide<'_, Webhook>,
) {
    let result = tried.result.clone();
    // Neither a test nor a redriven call is retried.
    let is_test = call.topic == Webhook::NAME;
    let pause = retry.get(tried.failed as usize).filter(|_| !is_test && call.redriven == 0);
    match (tried.outcome(), pause) {
        (Outcome::Delivered, _) => emit(cx, key, Event::CallDelivered(pb::CallDelivered {})),
        (Outcome::Gone, _) => {}
        (Outcome::Failed, Some(pause)) => {
            let pause = (*pause).max(Duration::from_micros(tried.retry_after).min(MAX_RETRY_AFTER));
            let due = pb::Due { call: Some(call.clone()), failed: tried.failed + 1 };
            let timer = cx.after(pause, key, &pb::Command { command: Some(Command::Due(due)) });
            let due = cx.now().0.saturating_add(u64::try_from(pause.as_micros()).unwrap_or(u64::MAX));
            emit(cx, key, Event::CallFailed(pb::CallFailed { result, timer, due }));
        }
        (Outcome::Failed, None) if is_test => give_up(key, result, false, cx),
        (Outcome::Failed, None) => {
            let error = format!("{} was not delivered to {}: {result}", id_of(call), subscription.url);
            add_dead_letter(subscription, key, call, tried.failed, "undeliverable", error, cx);
            give_up(key, result, subscription.ordered, cx);
        }
        (Outcome::Expired, _) => {
            let allowed = Duration::from_micros(subscription.max_age);
            let error = format!("event {} expired: it was older than {allowed:?}", id_of(call));
            add_dead_letter(subscription, key, call, 0, "expired", error, cx);
            give_up(key, result, subscription.ordered, cx);
        }
    }
}

/// Adds a dead letter. To redrive it makes one more call.
fn add_dead_letter(
    subscription: &pb::Subscription,
    key: &str,
    call: &pb::Call,
    failed: u32,
    reason: &'static str,
    error: String,
    cx: &mut Decide<'_, Webhook>,
) {
    let pb::Call { topic, partition, offset, time, redriven, tries, .. } = call.clone();
    let tries = tries + failed;
    let next = pb::Call { redriven: redriven + 1, tries, ..call.clone() };
    let again = pb::Again { subscription: subscription.id.clone(), call: Some(next) };
    let source = Some(SourceCause { topic, partition, offset, time });
    let command = &pb::Command { command: Some(Command::Again(again)) };
    cx.add_dead_letter(NewDeadLetter { key, command, source, reason, error, tries, redriven });
}

/// Removes the first call of a group. With `parks` the group is blocked by its dead letter: the `Release` command has the
/// group's key, so the runtime holds it back until the dead letter is settled.
fn give_up(key: &str, result: String, parks: bool, cx: &mut Decide<'_, Webhook>) {
    emit(cx, key, Event::CallGivenUp(pb::CallGivenUp { result, parks }));
    if parks {
        cx.after(Duration::ZERO, key, &pb::Command { command: Some(Command::Release(pb::Release {})) });
    }
}

/// Makes the next attempt due, unless the group has changed since the timer was set.
pub(crate) fn due(head: &Head<'_, Webhook>, key: &str, due: &pb::Due, cx: &mut Decide<'_, Webhook>) {
    let waits =
        |group: &pb::Group| group.timer != 0 && (group.calls.first(), group.failed) == (due.call.as_ref(), due.failed);
    if find_group(head, key).is_some_and(|group| waits(&group)) {
        emit(cx, key, Event::CallDue(pb::CallDue {}));
    }
}

/// Unblocks a group whose dead letter was discarded. After a redrive it is not blocked any more, and the
/// redriven call is the first one.
pub(crate) fn release(head: &Head<'_, Webhook>, key: &str, cx: &mut Decide<'_, Webhook>) {
    if find_group(head, key).is_some_and(|group| group.parked) {
        emit(cx, key, Event::GroupReleased(pb::GroupReleased {}));
    }
}

/// Puts the call of a redriven dead letter back into its group, for one more attempt with the same id.
pub(crate) fn again(head: &Head<'_, Webhook>, key: &str, again: &pb::Again, cx: &mut Decide<'_, Webhook>) {
    if find(head, subscription_of(key)).is_err() {
        return cx.fault(format!("webhook {} was deleted: discard this dead letter", again.subscription));
    }
    emit(cx, key, Event::CallRedriven(pb::CallRedriven { call: again.call.clone() }));
}
