//! The routes of customer accounts.
use super::{
    OK, PAGE,
    access::{READ_ACCOUNTS, WRITE_ACCOUNTS},
    get, put,
};
use crate::account::http as account;
use corduroy_node::http::Route;

const EVENTS: &[(&str, &str)] = &[PAGE[0], ("after", "only events after this sequence number")];
const PROFILE: &str = r#"{"displayName":"Ada","contact":"ada@example.com"}"#;

/// All routes of customer accounts.
pub(crate) fn accounts() -> Vec<Route> {
    vec![
        get("/accounts/{customer}", "Get a customer's balance, orders and vouchers", READ_ACCOUNTS, account::find)
            .json::<account::AccountJson<'_>>(OK, "the account; it may lag behind the latest events")
            .refuses(&["unknown-user"]),
        get("/accounts/{customer}/events", "List a customer's events", READ_ACCOUNTS, account::events)
            .query(EVENTS)
            .json::<Vec<account::EventJson>>(
                OK,
                "one page of the list; Corduroy-First has the first available sequence number",
            )
            .refuses(&["unknown-user"]),
        put("/accounts/{customer}/profile", "Set a customer's name and contact", WRITE_ACCOUNTS, account::set_profile)
            .body::<account::Profile>(PROFILE)
            .json::<account::ProfileJson<'_>>(OK, "the updated profile")
            .refuses(&["unknown-user", "rule-violated"]),
    ]
}
