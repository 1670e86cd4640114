//! Appends queued records to the audit log (the topic `_audit`), a chain in which each record has the hash of the one before it.
//!
//! All nodes write the same chain. So each append is conditional on the end offset that this node knows. If another node was
//! faster, this node reads the new records, computes its hashes again, and retries.
use crate::security::audit::{AuditRecord, TOPIC, record::hash};
use crate::security::guard::Guard;
use bytes::Bytes;
use corduroy_log::{Consistency, Log, LogError, NewRecord, NewTopic, Offset, Retention};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{interval, sleep},
};

/// The retention of a new audit log. It has no size limit: otherwise anybody could push old records out by sending requests that
/// are refused.
const RETENTION: Retention = Retention { age: Some(Duration::from_secs(365 * 86_400)), bytes: None };
/// How often refusals and repeated sign-ins are written.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of records in one batch.
const MAX_BATCH: usize = 100;
/// Pause after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a stopping node tries to write the last records. The other nodes may be stopping, too.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The end of the chain, as far as this node has read it.
#[derive(Clone, Debug, Default)]
struct ChainEnd {
    /// Offset of the next record.
    offset: Offset,
    /// Hash of the last record. Empty: there is none.
    previous: String,
}

/// The result of reading the chain from the last known end to its current end.
struct ChainUpdate {
    end: ChainEnd,
    /// Value of the first record that was read. `None`: there was none.
    first: Option<Bytes>,
}

/// Writes the audit log until the node stops. Then it writes what is in the queue, and ends.
pub(crate) async fn write(guard: Arc<Guard>, mut actions: mpsc::Receiver<AuditRecord>) {
    let mut end = None;
    let mut records = Vec::new();
    let mut refusals = interval(REFUSAL_INTERVAL);

    loop {
        tokio::select! {
            received = actions.recv_many(&mut records, MAX_BATCH) => if received == 0 {
                return;
            },
            _ = refusals.tick() => records = guard.audit.take_counted(),
            () = guard.life.stopping(), if !actions.is_closed() => {
                // Further actions are refused.
                actions.close();
                records = guard.audit.take_counted();
            }
        }

        for batch in records.chunks(MAX_BATCH) {
            while let Err(error) = write_batch(&guard, &mut end, batch).await {
                tracing::warn!(%error, "cannot write the audit log yet");
                if guard.life.is_stopping() {
                    return;
                }
                sleep(RETRY_PAUSE).await;
            }
        }
        records.clear();
    }
}

async fn write_batch(guard: &Guard, end: &mut Option<ChainEnd>, records: &[AuditRecord]) -> Result<(), LogError> {
    let stopped = async {
        guard.life.stopping().await;
        sleep(STOP_TIMEOUT).await;
    };
    tokio::select! {
        // Boxed, because the compiler limits how deep futures are nested, also in crates that embed a node.
        written = Box::pin(append(guard.life.log()?, end, records)) => written,
        () = stopped => Err(LogError::Stopped(format!("node {} is shutting down", guard.life.node()))),
    }
}

/// Appends records to the chain. `end`: `None` if the end of the chain is unknown.
async fn append(log: &Log, end: &mut Option<ChainEnd>, records: &[AuditRecord]) -> Result<(), LogError> {
    let known = match end {
        Some(known) => known,
        None => end.insert(ChainEnd::find(log).await?),
    };
    known.append(log, records).await
}

impl ChainEnd {
    /// Reads the last record of the topic, which is created if needed.
    async fn find(log: &Log) -> Result<Self, LogError> {
        if log.topic(TOPIC).is_none() {
            match log.create_topic(NewTopic { retention: RETENTION, ..NewTopic::new(TOPIC, 1) }).await {
                Ok(_) => return Ok(ChainEnd::default()),
                Err(LogError::TopicExists(_)) => {}
                Err(error) => return Err(error),
            }
        }

        let end = log.offsets(TOPIC, 0, Consistency::Linearizable).await?.end;
        let last = ChainEnd { offset: end.saturating_sub(1), previous: String::new() };
        Ok(last.follow(log).await?.end)
    }

    /// Reads the kept records from this offset on.
    async fn follow(&self, log: &Log) -> Result<ChainUpdate, LogError> {
        let Range { start, end: current } = log.offsets(TOPIC, 0, Consistency::Linearizable).await?;
        let mut end =
            if self.offset < start { ChainEnd { offset: start, ..ChainEnd::default() } } else { self.clone() };

        let mut first = None;
        let mut subscription = log.subscribe(TOPIC, 0, end.offset)?;
        while end.offset < current {
            for record in subscription.next().await? {
                end = ChainEnd { offset: record.offset + 1, previous: hash(&record.value) };
                first = first.or(Some(record.value));
            }
        }
        Ok(ChainUpdate { end, first })
    }

