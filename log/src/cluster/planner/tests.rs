use super::*;
use crate::cluster::{Departure, PartitionPlan, TopicPlan, place};
use corduroy_proto::v1::{NodeLeaves, NodeRegistered, PartitionPlaced, PartitionPlanned, TopicAltered};
use proptest::{collection::vec, prelude::*, sample::subsequence};
use std::collections::{BTreeMap, VecDeque};

fn topic(id: u32, replication: u32, partitions: Vec<Vec<NodeId>>) -> TopicPlan {
    let partitions = partitions.into_iter().map(PartitionPlan::new).collect();
    TopicPlan {
        id,
        request: Default::default(),
        replication,
        key_index: false,
        service: None,
        retention: Default::default(),
        kafka: Default::default(),
        is_paused: false,
        alterations: 0,
        inherits_from: None,
        partitions,
    }
}

fn add_nodes(map: &mut Map, nodes: impl IntoIterator<Item = NodeId>) {
    for id in nodes {
        let incarnation = vec![id as u8; 16].into();
        map.nodes.insert(
            id,
            NodeRegistered { id, incarnation, services: vec!["order".into()], ..NodeRegistered::default() },
        );
    }
}

/// A cluster as it is configured today: `nodes` nodes, and one topic.
fn fixed_cluster(nodes: NodeId, partitions: u32, replication: u32) -> Map {
    let ids: Vec<NodeId> = (1..=nodes).collect();
    let mut map = Map { next: 10, ..Map::default() };
    map.topics
        .insert("order".into(), topic(1, replication, place("order", partitions, replication, &ids, &Map::default())));
    add_nodes(&mut map, ids);
    map
}

fn running(nodes: impl IntoIterator<Item = NodeId>) -> NodeStates {
    let connected: BTreeSet<NodeId> = nodes.into_iter().collect();
    NodeStates { healthy: connected.clone(), connected }
}

fn apply(map: &mut Map, event: Event) {
    map.apply(map.next, event);
}

/// Applies a plan. Returns the event that says that it was carried out.
fn begin(map: &mut Map, plan: PartitionPlanned) -> Event {
    let topic_id = plan.topic_id;
    let partition = plan.partition;
    let version = map.next;
    apply(map, Event::PartitionPlanned(plan));
    let is_accepted = map.topics.values().flat_map(|topic| &topic.partitions).any(|plan| plan.version == version);
    assert!(is_accepted, "the map ignores the plan");
    Event::PartitionPlaced(PartitionPlaced { topic_id, partition, version })
}

/// Carries out all plans, until there are no more. Returns the number of moves.
fn settle(map: &mut Map, nodes: &NodeStates) -> usize {
    for moves in 0..10_000 {
        let Some(plan) = next_plans(map, nodes).into_iter().next() else { return moves };
        let placed = begin(map, plan);
        apply(map, placed);
    }
    panic!("the planner does not come to an end")
}

/// Replicas and preferred leaderships of each node.
fn loads(map: &Map) -> BTreeMap<NodeId, (usize, usize)> {
    let mut loads: BTreeMap<NodeId, (usize, usize)> = BTreeMap::new();
    for plan in map.topics.values().flat_map(|topic| &topic.partitions) {
        plan.replicas.iter().for_each(|node| loads.entry(*node).or_default().0 += 1);
        loads.entry(plan.replicas[0]).or_default().1 += 1;
    }
    loads
}

#[test]
fn fixed_cluster_is_never_planned() {
    for (nodes, partitions, replication) in [(1, 4, 1), (3, 12, 3), (5, 7, 3), (5, 1, 1), (6, 64, 3)] {
        let mut map = fixed_cluster(nodes, partitions, replication);
        let ids: Vec<NodeId> = (1..=nodes).collect();
        map.topics.insert("small".into(), topic(2, 1, place("small", 1, 1, &ids, &Map::default())));
        for dead in 0..=nodes {
            let others = ids.iter().copied().filter(|node| *node != dead);
            assert!(next_plans(&map, &running(others)).is_empty(), "without node {dead} of {nodes}");
        }
        assert_eq!((pending_moves(&map), unused_nodes(&map)), (0, Vec::new()));
        map.nodes.clear();
        assert!(next_plans(&map, &running(ids)).is_empty(), "no node has registered yet");
    }
}

