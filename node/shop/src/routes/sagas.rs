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

pub(crate) fn sagas() -> Vec<Route> {
    vec![
        get("/sagas", "List running checkouts", READ_ORDERS, sagas::all)
            .query(SAGAS)
            .json::<Vec<sagas::Saga>>(OK, "one page of the list"),
        get("/sagas/{order}", "Get the checkout of an order", READ_ORDERS, sagas::one)
            .json::<sagas::Saga>(OK, "its state, and the service that it waits for")
            .refuses(UNKNOWN_ORDER),
    ]
}
