//! The background task that collects data for `diagnostics`: it samples the sizes of topics, and saves the history of elections and
//! backups to its file.
use crate::monitoring::monitor::Monitor;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::timeout;

/// Pause between two rounds. A node that is killed loses the events of this time.
const INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the node stops.
pub(crate) async fn watch(monitor: Arc<Monitor>) {
    let observations = &monitor.observations;
    let mut has_failed = false;
    loop {
        let is_last = timeout(INTERVAL, monitor.life.stopping()).await.is_ok();
        if let Some(log) = monitor.life.opened() {
            // Until the node is ready, topics seem to grow because their partitions are being opened.
            if monitor.was_ready.load(Ordering::Relaxed) || monitor.is_ready() {
                observations.sample_sizes(log, monitor.life.uptime());
            }

            let saved = observations.history.save(log, &monitor.life.config.log.dir).await;
            if let (Err(error), false) = (&saved, has_failed) {
                tracing::warn!(%error, "cannot write the history of elections and backups; trying again");
            }
            has_failed = saved.is_err();
        }
        if is_last {
            return;
        }
    }
}
