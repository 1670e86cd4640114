//! Counts the reads of a name that wait for other nodes as its [load](super::pace). The log reports them, so no entrance can forget one.
use super::{
    pace::{Lane, ROUND_LOAD},
    pacer::{PacedWrite, Pacer},
};
use corduroy_log::{PartitionId, Round, RoundMeter};
use futures::future::BoxFuture;
use std::{
    collections::HashSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The rounds of one name.
#[derive(Debug)]
pub(super) struct Rounds {
    name_hash: u64,
    pacer: Pacer,
    /// The partitions with a round that has the full load. Further reads there can share its messages.
    partitions: Mutex<HashSet<PartitionId>>,
}

/// The first round of a name in a partition.
struct FirstRound {
    rounds: Arc<Rounds>,
    partition: PartitionId,
}

impl Rounds {
    pub(super) fn new(name_hash: u64, pacer: Pacer) -> Self {
        Rounds { name_hash, pacer, partitions: Mutex::default() }
    }

    fn partitions(&self) -> MutexGuard<'_, HashSet<PartitionId>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RoundMeter for Rounds {
    fn begin(self: Arc<Self>, partition: PartitionId) -> BoxFuture<'static, Round> {
        Box::pin(async move {
            let is_first = self.partitions().insert(partition);
            let first = is_first.then(|| FirstRound { rounds: self.clone(), partition });

            let load = if is_first { ROUND_LOAD } else { 0 };
            let paced: PacedWrite = self.pacer.begin(self.name_hash, Lane::Read, load).await;
            Box::new((paced, first)) as Round
        })
    }
}

impl Drop for FirstRound {
    fn drop(&mut self) {
        self.rounds.partitions().remove(&self.partition);
    }
}
