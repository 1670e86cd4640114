//! What openraft leaves to its user, in clusters in virtual time. An update of openraft can change each of these silently.
use crate::{
    CLUSTER_TOPIC, CommittedEntry, Consistency, ContentError, Log, Machine, MachineFactory, MachineImage, NewRecord,
    NewTopic, NodeId, PartitionId, ServiceFault, Table,
    partition::bounds_request,
    testing::{Sim, SimCluster},
};
use bytes::Bytes;
use futures::future::join_all;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);

/// Packets that an idle cluster with this many partitions sends in ten seconds.
fn idle_packets(partitions: u32) -> u64 {
    let sim = Sim::seed(1);
    sim.run(async {
        let cluster = SimCluster::new(&sim, 3);
        cluster.start().await;
        cluster.create_topic(NewTopic::new("idle", partitions)).await.unwrap();
        sim.sleep(10 * SECOND).await;

        let packets = Arc::new(AtomicU64::new(0));
        let counted = packets.clone();
        sim.listen(move |event| {
            counted.fetch_add(event.contains(" packet ").into(), Ordering::Relaxed);
        });
        sim.sleep(10 * SECOND).await;
        packets.load(Ordering::Relaxed)
    })
}

#[test]
fn quiet_followers_ask_for_no_votes() {
    let few = idle_packets(3);
    let many = idle_packets(24);
    assert!(few > 0 && many < few * 11 / 10, "{few} packets for 3 partitions, {many} for 24");
}

#[test]
fn heartbeats_go_on_after_a_busy_follower_has_dropped_one() {
    let sim = Sim::seed(1);
    sim.run(async {
        let cluster = SimCluster::new(&sim, 3);
        cluster.start().await;
        sim.sleep(5 * SECOND).await;
        let leader = cluster.await_leader(CLUSTER_TOPIC, 0).await;
        let follower = leader % 3 + 1;
        let unheard = async || {
            let since = async |log: Log| log.partition(CLUSTER_TOPIC, 0).unwrap().since_leader_heard();
            cluster.on(follower, since).await.unwrap().unwrap()
        };

        // These requests wait at the follower for an offset that does not exist.
        let flood = cluster.on(leader, async move |log: Log| {
            let link = log.peers().link(follower).unwrap();
            let request = || bounds_request(Consistency::Session(1000), None);
            join_all((0..5000).map(|_| link.request(PartitionId::CLUSTER, request(), 60 * SECOND))).await;
        });
        sim.sleep(SECOND).await;
        assert!(unheard().await > SECOND / 2, "no heartbeat was dropped");

        flood.await.unwrap();
        sim.sleep(SECOND).await;
        assert!(unheard().await < SECOND / 5, "{:?}", unheard().await);
        assert_eq!(cluster.leader(CLUSTER_TOPIC, 0), Some(leader));
    });
}

/// Notes for each entry how many bytes its node has read from its disk so far.
struct ReadGauge {
    sim: Sim,
    node: NodeId,
    readings: Arc<Mutex<Vec<(NodeId, u64)>>>,
}

impl Machine for ReadGauge {
    fn apply(&mut self, _: CommittedEntry<'_>) -> Result<(), ServiceFault> {
        self.readings.lock().unwrap().push((self.node, self.sim.node_stats(self.node).read_bytes));
        Ok(())
    }

    fn freeze(&mut self) -> MachineImage {
        MachineImage::in_memory(Bytes::new)
    }

    fn check(&self, _: &[u8], _: Option<&Table>) -> Result<(), ContentError> {
        Ok(())
    }

    fn install(&mut self, _: &[u8], _: Option<Table>) -> Result<(), ContentError> {
        Ok(())
    }
}

#[test]
fn backlog_is_not_read_into_memory_at_once() {
    const RECORD: usize = 600_000;
    let sim = Sim::seed(1);
    sim.run(async {
        let readings = Arc::<Mutex<Vec<_>>>::default();
        let shared = readings.clone();
        let world = sim.clone();
        let cluster = SimCluster::with_config(&sim, 3, move |config| {
            config.limits.hot_tail_bytes = 8 << 10;
            let sim = world.clone();
            let node = config.node;
            let readings = shared.clone();
            let gauge = move || Box::new(ReadGauge { sim: sim.clone(), node, readings: readings.clone() }) as _;
            config.machines = MachineFactory::new(move |topic, _| (topic == "large").then(&gauge));
        });
        cluster.start().await;
        cluster.create_topic(NewTopic::new("large", 1)).await.unwrap();
        cluster.append("large", 0, vec![NewRecord::new("first")]).await.unwrap();
        sim.sleep(SECOND / 10).await;
        readings.lock().unwrap().clear();

        // The leader gets no answers, so its successor commits all of these at once.
        let leader = cluster.await_leader("large", 0).await;
        let follower = leader % 3 + 1;
        [follower, follower % 3 + 1].into_iter().for_each(|from| sim.cut_one_way(from, leader));
        drop(cluster.on(leader, async |log: Log| {
            let partition = log.partition("large", 0).unwrap();
            join_all((0..10).map(|_| partition.append(vec![NewRecord::new(vec![0; RECORD])]))).await
        }));
        sim.sleep(4 * SECOND).await;

        let readings = readings.lock().unwrap().clone();
        let read = Vec::from_iter(readings.iter().filter(|(node, _)| *node == follower).map(|(_, bytes)| *bytes));
        let is_read_in_between = |pair: &[u64]| pair[1] - pair[0] >= RECORD as u64;
        assert!(read.len() == 10 && read.windows(2).all(is_read_in_between), "{read:?}");
    });
}
