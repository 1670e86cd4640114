//! A replicated log inside a process. For the demonstration, all three nodes run in this process; then one of them is
//! killed.
//!
//! `cargo run --example embed`
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "an application has a runtime and a clock")]
use corduroy_log::{ClusterId, Config, Env, Log, NewRecord, NewTopic, NodeAddress};
use std::{collections::BTreeMap, error::Error, time::Instant};
use tokio::runtime::Runtime;

const PEERS: [(u64, &str); 3] = [(1, "127.0.0.1:7191"), (2, "127.0.0.1:7192"), (3, "127.0.0.1:7193")];

/// Runs the demonstration.
pub fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let mut nodes = BTreeMap::new();
    for (id, _) in PEERS {
        // Each node has its own runtime, so that it can be killed.
        let runtime = Runtime::new()?;
        let peers = PEERS.map(|(id, address)| NodeAddress::new(id, address)).into();
        let config = Config::new(dir.path().join(id.to_string()), ClusterId([42; 16]), id, peers);
        let log = runtime.block_on(Log::open(config, Env::real()))?;
        nodes.insert(id, (runtime, log));
    }
    Runtime::new()?.block_on(async {
        let log = &nodes[&1].1;
        log.ready().await;
        log.create_topic(NewTopic::new("order", 1)).await?;
        for number in 0..3 {
            let ack = log.append("order", vec![NewRecord::new(format!("order {number}"))]).await?;
            println!("acknowledged at offset {}: on disk on two of three nodes", ack.first_offset);
        }

        let leads = |id: &u64| nodes[id].1.leadership("order", 0).is_ok_and(|known| known.leader == Some(*id));
        let leader = nodes.keys().copied().find(leads).ok_or("there is no leader")?;
        let killed = Instant::now();
        nodes.remove(&leader).ok_or("the leader does not run here")?.0.shutdown_background();
        let log = &nodes.values().next().ok_or("no node is left")?.1;
        let ack = log.append("order", vec![NewRecord::new("one more")]).await?;
        println!("node {leader} was killed; acknowledged at offset {} after {:?}", ack.first_offset, killed.elapsed());

        let mut orders = log.subscribe("order", 0, 0)?;
        while orders.next_offset() <= ack.first_offset {
            for record in orders.next().await? {
                println!("{}: {}", record.offset, String::from_utf8_lossy(&record.value));
            }
        }
        futures::future::join_all(nodes.values().map(|(_, log)| log.shutdown())).await;
        Ok(())
    })
}

#[test]
fn embed_example_survives_killed_node() {
    main().expect("acknowledged records are still there");
}
