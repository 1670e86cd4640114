//! The WAL simulator: the write-ahead log of one node, on a simulated disk with faults.
//!
//! A seed gives a [`Plan`]: sizes, and a list of steps, which are calls of the WAL and faults. [`run`] executes the
//! plan on the product's code, with a simulated disk, on one thread and in virtual time. It compares every result with
//! a `Model`, a list of all calls. A thousand seeds take seconds.
//!
//! ```text
//!   seed ─▶ Plan::draw ─▶ run ─┬─ calls ──▶ Wal, PartitionLog ──▶ SimDisk ◀── faults
//!              ▲               ├─ Model: every call, in order, frame by frame
//!   shrink ────┘               └─ Tally: counts events, so that a run without any cannot pass
//! ```
//!
//! These invariants are checked after every step:
//!
//! **Invariant**: after a crash every acknowledged call is present, with its content, log hash and vote.
//! **Invariant**: of the other calls of a partition, a prefix in call order is present.
//! **Invariant**: acknowledgements of a partition arrive in call order, and none arrives after a failed sync or write.
//! **Invariant**: a read returns the written entries or an error.
//! **Invariant**: a damaged WAL is refused and left unchanged, or opens with every acknowledged call intact. The one
//! exception is damage behind the last readable durable mark, which cannot be told from a torn write.
//! **Invariant**: a start repairs the copies of identity and manifest if enough of them agree, and otherwise refuses
//! and names the file. The boot epoch rises with each start.
//! **Invariant**: a WAL that opened can be appended to, closed and opened again.

mod fault;
mod model;
mod plan;
mod swarm;

mod run;

mod copies;
mod damage;
pub(crate) mod marks;
mod simulator;
mod tally;

pub mod scripts;

pub use copies::{CopyDamageKind, MetadataFile};
pub use fault::{Crash, DamageKind, DamageLocation};
pub use plan::{Config, Plan, Step};
pub use run::{Outcome, Violation, run};
pub use simulator::WalSim;
pub use tally::Tally;

#[cfg(doc)]
use model::Model;
