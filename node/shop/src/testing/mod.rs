//! Test support for the shop: clusters, and consistency checks over the states of its services.
mod books;
pub mod fuzz;

pub use crate::webhook::sender::{Transport, WebhookRequest, WebhookResponse};
pub use books::Books;

use crate::{ShopConfig, webhook::sender::leader::send_while_leader, with_services};
use corduroy_node::testing::{Cluster, SimServices};
use std::error::Error;

/// Starts a cluster that runs the services of the shop, five of them with four partitions. Each partition has a leader
/// when this returns.
///
/// # Errors
/// As [`Cluster::start`].
pub async fn cluster(nodes: u64) -> Result<Cluster, Box<dyn Error>> {
    let config = ShopConfig {
        partitions: 4,
        payment_partitions: 4,
        stock_partitions: 4,
        voucher_partitions: 4,
        account_partitions: 4,
        ..ShopConfig::default()
    };
    Cluster::with(nodes, move |builder| with_services(builder, &config)).await
}

/// Starts to call webhooks, from the leader of their service. `transport` receives the calls.
pub fn call_webhooks(cluster: &SimServices, transport: Transport) {
    cluster.background_task(move |services| Box::pin(send_while_leader(services, transport.clone())));
}
