//! Conditions of services.
use super::{TIMED_COUNTER, expect, start_counters};
use crate::harness::{AssertExit as _, AssertNode as _, Cluster, free_ports, http_request};
use corduroy_runtime::status::Condition;
use serde_json::{Value, json};
use std::{fs, net::TcpListener};

const BOOKING: &str = env!("CARGO_BIN_EXE_team-booking");
const OLD_BILLING: &str = env!("CARGO_BIN_EXE_team-old-billing");
const BILLING: &str = env!("CARGO_BIN_EXE_team-billing");

/// Repeats a POST request to a node until its response has this status.
async fn post(cluster: &Cluster, node: usize, path: &str, body: &Value, status: u16) {
    let port = cluster.nodes[node - 1].ports.http;
    let line = format!("POST {path}");
    let body = body.to_string();

    let send = async || match http_request(port, &line, &["Content-Type: application/json"], &body)? {
        (seen, _) if seen == status => Ok(()),
        response => Err(format!("{response:?}")),
    };
    cluster.wait_until(&format!("the status {status} for {line}"), send).await;
}

/// Sends a command that the counter accepts.
async fn add(cluster: &Cluster, counter: &str, command: Value) {
    post(cluster, 1, &format!("/counters/{counter}"), &command, 200).await;
}

/// Runs a command of the program, and asserts that it succeeds.
#[track_caller]
fn run(cluster: &Cluster, arguments: &str) {
    let output = cluster.run(arguments);
    assert!(output.status.success(), "{arguments}: {output:?}");
}

/// Restarts a node with another program, without waiting until it is ready.
fn deploy(cluster: &mut Cluster, id: u64, program: &str) {
    let node = cluster.node(id);
    node.terminate();
    node.wait().assert(0, &[]);

    node.program = Some(program.into());
    node.start();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn partial_update_is_unfinished_and_late_rollback_stops_the_service() {
    // Node 4 has the route for refunds.
    let billing: Option<&[&str]> = Some(&["billing"]);
    let mut cluster = Cluster::of_program(OLD_BILLING, &[billing, billing, billing, Some(&["booking"])], "");
    cluster.node(4).program = Some(BOOKING.into());
    cluster.start_all();

    let unfinished_update = expect(&cluster, Condition::UnfinishedUpdate).await;
    deploy(&mut cluster, 1, BILLING);
    unfinished_update.appears(&cluster, "node 1 has a new build of billing").await;

    for id in [2, 3] {
        deploy(&mut cluster, id, BILLING);
        cluster.node(id).wait_ready();
    }
    // The old build cannot read the event of a refund.
    post(&cluster, 4, "/refunds/ada", &Value::Null, 200).await;

    let service_stopped = expect(&cluster, Condition::ServiceStopped).await;
    deploy(&mut cluster, 3, OLD_BILLING);
    service_stopped.appears(&cluster, "service billing has stopped on node 3").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn service_lacks_nodes_after_one_is_killed() {
    let mut cluster = start_counters("");
    let lacks_nodes = expect(&cluster, Condition::ServiceLacksNodes).await;

    cluster.node(3).kill();
    lacks_nodes.appears(&cluster, "service counter: only 2 of 3 nodes running").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn service_that_an_operator_pauses_is_reported() {
    let cluster = start_counters("");
    let service_paused = expect(&cluster, Condition::ServicePaused).await;

    run(&cluster, "services pause counter --yes");
    service_paused.appears(&cluster, "service counter is paused").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn rule_that_hangs_fails_its_request_and_blocks_its_key() {
    let cluster = start_counters("timing.rule_timeout = \"2s\"\n");
    let stuck_rule = expect(&cluster, Condition::StuckRule).await;
    let recent_errors = expect(&cluster, Condition::RecentErrors).await;
    let dead_letters = expect(&cluster, Condition::DeadLetters).await;

    post(&cluster, 1, "/counters/decide-hangs", &json!({ "amount": 1 }), 500).await;
    stuck_rule.appears(&cluster, "in rules that do not return").await;
    recent_errors.appears(&cluster, "node 1: a request was answered with 500").await;
    dead_letters.appears(&cluster, "service counter has 1 dead letter").await;

    let blocked_inputs = expect(&cluster, Condition::BlockedInputs).await;
    add(&cluster, "decide-hangs", json!({ "amount": 2, "after": 1 })).await;
    blocked_inputs.appears(&cluster, "service counter has 1 blocked input").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn effect_fails_if_its_connection_is_refused() {
    let cluster = start_counters("");
    let effect_fails = expect(&cluster, Condition::EffectFails).await;

    let closed_port = free_ports().http;
    add(&cluster, "visits", json!({ "amount": 1, "notify": format!("127.0.0.1:{closed_port}") })).await;
    effect_fails.appears(&cluster, "the effect notify of service counter has failed").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn effect_without_an_answer_is_late_after_five_minutes() {
    let cluster = start_counters("");
    let timers_late = expect(&cluster, Condition::TimersLate).await;

    // The kernel accepts the connection, and nothing answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    add(&cluster, "visits", json!({ "amount": 1, "notify": silent.local_addr().unwrap() })).await;
    timers_late.appears(&cluster, "a timer or effect of service counter has been due for").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn projection_fails_after_its_directory_is_deleted() {
    let mut cluster = Cluster::of_program(TIMED_COUNTER, &[None; 3], "");
    let directory = cluster.dir().join("reports");
    let file = directory.join("position");
    fs::create_dir(&directory).unwrap();
    fs::write(&file, "").unwrap();

    cluster.set_env("REPORT_FILE", file.to_str().unwrap());
    cluster.start_all();
    let loop_fails = expect(&cluster, Condition::LoopFails).await;

    fs::remove_dir_all(&directory).unwrap();
    add(&cluster, "visits", json!({ "amount": 1 })).await;
    loop_fails.appears(&cluster, "projection report has failed").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn view_is_unavailable_if_its_store_cannot_be_opened() {
    let mut cluster = start_counters("");
    let view_unavailable = expect(&cluster, Condition::ViewUnavailable).await;

    cluster.with_node_down(2, |views| {
        fs::remove_dir_all(views).unwrap();
        fs::write(views, "a file in place of the directory").unwrap();
    });
    view_unavailable.appears(&cluster, "node 2: view topics is failing").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn source_is_missing_after_its_topic_is_deleted() {
    let cluster = start_counters("");
    run(&cluster, "topics create additions");
    let missing_source = expect(&cluster, Condition::MissingSource).await;

    run(&cluster, "topics delete additions --yes");
    missing_source.appears(&cluster, r#"service counter reads the topic "additions""#).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn aggregate_that_keeps_all_notes_becomes_large() {
    let cluster = start_counters("");
    let large_aggregate = expect(&cluster, Condition::LargeAggregate).await;

    // A quarter of the default limit is 768 KiB.
    for _ in 0..16 {
        add(&cluster, "diary", json!({ "amount": 1, "note": "x".repeat(50 << 10) })).await;
    }
    large_aggregate.appears(&cluster, r#"the aggregate "diary" of service counter has"#).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn changed_number_of_partitions_is_a_mismatch() {
    // Only the shop has a setting for that number.
    let mut cluster = Cluster::of(&[Some(&["account"][..]); 3], "[account]\npartitions = 1\n");
    cluster.start_all();
    let partition_mismatch = expect(&cluster, Condition::PartitionMismatch).await;

    cluster.set_env("CORDUROY_ACCOUNT_PARTITIONS", "4");
    cluster.with_node_stopped(2, |_| {});
    partition_mismatch.appears(&cluster, "account is declared with 4 partitions, but its topic keeps the 1").await;
}
