//! Overload. With ten times the load that a node can take, the excess is refused as busy, acknowledged records are
//! kept, and no node's memory grows without bound. A leader whose client thread is blocked keeps its leadership.
use crate::harness::{Cluster, NodeProcess, TOPIC, answers_within, resident_bytes, wait_ready, wait_until};
use corduroy_client::{Admin, ReadOptions};
use corduroy_proto::v1::{self, log_client::LogClient};
use corduroy_runtime::{
    Node,
    config::{ConfigSources, Flags, NodeConfig},
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::{sync::oneshot, task::JoinSet, time::sleep};
use tonic::{Code, transport::Channel};

/// Concurrent clients, each with one request of 180 kB in flight. A partition of these clusters accepts 1 MiB in
/// flight, so this is about ten times what it can take.
const SENDERS: usize = 64;
/// Records per request.
const RECORDS: usize = 3;
/// Bytes per record.
const BYTES: usize = 60_000;
/// Bytes by which a node may grow: several times the size of all requests that are decoded at the same time. An
/// unbounded queue would exceed ten times as much after a second.
const GROWTH: u64 = 96 << 20;

/// State that all senders share, with the answers they got.
#[derive(Default)]
struct SenderState {
    next: AtomicU64,
    stop: AtomicBool,
    /// Offset of the first record of each acknowledged request, by request number.
    acked: Mutex<BTreeMap<u64, u64>>,
    busy: AtomicU64,
    others: Mutex<Vec<String>>,
}

impl SenderState {
    /// Sends one request after the other, without a pause after a refusal, like a badly behaved client.
    async fn send(self: Arc<Self>, mut node: LogClient<Channel>) {
        while !self.stop.load(Ordering::Relaxed) {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let record = v1::Record { value: format!("{number:0>BYTES$}").into(), ..v1::Record::default() };
            let request = v1::AppendRequest {
                topic: TOPIC.into(),
                partition: Some(0),
                records: vec![record; RECORDS],
                ..v1::AppendRequest::default()
            };
            match node.append(request).await {
                Ok(answer) => {
                    self.acked.lock().expect("no panic").insert(number, answer.into_inner().first_offset);
                }
                Err(status) if status.code() == Code::ResourceExhausted && status.message().contains("is busy") => {
                    self.busy.fetch_add(1, Ordering::Relaxed);
                }
                Err(status) => self.others.lock().expect("no panic").push(status.to_string()),
            }
        }
    }

    fn acked(&self) -> usize {
        self.acked.lock().expect("no panic").len()
    }
}

/// Sends requests from `senders` clients until `wanted` more are acknowledged. Returns the largest growth of each node,
/// in bytes.
async fn load(cluster: &Cluster, state: &Arc<SenderState>, leader: &str, senders: usize, wanted: usize) -> Vec<u64> {
    let before: Vec<u64> = cluster.nodes.iter().filter_map(|node| resident_bytes(node.pid().unwrap())).collect();
    let mut most = before.clone();
    let mut running = JoinSet::new();
    for _ in 0..senders {
        // One connection each, as separate clients have.
        let node = LogClient::connect(format!("http://{leader}")).await.expect("it listens");
        running.spawn(state.clone().send(node));
    }
    let wanted = state.acked() + wanted;
    let mut looks = 0;
    while state.acked() < wanted || looks < 20 {
        sleep(Duration::from_millis(50)).await;
        looks += 1;
        assert!(looks < 3600, "{} of {wanted} in three minutes\n{}", state.acked(), cluster.logs());
        let now = cluster.nodes.iter().filter_map(|node| resident_bytes(node.pid().unwrap()));
        most.iter_mut().zip(now).for_each(|(most, now)| *most = (*most).max(now));
    }
    state.stop.store(true, Ordering::Relaxed);
    while let Some(ended) = running.join_next().await {
        ended.expect("no panic");
    }
    state.stop.store(false, Ordering::Relaxed);
    most.iter().zip(before).map(|(most, before)| most.saturating_sub(before)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn overload_is_refused_as_busy_with_bounded_memory() {
    let mut cluster = Cluster::start();
    cluster.create_topic(1).await;
    let leader = cluster.leaders(1).await[0];
    let address = cluster.grpc()[leader as usize - 1].clone();
    let state = Arc::new(SenderState::default());
    // Warm up first, so that memory that a node allocates only once does not count as growth.
    load(&cluster, &state, &address, 4, 20).await;
    let before = (state.acked(), state.busy.load(Ordering::Relaxed));

    let grown = load(&cluster, &state, &address, SENDERS, 100).await;
    let busy = state.busy.load(Ordering::Relaxed) - before.1;
    let acked = state.acked() - before.0;
    println!("{acked} requests acknowledged, {busy} refused as busy; grown by {grown:?} bytes");
    assert!(busy > acked as u64, "no overload: {acked} acknowledged, {busy} refused\n{}", cluster.logs());
    assert!(grown.iter().all(|grown| *grown < GROWTH), "nodes have grown by {grown:?} bytes");
    let others = std::mem::take(&mut *state.others.lock().expect("no panic"));
    assert!(others.len() < acked / 10, "refused for other reasons: {others:?}");

    // After the overload, appends are accepted again.
    let client = cluster.client().await;
    client
        .append(TOPIC, Some(0), vec![corduroy_client::NewRecord::new("at rest")])
        .await
        .expect("nothing is in flight");
    let acked = std::mem::take(&mut *state.acked.lock().expect("no panic"));
    let options = ReadOptions { max_records: Some(RECORDS as u32), ..ReadOptions::default() };
    for (number, offset) in &acked {
        let records = client.read(TOPIC, 0, *offset, &options).await.expect("the nodes run").records;
        let expected = format!("{number:0>BYTES$}");
        assert_eq!(records.len(), RECORDS, "of request {number}");
        assert!(records.iter().all(|record| record.value == expected.as_bytes()), "unexpected records at {offset}");
    }
    cluster.shut_down();
}

/// A node in this process, whose only thread for clients the test can block.
struct BlockableNode {
    block: oneshot::Sender<()>,
    release: mpsc::Sender<()>,
    node: JoinHandle<()>,
}

impl BlockableNode {
    fn start(cluster: &Cluster, node: &NodeProcess) -> Self {
        let flags = Flags {
            node_id: Some(node.id),
            data: Some(node.data.clone()),
            insecure_dev: Some(true),
            ..Flags::default()
        };
        let file = Some(cluster.dir().join("cluster.toml"));
        let config =
            NodeConfig::load(&ConfigSources { file, flags, ..ConfigSources::default() }).expect("a configuration");
        let (block, blocked) = oneshot::channel();
        let (release, released) = mpsc::channel();
        let node = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let node = Node::builder().config(config).start().await.expect("a node");
                blocked.await.expect("the test goes on");
                released.recv().expect("the test goes on");
                node.shutdown().await;
            });
        });
        BlockableNode { block, release, node }
    }
}

