//! The routes of payment: users and their credit, and whether an order is paid.
use super::{
    OK, RULE,
    access::{READ_ORDERS, READ_PAYMENTS, WRITE_PAYMENTS},
    get, post,
};
use crate::{order::http as orders, payment::http as payment, seeds};
use corduroy_node::http::Route;

/// All routes of payment.
pub(crate) fn payment() -> Vec<Route> {
    vec![
        post("/payment/create_user", "Create a user", WRITE_PAYMENTS, payment::create)
            .json::<payment::NewUser>(OK, "created"),
        get("/payment/find_user/{user_id}", "Get a user's credit", READ_PAYMENTS, payment::find)
            .json::<payment::Credit>(OK, "the account")
            .refuses(&["unknown-user"]),
        post("/payment/add_funds/{user_id}/{amount}", "Add credit to a user", WRITE_PAYMENTS, payment::add_funds)
            .json::<payment::Credit>(OK, "added")
            .refuses(&["unknown-user", "rule-violated"]),
        post("/payment/pay/{user_id}/{amount}", "Take credit from a user", WRITE_PAYMENTS, payment::pay)
            .json::<payment::Credit>(OK, "paid")
            .refuses(&["unknown-user", "out-of-credit", "rule-violated"]),
        post(
            "/payment/batch_init/{n}/{starting_money}",
            "Create users 0 to n-1, replacing existing ones",
            WRITE_PAYMENTS,
            seeds::users,
        )
        .json::<seeds::Confirmation>(OK, "created")
        .refuses(RULE),
        get("/payment/checkid/{order_id}", "Get the payment status of an order", READ_ORDERS, orders::payment_status)
            .json::<String>(OK, "MISSING, PAID, REJECTED or ROLLEDBACK"),
    ]
}
