//! A node that restarts may have missed that a token was revoked.
use crate::harness::{Cluster, TEST_TIMEOUT};
use corduroy_client::{Admin, Error};

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_accepts_tokens_once_a_majority_confirms_them() {
    let mut cluster = Cluster::configured();
    cluster.secure();
    cluster.start_all();
    let address = format!("127.0.0.1:{}", cluster.nodes[0].ports.admin);
    let created = cluster.admin().create_access("ada", &["metrics".to_owned()], None).await;
    let ada = created.expect("the nodes are ready");
    let status = async || {
        let client = Admin::with_credentials(ada.clone(), TEST_TIMEOUT).expect("valid credentials");
        client.node_status(&address).await
    };
    cluster.wait_until("node 1 to know ada", async || status().await.map_err(|error| error.to_string())).await;

    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.node(1).start();
    let root = cluster.admin();
    let is_open = async || {
        let checks = root.node_status(&address).await.map_err(|error| error.to_string())?.checks;
        let is_open = checks.iter().any(|check| check.name == "recovery" && check.ok);
        if is_open { Ok(()) } else { Err(format!("{checks:?}")) }
    };
    cluster.wait_until("node 1 to open its log", is_open).await;
    let refused = status().await.expect_err("the others may know that the token was revoked");
    assert!(!matches!(refused, Error::NotSignedIn(_)), "clients would give up: {refused}");
    cluster.start_all();
    cluster.wait_until("node 1 to accept ada", async || status().await.map_err(|error| error.to_string())).await;
}
