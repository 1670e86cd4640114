//! Nodes join, are replaced and leave, as processes, while clients append and read.
//!
//! The simulation in `tests/src/sim` covers more orders of events. Here the commands, their texts and exit codes are
//! tested, too.
mod killed_nodes;
mod lost_disks;
mod resizing;
mod up;

use crate::harness::{Cluster, run};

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

/// Waits until all nodes are ready and no replica moves.
#[track_caller]
fn wait_settled(cluster: &Cluster) {
    command(cluster, 0, &["status", "--wait", "1m"]);
}
