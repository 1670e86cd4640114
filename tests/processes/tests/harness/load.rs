//! Clients that append to and read from every partition of the test topic until they are stopped.
use super::{Cluster, Recorder, TOPIC};
use corduroy_client::{Client, Consistency as Wanted, Delivery, ReadOptions};
use corduroy_tests::checker::{Consistency, Moment, SessionId};
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::task::JoinSet;

/// Number of appends that a pipelining producer keeps in flight.
const PIPELINE: usize = 16;
/// Pause between the requests of one client. The load only has to overlap with faults; throughput does not matter.
const PAUSE: Duration = Duration::from_millis(10);

/// The running clients. Each partition has two writers that wait for each response, a producer that pipelines its
/// appends, a linearizable reader, a stale reader and a subscriber.
pub struct Load {
    /// History of all appends and reads.
    pub recorder: Arc<Recorder>,
    partitions: u32,
    stop: Arc<AtomicBool>,
    clients: JoinSet<()>,
}

/// What each client task of the load gets.
#[derive(Clone)]
struct Context {
    client: Client,
    recorder: Arc<Recorder>,
    stop: Arc<AtomicBool>,
    session: SessionId,
    partition: u32,
}

impl Load {
    /// Starts all clients.
    pub async fn start(cluster: &Cluster, partitions: u32) -> Self {
        let recorder = Arc::new(Recorder::new(partitions));
        let stop = Arc::new(AtomicBool::new(true));
        let mut load = Load { recorder, partitions, stop, clients: JoinSet::new() };
        load.resume(cluster).await;
        load
    }

    /// Starts new clients after [`Load::stop`].
    pub async fn resume(&mut self, cluster: &Cluster) {
        assert!(self.stop.swap(false, Ordering::Relaxed), "the load is still running");
        let grpc = cluster.grpc();
        for partition in 0..self.partitions {
            // Two client objects per partition, so that each has to find a new leader itself.
            let writing = cluster.client().await;
            let reading = cluster.client().await;
            let with = |client: &Client| Context {
                client: client.clone(),
                recorder: self.recorder.clone(),
                stop: self.stop.clone(),
                session: self.recorder.session(),
                partition,
            };
            let node = grpc[partition as usize % grpc.len()].clone();
            let (writer, another, producer) = (with(&writing), with(&writing), with(&writing));
            let (reader, stale, subscriber) = (with(&reading), with(&reading), with(&reading));
            self.clients.spawn(write(writer));
            self.clients.spawn(write(another));
            self.clients.spawn(produce(producer));
            self.clients.spawn(read_linearizable(reader));
            self.clients.spawn(read_stale(stale, node));
            self.clients.spawn(subscribe(subscriber));
        }
    }

    /// Starts a client per partition that appends `count` records of about `bytes` bytes, one after the other.
    /// [`Load::stop`] waits until all are sent.
    pub async fn append_large(&mut self, cluster: &Cluster, count: u32, bytes: usize) {
        for partition in 0..self.partitions {
            let client = cluster.client().await;
            let recorder = self.recorder.clone();
            self.clients.spawn(async move {
                let session = recorder.session();
                for _ in 0..count {
                    let (record, sent) = recorder.record_of(session, bytes);
                    let start = recorder.now();
                    let answer = client.append(TOPIC, Some(partition), vec![record]).await;
                    recorder.add_append(session, &[sent], start, &answer);
                }
            });
        }
    }

    /// Waits until every partition has acknowledged `more` further records.
    pub async fn wait_acknowledged(&self, more: u64, cluster: &Cluster) {
        let before = self.recorder.acked();
        let acknowledged = async || {
            let now = self.recorder.acked();
            let enough = before.iter().zip(&now).all(|(before, now)| now - before >= more);
            if enough { Ok(()) } else { Err(format!("{now:?} after {before:?}")) }
        };
        cluster.wait_until(&format!("{more} more acknowledged records in each partition"), acknowledged).await;
    }

    /// Stops all clients after their current request.
    ///
    /// # Panics
    /// If a client task has panicked: each client asserts what it can check alone.
    pub async fn stop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            if let Err(error) = ended {
                std::panic::resume_unwind(error.into_panic());
            }
        }
    }
}

impl Context {
    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn now(&self) -> Moment {
        self.recorder.now()
    }
}

