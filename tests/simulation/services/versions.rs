//! Two builds of a service side by side, in virtual time (R59, R60).
use corduroy::{App, CodecError, Storable as _};
use corduroy_log::{
    Consistency, NodeId, Retention, RetentionDelay,
    testing::{Probe, rounds},
};
use corduroy_runtime::{
    calls::{CommandOptions, Services},
    config::{ServiceConfig, StateLimits},
    service::{Aggregate, Contract, Decide, IndexKey, IndexQuery, Refusal},
    testing::{ServiceSim, SimServices, Simulation},
};
use std::{collections::BTreeMap, time::Duration};

const SECOND: Duration = Duration::from_secs(1);
const NAME: &str = "sums";
/// Amounts with a meaning: the builds disagree only on the first one, and the second one is new in format 2.
const RARE: u64 = 13;
const NEW: u64 = 1000;
const DELETE: u64 = 0;

/// Adds amounts. `BUILD` 1 is the original. 2 also counts them, with state version 2 and event format 2. 3 gets another sum
/// for [`RARE`], but still has state version 1.
struct Sums<const BUILD: u32>;

/// Fields by name, so that all builds have one type.
type Fields = BTreeMap<String, u64>;

impl<const BUILD: u32> Contract for Sums<BUILD> {
    const NAME: &'static str = NAME;
    type Command = u64;
    type Event = u64;
    type State = Fields;
    type Reply = Fields;
}

impl<const BUILD: u32> Aggregate for Sums<BUILD> {
    const STATE_VERSION: u32 = if BUILD == 2 { 2 } else { 1 };
    const EVENT_FORMAT: u32 = <Self as Aggregate>::STATE_VERSION;
    const INDEXES: &'static [&'static str] = &["count", "sum"];

    fn decide(&self, _: &Fields, amount: u64, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        if amount == NEW && !(BUILD == 2 && cx.use_format(2)) {
            return Err(Refusal::new("not-yet", "some node has the old build"));
        }
        cx.emit(amount);
        Ok(())
    }

    fn evolve(fields: &mut Fields, amount: &u64) {
        *fields.entry("sum".into()).or_default() += amount + u64::from(BUILD == 3 && *amount == RARE);
        if BUILD == 2 {
            *fields.entry("count".into()).or_default() += 1;
        }
    }

    fn deletes(amount: &u64) -> bool {
        *amount == DELETE
    }

    /// The count depends on the entry at which a replica migrates.
    fn migrate(version: u32, stored: &[u8]) -> Result<Fields, CodecError> {
        Ok(Fields::from_stored(stored)?.into_iter().chain([("count".into(), 100 * u64::from(version))]).collect())
    }

    fn index(fields: &Fields) -> Vec<IndexKey> {
        ["count", "sum"].into_iter().filter_map(|name| Some(IndexKey::new(name, *fields.get(name)?))).collect()
    }
}

/// A build whose state has a new field, but still version 1.
struct NewField;

#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
struct Wider {
    sum: u64,
    #[serde(default)]
    largest: u64,
}

corduroy::contract!(NewField { name: NAME, command: u64, event: u64, state: Wider });

impl Aggregate for NewField {
    fn decide(&self, _: &Wider, amount: u64, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(amount);
        Ok(())
    }

    fn evolve(state: &mut Wider, amount: &u64) {
        state.sum += amount;
    }
}

/// Answers hold up no purge, and there are tables.
fn config() -> ServiceConfig {
    ServiceConfig {
        keep: StateLimits { client_keys: SECOND, changed_bytes: 512, ..StateLimits::default() },
        ..ServiceConfig::default()
    }
}

async fn start(sim: &ServiceSim) -> SimServices {
    let cluster = sim.cluster_with(
        3,
        |node| node.service(Sums::<1>).config(config()),
        |config| {
            // A copy of the state has several parts.
            config.limits.batch_bytes = 4 << 10;
            config.limits.record_bytes = 1 << 10;
            config.timing.checkpoint_interval = 20 * SECOND;
        },
    );
    cluster.await
}

/// Stops a node cleanly, so that it has a checkpoint.
async fn stop(cluster: &SimServices, node: NodeId) {
    cluster.logs().on(node, async |log| log.shutdown().await).await.ok();
    cluster.kill(node);
}

