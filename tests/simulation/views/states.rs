//! The view of states: lookups must match the state of the machine, even after damage to the view.
use super::{property::Random, *};
use corduroy_log::{
    CommittedEntry, ContentError, LogError, Machine, MachineFactory, MachineImage, ServiceFault, Table, testing::rounds,
};
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU64, Ordering},
};

const CLASSES: u64 = 5;

/// The last value of each key, as the state of a machine.
#[derive(Default)]
struct Latest {
    values: Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
    /// Number of calls of [`IndexedState::changed_keys`], one per batch of the log.
    calls: Arc<AtomicU64>,
}

impl Latest {
    fn take(&self, records: Vec<Record>) {
        let mut values = self.values.lock().unwrap();
        for record in records {
            let key = record.key.unwrap_or_default().to_vec();
            match &record.value[..] {
                b"gone" => values.remove(&key),
                value => values.insert(key, value.to_vec()),
            };
        }
    }

    /// The index keys of a key: the first character of its value, and the length of its value.
    fn indexed_key(key: &[u8], value: &[u8]) -> IndexedKey {
        assert_ne!(value, b"poison", "this state panics at this value");
        let class = [b'c', value[0], 0];
        let length = [b'l', u8::try_from(value.len()).unwrap(), 0];
        (key.to_vec(), vec![class.to_vec(), length.to_vec()])
    }
}

impl IndexedState for Latest {
    fn version(&self) -> u32 {
        1
    }

    fn bytes(&self) -> u64 {
        self.values.lock().unwrap().iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    fn changed_keys(&self, input: &ViewInput<'_>) -> Vec<Vec<u8>> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        input.keys().map(|(_, key)| key.to_vec()).collect()
    }

    fn index_keys(&self, keys: Vec<Vec<u8>>) -> Vec<IndexedKey> {
        let values = self.values.lock().unwrap().clone();
        let indexed_key =
            |key: Vec<u8>| values.get(&key).map(|value| Latest::indexed_key(&key, value)).unwrap_or((key, Vec::new()));
        keys.into_iter().map(indexed_key).collect()
    }

    fn walk(&self, after: Option<&[u8]>, limit: usize) -> Vec<IndexedKey> {
        let values = self.values.lock().unwrap().clone();
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let behind = values.range::<[u8], _>((from, Bound::Unbounded)).take(limit);
        behind.map(|(key, value)| Latest::indexed_key(key, value)).collect()
    }
}

struct StateApplier(Arc<Latest>);

impl Machine for StateApplier {
    fn apply(&mut self, entry: CommittedEntry<'_>) -> Result<(), ServiceFault> {
        self.0.take(entry.batch.decode(entry.base).unwrap());
        Ok(())
    }

    fn freeze(&mut self) -> MachineImage {
        let values = self.0.values.lock().unwrap().clone();
        MachineImage::in_memory(move || {
            let line = |(key, value): (&Vec<u8>, &Vec<u8>)| [&key[..], b"=", value, b"\n"].concat();
            values.iter().flat_map(line).collect()
        })
    }

    fn check(&self, _state: &[u8], _: Option<&Table>) -> Result<(), ContentError> {
        Ok(())
    }

    fn install(&mut self, state: &[u8], _: Option<Table>) -> Result<(), ContentError> {
        let pairs = state.split(|byte| *byte == b'\n').filter_map(|line| {
            let at = line.iter().position(|byte| *byte == b'=')?;
            Some((line[..at].to_vec(), line[at + 1..].to_vec()))
        });
        *self.0.values.lock().unwrap() = pairs.collect();
        Ok(())
    }

