//! The services of the demo shop, one folder per service. Together they cover the features of the reference systems
//! (`docs/coverage.md`).
//!
//! ```text
//!   order ──CheckoutStarted──▶ payment ──held──▶ order ──StockRequested──▶ stock ──held──▶ order ──▶ OrderConfirmed
//!                                                                                          └─ or DeliveryRequested ──▶ delivery
//! ```
//!
//! The checkout saga is the order itself: there is no coordinator. Each arrow is an event that a partition reads by its
//! cursor. Beside the saga, `activity` counts what happens to orders, `account` keeps the history of each customer,
//! `voucher` rewards large orders, `campaign` keeps marketing campaigns, and `webhook` calls URLs for events.
//!
//! In the folder of a service:
//!
//! - `rules`: what it decides. Pure: no tasks, clocks, disks, networks or HTTP (`tests/tests/tidy.rs` checks it).
//! - `http`, `grpc`: how a request is read and answered. Both call the same functions.
//! - `page`: its page in the console.
//!
//! `routes` lists every HTTP route. `streams` sends events and notifications to clients. `operations` is for operators
//! of any service: dead letters, timers, sagas. What each service promises is in `docs/services.md`.

pub mod account;
pub mod activity;
pub mod campaign;
pub mod delivery;
pub mod order;
pub mod payment;
pub mod stock;
pub mod voucher;
pub mod webhook;

mod operations;
mod streams;

mod automation;
mod latest;
mod seeds;

mod grpc;
mod pages;
mod routes;

mod dates;
mod ids;
mod money;

pub mod config;
pub mod settings;

#[cfg(feature = "testing")]
pub mod testing;
#[cfg(test)]
mod tests;

pub use config::ShopConfig;

use account::rules::Account;
use activity::rules::Activity;
use campaign::rules::Campaign;
use corduroy_node::{Builder, console, http::HandlerState, service::Service as _};
use delivery::rules::Delivery;
use order::rules::Order;
use payment::rules::Payment;
use std::sync::Arc;
use stock::rules::Stock;
use voucher::rules::Voucher;
use webhook::rules::Webhook;

/// Adds all services of the shop to a node, with their HTTP routes, gRPC methods and console pages.
pub fn with_services(builder: Builder, config: &ShopConfig) -> Builder {
    let (settings, shop, webhook) = (&config.settings, config.clone(), config.webhook.clone());
    let grpc_webhook = webhook.clone();
    // HTTP and gRPC share the offsets that this node has answered from, and the subscribers to refused orders.
    let served = Arc::new(HandlerState::default().with(streams::RefusedOrders::default()));
    let grpc_served = served.clone();
    let builder = config.max_ages.iter().fold(builder, |builder, (service, age)| builder.max_age(service, *age));
    builder
        .service_with(Order::new(settings.clone()), config.partitions)
        .service_with(Payment, config.payment_partitions)
        .service_with(Stock, config.stock_partitions)
        .service_with(Delivery::new(settings.clone()), config.delivery_partitions)
        .service_with(Voucher::new(settings.clone()), config.voucher_partitions)
        .service_with(Activity::new(settings.clone()), config.activity_partitions)
        .service_with(Account, config.account_partitions)
        .service_with(Campaign, config.campaign_partitions)
        .service_with(Webhook::new(settings.clone()), Webhook::PARTITIONS)
        .routes(move |services| {
            let api = routes::routes(services.clone(), &served, &shop);
            console::routes(services, api.clone(), &pages::SECTIONS, pages::pages()).merge(api)
        })
        .grpc(move |services, to| grpc::add(services, grpc_served, grpc_webhook, to))
        .grpc_access(routes::grpc_access(config))
        .gauges(webhook::sender::gauges)
        .background_task(move |services| webhook::sender::run(services, webhook))
}
