//! The routes of customer accounts.
use super::{
    OK, PAGE,
    access::{READ_ACCOUNTS, WRITE_ACCOUNTS},
    get, put,
};
use crate::account::http as account;
use corduroy_node::http::Route;

const EVENTS: &[(&str, &str)] = &[PAGE[0], ("after", "only events after this sequence number")];
const ACCOUNT: &str = r#"{"customerId":"ada","balance":10,"orders":[{"id":"7","ref":"OS000001-ORD",
    "status":"confirmed","total":20},{"id":"8","ref":null,"status":"open","total":0}],"vouchers":[{"code":"ABCD","value":"5.00","redeemed":false}],"seq":12}"#;
const CUSTOMER_EVENTS: &str = r#"[{"customerId":"ada","seq":1,"at":"2024-07-01T12:00:00Z",
    "source":{"topic":"order","partition":2,"offset":17},"event":"OrderPlaced",
    "subjects":["ORDER_CREATE","ORDER_PLACED_SUCCESS"],"orderId":"7","balance":null},{"customerId":"ada","seq":2,
    "at":"2024-07-01T12:00:01Z","source":null,"event":"ProfileChanged","subjects":[],"orderId":null,"balance":10}]"#;
const PROFILE: &str = r#"{"displayName":"Ada","contact":"ada@example.com"}"#;
const PROFILE_REPLY: &str = r#"{"customerId":"ada","displayName":"Ada","contact":"ada@example.com"}"#;
const NO_PROFILE: &str = r#"{"customerId":"ada","displayName":null,"contact":null}"#;

/// All routes of customer accounts.
pub(crate) fn accounts() -> Vec<Route> {
    vec![
        get("/accounts/{customer}", "Get a customer's balance, orders and vouchers", READ_ACCOUNTS, account::find)
            .grpc("Accounts/GetAccount")
            .response(OK, "the account; it may lag behind the latest events", ACCOUNT)
            .refuses(&["unknown-user"]),
        get("/accounts/{customer}/events", "List a customer's events", READ_ACCOUNTS, account::events)
            .grpc("Accounts/ListCustomerEvents")
            .query(EVENTS)
            .response(
                OK,
                "one page of the list; Corduroy-First has the first available sequence number",
                CUSTOMER_EVENTS,
            )
            .refuses(&["unknown-user"]),
        put("/accounts/{customer}/profile", "Set a customer's name and contact", WRITE_ACCOUNTS, account::set_profile)
            .grpc("Accounts/SetProfile")
            .body(PROFILE)
            .response(OK, "the updated profile", PROFILE_REPLY)
            .or(NO_PROFILE)
            .refuses(&["unknown-user", "rule-violated"]),
    ]
}
