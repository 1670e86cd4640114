//! The route of activity: how many orders were created, completed and cancelled on a day.
use super::{OK, access::READ_ACTIVITY, get};
use crate::activity::http as activity;
use corduroy_node::http::Route;

/// All routes of activity.
pub(crate) fn activities() -> Vec<Route> {
    vec![get("/activities/{date}", "Get daily event counts (UTC)", READ_ACTIVITY, activity::of_day).json::<Vec<
        activity::CounterJson<'_>,
    >>(
        OK,
        "the counts; Corduroy-Lag has the number of events not counted yet",
    )]
}
