//! Nodes join, are replaced and leave, as processes, while clients append and read.
//!
//! The simulation in `tests/src/sim` covers more orders of events. Here the commands, their texts and exit codes are
//! tested, too.
mod killed_nodes;
mod lost_disks;
mod resizing;
mod up;

use crate::harness::{AssertNode as _, Cluster, Ports, free_ports, http_get, run, wait_until};
use std::{fs, time::Duration};
use tokio::time::sleep;

/// Runs a command for the running nodes of a cluster, and asserts its exit code. Returns its output and its messages.
#[track_caller]
pub fn command(cluster: &Cluster, code: i32, arguments: &[&str]) -> String {
    let running = cluster.nodes.iter().filter(|node| node.is_running());
    let admin: Vec<String> = running.map(|node| format!("127.0.0.1:{}", node.ports.admin)).collect();
    let output = run(arguments.iter().copied().chain(["--admin", &admin.join(",")]));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "corduroy {arguments:?}: {text}\n{}", cluster.logs());
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_stay_ready_and_say_why_a_moved_one_is_not() {
    let mut cluster = Cluster::start();
    let ports: Vec<Ports> = cluster.nodes.iter().map(|node| node.ports).collect();
    let admin = cluster.admin();
    cluster.node(3).terminate();
    cluster.node(3).wait();

    // One partition prefers the node that is down, so it waits for its first leader.
    let creating = tokio::spawn(async move { admin.create_topic("new", 3, None).await });
    while !creating.is_finished() {
        let (_, failed) = http_get(ports[0].http, "/readyz").unwrap_or_default();
        assert!(!failed.contains("no leader in term 0"), "{failed}");
        sleep(Duration::from_millis(20)).await;
    }
    creating.await.unwrap().unwrap();

    let moved = free_ports().peer;
    let file = cluster.dir().join("cluster.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(&format!(":{}", ports[2].peer), &format!(":{moved}")))
        .unwrap();
    cluster.node(3).start();
    for node in ports {
        wait_until("the reason", || {
            let (_, checks) = http_get(node.http, "/readyz?verbose")?;
            checks.contains("change --peers on all nodes").then_some(()).ok_or(checks)
        });
    }
}

/// Waits until all nodes are ready and no replica moves.
#[track_caller]
fn wait_settled(cluster: &Cluster) {
    command(cluster, 0, &["status", "--wait", "1m"]);
}
