//! Targets: the partitions that a benchmark writes to and reads back.
use super::values::number_of;
use corduroy::cli::Failure;
use corduroy_client::{Client, Consistency, ReadOptions};

/// Page size for reading records back. Bytes.
const PAGE: u64 = 1 << 20;

/// A partition with its own writer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    /// Number of the target within the benchmark. The values of its records contain it.
    pub(super) number: u32,
    pub(super) topic: String,
    pub(super) partition: u32,
}

/// Returns all partitions of a topic as targets.
pub(super) fn of_topic(topic: &str, partitions: u32) -> Vec<Target> {
    (0..partitions).map(|number| Target { number, topic: topic.to_owned(), partition: number }).collect()
}

/// Reads all records of a target. Returns their numbers by offset; `None` for a record that the benchmark did not
/// write. With `node`, a gRPC address, it reads the replica of that node, otherwise it reads from the leader.
pub(super) async fn read_back(
    client: &Client,
    target: &Target,
    node: Option<String>,
) -> Result<Vec<Option<u64>>, Failure> {
    let consistency = if node.is_some() { Consistency::Stale } else { Consistency::Linearizable };
    let options = ReadOptions { max_bytes: Some(PAGE), consistency, node, ..ReadOptions::default() };
    let Target { number, topic, partition } = target;
    let mut numbers = Vec::new();
    loop {
        let page = client.read(topic, *partition, numbers.len() as u64, &options).await?;
        if page.records.is_empty() {
            return Ok(numbers);
        }
        for record in page.records {
            if record.offset != numbers.len() as u64 {
                return Err(Failure::refused(format!("{topic}/{partition} has a gap at offset {}", numbers.len())));
            }
            numbers.push(number_of(*number, &record.value));
        }
    }
}
