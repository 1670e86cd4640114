//! Tells a server which of its clients has caused a *round*: a read that waits for a majority, or for another node.
//!
//! A round costs its caller almost no time, because the tasks of the log and other nodes do the work. So a server that shares out its
//! time must count rounds. It names a [`RoundMeter`] for each poll of a request, and all reads of the log report to it.
use crate::id::PartitionId;
use futures::future::BoxFuture;
use std::{cell::RefCell, sync::Arc};

thread_local! {
    static METER: RefCell<Option<Arc<dyn RoundMeter>>> = const { RefCell::new(None) };
}

/// A round that is counted until this is dropped.
pub type Round = Box<dyn Send + Sync>;

/// Counts the rounds of one client.
pub trait RoundMeter: Send + Sync {
    /// Waits until the client may begin a round in this partition. The wait must be short, and end by itself.
    fn begin(self: Arc<Self>, partition: PartitionId) -> BoxFuture<'static, Round>;
}

/// While this lives, a meter counts the rounds that begin on this thread. It must not be kept across an `await`.
pub struct MeterScope {
    outer: Option<Arc<dyn RoundMeter>>,
}

impl MeterScope {
    /// Makes this the meter of the thread.
    pub fn enter(meter: Arc<dyn RoundMeter>) -> Self {
        MeterScope { outer: METER.replace(Some(meter)) }
    }
}

impl Drop for MeterScope {
    fn drop(&mut self) {
        METER.set(self.outer.take());
    }
}

/// Reports a round to the meter of this thread, if there is one.
///
/// Rounds of the cluster map are left out. They check rights and topics, which must not wait.
pub async fn begin_round(partition: PartitionId) -> Option<Round> {
    let meter = METER.with_borrow(Clone::clone).filter(|_| partition != PartitionId::CLUSTER)?;
    Some(meter.begin(partition).await)
}
