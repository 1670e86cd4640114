//! HTTP routes of deliveries.
use super::rules::{Delivery, day_of, of_day, of_state, state_name};
use crate::{
    dates, ids, latest,
    order::{lookup, rules::Order},
};
use corduroy::{axum::response::Response, http::Paging, prelude::*};
use corduroy_shop_proto::delivery as pb;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) fn routes() -> Routes {
    let list = get(list)
        .summary("List deliveries")
        .query::<Paging>()
        .query::<DeliveryFilter>()
        .json::<Vec<DeliveryJson>>(StatusCode::OK, "one page of the list");
    let latest = latest::describe::<DeliveryJson>(get(latest)).summary("List recently changed deliveries");
    let show = get(show)
        .summary("Get the delivery of an order")
        .json::<DeliveryJson>(StatusCode::OK, "the delivery")
        .refuses(&["unknown-delivery"]);

    Routes::new()
        .route("/deliveries", list)
        .route("/deliveries/latest", latest)
        .route("/deliveries/{order}", show)
        .needs(Right::Read("delivery"))
}

/// A delivery in JSON.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct DeliveryJson {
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

#[derive(Deserialize, JsonSchema)]
struct DeliveryFilter {
    /// Only those of this day, such as 2020-07-01.
    #[schemars(extend("format" = "date"))]
    day: Option<String>,
    /// Only those in this state: held, refused, voided, scheduled or delivered.
    state: Option<String>,
}

async fn list(
    deliveries: Caller<Delivery>,
    Query(filter): Query<DeliveryFilter>,
    paging: Paging,
) -> Result<Response, Problem> {
    let day = filter.day.map(|text| dates::parse_day("day", &text)).transpose()?;
    let state = filter.state.as_deref();
    let states: Vec<&str> = (0..).map_while(|status| pb::Status::try_from(status).ok()).map(state_name).collect();
    ids::one_of("state", state, &states)?;

    let is_wanted = |delivery: &pb::Delivery| {
        state.is_none_or(|state| state_name(delivery.status()).eq_ignore_ascii_case(state))
            && (day.is_none() || day_of(delivery) == day)
    };
    // The index by day is the more selective one.
    let page = match day.map(of_day).or_else(|| state.map(of_state)) {
        Some(entry) => paging.fill(|after, limit| deliveries.list_by(&entry, after, limit), is_wanted).await?,
        None => paging.fill(|after, limit| deliveries.list("", after, limit), is_wanted).await?,
    };

    let rows = page.rows.into_iter().map(|row| DeliveryJson::of(row.key, row.state));
    Ok(paging.respond(Vec::from_iter(rows), page.next))
}

async fn latest(deliveries: Caller<Delivery>, paging: Paging) -> Result<Json<Vec<DeliveryJson>>, Problem> {
    latest::latest(&deliveries, &paging, |order, delivery| Some(DeliveryJson::of(order, delivery))).await.map(Json)
}

async fn show(
    deliveries: Caller<Delivery>,
    orders: Caller<Order>,
    Path(order): Path<String>,
) -> Result<Json<DeliveryJson>, Problem> {
    let id = lookup::order_id(&orders, "order", &order).await?;
    let delivery = deliveries.get(&id).await?.ok_or_else(|| Problem::unknown("delivery", &order))?;
    Ok(Json(DeliveryJson::of(id, delivery)))
}
