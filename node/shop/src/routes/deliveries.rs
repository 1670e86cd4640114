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
const DELIVERY: &str = r#"{"orderId":"7","customerId":"ada","day":"2024-07-02","state":"scheduled"}"#;
const NO_DELIVERY: &str = r#"{"orderId":"8","customerId":"ada","day":null,"state":"refused"}"#;
const DELIVERY_LIST: &str = r#"[{"orderId":"7","customerId":"ada","day":"2024-07-02","state":"scheduled"},
    {"orderId":"8","customerId":"ada","day":null,"state":"refused"}]"#;

/// All routes of deliveries.
pub(crate) fn deliveries() -> Vec<Route> {
    vec![
        get("/deliveries", "List deliveries", READ_DELIVERIES, delivery::list)
            .grpc("Deliveries/ListDeliveries")
            .query(DELIVERIES)
            .response(OK, "one page of the list", DELIVERY_LIST),
        get("/deliveries/{order}", "Get the delivery of an order", READ_DELIVERIES, delivery::get)
            .grpc("Deliveries/GetDelivery")
            .response(OK, "the delivery", DELIVERY)
            .or(NO_DELIVERY)
            .refuses(&["unknown-delivery"]),
    ]
}
