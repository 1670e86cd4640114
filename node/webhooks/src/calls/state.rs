//! Reads subscriptions and their groups (queues of pending calls) from this node's replica of the webhook service. Stale reads are enough
//! for an effect, because this replica has already applied the decision that asked for it.
use crate::{
    proto::{Call, Group, Subscription, state::State},
    rules::{MAX_SUBSCRIPTIONS, Webhook, group_prefix},
};
use corduroy_log::LogError;
use corduroy_runtime::{
    calls::{QueryResult, Services},
    service::Consistency,
};

/// Limit of a scan for groups. A subscription has fewer, unless many dead letters were redriven at once.
const PAGE: u32 = 10_000;

/// All subscriptions, including paused ones.
pub(crate) async fn subscriptions(services: &Services) -> Result<QueryResult<Vec<Subscription>>, LogError> {
    // Subscription ids sort before groups.
    let found = services.scan::<Webhook>(0, "", "", MAX_SUBSCRIPTIONS as u32, Consistency::Stale).await?;
    let subscriptions = found.value.rows.into_iter().filter_map(|row| match row.state.state {
        Some(State::Subscription(subscription)) => Some(subscription),
        Some(State::Group(_)) | None => None,
    });
    Ok(QueryResult { value: subscriptions.collect(), position: found.position, time: found.time })
}

/// The subscription with this id, if it exists.
pub(crate) async fn subscription(services: &Services, id: &str) -> Result<Option<Subscription>, LogError> {
    let found = services.get::<Webhook>(id, Consistency::Stale).await?.value;
    Ok(match found.and_then(|state| state.state) {
        Some(State::Subscription(subscription)) => Some(subscription),
        Some(State::Group(_)) | None => None,
    })
}

fn as_group(state: Option<crate::proto::State>) -> Group {
    if let Some(State::Group(group)) = state.and_then(|state| state.state) { group } else { Group::default() }
}

/// The group with this key. Without calls if it does not exist.
pub(crate) async fn group(services: &Services, key: &str) -> Result<Group, LogError> {
    Ok(as_group(services.get::<Webhook>(key, Consistency::Stale).await?.value))
}

/// The groups of a subscription.
pub(crate) async fn groups(services: &Services, id: &str) -> Result<Vec<Group>, LogError> {
    let groups = services.scan::<Webhook>(0, &group_prefix(id), "", PAGE, Consistency::Stale).await?.value;
    Ok(groups.rows.into_iter().map(|row| as_group(Some(row.state))).collect())
}

/// The calls in the groups of a subscription.
pub(crate) async fn pending_calls(services: &Services, id: &str) -> Result<Vec<Call>, LogError> {
    Ok(groups(services, id).await?.into_iter().flat_map(|group| group.calls).collect())
}
