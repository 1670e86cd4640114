//! The routes of deliveries.
use super::{OK, PAGE, access::READ_DELIVERIES, get};
use crate::delivery::http as delivery;
use corduroy_node::http::Route;

const DELIVERIES: &[(&str, &str)] = &[
    PAGE[0],
    PAGE[1],
    ("day", "only those of this day, such as 2020-07-01"),
    ("state", "only those in this state: held, refused, voided, scheduled or delivered"),
];

/// All routes of deliveries.
pub(crate) fn deliveries() -> Vec<Route> {
    vec![
        get("/deliveries", "List deliveries", READ_DELIVERIES, delivery::list).query(DELIVERIES).json::<Vec<
            delivery::DeliveryJson,
        >>(
            OK,
            "one page of the list",
        ),
        get("/deliveries/{order}", "Get the delivery of an order", READ_DELIVERIES, delivery::get)
            .json::<delivery::DeliveryJson>(OK, "the delivery")
            .refuses(&["unknown-delivery"]),
    ]
}
