//! Machines lose their disks, and come back as new nodes.
use super::{command, wait_settled};
use crate::harness::{AssertNode as _, Cluster, Run, TOPIC, http_get, wait_until};
use corduroy_tests::checker::Progress;
use serde_json::Value;

/// Kills a node, and deletes its data directory.
fn wipe(cluster: &mut Cluster, id: u64) {
    cluster.node(id).kill();
    std::fs::remove_dir_all(&cluster.node(id).data).expect("no process uses it");
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_machine_is_replaced_by_the_command_that_started_it() {
    let mut run = Run::start(Cluster::start(), 1).await;
    run.cluster.join();
    // Every node gets a replica, so that the lost one had one.
    let altered = command(&run.cluster, 0, &["topics", "alter", TOPIC, "--replication", "4"]);
    assert!(altered.contains("4 replicas of each. Show the progress: corduroy members"), "{altered}");
    wait_settled(&run.cluster);

    run.begin_fault("node 4 loses its disk", Progress::Throughout);
    wipe(&mut run.cluster, 4);
    run.faults.mark_fired();
    let lost = command(&run.cluster, 0, &["members"]);
    assert!(lost.contains("no answer"), "{lost}");
    let refused = command(&run.cluster, 1, &["members", "remove", "1"]);
    assert!(refused.contains("node 4 does not answer"), "{refused}");
    run.cluster.start_all();
    let log = run.cluster.node(4).log_of_run();
    assert!(log.contains("as node 5, in place of node 4"), "{log}");
    wait_settled(&run.cluster);
    run.end_fault();

    let members = command(&run.cluster, 0, &["members", "--format", "json"]);
    let members: Value = serde_json::from_str(&members).expect("one JSON object");
    let nodes = members["nodes"].as_array().expect("a list").iter();
    let ids: Vec<u64> = nodes.filter_map(|node| node["id"].as_u64()).collect();
    assert_eq!(ids, [1, 2, 3, 5], "{members}");
    run.check().await;
}

/// Two of three machines come back with empty disks. Together they would be a majority that knows no record.
#[tokio::test(flavor = "multi_thread")]
async fn two_empty_nodes_wait_until_an_old_disk_is_back() {
    let mut run = Run::start(Cluster::start(), 1).await;
    run.begin_fault("nodes 2 and 3 lose their disks", Progress::BeforeAndAfter);
    let data = run.cluster.node(3).data.clone();
    let unmounted = run.cluster.dir().join("unmounted");
    run.cluster.node(3).kill();
    std::fs::rename(&data, &unmounted).expect("no process uses it");
    wipe(&mut run.cluster, 2);
    for id in [2, 3] {
        run.cluster.node(id).join = Some(run.cluster.join_flags(run.cluster.nodes[id as usize - 1].ports));
        run.cluster.node(id).start();
    }
    for id in [2, 3] {
        let port = run.cluster.node(id).ports.http;
        wait_until("the new node to say why it waits", || match http_get(port, "/readyz") {
            Ok((503, why)) if why.contains("no majority, because nodes 2 and 3 do not answer") => Ok(()),
            answer => Err(format!("{answer:?}")),
        });
    }
    run.faults.mark_fired();

    wipe(&mut run.cluster, 3);
    std::fs::rename(&unmounted, &data).expect("no process uses it");
    run.cluster.start_all();
    let log = run.cluster.node(2).log_of_run();
    assert!(log.contains("as node 4, in place of node 2"), "{log}");
    wait_settled(&run.cluster);
    run.end_fault();
    run.check().await;
}
