//! The client library with real nodes that are killed: no record is lost, duplicated or reordered, and an idle consumer
//! uses no memory of the nodes.
use crate::harness::{AssertNode as _, Cluster, NodeProcess, TEST_TIMEOUT, TOPIC, http_get, resident_bytes};
use corduroy_client::{Client, Error, NewRecord, ReadOptions, Record};
use corduroy_proto::v1::{self, log_client::LogClient};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::{Instant, sleep},
};

/// Waits until a condition holds, at most for the timeout of the tests.
async fn until(what: &str, cluster: &Cluster, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !done() {
        assert!(Instant::now() < deadline, "waited {TEST_TIMEOUT:?} for {what}\n{}", cluster.logs());
        sleep(Duration::from_millis(5)).await;
    }
}

/// The values of all records of a partition, in order of offset.
async fn read_back(client: &Client, partition: u32) -> Vec<String> {
    let mut values = Vec::new();
    loop {
        let from = values.len() as u64;
        let page = client.read(TOPIC, partition, from, &ReadOptions::default()).await.expect("the nodes run");
        if page.records.is_empty() {
            return values;
        }
        assert_eq!(page.records[0].offset, from);
        values.extend(page.records.iter().map(text));
    }
}

fn text(record: &Record) -> String {
    String::from_utf8_lossy(&record.value).into_owned()
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

/// Sends numbered records to partition 0 until `stop` is set, without waiting for acknowledgements. The task returns
/// the results of all records: offsets or errors.
fn produce(client: &Client, stop: Arc<AtomicBool>, acked: Arc<AtomicU64>) -> JoinHandle<Vec<Result<u64, Error>>> {
    let producer = client.producer(TOPIC).partition(0).build();
    let (deliveries, mut answers) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        for number in 0_u64.. {
            let delivery = producer.send(NewRecord::new(number.to_string())).await.expect("the record is valid");
            deliveries.send(delivery).expect("the receiver exists");
            if stop.load(Ordering::Relaxed) {
                return;
            }
            if number % 8 == 0 {
                sleep(Duration::from_millis(1)).await;
            }
        }
    });
    tokio::spawn(async move {
        let mut offsets = Vec::new();
        while let Some(delivery) = answers.recv().await {
            let answer = delivery.await.map(|ack| ack.first_offset);
            acked.fetch_add(u64::from(answer.is_ok()), Ordering::Relaxed);
            offsets.push(answer);
        }
        offsets
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn producer_appends_once_and_in_order_despite_leader_kills() {
    let mut cluster = Cluster::start();
    cluster.create_topic(1).await;
    let client = cluster.client_with_timeout(TEST_TIMEOUT).await;
    let stop = Arc::new(AtomicBool::new(false));
    let acked = Arc::new(AtomicU64::new(0));
    let answers = produce(&client, stop.clone(), acked.clone());
    for _ in 0..3 {
        let before = acked.load(Ordering::Relaxed);
        until("acknowledgements", &cluster, || acked.load(Ordering::Relaxed) > before + 500).await;
        let leader = cluster.leaders(1).await[0];
        cluster.node(leader).kill();
        let before = acked.load(Ordering::Relaxed);
        until("acknowledgements of another leader", &cluster, || acked.load(Ordering::Relaxed) > before + 500).await;
        assert_ne!(cluster.leaders_without(1, leader).await[0], leader);
        cluster.node(leader).start();
        cluster.node(leader).wait_ready();
    }
    stop.store(true, Ordering::Relaxed);
    let answers = answers.await.expect("no panic");
    for (number, answer) in (0_u64..).zip(&answers) {
        assert_eq!(answer, &Ok(number), "a kill must not make the result unknown\n{}", cluster.logs());
    }
    assert!(read_back(&client, 0).await == numbers(answers.len()), "the log differs from the sent records");
    cluster.shut_down();
}

/// The records that a consumer has received, by partition.
type ReceivedRecords = Arc<Mutex<BTreeMap<u32, Vec<Record>>>>;

/// A consumer with a cursor, which runs in a task until [`ConsumerTask::close`].
struct ConsumerTask {
    received: ReceivedRecords,
    close: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl ConsumerTask {
    async fn start(client: &Client) -> Self {
        let mut consumer = client.consumer(TOPIC).cursor("mailer").open().await.expect("the nodes run");
        let (received, (close, mut closing)) = (ReceivedRecords::default(), oneshot::channel());
        let into = received.clone();
        let task = tokio::spawn(async move {
            loop {
                let next = tokio::select! {
                    next = consumer.next() => next.expect("a consumer does not end"),
                    _ = &mut closing => break,
                };
                match next {
                    Ok(some) => into.lock().expect("no panic").entry(some.partition).or_default().extend(some.records),
                    Err(error) => assert!(error.is_retryable(), "a consumer failed for good: {error}"),
                }
            }
            consumer.close().await.expect("the nodes run");
        });
        ConsumerTask { received, close, task }
    }

    /// Number of received records.
    fn count(&self) -> usize {
        self.received.lock().expect("no panic").values().map(Vec::len).sum()
    }

    /// Stops the task, and returns the received records.
    async fn close(self) -> BTreeMap<u32, Vec<Record>> {
        self.close.send(()).expect("the task runs");
        self.task.await.expect("no panic");
        std::mem::take(&mut self.received.lock().expect("no panic"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_has_no_gap_or_repeat_after_kill_and_full_restart() {
    const TWO: u32 = 2;
    let mut cluster = Cluster::start();
    cluster.create_topic(TWO).await;
    let client = cluster.client_with_timeout(TEST_TIMEOUT).await;
    let producer = client.producer(TOPIC).keyless(corduroy_client::Keyless::RoundRobin).build();
    let append = async |count: usize| {
        for number in 0..count {
            producer.send(NewRecord::new(number.to_string())).await.expect("the record is valid");
        }
        producer.flush().await;
    };
    let consumer = ConsumerTask::start(&client).await;
    append(1_000).await;
    until("the first records", &cluster, || consumer.count() == 1_000).await;

    let leader = cluster.leaders(TWO).await[0];
    cluster.node(leader).kill();
    append(1_000).await;
    until("records of another leader", &cluster, || consumer.count() == 2_000).await;
    cluster.node(leader).start();
    cluster.node(leader).wait_ready();

    cluster.shut_down();
    assert!(cluster.nodes.iter().all(|node| !node.is_running()));
    cluster.start_all();
    append(1_000).await;
    until("records after a restart of all", &cluster, || consumer.count() >= 3_000).await;
    let received = consumer.close().await;
    for (partition, records) in &received {
        let offsets: Vec<u64> = records.iter().map(|record| record.offset).collect();
        assert_eq!(offsets, (0..records.len() as u64).collect::<Vec<u64>>(), "a gap or a repeat");
        let values: Vec<String> = records.iter().map(text).collect();
        assert!(values == read_back(&client, *partition).await, "partition {partition} has other records");
    }
    assert_eq!(received.len(), 2);

    // After another restart of the cluster, the next consumer continues behind the cursor.
    cluster.shut_down();
    cluster.start_all();
    let next = ConsumerTask::start(&client).await;
    append(100).await;
    until("records behind the cursor", &cluster, || next.count() >= 100).await;
    let more = next.close().await;
    assert_eq!(more.values().map(Vec::len).sum::<usize>(), 100);
    for (partition, records) in more {
        assert_eq!(records[0].offset, received[&partition].len() as u64);
    }
    cluster.shut_down();
}

/// Bytes that all nodes together have sent to readers, as in their metrics.
fn sent_to_readers(cluster: &Cluster) -> u64 {
    let of = |node: &NodeProcess| {
        let (_, metrics) = http_get(node.ports.http, "/metrics").expect("it runs");
        let line = metrics.lines().find(|line| line.starts_with("corduroy_read_bytes_total"));
        line.and_then(|line| line.split(' ').next_back()?.parse::<f64>().ok()).map_or(0, |bytes| bytes as u64)
    };
    cluster.nodes.iter().map(of).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_consumer_costs_little_memory_and_reads_everything_later() {
    const RECORDS: usize = 1_000;
    const BYTES: usize = 60_000;
    let mut cluster = Cluster::start();
    cluster.create_topic(1).await;
    let client = cluster.client_with_timeout(TEST_TIMEOUT).await;
    let producer = client.producer(TOPIC).partition(0).build();
    for number in 0..RECORDS {
        producer.send(NewRecord::new(format!("{number:0>BYTES$}"))).await.expect("the record is valid");
    }
    producer.flush().await;
    // A replica that is still catching up would grow for that reason.
    let have_all = async || match cluster.end_offsets().await {
        Ok(ends) if ends.iter().all(|(_, _, end)| *end == RECORDS as u64) => Ok(()),
        ends => Err(format!("{ends:?}")),
    };
    cluster.wait_until("all replicas to have all records", have_all).await;

    let before: Vec<_> = cluster.nodes.iter().map(|node| resident_bytes(node.pid().unwrap())).collect();
    let sent_before = sent_to_readers(&cluster);
    let mut consumer = client.consumer(TOPIC).credit(256 << 10).open().await.expect("the nodes run");
    let mut received = consumer.next().await.expect("it does not end").expect("records").records;
    sleep(Duration::from_secs(1)).await;
    let sent = sent_to_readers(&cluster) - sent_before;
    assert!(sent > 0 && sent < 4 << 20, "{sent} bytes of {} were sent to an idle reader", RECORDS * BYTES);
    for (node, before) in cluster.nodes.iter().zip(before) {
        let now = resident_bytes(node.pid().unwrap());
        let grown = now.zip(before).map(|(now, before)| now.saturating_sub(before));
        assert!(grown.is_none_or(|grown| grown < 48 << 20), "node {} has grown by {grown:?} bytes", node.id);
    }
    while received.len() < RECORDS {
        received.extend(consumer.next().await.expect("it does not end").expect("records").records);
    }
    for (number, record) in received.iter().enumerate() {
        assert_eq!((record.offset, record.value.len()), (number as u64, BYTES));
        assert_eq!(text(record).trim_start_matches('0'), if number == 0 { String::new() } else { number.to_string() });
    }
    largest_page_fits_the_default_limit_of_clients(&cluster, BYTES).await;
    cluster.shut_down();
}

/// Clients in other languages refuse messages above 4 MiB by default. So does this one. `bytes`: size of each record.
async fn largest_page_fits_the_default_limit_of_clients(cluster: &Cluster, bytes: usize) {
    let mut node = LogClient::connect(format!("http://{}", cluster.grpc()[0])).await.expect("the node listens");
    let request = v1::ReadRequest { topic: TOPIC.into(), max_bytes: Some(u64::MAX), ..v1::ReadRequest::default() };
    let page = node.read(request).await.expect("the response is not too large").into_inner();
    assert_eq!(page.records.len(), (4 << 20) / bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_the_map_never_says_that_a_topic_does_not_exist() {
    let mut cluster = Cluster::configured();
    cluster.node(1).start();
    cluster.node(1).wait_open();
    let ports = cluster.nodes[0].ports;
    let mut log = LogClient::connect(format!("http://127.0.0.1:{}", ports.grpc)).await.unwrap();
    let mut admin = v1::admin_client::AdminClient::connect(format!("http://127.0.0.1:{}", ports.admin)).await.unwrap();
    let topic = || TOPIC.to_owned();
    let append = |record| v1::AppendRequest { topic: topic(), records: vec![record], ..Default::default() };
    let refusals = [
        log.metadata(v1::MetadataRequest { topic: topic() }).await.err(),
        log.append(append(NewRecord::new("a"))).await.err(),
        log.append(append(NewRecord::new("a").with_key("a"))).await.err(),
        log.read(v1::ReadRequest { topic: topic(), ..Default::default() }).await.err(),
        log.offsets(v1::OffsetsRequest { topic: topic(), ..Default::default() }).await.err(),
        log.list_cursors(v1::ListCursorsRequest { topic: topic(), ..Default::default() }).await.err(),
        admin.list_topics(v1::ListTopicsRequest {}).await.err(),
        admin.describe_topic(v1::DescribeTopicRequest { name: topic() }).await.err(),
        admin.alter_topic(v1::AlterTopicRequest { name: topic(), replication: 1, ..Default::default() }).await.err(),
        admin.delete_topic(v1::DeleteTopicRequest { name: topic(), force: false }).await.err(),
    ];
    assert_eq!(refusals.map(|status| status.map(|status| status.code())), [Some(tonic::Code::Unavailable); 10]);
    for path in [format!("/_corduroy/streams/{TOPIC}"), format!("/_corduroy/topics/{TOPIC}/partitions/0/records")] {
        assert_eq!(http_get(ports.http, &path).unwrap().0, 503, "{path}");
    }
}
