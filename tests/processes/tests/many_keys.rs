//! Commands with idempotency keys of clients, with default settings, while leaders are killed. `.ci/nightly` sends 25 million.
use crate::harness::{AssertNode as _, Cluster, HttpClient, TEST_TIMEOUT};
use corduroy_log::testing::rounds;
use futures::{StreamExt as _, stream};
use serde_json::Value;
use std::{
    fs,
    time::{Duration, Instant},
};

const PROGRAM: &str = env!("CARGO_BIN_EXE_timed-counter");
/// Commands of one request.
const BURST: u64 = 1000;
const MAX_MEMORY: u64 = 1_500_000_000;

/// Sends a burst until it succeeds, to the next node after each failure.
async fn burst(http: &HttpClient, mut node: usize, from: u64, count: u64) -> Value {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        match http.ask(node, "POST", &format!("/bursts/{from}/{count}"), &[], None).await {
            Ok(response) if response.status == 200 => return response.body,
            other => assert!(
                Instant::now() < deadline && !other.as_ref().is_ok_and(|response| response.status == 429),
                "{other:?}"
            ),
        }
        node += 1;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The most anonymous memory that a running node has now, in bytes. 0 on a system that does not tell.
fn most_memory(cluster: &Cluster) -> u64 {
    let of_process = |pid: u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?.split_whitespace().next()?.parse::<u64>().ok()
    };
    cluster
        .nodes
        .iter()
        .filter(|node| node.is_running())
        .filter_map(|node| of_process(node.pid().unwrap()))
        .max()
        .unwrap_or(0)
        << 10
}

/// The index of the node that leads the counter.
async fn leader(cluster: &Cluster) -> usize {
    let find = async || {
        let status = cluster.admin().cluster().await.map_err(|error| error.to_string())?;
        let leader = status
            .partitions
            .iter()
            .find(|partition| partition.topic == "counter")
            .and_then(|partition| partition.leader);
        let pid = status.nodes.iter().find(|node| Some(node.id) == leader).and_then(|node| node.pid);
        cluster
            .nodes
            .iter()
            .position(|node| node.is_running() && Some(node.pid().unwrap()) == pid)
            .ok_or_else(|| "none".to_owned())
    };
    cluster.wait_until("a leader", find).await
}

#[tokio::test(flavor = "multi_thread")]
async fn many_keys_fit_in_memory_and_replay_at_a_replaced_node() {
    let bursts = u64::from(rounds(4, 25_000));
    let parts = u64::from(rounds(1, 5));
    let mut cluster = Cluster::of_program(PROGRAM, &[None; 3], "");
    cluster.start_all();
    let http = &HttpClient::of(&cluster);
    let began = Instant::now();
    let mut memory = 0;

    // The reply to the first command of each burst.
    let mut replies = Vec::new();
    for part in 0..parts {
        let node = leader(&cluster).await;
        let numbers = part * bursts / parts..(part + 1) * bursts / parts;
        let last = numbers.end - 1;
        let mut answers = stream::iter(numbers).map(|number| burst(http, node, number * BURST, BURST)).buffered(3);
        while let Some(answer) = answers.next().await {
            replies.push(answer["first"].clone());
            memory = memory.max(most_memory(&cluster));
            // Further bursts are in flight.
            if replies.len() as u64 == last - 1 {
                cluster.nodes[node].kill();
            }
        }
        cluster.start_all();
        println!(
            "{} commands after {:.0?}, in up to {} MB",
            replies.len() as u64 * BURST,
            began.elapsed(),
            memory / 1_000_000
        );
    }

    // The third machine loses its disk, and gets all keys from the others.
    cluster.nodes[2].kill();
    fs::remove_dir_all(&cluster.nodes[2].data).unwrap();
    let flags = cluster.join_flags(cluster.nodes[2].ports).into_iter().filter(|flag| !flag.starts_with("--services"));
    cluster.nodes[2].join = Some(flags.collect());
    cluster.nodes[2].start();
    let deadline = Instant::now() + TEST_TIMEOUT * parts as u32;
    while !has_replaced_node(&cluster).await {
        assert!(Instant::now() < deadline, "the node is not replaced\n{}", cluster.logs());
        memory = memory.max(most_memory(&cluster));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    while let old @ 0..=1 = leader(&cluster).await {
        cluster.start_all();
        cluster.nodes[old].kill();
    }

    for (number, reply) in (0..).zip(&replies) {
        let again = burst(http, 2, number * BURST, 1).await;
        assert_eq!((&again["first"], &again["replayed"]), (reply, &1.into()), "burst {number}");
    }
    for counter in 0..10 {
        assert_eq!(
            http.get_when_available(2, &format!("/counters/{counter}"), &[]).await.body["value"],
            bursts * BURST / 10
        );
    }
    memory = memory.max(most_memory(&cluster));
    println!("replaced and replayed after {:.0?}, in up to {} MB", began.elapsed(), memory / 1_000_000);
    assert!(memory < MAX_MEMORY);
}

async fn has_replaced_node(cluster: &Cluster) -> bool {
    let Ok(status) = cluster.admin().cluster().await else { return false };
    status.pending_moves == 0
        && status.nodes.iter().map(|node| (node.id, node.ready)).eq([(1, true), (2, true), (4, true)])
}
