use super::*;
use crate::{connection_audit::ConnectionAudit, world};

/// Three nodes that write, sync and gossip while one is killed, one loses power and a link is cut.
fn run(seed: u64) -> (u64, Vec<String>) {
    let sim = Sim::with_config(seed, SimConfig::default());
    sim.run(async {
        for node in 1..=3 {
            start(&sim, node);
        }
        sim.sleep(ms(300)).await;
        sim.kill(1);
        sim.cut_one_way(2, 3);
        sim.sleep(ms(200)).await;
        sim.restart(1);
        start(&sim, 1);
        sim.power_cut(3);
        sim.sleep(ms(200)).await;
        sim.heal_all();
        sim.restart(3);
        start(&sim, 3);
        sim.sleep(ms(300)).await;
    });
    (sim.trace_hash(), sim.recent_events())
}

fn start(sim: &Sim, node: u64) {
    let env = sim.env(node);
    sim.spawn_on(node, async move {
        let mut calls = env.net.listen(&node.to_string(), ConnectionAudit::default()).await.unwrap();
        world::spawn(async move {
            while let Some(mut call) = calls.recv().await {
                world::spawn(async move {
                    while let Some(Ok(packet)) = call.incoming.next().await {
                        if call.outgoing.send(packet).await.is_err() {
                            return;
                        }
                    }
                });
            }
        });
        let path = Path::new("/log");
        let file = env.disk.create_new(path).or_else(|_| env.disk.open(path)).unwrap();
        let peer = node % 3 + 1;
        loop {
            file.write_all_at(0, &[&env.rng.next_u64().to_le_bytes()]).unwrap();
            file.sync_data().await.unwrap();
            let Ok(mut call) = env.net.connect(peer, &peer.to_string(), Purpose::Consensus).await else { continue };
            for _ in 0..20 {
                let sent = packet(&env.rng.next_u64().to_string());
                if call.outgoing.send(sent.clone()).await.is_err() {
                    break;
                }
                match world::timeout(ms(50), call.incoming.next()).await {
                    Ok(Some(Ok(answer))) => assert_eq!(answer, sent),
                    _ => break,
                }
            }
        }
    });
}

#[test]
fn same_seed_gives_same_trace() {
    for seed in 0..5 {
        let (first, second) = (run(seed), run(seed));
        assert_eq!(first.1, second.1, "seed {seed}");
        assert_eq!(first.0, second.0, "seed {seed}");
        assert!(first.1.len() > 100, "too few events for a useful comparison");
    }
}

#[test]
fn other_seed_gives_other_trace() {
    assert_ne!(run(1).0, run(2).0);
}

#[test]
fn test_events_change_the_trace_hash() {
    let hash = |event: &str| {
        let sim = Sim::seed(1);
        sim.run(async { sim.trace(event) });
        sim.trace_hash()
    };
    assert_eq!(hash("acked 1"), hash("acked 1"));
    assert_ne!(hash("acked 1"), hash("acked 2"));
}

#[test]
fn dropped_simulation_frees_its_tasks() {
    let sim = Sim::seed(1);
    let kept = std::sync::Arc::new(());
    sim.run(async {
        let env = sim.env(1);
        let kept = kept.clone();
        sim.spawn_on(1, async move {
            let _kept = (kept, env);
            std::future::pending::<()>().await;
        });
        start(&sim, 2);
        sim.sleep(ms(1)).await;
    });
    drop(sim);
    assert_eq!(std::sync::Arc::strong_count(&kept), 1);
}
