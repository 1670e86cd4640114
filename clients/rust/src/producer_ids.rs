//! Pools of producer ids, for conditional appends and for changes of cursors.
//!
//! Concurrent conditional appends cannot share a producer id: if one were refused, there would be a gap in the sequence
//! numbers before the next. So each has its own id while it is in flight. Ids are reused, because a partition remembers
//! every producer id: it needs as many as there were concurrent appends, not one per append.
//!
//! Changes of cursors (the stored offsets of consumers) use producer ids, too. Each carries a *stamp*: a producer id, and an epoch that
//! rises with each call. By it the partition recognizes a delayed attempt of an earlier call.
use crate::Error;
use corduroy_proto::v1;
use std::{
    collections::HashMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum number of cursor changes that a client has in progress. Further changes wait. Each needs a producer id.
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

/// Hands out the stamps for changes of cursors. Each call has exclusive use of a producer id, with a new epoch.
///
/// A call that got no answer may still reach the partition. So the next change of the same cursor uses the same producer id. Its higher
/// epoch makes the partition refuse the old call.
#[derive(Debug)]
pub(crate) struct CallIds {
    free: Semaphore,
    stamps: Mutex<NextStamps>,
}

#[derive(Debug, Default, PartialEq, Eq, Hash)]
struct CursorKey {
    topic: String,
    partition: u32,
    name: String,
}

/// The stamps for the next calls.
#[derive(Debug, Default)]
struct NextStamps {
    idle: Vec<v1::CallStamp>,
    after_unanswered: HashMap<CursorKey, v1::CallStamp>,
}

impl Default for CallIds {
    fn default() -> Self {
        CallIds { free: Semaphore::new(MAX_CURSOR_CALLS), stamps: Mutex::default() }
    }
}

/// The identity of a call in progress. Dropping it returns the producer id.
pub(crate) struct LeasedCall<'a> {
    ids: &'a CallIds,
    cursor: CursorKey,
    stamp: v1::CallStamp,
    is_sent: AtomicBool,
    /// No attempt with this producer can take effect any more.
    is_settled: bool,
    _permit: SemaphorePermit<'a>,
}

impl CallIds {
    pub(crate) async fn lease(&self, (topic, partition): (&str, u32), name: &str) -> LeasedCall<'_> {
        let permit = self.free.acquire().await.expect("the semaphore is never closed");
        let cursor = CursorKey { topic: topic.to_owned(), partition, name: name.to_owned() };

        let mut stamps = self.stamps.lock().unwrap_or_else(PoisonError::into_inner);
        let stamp = stamps.after_unanswered.remove(&cursor).or_else(|| stamps.idle.pop()).unwrap_or_else(new_stamp);
        LeasedCall { ids: self, cursor, stamp, is_sent: AtomicBool::new(false), is_settled: false, _permit: permit }
    }
}

/// Returns the first stamp of a new producer.
fn new_stamp() -> v1::CallStamp {
    v1::CallStamp { producer: rand::random::<[u8; 16]>().to_vec().into(), ..v1::CallStamp::default() }
}

impl LeasedCall<'_> {
    /// The stamp for the next attempt.
    pub(crate) fn attempt(&self) -> v1::CallStamp {
        let is_repeated = self.is_sent.swap(true, Ordering::Relaxed) || self.stamp.is_repeated;
        v1::CallStamp { is_repeated, ..self.stamp.clone() }
    }

    /// Ends the call, and passes its result on.
    pub(crate) fn end<T>(mut self, result: Result<T, Error>) -> Result<T, Error> {
        self.is_settled = match &result {
            Ok(_) => true,
            Err(Error::UnknownOutcome(_)) => false,
            Err(_) => !self.stamp.is_repeated,
        };
        result
    }
}

impl Drop for LeasedCall<'_> {
    fn drop(&mut self) {
        let Some(epoch) = self.stamp.epoch.checked_add(1) else { return };
        let next = v1::CallStamp { epoch, is_repeated: !self.is_settled, ..self.stamp.clone() };

        let mut stamps = self.ids.stamps.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_settled {
            stamps.idle.push(next);
        } else {
            stamps.after_unanswered.insert(std::mem::take(&mut self.cursor), next);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn attempts_share_a_stamp_and_the_next_call_has_a_later_epoch() {
        let ids = CallIds::default();
        let call = ids.lease(("orders", 0), "mailer").await;
        let first = call.attempt();
        assert!(!first.is_repeated);
        assert_eq!(call.attempt(), v1::CallStamp { is_repeated: true, ..first.clone() });

        let concurrent = ids.lease(("orders", 0), "mailer").await;
        assert_ne!(concurrent.attempt().producer, first.producer);
        drop(call.end(Ok(())));
        assert_eq!(ids.lease(("orders", 0), "mailer").await.attempt(), v1::CallStamp { epoch: 1, ..first });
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

    #[tokio::test]
    async fn next_change_of_a_cursor_ends_its_unanswered_one() {
        let ids = CallIds::default();
        let call = async |partition, result: Result<(), Error>| {
            let call = ids.lease(("orders", partition), "mailer").await;
            let stamp = call.attempt();
            drop(call.end(result));
            stamp
        };

        let unanswered = call(0, Err(Error::UnknownOutcome(String::new()))).await;
        assert_ne!(call(1, Ok(())).await.producer, unanswered.producer);
        let refused = call(0, Err(Error::Unavailable(String::new()))).await;
        let next = call(0, Ok(())).await;

        assert_eq!(refused, v1::CallStamp { epoch: 1, is_repeated: true, ..unanswered.clone() });
        assert_eq!(next, v1::CallStamp { epoch: 2, is_repeated: true, ..unanswered });
        assert!(!call(0, Ok(())).await.is_repeated, "an idle consumer writes nothing");
    }
}
