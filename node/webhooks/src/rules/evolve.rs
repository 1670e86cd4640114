//! Applies events to subscriptions and lanes.
use super::Webhook;
use crate::proto::{self as pb, Status, event::Event};
use corduroy_node::service::{At, Service};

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
            known.cursors.extend(reported.recreated.iter().cloned());
            known.delivered = known.delivered.saturating_add(reported.delivered);
            known.attempts.extend(reported.attempts.iter().cloned());
            let old = known.attempts.len().saturating_sub(MAX_ATTEMPTS);
            known.attempts.drain(..old);
            if reported.gone {
                known.status = Status::Paused.into();
                known.reason = "the receiver said that it is gone".into();
            }
        }
        _ => {}
    }
    Some(known)
}

/// Applies an event to a lane. `None`: it has no pending calls and is not blocked by a dead letter, so it is deleted.
pub(crate) fn lane(state: Option<pb::Lane>, event: &Event, at: At) -> Option<pb::Lane> {
    let mut lane = state.unwrap_or_default();
    // The next call starts without failures.
    let reset = |lane: &mut pb::Lane| {
        (lane.failed, lane.timer, lane.due) = (0, 0, 0);
        lane.said.clear();
    };
    match event {
        Event::SubscriptionDeleted(_) => return None,
        Event::TestRequested(_) => {
            let topic = Webhook::NAME.to_owned();
            lane.calls.push(pb::Call { topic, offset: at.offset, time: at.time.0, ..pb::Call::default() });
        }
        Event::CallsQueued(queued) => lane.calls.extend(queued.calls.iter().cloned()),
        Event::CallFailed(failed) => {
            lane.failed = lane.failed.saturating_add(1);
            (lane.timer, lane.due) = (failed.timer, failed.due);
            lane.said.clone_from(&failed.said);
        }
        Event::CallDue(_) => (lane.timer, lane.due) = (0, 0),
        Event::CallDelivered(_) | Event::CallGivenUp(_) => {
            if !lane.calls.is_empty() {
                lane.calls.remove(0);
            }
            reset(&mut lane);
            lane.parked = matches!(event, Event::CallGivenUp(pb::CallGivenUp { parks: true, .. }));
        }
        Event::CallRedriven(redriven) => {
            lane.calls.splice(0..0, redriven.call.clone());
            reset(&mut lane);
            lane.parked = false;
        }
        Event::LaneReleased(_) => lane.parked = false,
        Event::SubscriptionCreated(_) | Event::SubscriptionChanged(_) | Event::Reported(_) => {}
    }
    (lane.parked || !lane.calls.is_empty()).then_some(lane)
}
