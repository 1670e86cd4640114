//! Tests of the public API: the log in both worlds, its example, the fuzz corpus; and models of the WAL's queue.
#![allow(clippy::unwrap_used, reason = "test code")]

mod example;
mod fuzz_corpus;
mod halt;
mod log;
mod queue_models;
mod telemetry;
mod threads;
