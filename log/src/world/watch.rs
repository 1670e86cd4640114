//! A watch channel that wakes its receivers in the same order in each run.
//!
//! Simulations need that to be reproducible, and tokio's watch channel spreads its waiters over several lists at random. So
//! here tokio's channel only holds the value, and the receivers wait on one `Notify`.
#![allow(clippy::disallowed_types, reason = "no task waits on the channel of tokio")]

use openraft_rt::{RecvError, Watch, WatchReceiver, WatchSender, watch::SendError};
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// The watch channels of openraft.
#[derive(Debug)]
pub struct OrderedWatch;

/// Sends the values of a [`OrderedWatch`].
#[derive(Debug)]
pub struct OrderedWatchSender<T> {
    value: watch::Sender<T>,
    /// Declared after `value`, so that the channel is closed when the last sender wakes the receivers.
    changed: Arc<NotifyOnDrop>,
}

#[derive(Debug, Default)]
struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

/// Receives the values of a [`OrderedWatch`].
#[derive(Debug)]
pub struct OrderedWatchReceiver<T> {
    value: watch::Receiver<T>,
    changed: Arc<Notify>,
}

impl Watch for OrderedWatch {
    type Sender<T: Send + Sync> = OrderedWatchSender<T>;
    type Receiver<T: Send + Sync> = OrderedWatchReceiver<T>;
    type Ref<'a, T: Send + 'a> = watch::Ref<'a, T>;

    fn channel<T: Send + Sync>(first: T) -> (OrderedWatchSender<T>, OrderedWatchReceiver<T>) {
        let sender = OrderedWatchSender { value: watch::Sender::new(first), changed: Arc::default() };
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T: Send + Sync> WatchSender<OrderedWatch, T> for OrderedWatchSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.value.send(value).map_err(|refused| SendError(refused.0))?;
        self.changed.0.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.value.send_if_modified(modify);
        if is_modified {
            self.changed.0.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    fn subscribe(&self) -> OrderedWatchReceiver<T> {
        OrderedWatchReceiver { value: self.value.subscribe(), changed: self.changed.0.clone() }
    }
}

impl<T: Send + Sync> WatchReceiver<OrderedWatch, T> for OrderedWatchReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // Created before the check, so that it also sees a change between the check and the wait.
            let notified = self.changed.notified();
            match self.value.has_changed() {
                Ok(false) => notified.await,
                // This does not wait. It marks the value as seen, or reports that the channel is closed.
                Ok(true) | Err(_) => return self.value.changed().await.map_err(|_| RecvError(())),
            }
        }
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.value.borrow_and_update()
    }
}

impl<T> Clone for OrderedWatchSender<T> {
    fn clone(&self) -> Self {
        OrderedWatchSender { value: self.value.clone(), changed: self.changed.clone() }
    }
}

impl<T> Clone for OrderedWatchReceiver<T> {
    fn clone(&self) -> Self {
        OrderedWatchReceiver { value: self.value.clone(), changed: self.changed.clone() }
    }
}
