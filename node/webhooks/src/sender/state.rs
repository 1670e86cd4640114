//! Reads subscriptions and their pending calls from this node's replica of the webhook service.
//!
//! `min_offset` is an offset of `webhook/0`: the read waits until the replica has applied everything below it.
use crate::{
    proto::{Group, Subscription, state::State},
    rules::{MAX_SUBSCRIPTIONS, Webhook, group_prefix},
};
use corduroy_log::{LogError, Offset, world::World};
use corduroy_node::{
    client::{QueryResult, Services},
    service::Consistency,
};
use std::collections::BTreeMap;

/// Groups per read.
const PAGE: u32 = 10_000;

/// All subscriptions, including paused ones.
pub(crate) async fn subscriptions<W: World>(
    services: &Services<W>,
) -> Result<QueryResult<Vec<Subscription>>, LogError> {
    // Subscription ids sort before groups.
    let found = services.scan::<Webhook>(0, "", "", MAX_SUBSCRIPTIONS as u32, Consistency::Stale).await?;
    let subscriptions = found.value.0.into_iter().filter_map(|(_, state)| match state.state {
        Some(State::Subscription(subscription)) => Some(subscription),
        Some(State::Group(_)) | None => None,
    });
    Ok(QueryResult { value: subscriptions.collect(), position: found.position, time: found.time })
}

/// The subscription with this id, if it exists.
pub(crate) async fn subscription<W: World>(
    services: &Services<W>,
    id: &str,
    min_offset: Offset,
) -> Result<Option<Subscription>, LogError> {
    let found = services.get::<Webhook>(id, Consistency::Session(min_offset)).await?.value;
    Ok(match found.and_then(|state| state.state) {
        Some(State::Subscription(subscription)) => Some(subscription),
        Some(State::Group(_)) | None => None,
    })
}

/// The groups of a subscription, by name.
pub(crate) async fn groups<W: World>(
    services: &Services<W>,
    id: &str,
    min_offset: Offset,
) -> Result<BTreeMap<String, Group>, LogError> {
    let prefix = group_prefix(id);
    let mut groups = BTreeMap::new();
    let mut after = String::new();
    loop {
        let found = services.scan::<Webhook>(0, &prefix, &after, PAGE, Consistency::Session(min_offset)).await?;
        let (found, more) = found.value;
        after = found.last().map(|(key, _)| key.clone()).unwrap_or_default();
        groups.extend(found.into_iter().filter_map(|(key, state)| match state.state {
            Some(State::Group(group)) => Some((key[prefix.len()..].to_owned(), group)),
            Some(State::Subscription(_)) | None => None,
        }));
        if !more {
            return Ok(groups);
        }
    }
}
