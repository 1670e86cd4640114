//! Measurements of a temporary cluster, for `shop demo` and the benchmarks.
//!
//! - [`elections`]: the time until partitions have a new leader.
//! - [`gap`] and [`latencies`]: how long clients wait.
//! - [`idle`]: waits until the services have processed all events.
//! - [`audit`]: checks their logs against the responses that customers got.
pub mod audit;
pub mod elections;
pub mod gap;
pub mod idle;
pub mod latencies;
