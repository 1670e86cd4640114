//! The routes for monitoring: orders in detail, and recent changes.
use super::{
    OK, ORDERS, VOUCHER_LIST,
    access::{READ_DELIVERIES, READ_ORDERS, READ_PAYMENTS, READ_STOCK, READ_VOUCHERS},
    get,
};
use crate::{
    delivery::http as delivery, order::listing, payment::http as payment, stock::http as stock,
    voucher::http as vouchers,
};
use corduroy_node::{
    access::RouteAccess,
    http::{Answer, HttpCall, Problem, Route},
};
use std::sync::Arc;

const LIMIT: &[(&str, &str)] = &[("limit", "maximum number of rows, up to 100")];
const DETAILS: &str = r#"[{"orderId":"7","orderRef":"OS000001-ORD","customerId":"ada","kind":"value","status":"confirmed",
    "attempt":0,"lastRefusal":null,"lines":[],"total":"178.50","netTotal":"150.00","vatRate":1900,"grandTotal":"178.50",
    "orderDate":"2024-07-01T12:00:00Z","deliverySent":true,"deliveredAt":"2024-07-02T12:00:00Z",
    "vouchers":[{"code":"ABCD","strategy":"Order.Large-Delivered-Five-Euro","value":"5.00"}]},
    {"orderId":"8","orderRef":"OS000002-ORD","customerId":"ada","kind":"items","status":"open","attempt":1,
    "lastRefusal":{"reason":"out-of-stock","step":"stock","itemId":"3","requested":2,"available":1},
    "lines":[{"itemId":"3","quantity":2,"price":"0.10"},{"itemId":"4","quantity":1,"price":null}],"total":null,
    "netTotal":null,"vatRate":null,"grandTotal":null,"orderDate":"2024-07-01T12:00:00Z","deliverySent":false,
    "deliveredAt":null,"vouchers":[]},
    {"orderId":"9","orderRef":"OS000003-ORD","customerId":"ada","kind":"items","status":"open","attempt":1,
    "lastRefusal":{"reason":"account-missing","step":"payment"},"lines":[],"total":"0.20","netTotal":null,"vatRate":null,
    "grandTotal":"0.20","orderDate":"2024-07-01T12:00:00Z","deliverySent":false,"deliveredAt":null,"vouchers":[]}]"#;
const DELIVERIES: &str = r#"[{"orderId":"7","customerId":"ada","day":"2024-07-02","state":"scheduled"}]"#;
const ITEMS: &str = r#"[{"item_id":"3","stock":5,"held":1,"sold":4,"price":10}]"#;
const USERS: &str = r#"[{"user_id":"1","credit":10,"held":0,"spent":5}]"#;

/// All routes for monitoring.
pub(crate) fn monitoring() -> Vec<Route> {
    vec![
        get("/orders/detail", "List orders with all details", READ_ORDERS, listing::in_detail)
            .grpc("Orders/ListOrders")
            .query(ORDERS)
            .response(OK, "one page of the list", DETAILS),
        latest("/orders/latest", "List recently changed orders", READ_ORDERS, listing::latest, DETAILS),
        latest("/vouchers/latest", "List recently changed vouchers", READ_VOUCHERS, vouchers::latest, VOUCHER_LIST),
        latest("/stock/latest", "List recently changed items", READ_STOCK, stock::latest, ITEMS),
        latest("/payment/latest", "List recently changed users", READ_PAYMENTS, payment::latest, USERS),
        latest("/deliveries/latest", "List recently changed deliveries", READ_DELIVERIES, delivery::latest, DELIVERIES),
    ]
}

/// A route for a list of recent changes. `rows`: an example of the list.
fn latest<F>(
    path: &'static str,
    summary: &'static str,
    access: RouteAccess,
    handler: impl Fn(Arc<HttpCall>) -> F + Send + Sync + 'static,
    rows: &'static str,
) -> Route
where
    F: Future<Output = Result<Answer, Problem>> + Send + 'static,
{
    get(path, summary, access, handler).query(LIMIT).response(OK, "latest first", rows)
}
