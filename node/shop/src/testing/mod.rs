//! Test support for the shop: clusters, and consistency checks over the states of its services.
mod books;
pub mod fuzz;

pub use books::Books;

use crate::{ShopConfig, webhooks, with_services};
use corduroy::SettingsReader;
use corduroy::testing::LocalCluster;
use std::error::Error;

/// Starts a cluster that runs the services of the shop, five of them with four partitions. Each partition has a leader
/// when this returns.
///
/// # Errors
/// As [`LocalCluster::start`].
pub async fn cluster(nodes: u64) -> Result<LocalCluster, Box<dyn Error>> {
    let config = ShopConfig {
        partitions: 4,
        payment_partitions: 4,
        stock_partitions: 4,
        voucher_partitions: 4,
        account_partitions: 4,
        ..ShopConfig::default()
    };
    LocalCluster::with(nodes, move |builder| {
        webhooks().add_to_node(with_services(builder, &config), &mut SettingsReader::without_security())
    })
    .await
}
