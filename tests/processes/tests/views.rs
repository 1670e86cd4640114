//! Views on three real nodes under load. The nodes are killed and lose their power; their view stores are corrupted,
//! deleted and replaced by older copies. Lookups by key and by time are never wrong, and in the end match the log.
use crate::harness::{
    AssertNode as _, Cluster, FileSystem, LoopDisk, TEST_TIMEOUT, TOPIC, http_get,
    stores::{copy, corrupt, rebuilds, store},
    wait_until,
};
use corduroy_client::{Client, Error, NewRecord, ReadOptions, Record};
use corduroy_proto::v1;
use std::{
    collections::BTreeMap,
    fs,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};
use tokio::task::JoinHandle;

/// Number of different record keys.
const KEYS: u64 = 40;
/// Reasons to rebuild a view: values of a label of `corduroy_view_rebuilds_total`.
const REASONS: [&str; 11] = [
    "missing",
    "unopenable",
    "version",
    "damaged",
    "failed",
    "panicked",
    "ahead_of_log",
    "ahead_of_applied",
    "other_log",
    "behind_purge",
    "oversized",
];

/// Acknowledged records.
#[derive(Default)]
struct Acknowledged {
    /// Offsets by key.
    of_key: BTreeMap<u64, Vec<u64>>,
    /// Number of records.
    count: u64,
}

/// A cluster with one client that appends, and one client per node that looks records up.
struct Load {
    cluster: Cluster,
    acknowledged: Arc<Mutex<Acknowledged>>,
    /// Number of answered lookups, by node.
    lookups: Vec<Arc<AtomicU64>>,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

fn key(number: u64) -> Vec<u8> {
    format!("customer-{number}").into_bytes()
}

/// Whether the error means that a node could not answer. A node that has just started may not know the topic yet.
fn is_unavailable(error: &Error) -> bool {
    error.is_retryable() || matches!(error, Error::Lost(_) | Error::UnknownOutcome(_) | Error::UnknownTopic(_))
}

/// Options to read at one node only.
fn node_of(address: &str) -> ReadOptions {
    ReadOptions { node: Some(address.to_owned()), ..ReadOptions::default() }
}

impl Load {
    async fn start(mut cluster: Cluster) -> Self {
        cluster.start_all();
        let request = v1::CreateTopicRequest {
            name: TOPIC.into(),
            partitions: 1,
            replication: Some(3),
            key_index: true,
            ..v1::CreateTopicRequest::default()
        };
        let admin = format!("http://127.0.0.1:{}", cluster.nodes[0].ports.admin);
        let mut admin = v1::admin_client::AdminClient::connect(admin).await.expect("it answers");
        admin.create_topic(request).await.expect("it is created");
        cluster.leaders(1).await;
        let mut load = Load {
            acknowledged: Arc::default(),
            lookups: Vec::new(),
            stop: Arc::default(),
            tasks: Vec::new(),
            cluster,
        };
        load.tasks.push(tokio::spawn(append(
            load.cluster.client().await,
            load.acknowledged.clone(),
            load.stop.clone(),
        )));
        for address in load.cluster.grpc() {
            let client = load.cluster.client().await;
            let (acknowledged, stop) = (load.acknowledged.clone(), load.stop.clone());
            let lookups = Arc::new(AtomicU64::new(0));
            load.lookups.push(lookups.clone());
            load.tasks.push(tokio::spawn(look_up(client, address, acknowledged, lookups, stop)));
        }
        load.progress().await;
        load
    }

