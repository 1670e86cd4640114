//! Measures when partitions have a new leader after a node was killed, by polling the other nodes.
use corduroy_client::Admin;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// Pause between two rounds of requests. A measured time is too long by at most this pause and the time of one round.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The new leader of a partition.
#[derive(Clone, Copy, Debug)]
pub struct NewLeader {
    /// Id of the node.
    pub node: u64,
    /// Time from the kill until the node answered as leader.
    pub after: Duration,
}

/// Resolves when each of these partitions of `topic` has a leader among `others`, which are admin addresses. Returns
/// the new leaders by partition; `since` is the time of the kill.
pub async fn watch(
    admin: Admin,
    others: Vec<String>,
    topic: &str,
    partitions: BTreeSet<u32>,
    since: Instant,
) -> BTreeMap<u32, NewLeader> {
    let mut led = BTreeMap::new();
    while led.len() < partitions.len() {
        for other in &others {
            // A node that does not answer is asked again in the next round.
            let Ok(status) = admin.node_status(other).await else { continue };
            let now = NewLeader { node: status.node, after: since.elapsed() };
            for partition in status.partitions.iter().filter(|p| p.topic == topic && p.role == "leader") {
                if partitions.contains(&partition.partition) {
                    led.entry(partition.partition).or_insert(now);
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    led
}
