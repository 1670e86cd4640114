//! The shop with its own voucher strategies:
//!
//! ```text
//! cargo run --example strategies -- up
//! ```
use corduroy_shop::{
    Shop,
    voucher::rules::{Strategy, Verdict},
};
use corduroy_shop_proto::voucher::{Facts, Kind};
use std::process::ExitCode;

/// Each strategy decides on every delivered order, independently of the others.
const STRATEGIES: [Strategy; 2] = [
    Strategy { name: "Every-Order-Ten-Percent", decide: ten_percent },
    Strategy { name: "Known-Customer-One-Euro", decide: one_euro_for_known_customer },
];

fn ten_percent(_: &Facts) -> Verdict {
    Verdict::Voucher(Kind::Relative, 1_000)
}

/// The customer may become known later. The strategy is asked again after the pauses of `voucher.retry`, and then the
/// order becomes a dead letter.
fn one_euro_for_known_customer(order: &Facts) -> Verdict {
    if order.customer.is_empty() { Verdict::Later } else { Verdict::Voucher(Kind::Absolute, 100) }
}

fn main() -> ExitCode {
    let shop = Shop { configure: Some(|config| config.settings.voucher_strategies = STRATEGIES.into()) };
    corduroy::App::new("strategies").plugin(shop).main()
}
