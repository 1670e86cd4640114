//! Backups and restores of real nodes, with their commands and texts.
use crate::{
    checkout_failover::{concurrent_checkouts::ConcurrentCheckouts, shop_data::ShopData},
    harness::{Cluster, HttpClient, run},
    members::command,
};
use serde_json::Value;
use std::{path::Path, time::Instant};

/// Runs `corduroy restore`, and asserts its exit code. Returns its output and its messages.
#[track_caller]
fn restore(code: i32, source: &[&str], data: &Path) -> String {
    let output = run(["restore", "--insecure-dev", "--data", data.to_str().unwrap()].iter().chain(source));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "corduroy restore {source:?}: {text}");
    text
}

/// Restores a cluster at the addresses of the old one, which must not run, and lets two empty nodes join it.
pub fn start_restored(cluster: &mut Cluster, source: &[&str]) {
    let dir = cluster.dir().to_owned();
    let restored = restore(0, &[source, &["--format", "json"]].concat(), &dir.join("new-1"));
    let restored: Value = serde_json::from_str(restored.lines().next().unwrap()).unwrap();
    assert_eq!((&restored["oldCluster"], &restored["node"]), (&cluster.id.to_string().into(), &4.into()));
    for id in 1..=3 {
        let mut flags = cluster.join_flags(cluster.nodes[id as usize - 1].ports);
        flags.retain(|flag| flag != "--services=none");
        flags.push(format!("--cluster-id={}", restored["cluster"].as_str().unwrap()));
        let node = cluster.node(id);
        (node.data, node.join) = (dir.join(format!("new-{id}")), Some(flags));
        node.start();
        node.wait_ready();
    }
    command(cluster, 0, &["status", "--wait", "3m"]);
}

/// A52, F46.
#[tokio::test(flavor = "multi_thread")]
async fn backup_under_checkouts_restores_to_balanced_books() {
    let mut cluster = Cluster::shop("[saga]\ntimeout = \"25s\"\n");
    let callers = HttpClient::of(&cluster);
    let shop = ShopData::seed(&callers, 9, 300, 9, 100, 5, 300).await;
    let backup = cluster.dir().join("backup").to_str().unwrap().to_owned();
    let first = command(&cluster, 0, &["backup", &backup]);
    assert!(first.contains(" partitions, ") && first.contains("Every log hash is verified"), "{first}");

    let mut checkouts = ConcurrentCheckouts::of(&callers, &shop.orders, 10);
    let since = Instant::now();
    checkouts.release(shop.orders.len());
    checkouts.wait_for_paid_since(since, 20, &cluster).await;
    let before = checkouts.results();
    tokio::task::block_in_place(|| command(&cluster, 0, &["backup", &backup]));
    println!("{} checkouts before the backup, {} after it", before.len(), checkouts.results().len());
    checkouts.finish(&cluster).await;
    (1..=3).for_each(|id| cluster.node(id).kill());

    tokio::task::block_in_place(|| start_restored(&mut cluster, &[&backup]));
    let other = command(&cluster, 1, &["backup", &backup]);
    assert!(other.contains(&format!("has a backup of cluster {}", cluster.id)), "{other}");
    cluster.node(1).kill();
    let state = shop.read_settled(&cluster, &callers).await;
    shop.check(&callers, &state).await;
    for (id, result) in before {
        assert_eq!(state.orders[&id].paid, result.status == 200, "order {id} was checked out before the backup");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_one_of_three_nodes_restores_the_shop() {
    let mut cluster = Cluster::shop("");
    let callers = HttpClient::of(&cluster);
    let shop = ShopData::seed(&callers, 9, 300, 9, 100, 5, 40).await;
    let (old, new) = (cluster.node(2).data.to_str().unwrap().to_owned(), cluster.dir().join("new-1"));
    assert!(restore(1, &["--folder", &old, "--yes"], &new).contains("is in use by another process"));
    assert!(command(&cluster, 1, &["backup", &old]).contains("is no backup, and has other files"));
    let mut checkouts = ConcurrentCheckouts::of(&callers, &shop.orders[..20], 10);
    checkouts.release(20);
    checkouts.wait_for_results(20, &cluster).await;
    cluster.settle().await;
    (1..=3).for_each(|id| cluster.node(id).kill());
    assert!(restore(1, &["--folder", &old], &new).contains("confirm with --yes"));
    assert!(restore(1, &[&old], &new).contains("is no complete backup"));
    let text = restore(0, &["--folder", &old, "--yes"], &cluster.dir().join("other"));
    assert!(text.contains("is node 4 of the new cluster") && text.contains(" node --join 127.0.0.1:7101 "), "{text}");

    tokio::task::block_in_place(|| start_restored(&mut cluster, &["--folder", &old, "--yes"]));
    let results = ConcurrentCheckouts::of(&callers, &shop.orders[20..], 10).finish(&cluster).await;
    assert!(results.values().any(|result| result.status == 200), "{results:?}");
    let state = shop.read_settled(&cluster, &callers).await;
    shop.check(&callers, &state).await;
}
