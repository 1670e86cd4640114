//! The signal that ends the tasks of a log.
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// Ends the tasks of a log.
#[derive(Debug, Default)]
pub(crate) struct StopSignal {
    flag: AtomicBool,
    changed: Notify,
}

impl StopSignal {
    pub(crate) fn set(&self) {
        self.flag.store(true, Ordering::Release);
        self.changed.notify_waiters();
    }

    pub(crate) fn is_set(&self) -> bool {
        self.flag.load(Ordering::Acquire)
    }

    pub(crate) async fn wait(&self) {
        let changed = self.changed.notified();
        tokio::pin!(changed);
        changed.as_mut().enable();
        if !self.is_set() {
            changed.await;
        }
    }
}