/// Restarts a node with a build that does not let it become ready.
async fn deploy_bad<const BUILD: u32>(cluster: &SimServices, node: NodeId) {
    stop(cluster, node).await;
    cluster.deploy(node, |node| node.service(Sums::<BUILD>).config(config())).await;
    cluster.logs().sim().sleep(2 * SECOND).await;
}

async fn deploy<const BUILD: u32>(cluster: &SimServices, node: NodeId) {
    deploy_bad::<BUILD>(cluster, node).await;
    cluster.ready().await;
}

/// Restarts leaders until this node leads.
async fn elect(cluster: &SimServices, node: NodeId) {
    for _ in 0..30 {
        let leader = cluster.leader::<Sums<1>>("").await;
        if leader == node {
            return;
        }
        cluster.kill(leader);
        cluster.leader::<Sums<1>>("").await;
        cluster.restart(leader).await;
        cluster.ready().await;
    }
    panic!("node {node} is never elected");
}

async fn add(cluster: &SimServices, key: &str, amount: u64) -> Option<Fields> {
    cluster.command::<Sums<1>>(key, &amount).await.ok().map(|answer| answer.value)
}

/// Asserts that the service has stopped on this node alone, and that all nodes run.
#[track_caller]
fn assert_only_stopped(cluster: &SimServices, node: NodeId, text: &str) {
    let stops = [1, 2, 3].map(|node| cluster.logs().sim().stopped_service(node));
    let has_text = stops[node as usize - 1].as_ref().is_some_and(|why| why.contains(text));
    assert!(has_text && stops.iter().flatten().count() == 1, "{stops:?}");
    assert_eq!(cluster.logs().running(), [1, 2, 3]);
}

#[test]
fn new_state_version_is_rebuilt_and_can_be_rolled_back() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = &start(sim).await;
        add(cluster, "a", 5).await;
        add(cluster, "a", 5).await;
        deploy::<2>(cluster, 1).await;
        for node in 2..=3 {
            add(cluster, "a", 5).await;
            deploy::<2>(cluster, node).await;
            elect(cluster, node).await;
            assert_eq!(add(cluster, "a", 5).await.unwrap()["count"], 2 * node);
        }
        cluster.rest().await;
        for node in 1..=3 {
            deploy::<1>(cluster, node).await;
            add(cluster, "a", 5).await;
        }
        cluster.rest().await;
        assert_eq!(cluster.logs().running(), [1, 2, 3]);
        assert_eq!(cluster.aggregates::<Sums<1>>(1).await["a"], Fields::from([("sum".into(), 45)]));
    });
}

#[test]
fn new_event_format_is_used_once_every_node_supports_it() {
    ServiceSim::seed(2).run(async |sim| {
        let cluster = &start(sim).await;
        deploy::<2>(cluster, 1).await;
        deploy::<2>(cluster, 2).await;
        cluster.kill(3);
        assert_eq!(add(cluster, "a", NEW).await, None, "node 3 could not read it");
        deploy::<2>(cluster, 3).await;
        cluster.kill(1);
        assert_eq!(add(cluster, "a", NEW).await.unwrap()["sum"], NEW);
        // The first time it finds the event, and the second time a checkpoint.
        for _ in 0..2 {
            deploy_bad::<1>(cluster, 1).await;
            assert_only_stopped(cluster, 1, "has used event format 2");
            deploy::<2>(cluster, 1).await;
        }
        cluster.rest().await;
        assert_eq!(cluster.aggregates::<Sums<2>>(1).await["a"]["sum"], NEW);
    });
}

#[test]
fn partition_counts_as_stopped_once_no_replica_runs_its_service() {
    ServiceSim::seed(2).run(async |sim| {
        let cluster = &start(sim).await;
        for node in 1..=3 {
            deploy::<2>(cluster, node).await;
        }
        assert_eq!(add(cluster, "a", NEW).await.unwrap()["sum"], NEW);
        sim.sleep(SECOND).await;

        for (node, expected) in [(1, 0), (2, 0), (3, 1)] {
            deploy_bad::<1>(cluster, node).await;
            sim.sleep(5 * SECOND).await;
            let stopped = cluster.logs().on(1, async |log| log.stopped_partitions(NAME)).await;
            assert_eq!(stopped.unwrap(), expected, "after node {node}");
        }
    });
}

