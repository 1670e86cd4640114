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
//! The records form a hash chain: each has the hash of the one before it. So [`verify`] detects a record that was changed,
//! removed or moved, unless all later records were rewritten, too. A node with `--insecure-dev` has no audit log.
//!
//! **Invariant**: an action is refused if the queue has no room for its record. If the node crashes, actions that were in
//! progress or still queued appear only in its diagnostic log output.
mod queue;
pub(crate) mod record;

pub(crate) use self::queue::{AuditEvent, AuditQueue};
pub use self::record::{AuditRecord, Outcome, verify};

/// Name of the topic. Only nodes write it.
pub const TOPIC: &str = "_audit";
