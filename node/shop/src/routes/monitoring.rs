//! The routes for monitoring: orders in detail, and recent changes.
use super::{
    OK, ORDERS,
    access::{READ_DELIVERIES, READ_ORDERS, READ_PAYMENTS, READ_STOCK, READ_VOUCHERS},
    get,
};
use crate::{
    delivery::http as delivery,
    order::{json::Detail, listing},
    payment::http as payment,
    stock::http as stock,
    voucher::http as vouchers,
};
use corduroy_node::http::Route;

const LIMIT: &[(&str, &str)] = &[("limit", "maximum number of rows, up to 100")];

/// All routes for monitoring.
pub(crate) fn monitoring() -> Vec<Route> {
    vec![
        get("/orders/detail", "List orders with all details", READ_ORDERS, listing::in_detail)
            .query(ORDERS)
            .json::<Vec<Detail<'_>>>(OK, "one page of the list"),
        get("/orders/latest", "List recently changed orders", READ_ORDERS, listing::latest)
            .query(LIMIT)
            .json::<Vec<Detail<'_>>>(OK, "latest first"),
        get("/vouchers/latest", "List recently changed vouchers", READ_VOUCHERS, vouchers::latest)
            .query(LIMIT)
            .json::<Vec<vouchers::VoucherJson>>(OK, "latest first"),
        get("/stock/latest", "List recently changed items", READ_STOCK, stock::latest)
            .query(LIMIT)
            .json::<Vec<stock::ItemRow>>(OK, "latest first"),
        get("/payment/latest", "List recently changed users", READ_PAYMENTS, payment::latest).query(LIMIT).json::<Vec<
            payment::UserRow,
        >>(
            OK,
            "latest first",
        ),
        get("/deliveries/latest", "List recently changed deliveries", READ_DELIVERIES, delivery::latest)
            .query(LIMIT)
            .json::<Vec<delivery::DeliveryJson>>(OK, "latest first"),
    ]
}