    /// Waits for 200 more acknowledged records, and for 10 more lookups at each node.
    async fn progress(&self) {
        let state = || {
            let lookups = self.lookups.iter().map(|lookups| lookups.load(Relaxed)).collect::<Vec<u64>>();
            (self.acknowledged.lock().expect("no task panicked").count, lookups)
        };
        let before = state();
        let deadline = Instant::now() + TEST_TIMEOUT;
        let is_enough = |(records, lookups): (u64, Vec<u64>)| {
            records >= before.0 + 200 && lookups.iter().zip(&before.1).all(|(now, before)| *now >= before + 10)
        };
        while !is_enough(state()) {
            assert!(Instant::now() < deadline, "{before:?}, now {:?}\n{}", state(), self.cluster.logs());
            assert!(self.tasks.iter().all(|task| !task.is_finished()), "a client has found a wrong result");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Number of rebuilds of the view at a node for this reason, since the node was started.
    fn rebuilds(&self, id: u64, reason: &str) -> u64 {
        rebuilds(self.cluster.nodes[id as usize - 1].ports.http, id, "topics", reason)
    }

    /// Prints how often each node has rebuilt its view since it was started, and why.
    fn report(&self, after: &str) {
        for id in 1..=3 {
            let rebuilt: Vec<String> = REASONS
                .iter()
                .map(|reason| (reason, self.rebuilds(id, reason)))
                .filter(|(_, times)| *times > 0)
                .map(|(reason, times)| format!("{times} {reason}"))
                .collect();
            println!("after {after}: node {id} has rebuilt its view: {rebuilt:?}");
        }
    }

    /// Stops the load, and asserts that lookups by key and by time at every node match the log.
    async fn judge(self) {
        self.progress().await;
        self.stop.store(true, Relaxed);
        for task in self.tasks {
            task.await.expect("no client has found a wrong result");
        }
        let client = self.cluster.client().await;
        for address in self.cluster.grpc() {
            let all = read_all(&client, &address).await;
            let acknowledged = self.acknowledged.lock().expect("no task panicked").of_key.clone();
            for number in 0..KEYS {
                let expected: Vec<u64> = all
                    .iter()
                    .filter(|record| record.key.as_deref() == Some(&key(number)))
                    .map(|record| record.offset)
                    .collect();
                let found = of_key(&client, &address, number).await.expect("a node that is ready answers");
                assert_eq!(found, expected, "customer {number} at {address}");
                let lost = acknowledged.get(&number).into_iter().flatten().find(|offset| !found.contains(offset));
                assert_eq!(lost, None, "customer {number} at {address}");
            }
            for record in all.iter().step_by(97) {
                let expected = all.iter().find(|other| other.time >= record.time).map(|other| other.offset);
                let found = client.offset_for_time(TOPIC, 0, record.time, &node_of(&address)).await;
                assert_eq!(
                    Some(found.expect("a node that is ready answers").offset),
                    expected,
                    "{:?} at {address}",
                    record.time
                );
            }
        }
    }
}

async fn append(client: Client, acknowledged: Arc<Mutex<Acknowledged>>, stop: Arc<AtomicBool>) {
    let mut next = 0_u64;
    while !stop.load(Relaxed) {
        let numbers: Vec<u64> = (next..next + 20).map(|number| number * 7 % KEYS).collect();
        next += 20;
        let records = numbers.iter().map(|number| NewRecord::new("x".repeat(100)).with_key(key(*number))).collect();
        match client.append(TOPIC, Some(0), records).await {
            Ok(ack) => {
                let mut acknowledged = acknowledged.lock().expect("no task panicked");
                for (offset, number) in (ack.first_offset..).zip(numbers) {
                    acknowledged.of_key.entry(number).or_default().push(offset);
                }
                acknowledged.count += 20;
            }
            Err(error) => assert!(is_unavailable(&error), "{error}"),
        }
        // Slow enough that the lookups, which read all records of a key, stay short.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Looks acknowledged records up at one node, and checks every answer. The node may fail to answer.
async fn look_up(
    client: Client,
    address: String,
    acknowledged: Arc<Mutex<Acknowledged>>,
    lookups: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) {
    let mut turn = 0_u64;
    while !stop.load(Relaxed) {
        turn += 1;
        let number = turn % KEYS;
        let before = acknowledged.lock().expect("no task panicked").of_key.get(&number).cloned().unwrap_or_default();
        match of_key(&client, &address, number).await {
            Ok(found) => {
                let lost = before.iter().find(|offset| !found.contains(offset));
                assert_eq!(lost, None, "customer {number} at {address}, in {found:?}");
                lookups.fetch_add(1, Relaxed);
            }
            Err(error) => assert!(is_unavailable(&error), "{error}"),
        }
        let time = (SystemTime::now() - Duration::from_millis(turn * 37 % 3000)).into();
        match client.offset_for_time(TOPIC, 0, time, &node_of(&address)).await {
            Ok(found) if found.offset < found.end => {
                let at = found.offset.saturating_sub(1);
                let Ok(page) = client.read(TOPIC, 0, at, &node_of(&address)).await else { continue };
                for record in page.records.iter().take(2) {
                    assert_eq!(record.time >= time, record.offset >= found.offset, "{time:?} at {address}: {found:?}");
                }
            }
            Ok(_) => {}
            Err(error) => assert!(is_unavailable(&error), "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Returns the offsets of a key's records. Panics if a record has another key, or if they are not in order.
async fn of_key(client: &Client, address: &str, number: u64) -> Result<Vec<u64>, Error> {
    let mut offsets = Vec::new();
    let mut next = 0;
    loop {
        let page = client.read_key(TOPIC, 0, &key(number), next, &node_of(address)).await?;
        for record in &page.records {
            assert_eq!(record.key.as_deref(), Some(&key(number)[..]), "{record:?}");
            assert!(record.offset >= next, "{record:?} is before offset {next}");
            next = record.offset + 1;
            offsets.push(record.offset);
        }
        next = page.next;
        if next >= page.end {
            return Ok(offsets);
        }
    }
}

async fn read_all(client: &Client, address: &str) -> Vec<Record> {
    let mut records: Vec<Record> = Vec::new();
    loop {
        let page =
            client.read(TOPIC, 0, records.len() as u64, &node_of(address)).await.expect("a node that is ready answers");
        if page.records.is_empty() {
            return records;
        }
        records.extend(page.records);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_deleted_corrupt_or_old_views_never_answer_wrongly() {
    let mut load = Load::start(Cluster::configured()).await;
    load.cluster.with_node_down(2, |views| fs::remove_dir_all(views).expect("the node is stopped"));
    load.progress().await;
    assert_eq!(load.rebuilds(2, "missing"), 1);

    let old = load.cluster.dir().join("an-older-copy");
    load.cluster.with_node_stopped(1, |views| copy(views, &old));
    load.progress().await;
    load.cluster.with_node_stopped(3, |views| corrupt(&store(views, "topics")));
    load.progress().await;
    let rebuilt: u64 =
        ["unopenable", "damaged", "failed", "panicked"].iter().map(|reason| load.rebuilds(3, reason)).sum();
    assert!(rebuilt >= 1, "{}", load.cluster.logs());

    // An older copy is valid: the view reads what it lacks from the log. So is the copy of another node, as long as the
    // log has all records that the copy has.
    load.cluster.kill_all();
    let [first, second, third] = [1, 2, 3].map(|id| load.cluster.node(id).data.join("views"));
    for (from, to) in [(&old, &first), (&second, &third)] {
        fs::remove_dir_all(to).expect("the node is stopped");
        copy(from, to);
    }
    load.cluster.start_all();
    load.progress().await;
    load.cluster.kill_all();
    load.cluster.start_all();
    load.judge().await;
}

/// A node starts and becomes ready even if its view store cannot be opened.
#[tokio::test(flavor = "multi_thread")]
async fn node_without_view_store_serves_reads_and_reports_the_reason() {
    let mut load = Load::start(Cluster::configured()).await;
    load.cluster.node(2).kill();
    let views = load.cluster.node(2).data.join("views");
    fs::remove_dir_all(&views).expect("the node is stopped");
    fs::write(&views, b"a file in its place").expect("it can be written");
    load.cluster.start_all();
    let port = load.cluster.node(2).ports.http;
    wait_until("node 2 to report the failing view", || {
        let (code, checks) = http_get(port, "/readyz?verbose").map_err(|error| error.to_string())?;
        let is_reported = checks.lines().find(|line| line.contains("view topics: failing")).is_some();
        if code == 200 && is_reported { Ok(()) } else { Err(format!("{code} {checks}")) }
    });
    let client = load.cluster.client().await;
    // The client repeats a failed lookup until its timeout.
    let impatient = load.cluster.client_with_timeout(Duration::from_secs(2)).await;
    let address = load.cluster.grpc()[1].clone();
    let stale = ReadOptions { consistency: corduroy_client::Consistency::Stale, ..node_of(&address) };
    assert!(!client.read(TOPIC, 0, 0, &stale).await.expect("reads by offset need no view").records.is_empty());
    let refused = async || {
        let error = impatient.read_key(TOPIC, 0, &key(1), 0, &stale).await.expect_err("it has no view").to_string();
        // On a busy machine the last attempt may get no answer.
        if error.contains("view \"topics\" is failing and has 0 of the ") { Ok(()) } else { Err(error) }
    };
    load.cluster.wait_until("the reason for a failed lookup", refused).await;
    fs::remove_file(&views).expect("it is there");
    wait_until("node 2 to have built its view", || {
        let (_, checks) = http_get(port, "/readyz?verbose").map_err(|error| error.to_string())?;
        if checks.contains("view topics: following") { Ok(()) } else { Err(checks) }
    });
    load.judge().await;
}

async fn power_cuts(kind: FileSystem) {
    let mut disks: Vec<LoopDisk> = (0..3).map(|_| LoopDisk::new(kind).expect("root can mount a disk")).collect();
    let mut cluster = Cluster::configured();
    for (node, disk) in cluster.nodes.iter_mut().zip(&disks) {
        node.data = disk.path().join("data");
    }
    let mut load = Load::start(cluster).await;
    for ids in [&[2][..], &[1, 2, 3], &[3]] {
        for &id in ids {
            assert!(load.cluster.node(id).pause());
        }
        ids.iter().for_each(|&id| disks[id as usize - 1].cut_power().expect("xfs_io shuts the disk down"));
        for &id in ids {
            load.cluster.node(id).kill();
            disks[id as usize - 1].power_on().expect("the process has ended");
        }
        load.cluster.start_all();
        load.progress().await;
        load.report(&format!("a power cut of {ids:?} on {kind:?}"));
    }
    load.judge().await;
    drop(disks);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, loop devices, e2fsprogs and xfsprogs"]
async fn views_never_answer_wrongly_after_power_cuts_on_ext4() {
    power_cuts(FileSystem::Ext4).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, loop devices, e2fsprogs and xfsprogs"]
async fn views_never_answer_wrongly_after_power_cuts_on_xfs() {
    power_cuts(FileSystem::Xfs).await;
}
