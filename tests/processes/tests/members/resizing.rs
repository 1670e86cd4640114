//! A cluster grows and shrinks. `cargo test` replaces one founder here, and both in virtual time.
use super::{command, wait_settled};
use crate::harness::{AssertExit as _, AssertNode as _, CORDUROY, Cluster, Run, TEST_TIMEOUT, TOPIC};
use corduroy_client::{Admin, NewRecord};
use corduroy_log::testing::rounds;
use std::time::Duration;

const PARTITIONS: u32 = 2;
/// Partitions of a second topic. With them there are enough replicas for five nodes.
const MORE_PARTITIONS: u32 = 2;
/// Without an acknowledged append for this long, the cluster hangs. Usually it is far below a second.
const HANGS: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn nodes_join_and_founders_leave_without_loss() {
    let mut run = Run::start(Cluster::start(), PARTITIONS).await;
    let of_first = Admin::new([format!("127.0.0.1:{}", run.cluster.nodes[0].ports.admin)], TEST_TIMEOUT).unwrap();
    of_first.create_topic("more", MORE_PARTITIONS, Some(3)).await.expect("the nodes are ready");
    let refused = command(&run.cluster, 1, &["members", "remove", "2"]);
    assert!(refused.contains("node 2 cannot be removed: ") && refused.contains("--replication 2"), "{refused}");
    let refused = command(&run.cluster, 1, &["members", "remove", "7"]);
    assert!(refused.contains("there is no node 7"), "{refused}");
    command(&run.cluster, 1, &["topics", "alter", TOPIC, "--replication", "9"]);

    let since = run.load.recorder.now();
    let replaced = u64::from(rounds(1, 2));
    for _ in 0..replaced {
        run.cluster.join();
    }
    wait_settled(&run.cluster);
    let status = run.cluster.admin().cluster().await.expect("the nodes are ready");
    for id in 4..4 + replaced {
        let has_replica = status.partitions.iter().any(|p| !p.topic.starts_with('_') && p.replicas.contains(&id));
        assert!(has_replica, "node {id} has no replica: {status:?}");
    }

    // The founders leave: one of them leads the cluster map, and they lead most partitions.
    for id in 1..=replaced {
        let removing = command(&run.cluster, 0, &["members", "remove", &id.to_string(), "--no-wait"]);
        assert!(removing.contains(&format!("node {id} is being emptied")), "{removing}");
        if id == 1 {
            let refused = command(&run.cluster, 1, &["members", "remove", "2"]);
            assert!(refused.contains("node 1 is still being emptied"), "{refused}");
        }
        run.cluster.node(id).wait().assert(0, &["REMOVED", &format!("node {id} has left the cluster")]);
    }
    wait_settled(&run.cluster);
    run.wait_for_progress().await;
    let longest = run.load.recorder.gaps(since).into_iter().max().unwrap_or_default();
    println!("nothing acknowledged for at most {longest:?}");
    assert!(longest < HANGS, "nothing was acknowledged for {longest:?}\n{}", run.cluster.logs());

    of_first.list_topics().await.expect("a client outlives the only node that it was given");
    assert_removed_node_is_harmless(&mut run, 1).await;
    run.check().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_ends_only_when_the_disk_of_the_node_is_not_needed() {
    let mut cluster = Cluster::of_program(CORDUROY, &[None], "");
    cluster.start_all();
    cluster.admin().create_topic(TOPIC, 1, Some(1)).await.unwrap();
    cluster.client().await.append(TOPIC, Some(0), vec![NewRecord::new("the only copy")]).await.unwrap();
    cluster.join();

    // The command knows only the node that leaves.
    let removal = cluster.run(&format!("members remove 1 --admin {}", cluster.nodes[0].admin()));
    cluster.node(1).start_kill();
    assert!(removal.status.success() && removal.stdout.starts_with(b"node 1 has left"), "{removal:?}");

    let read = cluster.run(&format!("read {TOPIC}"));
    assert!(String::from_utf8_lossy(&read.stdout).contains("the only copy"), "{read:?}");
    cluster.admin().create_topic("later", 1, None).await.expect("the cluster map needs no vote of node 1");
}

/// Starts a removed node again. It must end at once, and no leader may change because of it.
async fn assert_removed_node_is_harmless(run: &mut Run, id: u64) {
    for attempt in 1.. {
        let before = terms(&run.cluster).await;
        run.cluster.node(id).start();
        run.cluster.node(id).wait().assert(0, &["REMOVED"]);
        run.wait_for_progress().await;
        let after = terms(&run.cluster).await;
        if after == before {
            break;
        }
        // Leaderships are balanced at times, too.
        assert!(attempt < 5, "the terms were {before:?}, now {after:?}\n{}", run.cluster.logs());
    }

    for flags in [&[][..], &["--force", "--yes"]] {
        let repeated = command(&run.cluster, 0, &[&["members", "remove", &id.to_string()], flags].concat());
        assert!(repeated.contains(&format!("node {id} has left")) && repeated.contains("another id"), "{repeated}");
    }
    let refused = command(&run.cluster, 1, &["members", "keep", &id.to_string()]);
    assert!(refused.contains(&format!("node {id} ")) && refused.contains("its id is not used again"), "{refused}");
}

/// The terms of the partitions. Each new leader has a new one.
async fn terms(cluster: &Cluster) -> Vec<(String, u32, u64)> {
    let status = cluster.admin().cluster().await.expect("the nodes are ready");
    let of_topic = status.partitions.into_iter().filter(|partition| ["_cluster", TOPIC].contains(&&*partition.topic));
    of_topic.map(|partition| (partition.topic, partition.partition, partition.term)).collect()
}
