//! Conditions of disks, of their data, and of backups.
use super::{TIMED_COUNTER, expect, start_counters};
use crate::harness::{AssertNode as _, Cluster, SmallDisk, StoredByte, TOPIC, Tracer, start_restored};
use corduroy_client::{Client, NewRecord};
use corduroy_runtime::status::Condition;
use serde_json::Value;
use std::{fs, time::Duration};
use tokio::task::{JoinSet, block_in_place};

/// Starts three nodes without services. Node 3 has a disk of 100 MiB, and refuses appends if less than 20 MiB are free.
async fn start_with_small_disk() -> (Cluster, SmallDisk) {
    let mut cluster = Cluster::configured();
    let disk = SmallDisk::mount(&cluster.node(3).data, 100);
    cluster.node(3).environment.insert("CORDUROY_LIMITS_MIN_FREE_PERCENT".into(), "20".into());

    cluster.start_all();

    // Growth counts from the first sample, which a node takes soon after it is ready.
    let is_sampled = async || {
        let output = cluster.run("disks --format json");
        let report: Value = serde_json::from_slice(&output.stdout).map_err(|_| format!("{output:?}"))?;
        if report["disks"][2].is_object() { Ok(()) } else { Err(report.to_string()) }
    };
    cluster.wait_until("samples of all three disks", is_sampled).await;

    (cluster, disk)
}

