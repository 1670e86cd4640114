//! Collects errors of all nodes in the topic `alerts`, for operators.
//!
//! ```text
//!   dead letters of partitions led here ──┐
//!   loops of services ended by a defect ──┤
//!   cluster keys that need attention ─────┤
//!   requests answered with 500 ───────────┼─ every second ─▶ topic `alerts` ─▶ subscribers
//!   unreachable nodes, reported by the  ──┘                        └─▶ ErrorGroups ─▶ GET /_corduroy/errors, on any node
//!   leader of the cluster map
//! ```
//!
//! - `alert`: a record of the topic, and the fingerprint that equal errors share.
//! - `pending`: errors of this node that are not published yet.
//! - `errors`: the errors of the cluster, read from the topic.
//!
//! The topic is created with the first alert. Repeated errors become one record per second with a count. Nodes without
//! services publish nothing.
//!
//! **Invariant**: `/_corduroy/errors` shows only what is in the topic, and only nodes write it.
pub(crate) mod alert;
mod errors;
mod pending;

pub(crate) use self::{
    alert::AlertKind,
    errors::{ErrorGroup, ErrorGroups},
    pending::PendingAlerts,
};

/// Name of the topic.
pub(crate) const TOPIC: &str = crate::engine::registry::ALERTS;
