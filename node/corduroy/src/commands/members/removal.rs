//! Waits until a node has left the cluster. It leaves only when other nodes have all its replicas and its vote, so its machine can then
//! be shut down.
use crate::{commands::up::wait::ProgressLine, exit::Failure, output::count};
use corduroy_client::{Admin, ClusterStatus};
use corduroy_runtime::config::show_duration;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How often the status is read.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node must be listed as active before its removal counts as cancelled. Some nodes learn of a removal late.
const ACTIVE_FOR: Duration = Duration::from_secs(3);

/// What one status says about a removal.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Left,
    /// The node is not being removed.
    Active,
    /// With what the removal waits for.
    Waiting(String),
}

/// Waits until node `id` has left.
///
/// # Errors
/// The removal was cancelled, it has not ended within `limit`, or the cluster refuses the request.
pub(super) async fn wait(admin: &Admin, id: u64, limit: Option<Duration>) -> Result<(), Failure> {
    let start = Instant::now();
    let mut last_leaving = start;
    let mut line = ProgressLine::new();
    loop {
        let progress = match admin.cluster().await {
            Ok(cluster) => progress(&cluster, id),
            Err(error) if error.is_retryable() => Progress::Waiting(error.to_string()),
            Err(error) => return Err(error.into()),
        };

        match progress {
            Progress::Left => break,
            Progress::Active if last_leaving.elapsed() < ACTIVE_FOR => {}
            Progress::Active => {
                return Err(Failure::refused(format!("the removal was cancelled: node {id} stays a member")));
            }
            Progress::Waiting(why) => {
                if let Some(limit) = limit.filter(|limit| start.elapsed() >= *limit) {
                    return Err(Failure::refused(format!(
                        "node {id} has not left within {}: {why}. The removal goes on. If the node runs, do not stop it yet",
                        show_duration(limit)
                    )));
                }
                last_leaving = Instant::now();
                line.show(&format!("removing node {id}: {why}"));
            }
        }
        sleep(POLL_INTERVAL).await;
    }

    line.clear();
    Ok(())
}

fn progress(cluster: &ClusterStatus, id: u64) -> Progress {
    // A node that is starting may not know all members yet.
    let is_current = cluster.nodes.iter().any(|node| node.ready);
    let stalled = cluster.moves.iter().find_map(|moving| Some((moving, moving.waits_for.as_ref()?)));

    Progress::Waiting(match (cluster.nodes.iter().find(|node| node.id == id), stalled) {
        (None, _) if is_current => return Progress::Left,
        (Some(node), _) if is_current && node.state == "active" => return Progress::Active,
        (_, Some((moving, reason))) => format!("{}/{} waits: {reason}", moving.topic, moving.partition),
        (Some(node), None) if is_current => format!("{} left to move", count(node.partitions, "partition")),
        _ => "no node is ready".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_client::NodeView;

    fn cluster(state: &str, ready: bool) -> ClusterStatus {
        let node = NodeView { id: 1, state: state.into(), ready, partitions: 2, ..NodeView::default() };
        ClusterStatus { nodes: vec![node], ..ClusterStatus::default() }
    }

    #[test]
    fn node_has_left_only_if_a_ready_node_does_not_list_it() {
        assert_eq!(progress(&cluster("active", true), 4), Progress::Left);
        assert_eq!(progress(&cluster("", false), 4), Progress::Waiting("no node is ready".into()));
        assert_eq!(progress(&cluster("leaving", true), 1), Progress::Waiting("2 partitions left to move".into()));
        assert_eq!(progress(&cluster("active", true), 1), Progress::Active);
    }
}
