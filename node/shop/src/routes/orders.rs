//! The routes of orders.
use super::{
    CREATED, OK, ORDERS, PAGE, RULE, UNKNOWN_ORDER,
    access::{READ_ORDERS, WRITE_ORDERS},
    delete, get, post,
};
use crate::{
    order::{delivering, http as orders, listing, placing},
    seeds,
};
use axum::http::StatusCode;
use corduroy_node::http::Route;

/// Errors of requests that change lines.
const LINE_ERRORS: &[&str] = &["unknown-order", "unknown-item", "order-busy", "order-closed", "rule-violated"];
const CHECKOUT_ERRORS: &[&str] = &[
    "unknown-order",
    "out-of-stock",
    "out-of-credit",
    "account-missing",
    "item-missing",
    "price-changed",
    "no-delivery-slot",
    "checkout-timeout",
    "checkout-cancelled",
    "order-busy",
    "order-closed",
    "rule-violated",
];
const CHANGED_LINE: &str = r#"{"order_id":"7","item_id":"3","quantity":2,"total_cost":20}"#;
const SUMMARY: &str = r#"{"orderRef":"OS000001-ORD","customerRef":"ada","numberOfItems":2,"statusName":"New"}"#;
const SUMMARIES: &str = r#"[{"orderRef":"OS000001-ORD","customerRef":"ada","numberOfItems":2,"statusName":"New"}]"#;
const VALUED: &str = r#"{"orderId":"7","orderRef":"OS000001-ORD","netTotal":"150.00","vatRate":1900,
    "grandTotal":"178.50","deliverySent":false,"orderDate":"2024-07-01T12:00:00Z"}"#;
const DELIVERED: &str = r#"{"orderId":"8","orderRef":"OS000002-ORD","netTotal":null,"vatRate":null,
    "grandTotal":"0.20","deliverySent":true,"orderDate":"2024-07-01T12:00:00Z"}"#;
const DETAIL: &str = r#"{"orderId":"7","orderRef":"OS000001-ORD","customerId":"ada","kind":"items","status":"open",
    "attempt":1,"lastRefusal":{"reason":"out-of-stock","step":"stock","itemId":"3","requested":2,"available":1},
    "lines":[{"itemId":"3","quantity":2,"price":"0.10"}],"total":"0.20","netTotal":null,"vatRate":null,
    "grandTotal":"0.20","orderDate":"2024-07-01T12:00:00Z","deliverySent":false,"deliveredAt":null,"vouchers":[]}"#;
const DETAIL_UNPRICED: &str = r#"{"orderId":"8","orderRef":"OS000002-ORD","customerId":"ada","kind":"items",
    "status":"cancelled","attempt":1,"lastRefusal":{"reason":"account-missing","step":"payment","requested":20,
    "available":0},"lines":[{"itemId":"3","quantity":2,"price":null}],"total":null,"netTotal":null,"vatRate":null,
    "grandTotal":null,"orderDate":"2024-07-01T12:00:00Z","deliverySent":false,"deliveredAt":null,"vouchers":[]}"#;
const DETAIL_VALUE: &str = r#"{"orderId":"9","orderRef":"OS000003-ORD","customerId":"ada","kind":"value",
    "status":"delivered","attempt":0,"lastRefusal":null,"lines":[],"total":"178.50","netTotal":"150.00",
    "vatRate":1900,"grandTotal":"178.50","orderDate":"2024-07-01T12:00:00Z","deliverySent":true,
    "deliveredAt":"2024-07-02T12:00:00Z",
    "vouchers":[{"code":"ABCD","strategy":"Order.Large-Delivered-Five-Euro","value":"5.00"}]}"#;
const LEDGER: &str = r#"{"id":"a-key","order":{"orderId":"7","customerId":"ada","totalPrice":20,"totalQuantity":2,
    "items":[{"productId":"3","price":10,"quantity":2}],"status":"PENDING"}}"#;
const ENVELOPE: &str = r#"{"data":{"id":"a-key","order":{"orderId":"7","customerId":"ada","totalPrice":20,
    "totalQuantity":2,"items":[{"productId":"3","price":10,"quantity":2}]}}}"#;
const LEDGER_TOTALS: &str = r#"{"order":{"order":{"orderId":"7","customerId":"ada","totalPrice":20,"totalQuantity":3,
    "items":[{"productId":"3","price":10,"quantity":2},{"productId":"4","price":null,"quantity":1}],
    "status":"PENDING"}}}"#;
const CHECKED_OUT: &str =
    r#"{"order_id":"7","paid":true,"status":"completed","total_cost":20,"attempt":1,"alreadyPaid":false}"#;
const FOUND: &str =
    r#"{"order_id":"7","paid":false,"items":[["3",2]],"user_id":"1","total_cost":20,"status":"pending"}"#;

