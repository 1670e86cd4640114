//! What works while a fault of the network lasts, in clusters in virtual time.
use crate::{
    Consistency, Log, NewRecord, NewTopic, NodeId, Term,
    testing::{Sim, SimCluster, SimLink, rounds},
    world::{self, Instant},
};
use futures::future::{join_all, select};
use std::{assert_matches, pin::pin, time::Duration};

const SECOND: Duration = Duration::from_secs(1);
const TOPIC: &str = "order";

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Runs a test on a cluster whose topic has a partition for each node, with three replicas. They are quiet at first.
fn with_cluster(seed: u64, nodes: u64, test: impl AsyncFnOnce(&Sim, &SimCluster)) {
    let sim = Sim::seed(seed);
    sim.run(async {
        let cluster = SimCluster::new(&sim, nodes);
        cluster.start().await;
        cluster.create_topic(NewTopic::new(TOPIC, nodes as u32)).await.unwrap();
        sim.sleep(15 * SECOND).await;
        test(&sim, &cluster).await;
    });
}

/// The first cases of a test, with their seeds. The nightly run takes all.
fn cases<T>(daily: u32, all: impl IntoIterator<Item = T>) -> impl Iterator<Item = (u64, T)> {
    (1..).zip(all).take(rounds(daily, u32::MAX) as usize)
}

fn terms(cluster: &SimCluster) -> Vec<Term> {
    let logs = cluster.running().into_iter().filter_map(|node| cluster.log(node));
    logs.flat_map(|log| log.partitions()).map(|partition| partition.info().term).collect()
}

fn detours(cluster: &SimCluster, node: NodeId) -> Vec<(NodeId, NodeId)> {
    Vec::from_iter(cluster.log(node).unwrap().detours())
}

/// Appends to a partition, and reads its end. Returns the time that the slower of both took.
async fn append_and_read(log: &Log, partition: u32) -> Duration {
    let node = log.node();
    let append = async {
        let began = Instant::now();
        let appended = log.append_to(TOPIC, partition, vec![NewRecord::new("placed")]).await;
        appended.unwrap_or_else(|error| panic!("append at node {node}: {error}"));
        Instant::now() - began
    };
    let read = async {
        let began = Instant::now();
        let offsets = log.offsets(TOPIC, partition, Consistency::Linearizable).await;
        offsets.unwrap_or_else(|error| panic!("read at node {node}: {error}"));
        Instant::now() - began
    };
    let (append, read) = futures::join!(append, read);
    append.max(read)
}

/// Uses every partition at these nodes, several times a second. No call may fail. Returns the time of the slowest one.
async fn use_for(time: Duration, cluster: &SimCluster, nodes: &[NodeId]) -> Duration {
    let partitions = cluster.nodes().len() as u32;
    let at_node = async move |log: Log| {
        let began = Instant::now();
        let mut slowest = Duration::ZERO;
        while Instant::now() - began < time {
            let times = join_all((0..partitions).map(|partition| append_and_read(&log, partition))).await;
            slowest = times.into_iter().fold(slowest, Duration::max);
            world::sleep(ms(430)).await;
        }
        slowest
    };
    let times = join_all(nodes.iter().map(|node| cluster.on(*node, at_node))).await;
    times.into_iter().map(|time| time.expect("the node lives")).max().unwrap()
}

fn set_links(sim: &Sim, pairs: &[(NodeId, NodeId)], link: &SimLink) {
    for (a, b) in pairs {
        sim.set_link(*a, *b, link.clone());
        sim.set_link(*b, *a, link.clone());
    }
}

