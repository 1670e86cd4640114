//! Random scripts of appends, restarts, crashes and damage. Afterwards the view must equal a fresh one, and lookups
//! must be right.
use super::*;
use corduroy_log::{testing::rounds, world};

/// Random choices that depend only on the seed.
pub(super) struct Random(pub u64);

impl Random {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}

/// Runs one script. Returns how often views were rebuilt, and how often they were damaged.
fn script(seed: u64) -> (u64, u64) {
    let sim = Sim::seed(seed);
    let mut random = Random(seed ^ 0x5eed);
    sim.run(async {
        let nodes = if seed.is_multiple_of(3) { 3 } else { 1 };
        let cluster = SimCluster::with_config(&sim, nodes, set_small_limits);
        cluster.start().await;
        cluster.create_topic(topic()).await.unwrap();
        cluster.ready().await;
        let (mut appended, mut rebuilt) = (0, 0);
        for _ in 0..6 + random.below(6) {
            let node = 1 + random.below(nodes);
            match random.below(10) {
                0..=4 => {
                    let records = 1 + random.below(60);
                    let pause = Duration::from_millis(random.below(60));
                    // If the leader dies during an append, the outcome may be unknown.
                    append(&cluster, appended..appended + records, pause).await;
                    appended += records;
                }
                5 => sim.sleep(Duration::from_millis(random.below(12_000))).await,
                6 => {
                    let damage = ViewDamage::ALL[random.below(ViewDamage::ALL.len() as u64) as usize];
                    rebuilt += rebuild_count(&cluster, node);
                    cluster.kill(node);
                    sim.damage_views(node, damage);
                    restart(&cluster, node).await;
                }
                7 => {
                    rebuilt += rebuild_count(&cluster, node);
                    cluster.kill(node);
                    restart(&cluster, node).await;
                }
                8 => {
                    rebuilt += rebuild_count(&cluster, node);
                    cluster.power_cut(node);
                    restart(&cluster, node).await;
                }
                _ => {
                    sim.fail_view_operations(node, Some(20 + random.below(200)));
                    append(&cluster, appended..appended + 20, Duration::from_millis(50)).await;
                    appended += 20;
                    sim.fail_view_operations(node, None);
                }
            }
        }
        // A failed view is retried after a minute at the latest.
        sim.sleep(Duration::from_secs(65)).await;
        for node in cluster.nodes() {
            rebuilt += rebuild_count(&cluster, node);
            let followed = on(&cluster, node, async |log, partition| {
                wait_until_following(&log).await;
                check_lookups(&partition).await;
                contents(&partition).await
            })
            .await;
            sim.protect_views(node, true);
            cluster.kill(node);
            sim.damage_views(node, ViewDamage::Removed);
            restart(&cluster, node).await;
            let fresh = on(&cluster, node, async |log, partition| {
                wait_until_following(&log).await;
                contents(&partition).await
            })
            .await;
            assert_eq!(followed, fresh, "seed {seed}: node {node}: the view differs from a fresh one");
        }
        let damaged = cluster.nodes().into_iter().flat_map(|node| sim.view_damages(node).into_values()).sum();
        (rebuilt, damaged)
    })
}

async fn restart(cluster: &SimCluster, node: u64) {
    cluster.restart(node).await.unwrap();
    cluster.ready().await;
    world::sleep(Duration::from_millis(50)).await;
}

fn rebuild_count(cluster: &SimCluster, node: u64) -> u64 {
    cluster.log(node).map_or(0, |log| status(&log).rebuilt())
}

#[test]
fn view_equals_fresh_rebuild_after_any_faults() {
    let (mut rebuilt, mut damaged) = (0, 0);
    let seeds = u64::from(rounds(15, 200));
    for seed in 0..seeds {
        let (more, hits) = script(seed);
        rebuilt += more;
        damaged += hits;
    }
    println!("{seeds} scripts: views were damaged {damaged} times, and rebuilt {rebuilt} times");
    assert!(rebuilt >= seeds / 2 && damaged >= seeds / 2, "{rebuilt} rebuilds, {damaged} times damaged");
}