#[test]
fn joined_nodes_get_their_share() {
    let mut map = fixed_cluster(3, 12, 3);
    add_nodes(&mut map, [4, 5]);
    map.joined.extend([4, 5]);
    assert!(pending_moves(&map) > 0);
    assert_eq!(settle(&mut map, &running(1..=5)), 12);
    // 36 replicas and 12 preferred leaderships on 5 nodes.
    let loads = loads(&map);
    let is_fair = |(replicas, leads): &(usize, usize)| (6..=8).contains(replicas) && (1..=4).contains(leads);
    assert!(loads.len() == 5 && loads.values().all(is_fair), "{loads:?}");
    assert_eq!(pending_moves(&map), 0);
}

#[test]
fn leaving_node_is_emptied_two_partitions_at_a_time() {
    let mut map = fixed_cluster(4, 12, 3);
    let nodes = running(1..=4);
    apply(&mut map, Event::NodeLeaves(NodeLeaves { id: 4 }));
    let moving: Vec<Event> = next_plans(&map, &nodes).into_iter().map(|plan| begin(&mut map, plan)).collect();
    assert_eq!(moving.len(), 2);
    assert!(next_plans(&map, &nodes).is_empty(), "two partitions are moving");
    assert!(pending_moves(&map) > 2 && unused_nodes(&map).is_empty());
    moving.into_iter().for_each(|placed| apply(&mut map, placed));
    settle(&mut map, &nodes);
    let loads: Vec<(NodeId, usize)> = loads(&map).into_iter().map(|(node, (replicas, _))| (node, replicas)).collect();
    assert_eq!(loads, [(1, 12), (2, 12), (3, 12)]);
    assert_eq!((pending_moves(&map), unused_nodes(&map)), (0, vec![4]));
}

#[test]
fn replication_is_changed_by_one_replica_at_a_time() {
    let mut map = fixed_cluster(5, 10, 3);
    let nodes = running(1..=5);
    for (replication, moves) in [(5, 20), (1, 40), (2, 10)] {
        apply(
            &mut map,
            Event::TopicAltered(TopicAltered { name: "order".into(), topic_id: 1, replication, ..Default::default() }),
        );
        assert_eq!((pending_moves(&map), settle(&mut map, &nodes)), (10, moves));
        let loads = loads(&map);
        let average = 2 * replication as usize;
        assert!(loads.values().all(|(replicas, _)| replicas.abs_diff(average) <= 1), "{replication}: {loads:?}");
    }
}

#[test]
fn default_replication_grows_with_nodes_up_to_three() {
    let mut map = fixed_cluster(1, 4, 1);
    map.topics.get_mut("order").unwrap().replication = 0;
    for (nodes, replicas) in [(1, 1), (2, 2), (3, 3), (4, 3)] {
        add_nodes(&mut map, 1..=nodes);
        settle(&mut map, &running(1..=nodes));
        let are_placed = map.topics["order"].partitions.iter().all(|plan| plan.replicas.len() == replicas);
        assert!(are_placed && pending_moves(&map) == 0, "{nodes} nodes: {:?}", map.topics);
    }
    // Fewer nodes that run the service remove no replica. Only a departure does.
    map.topics.get_mut("order").unwrap().service = Some("order".into());
    (2..=4).for_each(|node| map.nodes.get_mut(&node).unwrap().services = vec!["seats".into()]);
    assert_eq!((pending_moves(&map), next_plans(&map, &running(1..=4))), (4, Vec::new()));
    map.departing.extend([(2, Departure::Leaving), (3, Departure::Leaving), (4, Departure::Leaving)]);
    settle(&mut map, &running(1..=4));
    assert!(map.topics["order"].partitions.iter().all(|plan| plan.replicas == [1]), "{:?}", map.topics);
}