#[test]
fn one_broken_link_stops_nothing_and_moves_no_leader() {
    let faults: [fn(&Sim); 4] =
        [|sim| sim.cut(1, 2), |sim| sim.refuse(1, 2), |sim| sim.cut_one_way(1, 2), |sim| sim.half_open(1, 2)];
    for (seed, fault) in cases(2, faults) {
        with_cluster(seed, 3, async |sim, cluster| {
            let before = terms(cluster);
            fault(sim);
            assert!(use_for(SECOND, cluster, &[1, 2, 3]).await < SECOND * 3 / 2, "fault {seed}");
            assert!(use_for(6 * SECOND, cluster, &[1, 2, 3]).await < ms(50), "fault {seed}");
            assert_eq!([1, 2, 3].map(|node| detours(cluster, node)), [vec![(2, 3)], vec![(1, 3)], vec![]]);
            cluster.ready().await;

            sim.heal_all();
            use_for(8 * SECOND, cluster, &[1, 2, 3]).await;
            assert_eq!([1, 2].map(|node| detours(cluster, node)), [[], []], "fault {seed}");
            assert_eq!(terms(cluster), before, "fault {seed}");
        });
    }
}

#[test]
fn link_that_drops_large_packets_is_bypassed() {
    with_cluster(1, 3, async |sim, cluster| {
        sim.set_link(1, 2, SimLink { max_packet_bytes: Some(1400), ..SimLink::default() });
        sim.sleep(2 * SECOND).await;
        for _ in 0..60 {
            assert_eq!([1, 2].map(|node| detours(cluster, node)), [[(2, 3)], [(1, 3)]]);
            sim.sleep(ms(100)).await;
        }
    });
}

#[test]
fn replica_that_lacks_one_entry_is_stalled_until_it_gets_it() {
    with_cluster(1, 3, async |sim, cluster| {
        let stalled_peers = || {
            let reports = [1, 2, 3].into_iter().flat_map(|node| cluster.log(node).unwrap().stalled_replicas());
            Vec::from_iter(reports.map(|stalled| stalled.peer))
        };
        use_for(8 * SECOND, cluster, &[1, 2, 3]).await;
        assert!(stalled_peers().is_empty(), "busy replicas are not stalled");
        sim.sleep(15 * SECOND).await;
        assert!(stalled_peers().is_empty(), "idle replicas are not stalled");

        let mut infos = cluster.log(1).unwrap().partitions().into_iter().map(|partition| partition.info());
        let info = infos.find(|info| &*info.topic == TOPIC).unwrap();
        let partition = info.partition;
        let leader = info.leader.unwrap();
        let follower = leader % 3 + 1;
        sim.hold_entries(follower);
        let append = move |log: Log| async move { append_and_read(&log, partition).await };
        cluster.on(leader, append).await.expect("the node lives");

        sim.sleep(2 * SECOND).await;
        assert!(stalled_peers().is_empty(), "a short delay is no stall");
        sim.sleep(8 * SECOND).await;
        assert!(stalled_peers().contains(&follower));

        sim.release_entries(follower);
        sim.sleep(30 * SECOND).await;
        assert!(stalled_peers().is_empty());
    });
}

#[test]
fn nodes_stay_ready_when_their_link_heals() {
    with_cluster(1, 3, async |sim, cluster| {
        sim.cut(1, 2);
        sim.sleep(2 * SECOND).await;
        sim.heal_all();

        let log = cluster.log(1).unwrap();
        while !log.detours().is_empty() {
            sim.sleep(ms(1) / 4).await;
        }
        assert!(!log.peers().is_connected(2), "the connections were not replaced");
        assert!(log.readiness().iter().all(|check| check.ok), "{:?}", log.readiness());
    });
}

#[test]
fn two_broken_links_stop_nothing_among_five_nodes() {
    // The second link is one that the first detour would take, or is not.
    for (seed, second) in cases(1, [(2, 3), (1, 3), (2, 4), (2, 5), (3, 4)]) {
        with_cluster(seed, 5, async |sim, cluster| {
            sim.cut(1, 2);
            sim.cut(second.0, second.1);
            assert!(use_for(SECOND, cluster, &cluster.nodes()).await < 2 * SECOND, "{second:?}");
            sim.sleep(SECOND).await;
            assert!(use_for(2 * SECOND, cluster, &cluster.nodes()).await < ms(50), "{second:?}");
        });
    }
}

