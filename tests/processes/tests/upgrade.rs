//! F50: a rolling upgrade under load, as `docs/operate/operations.md` describes it, and the way back.
//!
//! `CORDUROY_PREVIOUS_BUILD` names the program to begin with. `.ci/nightly` builds one from an earlier commit. Without
//! it, this tests a rolling restart.
use crate::{
    harness::{AssertExit as _, AssertNode as _, CORDUROY, Cluster, Run},
    members::command,
};
use corduroy_tests::checker::Progress;
use std::path::PathBuf;

/// Stops a node, starts a build on its data, and waits until the cluster is ready.
async fn restart(run: &mut Run, id: u64, build: PathBuf) {
    run.begin_fault(&format!("node {id} is restarted with {build:?}"), Progress::Throughout);
    let node = run.cluster.node(id);
    node.terminate();
    node.wait().assert(0, &[]);
    run.faults.mark_fired();
    run.wait_for_progress().await;
    run.cluster.node(id).program = Some(build);
    run.cluster.node(id).start();
    command(&run.cluster, 0, &["status", "--wait", "2m"]);
    run.end_fault();
    run.wait_for_progress().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_upgrade_under_load_loses_nothing() {
    let previous = std::env::var_os("CORDUROY_PREVIOUS_BUILD").map_or(CORDUROY.into(), PathBuf::from);
    let mut cluster = Cluster::configured();
    cluster.nodes.iter_mut().for_each(|node| node.program = Some(previous.clone()));
    let mut run = Run::start(cluster, 2).await;
    restart(&mut run, 1, CORDUROY.into()).await;
    restart(&mut run, 1, previous).await;
    for id in 1..=3 {
        restart(&mut run, id, CORDUROY.into()).await;
    }
    run.check().await;
}
