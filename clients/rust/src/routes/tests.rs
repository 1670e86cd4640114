use super::*;

const TOPIC: &str = "orders";

fn topology(leader: u64, term: u64) -> Topology {
    let node = |id: u64| NodeEndpoint { id, grpc: address(id) };
    let route = PartitionRoute { partition: 0, leader: Some(leader), term, replicas: vec![1, 2, 3] };
    Topology { nodes: (1..=3).map(node).collect(), partitions: vec![route] }
}

fn address(id: u64) -> String {
    format!("node-{id}:1")
}

fn leader(id: u64, term: u64) -> Leader {
    Leader { address: address(id), term }
}

/// Node 1 leads in term 5.
fn routes() -> Routes {
    let routes = Routes::new(vec![address(1)]);
    routes.learn(TOPIC, &topology(1, 5), &address(1));
    routes
}

fn lost(routes: &Routes, id: u64, term: u64) -> LostLeader {
    let lost = LostLeader { leader: leader(id, term), since: Instant::now() };
    routes.forget(TOPIC, 0, &lost.leader);
    lost
}

#[test]
fn nodes_replicas_and_partitions_are_learned() {
    let routes = routes();
    assert_eq!(routes.endpoints(), [address(1), address(2), address(3)]);
    assert_eq!(routes.replicas(TOPIC, &BTreeSet::from([0, 9])).len(), 3);
    assert_eq!((routes.partitions(TOPIC), routes.partitions("others")), (Some(1), None));
}

#[test]
fn list_of_nodes_is_replaced_by_the_last_complete_report() {
    let routes = Routes::new(vec!["lost:1".into(), address(1)]);
    let report = |nodes: &[(u64, &str)]| {
        let nodes = nodes.iter().map(|(id, grpc)| NodeEndpoint { id: *id, grpc: (*grpc).to_owned() }).collect();
        routes.learn("", &Topology { nodes, partitions: Vec::new() }, &address(1));
        routes.endpoints()
    };
    assert_eq!(report(&[(1, "node-1:1"), (2, "")]), ["lost:1", "node-1:1"], "the address of node 2 is missing");
    assert_eq!(report(&[(1, "node-1:1"), (2, "node-2:1")]), ["node-1:1", "node-2:1"]);
    assert_eq!(report(&[(2, "node-2:1"), (4, "node-4:1")]), ["node-2:1", "node-4:1"]);
    assert_eq!(report(&[]), ["node-2:1", "node-4:1"]);
}

#[test]
fn configured_address_is_tried_after_a_round_of_failures() {
    let routes = Routes::new(vec!["lost:1".into(), address(1)]);
    routes.learn("", &topology(1, 5), &address(1));
    let tried = |failures: [usize; 4]| BTreeSet::from(failures.map(|count| routes.next_endpoint(count)));
    assert_eq!(tried([0, 1, 2, 0]), BTreeSet::from([1, 2, 3].map(address)));
    assert_eq!(tried([3, 4, 5, 6]), BTreeSet::from(["lost:1".into(), address(1), address(2), address(3)]));
}

#[test]
fn leader_report_with_the_higher_term_wins() {
    let routes = routes();
    assert_eq!(routes.leader(TOPIC, 0, None), Some(leader(1, 5)));
    routes.learn(TOPIC, &topology(3, 4), &address(3));
    assert_eq!(routes.leader(TOPIC, 0, None), Some(leader(1, 5)), "the report of an old leader was accepted");
    routes.learn(TOPIC, &topology(2, 6), &address(3));
    assert_eq!(routes.leader(TOPIC, 0, None), Some(leader(2, 6)));
}

#[test]
fn lost_leader_that_others_still_report_is_ignored() {
    let routes = routes();
    let lost = lost(&routes, 1, 5);
    routes.learn(TOPIC, &topology(1, 5), &address(2));
    assert_eq!(routes.leader(TOPIC, 0, Some(&lost)), None);
    routes.learn(TOPIC, &topology(3, 6), &address(3));
    assert_eq!(routes.leader(TOPIC, 0, Some(&lost)), Some(leader(3, 6)));
}

#[test]
fn lost_leader_that_reports_itself_is_used_again() {
    let routes = routes();
    let lost = lost(&routes, 1, 5);
    routes.learn(TOPIC, &topology(1, 5), &address(1));
    assert_eq!(routes.leader(TOPIC, 0, Some(&lost)), Some(leader(1, 5)));
}

#[test]
fn leader_of_a_recreated_topic_is_found_despite_its_low_term() {
    let routes = routes();
    let lost = lost(&routes, 1, 5);
    routes.learn(TOPIC, &topology(2, 1), &address(2));
    assert_eq!(routes.leader(TOPIC, 0, Some(&lost)), Some(leader(2, 1)));
}

#[test]
fn newer_leader_is_another_node_with_a_later_term() {
    let routes = routes();
    assert_eq!(routes.newer_leader(TOPIC, 0, &leader(1, 5)), None);
    routes.learn(TOPIC, &topology(1, 7), &address(2));
    assert_eq!(routes.newer_leader(TOPIC, 0, &leader(1, 5)), None, "the same node is not a newer leader");
    routes.confirm(TOPIC, 0, &address(2), 8);
    assert_eq!(routes.newer_leader(TOPIC, 0, &leader(1, 7)), Some(leader(2, 8)));
}