#[test]
fn detour_moves_when_the_node_in_between_fails() {
    for (seed, fault) in cases(1, [SimCluster::pause, SimCluster::kill, SimCluster::power_cut]) {
        with_cluster(seed, 5, async |sim, cluster| {
            sim.cut(1, 2);
            sim.sleep(SECOND).await;
            let [(2, first)] = detours(cluster, 1)[..] else { panic!("no detour") };

            fault(cluster, first);
            sim.sleep(SECOND * 3 / 2).await;
            assert_matches!(detours(cluster, 1)[..], [(2, next)] if next != first, "fault {seed}");
            assert!(cluster.log(1).unwrap().peers().is_connected(2), "fault {seed}");
        });
    }
}

/// Takes a detour from node 1 to node 2, and heals the link while `slow_down` is repeated. Both nodes must be back on it within 30 s.
fn assert_detour_ends(slow_down: impl AsyncFn(&Sim, &SimCluster)) {
    for seed in 1..=rounds(1, 20) {
        with_cluster(seed.into(), 3, async |sim, cluster| {
            sim.cut(1, 2);
            sim.sleep(2 * SECOND).await;

            let heal = async {
                sim.sleep(3 * SECOND).await;
                assert_eq!([1, 2].map(|node| detours(cluster, node)), [[(2, 3)], [(1, 3)]], "seed {seed}");
                sim.heal(1, 2);

                let healed_at = sim.elapsed();
                while [1, 2].into_iter().any(|node| !detours(cluster, node).is_empty()) {
                    assert!(sim.elapsed() - healed_at < 30 * SECOND, "seed {seed}: the detour has not ended");
                    sim.sleep(ms(100)).await;
                }
            };
            let slowness = async {
                loop {
                    slow_down(sim, cluster).await;
                    sim.sleep(SECOND / 2).await;
                }
            };
            select(pin!(heal), pin!(slowness)).await;
        });
    }
}

#[test]
fn detour_ends_although_round_trips_are_long() {
    let link = SimLink { latency: Some(ms(300)..=ms(303)), ..SimLink::default() };
    assert_detour_ends(async |sim, _| set_links(sim, &[(1, 2), (1, 3), (2, 3)], &link));
}

#[test]
fn detour_ends_although_it_is_often_silent() {
    assert_detour_ends(async |sim, cluster| {
        cluster.pause(2);
        sim.sleep(ms(510)).await;
        cluster.resume(2);
    });
}

/// A node that waits for a processor delays its answers on all routes alike.
#[test]
fn detour_ends_although_a_node_answers_unevenly() {
    assert_detour_ends(async |sim, cluster| {
        cluster.pause(2);
        sim.sleep(ms(330)).await;
        cluster.resume(2);
    });
}

#[test]
fn node_starts_behind_a_broken_link() {
    with_cluster(1, 3, async |sim, cluster| {
        cluster.kill(1);
        sim.cut(1, 2);
        sim.sleep(5 * SECOND).await;
        cluster.restart(1).await.unwrap();
        cluster.ready().await;
        use_for(SECOND, cluster, &[1, 2, 3]).await;
    });
}

#[test]
fn link_that_flaps_fails_no_call() {
    for (seed, period) in cases(1, [ms(700), ms(300), ms(3000)]) {
        with_cluster(seed, 3, async |sim, cluster| {
            let flap = async {
                for _ in 0..10_000 / period.as_millis() {
                    sim.cut(1, 2);
                    sim.sleep(period).await;
                    sim.heal(1, 2);
                    sim.sleep(period).await;
                }
            };
            let ((), slowest) = futures::join!(flap, use_for(20 * SECOND, cluster, &[1, 2, 3]));
            assert!(slowest > ms(100) && slowest < 2 * SECOND, "{period:?}: {slowest:?}");
        });
    }
}

