//! HTTP routes of customer accounts and their events.
use super::rules::Account;
use crate::{
    dates, money,
    order::rules::{StatusNames, order_ref},
};
use axum::http::HeaderName;
use corduroy_node::{
    http::{Answer, Call, HttpCall, Problem, pages},
    service::At,
};
use corduroy_shop_proto::{
    account::{self as pb, command::Command, event::Event},
    order::Status,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Sequence number of the first available event of a customer.
const FIRST: HeaderName = HeaderName::from_static("corduroy-first");

/// An account in JSON. The balance is in cents.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AccountJson<'a> {
    customer_id: &'a str,
    balance: i64,
    orders: Vec<OrderJson<'a>>,
    vouchers: Vec<VoucherJson>,
    seq: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct OrderJson<'a> {
    id: &'a str,
    /// Such as OS000001-ORD. `None`: no event with the number was processed yet.
    r#ref: Option<String>,
    status: &'static str,
    total: i64,
}

impl<'a> OrderJson<'a> {
    fn of(order: &'a pb::Order) -> Self {
        let status = Status::try_from(order.status).unwrap_or_default();
        OrderJson {
            id: &order.id,
            r#ref: (order.number > 0).then(|| order_ref(order.number)),
            status: StatusNames::of_status(status).own,
            total: order.total,
        }
    }
}

/// An event in JSON.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct EventJson {
    customer_id: String,
    seq: u64,
    /// Log time of the source event; for a command to the account itself, of the event.
    at: String,
    source: Option<Source>,
    event: String,
    subjects: Vec<String>,
    order_id: Option<String>,
    /// The new balance in cents. `None`: it did not change.
    balance: Option<i64>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Source {
    topic: String,
    partition: u32,
    offset: u64,
}

impl EventJson {
    fn of(at: At, event: pb::CustomerEvent) -> Self {
        let time = event.source.as_ref().map_or(at.time.0, |source| source.time);
        let source =
            event.source.map(|pb::Source { topic, partition, offset, .. }| Source { topic, partition, offset });
        EventJson {
            customer_id: event.customer,
            seq: event.seq,
            at: dates::show(time),
            source,
            event: event.name,
            subjects: event.subjects,
            order_id: event.order.map(|order| order.id),
            balance: event.balance,
        }
    }
}

/// The body of a request that sets a profile.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Profile {
    display_name: Option<String>,
    contact: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProfileJson<'a> {
    customer_id: &'a str,
    display_name: Option<String>,
    contact: Option<String>,
}

/// The account of a customer, or the problem `unknown-user`.
pub(crate) async fn get_account(call: &Call, customer: &str) -> Result<pb::Account, Problem> {
    // Accounts lag behind payment. The reply must include all events that the caller has seen.
    call.wait_for_sources::<Account>(call.partition_of::<Account>(customer)?).await?;
    call.get::<Account>(customer).await?.ok_or_else(|| Problem::unknown("user", customer))
}

#[derive(Debug, Serialize, JsonSchema)]
struct VoucherJson {
    code: String,
    value: String,
    redeemed: bool,
}

pub(crate) async fn find(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let customer_id = request.id("customer")?;
    let account = get_account(&request.call, customer_id).await?;
    let voucher = |pb::Voucher { code, value, redeemed }: &pb::Voucher| VoucherJson {
        code: code.clone(),
        value: money::show(*value),
        redeemed: *redeemed,
    };
    Ok(Answer::json(&AccountJson {
        customer_id,
        balance: account.balance,
        orders: account.orders.iter().map(OrderJson::of).collect(),
        vouchers: account.vouchers.iter().map(voucher).collect(),
        seq: account.seq,
    }))
}

/// A page of a customer's events.
pub(crate) struct Events {
    pub events: Vec<(At, pb::CustomerEvent)>,
    /// Sequence number of the first available event.
    pub first: u64,
    /// Sequence number of the last event on this page, if there are more after it.
    pub next: Option<u64>,
}

pub(crate) async fn events(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let after =
        request.query("after").filter(|after| !after.is_empty()).map_or(Some(0), |after| after.parse::<u64>().ok());
    let after = after.ok_or_else(|| Problem::malformed("after", "expected the sequence number of an event"))?;
    let Events { events, first, next } =
        events_of(&request.call, request.id("customer")?, after, pages::limit(&request)?).await?;
    let json: Vec<_> = events.into_iter().map(|(at, event)| EventJson::of(at, event)).collect();
    Ok(pages::answer(&request, &(json, next.map(|next| next.to_string()))).header(FIRST, &first.to_string()))
}

/// At most `limit` events of a customer after a sequence number. The account has the offsets of the latest events; the
/// events are read from the log.
pub(crate) async fn events_of(call: &Call, customer: &str, after: u64, limit: usize) -> Result<Events, Problem> {
    let account = get_account(call, customer).await?;
    let kept = u64::try_from(account.offsets.len()).unwrap_or(u64::MAX);
    let first = account.seq.saturating_sub(kept).saturating_add(1);
    let skipped = usize::try_from(after.saturating_add(1).saturating_sub(first)).unwrap_or(usize::MAX);
    let wanted: Vec<u64> = account.offsets.iter().copied().skip(skipped).take(limit).collect();
    let mut events = Vec::new();
    if !wanted.is_empty() {
        let found = call.events::<Account>(call.partition_of::<Account>(customer)?, wanted).await?;
        events.extend(found.into_iter().filter_map(|(at, event)| match event.event {
            Some(Event::Customer(event)) => Some((at, event)),
            Some(Event::Seeded(_)) | None => None,
        }));
    }
    let next = events.last().map(|(_, last)| last.seq).filter(|last| *last < account.seq);
    Ok(Events { events, first, next })
}

pub(crate) async fn set_profile(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let customer_id = request.id("customer")?;
    let Profile { display_name, contact } = request.json()?;
    let pb::Profile { display_name, contact } =
        update_profile(&request.call, customer_id, pb::Profile { display_name, contact }).await?;
    Ok(Answer::json(&ProfileJson { customer_id, display_name, contact }))
}

/// Sets the display name and the contact of a customer.
pub(crate) async fn update_profile(call: &Call, customer: &str, profile: pb::Profile) -> Result<pb::Profile, Problem> {
    let command = pb::Command { command: Some(Command::SetProfile(profile)) };
    Ok(call.command::<Account>(customer, &command).await?.profile.unwrap_or_default())
}