/// A partition with replicas on nodes 1 to 3, of six. Each row: nodes that depart, nodes that are dead, nodes that run
/// the service of the topic if it has one, and the reason.
#[test]
fn partition_without_plan_has_a_reason() {
    use Departure::{Leaving, Replaced};
    for (departing, dead, hosts, expected) in [
        (vec![], vec![3], vec![], None),
        (vec![(3, Leaving)], vec![], vec![], None),
        (
            vec![(3, Leaving)],
            vec![1, 2],
            vec![],
            Some("no majority of its replicas: node 1 does not answer, node 2 does not answer"),
        ),
        (vec![(3, Replaced(5))], vec![3, 5], vec![], Some("node 5, which takes the place of node 3, does not answer")),
        (vec![(3, Leaving)], vec![], vec![1, 2, 3], Some("no other node runs order")),
        (vec![(3, Leaving)], vec![5], vec![1, 2, 3, 5], Some("node 5 does not answer")),
    ] {
        let mut map = Map::default();
        add_nodes(&mut map, 1..=6);
        map.departing.extend(departing.iter().copied());
        let service = (!hosts.is_empty()).then(|| "order".to_owned());
        for (id, node) in map.nodes.iter_mut().filter(|_| service.is_some()) {
            let runs = if hosts.contains(id) { "order" } else { "seats" };
            node.services = vec![runs.into()];
        }
        map.topics.insert("order".into(), TopicPlan { service, ..topic(1, 3, vec![vec![1, 2, 3]]) });
        let nodes = running((1..=6).filter(|node| !dead.contains(node)));
        let found = wait_reasons(&map, &nodes).remove(&PartitionId::new(1, 0));
        assert_eq!(found.as_deref(), expected, "{departing:?}, dead: {dead:?}");
        assert!(found.is_none() || next_plans(&map, &nodes).is_empty());
    }
}

#[test]
fn partition_waits_for_moves_of_others_or_an_unhealthy_node() {
    let mut map = fixed_cluster(4, 12, 3);
    let mut nodes = running(1..=4);
    apply(&mut map, Event::NodeLeaves(NodeLeaves { id: 4 }));
    let on_leaving = map.partitions_on(4) as usize;
    let waiting = wait_reasons(&map, &nodes);
    assert!(waiting.len() == on_leaving - 2 && waiting.values().all(|why| why == "other partitions move first"));
    nodes.healthy.clear();
    let waiting = wait_reasons(&map, &nodes);
    let has_problem = |why: &String| why.ends_with("has a slow or full disk");
    assert!(waiting.len() == on_leaving && waiting.values().all(has_problem), "{waiting:?}");
}

/// The plan for one partition, on six nodes that have nothing else.
fn plan(
    (replication, replicas, target): (u32, &[NodeId], Option<&[NodeId]>),
    departing: &[(NodeId, Departure)],
    dead: &[NodeId],
) -> Option<Vec<NodeId>> {
    let mut map = Map::default();
    add_nodes(&mut map, 1..=6);
    map.departing.extend(departing.iter().copied());
    let mut topic = topic(1, replication, vec![replicas.to_vec()]);
    topic.partitions[0].target = target.map(<[NodeId]>::to_vec);
    map.topics.insert("order".into(), topic);
    next_plans(&map, &running((1..=6).filter(|node| !dead.contains(node)))).pop().map(|plan| plan.replicas)
}

#[test]
fn replica_moves_away_from_departing_node() {
    use Departure::{Leaving, Replaced};
    for (departing, dead, expected) in [
        (vec![(3, Leaving)], vec![], Some([1, 2, 4])),
        (vec![(3, Leaving)], vec![3, 4], Some([1, 2, 5])),
        // The successor takes over the place of a lost node.
        (vec![(1, Replaced(5))], vec![1], Some([5, 2, 3])),
        (vec![(3, Replaced(5)), (5, Replaced(6))], vec![3, 5], Some([1, 2, 6])),
        (vec![(3, Replaced(5)), (5, Leaving)], vec![3], Some([1, 2, 4])),
        (vec![(3, Replaced(5))], vec![3, 5], None),
        // The lost one of two is more urgent.
        (vec![(2, Leaving), (3, Replaced(5))], vec![3], Some([1, 2, 5])),
        // No leader could move it, and a dead node alone moves nothing.
        (vec![(3, Leaving)], vec![2, 3], None),
        (vec![], vec![3], None),
    ] {
        let next = plan((3, &[1, 2, 3], None), &departing, &dead);
        assert_eq!(next, expected.map(|next| next.to_vec()), "{departing:?}, dead: {dead:?}");
    }
}

