//! Full, slow and failing disks under three real nodes with a load. Afterwards every acknowledged record must be at its
//! offset on all nodes.
use crate::harness::{
    AssertExit as _, AssertNode as _, Cluster, Run, SmallDisk, TEST_TIMEOUT, TOPIC, Tracer, http_get, wait_until,
};
use corduroy_client::{Consistency, Error, NewRecord, ReadOptions};
use corduroy_log::testing::rounds;
use corduroy_tests::checker::Progress;
use std::time::Duration;

const PARTITIONS: u32 = 2;
/// Size of the file system of each data directory in MiB.
const MEBIBYTES: u32 = 64;

/// Waits until a node refuses appends for lack of space, or accepts them again, by its metrics.
async fn wait_refusing(cluster: &Cluster, node: u64, refusing: bool) {
    let port = cluster.nodes.iter().find(|known| known.id == node).expect("ids are 1, 2, 3").ports.http;
    let wanted = format!("corduroy_disk_refuses_appends{{node=\"{node}\"}} {}", u8::from(refusing));
    let refuses = async || match http_get(port, "/metrics") {
        Ok((_, text)) if text.contains(&wanted) => Ok(()),
        metrics => Err(format!("{metrics:?}")),
    };
    cluster.wait_until(&wanted, refuses).await;
}

