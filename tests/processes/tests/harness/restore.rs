//! Restores a cluster from a backup, or from the directory of a node.
use super::{AssertNode as _, Cluster, run};
use serde_json::Value;
use std::path::Path;

/// Runs `corduroy restore`, and asserts its exit code. Returns its output and its messages.
#[track_caller]
pub fn restore(code: i32, source: &[&str], data: &Path) -> String {
    let output = run(["restore", "--insecure-dev", "--data", data.to_str().unwrap()].iter().chain(source));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "corduroy restore {source:?}: {text}");
    text
}

/// Restores a cluster, and starts `nodes` nodes at the addresses of the old ones, which must not run. The first node has
/// the data, and the others join it.
pub fn start_restored(cluster: &mut Cluster, source: &[&str], nodes: u64) {
    let dir = cluster.dir().to_owned();
    let restored = restore(0, &[source, &["--format", "json"]].concat(), &dir.join("new-1"));
    let restored: Value = serde_json::from_str(restored.lines().next().unwrap()).unwrap();
    assert_eq!(restored["oldCluster"], cluster.id.to_string());
    assert_eq!(restored["node"], cluster.nodes.len() + 1);

    for id in 1..=nodes {
        let mut flags = cluster.join_flags(cluster.nodes[id as usize - 1].ports);
        flags.retain(|flag| flag != "--services=none");
        flags.push(format!("--cluster-id={}", restored["cluster"].as_str().unwrap()));
        let node = cluster.node(id);
        (node.data, node.join) = (dir.join(format!("new-{id}")), Some(flags));
        node.start();
        node.wait_ready();
    }
}
