//! The routes of payment: users and their credit, and whether an order is paid.
use super::{
    OK, RULE,
    access::{READ_ORDERS, READ_PAYMENTS, WRITE_PAYMENTS},
    get, post,
};
use crate::{order::http as orders, payment::http as payment, seeds};
use corduroy_node::http::Route;

const CREDIT: &str = r#"{"user_id":"1","credit":10}"#;

/// All routes of payment.
pub(crate) fn payment() -> Vec<Route> {
    vec![
        post("/payment/create_user", "Create a user", WRITE_PAYMENTS, payment::create)
            .grpc("Payments/CreateUser")
            .response(OK, "created", r#"{"user_id":"1"}"#),
        get("/payment/find_user/{user_id}", "Get a user's credit", READ_PAYMENTS, payment::find)
            .grpc("Payments/GetUser")
            .response(OK, "the account", CREDIT)
            .refuses(&["unknown-user"]),
        post("/payment/add_funds/{user_id}/{amount}", "Add credit to a user", WRITE_PAYMENTS, payment::add_funds)
            .grpc("Payments/AddFunds")
            .response(OK, "added", CREDIT)
            .refuses(&["unknown-user", "rule-violated"]),
        post("/payment/pay/{user_id}/{amount}", "Take credit from a user", WRITE_PAYMENTS, payment::pay)
            .grpc("Payments/Pay")
            .response(OK, "paid", CREDIT)
            .refuses(&["unknown-user", "out-of-credit", "rule-violated"]),
        post(
            "/payment/batch_init/{n}/{starting_money}",
            "Create users 0 to n-1, replacing existing ones",
            WRITE_PAYMENTS,
            seeds::users,
        )
        .grpc("Payments/SeedUsers")
        .response(OK, "created", r#"{"msg":"Batch init for users successful"}"#)
        .refuses(RULE),
        get("/payment/checkid/{order_id}", "Get the payment status of an order", READ_ORDERS, orders::payment_status)
            .grpc("Orders/GetOrder")
            .response(OK, "MISSING, PAID, REJECTED or ROLLEDBACK", r#""PAID""#),
    ]
}
