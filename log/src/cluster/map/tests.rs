use super::*;
use proptest::prelude::*;

fn created(name: &str, request: &'static str) -> Event {
    let partitions = vec![pb::PartitionPlacement { replicas: vec![1, 2, 3] }];
    Event::TopicCreated(pb::TopicCreated {
        request_id: Bytes::from_static(request.as_bytes()),
        name: name.into(),
        replication: 3,
        partitions,
        ..Default::default()
    })
}

fn registered(id: NodeId, incarnation: &'static str, peer: &str) -> Event {
    let incarnation = Bytes::from_static(incarnation.as_bytes());
    Event::NodeRegistered(pb::NodeRegistered { id, incarnation, peer: peer.into(), ..Default::default() })
}

#[test]
fn second_topic_with_same_name_is_ignored() {
    let mut map = Map::default();
    map.apply(0, created("order", "a"));
    map.apply(1, created("order", "b"));
    assert_eq!((map.topics["order"].id, &map.topics["order"].request[..]), (1, &b"a"[..]));
    assert_eq!(map.next, 2);
}

#[test]
fn recreated_topic_has_new_id() {
    let mut map = Map::default();
    map.apply(0, created("order", "a"));
    let deleted = Event::TopicDeleted(pb::TopicDeleted { name: "order".into(), topic_id: 1, ..Default::default() });
    map.apply(1, deleted.clone());
    assert!(map.topics.is_empty());
    map.apply(2, created("order", "b"));
    map.apply(3, deleted);
    map.apply(
        4,
        Event::TopicAltered(pb::TopicAltered {
            name: "order".into(),
            topic_id: 1,
            replication: 7,
            ..Default::default()
        }),
    );
    assert_eq!(map.topics["order"].id, 3);
    assert_ne!(map.topics["order"].replication, 7, "late events are for the old topic");
}

#[test]
fn registered_incarnation_is_kept_but_address_may_change() {
    let mut map = Map::default();
    map.apply(0, registered(1, "first", "a:1"));
    map.apply(1, registered(1, "second", "b:1"));
    assert_eq!(map.nodes[&1].peer, "a:1");
    map.apply(2, registered(1, "first", "c:1"));
    assert_eq!(map.nodes[&1].peer, "c:1");
}

const FIRST: u32 = crate::protocol::FIRST;

fn knows(id: NodeId, protocol: u32) -> Event {
    Event::NodeRegistered(pb::NodeRegistered { id, protocol, ..Default::default() })
}

fn raised(protocol: u32) -> Event {
    Event::ProtocolRaised(pb::ProtocolRaised { protocol })
}

#[test]
fn protocol_rises_with_slowest_node_and_never_falls() {
    let mut map = Map::default();
    assert_eq!(map.common_protocol([1, 2]), FIRST, "no node is registered");
    map.apply(0, knows(1, FIRST + 3));
    assert_eq!(map.common_protocol([1, 2]), FIRST, "node 2 is not registered");
    map.apply(1, knows(2, 0));
    assert_eq!(map.common_protocol([1, 2]), FIRST, "node 2 is a placeholder");
    map.apply(2, knows(2, FIRST + 2));
    assert_eq!((map.common_protocol([1, 2]), map.protocol()), (FIRST + 2, FIRST));
    for (asked, expected) in [(1, 1), (5, 2), (0, 2)] {
        map.apply(map.next, raised(FIRST + asked));
        assert_eq!(map.protocol(), FIRST + expected, "limited to what all nodes know, and never lowered");
    }
    map.apply(map.next, knows(2, FIRST));
    assert_eq!((map.common_protocol([1, 2]), map.protocol()), (FIRST, FIRST + 2));
}

