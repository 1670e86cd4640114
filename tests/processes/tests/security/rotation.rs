//! The cluster key is replaced while clients append.
use super::with_new_authority;
use crate::harness::{AssertExit as _, AssertNode as _, Cluster, Run, TEST_TIMEOUT, corduroy, wait_until};
use corduroy_client::{Admin, Credentials, Error};
use corduroy_log::testing::rounds;
use corduroy_tests::checker::Progress;
use corduroy_tls::{Addresses, ClusterKey};
use std::{
    assert_matches,
    path::Path,
    time::{Duration, SystemTime},
};
use tokio::time::sleep;

const PARTITIONS: u32 = 2;
/// Log line of a node that has read another cluster key.
const KEY_CHANGED: &str = "the cluster key has changed and is in use";

#[tokio::test(flavor = "multi_thread")]
async fn cluster_key_is_replaced_under_load_before_it_expires() {
    let mut cluster = Cluster::configured();
    let mut key = cluster.secure();
    let file = cluster.dir().join("cluster.key");
    key.create(&file).expect("a new file");
    cluster.start_all();
    // The token of the cluster key itself changes with it.
    let ada = cluster.admin().create_access("ada", &["admin".to_owned()], None).await.expect("the nodes are ready");
    cluster.credentials = Some(ada);
    let signed_in = async || cluster.end_offsets().await.map_err(|error| error.to_string());
    cluster.wait_until("all nodes to know ada", signed_in).await;
    let mut run = Run::start(cluster, PARTITIONS).await;

    run.begin_fault("another cluster key, while the old one expires", Progress::Throughout);
    for attempt in 1.. {
        key = with_new_authority(&key, Duration::from_secs(10));
        let expires = key.expires();
        // No older authority vouches for this one, so the clients have to know it. It vouches for the next one.
        let ada = run.cluster.credentials.take().expect("the cluster is secured");
        let ada = Credentials::new(ada.name, ada.cluster, ada.token, Addresses::default(), &key.authorities_pem());
        run.cluster.credentials = Some(ada.expect("valid certificates"));
        run.load.stop().await;
        run.load.resume(&run.cluster).await;

        let before = terms(&run.cluster).await;
        distribute(&run.cluster, &key);
        key = key.finished().expect("a rotation has begun");
        distribute(&run.cluster, &key);
        key.replace(&file).expect("the folder is writable");

        rotate(&run.cluster, &file);
        assert_refused(&run.cluster, &key).await;
        key = ClusterKey::load(&file).expect("a valid file");

        // TLS checks certificates against the real clock.
        let until_expiry = expires.duration_since(SystemTime::now()).unwrap_or_default();
        // Once a minute, nodes close connections of an authority that they no longer trust. Only the nightly run waits
        // for that.
        sleep(until_expiry + Duration::from_secs(rounds(1, 65).into())).await;
        run.wait_for_progress().await;
        if has_kept_leaders(&run.cluster, &before, attempt).await {
            break;
        }
    }
    run.faults.mark_fired();
    // A node that restarts and new clients need new connections.
    run.load.stop().await;
    let node = run.cluster.node(2);
    node.terminate();
    node.wait().assert(0, &[]);
    node.start();
    node.wait_ready();
    run.load.resume(&run.cluster).await;
    run.end_fault();
    run.check().await;
}

/// Replaces the cluster key as docs/operate/routine.md says. `file`: the copy of the administrator.
fn rotate(cluster: &Cluster, file: &Path) {
    for flags in [&[] as &[&str], &["--finish"]] {
        let output = corduroy().args(["cluster", "rotate"]).args(flags).arg(file).output();
        let output = output.expect("the binary was built for this test");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        distribute(cluster, &ClusterKey::load(file).expect("a valid file"));
    }
}

/// Copies a cluster key to one node after the other. Each of them uses it before the next one gets it.
fn distribute(cluster: &Cluster, key: &ClusterKey) {
    for node in &cluster.nodes {
        let changes = || node.log_of_run().matches(KEY_CHANGED).count();
        let before = changes();
        key.replace(node.cluster_key.as_ref().expect("the cluster is secured")).expect("the folder is writable");
        node.reload();
        let is_in_use = || if changes() > before { Ok(()) } else { Err(node.log_tail()) };
        wait_until("the node to use the new key", is_in_use);
    }
}

/// Topic, partition and term. Each new leader has a new term.
type Terms = Vec<(String, u32, u64)>;

/// Whether the terms of all partitions are as before.
///
/// # Panics
/// If they are not at the fifth attempt. In the first seconds of a cluster, or on a busy machine, leadership may move at
/// the same time by chance.
async fn has_kept_leaders(cluster: &Cluster, before: &Terms, attempt: u32) -> bool {
    let after = terms(cluster).await;
    let is_same = after == *before;
    assert!(is_same || attempt < 5, "the terms were {before:?}, now {after:?}\n{}", cluster.logs());
    if !is_same {
        sleep(Duration::from_secs(5)).await;
    }
    is_same
}

/// The terms of all partitions.
async fn terms(cluster: &Cluster) -> Terms {
    let status = async || cluster.admin().cluster().await.map_err(|error| error.to_string());
    let partitions = cluster.wait_until("the status of the cluster", status).await.partitions;
    partitions.into_iter().map(|partition| (partition.topic, partition.partition, partition.term)).collect()
}

/// Asserts that the holder of a replaced cluster key cannot sign in.
async fn assert_refused(cluster: &Cluster, key: &ClusterKey) {
    let admin = vec![format!("127.0.0.1:{}", cluster.nodes[0].ports.admin)];
    let thief = Admin::with_credentials(key.credentials(Addresses { admin, ..Addresses::default() }), TEST_TIMEOUT);
    let refused = thief.expect("valid credentials").list_topics().await.expect_err("the key was replaced");
    assert_matches!(refused, Error::NotSignedIn(_));
}
