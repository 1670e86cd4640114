//! Metrics of webhooks: results and durations of calls, and the backlog of each subscription.
use super::{WebhookResponse, state};
use crate::{
    metrics::{self as catalog, BEHIND_RECORDS, CALL_SECONDS, CALLS, WAITING_CALLS},
    proto::{Cursor, Outcome},
    rules::Webhook,
};
use corduroy_log::{
    LogError,
    telemetry::{Metric, Recorder},
};
use corduroy_node::{
    Gauge,
    client::Services,
    service::{Consistency, Contract as _},
};
use futures::future;
use metrics::{Counter, Histogram};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// Timeout for reading the end offset of a topic from another node.
const END_TIMEOUT: Duration = Duration::from_millis(500);

/// Metrics of the calls that this node makes.
pub(crate) struct CallMetrics {
    delivered: Counter,
    failed: Counter,
    gone: Counter,
    seconds: Histogram,
}

impl CallMetrics {
    /// Registers the metrics for the node whose task is being created
    /// ([`Builder::background_task`](corduroy_node::Builder::background_task)).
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
            Outcome::Failed | Outcome::Expired | Outcome::Skipped => &self.failed,
        };
        counter.increment(1);
        self.seconds.record(began.elapsed());
    }
}

/// The backlog of each subscription, on the node that makes the calls; other nodes have no rows. Also empty if the
/// subscriptions cannot be read.
pub(crate) async fn gauges(services: Services) -> Vec<Gauge> {
    let mut gauges = Vec::new();
    for Backlog { subscription, calls, records } in backlogs(&services).await.unwrap_or_default() {
        let labels = vec![("subscription", subscription)];
        let gauge =
            |Metric { name, help, .. }, value: u64| Gauge { name, help, labels: labels.clone(), value: value as f64 };
        gauges.push(gauge(WAITING_CALLS, calls));
        gauges.extend(records.map(|records| gauge(BEHIND_RECORDS, records)));
    }
    gauges
}

/// Work that a subscription is behind.
struct Backlog {
    /// Id of the subscription.
    subscription: String,
    /// Calls that have no final result yet.
    calls: u64,
    /// Records of its topics at and after its cursors. `None`: the end of a topic is unknown.
    records: Option<u64>,
}

/// The end of each partition. `None`: it is unknown.
type Ends<'a> = BTreeMap<(&'a str, u32), Option<u64>>;

async fn backlogs(services: &Services) -> Result<Vec<Backlog>, LogError> {
    let log = services.log()?;
    if log.partition(Webhook::NAME, 0).ok().and_then(|partition| partition.leader_term()).is_none() {
        return Ok(Vec::new());
    }
    let known = state::subscriptions(services).await?;
    let subscriptions = known.value;
    let cursors = subscriptions.iter().flat_map(|subscription| &subscription.cursors);
    let read: BTreeSet<(&str, u32)> = cursors.map(|cursor| (cursor.topic.as_str(), cursor.partition)).collect();
    let end = |(topic, partition)| async move {
        let end = match timeout(END_TIMEOUT, log.offsets(topic, partition, Consistency::Stale)).await {
            Ok(Ok((_, end))) => Some(end),
            // The topic was deleted, so nothing is left to read.
            Ok(Err(LogError::UnknownTopic(_))) => Some(0),
            Ok(Err(_)) | Err(_) => None,
        };
        ((topic, partition), end)
    };
    let ends: Ends<'_> = future::join_all(read.into_iter().map(end)).await.into_iter().collect();
    let mut backlogs = Vec::new();
    for subscription in &subscriptions {
        backlogs.push(Backlog {
            subscription: subscription.id.clone(),
            calls: state::pending_calls(services, &subscription.id).await? as u64,
            records: unread(&subscription.cursors, &ends),
        });
    }
    Ok(backlogs)
}

/// Number of records at and after the cursors. `None`: the end of a partition is unknown.
fn unread(cursors: &[Cursor], ends: &Ends<'_>) -> Option<u64> {
    let unread = |cursor: &Cursor| {
        let end = ends.get(&(cursor.topic.as_str(), cursor.partition)).copied().flatten()?;
        Some(end.saturating_sub(cursor.offset))
    };
    cursors.iter().map(unread).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_is_unknown_if_the_end_of_a_topic_is_unknown() {
        let cursor = |topic: &str, offset| Cursor { topic: topic.into(), offset, ..Cursor::default() };
        let ends = Ends::from([(("a", 0), Some(10)), (("deleted", 0), Some(0)), (("unreachable", 0), None)]);
        let cursors = [cursor("a", 7), cursor("deleted", 5), cursor("unreachable", 2)];
        assert_eq!(unread(&cursors[..2], &ends), Some(3));
        assert_eq!(unread(&cursors, &ends), None);
    }
}