/// Appends batches of one to four records, and waits for the response to each batch.
async fn write(context: Context) {
    let Context { ref client, ref recorder, session, partition, .. } = context;
    let mut turn = 0;
    while context.is_running() {
        turn += 1;
        let (records, sent): (Vec<_>, Vec<_>) = (0..1 + turn % 4).map(|_| recorder.record(session)).unzip();
        let start = context.now();
        let answer = client.append(TOPIC, Some(partition), records).await;
        recorder.add_append(session, &sent, start, &answer);
        tokio::time::sleep(PAUSE).await;
    }
}

/// Keeps [`PIPELINE`] appends in flight. Offsets must increase in the order of sending, even after a failed append.
async fn produce(context: Context) {
    let Context { ref client, ref recorder, session, partition, .. } = context;
    let producer = client.producer(TOPIC).partition(partition).build();
    let mut in_flight = VecDeque::new();
    let mut last = None;
    while context.is_running() {
        let (record, sent) = recorder.record(session);
        let start = context.now();
        let delivery = producer.send(record).await.expect("the record is valid");
        in_flight.push_back((sent, start, delivery));
        if in_flight.len() >= PIPELINE {
            deliver(&context, &mut in_flight, &mut last).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
    while !in_flight.is_empty() {
        deliver(&context, &mut in_flight, &mut last).await;
    }
}

type InFlight = VecDeque<(super::recorder::SentRecord, Moment, Delivery)>;

/// Waits for the response to the oldest append in flight, and records it.
async fn deliver(context: &Context, in_flight: &mut InFlight, last: &mut Option<u64>) {
    let Some((sent, start, delivery)) = in_flight.pop_front() else { return };
    let answer = delivery.await;
    context.recorder.add_append(context.session, &[sent], start, &answer);
    if let Ok(ack) = &answer {
        assert!(
            last.is_none_or(|last| last < ack.first_offset),
            "a producer's records are out of order: offset {} after {last:?}",
            ack.first_offset
        );
        *last = Some(ack.first_offset);
    }
}

/// Reads the newest records with linearizable consistency: each read must see everything acknowledged before it.
async fn read_linearizable(context: Context) {
    let Context { ref client, ref recorder, session, partition, .. } = context;
    let options = ReadOptions { consistency: Wanted::Linearizable, max_records: Some(200), ..ReadOptions::default() };
    let mut from = 0;
    while context.is_running() {
        let start = context.now();
        if let Ok(page) = client.read(TOPIC, partition, from, &options).await {
            let first = page.records.first().map(|record| record.offset);
            assert!(first.is_none_or(|first| first == from), "a read from {from} began at {first:?}");
            recorder.add_read(session, partition, start, Consistency::Linearizable, &page.records, page.end_offset);
            // Start the next read 20 records earlier, so that consecutive reads overlap.
            from = page.end_offset.saturating_sub(20);
        }
        tokio::time::sleep(PAUSE * 3).await;
    }
}

/// Reads from one replica with stale consistency.
async fn read_stale(context: Context, node: String) {
    let Context { ref client, ref recorder, session, partition, .. } = context;
    let consistency = Wanted::Stale;
    let options = ReadOptions { consistency, max_records: Some(200), node: Some(node), ..ReadOptions::default() };
    let mut from = 0;
    while context.is_running() {
        let start = context.now();
        match client.read(TOPIC, partition, from, &options).await {
            Ok(page) => {
                recorder.add_read(session, partition, start, Consistency::Stale, &page.records, page.end_offset);
                from = page.end_offset.saturating_sub(20);
            }
            // The replica is down, or has restarted and not yet applied `from` again.
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
        tokio::time::sleep(PAUSE * 3).await;
    }
}

/// Subscribes to the partition from offset 0, during all faults. The history has all received records as one read, so
/// that the checker finds gaps and repetitions where the subscription moved to another node.
async fn subscribe(context: Context) {
    let Context { ref client, ref recorder, session, partition, .. } = context;
    let mut subscription = client.subscribe(TOPIC, partition, 0);
    let start = context.now();
    let mut received = Vec::new();
    while context.is_running() {
        match tokio::time::timeout(Duration::from_millis(200), subscription.next()).await {
            Ok(Ok(records)) => received.extend(records),
            // No node accepted a subscription for a while.
            Ok(Err(error)) => assert!(error.is_retryable(), "a subscription failed permanently: {error}"),
            Err(_nothing_new) => {}
        }
    }
    assert_eq!(subscription.next_offset(), received.len() as u64, "records of a subscription from 0 are dense");
    recorder.add_read(session, partition, start, Consistency::Stale, &received, subscription.next_offset());
}
