//! The audit log: sign-ins, changes by administrators, and refused requests, in the topic `_audit`.
//!
//! ```text
//!   sign-ins, actions of administrators ─▶ queue ────┐
//!   refusals, repeated sign-ins ─▶ sums of a minute ─┴─▶ writer ─▶ topic `_audit`, one chain for all nodes
//! ```
//!
//! - `queue`: what this node has not written yet.
//! - `record`: a record of the topic, and the check of a chain.
//!
//! Each record has the hash of the one before it. So [`verify`] finds a record that is changed, removed or moved later,
//! unless all records after it are written again, too. A node with `--insecure-dev` has no audit log.
//!
//! **Invariant**: an action that the queue cannot take is refused. If the node dies, only its log lines have the
//! actions that were in progress or in the queue.
mod queue;
pub(crate) mod record;

pub(crate) use self::queue::{AuditEvent, AuditQueue};
pub use self::record::{AuditRecord, Outcome, verify};

/// Name of the topic. Only nodes write it.
pub const TOPIC: &str = "_audit";
