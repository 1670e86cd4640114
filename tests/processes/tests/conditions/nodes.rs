//! Conditions of nodes, of their links and of their settings.
use super::{TIMED_COUNTER, expect, pages, start_counters};
use crate::harness::{
    AssertExit as _, AssertNode as _, CORDUROY, Cluster, NodeProcess, SlowLink, TOPIC, Tracer, free_ports,
};
use corduroy_client::NewRecord;
use corduroy_runtime::status::Condition;
use std::{fs, time::Duration};

/// Stands in for the program of a node, so that a [`Tracer`] attaches before the recovery.
const AWAIT_TRACER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/programs/await_tracer.sh");
/// A fault for [`Tracer`]: each sync of a file that is opened or created takes half an hour.
const HANGING_RECOVERY: &str = "fsync:delay_enter=1800s";
/// The same for each sync of appended entries.
const HANGING_WRITES: &str = "fdatasync:delay_enter=1800s";
/// Settings with which a node does not halt while its disk hangs.
const LONG_DISK_TIMEOUT: &str = "[timing]\ndisk_failed = \"1h\"\n";
/// The environment variables with which the wall clock of a process is an hour ahead. The dynamic linker expands `$LIB`.
const CLOCK_AHEAD: [(&str, &str); 3] = [
    ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"),
    ("FAKETIME", "+1h"),
    ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
];

/// Shuts a node down, and starts it again with these further environment variables.
fn restart_with(node: &mut NodeProcess, variables: &[(&str, &str)]) {
    node.terminate();
    node.wait().assert(0, &[]);

    set_variables(node, variables);
    node.start();
}

