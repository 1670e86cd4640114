//! Tests of clusters in virtual time, and of the repository itself. Those of real processes are in `processes`.
#![allow(clippy::unwrap_used, reason = "this crate has only tests")]

mod repository;
mod simulation;

/// Simulations allocate many small values.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
