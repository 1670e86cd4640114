//! Merging the status answers of several nodes.
use crate::admin::merge;
use corduroy_proto::v1;
use std::time::Duration;

fn partition(role: &str, leader: Option<u64>, term: u64, end_offset: u64) -> v1::PartitionStatus {
    v1::PartitionStatus {
        topic: "orders".into(),
        partition: 0,
        leader,
        term,
        replicas: vec![1, 2, 3],
        end_offset,
        role: role.into(),
        ..v1::PartitionStatus::default()
    }
}

fn answer(node: u64, partition: v1::PartitionStatus) -> v1::NodeStatusResponse {
    let nodes = (1..=3).map(|id| v1::Node { id, http: format!("h{id}"), ..v1::Node::default() }).collect();
    v1::NodeStatusResponse { node, pid: 100, ready: true, nodes, partitions: vec![partition], ..Default::default() }
}

#[test]
fn partition_status_comes_from_its_leader() {
    let cluster = merge(&[
        answer(2, partition("follower", Some(1), 4, 90)),
        answer(1, partition("leader", Some(1), 4, 100)),
        answer(3, partition("follower", None, 4, 100)),
    ]);
    let found = &cluster.partitions[0];
    assert_eq!((found.leader, found.term, found.end_offset), (Some(1), 4, 100));
    assert!(cluster.is_ready());
}

#[test]
fn leader_that_does_not_answer_is_not_reported() {
    let followers =
        [answer(2, partition("follower", Some(1), 4, 90)), answer(3, partition("follower", Some(1), 4, 95))];
    let cluster = merge(&followers);
    assert_eq!((cluster.partitions[0].leader, cluster.partitions[0].end_offset), (None, 95));
    assert_eq!(cluster.partitions[0].unconfirmed_leader, Some(1));
    let dead = &cluster.nodes[0];
    assert_eq!((dead.id, dead.pid, dead.ready, dead.http.as_str()), (1, None, false, "h1"));
    assert!(!cluster.is_ready());
}

#[test]
fn partition_without_reachable_replicas_has_no_leader() {
    let topics = vec![v1::Topic { name: "orders".into(), partitions: 2, ..v1::Topic::default() }];
    let cluster = merge(&[v1::NodeStatusResponse { topics, ..answer(1, partition("leader", Some(1), 4, 100)) }]);
    let leaders: Vec<_> = cluster.partitions.iter().map(|found| (found.partition, found.leader)).collect();
    assert_eq!(leaders, [(0, Some(1)), (1, None)]);
}

#[test]
fn leader_of_the_newest_term_wins() {
    let cluster =
        merge(&[answer(1, partition("leader", Some(1), 4, 200)), answer(2, partition("leader", Some(2), 5, 150))]);
    assert_eq!((cluster.partitions[0].leader, cluster.partitions[0].end_offset), (Some(2), 150));
}

#[test]
fn members_and_moves_come_from_the_newest_cluster_map() {
    let map = |end_offset| v1::PartitionStatus { topic: "_cluster".into(), end_offset, ..Default::default() };
    let node = |id: u64, state: &str| v1::Node { id, state: state.into(), partitions: 4, ..v1::Node::default() };
    let newest = v1::NodeStatusResponse {
        node: 1,
        nodes: vec![node(1, "active"), v1::Node { replaced_by: Some(4), ..node(3, "replaced") }, node(4, "active")],
        partitions: vec![map(9)],
        pending_moves: 2,
        ..v1::NodeStatusResponse::default()
    };
    let moved = v1::Move { topic: "orders".into(), to: vec![1, 4], since_millis: 1_500, ..v1::Move::default() };
    let older = v1::NodeStatusResponse {
        node: 4,
        pid: 7,
        nodes: vec![v1::Node { http: "h1".into(), ..node(1, "active") }, node(2, "leaving"), node(3, "active")],
        partitions: vec![map(5)],
        moves: vec![moved],
        ..v1::NodeStatusResponse::default()
    };
    let cluster = merge(&[newest, older]);
    let states = cluster.nodes.iter().map(|node| (node.id, &*node.state, node.replaced_by)).collect::<Vec<_>>();
    assert_eq!(states, [(1, "active", None), (3, "replaced", Some(4)), (4, "active", None)], "node 2 has left");
    assert_eq!((&*cluster.nodes[0].http, cluster.nodes[0].partitions, cluster.nodes[2].pid), ("h1", 4, Some(7)));
    let [found] = &cluster.moves[..] else { panic!("{cluster:?}") };
    assert_eq!((&*found.to, found.since, cluster.pending_moves), (&[1, 4][..], Duration::from_millis(1_500), 2));
}

#[test]
fn move_names_the_nodes_that_change_and_the_progress() {
    let found = v1::Move { from: vec![1, 2, 3], to: vec![2, 4, 5], copied: 3, entries: 4, ..Default::default() };
    let found = crate::MoveView::from(&found);
    assert_eq!((&*found.losing(), &*found.getting(), found.percent()), ("1, 3", "4, 5", 75));
}

#[test]
fn services_are_listed_with_their_nodes_that_answer() {
    let mut only = answer(1, partition("leader", Some(1), 4, 100));
    only.nodes[0].services = vec!["new".into()];
    only.nodes[1].services = vec!["down".into(), "new".into()];
    only.waiting_services = vec![v1::WaitingService { name: "new".into(), replication: 3 }];
    only.topics = vec![v1::Topic { name: "old".into(), service: "old".into(), replication: 2, ..Default::default() }];
    let services = merge(&[only]).services;
    let found: Vec<_> =
        services.iter().map(|view| (&*view.name, view.replication, view.running.len(), view.has_started)).collect();
    assert_eq!(found, [("down", 0, 0, false), ("new", 3, 1, false), ("old", 2, 0, true)]);
}
