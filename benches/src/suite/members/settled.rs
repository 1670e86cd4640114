//! Waits for the end of changes.
use super::load::TOPIC;
use corduroy::cli::Failure;
use corduroy_client::{Admin, ClusterStatus};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Maximum time of a change.
const TIMEOUT: Duration = Duration::from_secs(3600);
/// Pause between two status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long nothing must move. Moves are planned once a second, a few at a time.
const SETTLED_FOR: Duration = Duration::from_secs(3);

/// Waits until the cluster has this number of nodes, each with replicas, and nothing moves. Returns since when.
pub(super) async fn settled(admin: &Admin, nodes: u64) -> Result<Instant, Failure> {
    let begin = Instant::now();
    let mut since = None;
    while begin.elapsed() < TIMEOUT {
        // Requests can fail while leaders change.
        if admin.cluster().await.is_ok_and(|status| is_settled(&status, nodes)) {
            let since = *since.get_or_insert_with(Instant::now);
            if since.elapsed() >= SETTLED_FOR {
                return Ok(since);
            }
        } else {
            since = None;
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Failure::refused(format!("the cluster did not settle with {nodes} nodes within {TIMEOUT:?}")))
}

fn is_settled(status: &ClusterStatus, nodes: u64) -> bool {
    let has_replica = |id: u64| status.partitions.iter().any(|p| p.topic == TOPIC && p.replicas.contains(&id));
    status.nodes.len() as u64 == nodes
        && status.nodes.iter().all(|node| node.state == "active" && has_replica(node.id))
        && status.is_ready()
        && status.pending_moves == 0
        && status.moves.is_empty()
}

/// Waits until the node with this admin address is a member and ready. Returns its id.
pub(super) async fn admitted(admin: &Admin, address: &str) -> Result<u64, Failure> {
    let begin = Instant::now();
    while begin.elapsed() < TIMEOUT {
        let status = admin.cluster().await.unwrap_or_default();
        if let Some(node) = status.nodes.iter().find(|node| node.admin == address && node.ready) {
            return Ok(node.id);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Failure::refused(format!("the node at {address} did not join within {TIMEOUT:?}")))
}