#[test]
fn majority_with_an_unraised_version_stops_and_the_old_build_leads() {
    ServiceSim::seed(3).run(async |sim| {
        let cluster = &start(sim).await;
        add(cluster, "a", 1).await;
        deploy::<3>(cluster, 1).await;
        deploy::<3>(cluster, 2).await;
        elect(cluster, 1).await;

        add(cluster, "b", RARE).await;
        sim.sleep(SECOND).await;
        let why = sim.world().stopped_service(1).expect("the service stops on the new leader");
        assert!(why.starts_with("a follower reports") && why.contains("STATE_VERSION: u32 = 2"), "{why}");

        assert_eq!(add(cluster, "a", 1).await.unwrap()["sum"], 2);
        sim.sleep(5 * SECOND).await;
        assert!(sim.world().stopped_service(2).is_some_and(|why| why.contains("the state hash is")));

        deploy_bad::<1>(cluster, 1).await;
        deploy::<1>(cluster, 2).await;
        cluster.rest().await;
        assert_eq!(cluster.aggregates::<Sums<1>>(1).await["b"]["sum"], RARE);

        // The new build had indexed another sum.
        for node in 1..=2 {
            let query = IndexQuery::equal("sum", RARE);
            let find = async move |services: Services| services.find::<Sums<1>>(&query, |_| Consistency::Stale).await;
            assert_eq!(cluster.on(node, find).await.unwrap().unwrap().rows.len(), 1, "the index of node {node}");
        }
    });
}

#[test]
fn elected_node_with_a_new_build_hands_over_before_it_decides() {
    ServiceSim::seed(6).run(async |sim| {
        let cluster = &start(sim).await;
        cluster.deploy(1, |node| node.service(Signed)).await;
        sim.sleep(2 * SECOND).await;

        // Only node 1 has the last entry when the leader dies, so Raft can elect no other node.
        let leader = cluster.leader::<Sums<1>>("a").await;
        let other = 5 - leader;
        cluster.kill(other);
        add(cluster, "a", 1).await;
        cluster.kill(leader);
        cluster.restart(other).await;

        assert_eq!(add(cluster, "a", 1).await.unwrap()["sum"], 2);
        assert_eq!(cluster.leader::<Sums<1>>("a").await, other);
        assert_eq!(sim.world().stopped_service(other), None);
    });
}

#[test]
fn stopped_replica_votes_and_takes_the_snapshot_of_its_leader() {
    ServiceSim::seed(7).run(async |sim| {
        let cluster = &start(sim).await;
        let short = Retention { age: Some(10 * SECOND), bytes: None };
        cluster.logs().on(1, async move |log| log.set_retention(NAME, short).await).await.unwrap().unwrap();
        add(cluster, "a", 1).await;
        // Node 1 must apply the entry with the old build.
        sim.sleep(SECOND).await;
        stop(cluster, 1).await;
        for _ in 0..2 {
            add(cluster, "a", 1).await;
            sim.sleep(30 * SECOND).await;
        }

        cluster.deploy(1, |node| node.service(NewField)).await;
        sim.sleep(5 * SECOND).await;
        assert_only_stopped(cluster, 1, "its fields have changed");
        assert!(cluster.logs().log(1).unwrap().partition(NAME, 0).unwrap().info().start > 0, "it has got a snapshot");
        let readiness = cluster.logs().on(1, async |log| log.readiness()).await.unwrap();
        assert!(readiness.iter().any(|check| check.name == "service sums" && !check.ok), "{readiness:?}");

        cluster.kill(2);
        assert_eq!(add(cluster, "a", 1).await.unwrap()["sum"], 4, "nodes 1 and 3 are a majority");
        assert_eq!(cluster.aggregates::<Sums<1>>(1).await["a"]["sum"], 4, "node 1 asks node 3");
        deploy::<1>(cluster, 1).await;
        cluster.kill(3);
        cluster.restart(2).await;
        assert_eq!(add(cluster, "a", 1).await.unwrap()["sum"], 5);
    });
}

