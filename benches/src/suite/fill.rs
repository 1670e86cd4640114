//! Fills partitions with numbered records, as fast as possible.
use super::{cluster::Cluster, targets::Target, values::value_of};
use corduroy::cli::Failure;
use corduroy_client::{Client, Delivery, Error, NewRecord, ReadOptions};
use std::{collections::VecDeque, time::Duration};
use tokio::{task::JoinSet, time::sleep};

/// Records per batch, and batches in flight per target.
const BATCH: u64 = 512;
const IN_FLIGHT: usize = 8;
/// Maximum attempts per target. On a busy machine, leaders can change several times.
const ATTEMPTS: u32 = 50;
/// Pause before the next attempt.
const PAUSE: Duration = Duration::from_millis(100);

/// Appends the records 0 to `count` to each target. The partitions must be empty, so the offset of a record is its
/// number.
pub(super) async fn fill(cluster: &Cluster, targets: &[Target], count: u64, record_bytes: u32) -> Result<(), Failure> {
    let client = cluster.client(16 << 20).await?;
    let mut fillers = JoinSet::new();
    for target in targets {
        let filler = Filler { client: client.clone(), target: target.clone(), count, record_bytes };
        fillers.spawn(filler.run());
    }
    while let Some(done) = fillers.join_next().await {
        done.map_err(|error| Failure::refused(format!("filling failed: {error}")))??;
    }
    Ok(())
}

/// Fills one target.
struct Filler {
    client: Client,
    target: Target,
    count: u64,
    record_bytes: u32,
}

impl Filler {
    /// Appends all records. After a failure it continues at the end of the partition: nobody else appends, and records
    /// are appended in order.
    async fn run(self) -> Result<(), Failure> {
        let Target { topic, partition, .. } = &self.target;
        for _ in 0..ATTEMPTS {
            let next = self.client.offsets(topic, *partition, &ReadOptions::default()).await?.end;
            match self.append(next).await {
                Ok(()) => return Ok(()),
                Err(error) if error.is_retryable() || matches!(error, Error::UnknownOutcome(_)) => sleep(PAUSE).await,
                Err(error) => return Err(error.into()),
            }
        }
        Err(Failure::refused(format!("{topic}/{partition} could not be filled in {ATTEMPTS} attempts")))
    }

    /// Appends the records from number `next` on.
    async fn append(&self, mut next: u64) -> Result<(), Error> {
        let Filler { client, target, count, record_bytes } = self;
        let producer = client.producer(&target.topic).partition(target.partition).stop_at_failure().build();
        let mut pending: VecDeque<(u64, Delivery)> = VecDeque::new();
        while next < *count || !pending.is_empty() {
            if next < *count && pending.len() < IN_FLIGHT {
                let end = (next + BATCH).min(*count);
                let records = (next..end).map(|number| NewRecord::new(value_of(target.number, number, *record_bytes)));
                pending.push_back((next, producer.send_batch(records.collect()).await?));
                next = end;
            } else if let Some((first, delivery)) = pending.pop_front() {
                let offset = delivery.await?.first_offset;
                if offset != first {
                    return Err(Error::Protocol(format!("record {first} of {target:?} has offset {offset}")));
                }
            }
        }
        Ok(())
    }
}
