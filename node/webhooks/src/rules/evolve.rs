//! Applies events to subscriptions (webhooks) and groups. A group is a queue of pending calls, of which only the first is made. It
//! `waits` for a retry or for its subscription to resume, and is `parked` while a dead letter blocks it.
use super::Webhook;
use crate::proto::{self as pb, Status, event::Event};
use corduroy_runtime::service::{At, Contract as _};

/// Number of latest attempts that a subscription keeps.
const MAX_ATTEMPTS: usize = 10;

/// Applies an event to a subscription. `None`: it does not exist.
pub(crate) fn subscription(state: Option<pb::Subscription>, event: &Event) -> Option<pb::Subscription> {
    let mut known = match event {
        Event::SubscriptionCreated(created) => return Some(created.clone()),
        Event::SubscriptionDeleted(_) => return None,
        _ => state?,
    };

    match event {
        Event::SubscriptionChanged(changed) => {
            known.status = changed.status;
            known.reason.clone_from(&changed.reason);
            known.url.clone_from(&changed.url);
            known.secrets.clone_from(&changed.secrets);
        }
        Event::Reported(reported) => {
            for range in &reported.ranges {
                let is_of =
                    |cursor: &&mut pb::Cursor| (&cursor.topic, cursor.partition) == (&range.topic, range.partition);
                if let Some(cursor) = known.cursors.iter_mut().find(is_of) {
                    cursor.offset = range.to;
                }
            }
            known.cursors.retain(|old| reported.recreated.iter().all(|new| new.topic != old.topic));
            known.cursors.extend(reported.recreated.iter().chain(&reported.added).cloned());

            known.delivered = known.delivered.saturating_add(reported.delivered);
            known.attempts.extend(reported.attempts.iter().cloned());
            let old = known.attempts.len().saturating_sub(MAX_ATTEMPTS);
            known.attempts.drain(..old);

            if reported.gone {
                known.status = Status::Paused.into();
                known.reason = "the receiver answered 410 Gone".into();
            }
        }
        _ => {}
    }
    Some(known)
}

/// Applies an event to a group. `None`: it has no pending calls and is not blocked by a dead letter, so it is deleted.
pub(crate) fn group(state: Option<pb::Group>, event: &Event, at: At) -> Option<pb::Group> {
    let mut group = state.unwrap_or_default();
    match event {
        Event::SubscriptionDeleted(_) => return None,
        Event::TestRequested(_) => {
            let topic = Webhook::NAME.to_owned();
            group.calls.push(pb::Call { topic, offset: at.offset, time: at.time.0, ..pb::Call::default() });
        }
        Event::CallsQueued(queued) => group.calls.extend(queued.calls.iter().cloned()),
        Event::CallFailed(failed) => {
            group.failed = group.failed.saturating_add(1);
            group.waits = true;
            group.due = failed.due;
            group.result.clone_from(&failed.result);
        }
        Event::CallDue(_) => {
            group.waits = false;
            group.due = 0;
        }
        Event::CallPostponed(_) => group.waits = true,
        Event::CallDelivered(_) | Event::CallGivenUp(_) => {
            if !group.calls.is_empty() {
                group.calls.remove(0);
            }
            clear_failures(&mut group);
            group.parked = matches!(event, Event::CallGivenUp(pb::CallGivenUp { parks: true, .. }));
        }
        Event::CallRedriven(redriven) => {
            group.calls.splice(0..0, redriven.call.clone());
            clear_failures(&mut group);
            group.parked = false;
        }
        Event::GroupReleased(_) => group.parked = false,
        Event::SubscriptionCreated(_) | Event::SubscriptionChanged(_) | Event::Reported(_) => {}
    }

    (group.parked || !group.calls.is_empty()).then_some(group)
}

/// Lets the next call of a group start without failures.
fn clear_failures(group: &mut pb::Group) {
    group.failed = 0;
    group.waits = false;
    group.due = 0;
    group.result.clear();
}
