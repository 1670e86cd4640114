//! The number of partitions of a service does not change any result.
use super::{concurrent_checkouts::ConcurrentCheckouts, shop_data::ShopData};
use crate::harness::{Cluster, HttpClient};
use serde_json::Value;
use std::collections::BTreeMap;

/// Services whose number of partitions is configurable.
const SERVICES: [&str; 7] = ["order", "payment", "stock", "delivery", "voucher", "activity", "account"];

/// Answers to the checkouts of a fixed script, and the state of the shop afterwards.
#[derive(Debug, PartialEq)]
struct Results {
    answers: Vec<(u16, String, Value)>,
    credit: BTreeMap<String, i64>,
    stock: BTreeMap<String, i64>,
    orders: Vec<(bool, i64, i64, String)>,
    /// Number of successes when 40 orders want an item with a stock of 20.
    sold: usize,
}

/// A28, INV-17, A29: with 1, 2 and 4 partitions per service, the same script has the same results. Leadership is
/// spread evenly: the numbers of partitions of a service that two nodes lead differ by one at most.
#[tokio::test(flavor = "multi_thread")]
async fn one_two_and_four_partitions_give_equal_results() {
    let one = run(1).await;
    for partitions in [2, 4] {
        assert_eq!(run(partitions).await, one, "{partitions} partitions");
    }
    assert_eq!(one.sold, 20, "exactly the stock is sold");
}

async fn run(partitions: u32) -> Results {
    let tables = SERVICES.map(|name| format!("[{name}]\npartitions = {partitions}\n"));
    // A checkout that times out on a busy machine would be another result.
    let cluster = Cluster::shop(&format!("[saga]\ntimeout = \"60s\"\n{}", tables.concat()));
    let callers = HttpClient::of(&cluster);
    let mut shop = ShopData::seed(&callers, 8, 40, 8, 6, 5, 0).await;
    let ids: Vec<String> = (0..8).map(|id: usize| id.to_string()).collect();
    let script = (0..24usize).map(|turn| {
        let [user, item, other] = [turn * 5, turn, turn * 3 + 1].map(|id| ids[id % 8].as_str());
        (user, vec![(item, 1 + turn as i64 % 3), (other, 1)])
    });
    let script = shop.place_orders(&callers, &script.collect::<Vec<_>>()).await;
    let mut answers = Vec::new();
    for (turn, id) in script.iter().enumerate() {
        let path = format!("/orders/checkout/{id}");
        let answer = callers.retry(turn, "POST", &path, &format!("checkout-{turn}"), None).await;
        answers.push((answer.status, answer.problem().to_owned(), answer.body["total_cost"].clone()));
    }
    let sold = sell_out(&cluster, &callers, &mut shop).await;
    let state = shop.read_settled(&cluster, &callers).await;
    shop.check(&callers, &state).await;
    wait_for_even_leadership(&cluster, partitions).await;
    let scripted = shop.orders.iter().take(answers.len()).map(|id| &state.orders[id]);
    let orders = scripted.map(|order| (order.paid, order.total, order.attempt, order.refusal.clone())).collect();
    let seeded = |all: &BTreeMap<String, i64>| {
        all.iter().filter(|(id, _)| id.len() == 1).map(|(k, v)| (k.clone(), *v)).collect()
    };
    let (credit, stock) = (seeded(&state.credit), seeded(&state.stock));
    for why in ["", "out-of-credit", "out-of-stock"] {
        assert!(answers.iter().any(|(_, problem, _)| problem == why), "no answer was {why:?}: {answers:?}");
    }
    Results { answers, credit, stock, orders, sold }
}

/// Checks out 40 orders at once, each for one piece of an item with a stock of 20. Returns the number of successes.
async fn sell_out(cluster: &Cluster, callers: &HttpClient, shop: &mut ShopData) -> usize {
    let user = shop.user(callers, 200).await;
    let item = shop.item(callers, 5, 20).await;
    let orders = shop.place_orders(callers, &vec![(user.as_str(), vec![(item.as_str(), 1)]); 40]).await;
    let results = ConcurrentCheckouts::of(callers, &orders, orders.len()).finish(cluster).await;
    results.values().filter(|result| result.status == 200).count()
}

/// Asserts that each service has the configured number of partitions, and waits until leadership is spread evenly.
async fn wait_for_even_leadership(cluster: &Cluster, partitions: u32) {
    let even_leadership = async || {
        let status = cluster.admin().cluster().await.expect("it runs");
        let of = |topic: &str| -> Vec<Option<u64>> {
            status.partitions.iter().filter(|seen| seen.topic == topic).map(|seen| seen.leader).collect()
        };
        let topics = SERVICES.map(of);
        assert!(topics.iter().all(|leaders| leaders.len() == partitions as usize), "{topics:?}");
        let even = |leaders: &Vec<Option<u64>>| {
            let of = |node: u64| leaders.iter().filter(|leader| **leader == Some(node)).count();
            let most = (1..=3).map(of).max();
            let least = (1..=3).map(of).min();
            leaders.iter().all(Option::is_some) && most <= least.map(|least| least + 1)
        };
        if topics.iter().all(even) { Ok(()) } else { Err(format!("{topics:?}")) }
    };
    cluster.wait_until("balanced leaders", even_leadership).await;
}
