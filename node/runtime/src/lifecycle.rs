//! The phase of a running node: recovering its log, open, leaving or stopping. Its servers and tasks share this state.
//!
//! ```text
//!   recovering ─ set_log ─▶ open ─ set_leaving ─▶ leaving: unready, but serving ─ stop ─▶ stopping: servers and tasks end
//! ```
use crate::config::NodeConfig;
use corduroy_log::{Log, LogError, NodeId};
use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// The configuration of a running node, its log, and how far its shutdown is.
pub(crate) struct Lifecycle {
    pub(crate) config: NodeConfig,
    started: Instant,
    /// Set when recovery is complete.
    log: OnceLock<Log>,
    leaving: AtomicBool,
    /// True when the servers and tasks of the node have to end.
    stop: watch::Sender<bool>,
}

impl Lifecycle {
    pub(crate) fn new(config: NodeConfig) -> Self {
        Lifecycle {
            config,
            started: Instant::now(),
            log: OnceLock::new(),
            leaving: AtomicBool::new(false),
            stop: watch::Sender::new(false),
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.config.log.node
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// The log, once it is open.
    pub(crate) fn opened(&self) -> Option<&Log> {
        self.log.get()
    }

    /// The log, or an error while it is recovering.
    pub(crate) fn log(&self) -> Result<&Log, LogError> {
        let node = self.node();
        self.opened().ok_or_else(|| LogError::Unavailable(format!("node {node} is recovering its log")))
    }

    pub(crate) fn set_log(&self, log: Log) {
        if self.log.set(log).is_err() {
            unreachable!("a node opens its log once");
        }
    }

    /// Makes the node unready, so that load balancers send new requests elsewhere. Requests that arrive are still
    /// served.
    pub(crate) fn set_leaving(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stop.borrow()
    }

    /// Resolves when the node begins to stop.
    pub(crate) async fn stopping(&self) {
        let mut stop = self.stop.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = stop.wait_for(|stopping| *stopping).await;
    }

    /// Whether the node is told to stop, or about to be.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_stopping() || self.leaving.load(Ordering::Relaxed)
    }
}
