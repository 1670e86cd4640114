//! Nodes are killed while replicas move, and a node is replaced whose disk is lost.
use super::{command, wait_settled};
use crate::harness::{Cluster, Run, TOPIC};
use corduroy_client::{ClusterStatus, MoveView};
use corduroy_tests::checker::Progress;
use serde_json::Value;

/// What a node does in a move.
#[derive(Clone, Copy, Debug)]
enum Role {
    NewReplica,
    Leader,
    /// Leader of `_cluster/0`, which plans the moves.
    Planner,
}

impl Role {
    /// The node with this role. `None`: the move has none.
    fn find(self, found: &MoveView, status: &ClusterStatus) -> Option<u64> {
        let leader = |topic: &str| status.partitions.iter().find(|partition| partition.topic == topic)?.leader;
        match self {
            Role::NewReplica => found.to.iter().copied().find(|node| !found.from.contains(node)),
            Role::Leader => leader(TOPIC),
            Role::Planner => leader("_cluster"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_end_when_nodes_are_killed_and_a_lost_node_is_replaced() {
    let mut run = Run::start(Cluster::start(), 1).await;
    run.cluster.join().kill();
    let refused = command(&run.cluster, 1, &["members", "remove", "1"]);
    assert!(refused.contains("node 4 does not answer"), "{refused}");
    run.cluster.start_all();
    for role in [Role::NewReplica, Role::Leader, Role::Planner] {
        kill_during_move(&mut run, role).await;
    }

    // Every node gets a replica, so that the lost one had one.
    let altered = command(&run.cluster, 0, &["topics", "alter", TOPIC, "--replication", "4"]);
    assert!(altered.contains("4 replicas of each. Show the progress: corduroy members"), "{altered}");
    wait_settled(&run.cluster);
    run.begin_fault("node 4 loses its disk", Progress::Throughout);
    run.cluster.node(4).kill();
    std::fs::remove_dir_all(&run.cluster.node(4).data).expect("no process uses it");
    run.faults.mark_fired();
    let lost = command(&run.cluster, 0, &["members"]);
    assert!(lost.contains("no answer"), "{lost}");
    // With the same command as before.
    run.cluster.node(4).start();
    run.cluster.node(4).wait_ready();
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

/// Changes the number of replicas, kills the node with a role while they move, and restarts it. The move must end.
async fn kill_during_move(run: &mut Run, role: Role) {
    run.begin_fault(&format!("kill -9 of the {role:?} of a move"), Progress::Throughout);
    // The checker fails if none of these kills is early enough.
    for _ in 0..10 {
        let Some(victim) = start_move(&run.cluster, role).await else { continue };
        run.cluster.node(victim).kill();
        let status = run.cluster.admin().cluster().await.expect("the others answer");
        run.cluster.node(victim).start();
        run.cluster.node(victim).wait_ready();
        wait_settled(&run.cluster);
        if status.pending_moves > 0 {
            run.faults.mark_fired();
            break;
        }
    }
    run.end_fault();
    run.wait_for_progress().await;
}

/// Adds or removes a replica of the topic, and waits until that is under way. Returns the node with a role in the move.
/// `None`: there is no such node, or the move was over too soon.
async fn start_move(cluster: &Cluster, role: Role) -> Option<u64> {
    let admin = cluster.admin();
    let replicas = |status: &ClusterStatus| {
        status.partitions.iter().find(|partition| partition.topic == TOPIC).map_or(0, |found| found.replicas.len())
    };
    let before = replicas(&admin.cluster().await.expect("the nodes are ready"));
    let wanted = if before == 3 { 4 } else { 3 };
    admin.set_replication(TOPIC, wanted).await.expect("there are four nodes");
    let moving = async || {
        let status = admin.cluster().await.map_err(|error| error.to_string())?;
        match status.moves.iter().find(|found| found.topic == TOPIC) {
            Some(found) => Ok(role.find(found, &status)),
            None if replicas(&status) == wanted as usize && status.pending_moves == 0 => Ok(None),
            None => Err(format!("{status:?}")),
        }
    };
    let victim = cluster.wait_until("a replica to move", moving).await;
    if victim.is_none() {
        wait_settled(cluster);
    }
    victim
}
