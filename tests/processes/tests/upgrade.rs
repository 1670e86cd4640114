//! F50: upgrades of Corduroy itself, as `docs/operate/routine.md` describes them. `tests/formats/README.md` explains these tests.
//!
//! - `sample`: fills a cluster with data of every kind, and checks it later.
//! - `corpus`: this build opens the data and the backup of each release.
//! - `rolling`: two builds run together, forward and back.
mod sample;

mod corpus;

mod rolling;

use crate::harness::{AssertExit as _, AssertNode as _, CORDUROY, Cluster};
use corduroy_log::LATEST_PROTOCOL;
use corduroy_runtime::Node;

/// Runs a command with the program of node 1, and asserts its exit code. Returns its output and its messages.
#[track_caller]
fn run(cluster: &Cluster, code: i32, arguments: &str) -> String {
    let output = cluster.run(arguments);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{arguments}: {text}\n{}", cluster.logs());
    text
}

/// Replaces a node without services by one in this process, which claims to know the next protocol version.
pub async fn claim_next_version(cluster: &mut Cluster, id: u64) -> Node {
    cluster.node(id).kill();
    let mut config = cluster.config_of(id).unwrap();
    config.log.protocol += 1;

    let node = Node::builder().config(config).start().await.unwrap();
    let is_registered = async || match node.log().members().into_iter().find(|member| member.address.id == id) {
        Some(member) if member.protocol > LATEST_PROTOCOL => Ok(()),
        member => Err(format!("{member:?}")),
    };
    cluster.wait_until("the registration of the new build", is_registered).await;
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn earlier_build_refuses_data_and_backups_only_after_finalize() {
    let mut cluster = Cluster::of_program(CORDUROY, &[None], "");
    cluster.start_all();
    assert!(run(&cluster, 0, "cluster finalize --yes").starts_with("nothing to finalize"));

    let upgraded = claim_next_version(&mut cluster, 1).await;
    assert!(run(&cluster, 0, "status --wait 1m").contains("cluster finalize"));
    assert!(run(&cluster, 1, "cluster finalize").contains("--yes"));
    run(&cluster, 0, "backup before");
    assert!(run(&cluster, 0, "cluster finalize --yes").starts_with("finalized"));
    assert!(!run(&cluster, 0, "status --wait 1m").contains("finalize"));
    run(&cluster, 0, "backup after");
    upgraded.shutdown().await;

    let refusal = format!("uses protocol version {}", LATEST_PROTOCOL + 1);
    cluster.node(1).start();
    cluster.node(1).wait().assert(74, &[&refusal]);
    assert!(run(&cluster, 1, "restore after --data refused --insecure-dev").contains(&refusal));
    run(&cluster, 0, "restore before --data restored --insecure-dev");
}
