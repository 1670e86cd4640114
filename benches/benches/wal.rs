//! The write-ahead log on a real disk. Every append is synced.
//!
//! The files are in `CARGO_TARGET_TMPDIR`, below `target/`, so on the disk of the checkout.
#![allow(missing_docs, reason = "criterion's macros generate undocumented items")]

use bytes::Bytes;
use corduroy_benches::value;
use corduroy_log::{
    ClusterId, Env, Limits, LogId, PartitionId,
    wal::{EntryKind, PartitionLog, Wal, WalEntry, WalOptions},
    world::Halter,
};
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::{runtime::Runtime, sync::mpsc};

/// Number of partitions that share the log.
const PARTITIONS: u32 = 12;
/// Entries in flight per partition.
const IN_FLIGHT: u64 = 8;

/// A write-ahead log in a temporary directory.
struct WalFixture {
    wal: Wal,
    partitions: Vec<Partition>,
    _dir: TempDir,
}

/// The log of a partition, and the index of its next entry.
struct Partition {
    log: PartitionLog,
    next: u64,
}

impl WalFixture {
    fn new(runtime: &Runtime) -> Self {
        let _inside = runtime.enter();
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("cargo creates the directory");
        let limits = Limits::default();
        let options = WalOptions {
            dir: dir.path().to_owned(),
            cluster: ClusterId(*b"a bench's folder"),
            node: 1,
            segment_bytes: limits.segment_bytes,
            commit_bytes: limits.commit_bytes,
            hot_tail_bytes: limits.hot_tail_bytes,
            hot_tail_total_bytes: limits.hot_tail_total_bytes,
            index_cache_bytes: limits.index_cache_bytes,
            supply: None,
            halter: Halter::default(),
        };
        let wal = Wal::open(&Env::real().disk, options).expect("the directory is empty");
        let log = |number| wal.partition(PartitionId::new(1, number));
        let partitions = (0..PARTITIONS).map(|number| Partition { log: log(number), next: 0 }).collect();
        WalFixture { wal, partitions, _dir: dir }
    }

    /// Appends `count` entries with the same payload to the first `partitions` partitions, with `in_flight` entries in
    /// flight in each. Returns when all are durable.
    async fn append(&mut self, count: u64, partitions: usize, in_flight: u64, payload: &Bytes) {
        let crc = crc32c::crc32c(payload);
        let (done, mut acks) = mpsc::unbounded_channel();
        let mut start_append = |partition: usize| {
            let Partition { log, next } = &mut self.partitions[partition];
            let id = LogId { term: 1, index: *next };
            *next += 1;
            let entry = WalEntry { id, kind: EntryKind::Batch, payload: payload.clone(), crc };
            let done = done.clone();
            log.append(
                vec![entry],
                Box::new(move |durable| {
                    durable.expect("the disk works");
                    // The receiver lives until all entries are durable.
                    let _ = done.send(partition);
                }),
            );
        };
        let mut started = 0;
        for number in 0..count.min(partitions as u64 * in_flight) {
            start_append(number as usize % partitions);
            started += 1;
        }
        for _ in 0..count {
            let partition = acks.recv().await.expect("`done` is still alive");
            if started < count {
                start_append(partition);
                started += 1;
            }
        }
    }
}

fn wal(c: &mut Criterion) {
    let runtime = Runtime::new().expect("a runtime");
    let mut group = c.benchmark_group("wal");
    // Every iteration writes to the disk, so take few samples.
    group.sample_size(20).warm_up_time(Duration::from_secs(1)).measurement_time(Duration::from_secs(3));
    for (name, partitions, in_flight, bytes) in [
        ("one at a time", 1, 1, 160),
        ("12 partitions x 8 in flight", PARTITIONS as usize, IN_FLIGHT, 160),
        ("12 partitions x 8 in flight", PARTITIONS as usize, IN_FLIGHT, 64 << 10),
    ] {
        let mut fixture = WalFixture::new(&runtime);
        let payload = value(1, bytes);
        group.throughput(Throughput::Bytes(bytes as u64));
        group.bench_function(BenchmarkId::new(name, format!("{bytes} B")), |b| {
            b.iter_custom(|count| {
                let start = Instant::now();
                runtime.block_on(fixture.append(count, partitions, in_flight, &payload));
                start.elapsed()
            });
        });
        let stats = fixture.wal.stats();
        println!("  {} frames in {} writes and {} syncs", stats.frames, stats.batches, stats.syncs);
        runtime.block_on(fixture.wal.close());
    }
    group.finish();
}

criterion_group!(benches, wal);
criterion_main!(benches);