    fn indexed_state(&self) -> Option<Arc<dyn IndexedState>> {
        Some(self.0.clone())
    }
}

/// A cluster whose topic has the machine, and the counter [`Latest::calls`].
async fn cluster(sim: &Sim, nodes: u64) -> (SimCluster, Arc<AtomicU64>) {
    let calls = Arc::new(AtomicU64::new(0));
    let counter = calls.clone();
    let adjust = move |config: &mut Config| {
        set_small_limits(config);
        config.timing.checkpoint_interval = Duration::from_secs(1);
        let calls = counter.clone();
        config.machines = MachineFactory::new(move |topic, _| {
            let latest = Latest { calls: calls.clone(), ..Latest::default() };
            (topic == TOPIC).then(|| Box::new(StateApplier(Arc::new(latest))) as _)
        });
    };
    let cluster = SimCluster::with_config(sim, nodes, adjust);
    cluster.start().await;
    cluster.create_topic(NewTopic::new(TOPIC, 1)).await.unwrap();
    cluster.ready().await;
    (cluster, calls)
}

async fn put(cluster: &SimCluster, keys: std::ops::Range<u64>, value: impl Fn(u64) -> String) {
    let records: Vec<_> = keys.map(|key| NewRecord::new(value(key)).with_key(format!("key-{key:05}"))).collect();
    for batch in records.chunks(100) {
        cluster.append(TOPIC, 0, batch.to_vec()).await.unwrap();
    }
}

/// Compares lookups of every index key with the log, with different page sizes.
async fn check_lookups(partition: &Partition) {
    let model = Latest::default();
    model.take(records(partition, Consistency::Linearizable).await);
    let values = model.values.lock().unwrap().clone();
    let mut expected: BTreeMap<Vec<u8>, Vec<Vec<u8>>> = BTreeMap::new();
    for class in 0..CLASSES {
        expected.insert(vec![b'c', class.to_string().as_bytes()[0], 0], Vec::new());
    }
    for (key, value) in &values {
        for index_key in Latest::indexed_key(key, value).1 {
            expected.entry(index_key).or_default().push(key.clone());
        }
    }
    for (turn, (index_key, keys)) in (0..).zip(expected) {
        let mut found = Vec::new();
        let mut after = Vec::new();
        let limit = [1, 7, 1000][turn % 3];
        loop {
            let page = partition.find(&index_key, &after, limit, Consistency::Linearizable).await.unwrap();
            let Some(last) = page.last() else { break };
            after.clone_from(last);
            found.extend(page);
        }
        assert_eq!(found, keys, "at {index_key:?}");
    }
}

/// Everything the view of states has for the partition.
async fn contents(partition: &Partition) -> Vec<Pair> {
    let read = |reader: &ViewReader<'_>| {
        let all = (Bound::Unbounded, Bound::Unbounded);
        let trees = ["places", "keys"].iter();
        let pairs: Result<Vec<_>, _> =
            trees.map(|tree| reader.range(tree, all, Direction::Ascending, usize::MAX)).collect();
        Ok(pairs?.concat())
    };
    partition.read_view("states", Consistency::Linearizable, read).await.unwrap()
}

fn status_of(log: &Log) -> ViewStatus {
    log.views().into_iter().find(|view| view.name == "states").expect("the view exists")
}

async fn restart(cluster: &SimCluster, node: u64) {
    cluster.restart(node).await.unwrap();
    cluster.ready().await;
}

fn script(seed: u64) -> (u64, u64) {
    let sim = Sim::seed(seed);
    let mut random = Random(seed ^ 0x57a7e);
    sim.run(async {
        let nodes = if seed.is_multiple_of(3) { 3 } else { 1 };
        let (cluster, _) = cluster(&sim, nodes).await;
        let mut rebuilt = 0;
        let counted = |node| cluster.log(node).map_or(0, |log| status_of(&log).rebuilt());
        for turn in 0..8 + random.below(6) {
            let node = 1 + random.below(nodes);
            match random.below(9) {
                0..=3 => {
                    let (from, many) = (random.below(600), random.below(500));
                    let gone = random.below(4);
                    put(&cluster, from..from + many, |key| match (key + turn) % 4 {
                        class if class == gone => "gone".to_owned(),
                        class => format!("{class}{}", "x".repeat((key % 5) as usize)),
                    })
                    .await;
                }
                4 => sim.sleep(Duration::from_millis(random.below(8_000))).await,
                5 => {
                    rebuilt += counted(node);
                    cluster.kill(node);
                    sim.damage_views(node, ViewDamage::ALL[random.below(ViewDamage::ALL.len() as u64) as usize]);
                    restart(&cluster, node).await;
                }
                6 => {
                    rebuilt += counted(node);
                    cluster.kill(node);
                    restart(&cluster, node).await;
                }
                7 => {
                    rebuilt += counted(node);
                    cluster.power_cut(node);
                    restart(&cluster, node).await;
                }
                _ => {
                    sim.fail_view_operations(node, Some(20 + random.below(100)));
                    put(&cluster, 0..300, |key| format!("{}", (key + turn) % CLASSES)).await;
                    sim.sleep(Duration::from_millis(500)).await;
                    sim.fail_view_operations(node, None);
                }
            }
        }
        sim.sleep(Duration::from_secs(65)).await;
        for node in cluster.nodes() {
            rebuilt += counted(node);
            let read_all = async |log: Log, partition: Partition| {
                wait_until_following(&log).await;
                check_lookups(&partition).await;
                contents(&partition).await
            };
            let followed = on(&cluster, node, read_all).await;
            sim.protect_views(node, true);
            cluster.kill(node);
            sim.damage_views(node, ViewDamage::Removed);
            restart(&cluster, node).await;
            let fresh = on(&cluster, node, read_all).await;
            assert_eq!(followed, fresh, "seed {seed}: node {node}: the view differs from a fresh one");
        }
        let damaged = cluster.nodes().into_iter().flat_map(|node| sim.view_damages(node).into_values()).sum();
        (rebuilt, damaged)
    })
}

