//! Benchmarks: whole clusters ([`suite`]), and micro benchmarks of the hot paths.
//!
//! ```text
//! benches/batch.rs       encode, verify and decode batches: the work of a leader, a follower and a reader per batch
//! benches/fold.rs        apply batches to the state of a partition, as every replica does
//! benches/checkpoint.rs  how long applying is blocked while a checkpoint with a million keys is written
//! benches/wal.rs         append to the write-ahead log with syncs: one entry at a time, and many per sync
//! benches/disk.rs        methods to write a batch durably
//! ```
//!
//! `benches/README.md` has the commands and the results.

pub mod figures;
pub mod plot;
pub mod suite;

use bytes::Bytes;
use corduroy_log::NewRecord;
// Only `benches/` uses it. Cargo.toml says why it is not a dev-dependency.
#[cfg(feature = "micro")]
use criterion as _;

/// Value size of the standard workload. Bytes.
pub const RECORD: usize = 128;

/// Creates `count` records without keys and headers, with different values of `size` bytes.
pub fn records(count: usize, size: usize) -> Vec<NewRecord> {
    (0..count).map(|n| NewRecord::new(value(n as u64, size))).collect()
}

/// Creates incompressible bytes from a seed.
pub fn value(seed: u64, size: usize) -> Bytes {
    // One step of splitmix64 per byte.
    let byte = |at: usize| {
        let mut x = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(at as u64);
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (x >> 56) as u8
    };
    (0..size).map(byte).collect::<Vec<u8>>().into()
}