fn set_variables(node: &mut NodeProcess, variables: &[(&str, &str)]) {
    node.environment.extend(variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
}

async fn append_record(cluster: &Cluster) {
    let client = cluster.client().await;
    let append =
        async || client.append(TOPIC, Some(0), vec![NewRecord::new("record")]).await.map_err(|error| error.to_string());
    cluster.wait_until("an append", append).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn killed_leader_is_down_and_has_failed() {
    // A busy machine must not cost a leader before the fault: that warning lasts for an hour.
    let mut cluster = start_counters(
        "[timing]\nelection_min = \"5s\"\nelection_max = \"7s\"\ndisk_overdue = \"5s\"\ndisk_stuck = \"9s\"\n",
    );
    cluster.create_topic(1).await;
    let leader = cluster.leaders(1).await[0];
    let node_down = expect(&cluster, Condition::NodeDown).await;
    let leader_failed = expect(&cluster, Condition::LeaderFailed).await;

    cluster.node(leader).kill();
    node_down.appears(&cluster, &format!("node {leader} does not answer")).await;
    leader_failed.appears(&cluster, "its process died").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn last_of_three_nodes_has_no_leader_and_is_not_ready() {
    let mut cluster = start_counters("");
    let no_leader = expect(&cluster, Condition::NoLeader).await;
    let not_ready = expect(&cluster, Condition::NodeNotReady).await;

    cluster.node(2).kill();
    cluster.node(3).kill();
    no_leader.appears(&cluster, "counter/0 has no leader").await;
    not_ready.appears(&cluster, "node 1: counter/0").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn node_whose_recovery_hangs_has_no_diagnostics() {
    let mut cluster = start_counters(LONG_DISK_TIMEOUT);
    let no_diagnostics = expect(&cluster, Condition::NoDiagnostics).await;

    cluster.node(3).program = Some(AWAIT_TRACER.into());
    restart_with(cluster.node(3), &[("TRACED_PROGRAM", TIMED_COUNTER)]);
    let _tracer = Tracer::attach(cluster.node(3).pid().unwrap(), HANGING_RECOVERY, cluster.dir());
    no_diagnostics.appears(&cluster, "node 3 runs, but cannot be checked").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn replica_on_a_hanging_disk_is_stalled() {
    let mut cluster = start_counters(LONG_DISK_TIMEOUT);
    cluster.create_topic(1).await;
    let follower = cluster.leaders(1).await[0] % 3 + 1;
    let stalled = expect(&cluster, Condition::ReplicaStalled).await;

    let _tracer = Tracer::attach(cluster.node(follower).pid().unwrap(), HANGING_WRITES, cluster.dir());
    append_record(&cluster).await;
    stalled.appears(&cluster, &format!("node {follower} lacks entries of ")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn wrong_address_of_a_peer_breaks_the_link() {
    let mut cluster = start_counters("");
    let broken_link = expect(&cluster, Condition::BrokenLink).await;

    let address = format!("127.0.0.1:{}", cluster.node(3).ports.peer);
    let closed = format!("127.0.0.1:{}", free_ports().peer);
    let config = cluster.dir().join("wrong-address.toml");
    let node = cluster.node(1);
    fs::write(&config, fs::read_to_string(&node.config).unwrap().replace(&address, &closed)).unwrap();
    node.config = config;
    restart_with(node, &[]);

    broken_link.appears(&cluster, "nodes 1 and 3 is broken: their traffic goes through node 2").await;
}

/// The other consoles get no report from that node, while `status` gets one at its admin port.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn closed_peer_port_is_a_broken_link_on_every_console() {
    let mut cluster = start_counters("");
    let broken_link = expect(&cluster, Condition::BrokenLink).await;

    let elsewhere = format!("127.0.0.1:{}", free_ports().peer);
    restart_with(cluster.node(3), &[("CORDUROY_LISTEN_PEER", &elsewhere)]);
    broken_link.appears(&cluster, "nodes 1 and 3 is broken: they do not reach each other").await;

    let names_only_the_link =
        |page: &String| page.contains(r#"id="broken-link""#) && !page.contains(r#"id="node-down""#);
    let agree = async || match pages(&cluster, "/_corduroy/console").filter(names_only_the_link).count() {
        3 => Ok(()),
        count => Err(format!("{count} of them")),
    };
    cluster.wait_until("three consoles that name the link", agree).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn link_with_a_delay_is_slow() {
    let mut cluster = Cluster::of_program(TIMED_COUNTER, &[None; 3], "");
    let hidden = free_ports().peer;
    let link = SlowLink::start(cluster.node(3).ports.peer, hidden).await;
    cluster.node(3).start_with(&[&format!("--listen-peer=127.0.0.1:{hidden}")]);
    cluster.start_all();
    let slow_link = expect(&cluster, Condition::SlowLink).await;

    link.set_delay(Duration::from_millis(40));
    slow_link.appears(&cluster, "to node 3 is slow: a round trip takes").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn removal_of_a_node_moves_its_partitions() {
    let mut cluster = Cluster::of_program(CORDUROY, &[None; 3], LONG_DISK_TIMEOUT);
    cluster.start_all();
    cluster.create_topic(1).await;
    let successor = cluster.join().pid().unwrap();
    let partitions_move = expect(&cluster, Condition::PartitionsMove).await;

    // The only node that can take the replica cannot store it, so the move lasts.
    let _tracer = Tracer::attach(successor, HANGING_WRITES, cluster.dir());
    let removal = cluster.run("members remove 3 --no-wait");
    assert!(removal.status.success(), "{removal:?}");
    partitions_move.appears(&cluster, "node 3 is being emptied").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn replication_of_five_on_three_nodes_leaves_replicas_missing() {
    let mut cluster = start_counters("");
    let missing_replicas = expect(&cluster, Condition::MissingReplicas).await;

    cluster.nodes.iter_mut().for_each(|node| restart_with(node, &[("CORDUROY_REPLICATION", "5")]));
    missing_replicas.appears(&cluster, "the cluster has no node for 2 replicas").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn settings_of_one_node_do_not_match_those_of_the_others() {
    let mut cluster = start_counters("");
    let kafka_port = expect(&cluster, Condition::MissingKafkaPort).await;
    let setting = expect(&cluster, Condition::SettingMismatch).await;
    let timing = expect(&cluster, Condition::TimingMismatch).await;

    let kafka = format!("127.0.0.1:{}", free_ports().grpc);
    let settings = [
        ("CORDUROY_KAFKA_LISTEN", kafka.as_str()),
        ("CORDUROY_IDEMPOTENCY_KEEP", "1h"),
        ("CORDUROY_TIMING_HEARTBEAT", "200ms"),
        ("CORDUROY_TIMING_ELECTION_MIN", "500ms"),
        ("CORDUROY_TIMING_ELECTION_MAX", "700ms"),
    ];
    restart_with(cluster.node(3), &settings);

    kafka_port.appears(&cluster, "node 1 has no Kafka port").await;
    setting.appears(&cluster, "`idempotency.keep` differs: 1d on nodes 1, 2; 1h on node 3").await;
    timing.appears(&cluster, "node 3 has a `timing.heartbeat` of 200 ms").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn clock_that_is_an_hour_ahead_of_the_others_is_wrong() {
    let mut cluster = start_counters("");
    let wrong_clock = expect(&cluster, Condition::WrongClock).await;

    restart_with(cluster.node(3), &CLOCK_AHEAD);
    wrong_clock.appears(&cluster, " s ahead of the other nodes'").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn log_time_stays_ahead_after_all_clocks_are_set_back() {
    let mut cluster = Cluster::of_program(TIMED_COUNTER, &[None; 3], "");
    cluster.nodes.iter_mut().for_each(|node| set_variables(node, &CLOCK_AHEAD));
    cluster.start_all();
    cluster.create_topic(1).await;
    append_record(&cluster).await;
    let time_ahead = expect(&cluster, Condition::LogTimeAhead).await;

    cluster.shut_down();
    cluster.nodes.iter_mut().for_each(|node| node.environment.clear());
    cluster.start_all();
    time_ahead.appears(&cluster, " min ahead of the clocks").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn node_with_a_later_protocol_version_begins_an_upgrade() {
    let mut cluster = Cluster::start();
    let not_finalized = expect(&cluster, Condition::UpgradeNotFinalized).await;

    let _node = crate::upgrade::claim_next_version(&mut cluster, 3).await;
    not_finalized.appears(&cluster, "is not finalized").await;
}
