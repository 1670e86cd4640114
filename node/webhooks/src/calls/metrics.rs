//! Metrics of webhooks: results and durations of calls, and the backlog of each subscription.
use super::{WebhookResponse, state::StateReader};
use crate::{
    metrics::{self as catalog, CALL_SECONDS, CALLS, WAITING_CALLS},
    proto::{Call, Cursor, Outcome, Status, Subscription},
    rules::Webhook,
};
use corduroy_log::{
    Consistency, LogError,
    telemetry::{Metric, Recorder},
};
use corduroy_runtime::{ConsumerOffset, ConsumerPause, Gauge, calls::Services, service::Contract as _};
use metrics::{Counter, Histogram};
use std::{collections::BTreeMap, time::Instant};

/// Metrics of the calls that this node makes.
pub(crate) struct CallMetrics {
    delivered: Counter,
    failed: Counter,
    gone: Counter,
    seconds: Histogram,
}

impl CallMetrics {
    /// Registers the metrics for the node whose task is being created
    /// ([`Builder::background_task`](corduroy_runtime::Builder::background_task)).
    pub(crate) fn register() -> Self {
        Recorder::default().describe(catalog::ALL);
        CallMetrics {
            delivered: metrics::counter!(CALLS.name, "outcome" => "delivered"),
            failed: metrics::counter!(CALLS.name, "outcome" => "failed"),
            gone: metrics::counter!(CALLS.name, "outcome" => "gone"),
            seconds: metrics::histogram!(CALL_SECONDS.name),
        }
    }

    pub(crate) fn record(&self, response: &WebhookResponse, began: Instant) {
        let counter = match response.outcome {
            Outcome::Delivered => &self.delivered,
            Outcome::Gone => &self.gone,
            Outcome::Failed | Outcome::Expired | Outcome::Skipped | Outcome::Lost => &self.failed,
        };
        counter.increment(1);
        self.seconds.record(began.elapsed());
    }
}

/// The number of calls without a final result, for each subscription.
pub(crate) async fn gauges(services: Services) -> Vec<Gauge> {
    let Metric { name, help, .. } = WAITING_CALLS;
    let gauge = |Backlog { subscription, calls, .. }| Gauge {
        name,
        help,
        labels: BTreeMap::from([("subscription", subscription.id)]),
        value: calls.len() as f64,
    };
    backlogs(&services).await.unwrap_or_default().into_iter().map(gauge).collect()
}

/// The first undelivered offset of each subscription, in each partition that it reads.
pub(crate) async fn consumers(services: Services) -> Vec<ConsumerOffset> {
    let mut all = Vec::new();
    for Backlog { subscription, calls, failure } in backlogs(&services).await.unwrap_or_default() {
        let pause = pause_of(&subscription);
        let Subscription { id, cursors, .. } = subscription;
        all.extend(cursors.into_iter().map(|cursor| ConsumerOffset {
            kind: "webhook",
            name: id.clone(),
            offset: first_undelivered(&cursor, &calls),
            partition: cursor.partition,
            topic: cursor.topic,
            pause: pause.clone(),
            failure: failure.clone(),
        }));
    }
    all
}

/// `None`: the subscription is active.
fn pause_of(subscription: &Subscription) -> Option<ConsumerPause> {
    let Subscription { id, reason, .. } = subscription;
    let reason = if reason.is_empty() { "an operator has paused it" } else { reason.as_str() };
    let advice = format!("run `corduroy webhook resume {id}`, or delete it");
    (subscription.status() == Status::Paused).then(|| ConsumerPause { reason: reason.to_owned(), advice })
}

/// The lower of the cursor and the first pending call: a cursor moves past an event when its call is queued, before it is delivered.
fn first_undelivered(cursor: &Cursor, pending: &[Call]) -> u64 {
    let source = (&cursor.topic, cursor.topic_id, cursor.partition);
    let own = pending.iter().filter(|call| (&call.topic, call.topic_id, call.partition) == source);
    own.map(|call| call.offset).fold(cursor.offset, u64::min)
}

/// A subscription, and its calls that have no final result yet.
struct Backlog {
    subscription: Subscription,
    calls: Vec<Call>,
    /// The result of a failed call that is still to be repeated.
    failure: Option<String>,
}

/// Empty unless this node makes the calls.
async fn backlogs(services: &Services) -> Result<Vec<Backlog>, LogError> {
    let mut backlogs = Vec::new();
    if services.log()?.partition(Webhook::NAME, 0)?.leader_term().is_some() {
        let state = StateReader { services, consistency: Consistency::Stale };
        for subscription in state.subscriptions().await? {
            let groups = state.groups(&subscription.id).await?;
            let failure = groups.iter().find(|group| group.failed > 0).map(|group| group.result.clone());
            let calls = groups.into_iter().flat_map(|group| group.calls).collect();
            backlogs.push(Backlog { subscription, calls, failure });
        }
    }
    Ok(backlogs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_begins_at_the_oldest_pending_call_of_the_partition() {
        let cursor = Cursor { topic: "a".into(), topic_id: 2, offset: 9, ..Cursor::default() };
        let call =
            |topic_id, partition, offset| Call { topic: "a".into(), topic_id, partition, offset, ..Call::default() };
        let calls = [call(1, 0, 1), call(2, 1, 2), call(2, 0, 8), call(2, 0, 7)];
        assert_eq!(first_undelivered(&cursor, &calls[..2]), 9);
        assert_eq!(first_undelivered(&cursor, &calls), 7);
    }
}