#[test]
fn rebuild_and_migration_keep_few_aggregates_in_memory() {
    for retention in [Retention::ALL, Retention { age: Some(10 * SECOND), bytes: None }] {
        ServiceSim::seed(8).run(async |sim| {
            let cluster = &start(sim).await;
            cluster.logs().on(1, async move |log| log.set_retention(NAME, retention).await).await.unwrap().unwrap();
            for key in 0..300 {
                add(cluster, &key.to_string(), 1).await;
            }
            sim.sleep(3 * SECOND).await;
            add(cluster, "last", 1).await;
            sim.sleep(30 * SECOND).await;

            // All aggregates have more than 6000 bytes. The first checkpoint comes later.
            deploy::<2>(cluster, 1).await;
            assert!(cluster.bytes_in_memory(1) < 1500, "{retention:?}: {}", cluster.bytes_in_memory(1));

            let states = cluster.aggregates::<Sums<2>>(1).await;
            assert_eq!((states.len(), states["7"]["count"]), (301, if retention == Retention::ALL { 1 } else { 100 }));
            add(cluster, "last", 1).await;
            deploy::<2>(cluster, 1).await;
            assert_eq!(cluster.aggregates::<Sums<2>>(1).await["7"], states["7"], "from its first checkpoint");
        });
    }
}

#[test]
fn failed_rebuild_leaves_the_checkpoints_of_the_old_build() {
    ServiceSim::seed(9).run(async |sim| {
        let cluster = &start(sim).await;
        for amount in [1, 1, 1, u64::MAX / 2 + 1] {
            add(cluster, "a", amount).await;
        }
        stop(cluster, 1).await;

        cluster.deploy(1, |node| node.service(Signed)).await;
        sim.sleep(30 * SECOND).await;
        assert_only_stopped(cluster, 1, "cannot read the event at offset 3");

        deploy::<1>(cluster, 1).await;
        assert!(Probe::new(cluster.logs().log(1).unwrap().partition(NAME, 0).unwrap()).restored().is_some());
    });
}

#[test]
fn new_field_without_a_new_version_stops_the_service_at_its_start() {
    for (has_checkpoint, text) in [(true, "its fields have changed"), (false, "the state hash is")] {
        ServiceSim::seed(4).run(async |sim| {
            let cluster = &start(sim).await;
            add(cluster, "a", 1).await;
            cluster.rest().await;
            if has_checkpoint {
                stop(cluster, 1).await;
            }
            cluster.deploy(1, |node| node.service(NewField)).await;
            sim.sleep(3 * SECOND).await;
            assert_only_stopped(cluster, 1, text);
            deploy::<1>(cluster, 1).await;
            assert_eq!(cluster.aggregates::<Sums<1>>(1).await["a"]["sum"], 1);
        });
    }
}

#[test]
fn replicas_that_migrate_at_different_entries_become_equal() {
    ServiceSim::seed(5).run(async |sim| {
        let cluster = &start(sim).await;
        let short = Retention { age: Some(10 * SECOND), bytes: None };
        cluster.logs().on(1, async move |log| log.set_retention(NAME, short).await).await.unwrap().unwrap();
        let add_and_purge = async |keys, amount| {
            for key in 0..keys {
                add(cluster, &key.to_string(), amount).await;
            }
            // Lets the idempotency keys expire.
            sim.sleep(3 * SECOND).await;
            add(cluster, "last", 1).await;
            sim.sleep(30 * SECOND).await;
        };
        add_and_purge(80, 1).await;
        deploy::<2>(cluster, 1).await;
        add(cluster, "79", DELETE).await;
        add_and_purge(10, 1).await;
        let delay = cluster.logs().log(1).unwrap().partition(NAME, 0).unwrap().retention_delay();
        assert_eq!(delay, Some(RetentionDelay::Update));
        deploy::<1>(cluster, 2).await;
        deploy::<2>(cluster, 2).await;
        let count_on = async |node| cluster.aggregates::<Sums<2>>(node).await["0"]["count"];
        assert_eq!([count_on(1).await, count_on(2).await], [101, 100]);

        deploy::<2>(cluster, 3).await;
        cluster.rest().await;
        let states = cluster.aggregates::<Sums<2>>(1).await;
        assert_eq!((states.len(), states["0"]["sum"], states["78"]["sum"]), (80, 2, 1));
        for node in 1..=3 {
            let query = IndexQuery::equal("count", states["0"]["count"]);
            let found =
                cluster.on(node, async move |services| services.find::<Sums<2>>(&query, |_| Consistency::Stale).await);
            assert_eq!(found.await.unwrap().unwrap().rows[0].key, "0", "the index of node {node}");
            cluster.power_cut(node);
            cluster.restart(node).await;
            cluster.ready().await;
        }
        add_and_purge(10, 1).await;
        cluster.rest().await;
        deploy_bad::<1>(cluster, 3).await;
        assert_only_stopped(cluster, 3, "the events before it are deleted");
    });
}

