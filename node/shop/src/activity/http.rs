//! The HTTP route of the activity service: the counts of order events for one day.
use super::rules::{Activity, with_number};
use crate::dates;
use corduroy::{
    axum::{
        http::HeaderName,
        response::{IntoResponse as _, Response},
    },
    prelude::*,
};
use corduroy_shop_proto::activity as pb;
use schemars::JsonSchema;
use serde::Serialize;

/// Header with the number of order events that are not counted yet.
const LAG: HeaderName = HeaderName::from_static("corduroy-lag");

pub(crate) fn routes() -> Routes {
    let of_day = get(of_day)
        .needs(Right::Read("activity"))
        .summary("Get daily event counts (UTC)")
        .json::<Vec<CounterJson<'_>>>(
            StatusCode::OK,
            "the counts; Corduroy-Lag has the number of events not counted yet",
        );
    Routes::new().route("/activities/{date}", of_day)
}

/// A counter in responses.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct CounterJson<'a> {
    activity_date: &'a str,
    activity_type_code: String,
    activity_type_name: String,
    quantity: u64,
}

impl<'a> CounterJson<'a> {
    fn of(activity_date: &'a str, counter: &pb::Counter) -> Self {
        // During an upgrade, other nodes may count types that this build does not know.
        let known = with_number(counter.r#type);
        let unknown = || format!("TYPE_{}", counter.r#type);
        CounterJson {
            activity_date,
            activity_type_code: known.map_or_else(unknown, |known| known.code.to_owned()),
            activity_type_name: known.map_or_else(unknown, |known| known.name.to_owned()),
            quantity: counter.quantity,
        }
    }
}

async fn of_day(activity: Caller<Activity>, Path(day): Path<String>) -> Result<Response, Problem> {
    if dates::show_day(dates::parse_day("date", &day)?).is_none_or(|shown| shown != day) {
        return Err(Problem::malformed("date", format!("invalid date {day:?}: expected a date such as 2026-11-27")));
    }

    // Read the lag first. The counters then miss at most as many events as the lag says.
    let lag = activity.lag(&day).await?;
    let counted = activity.get(&day).await?.unwrap_or_default();

    let rows = Vec::from_iter(counted.counters.iter().map(|counter| CounterJson::of(&day, counter)));
    Ok(([(LAG, lag)], Json(rows)).into_response())
}