#[test]
fn state_view_equals_fresh_rebuild_after_any_faults() {
    let (mut rebuilt, mut damaged) = (0, 0);
    let seeds = u64::from(rounds(4, 40));
    for seed in 0..seeds {
        let (more, hits) = script(seed);
        rebuilt += more;
        damaged += hits;
    }
    println!("views were damaged {damaged} times, and rebuilt {rebuilt} times");
    assert!(rebuilt >= seeds / 2 && damaged >= seeds / 2, "{rebuilt} rebuilds, {damaged} times damaged");
}

#[test]
fn state_view_is_built_from_state_not_log() {
    let sim = Sim::seed(80);
    sim.run(async {
        let (cluster, calls) = cluster(&sim, 1).await;
        sim.protect_views(1, true);
        for round in 0..300 {
            put(&cluster, 0..1000, |key| format!("{}", (key + round) % CLASSES)).await;
        }
        // Wait for a checkpoint.
        sim.sleep(Duration::from_secs(5)).await;
        cluster.kill(1);
        assert!(sim.damage_views(1, ViewDamage::Removed) > 0);
        let before = calls.load(Ordering::Relaxed);
        assert!(before >= 3000, "only {before} batches were processed");
        restart(&cluster, 1).await;
        on(&cluster, 1, async |log, partition| {
            wait_until_following(&log).await;
            check_lookups(&partition).await;
            assert_eq!(status_of(&log).rebuilds, [(RebuildReason::Missing, 1)], "{}", status_of(&log));
        })
        .await;
        let taken = calls.load(Ordering::Relaxed) - before;
        assert!(taken < 100, "{taken} batches of the log were read again");
    });
}

#[test]
fn panicking_state_view_stops_alone() {
    let sim = Sim::seed(81);
    sim.run(async {
        let (cluster, _) = cluster(&sim, 1).await;
        put(&cluster, 0..10, |_| "1".into()).await;
        put(&cluster, 3..4, |_| "poison".into()).await;
        put(&cluster, 0..3, |_| "2".into()).await;
        on(&cluster, 1, async |log, partition| {
            let refused = partition.find(&[b'c', b'1', 0], b"", 10, Consistency::Linearizable).await.unwrap_err();
            let has_reason =
                matches!(&refused, LogError::Unavailable(why) if why.contains("this state panics at this value"));
            assert!(has_reason, "{refused}");
            assert!(status_of(&log).to_string().contains("order/0 is stuck"), "{}", status_of(&log));
            assert_eq!(partition.offset_at(Timestamp(u64::MAX), Consistency::Stale).await.unwrap().offset, 14);
        })
        .await;
        put(&cluster, 0..3, |_| "3".into()).await;
    });
}

#[test]
fn index_is_built_again_when_most_of_its_state_is_deleted() {
    let sim = Sim::seed(1);
    sim.run(async {
        let (cluster, _) = cluster(&sim, 1).await;
        put(&cluster, 0..1000, |key| format!("{:x<50}", key % CLASSES)).await;
        for (deleted, expected) in [(0..400, 0), (400..700, 1)] {
            sim.sleep(Duration::from_secs(1)).await;
            put(&cluster, deleted, |_| "gone".into()).await;
            sim.sleep(Duration::from_secs(61)).await;
            let rebuilds = cluster.log(1).unwrap().views().into_iter().flat_map(|view| view.rebuilds);
            assert_eq!(rebuilds.map(|(_, count)| count).sum::<u64>(), expected);
        }
        cluster.on(1, async |log| check_lookups(&log.partition(TOPIC, 0).unwrap()).await).await.unwrap();
    });
}
