//! Creates delivered orders. Most orders of a real shop are in this state.
use corduroy::cli::Failure;
use corduroy_runtime::{
    calls::{CommandOptions, Services},
    service::CommandId,
};
use corduroy_shop::order::rules::Order;
use corduroy_shop_proto::order::{self as pb, Kind, command::Command};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
use tokio::task::JoinSet;
use uuid::Uuid;

/// Number of orders that are created at the same time.
const CONCURRENCY: u64 = 2048;
/// Number of orders between two progress messages.
const PROGRESS_STEP: u64 = 1_000_000;
/// Number of orders of each customer.
const ORDERS_PER_CUSTOMER: u64 = 10;

/// Places this number of orders for an amount, and marks each as delivered.
pub(super) async fn deliver_orders(services: &Services, orders: u64) -> Result<(), Failure> {
    let next = Arc::<AtomicU64>::default();
    let mut callers = JoinSet::<Result<(), Failure>>::new();
    for _ in 0..CONCURRENCY.min(orders) {
        let (services, next) = (services.clone(), next.clone());
        callers.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= orders {
                    return Ok(());
                }
                deliver_order(&services, number).await?;
                if (number + 1).is_multiple_of(PROGRESS_STEP) {
                    eprintln!("{} of {orders} orders", number + 1);
                }
            }
        });
    }
    while let Some(done) = callers.join_next().await {
        done.map_err(|error| Failure::refused(format!("creating orders failed: {error}")))??;
    }
    Ok(())
}

async fn deliver_order(services: &Services, number: u64) -> Result<(), Failure> {
    let key = Uuid::now_v7().to_string();
    let customer = format!("customer-{}", number / ORDERS_PER_CUSTOMER);
    let place = pb::Place { customer, kind: Kind::Value.into(), net: 15_000, ..pb::Place::default() };
    for command in [Command::Place(place), Command::MarkDelivered(pb::MarkDelivered {})] {
        let options = CommandOptions::new(CommandId(Uuid::now_v7().into_bytes()));
        let answer = services.command::<Order>(&key, &pb::Command { command: Some(command) }, &options).await;
        answer.map_err(|error| Failure::refused(format!("order {number}: {error}")))?;
    }
    Ok(())
}