/// Topic, partition, the leader as it reports itself, and its term.
type Leader = (String, u32, Option<u64>, u64);

/// A thousand concurrent requests must not delay a leader's heartbeats until another node is elected.
#[tokio::test(flavor = "multi_thread")]
async fn leader_with_blocked_client_thread_keeps_leadership() {
    let mut cluster = Cluster::configured();
    let blockable = BlockableNode::start(&cluster, &cluster.nodes[0]);
    let http = cluster.nodes[0].ports.http;
    cluster.nodes[1..].iter_mut().for_each(crate::harness::AssertNode::start);
    cluster.nodes[1..].iter_mut().for_each(crate::harness::AssertNode::wait_ready);
    wait_ready(http);
    cluster.create_topic(3).await;
    let other = format!("127.0.0.1:{}", cluster.nodes[1].ports.admin);
    let admin = Admin::new([other], Duration::from_secs(15)).expect("an address of this machine");
    let leads = async || {
        let partitions = admin.cluster().await.expect("node 2 runs").partitions.into_iter();
        partitions.map(|found| (found.topic, found.partition, found.leader, found.term)).collect::<Vec<Leader>>()
    };
    let leads_any = async || {
        let before = leads().await;
        let is_leader = before.iter().any(|(topic, _, leader, _)| topic == TOPIC && *leader == Some(1));
        if is_leader { Ok(before) } else { Err(format!("{before:?}")) }
    };
    let before = cluster.wait_until("node 1 to lead a partition", leads_any).await;

    // Several times as long as followers wait for a heartbeat before an election.
    let silence = Duration::from_secs(2);
    blockable.block.send(()).expect("the node runs");
    wait_until("the client thread of node 1 to be blocked", || {
        if answers_within(http, "/livez", silence) { Err("it answers".into()) } else { Ok(()) }
    });

    // Node 1 cannot report that it leads, so compare the terms that the other nodes follow.
    let terms =
        |leads: &[Leader]| leads.iter().map(|(topic, partition, _, term)| (topic.clone(), *partition, *term)).collect();
    let (then, now): (Vec<_>, Vec<_>) = (terms(&before), terms(&leads().await));
    assert_eq!(now, then, "another leader was elected");

    blockable.release.send(()).expect("the node runs");
    blockable.node.join().expect("the node has stopped");
}
