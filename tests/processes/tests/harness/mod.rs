//! Helpers for tests with real clusters: start three node processes, append and read with unique record ids, inject
//! faults, and check the recorded history.
//!
//! ```text
//! Cluster ── NodeProcess x 3 (corduroy node, own ports, own folder, own log file)
//!    ▲            ▲ kill -9, SIGSTOP, restart
//! Load ── writers, producers, readers, subscribers ──▶ Recorder (every append, every read, with times)
//!                                                         │
//! settle ▶ stop ▶ corduroy dump of every replica ──────────┴──▶ checker ──▶ no violation
//! ```
//!
//! The processes are those of [`corduroy::cluster`], which users and benchmarks have, too. This module adds waits that fail the test.
//! [`Up`] is for tests of the command `up` itself.
//!
//! **Invariant**: nothing here asserts how long something took. Deadlines only end a test that hangs, because other
//! tests run at the same time, some with their own clusters: as many as the machine has cores.

mod bit_flip;
mod http;
mod loop_disk;
mod process;
mod slow_link;
mod small_disk;
mod trace;

mod browser;
mod cluster;
mod prometheus;
mod restore;
mod up;

mod load;
mod recorder;

mod check;
mod dump;
mod run;
mod scenarios;
mod shop;
pub mod stores;

pub use bit_flip::StoredByte;
pub use browser::Browser;
pub use check::{FaultLog, PassCriteria, settle};
pub use cluster::{Cluster, SHOP_PARTITIONS, TOPIC, topic_leaders};
pub use dump::{dump, dump_of};
pub use http::{answers_within, get as http_get, request as http_request, stream as http_stream};
pub use load::Load;
pub use loop_disk::{FileSystem, LoopDisk, exclude_loop_disks};
pub use process::{
    AssertExit, AssertNode, CORDUROY, COUNTER, SHOP, corduroy, example, free_ports, resident_bytes, run,
};
pub use prometheus::Prometheus;
pub use recorder::Recorder;
pub use restore::{restore, start_restored};
pub use run::Run;
pub use scenarios::Scenarios;
pub use shop::{HttpClient, wait_ready};
pub use slow_link::SlowLink;
pub use small_disk::SmallDisk;
pub use trace::Tracer;
pub use up::{PORTS, Up, free_base};

pub use corduroy::{
    cli::HttpResponse,
    cluster::{NodeExit, NodeProcess, Ports, isolated_command},
};

use std::time::{Duration, Instant};

/// Time limit for each wait of a test. Generous, because the machine may have two cores and other work.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(180);

/// Calls `answer` every 25 ms until it returns `Ok`, and returns its value.
///
/// # Panics
/// After [`TEST_TIMEOUT`], with `what` and the last error.
#[track_caller]
pub fn wait_until<T>(what: &str, mut answer: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        match answer() {
            Ok(value) => return value,
            Err(state) => assert!(Instant::now() < deadline, "waited {TEST_TIMEOUT:?} for {what}; last seen: {state}"),
        }
        std::thread::sleep(Duration::from_millis(25));
    }
}
