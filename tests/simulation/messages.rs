//! How many messages between nodes an entry costs, with busy partitions and with rarely used ones.
use corduroy_log::{
    NewRecord, NewTopic,
    telemetry::MessageKind,
    testing::{Sim, SimCluster},
};
use futures::future::join_all;
use std::time::Duration;

const TOPIC: &str = "order";
const SECOND: Duration = Duration::from_secs(1);

async fn start(sim: &Sim, partitions: u32) -> SimCluster {
    let cluster = SimCluster::new(sim, 3);
    cluster.start().await;
    cluster.create_topic(NewTopic::new(TOPIC, partitions)).await.unwrap();
    cluster
}

async fn append(cluster: &SimCluster, partition: u32) {
    cluster.append(TOPIC, partition, vec![NewRecord::new("x")]).await.unwrap();
}

/// Runs a load that appends this number of entries. Prints the messages of each kind per entry, and returns the sum of `kinds`.
async fn messages_per_entry(sim: &Sim, kinds: &[MessageKind], entries: u32, load: impl Future<Output = ()>) -> f64 {
    let before = MessageKind::ALL.map(|kind| sim.delivered_messages(kind));
    load.await;

    let mut sum = 0.0;
    for (kind, before) in MessageKind::ALL.into_iter().zip(before) {
        let per_entry = (sim.delivered_messages(kind) - before) as f64 / f64::from(entries);
        println!("{}: {per_entry:.2} per entry", kind.as_str());
        if kinds.contains(&kind) {
            sum += per_entry;
        }
    }
    sum
}

/// An append and an ack for each of the two followers are the minimum.
#[test]
fn entry_of_a_busy_partition_costs_about_four_messages() {
    const PARTITIONS: u32 = 48;
    const APPENDS: u32 = 50;

    let sim = Sim::seed(1);
    sim.run(async {
        let cluster = &start(&sim, PARTITIONS).await;
        let load = async |appends: u32| {
            let producer = |partition: u32| async move {
                for _ in 0..appends {
                    append(cluster, partition).await;
                }
            };
            join_all((0..PARTITIONS).map(producer)).await;
        };
        load(3).await;

        let messages = messages_per_entry(&sim, &MessageKind::ALL, PARTITIONS * APPENDS, load(APPENDS)).await;
        assert!((2.0..=4.3).contains(&messages), "{messages:.2} messages per entry");
    });
}

#[test]
fn entry_of_a_rarely_used_partition_costs_few_heartbeats() {
    const PARTITIONS: u32 = 200;
    const SECONDS: u32 = 2;

    let sim = Sim::seed(1);
    sim.run(async {
        let cluster = &start(&sim, PARTITIONS).await;
        let load = async |seconds: u32| {
            let producer = |partition: u32| async move {
                cluster.sim().sleep(SECOND * partition / PARTITIONS).await;
                append(cluster, partition).await;
            };
            for _ in 0..seconds {
                futures::join!(sim.sleep(SECOND), join_all((0..PARTITIONS).map(producer)));
            }
        };
        load(1).await;

        let heartbeats = messages_per_entry(&sim, &[MessageKind::Heartbeat], PARTITIONS * SECONDS, load(SECONDS)).await;
        assert!(heartbeats <= 4.5, "{heartbeats:.2} heartbeats per entry");
    });
}
