//! The activity service, which counts order events by day and type: on real nodes, one of which counts; and in a
//! simulation, around midnight and with a type that is not counted yet.
use crate::harness::{Cluster, HttpClient, http_get};
use corduroy_log::testing::SimWorld;
use corduroy_proto::runtime::query_call;
use corduroy_runtime::{
    Registry,
    calls::{CommandOptions, Services},
    service::Consistency,
    testing::{Sim, SimServices},
};
use corduroy_shop::{activity::rules::Activity, order::rules::Order, settings::Settings};
use corduroy_shop_proto::order::{self as pb, command::Command};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);
/// Services of the nodes that take orders.
const SHOP: &[&str] = &["order", "payment", "stock", "delivery"];
/// Services of the node that counts them.
const COUNTING: &[&str] = &["activity"];

/// Yesterday, today and tomorrow in UTC, because a test may run at midnight.
fn days() -> [String; 3] {
    let today = jiff::Timestamp::now().to_zoned(jiff::tz::TimeZone::UTC).date();
    [today.yesterday().unwrap(), today, today.tomorrow().unwrap()].map(|day| day.to_string())
}

/// Number of activities by type, over [`days`], and the sum of the responses' lags.
async fn read_counts(callers: &HttpClient, node: usize, query: &str) -> (BTreeMap<String, u64>, u64) {
    let mut counts = BTreeMap::new();
    let mut lag = 0;
    for day in days() {
        let answer = callers.get(node, &format!("/activities/{day}{query}")).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        lag += answer.header("corduroy-lag").unwrap().parse::<u64>().unwrap();
        for counter in answer.body.as_array().unwrap() {
            assert_eq!(counter["activityDate"], day);
            let code = counter["activityTypeCode"].as_str().unwrap().to_owned();
            *counts.entry(code).or_default() += counter["quantity"].as_u64().unwrap();
        }
    }
    (counts, lag)
}

