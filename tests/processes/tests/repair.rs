//! F14: a bit flips on the disk of a running node.
use crate::harness::{Cluster, Run, StoredByte, http_get, wait_until};
use corduroy_tests::checker::Progress;

#[tokio::test(flavor = "multi_thread")]
async fn scrub_repairs_a_flipped_bit_under_load() {
    let mut cluster = Cluster::configured();
    cluster.node(2).environment.insert("CORDUROY_TIMING_SCRUB_INTERVAL".into(), "10s".into());
    let mut run = Run::start(cluster, 1).await;
    let client = run.cluster.client().await;
    let value = [b'!'; 64];
    run.cluster.admin().create_topic("cold", 1, Some(3)).await.unwrap();
    client.append("cold", Some(0), vec![corduroy_client::NewRecord::new(value.to_vec())]).await.unwrap();
    let byte = StoredByte::find(&run.cluster.node(2).data, &value);

    run.begin_fault("a bit flips on node 2", Progress::Throughout);
    byte.flip_bit();
    let port = run.cluster.node(2).ports.http;
    wait_until("the repair", || match http_get(port, "/metrics") {
        Ok((200, metrics)) if metrics.contains("corduroy_repaired_entries_total{node=\"2\"} 1") => Ok(()),
        _ => Err("none is counted".into()),
    });
    run.faults.mark_fired();
    run.wait_for_progress().await;
    run.end_fault();
    assert_eq!(byte.read(), b'!');
    // This verifies every byte of all three nodes.
    run.check().await;
}
