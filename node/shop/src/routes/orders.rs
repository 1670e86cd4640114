//! The routes of orders.
use super::{
    CREATED, OK, ORDERS, PAGE, RULE, UNKNOWN_ORDER,
    access::{READ_ORDERS, WRITE_ORDERS},
    delete, get, post,
};
use crate::{
    order::{
        delivering, http as orders,
        json::{Detail, FindResponse, OrderAmounts, OrderWithTotals, Summary},
        listing,
        placing::{self, Wrapped},
    },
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
const ENVELOPE: &str = r#"{"data":{"id":"a-key","order":{"orderId":"7","customerId":"ada","totalPrice":20,
    "totalQuantity":2,"items":[{"productId":"3","price":10,"quantity":2}]}}}"#;

/// Routes that build an order line by line, and check it out.
pub(crate) fn line_routes() -> Vec<Route> {
    vec![
        post("/orders/create/{user_id}", "Create an order without lines", WRITE_ORDERS, orders::create)
            .json::<orders::NewOrder>(OK, "created"),
        post(
            "/orders/batch_init/{n}/{n_items}/{n_users}/{item_price}",
            "Create orders 0 to n-1, replacing existing ones",
            WRITE_ORDERS,
            seeds::orders,
        )
        .json::<seeds::Confirmation>(OK, "created")
        .refuses(&["order-busy", "rule-violated"]),
        get("/orders/find/{order_id}", "Get an order", READ_ORDERS, orders::find)
            .json::<FindResponse<'_>>(OK, "the order")
            .refuses(UNKNOWN_ORDER),
        post("/orders/addItem/{order_id}/{item_id}", "Add one piece of an item", WRITE_ORDERS, orders::add_item)
            .json::<orders::LineChange<'_>>(OK, "added")
            .refuses(LINE_ERRORS),
        post(
            "/orders/addItem/{order_id}/{item_id}/{quantity}",
            "Add several pieces of an item",
            WRITE_ORDERS,
            orders::add_item,
        )
        .json::<orders::LineChange<'_>>(OK, "added")
        .refuses(LINE_ERRORS),
        delete(
            "/orders/removeItem/{order_id}/{item_id}",
            "Remove the latest line of an item",
            WRITE_ORDERS,
            orders::remove_item,
        )
        .json::<orders::LineChange<'_>>(OK, "removed")
        .refuses(LINE_ERRORS),
        post(
            "/orders/checkout/{order_id}",
            "Pay an order and take its items from stock",
            WRITE_ORDERS,
            orders::checkout,
        )
        .json::<orders::CheckoutResponse<'_>>(OK, "paid")
        .response(StatusCode::ACCEPTED, "started, because of `Prefer: respond-async`")
        .refuses(CHECKOUT_ERRORS),
        post(
            "/orders/cancel/{order}",
            "Cancel an unpaid order for items, or an undelivered order for an amount",
            WRITE_ORDERS,
            orders::cancel,
        )
        .json::<Detail<'_>>(OK, "cancelled")
        .refuses(&["unknown-order", "order-closed"]),
    ]
}

/// Routes that list orders, place complete ones, and deliver them.
pub(crate) fn order_routes() -> Vec<Route> {
    vec![
        get("/orders", "List orders", READ_ORDERS, listing::all)
            .query(ORDERS)
            .json::<Vec<Summary<'_>>>(OK, "one page of the list"),
        post("/orders", "Place an order for items. The checkout sets their prices", WRITE_ORDERS, placing::items)
            .body::<placing::ItemsRequest>(r#"{"customerRef":"ada","orderItems":[{"productId":"3","quantity":2}]}"#)
            .json::<Summary<'_>>(CREATED, "placed")
            .refuses(RULE),
        get(
            "/orders/customer/{customer_ref}",
            "List the orders of a customer, ignoring case",
            READ_ORDERS,
            listing::of_customer,
        )
        .query(&PAGE)
        .json::<Vec<Summary<'_>>>(OK, "one page of the list"),
        get("/orders/{order_ref}", "Get the summary of an order", READ_ORDERS, listing::summary)
            .json::<Summary<'_>>(OK, "the order")
            .refuses(UNKNOWN_ORDER),
        get("/orders/detail/{order}", "Get all details of an order", READ_ORDERS, orders::detail)
            .json::<Detail<'_>>(OK, "the order")
            .refuses(UNKNOWN_ORDER),
        post("/orders/value", "Place a paid order for an amount. Default: 150.00", WRITE_ORDERS, placing::value)
            .body::<placing::ValueRequest>(
                r#"{"netTotal":"150.00","customerId":"ada","orderDate":"2024-07-01T12:00:00Z"}"#,
            )
            .json::<OrderAmounts<'_>>(CREATED, "placed and confirmed")
            .refuses(RULE),
        post("/orders/deliver/{order}", "Mark a confirmed order as delivered", WRITE_ORDERS, delivering::deliver)
            .json::<OrderAmounts<'_>>(OK, "delivered")
            .refuses(&["unknown-order", "not-deliverable"]),
        post("/orders/deliver-next", "Mark the oldest undelivered order as delivered", WRITE_ORDERS, delivering::next)
            .json::<OrderAmounts<'_>>(OK, "delivered")
            .refuses(&["no-undelivered-order"]),
        get("/order/{id}", "Get an order with its totals", READ_ORDERS, placing::with_totals)
            .json::<Wrapped<Wrapped<OrderWithTotals>>>(OK, "the order")
            .refuses(UNKNOWN_ORDER),
        post("/order", "Place an order with prices and start its checkout", WRITE_ORDERS, placing::envelope)
            .body::<placing::EnvelopeRequest>(ENVELOPE)
            .json::<placing::Envelope>(OK, "placed; the checkout has started")
            .refuses(&["id-conflict", "rule-violated"]),
    ]
}
