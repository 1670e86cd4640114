//! HTTP routes of deliveries.
use super::rules::{Delivery, day_of, of_day, of_state, state_name};
use crate::{dates, ids, latest, order::lookup};
use corduroy_node::{
    http::{Answer, Call, Chunk, HttpCall, Page, Problem, pages},
    service::IndexKey,
};
use corduroy_shop_proto::delivery as pb;
use schemars::JsonSchema;
use serde::Serialize;
use std::sync::Arc;

/// A delivery in JSON.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeliveryJson {
    order_id: String,
    customer_id: String,
    /// Such as 2024-07-02. `None`: no delivery slot was reserved.
    day: Option<String>,
    state: &'static str,
}

impl DeliveryJson {
    fn of(order_id: String, delivery: pb::Delivery) -> Self {
        let day = day_of(&delivery).and_then(dates::show_day);
        let state = state_name(delivery.status());
        DeliveryJson { order_id, customer_id: delivery.customer, day, state }
    }
}

/// The delivery of an order and the order id, or the problem `unknown-delivery`. `order` is an id or ref.
pub(crate) async fn get_by_order(call: &Call, order: &str) -> Result<(String, pb::Delivery), Problem> {
    let id = lookup::order_id_of(call, order).await?;
    let delivery = call.get::<Delivery>(&id).await?.ok_or_else(|| Problem::unknown("delivery", order))?;
    Ok((id, delivery))
}

pub(crate) async fn get(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let (id, delivery) = get_by_order(&request.call, request.id("order")?).await?;
    Ok(Answer::json(&DeliveryJson::of(id, delivery)))
}

pub(crate) async fn latest(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let deliveries = latest::latest::<Delivery, _>(&request, |order, delivery| Some(DeliveryJson::of(order, delivery)));
    Ok(Answer::json(&deliveries.await?))
}

pub(crate) async fn list(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let day = request.query("day").map(|text| dates::parse_day("day", text)).transpose()?;
    let (deliveries, more) = page_of(&request.call, day, request.query("state"), &Page::of(&request)?).await?;
    let json: Vec<_> = deliveries.into_iter().map(|(order, delivery)| DeliveryJson::of(order, delivery)).collect();
    Ok(pages::answer(&request, &(json, more)))
}

/// A page of deliveries with their order ids, optionally of one day and in one state. If there may be more, also the
/// key after which the next page starts.
pub(crate) async fn page_of(
    call: &Call,
    day: Option<i64>,
    state: Option<&str>,
    page: &Page,
) -> Result<(Vec<(String, pb::Delivery)>, Option<String>), Problem> {
    let states: Vec<&str> = (0..).map_while(|status| pb::Status::try_from(status).ok()).map(state_name).collect();
    ids::one_of("state", state, &states)?;
    let keep = |delivery: &pb::Delivery| {
        state.is_none_or(|state| state_name(delivery.status()).eq_ignore_ascii_case(state))
            && (day.is_none() || day_of(delivery) == day)
    };
    // The index by day is the more selective one.
    let by = day.map(of_day).or_else(|| state.map(of_state));
    let fetch = |partition, after, size| chunk(call, by.as_ref(), partition, after, size);
    page.collect_with_keys(call.partitions::<Delivery>()?, fetch, keep).await
}

async fn chunk(
    call: &Call,
    by: Option<&IndexKey>,
    partition: u32,
    after: String,
    size: usize,
) -> Result<Chunk<pb::Delivery>, Problem> {
    let (rows, horizon) = pages::fetch_aggregates::<Delivery>(call, by, partition, &after, size).await?;
    Ok(Chunk { rows, horizon })
}