#[test]
fn plan_changes_only_if_its_new_replica_is_lost() {
    use Departure::{Leaving, Replaced};
    for (departing, dead, expected) in [
        (vec![(3, Leaving)], vec![], None),
        (vec![(2, Leaving)], vec![], None),
        (vec![], vec![4], None),
        (vec![(4, Leaving)], vec![], Some([1, 2, 3])),
        (vec![(4, Replaced(5))], vec![4], Some([1, 2, 3])),
        (vec![(4, Leaving), (3, Replaced(5))], vec![3], Some([1, 2, 5])),
        (vec![(2, Replaced(5))], vec![2, 4], Some([1, 5, 3])),
    ] {
        let next = plan((3, &[1, 2, 3], Some(&[1, 2, 4])), &departing, &dead);
        assert_eq!(next, expected.map(|next| next.to_vec()), "{departing:?}, dead: {dead:?}");
    }
}

#[test]
fn lost_replica_is_removed_before_others() {
    let leaving = [(3, Departure::Leaving)];
    let next = |departing: &[(NodeId, Departure)], dead: &[NodeId]| plan((3, &[1, 2, 3, 4], None), departing, dead);
    assert_eq!(next(&[], &[]), Some(vec![1, 2, 3]));
    assert_eq!(next(&leaving, &[]), Some(vec![1, 2, 4]));
    assert_eq!(next(&leaving, &[2]), Some(vec![1, 3, 4]));
    assert_eq!(plan((3, &[1, 2], None), &[], &[]), Some(vec![1, 2, 3]));
    assert_eq!(plan((3, &[1, 2], None), &[], &[2]), None, "the group has no majority");
}

#[test]
fn replicas_of_service_move_only_to_its_nodes() {
    let mut map = fixed_cluster(3, 2, 3);
    add_nodes(&mut map, 4..=6);
    map.topics.get_mut("order").unwrap().service = Some("order".into());
    map.nodes.get_mut(&4).unwrap().services = vec!["seats".into()];
    map.nodes.get_mut(&5).unwrap().incarnation = Default::default();
    map.departing.insert(3, Departure::Replaced(4));
    settle(&mut map, &running([1, 2, 4, 5, 6]));
    assert_eq!(loads(&map).into_keys().collect::<Vec<_>>(), [1, 2, 6]);
}

#[test]
fn replicas_move_to_new_zones_and_stay_spread() {
    let mut map = fixed_cluster(3, 12, 3);
    add_nodes(&mut map, 4..=7);
    map.joined.extend(4..=7);
    map.nodes.values_mut().zip("aaabbcc".chars()).for_each(|(node, zone)| node.zone = zone.into());
    let is_spread = |map: &Map| map.partitions().all(|(.., plan)| map.zone_conflicts(&plan.replicas) == 0);
    settle(&mut map, &running(1..=7));
    assert!(is_spread(&map) && loads(&map).len() == 7, "{:?}", map.topics);
    let on_leaving = map.partitions_on(7) as usize;
    apply(&mut map, Event::NodeLeaves(NodeLeaves { id: 7 }));
    assert_eq!(settle(&mut map, &running(1..=7)), on_leaving, "each replica moves once");
    assert!(is_spread(&map) && pending_moves(&map) == 0, "{:?}", map.topics);
}

const SERVICES: [&str; 2] = ["order", "seats"];

/// A node: which services it runs, how it departs, whether it joined, its zone, whether it is dead if possible.
type RandomNode = ([bool; 2], u8, bool, usize, bool);
/// A topic: its service if any, its replication (0: the default) and its replicas.
type RandomTopic = (usize, u32, Vec<Vec<NodeId>>);

fn random_topic() -> impl Strategy<Value = RandomTopic> {
    let replicas = subsequence((1..=8).collect::<Vec<NodeId>>(), 1..=5).prop_shuffle();
    (0..3_usize, 0..=5_u32, vec(replicas, 1..12))
}