/// Waits until the lag is 0, so all events are counted, and returns the numbers.
async fn final_counts(callers: &HttpClient, node: usize) -> BTreeMap<String, u64> {
    for _ in 0..600 {
        if let (counts, 0) = read_counts(callers, node, "").await {
            return counts;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the activity service still lags behind after 60 s");
}

async fn place(callers: &HttpClient, node: usize) -> String {
    let body = json!({ "customerRef": "ada", "orderItems": [{ "productId": "p", "quantity": 1 }] });
    let placed = callers.ask(node, "POST", "/orders", &[], Some(&body)).await.unwrap();
    assert_eq!(placed.status, 201, "{placed:?}");
    placed.body["orderRef"].as_str().unwrap().to_owned()
}

/// A31, and A32 without midnight: orders are placed while the node that counts them is down.
#[tokio::test(flavor = "multi_thread")]
async fn orders_placed_while_activity_node_is_down_are_counted_later() {
    let mut cluster = Cluster::of(&[Some(SHOP), Some(SHOP), Some(SHOP), Some(COUNTING)], "");
    cluster.start_all();
    let callers = HttpClient::of(&cluster);
    for path in ["/activities/2024-13-01", "/activities/20240701"] {
        let answer = callers.get(0, path).await;
        assert_eq!((answer.status, answer.problem()), (400, "malformed"), "{answer:?}");
    }
    assert_eq!(callers.get(1, "/Activities/2020-02-29/").await.body, json!([]));

    let first = place(&callers, 0).await;
    assert_eq!(callers.post(1, &format!("/orders/cancel/{first}")).await.status, 200);
    let value = callers.post(2, "/orders/value").await;
    assert_eq!(value.status, 201, "{value:?}");
    let value = value.body["orderId"].as_str().unwrap().to_owned();
    assert_eq!(callers.post(0, &format!("/orders/deliver/{value}")).await.status, 200);
    let mut expected: BTreeMap<String, u64> =
        [("ORDER_CREATED", 2), ("ORDER_CANCELLED", 1), ("ORDER_COMPLETED", 1)].map(|(code, n)| (code.into(), n)).into();
    assert_eq!(final_counts(&callers, 3).await, expected);
    assert_eq!(final_counts(&callers, 0).await, expected, "a node without the activity service asks one that has it");

    cluster.node(4).kill();
    for turn in 0..50 {
        place(&callers, turn % 3).await;
    }
    let answer = callers.get(0, &format!("/activities/{}", days()[1])).await;
    assert_eq!((answer.status, answer.problem()), (503, "no-quorum"), "the activity node is down: {answer:?}");
    // A node that takes orders is down as well for a while.
    cluster.node(2).kill();
    for turn in 0..50 {
        callers.retry(2 * (turn % 2), "POST", "/orders", &format!("order-{turn}"), Some(&order_body())).await;
    }
    cluster.start_all();
    *expected.get_mut("ORDER_CREATED").unwrap() += 100;
    assert_eq!(final_counts(&callers, 3).await, expected);
}

fn order_body() -> Value {
    json!({ "customerRef": "bob", "orderItems": [{ "productId": "p", "quantity": 2 }] })
}

/// A33: after all nodes were killed at once, the numbers are unchanged. Without a quorum a node serves stale reads.
#[tokio::test(flavor = "multi_thread")]
async fn activity_counts_are_unchanged_after_all_nodes_are_killed() {
    let mut cluster = Cluster::shop("");
    let callers = HttpClient::of(&cluster);
    for turn in 0..20 {
        place(&callers, turn).await;
    }
    assert_eq!(callers.post(0, "/orders/batch_init/1000/5/5/1").await.status, 200);
    let expected: BTreeMap<String, u64> = [("ORDER_CREATED".to_owned(), 1020)].into();
    assert_eq!(final_counts(&callers, 0).await, expected);
    cluster.settle().await;
    let before: Vec<_> =
        futures::future::join_all((0..3).map(|node| read_counts(&callers, node, "?consistency=stale"))).await;
    assert!(before.iter().all(|counts| *counts == (expected.clone(), 0)), "{before:?}");

    (1..=3).for_each(|node| cluster.node(node).kill());
    cluster.start_all();
    for node in 0..3 {
        assert_eq!(final_counts(&callers, node).await, expected);
    }
    place(&callers, 1).await;
    assert_eq!(final_counts(&callers, 2).await["ORDER_CREATED"], 1021);

    cluster.settle().await;
    cluster.node(2).kill();
    cluster.node(3).kill();
    let alone = read_counts(&callers, 0, "?consistency=stale").await;
    assert_eq!(alone.0["ORDER_CREATED"], 1021, "without a quorum");
    assert!(http_get(cluster.nodes[0].ports.http, "/livez").is_ok());
}

/// Starts three simulated nodes that take orders and count them. Cancelled orders are counted only by nodes that start
/// while `count_cancelled` is true.
async fn start_cluster(sim: &Sim, count_cancelled: Arc<AtomicBool>) -> SimServices {
    sim.cluster(3, move |node: Registry<SimWorld>| {
        let mut settings = Settings::default();
        if !count_cancelled.load(Relaxed) {
            settings.activity_types.retain(|code| code != "ORDER_CANCELLED");
        }
        node.service_with(Order::new(settings.clone()), 2).service_with(Activity::new(settings), 1)
    })
    .await
}

async fn send_command(shop: &SimServices, order: &str, command: Command) {
    shop.command::<Order>(order, &pb::Command { command: Some(command) }).await.unwrap();
}

async fn place_in(shop: &SimServices, order: &str) {
    send_command(shop, order, Command::Place(pb::Place { customer: "ada".into(), ..pb::Place::default() })).await;
}

/// Quantity by day and type code. Asserts that all nodes agree.
async fn simulated_counts(shop: &SimServices) -> BTreeMap<(String, u32), u64> {
    shop.rest().await;
    let mut all = Vec::new();
    for node in 1..=3 {
        let of_day = |(day, state): (String, corduroy_shop_proto::activity::Day)| {
            state.counters.into_iter().map(move |counter| ((day.clone(), counter.r#type), counter.quantity))
        };
        all.push(shop.aggregates::<Activity>(node).await.into_iter().flat_map(of_day).collect::<BTreeMap<_, _>>());
    }
    assert!(all.iter().all(|counts| *counts == all[0]), "{all:?}");
    all.remove(0)
}

/// Sets the clocks of all nodes to `micros` since 1970, even before they start. Returns the offset in microseconds.
fn set_clocks(sim: &Sim, micros: u64) -> i64 {
    use corduroy_log::world::Clock as _;
    let offset = i64::try_from(micros).unwrap() - i64::try_from(sim.world().env(1).clock.now().0).unwrap();
    set_clock_offsets(sim, offset);
    offset
}

fn set_clock_offsets(sim: &Sim, micros: i64) {
    (1..=3).for_each(|node| sim.world().set_clock_offset(node, micros));
}

/// A32: orders that are placed around midnight UTC count on the day of their event.
#[test]
fn activity_counts_on_the_day_of_the_event() {
    // 2034-07-01 begins.
    const MIDNIGHT: u64 = 2_035_324_800_000_000;
    for seed in 0..3 {
        Sim::seed(seed).run(async |sim| {
            set_clocks(sim, MIDNIGHT - 20_000_000);
            let shop = start_cluster(sim, Arc::new(AtomicBool::new(true))).await;
            let (mut before, mut after) = (0, 0);
            for order in 0..60_u64 {
                let id = format!("order-{order}");
                place_in(&shop, &id).await;
                let time = log_time(&shop, &id).await;
                if time < MIDNIGHT {
                    before += 1
                } else {
                    after += 1
                }
                sim.sleep(SECOND / 2).await;
            }
            send_command(&shop, "order-0", Command::Cancel(pb::Cancel {})).await;
            assert!(before > 5 && after > 5, "seed {seed}: {before} and {after}");
            let of = |day: &str, kind, n: u64| ((day.to_owned(), kind), n);
            let expected = [of("2034-06-30", 1, before), of("2034-07-01", 1, after), of("2034-07-01", 3, 1)].into();
            assert_eq!(simulated_counts(&shop).await, expected, "seed {seed}");
            // After all nodes were killed and restarted, nothing is counted twice or on another day.
            (1..=3).for_each(|node| shop.kill(node));
            for node in 1..=3 {
                shop.restart(node).await;
            }
            shop.ready().await;
            assert_eq!(simulated_counts(&shop).await, expected, "seed {seed}");
        });
    }
}

/// Log time at which an order was placed, which is its date by default. Microseconds since 1970.
async fn log_time(shop: &SimServices, order: &str) -> u64 {
    let order = order.to_owned();
    let found = shop.on(1, async move |services: Services<SimWorld>| {
        services.get::<Order>(&order, Consistency::Linearizable).await
    });
    match found.await.unwrap().unwrap().value.unwrap().state.unwrap() {
        pb::state::State::Order(order) => order.order_date,
        pb::state::State::Alias(_) => unreachable!("it is an order"),
    }
}

/// A34: an event of an uncounted type becomes a dead letter and blocks no later event. When it is retried after the
/// type was enabled, it counts on the day of the event.
#[test]
fn uncounted_activity_type_is_retried_and_counts_on_its_own_day() {
    // 2034-07-01 begins.
    const MIDNIGHT: u64 = 2_035_324_800_000_000;
    for seed in 0..3 {
        Sim::seed(seed).run(async |sim| {
            let offset = set_clocks(sim, MIDNIGHT - 60_000_000);
            let count_cancelled = Arc::new(AtomicBool::new(false));
            let shop = start_cluster(sim, count_cancelled.clone()).await;
            for order in ["a", "b"] {
                place_in(&shop, order).await;
                send_command(&shop, order, Command::Cancel(pb::Cancel {})).await;
            }
            place_in(&shop, "c").await;
            let of = |day: &str, kind, n: u64| ((day.to_owned(), kind), n);
            assert_eq!(simulated_counts(&shop).await, [of("2034-06-30", 1, 3)].into(), "later events are counted");
            let letters = dead_letters(&shop).await;
            assert_eq!(letters.len(), 2, "{letters:?}");
            assert!(letters.iter().all(|(_, error)| error.contains("ORDER_CANCELLED")), "{letters:?}");

            // The nodes restart on another day, with the type enabled.
            (1..=3).for_each(|node| shop.kill(node));
            count_cancelled.store(true, Relaxed);
            set_clock_offsets(sim, offset + 120_000_000);
            for node in 1..=3 {
                shop.restart(node).await;
            }
            shop.ready().await;
            place_in(&shop, "d").await;
            for (letter, _) in &letters {
                let id = shop.id();
                let letter = *letter;
                let redriven = shop.on(1, async move |services: Services<SimWorld>| {
                    services.redrive("activity", 0, letter, &CommandOptions::new(id)).await
                });
                redriven.await.unwrap().unwrap();
            }
            let expected = [of("2034-06-30", 1, 3), of("2034-06-30", 3, 2), of("2034-07-01", 1, 1)].into();
            assert_eq!(simulated_counts(&shop).await, expected, "seed {seed}");
            assert_eq!(dead_letters(&shop).await, []);
        });
    }
}

/// Ids and errors of the activity service's dead letters.
async fn dead_letters(shop: &SimServices) -> Vec<(u64, String)> {
    shop.rest().await;
    let reply = shop.on(2, async |services: Services<SimWorld>| {
        services.query("activity", 0, query_call::What::Letters(true), Consistency::Linearizable).await
    });
    let letters = reply.await.unwrap().unwrap().value.letters;
    letters.into_iter().map(|letter| (letter.id, letter.error)).collect()
}
