//! The webhook service: stores subscriptions, their progress, and the calls to retry.
//!
//! ```text
//!   effect `read`: waits for events after the cursors ──▶ report: ranges read, and new calls ──▶ `read` again
//!                                                                            │
//!   delivered ◀──2xx── effect `call` ◀── now, and 5, 25, 125, 625, 3125 minutes later ◀── group
//!                                       after the sixth failure: a dead letter ──redrive──▶ group, for one more call
//! ```
//!
//! A subscription is one webhook. An effect is work that the runtime does outside of a decision; its result comes back as a command. A
//! failed call is such a result. The rules retry it, and not the runtime, so that they can pause retries and keep calls in order.
//!
//! Pending calls are in *groups*. A group of an ordered subscription has all pending calls with one key; any other group
//! has a single call. Only the first call of a group is made.
//!
//! - `subscription`: commands of clients. `retry`: results of calls, retries and dead letters. `evolve`: applies events
//!   to the state.
//!
//! **Invariant**: each subscription has one effect `read`, and each group whose first call is due has one effect `call`.
//! **Invariant** (INV-35): an event before a cursor was delivered or filtered out, is in a group, or is a dead letter.
//! **Invariant** (INV-36): a call fails at most six times, and once more after each redrive.
//! **Invariant** (INV-37): a call in a group is made only after all earlier ones are settled.
//!
//! Secrets are in the configuration of the nodes. A subscription has only their names.
mod evolve;
pub(crate) mod retry;
mod subscription;

#[cfg(all(test, feature = "testing"))]
mod tests;

pub use subscription::MAX_SUBSCRIPTIONS;

use crate::proto::{self as pb, command::Command, event::Event, state::State};
use corduroy_runtime::service::{At, Decide, Effect, Head, Input, Refusal, Service, contract, protobuf};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// First character of the keys of groups. No subscription id begins with it.
const GROUP: char = '~';
/// Maximum bytes of an event's key in the name of a group. A longer key is replaced by its hash.
const MAX_KEY: usize = 200;

/// The bytes of a decision that are set aside for each group. With the longest names, a report needs 1.4 KiB for a new call, and 0.6
/// KiB for each of [`PARTITIONS_PER_GROUP`].
const GROUP_BYTES: u64 = 4 << 10;
/// A report may name this many partitions for each group that it may have.
pub(crate) const PARTITIONS_PER_GROUP: usize = 4;
/// Maximum number of groups that one decision changes. The default limits allow that many.
const MAX_GROUPS_PER_DECISION: u64 = 250;

/// Name of the timer for the next attempt of a group.
const RETRY_TIMER: &str = "retry";

/// The webhook service.
#[derive(Clone, Debug)]
pub struct Webhook {
    retry: Vec<Duration>,
}

impl Default for Webhook {
    fn default() -> Self {
        Webhook::new(retry::RETRY.into())
    }
}

impl Webhook {
    /// Creates the service. `retry`: the pauses between failed calls.
    pub fn new(retry: Vec<Duration>) -> Self {
        Webhook { retry }
    }
}

/// Number of groups that one decision may queue calls in, wake or delete. `limit`: its bytes, if they are limited.
pub(crate) fn groups_per_decision(limit: Option<u64>) -> usize {
    (limit.unwrap_or(u64::MAX) / GROUP_BYTES).clamp(1, MAX_GROUPS_PER_DECISION) as usize
}

/// Prefix of the keys of a subscription's groups.
pub fn group_prefix(subscription: &str) -> String {
    format!("{GROUP}{subscription}/")
}

/// Id of the subscription that an aggregate belongs to. `key` is that of the subscription or of one of its groups.
pub fn subscription_of(key: &str) -> &str {
    match key.strip_prefix(GROUP) {
        Some(group) => group.split('/').next().unwrap_or(group),
        None => key,
    }
}

/// Whether `key` is that of a group, and not of a subscription.
pub fn is_group(key: &str) -> bool {
    key.starts_with(GROUP)
}

/// Id of a call: the topic and the id of its event. Every attempt has the same id, so that receivers can detect
/// duplicates. It has no full stop, which separates the parts of a signed message (Standard Webhooks).
pub fn id_of(call: &pb::Call) -> String {
    format!("{}-{}", call.topic.replace('.', ":"), event_id(call))
}

/// Id of the event of a call within its topic: partition, offset and the id of the topic.
pub(crate) fn event_id(call: &pb::Call) -> String {
    format!("{}-{}{}", call.partition, call.offset, topic_tag(call))
}

/// Name of the group for events with a key, of an ordered subscription.
pub(crate) fn group_of_key(call: &pb::Call, key: &str) -> String {
    // The name is part of the keys of events, whose size is limited. If two long keys have the same hash, their events
    // only wait for each other.
    let hash = (key.len() > MAX_KEY).then(|| format!("{:016x}", xxh3_64(key.as_bytes())));
    format!("{}{}/{}", call.topic, topic_tag(call), hash.as_deref().unwrap_or(key))
}

/// The id of the topic of a call, such as `@3`. It distinguishes the topic from a later one with the same name. Empty if
/// the id is unknown.
fn topic_tag(call: &pb::Call) -> String {
    if call.topic_id == 0 { String::new() } else { format!("@{}", call.topic_id) }
}

/// Waits for new events of a subscription.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadEvents;