    /// The values of records that follow this end, and the end after them.
    fn chain(&self, records: &[AuditRecord]) -> (Vec<Bytes>, Self) {
        let mut end = self.clone();
        let mut values = Vec::new();
        for record in records {
            let record = AuditRecord { previous: end.previous, ..record.clone() };
            // Texts and numbers can always be serialized.
            let value = Bytes::from(serde_json::to_vec(&record).unwrap_or_default());
            end = ChainEnd { offset: end.offset + 1, previous: hash(&value) };
            values.push(value);
        }
        (values, end)
    }

    /// Appends records, and moves this end past them.
    async fn append(&mut self, log: &Log, records: &[AuditRecord]) -> Result<(), LogError> {
        loop {
            let (values, end) = self.chain(records);
            let new = values.iter().cloned().map(NewRecord::new).collect();
            let Err(error) = log.append_if(TOPIC, 0, self.offset, new).await else {
                *self = end;
                return Ok(());
            };

            // Another node has appended, or these records are stored and the answer was lost.
            let ChainUpdate { end: current, first } = self.follow(log).await?;
            if current.offset == self.offset {
                return Err(error);
            }
            *self = current;
            if values.first() == first.as_ref() {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::audit::{AuditEvent, Outcome, verify};
    use corduroy_log::testing::{Sim, SimCluster};
    use corduroy_log::world;

    const RECORDS: usize = 20;

    async fn write_one(log: &Log, end: &mut Option<ChainEnd>, action: &str) -> Result<(), LogError> {
        let event = AuditEvent { principal: "ada".into(), address: None, action: action.into() };
        append(log, end, &[AuditRecord::new(event, Outcome::Succeeded, "")]).await
    }

    async fn write_records(log: Log) {
        let mut end = None;
        for number in 0..RECORDS {
            let principal = format!("node/{}", log.node());
            let action = number.to_string();
            let record = AuditRecord::new(AuditEvent { principal, address: None, action }, Outcome::Succeeded, "");
            while append(&log, &mut end, std::slice::from_ref(&record)).await.is_err() {
                world::sleep(Duration::from_millis(50)).await;
            }
            world::sleep(Duration::from_millis(100)).await;
        }
    }

    #[test]
    fn chain_continues_after_all_of_its_records_were_deleted() {
        let sim = Sim::seed(1);
        let script = async |log: Log| {
            // Each kind of writer comes first once: one that knows the end, one that is behind, and a new one.
            for first in 0..3 {
                let mut ends = [None, None, None];
                write_one(&log, &mut ends[1], "first").await?;
                write_one(&log, &mut ends[0], "second").await?;
                assert_eq!(log.topic(TOPIC).map(|topic| topic.retention), Some(RETENTION));
                log.set_retention(TOPIC, Retention { age: Some(Duration::from_secs(1)), bytes: None }).await?;
                world::sleep(Duration::from_secs(15)).await;
                log.set_retention(TOPIC, RETENTION).await?;
                for (turn, action) in ["a", "b", "c"].into_iter().enumerate() {
                    write_one(&log, &mut ends[(first + turn) % 3], action).await?;
                }
                let partition = log.partition(TOPIC, 0)?;
                let kept = partition.read(partition.info().start, u64::MAX, 9, Consistency::Stale).await?.records;
                assert_eq!(kept.len(), 3);
                assert_eq!(verify(kept.iter().map(|record| (record.offset, &*record.value))), Ok(()));
            }
            Ok::<_, LogError>(())
        };
        sim.run(async {
            let cluster = SimCluster::new(&sim, 1);
            cluster.start().await;
            cluster.on(1, script).await.expect("the node runs").expect("it is a majority");
        });
    }

    #[test]
    fn nodes_write_one_chain_although_answers_are_lost() {
        for seed in 0..4 {
            let sim = Sim::seed(seed);
            sim.run(async {
                let cluster = SimCluster::new(&sim, 3);
                cluster.start().await;
                let writers = [1, 2, 3].map(|node| cluster.on(node, write_records));
                sim.sleep(Duration::from_secs(1)).await;
                let leader = cluster.await_leader(TOPIC, 0).await;
                sim.block_detours();
                // For longer than the timeout of an append.
                sim.cut_one_way(leader, leader % 3 + 1);
                sim.sleep(Duration::from_secs(15)).await;
                sim.heal_all();
                for writer in writers {
                    writer.await.expect("the node runs");
                }
                let read = cluster.on(1, async |log: Log| {
                    log.partition(TOPIC, 0)?.read(0, u64::MAX, u32::MAX, Consistency::Linearizable).await
                });
                let records = read.await.expect("the node runs").expect("a majority runs").records;
                assert_eq!(records.len(), 3 * RECORDS, "seed {seed}: each record is stored once");
                assert_eq!(verify(records.iter().map(|record| (record.offset, &*record.value))), Ok(()), "seed {seed}");
            });
        }
    }
}
