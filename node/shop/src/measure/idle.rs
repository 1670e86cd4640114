//! Waits until the services have processed all events, so that an audit can compare their states.
use corduroy::cli::Failure;
use corduroy_client::Admin;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Time for the services to process all events.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Pause between two polls of the services.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of successive polls without a change after which the services are idle.
const IDLE_POLLS: u32 = 5;

/// Resolves when every partition of a service has processed all events of its sources, and no new ones arrive. `nodes`
/// are the admin addresses of all running nodes.
///
/// # Errors
/// The services are still busy after 2 minutes.
pub async fn until_idle(admin: &Admin, nodes: &[String]) -> Result<(), Failure> {
    let began = Instant::now();
    let mut quiet = 0;
    let mut before = Vec::new();
    while quiet < IDLE_POLLS {
        let mut now = Vec::new();
        let mut silent = 0;
        for node in nodes {
            match admin.diagnostics(node, Default::default()).await {
                Ok(found) => now.extend(found.consumers.into_iter().filter(|read| read.partition.is_some())),
                // A node that is too busy to answer still has work to do.
                Err(_) => silent += 1,
            }
        }
        now.sort_by_cached_key(|read| (read.name.clone(), read.partition, read.topic.clone(), read.source));

        let is_done = silent == 0 && !now.is_empty() && now.iter().all(|read| read.lag == Some(0));
        quiet = if is_done && now == before { quiet + 1 } else { 0 };
        if began.elapsed() > TIMEOUT {
            now.retain(|read| read.lag != Some(0));
            return Err(Failure::refused(format!(
                "the services have not processed all events within {TIMEOUT:?}: {silent} nodes are silent, {now:?}"
            )));
        }

        before = now;
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