#[test]
fn build_is_a_canary_until_the_one_before_it_is_gone() {
    let build = |id, state_version| pb::ServiceBuild { service: "seats".into(), id, state_version, event_format: 1 };
    let mut map = Map::default();
    for (id, build, is_canary, state_changes) in [
        (2, build(7, 1), false, 0),
        (1, build(8, 1), true, 0),
        (2, build(8, 1), false, 0),
        (1, build(7, 1), true, 0),
        (1, build(9, 2), false, 1),
        (2, build(9, 2), false, 1),
    ] {
        let builds = vec![build.clone()];
        map.apply(map.next, Event::NodeRegistered(pb::NodeRegistered { id, builds, ..Default::default() }));
        let seats = &map.deployments["seats"];
        assert_eq!((seats.is_canary(&build), seats.state_changes), (is_canary, state_changes), "{seats:?}");
        assert_eq!(Map::from(pb::ClusterState::from(&map)), map);
    }
}

fn joined(incarnation: &'static str, replaces: NodeId) -> Event {
    let Event::NodeRegistered(node) = registered(0, incarnation, "d:1") else { unreachable!("it is a registration") };
    Event::NodeJoined(pb::NodeJoined { node: Some(node), replaces, least_id: 4 })
}

fn leaves(id: NodeId) -> Event {
    Event::NodeLeaves(pb::NodeLeaves { id })
}

fn removed(id: NodeId) -> Event {
    Event::NodeRemoved(pb::NodeRemoved { id, time: 7 })
}

/// Another replication for the topic that was created at offset 3.
fn altered(name: &str, replication: u32) -> Event {
    Event::TopicAltered(pb::TopicAltered { name: name.into(), topic_id: 4, replication, ..Default::default() })
}

/// A plan for the only partition of the topic that was created at offset 3.
fn planned(replicas: &[NodeId], replaces: Offset) -> Event {
    Event::PartitionPlanned(pb::PartitionPlanned { topic_id: 4, partition: 0, replicas: replicas.to_vec(), replaces })
}

fn placed(version: Offset) -> Event {
    Event::PartitionPlaced(pb::PartitionPlaced { topic_id: 4, partition: 0, version })
}

/// Nodes 1 to 3, with a replica of `order/0` each, and then these events, from offset 4 on.
fn map_after(events: impl IntoIterator<Item = Event>) -> Map {
    let mut map = Map::default();
    let first = [registered(1, "one", "a:1"), registered(2, "two", "b:1"), registered(3, "three", "c:1")];
    for event in first.into_iter().chain([created("order", "a")]).chain(events) {
        map.apply(map.next, event);
    }
    map
}

