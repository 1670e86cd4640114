//! The console page of activity: counts of events for each of the last days.
use askama::Template;
use corduroy::axum::response::Response;
use corduroy::console::{Count, PageRequest};
use futures::future;
use jiff::{Timestamp, ToSpan as _, civil::Date, tz::TimeZone};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Number of days on the page, with today.
const DAYS: i64 = 30;

#[derive(Template)]
#[template(path = "activity.html")]
struct Page {
    /// Names of all types on the page, by code.
    types: BTreeMap<String, String>,
    /// Newest first.
    days: Vec<Day>,
}

struct Day {
    date: Date,
    /// Number of events, by code of their type.
    quantities: BTreeMap<String, u64>,
}

impl Day {
    fn quantity(&self, code: &str) -> Count {
        Count(self.quantities.get(code).copied().unwrap_or(0))
    }
}

/// A counter in the response of `/activities/{date}`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DayCounter {
    activity_type_code: String,
    activity_type_name: String,
    quantity: u64,
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
    let day = |before: i64| {
        let request = &request;
        let date = today.saturating_sub(before.days());
        // Slightly old data is enough: past days hardly change, and the page is refreshed regularly.
        async move { Ok((date, request.get_stale::<Vec<DayCounter>>(&format!("/activities/{date}")).await?)) }
    };
    let content = future::try_join_all((0..DAYS).map(day)).await.map(|found| {
        let mut types = BTreeMap::new();
        let day = |(date, counters): (Date, Vec<DayCounter>)| {
            let quantities = counters.into_iter().map(|counter| {
                types.insert(counter.activity_type_code.clone(), counter.activity_type_name);
                (counter.activity_type_code, counter.quantity)
            });
            Day { date, quantities: quantities.collect() }
        };
        let mut days: Vec<Day> = found.into_iter().map(day).collect();
        // The chart begins at the day before the first activity.
        days.truncate(days.iter().rposition(|day| !day.quantities.is_empty()).map_or(1, |oldest| oldest + 2));
        Page { days, types }
    });
    request.show("Activity", content)
}
