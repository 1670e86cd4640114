//! Reads subscriptions and their groups (queues of pending calls) from the webhook service.
use crate::{
    proto::{Call, Group, Subscription, state::State},
    rules::{MAX_SUBSCRIPTIONS, Webhook, group_prefix},
};
use corduroy_log::LogError;
use corduroy_runtime::{
    calls::Services,
    service::{Consistency, Job},
};

/// Limit of a scan for groups. A subscription has fewer, unless many dead letters were redriven at once.
const PAGE: u32 = 10_000;

/// Reads the state of the webhook service with one consistency.
#[derive(Clone, Copy)]
pub(crate) struct StateReader<'a> {
    pub services: &'a Services,
    pub consistency: Consistency,
}

impl<'a> StateReader<'a> {
    /// A reader that sees the decision which has asked for this effect.
    pub(crate) fn of<E>(job: &'a Job<E>) -> Self {
        StateReader { services: job.services(), consistency: job.consistency }
    }

    /// All subscriptions, including paused ones.
    pub(crate) async fn subscriptions(self) -> Result<Vec<Subscription>, LogError> {
        // Subscription ids sort before groups.
        let found = self.services.scan::<Webhook>(0, "", "", MAX_SUBSCRIPTIONS as u32, self.consistency).await?;
        let subscriptions = found.value.rows.into_iter().filter_map(|row| match row.state.state {
            Some(State::Subscription(subscription)) => Some(subscription),
            Some(State::Group(_)) | None => None,
        });
        Ok(subscriptions.collect())
    }

    /// The subscription with this id, if it exists.
    pub(crate) async fn subscription(self, id: &str) -> Result<Option<Subscription>, LogError> {
        let found = self.services.get::<Webhook>(id, self.consistency).await?.value;
        Ok(match found.and_then(|state| state.state) {
            Some(State::Subscription(subscription)) => Some(subscription),
            Some(State::Group(_)) | None => None,
        })
    }

    /// The group with this key. Without calls if it does not exist.
    pub(crate) async fn group(self, key: &str) -> Result<Group, LogError> {
        Ok(as_group(self.services.get::<Webhook>(key, self.consistency).await?.value))
    }

    /// The groups of a subscription.
    pub(crate) async fn groups(self, id: &str) -> Result<Vec<Group>, LogError> {
        let groups = self.services.scan::<Webhook>(0, &group_prefix(id), "", PAGE, self.consistency).await?.value;
        Ok(groups.rows.into_iter().map(|row| as_group(Some(row.state))).collect())
    }

    /// The calls in the groups of a subscription.
    pub(crate) async fn pending_calls(self, id: &str) -> Result<Vec<Call>, LogError> {
        Ok(self.groups(id).await?.into_iter().flat_map(|group| group.calls).collect())
    }
}

fn as_group(state: Option<crate::proto::State>) -> Group {
    if let Some(State::Group(group)) = state.and_then(|state| state.state) { group } else { Group::default() }
}
