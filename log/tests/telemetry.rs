//! What the logs of a simulated cluster tell about themselves.
use corduroy_log::{
    NewRecord, NewTopic,
    telemetry::ElectionReason,
    testing::{Sim, SimCluster},
};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

async fn start(sim: &Sim) -> SimCluster {
    let cluster = SimCluster::new(sim, 3);
    cluster.start().await;
    cluster.create_topic(NewTopic::new("order", 1)).await.unwrap();
    sim.sleep(SECOND).await;
    cluster
}

#[test]
fn new_leader_knows_why_the_previous_one_has_ended() {
    for reason in [ElectionReason::Timeout, ElectionReason::ProcessDied, ElectionReason::Shutdown] {
        let sim = &Sim::seed(1);
        sim.run(async {
            let cluster = start(sim).await;
            let old = cluster.await_leader("order", 0).await;
            match reason {
                ElectionReason::Timeout => cluster.pause(old),
                ElectionReason::ProcessDied => cluster.kill(old),
                _ => cluster.on(old, async |log| log.leave().await).await.unwrap(),
            }
            sim.sleep(2 * SECOND).await;
            let new = cluster.await_leader("order", 0).await;
            let mut changes = cluster.on(new, async |log| log.take_leader_changes()).await.unwrap();
            changes.retain(|change| change.partition == "order/0");
            let [change] = &changes[..] else { panic!("{changes:?}") };
            assert_eq!((change.previous, change.leader, change.reason), (Some(old), new, reason));
            let is_long = change.leaderless.unwrap() > SECOND / 4;
            assert_eq!(is_long, reason == ElectionReason::Timeout, "{change:?}");
        });
    }
}

#[test]
fn node_knows_the_peers_whose_heartbeats_are_too_rare_for_it() {
    let sim = &Sim::seed(1);
    sim.run(async {
        let cluster = SimCluster::with_config(sim, 3, |config| {
            if config.node == 2 {
                config.timing.heartbeat = SECOND;
                config.timing.election_min = 5 * SECOND;
                config.timing.election_max = 7 * SECOND;
            }
        });
        cluster.start().await;
        sim.sleep(10 * SECOND).await;

        for (node, expected) in [(1, vec![2]), (2, vec![]), (3, vec![2])] {
            let found = cluster.on(node, async |log| log.timing_mismatches()).await.unwrap();
            assert_eq!(Vec::from_iter(found.iter().map(|mismatch| mismatch.peer)), expected);
        }
    });
}

#[test]
fn leader_reports_each_time_without_a_majority() {
    let sim = &Sim::seed(1);
    sim.run(async {
        let cluster = start(sim).await;
        let leader = cluster.await_leader("order", 0).await;
        // With only one follower, no other node can be elected while the leader is heard.
        cluster.kill(leader % 3 + 1);
        let follower = (leader + 1) % 3 + 1;
        for seconds in [15, 5] {
            cluster.pause(follower);
            sim.sleep(seconds * SECOND).await;
            cluster.resume(follower);
            sim.sleep(10 * SECOND).await;
            let mut changes = cluster.on(leader, async |log| log.take_leader_changes()).await.unwrap();
            changes.retain(|change| change.partition == "order/0");
            let [change] = &changes[..] else { panic!("{changes:?}") };
            assert_eq!((change.leader, change.reason), (leader, ElectionReason::MajorityLost));
            assert!(change.leaderless.unwrap().abs_diff(seconds * SECOND) < SECOND, "{change:?}");
        }
    });
}

#[test]
fn last_replica_knows_that_the_process_of_its_leader_died() {
    let sim = &Sim::seed(1);
    sim.run(async {
        let cluster = start(sim).await;
        let leader = cluster.await_leader("order", 0).await;
        for node in [leader % 3 + 1, leader] {
            cluster.kill(node);
            sim.sleep(5 * SECOND).await;
        }
        cluster.restart(leader).await.unwrap();
        sim.sleep(5 * SECOND).await;
        let changes = cluster.on((leader + 1) % 3 + 1, async |log| log.take_leader_changes()).await.unwrap();
        let change = changes.iter().find(|change| change.partition == "order/0").unwrap();
        assert_eq!((change.previous, change.reason), (Some(leader), ElectionReason::ProcessDied));
    });
}

#[test]
fn paused_replica_reports_the_whole_time_without_a_leader() {
    let sim = &Sim::seed(1);
    sim.run(async {
        let cluster = start(sim).await;
        let old = cluster.await_leader("order", 0).await;
        let paused = old % 3 + 1;
        cluster.pause(paused);
        sim.sleep(SECOND / 2).await;
        cluster.kill(old);
        sim.sleep(20 * SECOND).await;
        cluster.resume(paused);
        sim.sleep(2 * SECOND).await;
        let changes = cluster.on(paused, async |log| log.take_leader_changes()).await.unwrap();
        let change = changes.iter().find(|change| change.partition == "order/0").unwrap();
        assert!(change.leaderless > Some(20 * SECOND), "{change:?}");
    });
}

#[test]
fn slow_followers_show_in_their_syncs_and_in_the_majority_of_the_leader() {
    let sim = &Sim::seed(1);
    sim.run(async {
        let cluster = start(sim).await;
        let leader = cluster.await_leader("order", 0).await;
        let delay = Duration::from_millis(120);
        cluster
            .nodes()
            .into_iter()
            .filter(|node| *node != leader)
            .for_each(|node| sim.set_sync_delay(node, delay..=delay));
        for _ in 0..10 {
            cluster.append("order", 0, vec![NewRecord::new("placed")]).await.unwrap();
        }
        for node in cluster.nodes() {
            let latencies = cluster.on(node, async |log| log.latencies()).await.unwrap();
            let slow: Vec<_> =
                latencies.iter().filter(|latency| latency.current >= delay).map(|latency| &*latency.label).collect();
            assert_eq!(slow, [if node == leader { "majority" } else { "sync" }], "{latencies:?}");
        }
    });
}
