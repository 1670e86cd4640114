//! Clusters whose nodes run different services.
use super::{Counter, MS, SECOND, ServiceSim, SimServices, count, wait_until};
use crate::{
    Registry,
    config::{ServiceConfig, StateLimits},
    engine::calls::{CommandOptions, Services},
    service::{Aggregate, Decide, Refusal, Sources, Start, contract},
    testing::sim::lock,
};
use corduroy_log::{
    Config, Log, NewTopic, NodeId, Retention,
    backup::RestoreSource,
    testing::{Probe, SimCluster},
};
use futures::future::{join, join_all};
use std::{
    cell::Cell,
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

/// The service of another team.
struct Meter;

contract!(Meter { name: "meter", command: u64, event: u64, state: u64 });

impl Aggregate for Meter {
    fn decide(&self, _: &u64, amount: u64, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(amount);
        Ok(())
    }

    fn evolve(sum: &mut u64, amount: &u64) {
        *sum += amount;
    }
}

/// Adds up the events of [`Counter`].
struct Listener;

contract!(Listener { name: "listener", command: u64, event: u64, state: u64 });

impl Aggregate for Listener {
    fn decide(&self, _: &u64, amount: u64, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(amount);
        Ok(())
    }

    fn evolve(sum: &mut u64, amount: &u64) {
        *sum += amount;
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Counter>(Start::Earliest, |event, to| to.send("sum", event.data));
    }
}

/// A cluster with a binary for each machine. A binary is a text: `c` adds [`Counter`], `l` [`Listener`], and `m` [`Meter`].
struct Deployment {
    cluster: SimServices,
    binaries: Arc<Mutex<Vec<&'static str>>>,
}

impl Deployment {
    async fn start(
        sim: &ServiceSim,
        founders: u64,
        binaries: &[&'static str],
        partitions: u32,
        config: ServiceConfig,
    ) -> Self {
        let binaries = Arc::new(Mutex::new(binaries.to_vec()));
        let starting = Arc::new(Mutex::new(""));
        let adjust = {
            let binaries = binaries.clone();
            let starting = starting.clone();
            move |config: &mut Config| {
                let own = config.nodes.iter().find(|node| node.id == config.node).expect("it is listed");
                let machine: usize = own.peer.trim_start_matches("node-").parse().expect("a number");
                *lock(&starting) = lock(&binaries)[machine - 1];
                config.timing.checkpoint_interval = 2 * SECOND;
            }
        };
        let services = move |node: Registry| {
            lock(&starting).chars().fold(node.config(config.clone()), |node, service| match service {
                'c' => node.service_with(Counter, partitions),
                'l' => node.service_with(Listener, partitions),
                _ => node.service_with(Meter, partitions),
            })
        };
        Deployment { cluster: sim.cluster_with(founders, services, adjust).await, binaries }
    }

    async fn update(&self, machine: NodeId, binary: &'static str) {
        lock(&self.binaries)[machine as usize - 1] = binary;
        self.cluster.restart(machine).await;
    }

    fn log(&self, machine: NodeId) -> Log {
        self.cluster.logs().log(machine).expect("it runs")
    }

    fn is_ready(&self, machine: NodeId) -> bool {
        let log = self.log(machine);
        let services = self.cluster.registry(machine).expect("it runs").check_waiting_services(&log);
        log.readiness().iter().chain(&services).all(|check| check.ok)
    }

    fn hosts(&self, topic: &str) -> BTreeSet<NodeId> {
        self.log(1).topic(topic).into_iter().flat_map(|topic| topic.partitions).flatten().collect()
    }

    fn voters(&self, machine: NodeId) -> Vec<NodeId> {
        self.log(machine).members().iter().filter(|member| member.is_voter).map(|member| member.address.id).collect()
    }
}

/// The first events are deleted, so nodes without the service must hand over its state.
#[test]
fn binary_is_split_under_load_and_each_command_counts_once() {
    for joins_first in [true, false] {
        ServiceSim::seed(1).run(async |sim| {
            let keep = StateLimits { changed_bytes: 1, client_keys: 20 * SECOND, ..StateLimits::default() };
            let config = ServiceConfig { keep, ..ServiceConfig::default() };
            let nodes = Deployment::start(sim, 3, &["cm", "cm", "cm", "c", "c", "c"], 1, config).await;
            let cluster = &nodes.cluster;
            let retention = Retention { age: Some(SECOND), bytes: None };
            let retain = async move |log: Log| log.set_retention("counter", retention).await;
            cluster.logs().on(1, retain).await.expect("it runs").expect("the map has a majority");
            let is_done = Cell::new(false);
            let load = async {
                let mut sum = 0;
                while !is_done.get() {
                    sum += 1;
                    assert_eq!(count(cluster).await, sum);
                    sim.sleep(200 * MS).await;
                }
                assert_eq!(count(cluster).await, sum + 1);
            };
            let split = async {
                let is_purged =
                    |node| Probe::new(nodes.log(node).partition("counter", 0).expect("a replica")).purged().is_some();
                wait_until(sim, "the log is purged", async || (1..=3).all(is_purged)).await;
                for machine in if joins_first { [4, 5, 6, 1, 2, 3] } else { [1, 2, 3, 4, 5, 6] } {
                    if machine > 3 {
                        cluster.join(machine).await.expect("it joins");
                    } else {
                        nodes.update(machine, "m").await;
                    }
                    cluster.ready().await;
                }
                wait_until(sim, "the service has moved", async || nodes.hosts("counter") == [4, 5, 6].into()).await;
                is_done.set(true);
            };
            join(load, split).await;
            assert_eq!(nodes.hosts("meter"), [1, 2, 3].into());
        });
    }
}

#[test]
fn node_stays_ready_while_the_other_team_and_the_map_are_down() {
    ServiceSim::seed(2).run(async |sim| {
        let nodes = Deployment::start(sim, 7, &["m", "m", "m", "c", "c", "c", "c"], 1, ServiceConfig::default()).await;
        let cluster = &nodes.cluster;
        let plain = NewTopic { replication: Some(2), ..NewTopic::new("plain", 7) };
        cluster.logs().create_topic(plain).await.expect("a new topic");
        count(cluster).await;
        assert_eq!(nodes.voters(7), [1, 2, 3, 4, 5]);
        let hosts = nodes.hosts("counter");
        (1..=3).for_each(|machine| cluster.kill(machine));
        sim.sleep(2 * SECOND).await;
        assert!((4..=7).all(|machine| nodes.is_ready(machine)));
        for machine in 4..=7 {
            cluster.restart(machine).await;
            cluster.ready().await;
        }
        assert_eq!(count(cluster).await, 2);

        hosts.into_iter().take(2).for_each(|machine| cluster.kill(machine));
        sim.sleep(2 * SECOND).await;
        assert!(
            !cluster.logs().running().into_iter().any(|machine| nodes.is_ready(machine)),
            "its own service is down"
        );
    });
}

/// A10. A test with real processes cannot judge times.
#[test]
fn commands_do_not_wait_for_a_subscriber_without_a_quorum() {
    ServiceSim::seed(6).run(async |sim| {
        let nodes = Deployment::start(sim, 6, &["c", "c", "c", "l", "l", "l"], 1, ServiceConfig::default()).await;
        let cluster = &nodes.cluster;
        let time_of_twenty = async || {
            let began = sim.world().elapsed();
            for _ in 0..20 {
                count(cluster).await;
            }
            sim.world().elapsed() - began
        };
        let usual = time_of_twenty().await;
        cluster.rest().await;

        (5..=6).for_each(|machine| cluster.kill(machine));
        let alone = time_of_twenty().await;
        assert!(alone < 2 * usual, "{alone:?} without the subscriber, {usual:?} with it");
        assert_eq!(cluster.aggregates::<Listener>(4).await["sum"], 20, "it has no quorum");

        cluster.restart(5).await;
        let has_caught_up = async || cluster.aggregates::<Listener>(4).await["sum"] == 40;
        wait_until(sim, "the subscriber has caught up", has_caught_up).await;
    });
}

#[test]
fn restored_service_refuses_commands_until_enough_nodes_run_it() {
    ServiceSim::seed(4).run(async |sim| {
        let config = ServiceConfig { replication: Some(3), ..ServiceConfig::default() };
        let old = sim.cluster(3, move |node| node.config(config.clone()).service_with(Meter, 1)).await;
        old.command::<Meter>("a", &1).await.expect("three replicas");
        sim.sleep(SECOND).await;
        (1..=3).for_each(|machine| old.kill(machine));
        let source = RestoreSource::Nodes(vec![SimCluster::DATA_DIR.into()]);
        let cluster = old.start_restored(old.logs().restore(1, source, &[]).await.expect("it is intact").cluster).await;
        cluster.logs().resume_cluster().await;
        let refused = cluster.command::<Meter>("a", &10).await.expect_err("one replica");
        assert!(refused.to_string().contains("needs 3 nodes, and has 1"), "{refused}");
        let log = cluster.logs().log(1).expect("it runs");
        assert_eq!(cluster.registry(1).expect("it runs").unplaced_replicas(&log), 2);
        for machine in [4, 5] {
            cluster.join(machine).await.expect("it joins");
        }
        cluster.command::<Meter>("a", &100).await.expect("three nodes");
        cluster.rest().await;
        assert_eq!(cluster.aggregates::<Meter>(1).await["a"], 101);
    });
}

#[test]
fn voters_that_leave_or_die_are_replaced() {
    ServiceSim::seed(3).run(async |sim| {
        let nodes = Deployment::start(sim, 7, &[""; 7], 1, ServiceConfig::default()).await;
        let logs = nodes.cluster.logs();
        assert_eq!(nodes.voters(7), [1, 2, 3, 4, 5]);
        logs.on(7, async |log: Log| log.remove_node(1).await).await.expect("it runs").expect("the map has a majority");
        wait_until(sim, "node 1 has left", async || logs.log(1).is_none()).await;
        logs.kill(2);
        sim.sleep(8 * SECOND).await;
        assert_eq!(nodes.voters(7), [2, 3, 4, 5, 6]);
        sim.sleep(6 * SECOND).await;
        assert_eq!(nodes.voters(7), [3, 4, 5, 6, 7]);
        (3..=4).for_each(|machine| logs.kill(machine));
        sim.sleep(2 * SECOND).await;
        logs.on(7, async |log: Log| log.confirm_access().await)
            .await
            .expect("it runs")
            .expect("the map has a majority");
    });
}

#[test]
fn new_service_waits_for_three_nodes_which_stay_ready() {
    ServiceSim::seed(4).run(async |sim| {
        let nodes = Deployment::start(sim, 3, &["m"; 3], 1, ServiceConfig::default()).await;
        for machine in 1..=2 {
            nodes.update(machine, "cm").await;
            sim.sleep(2 * SECOND).await;
            let options = CommandOptions::new(nodes.cluster.id());
            let send = async move |services: Services| services.command::<Counter>("a", &1, &options).await;
            let refusal =
                nodes.cluster.on(machine, send).await.expect("it runs").expect_err("too few nodes").to_string();
            assert!(refusal.contains(&format!("needs 3 nodes to start, and has {machine}")), "{refusal}");
            assert!(nodes.is_ready(machine));
        }
        nodes.update(3, "cm").await;
        assert_eq!(count(&nodes.cluster).await, 1);
        assert_eq!(nodes.hosts("counter"), [1, 2, 3].into());
    });
}

#[test]
fn nodes_that_join_one_founder_together_all_get_leaders() {
    ServiceSim::seed(5).run(async |sim| {
        let config = ServiceConfig { replication: Some(3), ..ServiceConfig::default() };
        let nodes = Deployment::start(sim, 1, &["", "c", "c", "m", "m", "m", "c", "m"], 8, config).await;
        let cluster = &nodes.cluster;
        nodes.update(1, "c").await;
        sim.sleep(SECOND).await;
        assert!(nodes.hosts("counter").is_empty() && !nodes.is_ready(1));
        // The last two come after the topics exist.
        for machines in [2..=6, 7..=8] {
            assert!(join_all(machines.map(|machine| cluster.join(machine))).await.iter().all(Result::is_ok));
            cluster.ready().await;
        }
        let leaders = |topic| (0..8).filter_map(move |partition| cluster.logs().leader(topic, partition));
        let all_lead = || leaders("counter").chain(leaders("meter")).collect::<BTreeSet<_>>().len() == 8;
        wait_until(sim, "every node leads", async || all_lead() && nodes.log(1).pending_moves() == 0).await;
        assert_eq!([nodes.hosts("counter").len(), nodes.hosts("meter").len(), nodes.voters(1).len()], [4, 4, 5]);
    });
}
