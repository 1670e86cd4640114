//! A watch channel that wakes its receivers in the same order in each run.
//!
//! That of tokio spreads them over several lists at random. So it only holds the value here, and the receivers wait in one list.
use futures::FutureExt as _;
use openraft_rt::{RecvError, Watch, WatchReceiver, WatchSender, watch::SendError};
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// The watch channels of a simulation.
#[derive(Debug)]
pub struct SimWatch;

/// Sends the values of a [`SimWatch`].
#[derive(Debug)]
pub struct SimWatchSender<T> {
    value: watch::Sender<T>,
    changed: Arc<Notify>,
}

/// Receives the values of a [`SimWatch`].
#[derive(Debug)]
pub struct SimWatchReceiver<T> {
    value: watch::Receiver<T>,
    changed: Arc<Notify>,
}

impl Watch for SimWatch {
    type Sender<T: Send + Sync> = SimWatchSender<T>;
    type Receiver<T: Send + Sync> = SimWatchReceiver<T>;
    type Ref<'a, T: Send + 'a> = watch::Ref<'a, T>;

    fn channel<T: Send + Sync>(first: T) -> (SimWatchSender<T>, SimWatchReceiver<T>) {
        let sender = SimWatchSender { value: watch::Sender::new(first), changed: Arc::default() };
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T: Send + Sync> WatchSender<SimWatch, T> for SimWatchSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.value.send(value).map_err(|refused| SendError(refused.0))?;
        self.changed.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.value.send_if_modified(modify);
        if is_modified {
            self.changed.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    fn subscribe(&self) -> SimWatchReceiver<T> {
        SimWatchReceiver { value: self.value.subscribe(), changed: self.changed.clone() }
    }
}

impl<T> Drop for SimWatchSender<T> {
    fn drop(&mut self) {
        // The receivers run on this thread, so they look only after the channel has closed.
        if self.value.sender_count() == 1 {
            self.changed.notify_waiters();
        }
    }
}

impl<T: Send + Sync> WatchReceiver<SimWatch, T> for SimWatchReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            match self.value.changed().now_or_never() {
                Some(result) => return result.map_err(|_| RecvError(())),
                None => self.changed.notified().await,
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

impl<T> Clone for SimWatchSender<T> {
    fn clone(&self) -> Self {
        SimWatchSender { value: self.value.clone(), changed: self.changed.clone() }
    }
}

impl<T> Clone for SimWatchReceiver<T> {
    fn clone(&self) -> Self {
        SimWatchReceiver { value: self.value.clone(), changed: self.changed.clone() }
    }
}
