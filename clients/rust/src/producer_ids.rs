//! Pools of producer ids, for conditional appends and for changes of cursors.
//!
//! Concurrent conditional appends cannot share a producer id: if one were refused, there would be a gap in the sequence
//! numbers before the next. So each has its own id while it is in flight. Ids are reused, because a partition remembers
//! every producer id: it needs as many as there were concurrent appends, not one per append.
use corduroy_proto::v1;
use std::{
    collections::HashMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Changes of cursors that a client has in progress, at most. Further ones wait. Each needs a producer id.
const MAX_CURSOR_CALLS: usize = 1024;

/// Free producer ids, by topic and partition.
#[derive(Debug, Default)]
pub(crate) struct ProducerIds(Mutex<HashMap<(String, u32), Vec<Sequence>>>);

/// A producer id and the sequence number of its next record.
#[derive(Debug)]
struct Sequence {
    id: [u8; 16],
    next: u64,
}

/// A producer id for exclusive use. If it is dropped and not released, it is never used again.
#[derive(Debug)]
pub(crate) struct LeasedProducer {
    topic_partition: (String, u32),
    sequence: Sequence,
}

impl ProducerIds {
    pub(crate) fn lease(&self, topic: &str, partition: u32) -> LeasedProducer {
        let mut producer = self.create(topic, partition);
        let mut free = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(sequence) = free.get_mut(&producer.topic_partition).and_then(Vec::pop) {
            producer.sequence = sequence;
        }
        producer
    }

    /// Creates a new producer id.
    pub(crate) fn create(&self, topic: &str, partition: u32) -> LeasedProducer {
        let sequence = Sequence { id: rand::random(), next: 0 };
        LeasedProducer { topic_partition: (topic.to_owned(), partition), sequence }
    }

    /// Returns a producer id to the pool. Call this only if the outcome of its last append is known.
    pub(crate) fn release(&self, producer: LeasedProducer) {
        let LeasedProducer { topic_partition, sequence } = producer;
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(topic_partition).or_default().push(sequence);
    }
}

impl LeasedProducer {
    /// Returns the stamp for the next append.
    pub(crate) fn stamp(&self) -> v1::ProducerStamp {
        v1::ProducerStamp { id: self.sequence.id.to_vec().into(), epoch: 0, sequence: self.sequence.next }
    }

    /// Whether nothing was appended with this id.
    pub(crate) fn is_new(&self) -> bool {
        self.sequence.next == 0
    }

    /// Advances the sequence number after `records` were appended.
    pub(crate) fn advance(&mut self, records: u64) {
        self.sequence.next += records;
    }
}

/// The identities of changes of cursors. Each call is a new epoch of a producer that no other call uses meanwhile.
#[derive(Debug)]
pub(crate) struct CallIds {
    free: Semaphore,
    /// The stamps for the next calls.
    idle: Mutex<Vec<v1::CallStamp>>,
}

impl Default for CallIds {
    fn default() -> Self {
        CallIds { free: Semaphore::new(MAX_CURSOR_CALLS), idle: Mutex::default() }
    }
}

/// The identity of a call in progress. Dropping it returns the producer id.
pub(crate) struct LeasedCall<'a> {
    ids: &'a CallIds,
    stamp: v1::CallStamp,
    is_sent: AtomicBool,
    _permit: SemaphorePermit<'a>,
}

impl CallIds {
    pub(crate) async fn lease(&self) -> LeasedCall<'_> {
        let permit = self.free.acquire().await.expect("the semaphore is never closed");
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let new = || v1::CallStamp { producer: rand::random::<[u8; 16]>().to_vec().into(), ..v1::CallStamp::default() };
        LeasedCall { ids: self, stamp: idle.unwrap_or_else(new), is_sent: AtomicBool::new(false), _permit: permit }
    }
}

impl LeasedCall<'_> {
    /// The stamp for the next attempt.
    pub(crate) fn attempt(&self) -> v1::CallStamp {
        v1::CallStamp { is_repeated: self.is_sent.swap(true, Ordering::Relaxed), ..self.stamp.clone() }
    }
}

impl Drop for LeasedCall<'_> {
    fn drop(&mut self) {
        if let Some(epoch) = self.stamp.epoch.checked_add(1) {
            let next = v1::CallStamp { epoch, ..self.stamp.clone() };
            self.ids.idle.lock().unwrap_or_else(PoisonError::into_inner).push(next);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn attempts_share_a_stamp_and_the_next_call_has_a_later_epoch() {
        let ids = CallIds::default();
        let call = ids.lease().await;
        let first = call.attempt();
        assert!(!first.is_repeated);
        assert_eq!(call.attempt(), v1::CallStamp { is_repeated: true, ..first.clone() });

        let concurrent = ids.lease().await;
        assert_ne!(concurrent.attempt().producer, first.producer);
        drop(call);
        assert_eq!(ids.lease().await.attempt(), v1::CallStamp { epoch: 1, ..first });
    }

    #[test]
    fn released_producer_is_reused_with_its_next_sequence_number() {
        let ids = ProducerIds::default();
        let mut first = ids.lease("orders", 0);
        let second = ids.lease("orders", 0);
        assert_ne!(first.stamp().id, second.stamp().id, "concurrent appends share an id");
        first.advance(3);
        let stamp = first.stamp();
        ids.release(first);
        assert_eq!(ids.lease("orders", 0).stamp(), stamp);
        assert_ne!(ids.lease("orders", 1).stamp().id, stamp.id);
        assert_eq!(stamp.sequence, 3);
    }
}
