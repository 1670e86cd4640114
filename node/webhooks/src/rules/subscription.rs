//! Commands of clients: create, change, delete and test a subscription (a webhook). Its pending calls are in queues called groups.
use super::{
    RETRY_TIMER, ReadEvents, Webhook, call, change_group, emit, find, group_prefix, groups_per_decision, is_group,
    subscription_of,
};
use crate::proto::{self as pb, Status, command::Command, event::Event, state::State};
use corduroy::service::Row;
use corduroy_runtime::service::{Decide, Head, Refusal};
use std::time::Duration;

/// Maximum number of subscriptions. One node sends for all of them.
pub const MAX_SUBSCRIPTIONS: usize = 100;

pub(crate) fn create(
    head: &Head<'_, Webhook>,
    key: &str,
    wanted: &pb::Subscription,
    cx: &mut Decide<'_, Webhook>,
) -> Result<(), Refusal> {
    // The id is derived from the idempotency key, so this repeats an earlier request. The subscription keeps its
    // cursors.
    if find(head, key).is_ok() {
        reply(key, cx);
        return Ok(());
    }

    // Subscription ids sort before groups.
    let others = head.scan("").take_while(|other| !is_group(&other.key)).count();
    if others >= MAX_SUBSCRIPTIONS {
        let reason = format!("there are already {MAX_SUBSCRIPTIONS} webhooks, the maximum: delete one first");
        return Err(Refusal::rule("", reason));
    }

    let created = pb::Subscription { id: key.into(), created_at: cx.now().0, ..wanted.clone() };
    emit(cx, key, Event::SubscriptionCreated(created));
    cx.effect(ReadEvents);
    reply(key, cx);
    Ok(())
}

/// Changes a subscription. Emits no event if nothing changes.
pub(crate) fn change(
    head: &Head<'_, Webhook>,
    key: &str,
    change: &pb::Change,
    cx: &mut Decide<'_, Webhook>,
) -> Result<(), Refusal> {
    let before = find(head, key)?;
    let status = change.status.and_then(|status| Status::try_from(status).ok()).unwrap_or(before.status());
    let secrets = change.secrets.as_ref().map_or(&before.secrets, |secrets| &secrets.names);
    let after = pb::SubscriptionChanged {
        status: status.into(),
        // Only an automatic pause has a reason.
        reason: if change.status.is_some() { String::new() } else { before.reason.clone() },
        url: change.url.as_ref().unwrap_or(&before.url).clone(),
        secrets: secrets.clone(),
    };

    let same = (after.status, &after.reason, &after.url, &after.secrets)
        == (before.status, &before.reason, &before.url, &before.secrets);
    if !same {
        emit(cx, key, Event::SubscriptionChanged(after));
    }

    // A client that resumes a subscription expects the receiver to work again, so all retries are due now.
    if change.status == Some(Status::Active.into()) {
        wake(head, key, "", cx);
    }
    reply(key, cx);
    Ok(())
}

/// Makes the waiting groups of a subscription due, from the group `from` on. If there are too many, a timer continues with the rest.
/// It does not begin again at the first one, whose call may have failed once more by then.
pub(crate) fn wake(head: &Head<'_, Webhook>, id: &str, from: &str, cx: &mut Decide<'_, Webhook>) {
    let prefix = group_prefix(id);
    let waits = |row: &Row<pb::State>| matches!(row.state.state, Some(State::Group(pb::Group { waits: true, .. })));
    let mut waiting = head.scan(&prefix).skip_while(|row| row.key.as_str() < from).filter(waits);

    let most = groups_per_decision(cx.place().decision_limit);
    for Row { key: group, .. } in waiting.by_ref().take(most) {
        cx.timer_for(&group, RETRY_TIMER).cancel();
        change_group(head, &group, Event::CallDue(pb::CallDue {}), cx);
    }
    if let Some(Row { key: from, .. }) = waiting.next() {
        cx.timer("wake").after(Duration::ZERO, pb::Command { command: Some(Command::Wake(pb::Wake { from })) });
    }
}

/// Deletes a subscription and its pending calls. Its dead letters stay, but can only be discarded.
///
/// The event lists the deleted groups. If there are too many, a timer repeats this command for the rest, with the prefix of the groups as
/// its key. That prefix is not a valid id, so a client cannot use it to delete only the calls.
pub(crate) fn delete(head: &Head<'_, Webhook>, key: &str, cx: &mut Decide<'_, Webhook>) -> Result<(), Refusal> {
    let id = subscription_of(key).to_owned();
    let prefix = group_prefix(&id);
    if key != prefix {
        find(head, key)?;
    }

    let most = groups_per_decision(cx.place().decision_limit);
    let mut groups = Vec::new();
    for Row { key: group, .. } in head.scan(&prefix).take(most) {
        cx.timer_for(&group, RETRY_TIMER).cancel();
        groups.push(group);
    }
    if groups.len() == most {
        cx.timer_for(&prefix, "delete")
            .after(Duration::ZERO, pb::Command { command: Some(Command::Delete(pb::Delete {})) });
    }

    emit(cx, key, Event::SubscriptionDeleted(pb::SubscriptionDeleted { id, groups }));
    Ok(())
}

/// Requests a test call. The event that is sent is the request itself.
pub(crate) fn test(head: &Head<'_, Webhook>, key: &str, cx: &mut Decide<'_, Webhook>) -> Result<(), Refusal> {
    let found = find(head, key)?;
    if found.status() == Status::Paused {
        return Err(Refusal::rule("state", "the webhook is paused: resume it first"));
    }

    let group = format!("{}test-{:016x}", group_prefix(key), cx.random());
    call(&group, cx);
    emit(cx, key, Event::TestRequested(pb::TestRequested { subscription: found.id, group }));
    Ok(())
}

fn reply(key: &str, cx: &mut Decide<'_, Webhook>) {
    let key = key.to_owned();
    cx.reply_with(move |head| pb::Reply { subscription: find(head, &key).ok() });
}
