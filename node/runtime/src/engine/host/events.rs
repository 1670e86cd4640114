//! Reads events at given offsets, or whole command batches, from the log of a partition. A *command batch* is one log entry with the
//! results of several inputs; each input is one *step* in it.
use super::response_size::MAX_BYTES;
use corduroy_log::{Consistency, LogError, Partition, batch::Batch};
use corduroy_proto::runtime as pb;
use std::ops::Range;

/// Maximum number of events in a response.
const MAX_EVENTS: usize = 10_000;
/// Bytes to read from the log at once, and in total for one response.
const READ_BYTES: u64 = 64 << 10;
const MAX_READ: u64 = 16 << 20;
/// Records to read at once.
const READ_RECORDS: u32 = 1024;

/// Reads the events at `offsets`, which must be ascending. The response can lack the last ones: those that do not fit,
/// and those that are not applied yet. It lacks those that are no longer kept.
pub(crate) async fn read_at(
    partition: &Partition,
    offsets: &[u64],
    consistency: Consistency,
) -> Result<pb::QueryAnswer, LogError> {
    let Range { start, end } = partition.offsets(consistency).await?;
    let mut answer = pb::QueryAnswer { end, time: partition.log_time().0, ..pb::QueryAnswer::default() };
    let mut wanted = offsets.iter().copied().filter(|offset| (start..end).contains(offset)).take(MAX_EVENTS).peekable();

    let mut read_bytes = 0;
    let mut response_bytes = 0;
    while let Some(first) = wanted.peek().copied().filter(|_| read_bytes < MAX_READ && response_bytes < MAX_BYTES) {
        // The events of one customer are often close together, so one read can contain several of them.
        let records = partition.read(first, READ_BYTES, READ_RECORDS, Consistency::Stale).await?.records;
        for record in &records {
            read_bytes += record.value.len() as u64;
            while wanted.next_if(|offset| *offset < record.offset).is_some() {}
            if wanted.next_if_eq(&record.offset).is_some() {
                response_bytes += record.value.len();
                answer.events.push(pb::StoredEvent {
                    offset: record.offset,
                    time: record.time.0,
                    event: record.value.clone(),
                });
            }
        }
        if records.is_empty() {
            break;
        }
    }

    Ok(answer)
}

/// Reads command batches with their steps.
pub(crate) async fn read_batches(
    partition: &Partition,
    pb::BatchesCall { from, bytes }: pb::BatchesCall,
    consistency: Consistency,
) -> Result<pb::QueryAnswer, LogError> {
    let Range { start: start_offset, end } = partition.offsets(consistency).await?;
    let indexes = partition.applied_indexes();
    let found = partition.command_batches(from.max(indexes.start), u64::from(bytes).clamp(1, MAX_BYTES as u64)).await?;

    let stored =
        |(index, batch): (u64, Batch)| pb::StoredBatch { index, bytes: batch.bytes().clone(), crc: batch.crc() };
    let batches = found.into_iter().map(stored).collect();
    let first_complete = partition.first_complete_index();
    let batches =
        Some(pb::StoredBatches { batches, first: indexes.start, end: indexes.end, start_offset, first_complete });
    Ok(pb::QueryAnswer { end, time: partition.log_time().0, batches, ..pb::QueryAnswer::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_log::{
        NewRecord, NewTopic,
        testing::{Sim, SimCluster},
    };

    /// A message that is too large would close the connection between two nodes.
    #[test]
    fn full_response_lacks_the_last_events() {
        let sim = Sim::seed(1);
        sim.run(async {
            let cluster = SimCluster::new(&sim, 1);
            cluster.start().await;
            cluster.create_topic(NewTopic::new("order", 1)).await.expect("a new topic");
            let answer = cluster.on(1, async |log| {
                for _ in 0..9 {
                    log.append("order", vec![NewRecord::new(vec![b'x'; 600_000])]).await.expect("appended");
                }
                let offsets: Vec<u64> = (0..9).collect();
                read_at(&log.partition("order", 0).expect("hosted here"), &offsets, Consistency::Linearizable).await
            });
            let answer = answer.await.expect("the node runs").expect("a response");
            assert_eq!(answer.events.len(), 7, "7 events have 4.2 MB");
        });
    }
}
