//! The routes for running checkouts.
use super::{OK, PAGE, UNKNOWN_ORDER, access::READ_ORDERS, get};
use crate::sagas::http as sagas;
use corduroy_node::http::Route;

const SAGAS: &[(&str, &str)] = &[
    PAGE[0],
    PAGE[1],
    ("state", "reserving or releasing"),
    ("older", "only those that started at least this long ago, such as 30s"),
];
const SAGA: &str = r#"{"orderId":"7","attempt":1,"state":"confirmed","step":null,"since":null,"deadline":null,
    "timeline":[{"at":"2024-07-02T12:00:00Z","partition":"order/1","offset":93,"event":"CheckoutStarted","term":2,
    "tookMs":0}]}"#;
const SAGA_RUNNING: &str = r#"{"orderId":"8","attempt":1,"state":"reserving","step":"payment",
    "since":"2024-07-02T12:00:00Z","deadline":"2024-07-02T12:00:10Z",
    "timeline":[{"at":null,"partition":"order/1","offset":94,"event":"no longer kept","term":null,
    "tookMs":0}]}"#;
const SAGA_LIST: &str = r#"[{"orderId":"7","attempt":1,"state":"reserving","step":"payment","since":"2024-07-02T12:00:00Z",
    "deadline":"2024-07-02T12:00:10Z"},{"orderId":"8","attempt":1,"state":"releasing","step":null,
    "since":"2024-07-02T12:00:00Z","deadline":null}]"#;

pub(crate) fn sagas() -> Vec<Route> {
    vec![
        get("/sagas", "List running checkouts", READ_ORDERS, sagas::all).grpc("Sagas/ListSagas").query(SAGAS).response(
            OK,
            "one page of the list",
            SAGA_LIST,
        ),
        get("/sagas/{order}", "Get the steps of an order in all services", READ_ORDERS, sagas::one)
            .grpc("Sagas/GetSaga")
            .response(OK, "the checkout with its steps", SAGA)
            .or(SAGA_RUNNING)
            .refuses(UNKNOWN_ORDER),
    ]
}
