//! Lists the running checkouts, and shows that of one order.
use crate::{
    dates, ids,
    order::{
        lookup,
        rules::{Order, StatusNames, of_status, participant_name, step},
    },
};
use corduroy_node::http::{Answer, Call, Chunk, HttpCall, Page, Problem, pages};
use corduroy_shop_proto::order::{self as pb, Status, state::State};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The index lists orders with a running checkout under this status.
const PENDING: &str = "Pending";

/// The checkout of an order, as JSON.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Saga {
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

pub(crate) async fn all(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let older = request.query("older").map(humantime::parse_duration).transpose();
    let older = older.map_err(|_| Problem::malformed("older", "expected a duration such as 30s"))?;
    let (orders, more) = page_of(&request.call, request.query("state"), older, &Page::of(&request)?).await?;
    Ok(pages::answer(&request, &(orders.iter().map(Saga::of).collect::<Vec<_>>(), more)))
}

/// A page of orders with a running checkout, and the key after which the next page starts. `state` and `older` are
/// optional filters: the state of the checkout, and its minimum age.
pub(crate) async fn page_of(
    call: &Call,
    state: Option<&str>,
    older: Option<Duration>,
    page: &Page,
) -> Result<(Vec<pb::Order>, Option<String>), Problem> {
    ids::one_of("state", state, &["reserving", "releasing"])?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let before = older.map(|older| u64::try_from(now.saturating_sub(older).as_micros()).unwrap_or(u64::MAX));
    let keep = |order: &pb::Order| {
        matches!(order.status(), Status::Reserving | Status::Releasing)
            && state.is_none_or(|state| StatusNames::of(order).own.eq_ignore_ascii_case(state))
            && before.is_none_or(|before| order.since <= before)
    };
    let by = of_status(PENDING);
    let fetch = async |partition, after: String, size| {
        let (found, horizon) = pages::fetch_aggregates::<Order>(call, Some(&by), partition, &after, size).await?;
        let row = |(key, state): (String, pb::State)| match state.state {
            Some(State::Order(order)) => Some((key, order)),
            Some(State::Alias(_)) | None => None,
        };
        Ok(Chunk { rows: found.into_iter().filter_map(row).collect(), horizon })
    };
    page.collect(call.partitions::<Order>()?, fetch, keep).await
}

/// The checkout of an order, running or not.
pub(crate) async fn one(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    Ok(Answer::json(&Saga::of(&lookup::order(&request, "order").await?)))
}
