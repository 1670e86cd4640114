//! A node of the shop with its own voucher strategies. Start three of them for a cluster:
//!
//! ```text
//! cargo run --example strategies -- CONFIG ID DATA      e.g. cluster.toml 1 data/node-1
//! ```
use corduroy_node::{
    Node,
    config::{Flags, Sources},
    observe::{LogFormat, logs},
};
use corduroy_proto::voucher::{Facts, Kind};
use corduroy_shop::{
    voucher::rules::{Strategy, Verdict},
    with_services,
};
use std::error::Error;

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

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [file, id, data] =
        std::env::args().skip(1).collect::<Vec<_>>().try_into().map_err(|_| "usage: strategies CONFIG ID DATA")?;
    let flags =
        Flags { node_id: Some(id.parse()?), data: Some(data.into()), insecure_dev: Some(true), ..Flags::default() };
    let (config, mut shop) =
        corduroy_shop::config::load(&Sources { file: Some(file.into()), flags, ..Sources::default() })?;
    logs::init(LogFormat::Auto, logs::DEFAULT_FILTER, config.log_file.as_ref())?;
    shop.settings.voucher_strategies = STRATEGIES.into();
    let builder = with_services(Node::builder(), &shop);
    Ok(builder.config(config).run().await?)
}
