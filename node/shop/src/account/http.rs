//! HTTP routes of customer accounts and their events.
use super::rules::{Account, check_length};
use crate::{
    dates, ids, money,
    order::rules::{StatusNames, order_ref},
};
use corduroy::{
    axum::{
        http::HeaderName,
        response::{IntoResponse as _, Response},
    },
    http::Paging,
    prelude::*,
};
use corduroy_shop_proto::{
    account::{self as pb, command::Command, event::Event},
    order::Status,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Sequence number of the first available event of a customer.
const FIRST: HeaderName = HeaderName::from_static("corduroy-first");

pub(crate) fn routes() -> Routes {
    let show = get(show)
        .summary("Get a customer's balance, orders and vouchers")
        .json::<AccountJson<'_>>(StatusCode::OK, "the account; it may lag behind the latest events")
        .refuses(&["unknown-user"]);
    let events = get(events)
        .summary("List a customer's events. The key of an event is its sequence number")
        .query::<Paging>()
        .json::<Vec<EventJson>>(
            StatusCode::OK,
            "one page of the list; Corduroy-First has the first available sequence number",
        )
        .refuses(&["unknown-user"]);
    let show_profile = get(show_profile)
        .summary("Get a customer's name and contact")
        .json::<ProfileJson>(StatusCode::OK, "the profile; the contact of a forgotten customer is null")
        .refuses(&["unknown-user"]);
    let set_profile = put(set_profile)
        .summary("Set a customer's name and contact")
        .body::<Profile>()
        .example(r#"{"displayName":"Ada","contact":"ada@example.com"}"#)
        .json::<ProfileJson>(StatusCode::OK, "the updated profile")
        .refuses(&["unknown-user", "rule-violated", "refused"]);

    Routes::new()
        .route("/accounts/{customer}", show)
        .route("/accounts/{customer}/events", events)
        .route("/accounts/{customer}/profile", show_profile)
        .needs(Right::Read("account"))
        .route("/accounts/{customer}/profile", set_profile.needs(Right::Write("account")))
}

/// An account in JSON. The balance is in cents.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct AccountJson<'a> {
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
struct EventJson {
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
    fn of(time: Timestamp, event: pb::CustomerEvent) -> Self {
        let time = event.source.as_ref().map_or(time.0, |source| source.time);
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
struct Profile {
    display_name: Option<String>,
    contact: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct ProfileJson {
    customer_id: String,
    display_name: Option<String>,
    contact: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct VoucherJson {
    code: String,
    value: String,
    redeemed: bool,
}

impl VoucherJson {
    fn of(voucher: &pb::Voucher) -> Self {
        VoucherJson { code: voucher.code.clone(), value: money::show(voucher.value), redeemed: voucher.redeemed }
    }
}

/// The account of a customer, or the problem `unknown-user`.
async fn account(accounts: &Caller<Account>, customer: &str) -> Result<pb::Account, Problem> {
    // Accounts lag behind payment. The reply must include all events that the client has seen.
    accounts.catch_up(ids::id("customer", customer)?).await?;
    accounts.get(customer).await?.ok_or_else(|| Problem::unknown("user", customer))
}

async fn show(accounts: Caller<Account>, Path(customer): Path<String>) -> Result<Response, Problem> {
    let account = account(&accounts, &customer).await?;
    let json = AccountJson {
        customer_id: &customer,
        balance: account.balance,
        orders: account.orders.iter().map(OrderJson::of).collect(),
        vouchers: account.vouchers.iter().map(VoucherJson::of).collect(),
        seq: account.seq,
    };
    Ok(Json(json).into_response())
}

/// Lists the events of a customer. The account has the offsets of the latest ones, and the log has the events.
async fn events(accounts: Caller<Account>, Path(customer): Path<String>, paging: Paging) -> Result<Response, Problem> {
    let after = if paging.after().is_empty() { Ok(0) } else { paging.after().parse::<u64>() };
    let after = after.map_err(|_| Problem::malformed("after", "expected the sequence number of an event"))?;
    let account = account(&accounts, &customer).await?;

    let first = account.seq.saturating_sub(account.offsets.len() as u64).saturating_add(1);
    let skipped = usize::try_from(after.saturating_add(1).saturating_sub(first)).unwrap_or(usize::MAX);
    let offsets = Vec::from_iter(account.offsets.into_iter().skip(skipped).take(paging.limit() as usize));
    let found = if offsets.is_empty() { Vec::new() } else { accounts.events(&customer, offsets).await? };

    let events = Vec::from_iter(found.into_iter().filter_map(|found| match found.data.event? {
        Event::Customer(event) => Some(EventJson::of(found.time, event)),
        Event::Seeded(_) => None,
    }));
    let next = events.last().filter(|last| last.seq < account.seq).map(|last| last.seq.to_string());
    Ok(([(FIRST, first)], paging.respond(events, next)).into_response())
}

async fn show_profile(
    accounts: Caller<Account>,
    people: People,
    Path(customer): Path<String>,
) -> Result<Json<ProfileJson>, Problem> {
    let pb::Profile { display_name, contact } = account(&accounts, &customer).await?.profile.unwrap_or_default();
    let contact = match contact.as_deref().map(str::parse::<Sealed<String>>) {
        Some(Ok(sealed)) => people.open(&sealed).await?,
        // Earlier builds have stored contacts in plain text.
        Some(Err(_)) | None => contact,
    };
    Ok(Json(ProfileJson { customer_id: customer, display_name, contact }))
}

async fn set_profile(
    accounts: Caller<Account>,
    people: People,
    Path(customer): Path<String>,
    Json(Profile { display_name, contact }): Json<Profile>,
) -> Result<Json<ProfileJson>, Problem> {
    check_length("contact", contact.as_deref())?;
    let mut profile = pb::Profile { display_name: display_name.clone(), contact: None };
    if let Some(contact) = &contact {
        // Only a customer that exists gets a key.
        account(&accounts.unrestricted(), &customer).await?;
        profile.contact = Some(people.seal(&customer, contact).await?.to_string());
    }

    let command = pb::Command { command: Some(Command::SetProfile(profile)) };
    accounts.send(ids::id("customer", &customer)?, &command).await?;
    Ok(Json(ProfileJson { customer_id: customer, display_name, contact }))
}
