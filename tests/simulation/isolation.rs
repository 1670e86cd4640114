//! Effects of a partition with a very high load on the others, in virtual time.
use corduroy_log::{
    Config, NewRecord, NewTopic, NodeId,
    testing::{Sim, SimCluster},
    world,
};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

const TOPIC: &str = "order";
const PARTITIONS: u32 = 4;
/// The partition with the high load.
const HOT: u32 = 0;
const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
/// Write speed of each disk, in bytes per second.
const SPEED: u64 = 12 << 20;
/// Maximum number of bytes that a partition may have in flight.
const IN_FLIGHT: u64 = 1 << 20;

/// A sixteenth of the default limits, for a disk with a sixteenth of 200 MB per second.
fn one_sixteenth(config: &mut Config) {
    config.limits.record_bytes = 32 << 10;
    config.limits.batch_bytes = 64 << 10;
    config.limits.in_flight_bytes = IN_FLIGHT;
    config.limits.node_in_flight_bytes = 8 << 20;
    config.limits.commit_bytes = 256 << 10;
    config.limits.segment_bytes = 8 << 20;
    config.limits.hot_tail_bytes = 1 << 20;
    config.limits.hot_tail_total_bytes = 16 << 20;
}

struct LoadedCluster {
    cluster: SimCluster,
    latencies: Mutex<Vec<Duration>>,
    flooded: AtomicU64,
    stop: AtomicBool,
}

impl LoadedCluster {
    /// Appends one record at a time, every few milliseconds.
    async fn trickle(self: Arc<Self>, partition: u32) {
        while !self.stop.load(Ordering::Relaxed) {
            let began = self.cluster.sim().elapsed();
            self.cluster.append(TOPIC, partition, vec![NewRecord::new("x")]).await.unwrap();
            self.latencies.lock().unwrap().push(self.cluster.sim().elapsed() - began);
            self.cluster.sim().sleep(3 * MS).await;
        }
    }

    /// Appends as much as the log accepts.
    async fn flood(self: Arc<Self>, leader: NodeId) {
        let record = NewRecord::new(vec![b'x'; 30 << 10]);
        while !self.stop.load(Ordering::Relaxed) {
            let records = vec![record.clone(); 2];
            let submitted = self.cluster.on(leader, async move |log| log.partition(TOPIC, HOT)?.submit(&records));
            match submitted.await.unwrap() {
                Ok(answer) => {
                    let loaded = self.clone();
                    drop(world::spawn(async move {
                        if answer.await.is_ok() {
                            loaded.flooded.fetch_add(60 << 10, Ordering::Relaxed);
                        }
                    }));
                }
                Err(_busy) => self.cluster.sim().sleep(MS).await,
            }
        }
    }

    fn percentiles(&self) -> (Duration, Duration, Duration) {
        let mut all = std::mem::take(&mut *self.latencies.lock().unwrap());
        all.sort();
        (all[all.len() / 2], all[all.len() * 99 / 100], all[all.len() - 1])
    }
}

/// Appends to other partitions wait behind the bytes that the partition has in flight, which are limited, but not
/// behind all of its load.
#[test]
fn overloaded_partition_delays_others_only_by_its_in_flight_limit() {
    for seed in 0..3 {
        let sim = Sim::seed(seed);
        sim.run(async {
            let cluster = SimCluster::with_config(&sim, 3, one_sixteenth);
            cluster.start().await;
            cluster.create_topic(NewTopic::new(TOPIC, PARTITIONS)).await.unwrap();
            (1..=3).for_each(|node| sim.set_disk_speed(node, Some(SPEED)));
            let latencies = Mutex::default();
            let flooded = AtomicU64::new(0);
            let stop = AtomicBool::new(false);
            let loaded = Arc::new(LoadedCluster { cluster, latencies, flooded, stop });
            for partition in (0..PARTITIONS).filter(|partition| *partition != HOT) {
                drop(world::spawn(loaded.clone().trickle(partition)));
            }
            sim.sleep(SECOND).await;
            let alone = loaded.percentiles();
            let leader = loaded.cluster.await_leader(TOPIC, HOT).await;
            drop(world::spawn(loaded.clone().flood(leader)));
            sim.sleep(SECOND).await;
            loaded.percentiles();
            loaded.flooded.store(0, Ordering::Relaxed);
            sim.sleep(2 * SECOND).await;
            let beside = loaded.percentiles();
            let flooded = loaded.flooded.load(Ordering::Relaxed) / 2;
            println!("seed {seed}: alone {alone:?}, with {flooded} bytes per second on another partition {beside:?}");
            assert!(flooded > SPEED * 2 / 3, "too little load: {flooded} bytes per second");
            // Twice, because an append waits for the leader's disk and then for a follower's.
            let bound = Duration::from_micros(2 * IN_FLIGHT * 1_000_000 / SPEED);
            assert!(beside.2 < bound, "seed {seed}: {beside:?} exceeds {bound:?}");
            assert!(beside.0 > alone.0, "the load had no effect");
            loaded.stop.store(true, Ordering::Relaxed);
        });
    }
}
