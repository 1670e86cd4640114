//! The background task that measures the process and its data directory for `diagnostics`, and collects the refusals of clients.
use crate::monitoring::{
    diagnostics::{DataDirectory, ProcessState},
    monitor::Monitor,
};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{task::spawn_blocking, time::sleep};

/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// Rounds from one lookup of all files of the log to the next. There may be thousands.
const FILE_ROUNDS: u32 = 15;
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
    let log = loop {
        match monitor.life.opened() {
            Some(log) => break log,
            None => sleep(OPEN_INTERVAL).await,
        }
    };
    let directory = Arc::new(Mutex::new(DataDirectory::new(&monitor.life.config.log.dir)));

    for round in (0..FILE_ROUNDS).cycle() {
        monitor.observations.add_refusals(&monitor.registry().refusals, monitor.life.uptime());

        let directory = directory.clone();
        let log = log.clone();
        let measuring = spawn_blocking(move || {
            let mut directory = directory.lock().unwrap_or_else(PoisonError::into_inner);
            if round == 0 {
                directory.set_missing(log.missing_files());
            }
            ProcessState::measure(&mut directory)
        });
        if let Ok(state) = measuring.await {
            monitor.observations.set_process_state(state);
        }
        sleep(INTERVAL).await;
    }
}
