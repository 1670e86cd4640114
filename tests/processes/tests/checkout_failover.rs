//! Checkouts on real nodes that are killed with `kill -9`. An order is paid exactly when its user was charged and its
//! items were taken from stock, and every checkout that has begun ends without an operator.
//!
//! ```text
//! ConcurrentCheckouts (100 clients)  ── HTTP ──▶ all nodes ◀── kill -9, restart
//!   the result of each checkout ────┐
//! ShopData (credit, stock, orders) ── read all when no checkout is in progress ──▶ nothing is lost or created
//! ```
pub mod concurrent_checkouts;
mod partition_counts;
mod separate_nodes;
pub mod shop_data;
mod up_layout;

use crate::harness::{AssertNode as _, Cluster, HttpClient};
use concurrent_checkouts::{CheckoutResult, ConcurrentCheckouts};
use corduroy_log::testing::rounds;
use shop_data::{ShopData, ShopState};
use std::{collections::BTreeMap, time::Instant};

/// Successful checkouts after which the cluster counts as working.
const ENOUGH: usize = 10;

/// A26, A29 (INV-1 to INV-6, INV-10 to INV-16): few users and items, some with little credit or stock, while the leader
/// of a service is killed.
#[tokio::test(flavor = "multi_thread")]
async fn money_and_stock_are_conserved_while_leaders_are_killed_under_load() {
    // On a small machine, two thousand concurrent checkouts may take longer than the default `saga.timeout`.
    let mut cluster = Cluster::shop("[saga]\ntimeout = \"25s\"\n");
    let callers = HttpClient::of(&cluster);
    // Concurrent checkouts, and orders per killed leader.
    let at_once = rounds(100, 2000) as usize;
    let orders = rounds(600, 3500);
    // An order costs 10. Each user has more than 50 orders, and users 0 to 2 can pay for 10 of them. Of items 0 to 2
    // there are only 20 pieces each.
    let kills = rounds(1, 2);
    let mut shop = ShopData::seed(&callers, 9, 100, 9, 20, 5, kills * orders).await;
    for number in 3..9 {
        shop.deposit(&callers, &number.to_string(), 10_000).await;
        shop.supply(&callers, &number.to_string(), 10_000).await;
    }
    let mut checkouts = ConcurrentCheckouts::of(&callers, &shop.orders, at_once);
    let mut killed = 0;
    let of = [["order", "payment", "stock"], ["payment", "order", "stock"]];
    for topics in of.into_iter().take(kills as usize) {
        let since = Instant::now();
        checkouts.release(100);
        checkouts.wait_for_paid_since(since, ENOUGH, &cluster).await;
        // The leader is killed under full load.
        let before = checkouts.results().len();
        checkouts.release(at_once);
        checkouts.wait_for_results(before + 20, &cluster).await;
        let (topic, leader) = leader_other_than(&cluster, &topics, killed).await;
        let in_progress = checkouts.release_until_in_progress(at_once / 3, &cluster).await;
        cluster.node(leader).kill();
        assert!(in_progress > 0, "no checkout was in progress when node {leader} was killed");
        let killed_at = Instant::now();
        checkouts.release(100);
        checkouts.wait_for_paid_since(killed_at, ENOUGH, &cluster).await;
        println!(
            "leader of {topic}/0 killed with {in_progress} checkouts in progress; {ENOUGH} more paid after {:?}",
            killed_at.elapsed()
        );
        assert_ne!(leader_of(&cluster, topic).await, leader, "{topic}/0 has another leader");
        checkouts.release(50);
        cluster.node(leader).start();
        tokio::task::block_in_place(|| cluster.node(leader).wait_ready());
        let back = Instant::now();
        checkouts.release(100);
        checkouts.wait_for_paid_since(back, ENOUGH, &cluster).await;
        killed = leader;
    }
    let results = checkouts.finish(&cluster).await;
    let state = shop.read_settled(&cluster, &callers).await;
    shop.check(&callers, &state).await;
    assert_results_match_orders(&results, &state);
    let refused = |why: &str| results.values().filter(|result| result.problem == why).count();
    let (credit, stock, late) = (refused("out-of-credit"), refused("out-of-stock"), refused("checkout-timeout"));
    let paid = results.values().filter(|result| result.status == 200).count();
    println!("{paid} paid, {credit} without credit, {stock} without stock, {late} timed out");
    assert_eq!(paid + credit + stock + late, (kills * orders) as usize, "there is no other outcome");
    assert!(credit > 0 && stock > 0, "{credit} refused for credit, {stock} for stock");
    shop.check_out_paid_orders_again(&callers, &state).await;
}

/// Asserts that the results match the orders (INV-4): 200 for the paid ones, 409 for the unpaid ones.
pub fn assert_results_match_orders(results: &BTreeMap<String, CheckoutResult>, state: &ShopState) {
    assert!(!results.is_empty());
    for (id, result) in results {
        let order = &state.orders[id];
        assert_eq!(result.status == 200, order.paid, "order {id}: the result was {result:?}, the state is {order:?}");
        if !order.paid {
            assert_eq!(result.problem, order.refusal, "order {id} was refused for another reason: {order:?}");
        }
    }
}

/// Returns the running node that leads partition 0 of a topic.
pub async fn leader_of(cluster: &Cluster, topic: &str) -> u64 {
    let running_leader = async || {
        let status = cluster.admin().cluster().await.map_err(|error| error.to_string())?;
        let found = status.partitions.iter().find(|seen| seen.topic == topic && seen.partition == 0);
        let leader = found.and_then(|partition| partition.leader);
        let is_running = |id: &u64| cluster.nodes.iter().any(|node| node.id == *id && node.is_running());
        leader.filter(is_running).ok_or_else(|| format!("{found:?}"))
    };
    cluster.wait_until(&format!("a leader of {topic}/0"), running_leader).await
}

/// Returns the first of these topics whose partition 0 is led by another node than `not`, and this leader. Leadership
/// is spread over the nodes, so there soon is one.
async fn leader_other_than(cluster: &Cluster, topics: &[&'static str], not: u64) -> (&'static str, u64) {
    let other_leader = async || {
        for topic in topics {
            let leader = leader_of(cluster, topic).await;
            if leader != not {
                return Ok((*topic, leader));
            }
        }
        Err(format!("node {not} leads all of them"))
    };
    cluster.wait_until("another leader", other_leader).await
}