/// Configures a cluster whose data directories are small file systems.
fn small_disks() -> (Cluster, Vec<SmallDisk>) {
    let cluster = Cluster::configured();
    let disks = cluster.nodes.iter().map(|node| SmallDisk::mount(&node.data, MEBIBYTES)).collect();
    (cluster, disks)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, to mount small file systems"]
async fn node_with_full_disk_transfers_leadership_and_restarts() {
    let (cluster, disks) = small_disks();
    let mut run = Run::start(cluster, PARTITIONS).await;
    let full = run.leader().await;
    let disk = &disks[full as usize - 1];
    run.begin_fault("the disk of a leader is full", Progress::Throughout);
    assert!(disk.fill() > 1 << 20);
    wait_refusing(&run.cluster, full, true).await;
    run.cluster.leaders_without(PARTITIONS, full).await;
    run.faults.mark_fired();
    // Writes continue on the other nodes.
    run.wait_for_progress().await;

    for round in 0..rounds(1, 3) {
        run.cluster.node(full).kill();
        disk.fill();
        assert_eq!(disk.free(), 0, "round {round}");
        run.cluster.node(full).start();
        run.cluster.node(full).wait_ready();
        wait_refusing(&run.cluster, full, true).await;
        run.wait_for_progress().await;
    }

    disk.empty();
    wait_refusing(&run.cluster, full, false).await;
    run.end_fault();
    run.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, to mount small file systems"]
async fn appends_are_refused_and_reads_served_when_all_disks_are_full() {
    let (cluster, disks) = small_disks();
    let mut run = Run::start(cluster, PARTITIONS).await;
    run.begin_fault("every disk is full", Progress::BeforeAndAfter);
    let filled: Vec<u64> = disks.iter().map(SmallDisk::fill).collect();
    assert!(filled.iter().all(|bytes| *bytes > 0), "{filled:?}");
    for node in 1..=3 {
        wait_refusing(&run.cluster, node, true).await;
    }
    run.faults.mark_fired();
    // The client retries a refusal for lack of space until its timeout, so this client has a short one. A read may have
    // to wait for an election.
    let impatient = run.cluster.client_with_timeout(Duration::from_secs(2)).await;
    let client = run.cluster.client_with_timeout(TEST_TIMEOUT).await;
    for partition in 0..PARTITIONS {
        let refused = async || match impatient.append(TOPIC, Some(partition), vec![NewRecord::new("for a probe")]).await
        {
            Err(Error::Full { message, .. }) => Ok(message),
            // On a busy machine the partition may have no leader for a while.
            Err(error) => Err(error.to_string()),
            Ok(appended) => panic!("appended to a full disk: {appended:?}"),
        };
        let message = run.cluster.wait_until("a refusal for lack of space", refused).await;
        assert!(message.contains("no space for order/") && message.contains("bytes are free"), "{message}");
        let options = ReadOptions { consistency: Consistency::Linearizable, ..ReadOptions::default() };
        let page = client.read(TOPIC, partition, 0, &options).await.expect("reads are served");
        assert!(!page.records.is_empty());
    }
    let status = run.cluster.admin().cluster().await.expect("the admin API responds");
    for node in &status.nodes {
        let disk = node.disk.as_ref().expect("the node responds");
        assert_ne!(disk.space, "plenty", "node {}: {disk:?}", node.id);
    }
    disks.iter().for_each(SmallDisk::empty);
    for node in 1..=3 {
        wait_refusing(&run.cluster, node, false).await;
    }
    run.end_fault();
    run.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and strace"]
async fn failed_sync_halts_the_leader_without_losing_records() {
    let mut run = Run::start(Cluster::configured(), PARTITIONS).await;
    let leader = run.leader().await;
    run.begin_fault("fdatasync fails with EIO, once", Progress::Throughout);
    let pid = run.cluster.node(leader).pid().unwrap();
    let tracer = Tracer::attach(pid, "fdatasync:error=EIO:when=1", run.cluster.dir());
    run.cluster.node(leader).wait().assert(70, &["DISK_FAILED"]);
    assert!(tracer.fired(), "{}", tracer.output());
    run.faults.mark_fired();
    drop(tracer);
    run.cluster.leaders_without(PARTITIONS, leader).await;
    run.wait_for_progress().await;
    run.cluster.node(leader).start();
    run.cluster.node(leader).wait_ready();
    run.end_fault();
    run.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and strace"]
async fn slow_sync_moves_leadership_but_halts_no_node() {
    let mut run = Run::start(Cluster::configured(), PARTITIONS).await;
    let leader = run.leader().await;
    run.begin_fault("fdatasync takes five seconds, once", Progress::Throughout);
    let pid = run.cluster.node(leader).pid().unwrap();
    let mut slow_peers = 0;
    let tracer = loop {
        let tracer = Tracer::attach(pid, "fdatasync:delay_enter=5000000:when=1", run.cluster.dir());
        if tokio::time::timeout(TEST_TIMEOUT / 3, run.cluster.leaders_without(PARTITIONS, leader)).await.is_ok() {
            break tracer;
        }
        // All nodes share the disk of this machine. If that was slow, too, there was no better leader.
        let reports = run.cluster.node(leader).log_of_run().matches("writes_overdue: true").count();
        assert!((slow_peers + 1..20).contains(&reports), "node {leader} still leads\n{}", run.cluster.logs());
        slow_peers = reports;
    };
    run.wait_for_progress().await;
    run.cluster.node(leader).assert_alive();
    wait_until("the slow sync to end", || {
        run.cluster.node(leader).assert_alive();
        if tracer.fired() { Ok(()) } else { Err(tracer.output()) }
    });
    run.faults.mark_fired();
    drop(tracer);
    run.cluster.node(leader).assert_alive();
    run.cluster.node(leader).wait_ready();
    run.end_fault();
    run.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and strace"]
async fn hanging_sync_halts_the_node_with_disk_failed() {
    const HALTED: &str = "the disk has not finished a write within";
    let mut run = Run::start(Cluster::configured(), PARTITIONS).await;
    let leader = run.leader().await;
    run.begin_fault("fdatasync hangs", Progress::Throughout);
    let pid = run.cluster.node(leader).pid().unwrap();
    let tracer = Tracer::attach(pid, "fdatasync:delay_enter=60000000:when=1", run.cluster.dir());
    run.cluster.leaders_without(PARTITIONS, leader).await;
    run.wait_for_progress().await;
    wait_until("the node to halt", || {
        let log = run.cluster.node(leader).log_of_run();
        if log.contains(HALTED) { Ok(()) } else { Err(log) }
    });
    // The process cannot exit before the sync returns.
    drop(tracer);
    run.cluster.node(leader).wait().assert(70, &["DISK_FAILED", HALTED]);
    run.faults.mark_fired();
    run.cluster.node(leader).start();
    run.cluster.node(leader).wait_ready();
    run.end_fault();
    run.check().await;
}
