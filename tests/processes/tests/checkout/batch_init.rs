//! `batch_init`: creating 100,000 users, items or orders with one call.
use super::all;
use crate::harness::{Cluster, HttpClient, HttpResponse, TEST_TIMEOUT};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    time::{Duration, Instant},
};
use tokio::net::TcpStream;

/// Number of users, items and orders.
const N: usize = 100_000;
const CREDIT: i64 = 1_000;
const STOCK: i64 = 500;
const PRICE: i64 = 3;
/// Number of concurrent requests when entities are checked.
const PARALLEL: usize = 48;

/// A24: one request creates all entities.
pub async fn batch_init_creates_every_entity(callers: &HttpClient) {
    for (node, (path, says)) in [
        (format!("/payment/batch_init/{N}/{CREDIT}"), "Batch init for users successful"),
        (format!("/stock/batch_init/{N}/{STOCK}/{PRICE}"), "Batch init for stock successful"),
        (format!("/orders/batch_init/{N}/{N}/{N}/{PRICE}"), "Batch init for orders successful"),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(callers.change(node, &path).await, json!({ "msg": says }));
    }
    let ids: Vec<usize> = sample().collect();
    let credits = all(PARALLEL, ids.iter().map(|id| async move { callers.credit(*id, &id.to_string()).await })).await;
    let stocks = all(PARALLEL, ids.iter().map(|id| async move { callers.stock(*id, &id.to_string()).await })).await;
    let count = i64::try_from(ids.len()).unwrap();
    assert_eq!((credits.iter().sum(), stocks.iter().sum()), (count * CREDIT, count * STOCK));
    all(PARALLEL, ids.iter().map(|id| SeededOrder::read(callers, *id, PRICE))).await;
    for path in ["/payment/find_user", "/stock/find", "/orders/find"] {
        let beyond = callers.get(0, &format!("{path}/{N}")).await;
        assert_eq!(beyond.status, 404, "{beyond:?}");
    }
}

/// A24: every order is charged once. After the orders are created again, they can be charged again. Users and items
/// keep their state.
pub async fn recreated_orders_are_charged_again(callers: &HttpClient) {
    let (mut spent, mut sold): (BTreeMap<String, i64>, BTreeMap<String, i64>) = Default::default();
    for round in 0..2 {
        if round > 0 {
            callers.change(round, &format!("/orders/batch_init/{N}/{N}/{N}/{PRICE}")).await;
        }
        let orders = all(PARALLEL, sample().step_by(10).map(|id| SeededOrder::read(callers, id, PRICE))).await;
        for already in [false, true] {
            let paid = all(PARALLEL, orders.iter().map(|order| callers.post(round, &order.checkout))).await;
            for answer in paid {
                let result = (&answer.body["alreadyPaid"], &answer.body["total_cost"], &answer.body["attempt"]);
                assert_eq!(result, (&json!(already), &json!(2 * PRICE), &json!(1)), "{answer:?}");
            }
        }
        for order in &orders {
            *spent.entry(order.user.clone()).or_default() += 2 * PRICE;
            for item in &order.items {
                *sold.entry(item.clone()).or_default() += 1;
            }
        }
        for (user, spent) in &spent {
            assert_eq!(callers.credit(round, user).await, CREDIT - spent, "user {user}");
        }
        for (item, sold) in &sold {
            assert_eq!(callers.stock(round, item).await, STOCK - sold, "item {item}");
        }
    }
}

