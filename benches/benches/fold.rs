//! Apply batches to the state of a partition. Every replica does this for every batch, under a lock.
#![allow(missing_docs, reason = "criterion's macros generate undocumented items")]

use corduroy_benches::{RECORD, records};
use corduroy_log::{
    NewRecord, ProducerId, ProducerStamp,
    batch::Batch,
    testing::{CursorCommit, FoldBench},
};
use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use std::hint::black_box;

/// Records per batch of a typical producer.
const BATCH: usize = 512;
/// Number of existing keys, and of existing cursors.
const FEW: u64 = 1_000;
const MANY: u64 = 1_000_000;
const CURSORS: [u64; 2] = [64, 10_000];

/// Creates records with the keys `from`, `from + 1` and so on.
fn keyed(from: u64, count: usize) -> Vec<NewRecord> {
    let record = |(number, mut record): (u64, NewRecord)| {
        record.key = Some(number.to_be_bytes().to_vec().into());
        record
    };
    (from..).zip(records(count, RECORD)).map(record).collect()
}

/// A fold with a key index that has keys 0 to `count`.
fn with_keys(count: u64) -> FoldBench {
    let fold = FoldBench::new(true);
    for from in (0..count).step_by(BATCH) {
        fold.apply(&FoldBench::batch(&keyed(from, BATCH), None));
    }
    fold
}

fn batches(c: &mut Criterion) {
    let mut group = c.benchmark_group("apply a batch");
    for count in [1, BATCH] {
        group.throughput(Throughput::Elements(count as u64));
        let fold = FoldBench::new(false);
        let batch = FoldBench::batch(&records(count, RECORD), None);
        group.bench_function(BenchmarkId::new("records", count), |b| b.iter(|| fold.apply(black_box(&batch))));
    }
    group.throughput(Throughput::Elements(1));
    group.bench_function("with a producer stamp", |b| {
        let fold = FoldBench::new(false);
        let record = records(1, RECORD);
        let mut sequence = 0;
        let mut next = || {
            let stamp = ProducerStamp { producer: ProducerId([7; 16]), epoch: 1, sequence, wraps: false };
            sequence += 1;
            FoldBench::batch(&record, Some(stamp))
        };
        b.iter_batched(&mut next, |batch| fold.apply(&batch), BatchSize::SmallInput);
    });
    for keys in [FEW, MANY] {
        let fold = with_keys(keys);
        // Spread the batches over all keys.
        let batches: Vec<Batch> = (0..997).map(|n| FoldBench::batch(&keyed(n * 7919 % keys, 1), None)).collect();
        let mut turn = batches.iter().cycle();
        group.bench_function(BenchmarkId::new("with a key, existing keys", keys), |b| {
            b.iter(|| fold.apply(turn.next().expect("the iterator is infinite")));
        });
    }
    group.finish();
}

fn cursors(c: &mut Criterion) {
    let mut group = c.benchmark_group("apply 64 cursor commits");
    group.throughput(Throughput::Elements(64));
    for count in CURSORS {
        let fold = FoldBench::new(false);
        fold.apply(&FoldBench::batch(&records(1, RECORD), None));
        let commits: Vec<_> = (0..count).map(|n| CursorCommit { name: format!("cursor-{n}"), offset: n % 2 }).collect();
        let batches: Vec<Batch> = commits.chunks(64).map(FoldBench::cursor_commits).collect();
        let mut turn = batches.iter().cycle();
        group.bench_function(BenchmarkId::new("existing cursors", count), |b| {
            b.iter(|| fold.apply(turn.next().expect("the iterator is infinite")));
        });
    }
    group.finish();
}

criterion_group!(benches, batches, cursors);
criterion_main!(benches);
