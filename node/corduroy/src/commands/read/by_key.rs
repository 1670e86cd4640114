//! `corduroy read --key`: the records of one key.
use super::{Failure, Reader, Sink, StartPosition};
use corduroy_client::partition_for_key;
use corduroy_runtime::program;

/// Partition to which records with this key are appended by default.
pub(super) fn partition_of(key: &str, partitions: usize) -> u32 {
    partition_for_key(key.as_bytes(), u32::try_from(partitions).unwrap_or(u32::MAX))
}

impl Reader {
    /// Reads the key's records up to the end that each partition has when the command starts.
    pub(super) async fn read_key(&self, partitions: &[u32], key: &str, sink: &mut Sink) -> Result<(), Failure> {
        for &partition in partitions {
            let bounds = self.bounds(partition).await?;
            let mut next = self.begin(partition, bounds).await?;

            // Sends a request even if the partition is empty, so that a missing key index is reported.
            while !sink.is_full() {
                let page = self.client.read_key(&self.topic, partition, key.as_bytes(), next, &self.options).await?;
                // The offsets of a key have gaps, so they do not show that its first records are missing.
                if page.start > next || (self.from == StartPosition::Start && next == bounds.start && next > 0) {
                    eprintln!(
                        "{}: {}/{partition} begins at offset {}: earlier records of this key are no longer kept, if there were any",
                        program::name(),
                        self.topic,
                        page.start
                    );
                }

                let wanted = page.records.partition_point(|record| record.offset < bounds.end);
                sink.take(partition, &page.records[..wanted])?;

                if page.next >= bounds.end {
                    break;
                }
                if page.next <= next {
                    let text = format!("{}/{partition} ends at offset {next} on this node", self.topic);
                    return Err(Failure::refused(text));
                }
                next = page.next;
            }
        }
        Ok(())
    }
}
