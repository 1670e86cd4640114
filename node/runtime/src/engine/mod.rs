//! Runs services on the log. It knows their rules only as [`AnyService`](crate::service::AnyService), over bytes.
//!
//! ```text
//!   calls ─ to the node that leads ─▶ registry ─▶ host ─▶ leader ─▶ command batch ─▶ log ─▶ replica, on each node
//! ```
//!
//! Each module uses only those that are declared before it. A test checks that.

// A partition on one node: applies its log, and releases the callers that wait for answers.
pub(crate) mod replica;

// Where a new source or projection begins, and how it gets states before events.
mod start;

// Decides the inputs of a partition: commands, events of sources, timers and results of effects.
pub(crate) mod leader;

// One service on this node: its replicas, and the answers to commands and queries for them.
pub(crate) mod host;

// All services of this node.
pub(crate) mod registry;

// Sends commands and queries from any node to the nodes of a partition.
pub mod calls;

// Seals personal data with one key for each person, and destroys such keys.
pub mod people;

// Read models in databases of the program.
pub mod projection;
