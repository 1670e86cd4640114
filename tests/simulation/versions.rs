//! Builds that know different versions, in one simulated cluster.
use corduroy_log::{
    ClusterId, Config, Halt, JoinError, JoinRequest, LATEST_PROTOCOL, Log, NewTopic, NodeAddress, NodeId, OpenError,
    join,
    testing::{Sim, SimCluster},
};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

/// Turns a node into a build that knows the next protocol version.
fn raise(config: &mut Config) {
    config.protocol += 1;
}

/// Three nodes, each of which runs the old or the new build.
struct Upgrade {
    cluster: SimCluster,
    upgraded: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl Upgrade {
    async fn start(sim: &Sim) -> Self {
        let upgraded = Arc::new(Mutex::new(BTreeSet::new()));
        let nodes = upgraded.clone();
        let cluster = SimCluster::with_config(sim, 3, move |config| {
            if nodes.lock().unwrap().contains(&config.node) {
                raise(config);
            }
        });
        cluster.start().await;
        Upgrade { cluster, upgraded }
    }

    /// All nodes run the new build. The upgrade is not finalized.
    async fn start_upgraded(sim: &Sim) -> Self {
        let nodes = Upgrade::start(sim).await;
        for node in 1..=3 {
            nodes.upgrade(node).await;
        }
        nodes
    }

    async fn upgrade(&self, node: NodeId) {
        self.upgraded.lock().unwrap().insert(node);
        self.restart(node).await;
    }

    async fn downgrade(&self, node: NodeId) {
        self.upgraded.lock().unwrap().remove(&node);
        self.restart(node).await;
    }

    async fn restart(&self, node: NodeId) {
        self.cluster.restart(node).await.unwrap();
        self.cluster.sim().sleep(Duration::from_secs(5)).await;
    }

    async fn finalize(&self, node: NodeId) -> Result<u32, String> {
        let finalized = self.cluster.on(node, async |log: Log| log.finalize_upgrade().await).await;
        self.cluster.sim().sleep(Duration::from_secs(5)).await;
        finalized.unwrap().map_err(|error| error.to_string())
    }

    /// The version that each running node uses.
    fn used(&self) -> Vec<u32> {
        (1..=3).filter_map(|node| self.cluster.log(node)).map(|log| log.protocol()).collect()
    }
}

#[test]
fn all_nodes_can_go_back_until_the_upgrade_is_finalized() {
    let sim = Sim::seed(1);
    sim.run(async {
        let nodes = Upgrade::start_upgraded(&sim).await;
        sim.sleep(Duration::from_mins(2)).await;
        assert_eq!(nodes.used(), [LATEST_PROTOCOL; 3]);

        for node in 1..=3 {
            nodes.downgrade(node).await;
        }
        nodes.cluster.ready().await;
        assert_eq!(nodes.finalize(1).await, Ok(LATEST_PROTOCOL), "there is nothing to finalize");
    });
}

/// The other nodes could still finalize the upgrade, and then write entries that this build cannot read.
#[test]
fn older_build_opens_no_topic_until_the_cluster_knows_of_it() {
    for seed in 0..5 {
        let sim = Sim::seed(seed);
        sim.run(async {
            let nodes = Upgrade::start(&sim).await;
            nodes.cluster.create_topic(NewTopic::new("orders", 1)).await.unwrap();
            let has_topic = || nodes.cluster.log(3).unwrap().partition("orders", 0).is_ok();
            for node in 1..=3 {
                nodes.upgrade(node).await;
            }

            nodes.cluster.power_cut(3);
            sim.cut(3, 1);
            sim.cut(3, 2);
            nodes.downgrade(3).await;
            assert!(!has_topic(), "seed {seed}: the older build runs unnoticed");

            sim.heal_all();
            nodes.cluster.ready().await;
            assert!(has_topic(), "seed {seed}");
        });
    }
}

#[test]
fn new_cluster_uses_the_latest_version_of_its_founders() {
    for seed in 0..10 {
        let sim = Sim::seed(seed);
        sim.run(async {
            let cluster = SimCluster::with_config(&sim, 1 + seed % 5, raise);
            cluster.start().await;
            sim.sleep(Duration::from_secs(2)).await;
            assert_eq!(cluster.log(1).unwrap().protocol(), LATEST_PROTOCOL + 1, "seed {seed}");
        });
    }
}

#[test]
fn finalizing_needs_every_node_and_then_halts_older_builds() {
    let sim = Sim::seed(1);
    sim.run(async {
        let nodes = Upgrade::start(&sim).await;
        let old = nodes.used()[0];
        nodes.upgrade(1).await;
        nodes.upgrade(2).await;
        assert!(nodes.finalize(1).await.unwrap_err().contains("node 3 does not know"));
        nodes.downgrade(1).await;
        nodes.upgrade(3).await;
        assert!(nodes.finalize(1).await.unwrap_err().contains("node 1 does not know"));

        nodes.upgrade(1).await;
        nodes.cluster.kill(3);
        sim.sleep(Duration::from_secs(5)).await;
        assert!(nodes.finalize(1).await.unwrap_err().contains("node 3 does not answer"));
        nodes.restart(3).await;
        assert_eq!(nodes.used(), [old; 3]);

        for node in 1..=3 {
            assert_eq!(nodes.finalize(node).await, Ok(old + 1));
            assert_eq!(nodes.used(), [old + 1; 3]);
        }

        nodes.downgrade(2).await;
        let Some(Halt::UnknownEntry(why)) = sim.halted(2) else { panic!("node 2 ignores the version") };
        assert!(why.contains(&format!("uses protocol version {}", old + 1)), "{why}");
        nodes.upgrade(2).await;
        nodes.cluster.ready().await;
        assert_eq!(nodes.used(), [old + 1; 3]);
    });
}

/// An older build answers before it has registered. Until then, the cluster map has the node with the newer one.
#[test]
fn upgrade_is_not_finalized_while_a_node_goes_back() {
    for seed in 0..12 {
        let sim = Sim::seed(seed);
        sim.run(async {
            let nodes = Upgrade::start_upgraded(&sim).await;
            nodes.cluster.kill(3);
            sim.sleep(Duration::from_secs(5)).await;

            let asked = 1 + seed % 3;
            let try_to_finalize = async {
                let mut refusal = String::new();
                for _ in 0..10_000 {
                    sim.sleep(Duration::from_micros(100)).await;
                    if nodes.cluster.log(asked).is_some() {
                        let finalized = nodes.cluster.on(asked, async |log: Log| log.finalize_upgrade().await).await;
                        refusal = finalized.unwrap().expect_err("finalized beside an older build").to_string();
                    }
                    if refusal.contains("node 3 does not know") {
                        return;
                    }
                }
                panic!("seed {seed}: the older build was never noticed: {refusal}");
            };
            futures::join!(nodes.downgrade(3), try_to_finalize);

            nodes.cluster.ready().await;
            assert_eq!(nodes.used(), [LATEST_PROTOCOL; 3], "seed {seed}");
        });
    }
}

/// The connections to such a node stay open for a while.
#[test]
fn upgrade_is_not_finalized_just_after_a_node_fell_silent() {
    for silence in [SimCluster::power_cut, SimCluster::pause] {
        let sim = Sim::seed(1);
        sim.run(async {
            let nodes = Upgrade::start_upgraded(&sim).await;
            let leader = nodes.cluster.await_leader("_cluster", 0).await;
            let silent = leader % 3 + 1;

            silence(&nodes.cluster, silent);
            let refusal = nodes.finalize(leader).await.unwrap_err();
            assert!(refusal.contains(&format!("node {silent} does not answer")), "{refusal}");
        });
    }
}

#[test]
fn upgrade_can_be_finalized_while_a_link_is_cut() {
    let sim = Sim::seed(1);
    sim.run(async {
        let nodes = Upgrade::start_upgraded(&sim).await;
        sim.cut(1, 3);
        sim.sleep(Duration::from_secs(10)).await;
        assert_eq!(nodes.cluster.log(1).unwrap().detours(), [(3, 2)].into());

        assert_eq!(nodes.finalize(1).await, Ok(LATEST_PROTOCOL + 1));
    });
}

#[test]
fn newcomer_with_outdated_build_halts_like_member() {
    let sim = Sim::seed(10);
    sim.run(async {
        SimCluster::with_config(&sim, 3, raise).start().await;
        sim.sleep(Duration::from_secs(5)).await;
        let request = JoinRequest {
            dir: "/data".into(),
            cluster: ClusterId([9; 16]),
            contacts: vec!["node-1".into()],
            address: NodeAddress::new(0, "node-4"),
            listen: None,
            zone: String::new(),
            services: Vec::new(),
        };
        let env = sim.env(4);
        let joining = sim.spawn_on(4, async move { join(request, &env, |_| {}).await });
        match joining.await.unwrap() {
            Err(JoinError::Open(OpenError::Halt(Halt::UnknownEntry(why)))) => {
                assert!(why.contains("protocol version"), "{why}");
            }
            other => panic!("{other:?}"),
        }
    });
}
