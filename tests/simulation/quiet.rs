//! Partitions that nobody uses, in a cluster in virtual time: they become quiet, wake when needed, and fail over as others do.
use corduroy_log::{
    Config, Consistency, LogError, NewRecord, NewTopic, NodeId, Partition, Role, Timing,
    testing::{Probe, Sim, SimCluster, rounds},
};
use futures::FutureExt as _;
use std::time::Duration;

const TOPIC: &str = "order";
const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Three nodes, and one partition that has not been used for five seconds.
struct IdleCluster {
    cluster: SimCluster,
    leader: NodeId,
    followers: [NodeId; 2],
}

impl IdleCluster {
    async fn start(sim: &Sim, is_quiet: bool) -> Self {
        let adjust = move |config: &mut Config| config.timing.quiet_after *= if is_quiet { 1 } else { 1000 };
        let cluster = SimCluster::with_config(sim, 3, adjust);
        cluster.start().await;
        let topic = cluster.create_topic(NewTopic::new(TOPIC, 1)).await.unwrap();
        let [leader, second, third] = topic.partitions[0][..] else { panic!("three replicas") };
        cluster.append(TOPIC, 0, vec![NewRecord::new("first")]).await.unwrap();
        sim.sleep(5 * SECOND + sim.initial_seed() as u32 * 13 * MS).await;
        let idle = IdleCluster { cluster, leader, followers: [second, third] };
        assert_eq!((idle.cluster.leader(TOPIC, 0), idle.is_quiet()), (Some(leader), is_quiet));
        idle
    }

    fn sim(&self) -> &Sim {
        self.cluster.sim()
    }

    fn replica(&self, node: NodeId) -> Partition {
        self.cluster.log(node).unwrap().partition(TOPIC, 0).unwrap()
    }

    fn is_quiet(&self) -> bool {
        self.cluster.running().into_iter().all(|node| Probe::new(self.replica(node)).is_quiet())
    }

    /// One attempt at the first leader.
    async fn append(&self) -> Result<(), LogError> {
        let replica = self.replica(self.leader);
        self.cluster
            .on(self.leader, async move |_| replica.append(vec![NewRecord::new("x")]).await)
            .await
            .unwrap()
            .map(drop)
    }

    async fn read(&self, node: NodeId) -> Result<(), LogError> {
        let replica = self.replica(node);
        self.cluster.on(node, async move |_| replica.offsets(Consistency::Linearizable).await).await.unwrap().map(drop)
    }

    async fn time_to_new_leader(&self) -> Duration {
        let began = self.sim().elapsed();
        while !self.followers.iter().any(|node| self.replica(*node).info().role == Role::Leader) {
            assert!(self.sim().elapsed() < began + 10 * SECOND, "there is no new leader");
            self.sim().sleep(MS).await;
        }
        self.sim().elapsed() - began
    }
}

