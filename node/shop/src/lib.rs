//! The services of the demo shop, one folder per service. Together they reimplement the features and HTTP APIs of five existing
//! applications, the reference systems (`tests/shop/coverage.md`).
//!
//! ```text
//!   order ──CheckoutStarted──▶ payment ──held──▶ order ──StockRequested──▶ stock ──held──▶ order ──▶ OrderConfirmed
//!                                                                                          └─ or DeliveryRequested ──▶ delivery
//! ```
//!
//! The checkout saga is the order itself: there is no coordinator. Each arrow is an event that a partition reads by its
//! cursor. Beside the saga, `activity` counts what happens to orders, `account` keeps the history of each customer,
//! `voucher` rewards large orders, and `campaign` keeps marketing campaigns.
//!
//! In the folder of a service:
//!
//! - `rules`: what the service decides. Pure: no tasks, clocks, disks, networks or HTTP (`tests/repository/tidy.rs` checks it).
//! - `http`: its routes and their handlers.
//! - `page`: its page in the console. `command`: its subcommand.
//!
//! `routes` puts all HTTP routes together. `notifications` sends messages about orders to browsers, and `sagas` shows checkouts.
//! `demo` runs the shop under load. What each service promises is in
//! `node/shop/README.md`.

pub mod account;
pub mod activity;
pub mod campaign;
pub mod delivery;
pub mod order;
pub mod payment;
pub mod stock;
pub mod voucher;

mod notifications;
mod sagas;

mod automation;
mod latest;
mod seeds;

mod pages;
mod problems;
mod routes;

mod dates;
mod ids;
mod money;
mod terminal;

pub mod config;
mod demo;
pub mod measure;
pub mod settings;

#[cfg(feature = "testing")]
pub mod testing;
#[cfg(test)]
mod tests;

pub use config::ShopConfig;

use account::rules::Account;
use activity::rules::Activity;
use campaign::rules::Campaign;
use corduroy::{App, Builder, Plugin, cli::Requests};
use corduroy_webhooks::Webhooks;
use delivery::rules::Delivery;
// Only `main.rs` uses it. `cargo test` does not build that file, and would report an unused dependency.
use mimalloc as _;
use order::rules::Order;
use payment::rules::Payment;
use stock::rules::Stock;
use voucher::rules::Voucher;

/// The program `shop`.
pub fn app() -> App {
    let checkout = [
        "U=$({program} payment create-user | awk '{print $2}') && {program} payment add-funds $U 200.00",
        "I=$({program} stock create 50.00 | awk '{print $2}') && {program} stock add $I 10",
        "O=$({program} order place $U $I=3 | awk '/orderRef/ {print $2}') && {program} order checkout $O",
    ];
    let kill = [
        "kill -9 {pid}",
        "O=$({program} order place $U $I=1 | awk '/orderRef/ {print $2}') && {program} order checkout $O",
        "{program} status",
    ];

    App::new("shop")
        .about("A demo shop whose services run on a replicated event log.")
        .plugin(Shop::default())
        .suggest("Check out an order. That charges the user and takes the items from stock, or does neither", &checkout)
        .suggest("See its steps in all services", &["{program} why $O"])
        .suggest("Kill a node. The next checkout works all the same", &kill)
}

/// Adds the shop to a program: its services, routes, pages and commands, and webhooks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shop {
    /// Changes the configuration after it is read, for example to add voucher strategies.
    pub configure: Option<fn(&mut ShopConfig)>,
}

impl Plugin for Shop {
    fn add_to(self, app: App) -> App {
        const SHOP: &str = "Shop";
        app.node(move |node, settings| {
            let mut config = ShopConfig::read(settings);
            self.configure.into_iter().for_each(|configure| configure(&mut config));
            with_services(node, &config)
        })
        .people()
        .command(SHOP, "demo", demo::run)
        .command(SHOP, "order", Requests::<order::command::Command>::run)
        .command(SHOP, "payment", Requests::<payment::command::Command>::run)
        .command(SHOP, "stock", Requests::<stock::command::Command>::run)
        .command(SHOP, "voucher", Requests::<voucher::command::Command>::run)
        .command(SHOP, "account", Requests::<account::command::Command>::run)
        .command(SHOP, "campaign", Requests::<campaign::command::Command>::run)
        .command(SHOP, "saga", Requests::<sagas::command::Command>::run)
        .plugin(webhooks())
    }
}

fn webhooks() -> Webhooks {
    Webhooks::default().format(order::webhook::ORDER_UPDATE)
}

/// Adds all services of the shop to a node, with their HTTP routes and console pages.
pub fn with_services(node: Builder, config: &ShopConfig) -> Builder {
    let settings = &config.settings;
    node.service_with(Order::new(settings.clone()), config.partitions)
        .service_with(Payment, config.payment_partitions)
        .service_with(Stock, config.stock_partitions)
        .service_with(Delivery::new(settings.clone()), config.delivery_partitions)
        .service_with(Voucher::new(settings.clone()), config.voucher_partitions)
        .service_with(Activity::new(settings.clone()), config.activity_partitions)
        .service_with(Account, config.account_partitions)
        .service_with(Campaign, config.campaign_partitions)
        .people()
        .http(routes::routes(config))
        .pages(pages::pages())
        .problems(problems::KINDS)
        .key_lookup(async |orders, name| order::lookup::order_id(&orders, "key", &name).await)
}
