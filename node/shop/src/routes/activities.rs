//! The route of activity: how many orders were created, completed and cancelled on a day.
use super::{OK, access::READ_ACTIVITY, get};
use crate::activity::http as activity;
use corduroy_node::http::Route;

const ACTIVITIES: &str = r#"[{"activityDate":"2024-07-01","activityTypeCode":"ORDER_CREATED",
    "activityTypeName":"Order Created","quantity":3}]"#;

/// All routes of activity.
pub(crate) fn activities() -> Vec<Route> {
    vec![
        get("/activities/{date}", "Get daily event counts (UTC)", READ_ACTIVITY, activity::of_day)
            .grpc("Activities/GetDay")
            .response(OK, "the counts; Corduroy-Lag has the number of events not counted yet", ACTIVITIES),
    ]
}