type Fault = (&'static str, fn(&IdleCluster));

#[test]
fn quiet_partition_serves_the_first_attempt_without_an_election() {
    let sim = Sim::seed(1);
    sim.run(async {
        let idle = IdleCluster::start(&sim, true).await;
        let term = idle.replica(idle.leader).info().term;
        let leader_changes = || idle.cluster.log(idle.leader).unwrap().take_leader_changes();
        leader_changes();
        for round in 0..12 {
            let began = sim.elapsed();
            match round % 3 {
                0 => idle.append().await.unwrap(),
                1 => idle.read(idle.leader).await.unwrap(),
                _ => idle.read(idle.followers[0]).await.unwrap(),
            }
            assert!(sim.elapsed() - began < 30 * MS && !idle.is_quiet(), "round {round}");
            sim.sleep(4 * SECOND + round * 333 * MS).await;
            assert!(idle.is_quiet(), "round {round}");
            let replica = idle.replica(idle.leader);
            assert_eq!(idle.cluster.on(idle.leader, async move |_| replica.leader_term()).await.unwrap(), Some(term));
        }
        assert!(leader_changes().is_empty(), "a quiet time is reported as an outage");
    });
}

#[test]
fn quiet_leader_is_replaced_as_soon_as_one_that_is_awake() {
    let faults: [Fault; 7] = [
        ("killed", |idle| idle.cluster.kill(idle.leader)),
        ("paused", |idle| idle.cluster.pause(idle.leader)),
        ("stopped", |idle| drop(idle.cluster.on(idle.leader, async |log| log.shutdown().await))),
        ("mute", |idle| idle.followers.iter().for_each(|to| idle.sim().cut_one_way(idle.leader, *to))),
        ("deaf", |idle| idle.followers.iter().for_each(|from| idle.sim().cut_one_way(*from, idle.leader))),
        ("wrong clock", |idle| idle.sim().set_clock_offset(idle.leader, 60_000_000)),
        ("hanging disk", |idle| {
            idle.sim().set_sync_delay(idle.leader, 9 * SECOND..=9 * SECOND);
            drop(idle.cluster.on(idle.followers[0], async |log| log.create_topic(NewTopic::new("other", 1)).await));
        }),
    ];
    let seeds = rounds(4, 40);
    for (name, inflict) in faults {
        let [awake, quiet] = [false, true].map(|is_quiet| {
            let time = |seed: u32| {
                let sim = Sim::seed(seed.into());
                sim.run(async {
                    let idle = IdleCluster::start(&sim, is_quiet).await;
                    inflict(&idle);
                    idle.time_to_new_leader().await
                })
            };
            (0..seeds).map(time).sum::<Duration>() / seeds
        });
        println!("{name}: {awake:?} awake, {quiet:?} quiet");
        // Quiet heartbeats do not wait for their answers, so they go on for a lease.
        let lease = if name == "deaf" { Timing::default().election_max } else { Duration::ZERO };
        assert!(quiet < awake * 11 / 10 + 5 * MS + lease, "{name}: {awake:?} awake, {quiet:?} quiet");
    }
}

#[test]
fn quiet_leader_that_halts_on_a_living_node_is_replaced() {
    let sim = Sim::seed(1);
    sim.run(async {
        let idle = IdleCluster::start(&sim, true).await;
        let probe = Probe::new(idle.replica(idle.leader));
        idle.cluster.on(idle.leader, async move |_| probe.halt().await).await.unwrap();
        let time = idle.time_to_new_leader().await;
        assert!(time < 1300 * MS && sim.is_alive(idle.leader), "{time:?}");
        sim.sleep(SECOND).await;
        let changes = idle.cluster.log(idle.followers[0]).unwrap().take_leader_changes();
        let leaderless = changes.last().and_then(|change| change.leaderless).unwrap();
        assert!(leaderless < SECOND, "the quiet time counts as a time without a leader: {leaderless:?}");
    });
}

#[test]
fn one_follower_cannot_depose_a_quiet_leader() {
    let faults: [Fault; 3] = [
        ("cut off", |idle| idle.sim().cut(idle.followers[0], idle.leader)),
        ("paused", |idle| idle.cluster.pause(idle.followers[0])),
        ("killed", |idle| idle.cluster.kill(idle.followers[0])),
    ];
    for (name, inflict) in faults {
        let sim = Sim::seed(1);
        sim.run(async {
            let idle = IdleCluster::start(&sim, true).await;
            let term = idle.replica(idle.leader).info().term;
            sim.block_detours();
            inflict(&idle);
            sim.sleep(3 * SECOND).await;
            assert!(Probe::new(idle.replica(idle.leader)).is_quiet(), "{name}");
            match name {
                "cut off" => assert!(!idle.is_quiet(), "the follower has not missed its leader"),
                "paused" => {
                    let task = idle.cluster.on(idle.followers[0], async |_| ());
                    sim.sleep(MS).await;
                    assert!(task.now_or_never().is_none(), "the follower runs");
                }
                _ => assert!(!sim.is_alive(idle.followers[0])),
            }
            sim.heal_all();
            match idle.cluster.log(idle.followers[0]) {
                Some(_) => idle.cluster.resume(idle.followers[0]),
                None => drop(idle.cluster.restart(idle.followers[0]).await.unwrap()),
            }
            sim.sleep(7 * SECOND).await;
            assert_eq!((idle.is_quiet(), idle.replica(idle.leader).info().term), (true, term), "{name}");
        });
    }
}

#[test]
fn quiet_heartbeats_confirm_no_read_and_no_append() {
    let sim = Sim::seed(1);
    sim.run(async {
        let idle = IdleCluster::start(&sim, true).await;
        idle.followers.iter().for_each(|follower| sim.cut(idle.leader, *follower));
        let (read, append) = futures::join!(idle.read(idle.leader), idle.append());
        assert!(read.is_err() && matches!(append, Err(LogError::NotLeader { .. })), "{read:?}, {append:?}");
    });
}

/// The first answer commits an entry, so the leader sends its commit index. The second one must not count as the answer to that.
#[test]
fn late_answers_to_an_append_confirm_no_read_at_a_deposed_leader() {
    let mut late_commits = 0;
    for seed in 0..rounds(8, 80) {
        let sim = Sim::seed(seed.into());
        sim.run(async {
            let idle = IdleCluster::start(&sim, false).await;
            let old = idle.leader;
            idle.followers.iter().for_each(|follower| sim.cut_one_way(*follower, old));
            let depose = async {
                sim.sleep(20 * MS).await;
                idle.followers.iter().for_each(|follower| sim.cut_one_way(old, *follower));
                idle.time_to_new_leader().await;
                let end = idle.cluster.append(TOPIC, 0, vec![NewRecord::new("new")]).await.unwrap().end();
                let replica = idle.replica(old);
                let read = idle.cluster.on(old, async move |_| replica.offsets(Consistency::Linearizable).await);
                let mut followers = idle.followers;
                followers.sort_by_key(|node| idle.cluster.leader(TOPIC, 0) == Some(*node));
                for follower in followers {
                    sim.sleep(10 * MS).await;
                    sim.heal_one_way(follower, old);
                }
                late_commits += u32::from(idle.replica(old).info().end == end - 1);
                let read = read.await.unwrap();
                assert!(
                    !read.as_ref().is_ok_and(|seen| seen.end < end),
                    "seed {seed}: {read:?} after the end was {end}"
                );
            };
            drop(futures::join!(idle.append(), depose));
        });
    }
    assert!(late_commits > 0, "no late answer has arrived");
}

/// Its appends reach the followers for one more lease. A heartbeat after that would make them wait again.
#[test]
fn deaf_leader_under_load_is_replaced_within_three_leases() {
    for seed in 0..rounds(8, 80) {
        let sim = Sim::seed(seed.into());
        sim.run(async {
            let idle = IdleCluster::start(&sim, false).await;
            idle.followers.iter().for_each(|follower| sim.cut_one_way(*follower, idle.leader));
            let append = async |round: u32| {
                sim.sleep(round * 20 * MS).await;
                idle.append().await.unwrap_err();
            };

            let (time, _) = futures::join!(idle.time_to_new_leader(), futures::future::join_all((0..80).map(append)));
            assert!(time < 1200 * MS, "seed {seed}: {time:?}");
        });
    }
}

/// Each read sends heartbeats. They must not keep the followers from an election.
#[test]
fn deaf_leader_is_replaced_although_clients_read_there() {
    let sim = Sim::seed(1);
    sim.run(async {
        let idle = IdleCluster::start(&sim, true).await;
        idle.followers.iter().for_each(|follower| sim.cut_one_way(*follower, idle.leader));
        let read = async |round: u32| {
            sim.sleep(round * 50 * MS).await;
            idle.read(idle.leader).await.unwrap_err();
        };
        let (time, _) = futures::join!(idle.time_to_new_leader(), futures::future::join_all((0..60).map(read)));
        assert!(time < 1200 * MS, "{time:?}");
    });
}