impl Effect for ReadEvents {
    const NAME: &'static str = "read";
    const TIMEOUT: Duration = Duration::MAX;
    const ATTEMPTS: u32 = u32::MAX;
    const CONCURRENCY: usize = usize::MAX;
    type Service = Webhook;

    /// The effect only reads, so it needs no id.
    fn id(&self) -> String {
        String::new()
    }
}

/// Makes the first call of the group with this key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct MakeCall {
    pub group: String,
}

impl Effect for MakeCall {
    const NAME: &'static str = "call";
    /// The transport has the time limit, which is a setting.
    const TIMEOUT: Duration = Duration::MAX;
    const ATTEMPTS: u32 = u32::MAX;
    type Service = Webhook;

    /// Receivers recognize a repeated call by its `webhook-id`, which names the event.
    fn id(&self) -> String {
        String::new()
    }

    fn queue(&self) -> String {
        subscription_of(&self.group).to_owned()
    }
}

protobuf!(pb::Command, pb::Event, pb::State, pb::Reply);
contract!(Webhook { name: "webhook", command: pb::Command, event: pb::Event, state: pb::State, reply: pb::Reply });

impl Service for Webhook {
    const PARTITIONS: u32 = 1;
    /// Nothing would ask again for a cancelled `read` or `call`. Operators pause or delete the webhook instead.
    const CANCELLABLE: bool = false;
    /// A URL, the dead letter of a call, or a few groups must fit.
    const MIN_DECISION_LIMIT: u64 = 4 * GROUP_BYTES;

    type Partition = ();

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        match &input.command.command {
            Some(Command::Create(wanted)) => subscription::create(head, input.key, wanted, cx)?,
            Some(Command::Change(change)) => subscription::change(head, input.key, change, cx)?,
            Some(Command::Delete(_)) => subscription::delete(head, input.key, cx)?,
            Some(Command::Test(_)) => subscription::test(head, input.key, cx)?,
            Some(Command::Wake(wake)) => subscription::wake(head, input.key, &wake.from, cx),
            Some(Command::Report(report)) => retry::report(head, input.key, report, cx).inspect_err(|_| cx.ignore())?,
            Some(Command::Tried(tried)) => {
                retry::tried(head, input.key, tried, &self.retry, cx).inspect_err(|_| cx.ignore())?
            }
            Some(Command::Due(_)) => change_group(head, input.key, Event::CallDue(pb::CallDue {}), cx),
            Some(Command::Release(_)) => retry::release(head, input.key, cx),
            Some(Command::Again(again)) => retry::again(head, input.key, again, cx),
            None => cx.fault("unknown command type"),
        }
        Ok(())
    }

    fn knows(event: &pb::Event) -> bool {
        event.event.is_some()
    }

    fn evolve(state: &mut Option<pb::State>, key: &str, event: &pb::Event, at: At) {
        let Some(event) = &event.event else { return };

        let before = state.take().and_then(|state| state.state);
        let after = if is_group(key) {
            let group = before.and_then(|state| if let State::Group(group) = state { Some(group) } else { None });
            evolve::group(group, event, at).map(State::Group)
        } else {
            let known =
                before.and_then(|state| if let State::Subscription(known) = state { Some(known) } else { None });
            evolve::subscription(known, event).map(State::Subscription)
        };
        *state = after.map(|state| pb::State { state: Some(state) });
    }

    fn concerns<'e>(key: &'e str, event: &'e pb::Event) -> Vec<&'e str> {
        match &event.event {
            Some(Event::SubscriptionDeleted(deleted)) => {
                std::iter::once(key).chain(deleted.groups.iter().map(String::as_str)).collect()
            }
            Some(Event::TestRequested(test)) => vec![&test.group],
            _ => vec![key],
        }
    }
}

/// Returns a subscription, or the refusal `unknown-subscription`.
fn find(head: &Head<'_, Webhook>, key: &str) -> Result<pb::Subscription, Refusal> {
    match head.get(key).and_then(|state| state.state) {
        Some(State::Subscription(found)) => Ok(found),
        Some(State::Group(_)) | None => {
            Err(Refusal::new("unknown-subscription", format!("webhook {key} does not exist")).text("id", key))
        }
    }
}

/// Returns a group. It exists while it has pending calls, or is blocked by a dead letter.
fn find_group(head: &Head<'_, Webhook>, key: &str) -> Option<pb::Group> {
    match head.get(key)?.state? {
        State::Group(group) => Some(group),
        State::Subscription(_) => None,
    }
}

fn emit(cx: &mut Decide<'_, Webhook>, key: &str, event: Event) {
    cx.emit_for(key, pb::Event { event: Some(event) });
}

fn is_due(group: &pb::Group) -> bool {
    !group.waits && !group.parked
}

fn call(group: &str, cx: &mut Decide<'_, Webhook>) {
    cx.effect_for(subscription_of(group), MakeCall { group: group.to_owned() });
}

/// Emits an event for a group, and asks for a call if one has become due. Use it at most once per group in a decision: it computes the
/// result from the state before the decision.
fn change_group(head: &Head<'_, Webhook>, key: &str, event: Event, cx: &mut Decide<'_, Webhook>) {
    let before = find_group(head, key);
    let has_effect =
        before.as_ref().is_some_and(is_due) && !matches!(event, Event::CallDelivered(_) | Event::CallGivenUp(_));
    let after = evolve::group(before, &event, At { offset: 0, time: cx.now() });

    if !has_effect && after.as_ref().is_some_and(is_due) {
        call(key, cx);
    }
    emit(cx, key, event);
}
