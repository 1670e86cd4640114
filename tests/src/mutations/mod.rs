//! Planted bugs. A simulator that finds nothing may be blind, so the product is broken on purpose, and a simulator must
//! notice.
//!
//! A planted bug is a *patch* in `tests/mutations`, or a *switch* of the simulated world, such as a disk that lies
//! about syncs. The product has no code for any of them. A scratch copy of the repository gets all patches, and is built
//! once. In it, the environment turns on one bug at a time.
//!
//! ```text
//!   tests/mutations/*.patch ─▶ Patch ─▶ Tree: scratch copy, patched, built ─┐
//!                                                                           ├─▶ run its simulator ─▶ Catch ─▶ report
//!   driver::Bug ────────────────────────────────────────────────────────────┘
//! ```
//!
//! A patch that no longer applies is an error, because it tests nothing.
mod patch;
mod report;
mod simulator;
mod tree;

pub use patch::Patch;
pub use report::{Row, table};
pub use simulator::{Catch, Simulator};
pub use tree::Tree;