/// Appends ten records of this size per second, until the result is dropped.
fn keep_appending(client: Client, bytes: usize) -> JoinSet<()> {
    let mut load = JoinSet::new();
    load.spawn(async move {
        loop {
            // The fault may fail an append.
            let _ = client.append(TOPIC, Some(0), vec![NewRecord::new(vec![b'.'; bytes])]).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    load
}

fn slow_down_syncs(cluster: &Cluster, node: u64, delay: Duration) -> Tracer {
    let pid = cluster.nodes[node as usize - 1].pid().unwrap();
    Tracer::attach(pid, &format!("fdatasync:delay_enter={}", delay.as_micros()), cluster.dir())
}

#[track_caller]
fn assert_succeeds(cluster: &Cluster, arguments: &str) {
    let output = cluster.run(arguments);
    assert!(output.status.success(), "{arguments}: {output:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn disk_that_another_program_fills_warns_and_then_is_full() {
    let (cluster, disk) = start_with_small_disk().await;
    let fills_up = expect(&cluster, Condition::DiskFillsUp).await;
    let little_space = expect(&cluster, Condition::LittleDiskSpace).await;

    disk.fill_except(30);
    little_space.appears(&cluster, "the disk of node 3 has room for only").await;
    fills_up.appears(&cluster, "files that belong to no topic have taken").await;

    let full = expect(&cluster, Condition::DiskFull).await;
    disk.fill();
    full.appears(&cluster, "node 3 refuses appends: its disk is").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn topic_without_a_retention_fills_up_the_disk() {
    let (cluster, _disk) = start_with_small_disk().await;
    cluster.create_topic(1).await;
    let fills_up = expect(&cluster, Condition::DiskFillsUp).await;

    let _load = keep_appending(cluster.client().await, 10_000);
    fills_up.appears(&cluster, "topic order grows by").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn disk_that_runs_out_of_inodes_warns_and_then_is_full() {
    let (cluster, disk) = start_with_small_disk().await;
    cluster.create_topic(1).await;
    let few_inodes = expect(&cluster, Condition::FewInodes).await;

    disk.use_inodes_except(100);
    few_inodes.appears(&cluster, "of its 1000 inodes").await;

    // A node needs an inode only for its next segment.
    let full = expect(&cluster, Condition::DiskFull).await;
    disk.use_inodes_except(0);
    let _load = keep_appending(cluster.client().await, 50_000);
    full.appears(&cluster, "node 3 refuses appends: its disk has run out of inodes").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn flipped_bit_is_damage_until_other_nodes_repair_it() {
    let mut cluster = Cluster::configured();
    cluster.node(2).environment.insert("CORDUROY_TIMING_SCRUB_INTERVAL".into(), "10s".into());
    cluster.start_all();
    cluster.create_topic(1).await;

    let value = [b'!'; 64];
    cluster.client().await.append(TOPIC, Some(0), vec![NewRecord::new(value.to_vec())]).await.unwrap();
    let byte = StoredByte::find(&cluster.node(2).data, &value);
    let damaged = expect(&cluster, Condition::DamagedDisk).await;

    cluster.node(1).kill();
    cluster.node(3).kill();
    byte.flip_bit();
    damaged.appears(&cluster, "the disk of node 2 has damage that is not repaired").await;

    let repaired = expect(&cluster, Condition::RepairedDisk).await;
    cluster.start_all();
    repaired.appears(&cluster, "the disk of node 2 has damaged data: other nodes have replaced 1 of").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn deleted_segment_is_a_problem_of_the_data_directory() {
    let mut cluster = Cluster::start();
    let data_directory = expect(&cluster, Condition::DataDirectory).await;

    let files = fs::read_dir(cluster.node(3).data.join("wal")).unwrap().map(|file| file.unwrap().path());
    let oldest = files.filter(|file| file.extension().is_some_and(|extension| extension == "seg")).min().unwrap();
    fs::remove_file(&oldest).unwrap();

    data_directory.appears(&cluster, &format!("has lost wal/{}", oldest.file_name().unwrap().display())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn node_with_delayed_syncs_has_a_slow_disk() {
    let cluster = Cluster::start();
    cluster.create_topic(1).await;
    let slow_disk = expect(&cluster, Condition::SlowDisk).await;

    let _tracer = slow_down_syncs(&cluster, 3, Duration::from_millis(150));
    let _load = keep_appending(cluster.client().await, 100);
    slow_disk.appears(&cluster, "the disk of node 3 is slow: a sync takes").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn delayed_syncs_of_both_followers_make_commits_slow() {
    let cluster = Cluster::start();
    cluster.create_topic(1).await;
    let slow_commits = expect(&cluster, Condition::SlowCommits).await;

    let leader = cluster.leaders(1).await[0];
    let followers = (1..=3).filter(|node| *node != leader);
    let _tracers = Vec::from_iter(followers.map(|node| slow_down_syncs(&cluster, node, Duration::from_millis(1200))));
    let _load = keep_appending(cluster.client().await, 100);

    slow_commits.appears(&cluster, "are slow: the stage majority takes").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn paused_service_delays_the_retention_of_its_source() {
    let cluster = start_counters("");
    assert_succeeds(&cluster, "topics create additions --partitions 1 --retain 1s");
    let delayed = expect(&cluster, Condition::RetentionDelayed).await;

    assert_succeeds(&cluster, "services pause counter --yes");
    let addition = NewRecord::new(r#"{"amount":1}"#);
    cluster.client().await.append("additions", Some(0), vec![addition]).await.unwrap();

    delayed.appears(&cluster, "additions/0 keeps records that its retention lets go: counter/0").await;
}

/// A cluster without a key needs no backup until somebody has begun one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn first_backup_to_a_full_disk_fails_and_leaves_none() {
    let cluster = Cluster::start();
    cluster.create_topic(1).await;
    let records = vec![NewRecord::new(vec![b'.'; 50_000]); 4];
    let client = cluster.client().await;
    for _ in 0..10 {
        client.append(TOPIC, Some(0), records.clone()).await.unwrap();
    }

    let failed = expect(&cluster, Condition::BackupFailed).await;
    let no_backup = expect(&cluster, Condition::NoRecentBackup).await;

    let _disk = SmallDisk::mount(&cluster.dir().join("backup"), 1);
    let output = cluster.run("backup backup");
    assert!(!output.status.success(), "{output:?}");

    failed.appears(&cluster, "No space left on device").await;
    no_backup.appears(&cluster, "there is no complete backup").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn restored_cluster_is_held() {
    let mut cluster = Cluster::of_program(TIMED_COUNTER, &[None], "");
    cluster.start_all();
    assert_succeeds(&cluster, "backup backup");
    let held = expect(&cluster, Condition::Held).await;

    cluster.node(1).kill();
    let backup = cluster.dir().join("backup");
    block_in_place(|| start_restored(&mut cluster, &[backup.to_str().unwrap()], 1));

    held.appears(&cluster, "the cluster is held since its restore at 20").await;
}
