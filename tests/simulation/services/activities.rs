//! The activity service around midnight, and with a type that is not counted yet.
use corduroy_proto::runtime::query_call;
use corduroy_runtime::{
    Registry,
    calls::{CommandOptions, Services},
    service::Consistency,
    testing::{ServiceSim, SimServices},
};
use corduroy_shop::{activity::rules::Activity, order::rules::Order, settings::Settings};
use corduroy_shop_proto::order::{self as pb, command::Command};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);

/// Starts three simulated nodes that take orders and count them. Cancelled orders are counted only by nodes that start
/// while `count_cancelled` is true.
async fn start_cluster(sim: &ServiceSim, count_cancelled: Arc<AtomicBool>) -> SimServices {
    sim.cluster(3, move |node: Registry| {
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
fn set_clocks(sim: &ServiceSim, micros: u64) -> i64 {
    let offset = i64::try_from(micros).unwrap() - i64::try_from(sim.world().env(1).clock.now().0).unwrap();
    set_clock_offsets(sim, offset);
    offset
}

fn set_clock_offsets(sim: &ServiceSim, micros: i64) {
    (1..=3).for_each(|node| sim.world().set_clock_offset(node, micros));
}

/// A32: orders that are placed around midnight UTC count on the day of their event.
#[test]
fn activity_counts_on_the_day_of_the_event() {
    // 2034-07-01 begins.
    const MIDNIGHT: u64 = 2_035_324_800_000_000;
    for seed in 0..3 {
        ServiceSim::seed(seed).run(async |sim| {
            set_clocks(sim, MIDNIGHT - 20_000_000);
            let shop = start_cluster(sim, Arc::new(AtomicBool::new(true))).await;
            let mut before = 0;
            let mut after = 0;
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
    let found =
        shop.on(1, async move |services: Services| services.get::<Order>(&order, Consistency::Linearizable).await);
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
        ServiceSim::seed(seed).run(async |sim| {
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
                let redriven = shop.on(1, async move |services: Services| {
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
    let reply = shop.on(2, async |services: Services| {
        services.query("activity", 0, query_call::What::Letters(true), Consistency::Linearizable).await
    });
    let letters = reply.await.unwrap().unwrap().value.letters;
    letters.into_iter().map(|letter| (letter.id, letter.error)).collect()
}