/// Routes that build an order line by line, and check it out.
pub(crate) fn line_routes() -> Vec<Route> {
    vec![
        post("/orders/create/{user_id}", "Create an order without lines", WRITE_ORDERS, orders::create)
            .grpc("Orders/CreateOrder")
            .response(OK, "created", r#"{"order_id":"7"}"#),
        post(
            "/orders/batch_init/{n}/{n_items}/{n_users}/{item_price}",
            "Create orders 0 to n-1, replacing existing ones",
            WRITE_ORDERS,
            seeds::orders,
        )
        .grpc("Orders/SeedOrders")
        .response(OK, "created", r#"{"msg":"Batch init for orders successful"}"#)
        .refuses(&["order-busy", "rule-violated"]),
        get("/orders/find/{order_id}", "Get an order", READ_ORDERS, orders::find)
            .grpc("Orders/GetOrder")
            .response(OK, "the order", FOUND)
            .refuses(UNKNOWN_ORDER),
        post("/orders/addItem/{order_id}/{item_id}", "Add one piece of an item", WRITE_ORDERS, orders::add_item)
            .grpc("Orders/AddLine")
            .response(OK, "added", CHANGED_LINE)
            .refuses(LINE_ERRORS),
        post(
            "/orders/addItem/{order_id}/{item_id}/{quantity}",
            "Add several pieces of an item",
            WRITE_ORDERS,
            orders::add_item,
        )
        .grpc("Orders/AddLine")
        .response(OK, "added", CHANGED_LINE)
        .refuses(LINE_ERRORS),
        delete(
            "/orders/removeItem/{order_id}/{item_id}",
            "Remove the latest line of an item",
            WRITE_ORDERS,
            orders::remove_item,
        )
        .grpc("Orders/RemoveLine")
        .response(OK, "removed", CHANGED_LINE)
        .refuses(LINE_ERRORS),
        post(
            "/orders/checkout/{order_id}",
            "Pay an order and take its items from stock",
            WRITE_ORDERS,
            orders::checkout,
        )
        .grpc("Orders/Checkout")
        .response(OK, "paid", CHECKED_OUT)
        .response(StatusCode::ACCEPTED, "started, because of `Prefer: respond-async`", "")
        .refuses(CHECKOUT_ERRORS),
        post(
            "/orders/cancel/{order}",
            "Cancel an unpaid order for items, or an undelivered order for an amount",
            WRITE_ORDERS,
            orders::cancel,
        )
        .grpc("Orders/CancelOrder")
        .response(OK, "cancelled", DETAIL)
        .or(DETAIL_UNPRICED)
        .or(DETAIL_VALUE)
        .refuses(&["unknown-order", "order-closed"]),
    ]
}

/// Routes that list orders, place complete ones, and deliver them.
pub(crate) fn order_routes() -> Vec<Route> {
    vec![
        get("/orders", "List orders", READ_ORDERS, listing::all).grpc("Orders/ListOrders").query(ORDERS).response(
            OK,
            "one page of the list",
            SUMMARIES,
        ),
        post("/orders", "Place an order for items. The checkout sets their prices", WRITE_ORDERS, placing::items)
            .grpc("Orders/CreateOrder")
            .body(r#"{"customerRef":"ada","orderItems":[{"productId":"3","quantity":2}]}"#)
            .response(CREATED, "placed", SUMMARY)
            .refuses(RULE),
        get(
            "/orders/customer/{customer_ref}",
            "List the orders of a customer, ignoring case",
            READ_ORDERS,
            listing::of_customer,
        )
        .grpc("Orders/ListOrders")
        .query(&PAGE)
        .response(OK, "one page of the list", SUMMARIES),
        get("/orders/{order_ref}", "Get the summary of an order", READ_ORDERS, listing::summary)
            .grpc("Orders/GetOrder")
            .response(OK, "the order", SUMMARY)
            .refuses(UNKNOWN_ORDER),
        get("/orders/detail/{order}", "Get all details of an order", READ_ORDERS, orders::detail)
            .grpc("Orders/GetOrder")
            .response(OK, "the order", DETAIL)
            .or(DETAIL_UNPRICED)
            .or(DETAIL_VALUE)
            .refuses(UNKNOWN_ORDER),
        post("/orders/value", "Place a paid order for an amount. Default: 150.00", WRITE_ORDERS, placing::value)
            .grpc("Orders/CreateValueOrder")
            .body(r#"{"netTotal":"150.00","customerId":"ada","orderDate":"2024-07-01T12:00:00Z"}"#)
            .response(CREATED, "placed and confirmed", VALUED)
            .refuses(RULE),
        post("/orders/deliver/{order}", "Mark a confirmed order as delivered", WRITE_ORDERS, delivering::deliver)
            .grpc("Orders/DeliverOrder")
            .response(OK, "delivered", VALUED)
            .or(DELIVERED)
            .refuses(&["unknown-order", "not-deliverable"]),
        post("/orders/deliver-next", "Mark the oldest undelivered order as delivered", WRITE_ORDERS, delivering::next)
            .grpc("Orders/DeliverNextOrder")
            .response(OK, "delivered", VALUED)
            .or(DELIVERED)
            .refuses(&["no-undelivered-order"]),
        get("/order/{id}", "Get an order with its totals", READ_ORDERS, placing::with_totals)
            .grpc("Orders/GetOrder")
            .response(OK, "the order", LEDGER_TOTALS)
            .refuses(UNKNOWN_ORDER),
        post("/order", "Place an order with prices and start its checkout", WRITE_ORDERS, placing::envelope)
            .grpc("Orders/PlaceOrder")
            .body(ENVELOPE)
            .response(OK, "placed; the checkout has started", LEDGER)
            .refuses(&["id-conflict", "rule-violated"]),
    ]
}
