//! Conditions of nodes, of their links and of their settings.
use super::{expect, start_counters};
use crate::harness::AssertNode as _;
use corduroy_runtime::status::Condition;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn killed_node_is_down() {
    let mut cluster = start_counters("");
    let node_down = expect(&cluster, Condition::NodeDown).await;

    cluster.node(3).kill();
    node_down.appears(&cluster, "node 3 does not answer").await;
}
