use super::*;
use corduroy_log::{
    NewRecord, NewTopic,
    testing::{Sim, SimCluster},
};

const TOPIC: &str = "clicks";

/// Three nodes, and three partitions with one replica each. So a search reads local and remote ones.
async fn start(sim: &Sim) -> SimCluster {
    let cluster = SimCluster::with_config(sim, 3, |_| {});
    for node in 1..=3 {
        cluster.restart(node).await.expect("it starts");
    }
    cluster.ready().await;
    cluster.create_topic(NewTopic { replication: Some(1), ..NewTopic::new(TOPIC, 3) }).await.expect("it is new");
    cluster
}

/// Searches at node 1 for values that end with 7. `last`: the page before.
async fn page(cluster: &SimCluster, last: Option<&Found>, limit: usize) -> Found {
    let before = |partition: u32| last.and_then(|last| last.partitions[partition as usize].next());
    let starts = Vec::from_iter((0..3).map(|partition| Start { partition, before: before(partition) }));

    let search = async move |log: Log| {
        let matches = |record: &Record| record.value.ends_with(b"7");
        Search { topic: TOPIC, starts, matches: &matches, limit, consistency: Consistency::Stale }.run(&log).await
    };
    cluster.on(1, search).await.expect("the node runs")
}

fn values(found: &Found) -> Vec<String> {
    found.records.iter().map(|found| String::from_utf8_lossy(&found.record.value).into_owned()).collect()
}

#[test]
fn pages_have_each_match_of_all_partitions_once_and_newest_first() {
    let sim = Sim::seed(1);
    sim.run(async {
        let cluster = start(&sim).await;
        for (batch, partition) in (0..).zip([0, 1, 2, 2, 2, 0, 1, 0, 0, 2]) {
            let records = (0..25).map(|number| NewRecord::new((25 * batch + number).to_string())).collect();
            cluster.append(TOPIC, partition, records).await.expect("it has a leader");
            sim.sleep(Duration::from_secs(1)).await;
        }

        let mut found = page(&cluster, None, 4).await;
        assert_eq!(values(&found), ["247", "237", "227", "217"]);
        assert_eq!(found.searched() + found.remaining(), 250);

        let mut all = values(&found);
        while found.remaining() > 0 {
            found = page(&cluster, Some(&found), 4).await;
            all.extend(values(&found));
        }
        assert_eq!(all, Vec::from_iter((0..25).rev().map(|tens| (10 * tens + 7).to_string())));
    });
}

#[test]
fn page_ends_when_its_bytes_are_used_up_and_the_next_goes_on() {
    let sim = Sim::seed(1);
    sim.run(async {
        let cluster = start(&sim).await;
        let local = cluster.log(1).expect("the node runs").partitions();
        let local = local.iter().map(|partition| partition.info()).find(|info| info.topic == TOPIC);
        let partition = local.map_or(0, |info| info.partition);
        cluster.append(TOPIC, partition, vec![NewRecord::new("7")]).await.expect("it has a leader");
        for _ in 0..80 {
            cluster.append(TOPIC, partition, vec![NewRecord::new(vec![0; 512 << 10])]).await.expect("it has a leader");
        }

        let mut found = page(&cluster, None, 10).await;
        assert!(found.records.is_empty() && found.remaining() > 0 && found.searched_back_to().is_some());
        while found.remaining() > 0 {
            assert!(found.searched() > 0);
            found = page(&cluster, Some(&found), 10).await;
        }
        assert_eq!(values(&found), ["7"]);
    });
}

#[test]
fn partition_that_is_down_is_reported_and_the_others_are_searched() {
    let sim = Sim::seed(1);
    sim.run(async {
        let cluster = start(&sim).await;
        let mut leaders = Vec::new();
        for partition in 0..3 {
            cluster.append(TOPIC, partition, vec![NewRecord::new("7")]).await.expect("it has a leader");
            leaders.push(cluster.await_leader(TOPIC, partition).await);
        }
        let lost = *leaders.iter().find(|leader| **leader != 1).expect("the partitions are spread");
        cluster.power_cut(lost);

        let found = page(&cluster, None, 10).await;
        for (progress, leader) in found.partitions.iter().zip(leaders) {
            let has_record = found.records.iter().any(|found| found.partition == progress.partition);
            assert_eq!((progress.error.is_some(), has_record), (leader == lost, leader != lost), "{progress:?}");
        }
    });
}
