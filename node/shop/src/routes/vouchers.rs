//! The routes of vouchers.
use super::{
    OK, PAGE,
    access::{READ_VOUCHERS, WRITE_VOUCHERS},
    get, post,
};
use crate::voucher::http as vouchers;
use corduroy_node::http::Route;

const VOUCHERS: &[(&str, &str)] = &[
    PAGE[0],
    PAGE[1],
    ("customer", "only those of this customer"),
    ("order", "only those earned by this order id"),
    ("redeemed", "`true`: only redeemed ones; `false`: only unredeemed ones"),
];

/// All routes of vouchers.
pub(crate) fn vouchers() -> Vec<Route> {
    vec![
        get("/vouchers", "List vouchers", READ_VOUCHERS, vouchers::list)
            .query(VOUCHERS)
            .json::<Vec<vouchers::VoucherJson>>(OK, "one page of the list"),
        get("/vouchers/{code}", "Get a voucher", READ_VOUCHERS, vouchers::get)
            .json::<vouchers::VoucherJson>(OK, "the voucher")
            .refuses(&["unknown-voucher"]),
        post("/vouchers/{code}/redeem", "Redeem a voucher", WRITE_VOUCHERS, vouchers::redeem)
            .body::<vouchers::Redeem>(r#"{"customerId":"ada","orderId":"8"}"#)
            .json::<vouchers::VoucherJson>(OK, "redeemed")
            .refuses(&["unknown-voucher", "voucher-redeemed", "voucher-expired", "voucher-owner"]),
    ]
}
