//! Checks lists of orders, which nodes read from views.
use super::customers::Customers;
use corduroy_log::testing::ViewDamage;
use corduroy_runtime::{
    calls::Services,
    service::{Consistency, IndexKey},
    testing::SimServices,
};
use corduroy_shop::order::rules::{Order, StatusNames, of_customer, of_status};
use corduroy_shop_proto::order::{self, state::State};
use corduroy_tests::shop_sim::USERS;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The ids of the orders that a node lists under an index key, read in pages of three. `None`: the node does not
/// answer.
async fn find(shop: &SimServices, node: u64, by: &IndexKey, consistency: Consistency) -> Option<Vec<String>> {
    let by = by.clone();
    let found = shop.on(node, async move |services: Services| {
        let mut all = Vec::new();
        for partition in 0..services.partitions("order")? {
            let mut after = String::new();
            loop {
                let found = services.find_in::<Order>(partition, &by, &after, 3, consistency).await.ok()?.value;
                all.extend(found.rows.into_iter().map(|row| row.key));
                match found.next {
                    Some(behind) => after = behind,
                    None => break,
                }
            }
        }
        Some(all)
    });
    found.await.flatten()
}

/// Lists orders until the customers stop. Each list must have every order that was acknowledged before, and no order
/// twice. Returns the number of lists.
pub async fn read_lists(shop: SimServices, customers: Customers) -> u64 {
    let sim = shop.logs().sim().clone();
    let mut read = 0;
    for turn in 0.. {
        if customers.is_stopped() {
            break;
        }
        let user = (turn % USERS).to_string();
        let node = 1 + turn % 3;
        let before = customers.placed(&user);
        if let Some(found) = find(&shop, node, &of_customer(&user), Consistency::Linearizable).await {
            let unique: BTreeSet<_> = found.iter().cloned().collect();
            assert_eq!(unique.len(), found.len(), "node {node} lists an order of customer {user} twice");
            let missing: Vec<_> = before.difference(&unique).collect();
            assert!(missing.is_empty(), "node {node} does not list {missing:?} of customer {user}");
            read += 1;
        }
        sim.sleep(Duration::from_millis(40)).await;
    }
    read
}

/// Asserts that the lists of a node equal these orders. On one node per seed, deletes the views and checks the rebuilt
/// ones too.
pub async fn check_and_rebuild(seed: u64, node: u64, shop: &SimServices, orders: &BTreeMap<String, order::Order>) {
    check_lists(seed, node, shop, orders).await;
    if seed % 3 + 1 == node {
        shop.kill(node);
        let world = shop.logs().sim();
        world.damage_views(node, ViewDamage::Removed);
        shop.restart(node).await;
        shop.ready().await;
        shop.rest().await;
        check_lists(seed, node, shop, orders).await;
    }
}

/// Asserts that a node lists exactly these orders by customer and by status. The cluster must be idle.
async fn check_lists(seed: u64, node: u64, shop: &SimServices, orders: &BTreeMap<String, order::Order>) {
    let mut expected: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut keys: BTreeMap<String, IndexKey> = BTreeMap::new();
    let customers = (0..USERS).map(|user| of_customer(&user.to_string()));
    for key in customers.chain(["New", "Pending", "Placed", "Fulfilled", "Cancelled"].map(of_status)) {
        keys.insert(format!("{key:?}"), key);
    }
    for (id, order) in orders {
        for key in [of_customer(&order.customer), of_status(StatusNames::of(order).s2)] {
            expected.entry(format!("{key:?}")).or_default().insert(id.clone());
        }
    }
    for (name, key) in keys {
        let found = find(shop, node, &key, Consistency::Stale).await.expect("an idle node answers");
        let expected: Vec<String> = expected.remove(&name).unwrap_or_default().into_iter().collect();
        let sorted: BTreeSet<String> = found.iter().cloned().collect();
        assert_eq!(sorted.into_iter().collect::<Vec<_>>(), expected, "seed {seed}: node {node}: {name}");
        assert_eq!(found.len(), expected.len(), "seed {seed}: node {node}: {name}");
    }
    assert_eq!(expected, BTreeMap::new(), "seed {seed}: orders with an unexpected customer or status");
    // The lists came from this node's own view: without one, it would have asked another node.
    let log = shop.logs().log(node).expect("the node runs");
    let view = log.views().into_iter().find(|view| view.name == "states").expect("the node has this view");
    assert_eq!(view.behind(), 0, "seed {seed}: node {node}: {view}");
}

/// The orders among the aggregates of the order service.
pub fn orders(aggregates: BTreeMap<String, order::State>) -> BTreeMap<String, order::Order> {
    let order = |(key, state): (String, order::State)| match state.state {
        Some(State::Order(order)) => Some((key, order)),
        _ => None,
    };
    aggregates.into_iter().filter_map(order).collect()
}
