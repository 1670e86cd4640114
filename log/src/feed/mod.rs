//! Feeds: subscriptions to a partition from any node, even one without a replica.
//!
//! ```text
//!   Subscription ── a local replica ──▶ Partition::subscribe_batches
//!        │
//!        └── remote ──▶ FeedConnection ══ FeedOpen, FeedCredit ══▶ serve ──▶ Partition::subscribe_batches of any replica
//!                            ◀═════════ FeedBatches ═══════╝
//! ```
//!
//! Feeds have connections of their own, so that bulk data never delays other messages (R61). There is one to each node
//! that serves a feed to this one; it opens with the first feed and closes with the last. Batches travel in the format
//! of the log. The subscriber verifies their checksums, and that each batch starts where the previous one ended.
//!
//! **Invariant**: a `Subscription` returns every record once and in order, even if the nodes that serve it fail. Its
//! whole state is the next offset, and every replica has the same records at the same offsets. A replica sends nothing
//! at or above its applied offset (R51).
//!
//! **Invariant**: a feed has at most `WINDOW_BYTES` of batches plus one message sent but not consumed. The rest stays
//! in the log.
//!
//! A replica that lags or is cut off from its leader sends nothing, and so looks like that of an idle partition. So a subscription
//! that receives nothing asks the other replicas for their offsets, and moves to one that is ahead.
//!
//! Not provided: filters, and a choice of the replica. Services need all records, and operators place replicas near their
//! subscribers.
pub(crate) mod connection;

mod serve;

pub(crate) use connection::FeedConnections;
pub(crate) use serve::FeedServer;

use crate::partition::PlacedBatch;

/// Bytes of batches that may be in flight to a subscriber.
pub(crate) const WINDOW_BYTES: u64 = 4 << 20;
/// Approximate bytes of batches in one message.
const MESSAGE_BYTES: u64 = 256 << 10;
/// Overhead of a batch, in bytes.
const BATCH_OVERHEAD: u64 = 64;

/// The part of the window that these batches use, in bytes.
pub(crate) fn cost(batches: &[PlacedBatch]) -> u64 {
    batches.iter().map(|placed| placed.batch.bytes().len() as u64 + BATCH_OVERHEAD).sum()
}

#[cfg(test)]
mod tests;