#[test]
fn link_that_loses_packets_fails_no_call() {
    with_cluster(1, 3, async |sim, cluster| {
        set_links(sim, &[(1, 2)], &SimLink { loss_percent: 5, ..SimLink::default() });
        let slowest = use_for(rounds(10, 60) * SECOND, cluster, &[1, 2, 3]).await;
        assert!(slowest > ms(100) && slowest < 3 * SECOND, "{slowest:?}");
    });
}

#[test]
fn long_round_trips_fail_no_call_and_cause_no_election() {
    for (seed, round_trip) in cases(1, [250, 110, 180]) {
        for pairs in [&[(1, 2), (1, 3)][..], &[(1, 2), (1, 3), (2, 3)]] {
            with_cluster(seed, 3, async |sim, cluster| {
                let before = terms(cluster);
                let latency = Some(ms(round_trip / 2)..=ms(round_trip / 2 + 3));
                set_links(sim, pairs, &SimLink { latency, ..SimLink::default() });

                for _ in 0..2 {
                    assert!(use_for(rounds(3, 8) * SECOND, cluster, &[1, 2, 3]).await > ms(round_trip));
                    sim.sleep(8 * SECOND).await;
                }
                assert_eq!(terms(cluster), before, "{round_trip} ms on {pairs:?}");
                assert!(cluster.nodes().into_iter().all(|node| detours(cluster, node).is_empty()));
            });
        }
    }
}

#[test]
fn leader_is_replaced_across_long_round_trips() {
    with_cluster(1, 3, async |sim, cluster| {
        let latency = Some(ms(125)..=ms(128));
        set_links(sim, &[(1, 2), (1, 3), (2, 3)], &SimLink { latency, ..SimLink::default() });
        sim.sleep(5 * SECOND).await;
        cluster.power_cut(1);
        sim.sleep(4 * SECOND).await;
        use_for(2 * SECOND, cluster, &[2, 3]).await;
    });
}

/// Overloaded nodes look like this to each other.
#[test]
fn answers_slower_than_an_election_timeout_cause_no_storm() {
    with_cluster(1, 3, async |sim, cluster| {
        let before = terms(cluster);
        let keep_awake = use_for(SECOND, cluster, &[1]);
        let slow_down = async {
            for one_way in (100..=500).step_by(100) {
                let latency = Some(ms(one_way)..=ms(one_way + 50));
                set_links(sim, &[(1, 2), (1, 3), (2, 3)], &SimLink { latency, ..SimLink::default() });
                sim.sleep(SECOND).await;
            }
        };
        futures::join!(keep_awake, slow_down);
        sim.sleep(10 * SECOND).await;
        assert_eq!(terms(cluster), before);
        assert!(cluster.log(1).unwrap().partition(TOPIC, 0).unwrap().is_quiet(), "the load cannot end");

        let partition = (0..3).find(|partition| cluster.leader(TOPIC, *partition) == Some(1)).unwrap();
        let replica = || cluster.log(2).unwrap().partition(TOPIC, partition).unwrap().info();
        let term = replica().term;
        cluster.power_cut(1);
        sim.sleep(15 * SECOND).await;
        assert!(matches!(replica().leader, Some(2 | 3)) && replica().term == term + 1, "{:?}", replica());
    });
}

/// The other two nodes answer each other at once, so they could elect a leader.
#[test]
fn slow_leader_is_not_replaced_by_fast_followers() {
    with_cluster(1, 3, async |sim, cluster| {
        assert!((0..3).any(|partition| cluster.leader(TOPIC, partition) == Some(1)));
        let before = terms(cluster);
        for one_way in (100..=500).step_by(100) {
            let latency = Some(ms(one_way)..=ms(one_way + 50));
            set_links(sim, &[(1, 2), (1, 3)], &SimLink { latency, ..SimLink::default() });
            sim.sleep(SECOND).await;
        }
        sim.sleep(5 * SECOND).await;
        assert_eq!(terms(cluster), before, "there was an election");
    });
}

