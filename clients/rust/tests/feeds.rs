//! Subscriptions on a node without a replica of the partition, over real sockets between nodes in this process.
use corduroy_client::{Admin, Client, NewRecord};
use corduroy_runtime::testing::{LocalCluster, block_on};
use std::time::Duration;

const TOPIC: &str = "orders";

/// Receives records until there are `wanted` values, and checks their offsets.
macro_rules! take {
    ($subscription:expr, $values:expr, $wanted:expr) => {
        while $values.len() < $wanted {
            for record in tokio::time::timeout(Duration::from_secs(60), $subscription.next()).await?? {
                assert_eq!(record.offset, $values.len() as u64, "a gap or a duplicate");
                $values.push(record.value);
            }
        }
    };
}

#[test]
fn subscription_without_local_replica_survives_node_restarts() -> Result<(), Box<dyn std::error::Error>> {
    block_on(async {
        let mut cluster = LocalCluster::start(4).await?;
        let admin = Admin::new(cluster.admin(), Duration::from_secs(60))?;
        admin.create_topic(TOPIC, 1, Some(3)).await?;
        let client = Client::builder().endpoints(cluster.grpc()).timeout(Duration::from_secs(60)).connect().await?;
        let replicas = client.topology(TOPIC).await?.partitions[0].replicas.clone();
        let stranger = (1..=4).find(|node| !replicas.contains(node)).expect("three of four hold it");
        let producer = client.producer(TOPIC).partition(0).build();
        let append = async |numbers: std::ops::Range<u32>| {
            for number in numbers {
                // `flush` waits for the answers.
                drop(producer.send(NewRecord::new(number.to_string())).await?);
            }
            producer.flush().await;
            Ok::<(), corduroy_client::Error>(())
        };

        append(0..2_000).await?;
        let log = cluster.node(stranger).expect("the node runs").log();
        assert!(log.partition(TOPIC, 0).is_err(), "the node has a replica");
        let mut subscription = log.subscribe(TOPIC, 0, 0)?;
        let mut values = Vec::new();
        take!(subscription, values, 2_000);
        let feeder = subscription.source_node().expect("another node sends the records");
        assert!(replicas.contains(&feeder));

        cluster.stop_node(feeder).await;
        append(2_000..4_000).await?;
        take!(subscription, values, 4_000);
        assert_ne!(subscription.source_node(), Some(feeder), "the records come from a stopped node");
        cluster.start_node(feeder).await?;
        cluster.ready().await?;

        let next = subscription.next_offset();
        drop((subscription, log));
        cluster.stop_node(stranger).await;
        append(4_000..5_000).await?;
        cluster.start_node(stranger).await?;
        cluster.ready().await?;
        let log = cluster.node(stranger).expect("the node runs again").log();
        let mut subscription = log.subscribe(TOPIC, 0, next)?;
        take!(subscription, values, 5_000);
        let expected: Vec<String> = (0..5_000).map(|number: u32| number.to_string()).collect();
        assert!(values == expected, "records are missing or out of order");
        Ok(())
    })
}