fn random_map(nodes: &[RandomNode], topics: Vec<RandomTopic>) -> Map {
    let mut map = Map { next: 100, ..Map::default() };
    let last = nodes.len() as NodeId;
    add_nodes(&mut map, 1..=last);
    for (id, (runs, departure, joined, zone, _)) in (1..).zip(nodes) {
        let services = SERVICES.into_iter().zip(runs).filter(|(_, runs)| **runs).map(|(service, _)| service.into());
        map.nodes.get_mut(&id).unwrap().services = services.collect();
        map.nodes.get_mut(&id).unwrap().zone = ["", "a", "b", "c"][*zone].into();
        let departure = match departure {
            0 => Some(Departure::Leaving),
            1 if id < last => Some(Departure::Replaced(id + 1)),
            _ => None,
        };
        map.departing.extend(departure.map(|departure| (id, departure)));
        if *joined {
            map.joined.insert(id);
        }
    }
    for (id, (service, replication, partitions)) in (1..).zip(topics) {
        let mut topic = topic(id, replication, Vec::new());
        topic.service = SERVICES.get(service).map(|service| (*service).to_owned());
        let hosts: Vec<NodeId> = map.nodes.keys().copied().filter(|node| map.may_host(&topic, *node)).collect();
        let Some(first) = hosts.first() else { continue };
        topic.replication = replication.min(hosts.len() as u32);
        for mut replicas in partitions {
            replicas.retain(|node| {
                hosts.contains(node) || map.departing.contains_key(node) || (replication > 0 && *node <= last)
            });
            if replicas.is_empty() {
                replicas.push(*first);
            }
            topic.partitions.push(PartitionPlan::new(replicas));
        }
        map.topics.insert(format!("topic-{id}"), topic);
    }
    map
}

/// Whether the nodes are enough to move everything: a majority of each partition, and as many as it should have.
fn suffices(map: &Map, nodes: &BTreeSet<NodeId>) -> bool {
    map.topics.values().all(|topic| {
        let hosts = nodes.iter().filter(|node| map.may_host(topic, **node)).count();
        let has_majority = |plan: &PartitionPlan| {
            let others = plan.replicas.iter().filter(|node| !nodes.contains(node)).count();
            2 * others < plan.replicas.len()
        };
        hosts >= map.wanted_replicas(topic, &[]) && topic.partitions.iter().all(has_majority)
    })
}

proptest! {
    /// Some nodes depart, some have joined, some are dead. In the end every partition has all replicas on nodes that
    /// stay, and there are no more plans.
    #[test]
    fn plans_converge_from_any_map(
        nodes in vec((any::<[bool; 2]>(), 0..6_u8, any::<bool>(), 0..4_usize, any::<bool>()), 3..=8),
        topics in vec(random_topic(), 1..4),
        speed in 1..=4_usize,
    ) {
        let mut map = random_map(&nodes, topics);
        let mut alive: BTreeSet<NodeId> = map.nodes.keys().copied().collect();
        for (id, (.., is_dead)) in (1..).zip(&nodes) {
            let is_successor = map.departing.values().any(|departure| *departure == Departure::Replaced(id));
            if *is_dead && !is_successor {
                alive.remove(&id);
                if !suffices(&map, &alive) {
                    alive.insert(id);
                }
            }
        }
        let nodes = running(alive);
        let mut moving = VecDeque::new();
        for round in 0.. {
            prop_assert!(round < 1000, "the planner does not come to an end");
            let plans = next_plans(&map, &nodes);
            if plans.is_empty() && moving.is_empty() {
                break;
            }
            moving.extend(plans.into_iter().map(|plan| begin(&mut map, plan)));
            prop_assert!(moving.len() <= 4);
            let carried_out = speed.min(moving.len());
            moving.drain(..carried_out).for_each(|placed| apply(&mut map, placed));
        }
        for topic in map.topics.values() {
            for plan in &topic.partitions {
                let distinct: BTreeSet<&NodeId> = plan.replicas.iter().collect();
                let wanted = map.wanted_replicas(topic, &plan.replicas);
                prop_assert_eq!((distinct.len(), plan.replicas.len()), (wanted, distinct.len()));
                prop_assert!(plan.replicas.iter().all(|node| map.may_host(topic, *node)), "{:?}", plan);
            }
        }
        prop_assert_eq!(unused_nodes(&map).len(), map.departing.len());
    }
}

#[test]
fn node_is_removed_only_after_group_has_settled_without_it() {
    let of = |sets: &[&[NodeId]], is_committed| {
        let voters = sets.iter().map(|set| set.iter().copied().collect()).collect();
        is_without_vote(&GroupMembership { voters, is_committed, ..GroupMembership::default() }, 2)
    };
    assert!(of(&[&[1]], true));
    assert!(!of(&[&[1]], false) && !of(&[&[1, 2]], true));
    assert!(!of(&[&[1], &[1, 2]], true), "the group must go on to the second set");
    assert!(!of(&[&[1, 3], &[1]], true) && !of(&[], true));
}
