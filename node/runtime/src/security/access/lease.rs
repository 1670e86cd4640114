//! The access lease: how long a node trusts its copy of the access grants. A grant has the token hash and the rules of one
//! principal (a named client). Grants are stored in the cluster map, the replicated metadata of the cluster.
//!
//! A node that is cut off would never learn of a revocation. So it asks a majority regularly whether its map is current.
//!
//! **Invariant**: while the lease is valid, the node knows every change of access that is older than [`DURATION`].
use corduroy_log::Log;
use futures::FutureExt as _;
use std::time::{Duration, Instant};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

/// Long enough for an election. Running streams check the lease regularly, so a revoked right stops working within five seconds.
const DURATION: Duration = Duration::from_secs(4);
/// Pause between two renewals.
const INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two renewals while requests wait for one. Unauthenticated clients can cause such waits, so all waiting requests
/// share one renewal.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// Records when a majority last confirmed that this node's access grants are current.
#[derive(Debug, Default)]
pub(crate) struct AccessLease {
    /// When the last successful confirmation began.
    confirmed: watch::Sender<Option<Instant>>,
    awaited: Notify,
}

impl AccessLease {
    pub(crate) fn is_valid(&self) -> bool {
        self.confirmed.borrow().is_some_and(|began| began.elapsed() < DURATION)
    }

    /// Resolves when the map has every change from before this call. Needs a majority of the nodes.
    pub(crate) async fn renewed(&self) {
        let now = Some(Instant::now());
        let mut confirmed = self.confirmed.subscribe();
        while *confirmed.borrow_and_update() < now {
            self.awaited.notify_one();
            drop(timeout(2 * MIN_INTERVAL, confirmed.changed()).await);
        }
    }

    /// Renews the lease until the future is dropped. `log` returns the log once it is open.
    pub(crate) async fn keep<'a>(&self, log: impl Fn() -> Option<&'a Log>) {
        loop {
            let began = Instant::now();
            // A leader that does not answer must not use up the lease. Boxed, because the compiler limits how deep
            // futures are nested.
            if let Some(log) = log()
                && let Ok(Ok(())) = timeout(DURATION / 3, log.confirm_access().boxed()).await
            {
                self.confirmed.send_replace(Some(began));
            }

            sleep(MIN_INTERVAL).await;
            drop(timeout(INTERVAL - MIN_INTERVAL, self.awaited.notified()).await);
        }
    }
}
