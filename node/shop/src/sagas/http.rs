//! HTTP routes of sagas, which are the checkouts of orders: lists the running ones, and shows the checkout of one order.
use crate::{
    dates, ids,
    order::{
        lookup,
        rules::{Order, StatusNames, of_status, participant_name, step},
    },
};
use corduroy::{axum::response::Response, config::parse_duration, http::Paging, prelude::*};
use corduroy_shop_proto::order::{self as pb, Status};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The index lists orders with a running checkout under this status.
const PENDING: &str = "Pending";

pub(crate) fn routes() -> Routes {
    let list = get(list)
        .summary("List running checkouts")
        .query::<Paging>()
        .query::<SagaFilter>()
        .json::<Vec<Saga>>(StatusCode::OK, "one page of the list");
    let show = get(show)
        .summary("Get the checkout of an order")
        .json::<Saga>(StatusCode::OK, "its state, and the service that it waits for")
        .refuses(&["unknown-order"]);
    Routes::new().route("/sagas", list).route("/sagas/{order}", show).needs(Right::Read("order"))
}

#[derive(Deserialize, JsonSchema)]
struct SagaFilter {
    /// `reserving` or `releasing`.
    state: Option<String>,
    /// Only those that started at least this long ago, such as 30s.
    older: Option<String>,
}

/// The checkout of an order, as JSON.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Saga {
    order_id: String,
    attempt: u32,
    state: &'static str,
    /// The service it is waiting for.
    step: Option<&'static str>,
    since: Option<String>,
    deadline: Option<String>,
}

impl Saga {
    fn of(order: &pb::Order) -> Self {
        let running = matches!(order.status(), Status::Reserving | Status::Releasing);
        Saga {
            order_id: order.id.clone(),
            attempt: order.attempt,
            state: StatusNames::of(order).own,
            step: step(order).map(participant_name),
            since: running.then(|| dates::show(order.since)),
            deadline: (order.deadline != 0).then(|| dates::show(order.deadline)),
        }
    }
}

async fn list(orders: Caller<Order>, Query(filter): Query<SagaFilter>, paging: Paging) -> Result<Response, Problem> {
    let state = filter.state.as_deref();
    ids::one_of("state", state, &["reserving", "releasing"])?;
    let older = filter.older.as_deref().map(parse_duration).transpose();
    let older = older.map_err(|_| Problem::malformed("older", "expected a duration such as 30s"))?;
    let before = older.map(|older| orders.now().0.saturating_sub(u64::try_from(older.as_micros()).unwrap_or(u64::MAX)));

    let is_wanted = |order: &pb::Order| {
        matches!(order.status(), Status::Reserving | Status::Releasing)
            && state.is_none_or(|state| StatusNames::of(order).own.eq_ignore_ascii_case(state))
            && before.is_none_or(|before| order.since <= before)
    };
    let pending = of_status(PENDING);
    let fetch = |after, limit| orders.list_by(&pending, after, limit);
    let page = paging.fill(fetch, |state| lookup::as_order(state).is_some_and(is_wanted)).await?;

    let sagas = page.rows.iter().filter_map(|row| lookup::as_order(&row.state)).map(Saga::of);
    Ok(paging.respond(Vec::from_iter(sagas), page.next))
}

/// Shows the checkout of an order, running or not.
async fn show(orders: Caller<Order>, Path(order): Path<String>) -> Result<Json<Saga>, Problem> {
    Ok(Json(Saga::of(&lookup::order(&orders, "order", &order).await?)))
}
