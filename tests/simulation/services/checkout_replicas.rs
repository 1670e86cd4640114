//! Replicas of the shop's services in a simulated cluster whose nodes are killed: lists of orders, and state that is
//! restored from checkpoints.
mod customers;
mod lists;

use corduroy_log::{Consistency, testing::rounds, world};
use corduroy_proto::runtime::query_call;
use corduroy_runtime::{
    Registry,
    calls::Services,
    config::ServiceConfig,
    testing::{ServiceSim, SimServices},
};
use corduroy_shop::order::rules::Order;
use corduroy_tests::shop_sim::{checkout_services, create_accounts_and_items};
use customers::Customers;
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// A16: while leaders are killed or lose power, a customer's list has every acknowledged order, and each order once.
/// When the cluster is idle, the lists of every node equal its state.
#[test]
fn order_lists_have_every_acknowledged_order_after_failovers() {
    let mut read = 0;
    let seeds = u64::from(rounds(1, 4));
    for seed_number in 0..seeds {
        ServiceSim::seed(seed_number).run(async |sim| {
            let checkpoints = |config: &mut corduroy_log::Config| config.timing.checkpoint_interval = 2 * SECOND;
            let shop = sim.cluster_with(3, |node| checkout_services(node, None), checkpoints).await;
            create_accounts_and_items(&shop, 60, 25).await.unwrap();
            let customers = Customers::default();
            let tasks = customers.start(&shop);
            let reader = world::spawn(lists::read_lists(shop.clone(), customers.clone()));
            for round in 0..4 {
                sim.sleep(300 * MS).await;
                let leader = shop.leader::<Order>(&format!("order-{round}")).await;
                if round % 2 == 0 {
                    shop.kill(leader);
                } else {
                    shop.power_cut(leader);
                }
                sim.sleep(SECOND).await;
                shop.restart(leader).await;
            }
            sim.sleep(300 * MS).await;
            customers.stop(tasks).await;
            read += reader.await.unwrap();
            shop.ready().await;
            // Sagas without a caller end at their deadline.
            sim.sleep(15 * SECOND).await;
            shop.rest().await;
            for node in 1..=3 {
                let orders = lists::orders(shop.aggregates::<Order>(node).await);
                assert!(orders.len() > 20, "seed {seed_number}: {} orders", orders.len());
                lists::check_and_rebuild(seed_number, node, &shop, &orders).await;
            }
        });
    }
    assert!(read > 35 * seeds, "only {read} lists were read");
}

/// Whether a node's disk has a checkpoint.
fn has_checkpoints(shop: &SimServices, node: u64) -> bool {
    let disk = shop.logs().sim().copy_disk(node);
    disk.files().any(|file| file.path.extension().is_some_and(|extension| extension == "ckpt"))
}

/// Counts the dead letters, blocked inputs and timers that a node has in the services of the checkout.
async fn count_pending(shop: &SimServices, node: u64) -> (usize, usize, usize) {
    let ask = async |services: Services| {
        let mut letters = 0;
        let mut parked = 0;
        let mut timers = 0;
        for (service, partitions) in
            [("order", 2), ("payment", 2), ("stock", 2), ("delivery", 1), ("activity", 1), ("account", 2)]
        {
            for partition in 0..partitions {
                for what in [query_call::What::Letters(true), query_call::What::Timers(true)] {
                    let found = services.query(service, partition, what, Consistency::Stale).await.unwrap().value;
                    letters += found.letters.len();
                    parked += found.parked.iter().map(|parked| parked.inputs.len()).sum::<usize>();
                    timers += found.timers.len();
                }
            }
        }
        (letters, parked, timers)
    };
    shop.on(node, ask).await.unwrap()
}

/// A50: nodes 1 and 2 take checkpoints, are killed at various moments, and restart from a checkpoint. Node 3 takes
/// none, so its last start applies the whole log of every service. Events older than 200 ms become dead letters, which
/// block later events of their keys.
#[test]
fn state_from_checkpoint_and_log_tail_equals_full_replay() {
    let mut letters = 0;
    let mut parked = 0;
    let mut timers = 0;
    let kills = u64::from(rounds(3, 6));
    for seed_number in 20..20 + u64::from(rounds(1, 3)) {
        ServiceSim::seed(seed_number).run(async |sim| {
            let checkpoints = |config: &mut corduroy_log::Config| {
                config.timing.checkpoint_interval = if config.node == 3 { 3_600 * SECOND } else { SECOND };
            };
            let capacity = (seed_number % 2 == 1).then_some(50);
            let aged = move |node: Registry| {
                let services = ["order", "payment", "stock", "delivery", "activity", "account"];
                checkout_services(services.iter().fold(node, |node, service| node.max_age(service, 200 * MS)), capacity)
            };
            // The small memory limit of simulations causes checkpoints, too. So only nodes 1 and 2 get it.
            let shop = sim.cluster_with(3, move |node| aged(node.config(ServiceConfig::default())), checkpoints).await;
            for node in 1..=2 {
                shop.deploy(node, aged).await;
            }
            shop.ready().await;
            create_accounts_and_items(&shop, 60, 25).await.unwrap();
            let customers = Customers::default();
            let tasks = customers.start(&shop);
            let mut from_checkpoints = 0;
            for round in 0..kills {
                // A partition takes at most one checkpoint in five seconds.
                sim.sleep(Duration::from_millis(5_200 + (seed_number * 7 + round) * 373 % 1_500)).await;
                let node = 1 + round % 2;
                // Events wait until other nodes lead the partitions of node 3, and then without a majority. Meanwhile
                // they become too old.
                shop.pause(3);
                sim.sleep(500 * MS).await;
                shop.kill(node);
                sim.sleep(SECOND).await;
                shop.resume(3);
                from_checkpoints += u64::from(has_checkpoints(&shop, node));
                shop.restart(node).await;
            }
            customers.stop(tasks).await;
            assert!(from_checkpoints >= kills - 1, "seed {seed_number}: {from_checkpoints} starts from a checkpoint");
            assert!(customers.confirmed() > 0, "seed {seed_number}: no order was paid");
            shop.ready().await;
            shop.kill(3);
            assert!(!has_checkpoints(&shop, 3));
            shop.restart(3).await;
            shop.restart(1).await;
            shop.ready().await;
            // This also compares the aggregates, timers, dead letters and blocked inputs of all nodes.
            shop.rest().await;
            let commands = shop.stored_commands(3);
            assert!(
                commands.values().map(|stored| stored.len()).sum::<usize>() > 50,
                "seed {seed_number}: few commands"
            );
            assert!(commands.values().flatten().any(|(_, command)| command.answered > 0));
            for node in 1..=2 {
                assert_eq!(shop.stored_commands(node), commands, "seed {seed_number}: node {node} has other commands");
            }
            let found = count_pending(&shop, 3).await;
            (letters, parked, timers) = (letters + found.0, parked + found.1, timers + found.2);
        });
    }
    assert!(letters > 0 && parked > 0 && timers > 0, "{letters} dead letters, {parked} parked, {timers} timers");
}
