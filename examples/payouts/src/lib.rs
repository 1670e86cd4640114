//! A payout: reserve the money, check the risk, wait for an approval if that is needed, and let the bank transfer it.
//!
//! [`workflow`] has it as one function. [`aggregate`] has the same payout as a state machine, for comparison.
//!
//! ```text
//! cargo run --bin payouts -- up
//! curl localhost:8001/accounts/ada/deposits --json 5000
//! curl localhost:8001/payouts/p1 --json '{"account":"ada","amount":100}'
//! curl localhost:8001/payouts/p2 --json '{"account":"ada","amount":2000}'
//! cargo run --bin payouts -- workflows show payouts p2
//! curl localhost:8001/payouts/p2/review --json '"Approve"'
//! curl localhost:8001/payouts/p2
//! ```
pub mod accounts;
pub mod aggregate;
pub mod outside;
pub mod workflow;

use accounts::Accounts;
use corduroy::prelude::*;
use corduroy_workflows::prelude::*;
use outside::Outside;
use serde::{Deserialize, Serialize};

/// How long a payout waits for its review.
pub const REVIEW_TIME: Duration = Duration::from_hours(48);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Payout {
    pub account: String,
    pub amount: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Risk {
    Low,
    High,
}

/// What a person has decided about a payout with a high risk.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Review {
    Approve,
    Reject,
}

pub fn app() -> App {
    let app = App::new("payouts").service(Accounts).http(accounts::routes()).http(outside::demo_routes());
    let app = app.plugin(Workflows::default().with::<workflow::Payouts>()).http(workflow::routes());
    let app = app.service(aggregate::Sagas).http(aggregate::routes());

    app.node(|node, settings| {
        let outside = Outside(settings.get("outside.url").unwrap_or("http://127.0.0.1:8001/demo".to_owned()));
        aggregate::add_effects(workflow::add_effects(node, &outside), &outside)
    })
}
