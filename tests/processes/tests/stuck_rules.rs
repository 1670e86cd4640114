//! Rules that hang or abort their process, at each entrance: a request, a timer, and the function of a source.
use crate::harness::{AssertNode as _, Cluster, http_request, wait_until};
use serde_json::Value;
use std::os::unix::process::ExitStatusExt as _;

const PROGRAM: &str = env!("CARGO_BIN_EXE_timed-counter");
const SIGABRT: i32 = 6;

fn start() -> Cluster {
    let mut cluster = Cluster::of_program(PROGRAM, &[None; 3], "timing.rule_timeout = \"2s\"\n");
    cluster.start_all();
    cluster
}

fn post(cluster: &mut Cluster, node: u64, path: &str, body: &str) -> Result<(u16, String), String> {
    let port = cluster.node(node).ports.http;
    http_request(port, &format!("POST {path}"), &["Content-Type: application/json"], body)
}

fn get(cluster: &mut Cluster, path: &str) -> Result<Value, String> {
    let mut answers = cluster
        .ids()
        .into_iter()
        .map(|node| http_request(cluster.node(node).ports.http, &format!("GET {path}"), &[], ""));
    let (_, body) =
        answers.find_map(|answer| answer.ok().filter(|(status, _)| *status == 200)).ok_or("no node answers")?;
    Ok(serde_json::from_str(&body).unwrap())
}

/// A node that does not lead the counters.
fn follower(cluster: &mut Cluster) -> u64 {
    wait_until("a leader", || {
        let status = get(cluster, "/_corduroy/cluster")?;
        let counter = status["partitions"].as_array().unwrap().iter().find(|partition| partition["topic"] == "counter");
        Ok(counter.and_then(|partition| partition["leader"].as_u64()).ok_or("none")? % 3 + 1)
    })
}

/// Waits for a dead letter with this text, and checks that the service works.
fn await_dead_letter(cluster: &mut Cluster, text: &str) {
    wait_until(text, || match get(cluster, "/_corduroy/dead-letters?service=counter&reason=stuck")?.to_string() {
        letters if letters.contains(text) => Ok(()),
        letters => Err(letters),
    });

    let answers = (1..=3).map(|node| post(cluster, node, "/counters/other", r#"{"amount":1}"#));
    assert!(answers.flatten().filter(|(status, _)| *status == 200).count() >= 2);
}

/// Checks that exactly one node has aborted, and starts it again.
fn restart_the_victim(cluster: &mut Cluster) {
    let ended = Vec::from_iter((1..=3).filter_map(|node| Some((node, cluster.node(node).try_wait()?))));
    let [(node, exit)] = &ended[..] else { panic!("{ended:#?}") };
    assert_eq!(exit.status.signal(), Some(SIGABRT), "{exit:#?}");

    cluster.node(*node).start_with(&[]);
    cluster.node(*node).wait_ready();
}

fn append(cluster: &mut Cluster, key: &str) {
    post(cluster, 1, "/_corduroy/topics", r#"{"name":"additions","partitions":1}"#).unwrap();
    let record = format!(r#"[{{"key":"{key}","value":"{{\"amount\":1}}"}}]"#);
    // The answer is lost if this node leads the counters, and aborts first.
    post(cluster, 1, "/_corduroy/topics/additions/records", &record).ok();
}

#[test]
fn input_that_hangs_becomes_a_dead_letter_and_ends_no_node() {
    let cluster = &mut start();

    let (status, problem) = post(cluster, 1, "/counters/decide-hangs", r#"{"amount":1}"#).unwrap();
    assert!(status == 500 && problem.contains("deadLetterId"), "{status} {problem}");
    await_dead_letter(cluster, "has not returned within 2s");

    append(cluster, "source-hangs");
    await_dead_letter(cluster, "the function of counter for the event additions/0/0 has not returned");
    (1..=3).for_each(|node| cluster.node(node).assert_alive());
}

#[test]
fn input_that_aborts_ends_one_node_and_becomes_a_dead_letter() {
    let cluster = &mut start();

    // The second request has no idempotency key in common with the first.
    let node = follower(cluster);
    for _ in 0..2 {
        let (status, problem) = post(cluster, node, "/counters/decide-overflows", r#"{"amount":1}"#).unwrap();
        assert!(status == 500 && problem.contains("has aborted a node"), "{status} {problem}");
    }
    restart_the_victim(cluster);

    post(cluster, 1, "/counters/decide-aborts", r#"{"amount":1,"after":1}"#).unwrap();
    await_dead_letter(cluster, r#"decide-aborts\" has aborted a node"#);
    restart_the_victim(cluster);

    append(cluster, "source-aborts");
    await_dead_letter(cluster, "the event additions/0/0 has aborted a node");
    restart_the_victim(cluster);
}

#[test]
fn only_node_knows_after_its_restart_which_input_has_aborted_it() {
    let cluster = &mut Cluster::of_program(PROGRAM, &[None], "");
    cluster.start_all();

    post(cluster, 1, "/counters/decide-overflows", r#"{"amount":1,"after":1}"#).unwrap();
    assert_eq!(cluster.node(1).wait().status.signal(), Some(SIGABRT));

    cluster.node(1).start_with(&[]);
    wait_until("a dead letter", || match get(cluster, "/_corduroy/dead-letters?service=counter")?.to_string() {
        letters if letters.contains("has aborted a node") => Ok(()),
        letters => Err(letters),
    });
}
