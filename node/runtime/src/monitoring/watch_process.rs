//! The background task that measures the process and its data directory for `diagnostics`, and collects the refusals of clients.
use crate::monitoring::{
    diagnostics::{DataDirectory, ProcessState},
    monitor::Monitor,
};
use std::{sync::Arc, time::Duration};
use tokio::{task::spawn_blocking, time::sleep};

/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two checks whether the log is open. A directory that is replaced in this time passes for the right one.
const OPEN_INTERVAL: Duration = Duration::from_millis(50);

/// Runs until the node stops.
pub(crate) async fn watch(monitor: Arc<Monitor>) {
    tokio::select! {
        () = measure(&monitor) => {}
        () = monitor.life.stopping() => {}
    }
}

async fn measure(monitor: &Monitor) {
    while monitor.life.opened().is_none() {
        sleep(OPEN_INTERVAL).await;
    }
    let directory = Arc::new(DataDirectory::new(&monitor.life.config.log.dir));

    loop {
        monitor.observations.add_refusals(&monitor.registry().refusals, monitor.life.uptime());

        let directory = directory.clone();
        if let Ok(state) = spawn_blocking(move || ProcessState::measure(&directory)).await {
            monitor.observations.set_process_state(state);
        }
        sleep(INTERVAL).await;
    }
}
