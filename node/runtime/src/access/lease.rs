//! How long a node trusts the access grants in its cluster map.
//!
//! A node that is cut off would never learn of a revocation. So it asks a majority regularly whether its map is current.
//!
//! **Invariant**: while the lease is valid, the node knows every change of access that is older than [`DURATION`].
use corduroy_log::{Log, LogError};
use futures::FutureExt as _;
use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Long enough for an election. With the checks of streams, a lost right ends within five seconds.
const DURATION: Duration = Duration::from_secs(4);
/// Pause between two renewals.
const INTERVAL: Duration = Duration::from_millis(500);

/// When this node began the last confirmation of its map that has succeeded.
#[derive(Debug, Default)]
pub(crate) struct AccessLease(Mutex<Option<Instant>>);

impl AccessLease {
    pub(crate) fn is_valid(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|began| began.elapsed() < DURATION)
    }

    /// Brings the map up to date. Needs a majority of the nodes.
    pub(crate) async fn renew(&self, log: &Log) -> Result<(), LogError> {
        let began = Instant::now();
        // Boxed, because the compiler limits how deep futures are nested.
        log.confirm_access().boxed().await?;
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *last = (*last).max(Some(began));
        Ok(())
    }

    /// Renews it until this is dropped. `log` returns the log once it is open.
    pub(crate) async fn keep<'a>(&self, log: impl Fn() -> Option<&'a Log>) {
        loop {
            if let Some(log) = log() {
                // A leader that does not answer must not use up the lease.
                drop(timeout(DURATION / 3, self.renew(log)).await);
            }
            sleep(INTERVAL).await;
        }
    }
}
