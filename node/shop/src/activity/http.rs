//! HTTP routes of activity.
use super::rules::{Activity, with_number};
use crate::{dates, order::rules::Order};
use axum::http::HeaderName;
use corduroy_node::http::{Answer, Call, HttpCall, Problem};
use corduroy_proto::runtime::Position;
use corduroy_shop_proto::activity as pb;
use futures::future;
use schemars::JsonSchema;
use serde::Serialize;
use std::sync::Arc;

/// Header with the number of order events that are not counted yet.
const LAG: HeaderName = HeaderName::from_static("corduroy-lag");

/// A counter in responses.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CounterJson<'a> {
    activity_date: &'a str,
    activity_type_code: String,
    activity_type_name: String,
    quantity: u64,
}

impl<'a> CounterJson<'a> {
    fn of(activity_date: &'a str, counter: &pb::Counter) -> Self {
        let (activity_type_code, activity_type_name) = type_of(counter);
        CounterJson { activity_date, activity_type_code, activity_type_name, quantity: counter.quantity }
    }
}

/// Code and name of the type that a counter counts.
pub(crate) fn type_of(counter: &pb::Counter) -> (String, String) {
    let known = with_number(counter.r#type);
    // During an upgrade, other nodes may count types that this build does not know.
    let text = |known: Option<&str>| known.map_or_else(|| format!("TYPE_{}", counter.r#type), str::to_owned);
    (text(known.map(|known| known.code)), text(known.map(|known| known.name)))
}

pub(crate) async fn of_day(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let day = request.param("date");
    let (counters, lag) = counters_of(&request.call, "date", day).await?;
    let rows: Vec<_> = counters.iter().map(|counter| CounterJson::of(day, counter)).collect();
    Ok(Answer::json(&rows).header(LAG, &lag.to_string()))
}

/// The counters of a day, and the number of order events that are not counted yet. `text` is the day, such as
/// `2020-07-01`. `path` is its field in the request, for errors.
pub(crate) async fn counters_of(call: &Call, path: &str, text: &str) -> Result<(Vec<pb::Counter>, u64), Problem> {
    let day = dates::show_day(dates::parse_day(path, text)?).filter(|day| day == text);
    let malformed = || format!("invalid date {text:?}: expected a date such as 2026-11-27");
    let day = day.ok_or_else(|| Problem::malformed(path, malformed()))?;
    // The order of these reads matters. The counters include at least the events before the read positions, and the
    // ends of the topics are read last. So the lag is never too small.
    let read = call.source_positions::<Activity>(call.partition_of::<Activity>(&day)?).await?;
    let counted = call.get::<Activity>(&day).await?.unwrap_or_default();
    let ends =
        future::try_join_all((0..call.partitions::<Order>()?).map(|partition| call.end::<Order>(partition))).await?;
    let read = |end: &Position| {
        let of_this = read.iter().find(|read| read.topic == end.topic && read.partition == end.partition);
        of_this.map_or(0, |read| read.offset)
    };
    let lag = ends.iter().fold(0_u64, |lag, end| lag.saturating_add(end.offset.saturating_sub(read(end))));
    Ok((counted.counters, lag))
}
