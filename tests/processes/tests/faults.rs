//! Processes of the built binary are killed or paused. Afterwards every acknowledged record must be at its offset on
//! all three nodes.
//!
//! Each test asserts that its fault happened, and that appends were acknowledged before and after it, and during it if
//! a majority ran.
use crate::harness::{AssertNode as _, Cluster, NodeProcess, Run, TEST_TIMEOUT, TOPIC, http_get, settle, wait_until};
use corduroy_client::{Consistency, ReadOptions};
use corduroy_log::{
    Env, OpenError, Record,
    offline::{DumpEnd, DumpError, dump},
    testing::rounds,
};
use corduroy_tests::checker::Progress;
use std::time::{Duration, Instant};

/// Two partitions have at most two leaders: one of three nodes leads nothing.
const PARTITIONS: u32 = 2;

#[tokio::test(flavor = "multi_thread")]
async fn every_record_is_on_every_replica_without_faults() {
    let report = Run::start(Cluster::start(), PARTITIONS).await.check().await;
    assert_eq!((report.refused, report.unknown), (0, 0), "nothing was disturbed");
}

#[tokio::test(flavor = "multi_thread")]
async fn records_survive_once_and_in_order_when_the_leader_is_killed() {
    let mut run = Run::start(Cluster::start(), PARTITIONS).await;
    let leader = run.leader().await;
    run.begin_fault("kill -9 of the leader", Progress::Throughout);
    let old = run.cluster.node(leader).pid().unwrap();
    run.cluster.node(leader).kill();
    let leaders = run.cluster.leaders_without(PARTITIONS, leader).await;
    assert_ne!(leaders[0], leader, "another node must lead the partition");
    run.faults.mark_fired();
    run.wait_for_progress().await;
    restart(&mut run.cluster, leader, old);
    run.end_fault();
    run.check().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_survive_once_and_in_order_when_a_follower_is_killed() {
    let mut run = Run::start(Cluster::start(), PARTITIONS).await;
    let leaders = run.cluster.leaders(PARTITIONS).await;
    let follower = (1..=3).find(|id| !leaders.contains(id)).expect("three nodes, two partitions");
    run.begin_fault("kill -9 of a follower", Progress::Throughout);
    let old = run.cluster.node(follower).pid().unwrap();
    run.cluster.node(follower).kill();
    run.faults.mark_fired();
    run.wait_for_progress().await;
    restart(&mut run.cluster, follower, old);
    run.end_fault();
    run.check().await;
}

/// A single kill can come just after a write, when no record is only in memory. So there are several.
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_survive_killing_all_nodes_at_once() {
    let mut run = Run::start(Cluster::start(), PARTITIONS).await;
    for _ in 0..3 {
        run.wait_for_progress().await;
        run.begin_fault("kill -9 of all three", Progress::BeforeAndAfter);
        let old: Vec<u32> = run.cluster.pids();
        run.cluster.kill_all();
        run.faults.mark_fired();
        run.cluster.start_all();
        let new: Vec<u32> = run.cluster.pids();
        assert!(old.iter().all(|pid| !new.contains(pid)), "new processes: {old:?}, then {new:?}");
        run.end_fault();
    }
    run.check().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_leader_serves_no_stale_reads_and_loses_nothing() {
    let mut run = Run::start(Cluster::start(), PARTITIONS).await;
    let leader = run.leader().await;
    let client = run.cluster.client().await;
    let node = Some(run.cluster.grpc().remove(leader as usize - 1));
    let at_leader = ReadOptions { consistency: Consistency::Linearizable, node, ..ReadOptions::default() };
    client.read(TOPIC, 0, 0, &at_leader).await.expect("the leader runs");

    run.begin_fault("SIGSTOP of the leader", Progress::Throughout);
    assert!(run.cluster.node(leader).pause());
    // First wait for appends, which need the new leader: each status request waits two seconds for the frozen node.
    run.wait_for_progress().await;
    // This read waits in the socket of the frozen node.
    let acknowledged = run.load.recorder.acked()[0];
    let read = tokio::spawn(async move { client.read(TOPIC, 0, 0, &at_leader).await });
    let leaders = run.cluster.leaders_without(PARTITIONS, leader).await;
    assert_ne!(leaders[0], leader, "another node must lead the partition");
    run.faults.mark_fired();
    // The frozen node wakes up with outdated leadership.
    assert!(run.cluster.node(leader).resume());
    if let Ok(page) = read.await.unwrap() {
        assert!(page.end_offset >= acknowledged, "a read ends at {}, before {acknowledged}", page.end_offset);
    }
    run.cluster.node(leader).wait_ready();
    run.end_fault();
    run.check().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_survive_killing_each_node_in_turn() {
    let mut run = Run::start(Cluster::start(), PARTITIONS).await;
    for id in 1..=3 {
        run.begin_fault(&format!("kill -9 of node {id}"), Progress::Throughout);
        let old = run.cluster.node(id).pid().unwrap();
        run.cluster.node(id).kill();
        run.faults.mark_fired();
        run.wait_for_progress().await;
        restart(&mut run.cluster, id, old);
        run.end_fault();
    }
    run.check().await;
}

/// The load is stopped during the kills, so the log must be identical after every start.
#[tokio::test(flavor = "multi_thread")]
async fn kills_during_startup_leave_the_log_of_a_node_unchanged() {
    const VICTIM: u64 = 2;
    let kills_wanted = rounds(5, 50);
    // The kills are spread over this number of moments between the start and readiness.
    let moments = kills_wanted.max(15);
    let mut run = Run::start(Cluster::start(), PARTITIONS).await;
    // This fills half a dozen segments.
    run.load.append_large(&run.cluster, 60, 60_000).await;
    run.load.stop().await;
    settle(&run.cluster, PARTITIONS).await;
    run.begin_fault("kill -9 before it is ready, again and again", Progress::BeforeAndAfter);
    let victim = run.cluster.node(VICTIM);
    victim.kill();
    let before = records(victim);
    assert!(before.iter().all(|records| !records.is_empty()), "every partition must have data");

    let started = Instant::now();
    victim.start();
    victim.wait_open();
    // An estimate of the time until the node is ready, which is mostly recovery.
    let mut longest = started.elapsed() * 5 / 4;
    victim.kill();
    kill_after_first_write(victim);

    let mut kills = 0;
    let mut in_recovery = 0;
    let mut early = 0;
    for attempt in 0..4 * moments {
        if kills >= kills_wanted && in_recovery > 0 {
            break;
        }
        victim.start();
        std::thread::sleep(longest * (attempt * 7 % moments) / moments);
        let health = http_get(victim.ports.http, "/readyz?verbose");
        victim.kill();
        match health {
            Ok((200, _)) => longest = longest * 9 / 10,
            Ok((_, checks)) => {
                kills += 1;
                in_recovery += u32::from(checks.contains("[-] recovery"));
            }
            // The kill came before the ports were open, and so before the node used any file.
            Err(_) => early += 1,
        }
        assert!(records(victim) == before, "the log has changed after {kills} kills");
    }
    assert!(kills >= kills_wanted, "only {kills} kills during startup; {early} came before it");
    assert!(in_recovery > 0, "no kill happened during recovery");
    println!("{kills} kills during startup, {in_recovery} of them in recovery; {early} before startup");
    run.faults.mark_fired();
    victim.start();
    victim.wait_ready();
    run.load.resume(&run.cluster).await;
    run.end_fault();
    run.check().await;
}

/// Starts a node, and kills it as soon as it has counted this start in its identity. Kills at chosen times can miss that moment.
fn kill_after_first_write(node: &mut NodeProcess) {
    // The second of three copies makes the change valid.
    let identity = node.data.join("identity.2");
    let before = std::fs::read(&identity).unwrap();
    let deadline = Instant::now() + TEST_TIMEOUT;

    node.start();
    while std::fs::read(&identity).unwrap() == before {
        assert!(Instant::now() < deadline, "the node does not start:\n{}", node.log_tail());
        std::thread::sleep(Duration::from_micros(200));
    }
    node.kill();
}

/// All records of a stopped node, committed or not: those of the cluster map, then those of each partition.
fn records(node: &NodeProcess) -> Vec<Vec<Record>> {
    assert!(!node.is_running(), "node {} must be stopped before its data directory is read", node.id);
    let topics = std::iter::once(("_cluster", 0)).chain((0..PARTITIONS).map(|partition| (TOPIC, partition)));
    let read = |(topic, partition)| -> Vec<Record> {
        // A process that another test starts shares the lock of an earlier dump until it executes its program.
        let found =
            wait_until("the lock", || match dump(&Env::real().disk, &node.data, topic, partition, DumpEnd::Written) {
                Err(DumpError::Open(locked @ OpenError::Locked(_))) => Err(locked.to_string()),
                found => Ok(found),
            });
        found.expect("the log can be read").map(|record| record.expect("the log is intact")).collect()
    };
    topics.map(read).collect()
}

/// Starts a killed node again and waits until it is ready, as a new process.
fn restart(cluster: &mut Cluster, id: u64, old: u32) {
    let node = cluster.node(id);
    node.start();
    assert_ne!(node.pid().unwrap(), old, "a new process");
    node.wait_ready();
}
