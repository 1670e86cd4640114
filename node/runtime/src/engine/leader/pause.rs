//! Tells a leader whether an operator has paused its service. The flag is in the cluster map, so it can be set while the leader is
//! stuck, or while its rules crash the process.
//!
//! A paused leader reads no source, begins no effect, and executes only those commands of operators that need no rules. When the flag
//! changes, the leader starts again from the applied state. That ends its readers, and its running attempts.
use corduroy_log::{
    CLUSTER_TOPIC, Consistency, Log,
    world::{self, Instant},
};
use corduroy_proto::runtime::command_call::What;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// How long the first leader waits for the cluster map. That covers an election. A service must also work while the map has no
/// majority.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two attempts to catch up with the map.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How often a waiting leader checks whether that has succeeded.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Whether a request calls the rules of its service, and so is refused during a pause.
pub(crate) fn needs_rules(what: Option<&What>) -> bool {
    !matches!(what, Some(What::Discard(_) | What::Cancel(_) | What::Skip(_)))
}

/// The pause of one service, as a node sees it after its start. Such a node has an old cluster map for a moment. If it led with that,
/// it would execute the very input for which the service was paused.
pub(crate) struct PauseFlag {
    log: Log,
    service: &'static str,
    /// This node has caught up with the map since it started, or has given up.
    is_settled: Arc<AtomicBool>,
}

impl PauseFlag {
    /// Begins to catch up with the cluster map, so that a later election does not have to wait for that.
    pub(crate) fn new(log: &Log, service: &'static str) -> Self {
        let is_settled = Arc::<AtomicBool>::default();
        drop(world::spawn(catch_up(log.clone(), is_settled.clone())));
        PauseFlag { log: log.clone(), service, is_settled }
    }

    /// Whether the service is paused. Only the first leader after the start of this node may have to wait.
    pub(super) async fn is_set(&self) -> bool {
        let began = Instant::now();
        while !self.is_settled.load(Ordering::Relaxed) && began.elapsed() < CATCH_UP_TIMEOUT {
            world::sleep(CHECK_INTERVAL).await;
        }

        self.is_settled.store(true, Ordering::Relaxed);
        self.log.is_paused(self.service)
    }
}

async fn catch_up(log: Log, is_settled: Arc<AtomicBool>) {
    while !log.is_stopping() && !is_settled.load(Ordering::Relaxed) {
        if log.offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await.is_ok() {
            break;
        }
        world::sleep(RETRY_PAUSE).await;
    }
    is_settled.store(true, Ordering::Relaxed);
}