#[test]
fn appends_go_on_after_round_trips_longer_than_the_lease() {
    with_cluster(1, 3, async |sim, cluster| {
        let append = || cluster.append(TOPIC, 0, vec![NewRecord::new("placed")]);
        for one_way in [100, 200, 300] {
            let latency = Some(ms(one_way)..=ms(one_way + 3));
            set_links(sim, &[(1, 2), (1, 3), (2, 3)], &SimLink { latency, ..SimLink::default() });
            sim.sleep(SECOND).await;
        }

        let recover = async {
            sim.sleep(8 * SECOND).await;
            set_links(sim, &[(1, 2), (1, 3), (2, 3)], &SimLink::default());
            sim.sleep(2 * SECOND).await;
        };
        // No read may wake the partition in place of this append.
        futures::future::join(append(), recover).await.0.ok();
        append().await.unwrap();
    });
}

#[test]
fn short_pause_causes_no_election() {
    for paused in [&[2][..], &[1, 2, 3]] {
        with_cluster(1, 3, async |sim, cluster| {
            let before = terms(cluster);
            for round in (0..10).step_by(rounds(3, 1) as usize) {
                // Some pauses find the partitions awake, and others quiet.
                use_for(ms(1), cluster, &[1]).await;
                sim.sleep(ms(round * 537)).await;

                paused.iter().for_each(|node| cluster.pause(*node));
                sim.sleep(ms(450)).await;
                paused.iter().for_each(|node| cluster.resume(*node));
                sim.sleep(2 * SECOND).await;
                assert_eq!(terms(cluster), before, "round {round} of {paused:?}");
            }
        });
    }
}

#[test]
fn calls_leave_a_silent_leader_soon_after_its_replacement() {
    for (seed, nodes) in cases(2, [3, 5, 3, 5]) {
        with_cluster(seed, nodes, async |sim, cluster| {
            let leader = cluster.await_leader(TOPIC, 0).await;
            let others = Vec::from_iter(cluster.nodes().into_iter().filter(|node| *node != leader));
            others.iter().for_each(|other| sim.cut(leader, *other));

            let began = sim.elapsed();
            let election = async {
                let leads = |node: &NodeId| {
                    let replica = cluster.log(*node).unwrap().partition(TOPIC, 0);
                    replica.is_ok_and(|replica| replica.leader_term().is_some())
                };
                while !others.iter().any(leads) {
                    sim.sleep(ms(5)).await;
                }
                sim.elapsed() - began
            };
            let calls = others.iter().map(|node| cluster.on(*node, async |log| append_and_read(&log, 0).await));
            let (election, calls) = futures::join!(election, join_all(calls));

            let slowest = calls.into_iter().map(Result::unwrap).max().unwrap();
            assert!(slowest < election + ms(200), "{nodes} nodes: {slowest:?}, elected after {election:?}");
        });
    }
}

#[test]
fn partition_without_a_majority_makes_only_a_cut_off_node_unready() {
    with_cluster(1, 3, async |sim, cluster| {
        cluster.create_topic(NewTopic { replication: Some(2), ..NewTopic::new("pairs", 6) }).await.unwrap();
        sim.sleep(5 * SECOND).await;
        [1, 2].into_iter().for_each(|other| sim.cut(3, other));
        sim.sleep(10 * SECOND).await;

        let is_ready = |node| cluster.log(node).unwrap().readiness().iter().all(|check| check.ok);
        assert_eq!([1, 2, 3].map(is_ready), [true, true, false]);
        use_for(ms(1), cluster, &[1, 2]).await;
    });
}

#[test]
fn new_topic_works_at_once_while_a_node_is_down() {
    with_cluster(1, 3, async |sim, cluster| {
        cluster.kill(3);
        sim.sleep(2 * SECOND).await;
        for replication in 1..=3 {
            let name = format!("copies-{replication}");
            cluster.create_topic(NewTopic { replication: Some(replication), ..NewTopic::new(&name, 3) }).await.unwrap();
            for partition in 0..3 {
                cluster.append(&name, partition, vec![NewRecord::new("first")]).await.unwrap();
            }
        }
    });
}
