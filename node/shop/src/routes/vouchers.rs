//! The routes of vouchers.
use super::{
    OK, PAGE, VOUCHER_LIST,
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
const VOUCHER: &str = r#"{"code":"0001V4Q8X2ZJ7C5D9N3M","orderId":"7",
    "strategy":"Order.Large-Delivered-Five-Euro","kind":"absolute","value":"5.00","customerId":"ada",
    "createdAt":"2024-07-02T12:00:00Z","expiresAt":null,"redeemed":false,"redeemedAt":null}"#;
const REDEEMED: &str = r#"{"code":"0001V4Q8X2ZJ7C5D9N3M","orderId":"7",
    "strategy":"Order.Large-Delivered-Five-Euro","kind":"absolute","value":"5.00","customerId":"ada",
    "createdAt":"2024-07-02T12:00:00Z","expiresAt":"2024-08-01T12:00:00Z","redeemed":true,
    "redeemedAt":"2024-07-03T12:00:00Z"}"#;

/// All routes of vouchers.
pub(crate) fn vouchers() -> Vec<Route> {
    vec![
        get("/vouchers", "List vouchers", READ_VOUCHERS, vouchers::list)
            .grpc("Vouchers/ListVouchers")
            .query(VOUCHERS)
            .response(OK, "one page of the list", VOUCHER_LIST),
        get("/vouchers/{code}", "Get a voucher", READ_VOUCHERS, vouchers::get)
            .grpc("Vouchers/GetVoucher")
            .response(OK, "the voucher", VOUCHER)
            .or(REDEEMED)
            .refuses(&["unknown-voucher"]),
        post("/vouchers/{code}/redeem", "Redeem a voucher", WRITE_VOUCHERS, vouchers::redeem)
            .grpc("Vouchers/RedeemVoucher")
            .body(r#"{"customerId":"ada","orderId":"8"}"#)
            .response(OK, "redeemed", REDEEMED)
            .or(VOUCHER)
            .refuses(&["unknown-voucher", "voucher-redeemed", "voucher-expired", "voucher-owner"]),
    ]
}
