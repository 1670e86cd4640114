//! A void that arrives before its hold. The shop's order service never does that, so a test service emits the events of
//! orders, and the real payment and stock services react to them.
use corduroy_log::Consistency;
use corduroy_runtime::{
    service::{At, Decide, Head, Input, Refusal, Service, contract, partition_of},
    testing::{ServiceSim, SimServices},
};
use corduroy_shop::{payment::rules::Payment, stock::rules::Stock};
use corduroy_shop_proto::{
    order::{self, event::Event},
    payment, stock,
};
use prost::Message as _;
use std::time::Duration;

const USER: &str = "someone";
const ITEM: &str = "thing";

/// An order service that emits the events it gets as commands.
#[derive(Clone, Copy, Debug)]
struct ScriptedOrders;

contract!(ScriptedOrders { name: "order", command: order::Event, event: order::Event, state: () });

impl Service for ScriptedOrders {
    type Partition = ();

    fn decide(&self, _: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        cx.emit(input.command.clone());
        Ok(())
    }

    fn evolve(_: &mut Option<()>, _: &str, _: &order::Event, _: At) {}
}

/// Emits an event of the order `o`.
async fn emit(shop: &SimServices, event: Event) {
    shop.command::<ScriptedOrders>("o", &order::Event { event: Some(event) }).await.unwrap();
}

/// Gives the user credit, and creates the item with a stock of 10.
async fn create_user_and_item(shop: &SimServices) {
    let opened = payment::Command { command: Some(payment::command::Command::Open(payment::Open::default())) };
    let funds = payment::command::Command::AddFunds(payment::Amount { amount: 100 });
    for command in [opened, payment::Command { command: Some(funds) }] {
        shop.command::<Payment>(USER, &command).await.unwrap();
    }
    for command in [stock::command::Command::Create(stock::Create { price: 4 }), stock::command::Command::Add(10)] {
        shop.command::<Stock>(ITEM, &stock::Command { command: Some(command) }).await.unwrap();
    }
}

/// The values of all records of a partition, read from one node.
async fn events(shop: &SimServices, topic: &'static str, partition: u32, node: u64) -> Vec<bytes::Bytes> {
    let read = shop
        .logs()
        .on(node, async move |log| log.partition(topic, partition)?.read(0, 1 << 20, 1000, Consistency::Stale).await);
    read.await.unwrap().unwrap().records.into_iter().map(|record| record.value).collect()
}

/// The leader that has applied the void loses power before the hold arrives.
#[test]
fn hold_after_its_void_is_refused_and_reserves_nothing() {
    for seed in 0..6 {
        ServiceSim::seed(seed).run(async |sim| {
            let services = |node: corduroy_runtime::Registry| {
                node.service_with(ScriptedOrders, 1).service_with(Payment, 2).service_with(Stock, 2)
            };
            let checkpoints = |config: &mut corduroy_log::Config| {
                config.timing.checkpoint_interval = Duration::from_secs(1);
            };
            let shop = sim.cluster_with(3, services, checkpoints).await;
            create_user_and_item(&shop).await;
            let (of_user, of_item) = (partition_of(USER, 2), partition_of(ITEM, 2));
            let attempt = Some(order::Attempt { order: "o".into(), incarnation: 1, attempt: 1, customer: USER.into() });
            let release = order::ReleaseRequested { attempt: attempt.clone(), stock_partitions: vec![of_item] };
            emit(&shop, Event::StockReleaseRequested(release.clone())).await;
            emit(&shop, Event::PaymentReleaseRequested(release)).await;
            shop.rest().await;
            // The stored void must survive its leader, in a checkpoint or in the log.
            let leader =
                if seed % 2 == 0 { shop.leader::<Payment>(USER).await } else { shop.leader::<Stock>(ITEM).await };
            sim.sleep(Duration::from_secs(2)).await;
            shop.power_cut(leader);
            let line = order::Line { item: ITEM.into(), quantity: 3, price: Some(4), quoted: false };
            let started = order::CheckoutStarted {
                attempt: attempt.clone(),
                total: 12,
                lines: vec![line.clone()],
                ..order::CheckoutStarted::default()
            };
            emit(&shop, Event::CheckoutStarted(started)).await;
            let parts = vec![order::StockPart { partition: of_item, lines: vec![line] }];
            emit(&shop, Event::StockRequested(order::StockRequested { attempt, parts })).await;
            shop.restart(leader).await;
            shop.ready().await;
            shop.rest().await;
            for node in 1..=3 {
                let account = &shop.aggregates::<Payment>(node).await[USER];
                assert_eq!((account.available, account.held, account.spent), (100, 0, 0), "seed {seed}, node {node}");
                let Some(stock::state::State::Item(item)) = &shop.aggregates::<Stock>(node).await[ITEM].state else {
                    panic!("not an item")
                };
                assert_eq!((item.free, item.held, item.sold), (10, 0, 0), "seed {seed}, node {node}");
                // Both services have refused the hold.
                let paid = events(&shop, "payment", of_user, node).await.pop().unwrap();
                let paid = payment::Event::decode(paid).unwrap().event;
                let refused = matches!(&paid, Some(payment::event::Event::Refused(why)) if why.reason == "voided");
                assert!(refused, "seed {seed}, node {node}: {paid:?}");
                let taken = events(&shop, "stock", of_item, node).await.pop().unwrap();
                let taken = stock::Event::decode(taken).unwrap().event;
                let refused = matches!(&taken, Some(stock::event::Event::Refused(why)) if why.reason == "voided");
                assert!(refused, "seed {seed}, node {node}: {taken:?}");
            }
        });
    }
}