/// A24: the client closes the connection when some partitions have created their entities and others, whose leader is
/// paused, have not. After the call is repeated, the result is the same as of one complete call.
pub async fn interrupted_batch_init_can_be_repeated(cluster: &Cluster, callers: &HttpClient) {
    const NEW_PRICE: i64 = PRICE + 1;
    const NEW_CREDIT: i64 = 2 * NEW_PRICE;
    let paths = [
        ("payment", format!("/payment/batch_init/{N}/{NEW_CREDIT}"), "/payment/find_user", "credit", NEW_CREDIT),
        ("stock", format!("/stock/batch_init/{N}/{NEW_PRICE}/{NEW_PRICE}"), "/stock/find", "stock", NEW_PRICE),
        ("order", format!("/orders/batch_init/{N}/{N}/{N}/{NEW_PRICE}"), "/orders/find", "total_cost", 2 * NEW_PRICE),
    ];
    for (topic, path, find, field, expected) in &paths {
        // After the pause of the last round, leaders may not have returned yet.
        let began = Instant::now();
        let mut leaders = BTreeSet::new();
        while leaders.len() < 2 && began.elapsed() < Duration::from_mins(1) {
            tokio::time::sleep(Duration::from_millis(20)).await;
            leaders = cluster.leaders_of(topic).await.into_iter().flatten().collect();
        }
        let stopped = *leaders.first().unwrap();
        let serving = *leaders.last().unwrap();
        assert_ne!(stopped, serving, "one node leads all partitions of {topic}");
        let node = usize::try_from(serving).unwrap() - 1;
        let stopped = cluster.nodes.iter().find(|node| node.id == stopped).unwrap();
        // How many of the sampled entities have the new value, and how many were read.
        let count_created = async || {
            let read = |id: usize| async move {
                let found = callers.get(node, &format!("{find}/{id}?consistency=stale")).await;
                found.body[field] == *expected
            };
            let made = all(PARALLEL, sample().map(read)).await;
            (made.iter().filter(|made| **made).count(), made.len())
        };
        let key = format!("cut-off-{topic}");
        assert_eq!(count_created().await.0, 0, "nothing is created yet");
        assert!(stopped.pause());
        let connection = callers.send(node, path, &key).await;
        let since = Instant::now();
        let (made, of) = loop {
            let (made, of) = count_created().await;
            if made > 0 {
                break (made, of);
            }
            assert!(since.elapsed() < TEST_TIMEOUT, "no partition has created anything: {path}");
        };
        let is_over = was_answered(&connection);
        drop(connection);
        assert!(stopped.resume());
        println!("{path}: interrupted when {made} of {of} were created");
        assert!(made < of && !is_over, "it was not interrupted half way: {made} of {of}");

        let made = callers.retry(node + 1, "POST", path, &key, None).await;
        assert_eq!(made.status, 200, "{made:?}");
        let again = callers.retry(node + 2, "POST", path, &key, None).await;
        assert_eq!((again.status, &again.body), (made.status, &made.body), "{again:?}");
        assert_eq!(again.header("idempotent-replay"), Some("true"), "{again:?}");
    }
    let ids: Vec<usize> = sample().collect();
    let credits = all(PARALLEL, ids.iter().map(|id| async move { callers.credit(*id, &id.to_string()).await })).await;
    let stocks = all(PARALLEL, ids.iter().map(|id| async move { callers.stock(*id, &id.to_string()).await })).await;
    assert!(
        credits.iter().all(|is| *is == NEW_CREDIT) && stocks.iter().all(|is| *is == NEW_PRICE),
        "{credits:?} {stocks:?}"
    );
    let orders = all(PARALLEL, ids.iter().map(|id| SeededOrder::read(callers, *id, NEW_PRICE))).await;

    // Repeating the call with its key does not reset an order that was checked out meanwhile.
    let paid = callers.post(0, &orders[0].checkout).await;
    assert_eq!((paid.status, &paid.body["total_cost"]), (200, &json!(2 * NEW_PRICE)), "{paid:?}");
    let again = callers.retry(2, "POST", &paths[2].1, "cut-off-order", None).await;
    assert_eq!(again.status, 200, "{again:?}");
    let found = callers.get(1, &orders[0].find).await;
    assert_eq!(found.body["paid"], true, "the order was created again: {found:?}");
    let others = all(PARALLEL, ids.iter().skip(1).map(|id| SeededOrder::read(callers, *id, NEW_PRICE))).await;
    assert!(orders.iter().skip(1).eq(others.iter()), "the other orders have changed");
}

/// Whether the server has responded or closed the connection.
fn was_answered(connection: &TcpStream) -> bool {
    let mut buffer = [0; 1];
    !connection.try_read(&mut buffer).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Numbers of the entities to check: about 200, the first and the last included.
fn sample() -> impl Iterator<Item = usize> {
    (0..N).step_by(499).chain([1, N - 1])
}

/// An order created with `batch_init`.
#[derive(Debug, PartialEq, Eq)]
struct SeededOrder {
    find: String,
    checkout: String,
    user: String,
    items: Vec<String>,
}

impl SeededOrder {
    /// Reads an order, and asserts that it is unpaid and has two lines at this price.
    async fn read(callers: &HttpClient, id: usize, price: i64) -> Self {
        let find = format!("/orders/find/{id}");
        let found = callers.get(id, &find).await;
        let is_valid_id = |text: &str| text.parse::<usize>().is_ok_and(|number| number < N);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let HttpResponse { body, .. } = &found;
        let user = text(&body["user_id"]);
        let lines = body["items"].as_array().cloned().unwrap_or_default();
        let items: Vec<String> = lines.iter().map(|line| text(&line[0])).collect();
        assert!(is_valid_id(&user) && items.len() == 2 && items.iter().all(|item| is_valid_id(item)), "{found:?}");
        let expected = json!({
            "order_id": id.to_string(), "paid": false, "items": [[items[0], 1], [items[1], 1]], "user_id": user,
            "total_cost": 2 * price, "status": "pending"
        });
        assert_eq!((found.status, body), (200, &expected), "{found:?}");
        SeededOrder { checkout: format!("/orders/checkout/{id}"), find, user, items }
    }
}