#[test]
fn node_that_joins_twice_gets_one_id() {
    let map = map_after([joined("four", 0), joined("four", 3), joined("five", 0)]);
    assert_eq!(map.nodes.keys().copied().collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    assert_eq!((map.nodes[&4].id, map.node_with(b"four"), map.node_with(b"six")), (4, Some(4), None));
    assert!(map.departing.is_empty(), "the second event changes nothing");
    assert_eq!(map.joined, BTreeSet::from([4, 5]));
}

#[test]
fn id_of_removed_node_is_never_used_again() {
    let again = [joined("four", 0), registered(4, "four", "e:1"), joined("five", 0)];
    let map = map_after([joined("four", 0), leaves(4), removed(4)].into_iter().chain(again));
    assert_eq!(map.nodes.keys().copied().collect::<Vec<_>>(), [1, 2, 3, 5]);
    assert_eq!((map.removed.get(&4), map.node_with(b"four")), (Some(&Timestamp(7)), Some(4)));
}

#[test]
fn first_registration_replaces_placeholder() {
    let map = map_after([registered(5, "", "e:1"), registered(5, "five", "e:2"), registered(5, "", "e:3")]);
    assert_eq!((&map.nodes[&5].peer[..], map.node_with(b"")), ("e:2", None));
}

#[test]
fn newcomer_replaces_member_only_once() {
    let map = map_after([altered("order", 2), leaves(3), joined("four", 3), joined("five", 3), leaves(3)]);
    assert_eq!(map.departing, BTreeMap::from([(3, Departure::Replaced(4))]));
    let map = map_after([joined("four", 3), Event::NodeStays(pb::NodeStays { id: 3 })]);
    assert_eq!(map.departing, BTreeMap::from([(3, Departure::Replaced(4))]), "its address is in use");
}

#[test]
fn nodes_leave_one_at_a_time_and_never_all() {
    let stays = |id| Event::NodeStays(pb::NodeStays { id });
    let map = map_after([altered("order", 1), leaves(1), leaves(2), leaves(9)]);
    assert_eq!(map.departing, BTreeMap::from([(1, Departure::Leaving)]));
    let map = map_after([altered("order", 1), leaves(1), stays(2), stays(1), leaves(2)]);
    assert_eq!(map.departing, BTreeMap::from([(2, Departure::Leaving)]));
    let mut map = Map::default();
    map.apply(0, registered(1, "one", "a:1"));
    map.apply(1, leaves(1));
    assert!(map.departing.is_empty());
}

/// The removal of a node may have been proposed before something else was decided.
#[test]
fn node_that_is_needed_again_is_not_removed() {
    let stays = Event::NodeStays(pb::NodeStays { id: 4 });
    for (events, is_removed) in [
        (vec![leaves(4), removed(4)], true),
        (vec![removed(4)], false),
        (vec![leaves(4), stays, removed(4)], false),
        (vec![leaves(4), planned(&[1, 2, 4], 0), removed(4)], false),
        (vec![planned(&[1, 2, 4], 0), leaves(4), planned(&[1, 2, 3], 5), removed(4)], false),
        (vec![planned(&[1, 2, 4], 0), leaves(4), planned(&[1, 2, 3], 5), placed(7), removed(4)], true),
    ] {
        let map = map_after([joined("four", 0)].into_iter().chain(events.clone()));
        assert_eq!(map.removed.contains_key(&4), is_removed, "{events:?}");
    }
}

/// Each row: events, then the replicas of `order/0`, its target and its hosts.
#[test]
fn late_plan_or_placement_is_ignored() {
    let all = [1, 2, 3, 4, 5];
    for (events, replicas, target, hosts) in [
        (vec![planned(&[1, 2, 4], 0)], [1, 2, 3], Some([1, 2, 4]), &[1, 2, 3, 4][..]),
        (vec![planned(&[1, 2, 4], 0), placed(6)], [1, 2, 4], None, &[1, 2, 4]),
        (vec![planned(&[1, 2, 4], 0), placed(6), placed(6)], [1, 2, 4], None, &[1, 2, 4]),
        // The second planner did not know the first plan.
        (vec![planned(&[1, 2, 4], 0), planned(&[1, 2, 5], 0)], [1, 2, 3], Some([1, 2, 4]), &[1, 2, 3, 4]),
        (vec![planned(&[1, 2, 4], 0), planned(&[1, 2, 5], 6)], [1, 2, 3], Some([1, 2, 5]), &all),
        (vec![planned(&[1, 2, 4], 0), planned(&[1, 2, 5], 6), placed(6)], [1, 2, 3], Some([1, 2, 5]), &all),
        (vec![planned(&[1, 2, 4], 0), planned(&[1, 2, 5], 6), placed(7)], [1, 2, 5], None, &[1, 2, 5]),
        // Back to where the replicas were. Some may have moved already.
        (vec![planned(&[1, 2, 4], 0), planned(&[1, 2, 3], 6)], [1, 2, 3], Some([1, 2, 3]), &[1, 2, 3, 4]),
        (vec![planned(&[1, 2, 3], 0)], [1, 2, 3], None, &[1, 2, 3]),
        (vec![planned(&[1, 2, 9], 0)], [1, 2, 3], None, &[1, 2, 3]),
        (vec![planned(&[1, 2, 2], 0)], [1, 2, 3], None, &[1, 2, 3]),
        (vec![planned(&[], 0)], [1, 2, 3], None, &[1, 2, 3]),
    ] {
        let map = map_after([joined("four", 0), joined("five", 0)].into_iter().chain(events.clone()));
        let plan = &map.topics["order"].partitions[0];
        let expected = (&replicas[..], target.as_ref().map(|target| &target[..]), BTreeSet::from_iter(hosts.to_vec()));
        assert_eq!((&plan.replicas[..], plan.target.as_deref(), plan.hosts.clone()), expected, "{events:?}");
        assert_eq!(plan.founders, [1, 2, 3], "{events:?}");
    }
}

#[test]
fn topic_on_removed_node_is_not_created() {
    let topic_id = map_after([]).topics["order"].id;
    let deleted = Event::TopicDeleted(pb::TopicDeleted { topic_id, ..Default::default() });
    let map = map_after([deleted, leaves(3), removed(3), created("order", "b")]);
    assert!(map.removed.contains_key(&3) && map.topics.is_empty());
}

#[test]
fn replication_of_topic_is_altered() {
    let map = map_after([altered("order", 2), altered("order", 0), altered("seats", 1)]);
    assert_eq!((map.topics["order"].replication, map.topics.len()), (2, 1));
}

/// Each row: events after node 4 has joined, then whether it stays, and the replication of all topics.
#[test]
fn first_of_removal_and_request_for_replicas_wins() {
    let wide = |replication| {
        let partitions = vec![pb::PartitionPlacement { replicas: vec![1, 2, 3, 4] }];
        Event::TopicCreated(pb::TopicCreated { name: "wide".into(), replication, partitions, ..Default::default() })
    };
    for (events, stays, replications) in [
        (vec![altered("order", 4), leaves(4)], true, &[4][..]),
        (vec![leaves(4), altered("order", 4)], false, &[3]),
        (vec![leaves(4), removed(4), altered("order", 4)], false, &[3]),
        (vec![wide(4), leaves(4)], true, &[3, 4]),
        (vec![leaves(4), wide(4)], false, &[3]),
        // Another node can take the replica, or the topic asks for no certain number.
        (vec![joined("five", 0), altered("order", 4), leaves(4)], false, &[4]),
        (vec![joined("five", 0), leaves(4), wide(4)], false, &[3, 4]),
        (vec![leaves(4), wide(0)], false, &[3, 0]),
    ] {
        let map = map_after([joined("four", 0)].into_iter().chain(events.clone()));
        let found: Vec<u32> = map.topics.values().map(|topic| topic.replication).collect();
        assert_eq!((map.stays(4), &found[..]), (stays, replications), "{events:?}");
    }
}

#[test]
fn pause_is_in_checkpoints_and_a_late_one_cannot_undo_a_resume() {
    let topic_id = map_after([]).topics["order"].id;
    let altered = |is_paused, seen| {
        let name = "order".into();
        Event::TopicAltered(pb::TopicAltered {
            name,
            topic_id,
            is_paused,
            alterations: Some(seen),
            ..Default::default()
        })
    };

    let paused = map_after([altered(Some(true), 0), altered(None, 1)]);
    assert!(Map::from(pb::ClusterState::from(&paused)).topics["order"].is_paused);
    let resumed = map_after([altered(Some(true), 0), altered(Some(false), 1), altered(Some(true), 0)]);
    assert!(!resumed.topics["order"].is_paused);
}

#[test]
fn kafka_settings_survive_other_changes_and_checkpoints() {
    let topic_id = map_after([]).topics["order"].id;
    let altered =
        |kafka| Event::TopicAltered(pb::TopicAltered { name: "order".into(), topic_id, kafka, ..Default::default() });
    let settings = pb::KafkaSettings { max_batch_bytes: Some(0), uses_log_time: true };

    let map = map_after([altered(Some(settings)), altered(None)]);
    assert_eq!(Map::from(pb::ClusterState::from(&map)).topics["order"].kafka, settings);
}

#[test]
fn replaced_node_does_not_hold_back_versions() {
    let newcomer =
        pb::NodeRegistered { incarnation: Bytes::from_static(b"four"), protocol: FIRST + 2, ..Default::default() };
    let joined = Event::NodeJoined(pb::NodeJoined { node: Some(newcomer), replaces: 1, least_id: 0 });
    let mut map = Map::default();
    for event in [knows(1, FIRST), joined, raised(FIRST + 1)] {
        map.apply(map.next, event);
    }
    assert_eq!(map.protocol(), FIRST + 1);
}

#[test]
fn removals_are_counted_after_events_and_snapshots() {
    let map = map_after([joined("four", 0), leaves(4), removed(4)]);
    let restored = Arc::new(ClusterMap::default());
    let state = pb::ClusterState::from(&map).encode_to_vec();
    restored.machine().install(&state, None).unwrap();
    assert_eq!((restored.removals(), &*restored.get()), (1, &map));
}

/// Any event about a few nodes and one topic. Many of them contradict the map.
fn event() -> impl Strategy<Value = Event> {
    let node = || 0..7_u64;
    let nodes = || proptest::collection::vec(node(), 0..4);
    let registration = || {
        (node(), 0..5_u8).prop_map(|(id, incarnation)| {
            let incarnation = vec![incarnation; usize::from(incarnation)].into();
            pb::NodeRegistered { id, incarnation, ..Default::default() }
        })
    };
    prop_oneof![
        registration().prop_map(Event::NodeRegistered),
        (registration(), node(), node()).prop_map(|(newcomer, replaces, least_id)| {
            Event::NodeJoined(pb::NodeJoined { node: Some(newcomer), replaces, least_id })
        }),
        node().prop_map(leaves),
        node().prop_map(|id| Event::NodeStays(pb::NodeStays { id })),
        node().prop_map(removed),
        nodes().prop_map(|replicas| {
            let partitions = vec![pb::PartitionPlacement { replicas }];
            Event::TopicCreated(pb::TopicCreated { name: "order".into(), partitions, ..Default::default() })
        }),
        nodes().prop_map(|replicas| planned(&replicas, 0)),
        Just(placed(0)),
    ]
}

proptest! {
    /// Events may be proposed on old maps, and may come twice. No order of them breaks the map, or loses anything in a
    /// snapshot.
    #[test]
    fn any_events_keep_map_consistent(events in proptest::collection::vec((event(), any::<bool>()), 0..60)) {
        let mut map = Map::default();
        for (mut event, is_late) in events {
            let current = map.topics.get("order").map(|topic| (topic.id, topic.partitions[0].version));
            if let Some((id, current)) = current.filter(|_| !is_late) {
                match &mut event {
                    Event::PartitionPlanned(planned) => (planned.topic_id, planned.replaces) = (id, current),
                    Event::PartitionPlaced(placed) => (placed.topic_id, placed.version) = (id, current),
                    _ => {}
                }
            }
            map.apply(map.next, event);
            for plan in map.topics.values().flat_map(|topic| &topic.partitions) {
                prop_assert!(plan.replicas.iter().chain(plan.order()).all(|node| plan.hosts.contains(node)));
                prop_assert!(!plan.hosts.iter().any(|node| map.removed.contains_key(node)));
            }
            prop_assert!(!map.nodes.keys().any(|node| map.removed.contains_key(node)));
            prop_assert!(map.departing.keys().chain(&map.joined).all(|node| map.nodes.contains_key(node)));
            prop_assert!(map.nodes.is_empty() || map.nodes.keys().any(|node| map.stays(*node)));
            let restored = Map::from(pb::ClusterState::from(&map));
            prop_assert_eq!(&restored, &map);
        }
    }
}

#[test]
fn map_snapshot_keeps_versions() {
    let map = Arc::new(ClusterMap::default());
    map.get().apply(0, knows(1, FIRST + 1));
    map.get().apply(1, raised(FIRST + 1));
    let state = (map.machine().freeze().rest)();
    let restored = Arc::new(ClusterMap::default());
    restored.machine().install(&state, None).unwrap();
    assert_eq!(restored.get().protocol(), FIRST + 1);
}

#[test]
fn map_snapshot_keeps_access_until_it_is_revoked() {
    let granted = |name: &str, token: u8, expires| {
        let token_hash = vec![token; 32].into();
        let rules = vec!["read:order".into(), "metrics".into()];
        Event::AccessGranted(pb::AccessGranted { name: name.into(), token_hash, rules, expires, ..Default::default() })
    };
    let map = Arc::new(ClusterMap::default());
    map.get().apply(0, granted("ada", 1, None));
    map.get().apply(1, granted("billing", 2, Some(7)));
    map.get().apply(2, granted("former", 3, None));
    map.get().apply(3, Event::AccessRevoked(pb::AccessRevoked { name: "former".into() }));
    let state = (map.machine().freeze().rest)();
    let restored = Arc::new(ClusterMap::default());
    restored.machine().install(&state, None).unwrap();
    assert_eq!(restored.get().access, map.get().access);
    let known: Vec<_> = restored.get().access.all().into_iter().map(|grant| (grant.name, grant.expires)).collect();
    assert_eq!(known, [("ada".to_owned(), None), ("billing".to_owned(), Some(Timestamp(7)))]);
}

#[test]
fn full_cluster_takes_only_a_node_that_replaces_another() {
    let mut map = Map::default();
    let mut join = |number: u8, replaces| {
        let node = Some(pb::NodeRegistered { incarnation: vec![number; 16].into(), ..Default::default() });
        map.apply(map.next, Event::NodeJoined(pb::NodeJoined { node, replaces, least_id: 1 }));
        map.node_with(&[number; 16])
    };
    assert!((1..=64).all(|number| join(number, 0).is_some()));
    assert_eq!([join(65, 0), join(65, 7)], [None, Some(65)]);
}

fn added(topic_id: u32, before: u32, count: usize) -> Event {
    let partitions = vec![pb::PartitionPlacement { replicas: vec![3, 1, 2] }; count];
    Event::PartitionsAdded(pb::PartitionsAdded { topic_id, before, partitions })
}

#[test]
fn added_partitions_scale_the_retention_once() {
    let mut map = Map::default();
    map.apply(0, created("order", "a"));
    map.topics.get_mut("order").unwrap().retention.bytes = Some(1000);

    for event in [added(1, 1, 2), added(1, 1, 2), added(2, 3, 1)] {
        map.apply(map.next, event);
    }

    let topic = &map.topics["order"];
    assert_eq!((topic.partitions.len(), topic.retention.bytes), (3, Some(3000)));
    assert_eq!(topic.partitions[2].founders, [3, 1, 2]);
    assert_eq!(Map::from(pb::ClusterState::from(&map)), map);
}

#[test]
fn partitions_on_a_removed_node_are_not_added() {
    let mut map = Map::default();
    map.apply(0, created("order", "a"));
    map.removed.insert(3, Timestamp(1));

    map.apply(1, added(1, 1, 2));
    assert_eq!(map.topics["order"].partitions.len(), 1);
}

#[test]
fn cursors_are_inherited_until_all_added_partitions_have_them() {
    let inherited = |partitions| Event::CursorsInherited(pb::CursorsInherited { topic_id: 1, partitions });
    let mut map = Map::default();
    for event in [created("order", "a"), added(1, 1, 2), added(1, 3, 5), inherited(3)] {
        map.apply(map.next, event);
    }
    assert_eq!(map.topics["order"].inherits_from, Some(1));

    map.apply(map.next, inherited(8));
    assert_eq!(map.topics["order"].inherits_from, None);
}
