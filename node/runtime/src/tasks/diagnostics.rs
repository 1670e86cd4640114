//! Measures the growth of topics, and keeps the history of elections and backups in its file.
use crate::shared::Shared;
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::timeout;

/// Pause between two rounds. A node that is killed loses the events of this time.
const INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the node stops.
pub(crate) async fn watch(shared: Shared) -> Result<(), String> {
    let observations = shared.observations();
    let mut has_failed = false;
    loop {
        let is_last = timeout(INTERVAL, shared.stopping()).await.is_ok();
        if let Some(log) = shared.opened() {
            // Before that, topics seem to grow because their partitions are being opened.
            if shared.was_ready().load(Ordering::Relaxed) {
                observations.sample_sizes(log, shared.uptime());
            }
            let saved = observations.history.save(log, &shared.config().log.dir).await;
            if let (Err(error), false) = (&saved, has_failed) {
                tracing::warn!(%error, "cannot write the history of elections and backups; trying again");
            }
            has_failed = saved.is_err();
        }
        if is_last {
            return Ok(());
        }
    }
}