#[test]
fn simulation_of_an_update_finds_an_unraised_version() {
    let simulate = |app: App| {
        Simulation::new(app)
            .updated_from(App::new("old").service(Sums::<1>))
            .workload(|clients| (0..6).for_each(|_| clients.send::<Sums<1>>("a", RARE)))
    };
    let counts_all = |end: &corduroy_runtime::testing::End<()>| assert_eq!(end.states::<Sums<2>>()["a"]["count"], 6);
    simulate(App::new("new").service(Sums::<2>)).invariant("all are counted", counts_all).seeds(3).run();
    let report = simulate(App::new("new").service(Sums::<3>)).try_run().unwrap_err().to_string();
    assert!(report.contains("STATE_VERSION") && report.contains("gets the new build"), "{report}");
}

/// A build whose events the others cannot read. It does not ask `use_format`.
struct Signed;

corduroy::contract!(Signed { name: NAME, command: u64, event: i64, state: Fields });

impl Aggregate for Signed {
    const STATE_VERSION: u32 = 2;

    fn decide(&self, _: &Fields, _: u64, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(-1);
        Ok(())
    }

    fn evolve(_: &mut Fields, _: &i64) {}
}

#[test]
fn simulation_of_an_update_finds_an_event_without_its_format() {
    let simulation = Simulation::new(App::new("new").service(Signed))
        .updated_from(App::new("old").service(Sums::<1>))
        .workload(|clients| (0..10).for_each(|_| clients.send::<Signed>("a", 1)));
    let report = simulation.try_run().unwrap_err().to_string();
    assert!(report.contains("cannot read the event"), "{report}");
}

/// The node is killed. With some seeds it has written nothing since it registered its new build.
#[test]
fn format_is_not_used_once_a_rolled_back_node_is_ready() {
    for seed in 1..=rounds(6, 60).into() {
        ServiceSim::seed(seed).run(async |sim| {
            let cluster = &start(sim).await;
            for node in 1..=3 {
                deploy::<2>(cluster, node).await;
            }
            let follower = cluster.leader::<Sums<1>>("a").await % 3 + 1;
            cluster.deploy(follower, |node| node.service(Sums::<1>).config(config())).await;
            cluster.ready().await;
            assert_eq!(add(cluster, "a", NEW).await, None, "seed {seed}");
        });
    }
}

/// The first build, after its type was renamed, and after its name in the cluster was changed.
struct Totals;
struct Misnamed;

corduroy::contract!(Totals { name: NAME, command: u64, event: u64, state: Fields });
corduroy::contract!(Misnamed { name: "totals", command: u64, event: u64, state: Fields });

macro_rules! with_first_rules {
    ($($service:ty),*) => {$(
        impl Aggregate for $service {
            fn decide(&self, _: &Fields, amount: u64, cx: &mut Decide<Self>) -> Result<(), Refusal> {
                cx.emit(amount);
                Ok(())
            }

            fn evolve(fields: &mut Fields, amount: &u64) {
                <Sums<1> as Aggregate>::evolve(fields, amount);
            }
        }
    )*};
}

with_first_rules!(Totals, Misnamed);

#[test]
fn renamed_service_keeps_its_data_and_never_begins_empty() {
    ServiceSim::seed(10).run(async |sim| {
        let cluster = &start(sim).await;
        add(cluster, "a", 5).await;
        for node in 1..=3 {
            cluster.deploy(node, |node| node.service(Misnamed).config(config())).await;
            sim.sleep(2 * SECOND).await;
        }

        let send = async |services: Services| {
            services.command::<Misnamed>("a", &1, &CommandOptions::new(services.new_id())).await
        };
        let refused = cluster.on(1, send).await.unwrap().unwrap_err().to_string();
        assert!(refused.contains(r#"give it the name "sums" again"#), "{refused}");

        for node in 1..=3 {
            cluster.deploy(node, |node| node.service(Totals).config(config())).await;
            sim.sleep(2 * SECOND).await;
        }
        assert_eq!(cluster.command::<Totals>("a", &1).await.unwrap().value["sum"], 6);
        assert_eq!(cluster.logs().log(1).unwrap().topic("totals"), None);
    });
}
