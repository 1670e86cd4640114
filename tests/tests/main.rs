//! Tests of clusters in virtual time, and of the repository's documentation.
#![allow(clippy::unwrap_used, reason = "this crate has only tests")]

mod access;
mod appends;
mod backup;
mod command_batches;
mod compaction;
mod coverage;
mod disks;
mod failover;
mod forwarding;
mod isolation;
mod join;
mod kept;
mod members;
mod quiet;
mod repair;
mod retention;
mod simulated_views;
mod simulation;
mod structure;
mod tidy;
mod versions;
mod wal_simulation;

/// Simulations allocate many small values.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
