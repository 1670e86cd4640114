//! Carries wakes and callbacks between the tasks of the log and the thread of the WAL's writer, in batches.
//!
//! A thread that is woken often runs at once, in place of the one that has woken it. If the first append woke the writer, it would
//! sync a batch of one. If each callback woke its task, each ack would be a packet. So both go through one task of the log, which
//! wakes the writer after all ready groups have run, and calls the callbacks of a batch together.
//!
//! **Invariant**: each job runs once, in the order of its submission. The writer may outlive the runtime, so a job also runs when it is
//! dropped.
use crate::world;
use std::{
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Wake, Waker},
};
use tokio::sync::mpsc;

/// The handle of the task. That ends when the last handle is dropped.
#[derive(Clone)]
pub(super) struct Relay(mpsc::UnboundedSender<Job>);

/// Runs when it is dropped.
struct Job {
    run: Option<Box<dyn FnOnce() + Send>>,
    /// The tasks that are ready run before it.
    is_last: bool,
}

impl Drop for Job {
    fn drop(&mut self) {
        if let Some(run) = self.run.take() {
            run();
        }
    }
}

impl Relay {
    pub(super) fn start() -> Self {
        let (sender, mut jobs) = mpsc::unbounded_channel::<Job>();
        drop(world::spawn(async move {
            while let Some(job) = jobs.recv().await {
                if job.is_last {
                    world::yield_now().await;
                }
                drop(job);
            }
        }));
        Relay(sender)
    }

    /// Runs a function on a thread of the log.
    pub(super) fn run(&self, function: impl FnOnce() + Send + 'static) {
        drop(self.0.send(Job { run: Some(Box::new(function)), is_last: false }));
    }

    /// Waits for a future. Its wakes arrive after the tasks that are ready have run.
    pub(super) async fn wait<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|cx| {
            let waker = Waker::from(Arc::new(RelayedWaker { relay: self.clone(), waker: cx.waker().clone() }));
            future.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }
}

struct RelayedWaker {
    relay: Relay,
    waker: Waker,
}

impl Wake for RelayedWaker {
    fn wake(self: Arc<Self>) {
        let waker = self.waker.clone();
        drop(self.relay.0.send(Job { run: Some(Box::new(move || waker.wake())), is_last: true }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;
    use tokio::runtime::Builder;

    #[test]
    fn jobs_run_in_order_even_if_the_runtime_ends() {
        let runtime = Builder::new_current_thread().build().expect("a runtime");
        let relay = runtime.block_on(async { Relay::start() });
        let (sender, done) = channel();
        let submit = |number: u32| {
            let sender = sender.clone();
            relay.run(move || sender.send(number).expect("the test waits for it"));
        };

        submit(1);
        submit(2);
        assert!(done.try_recv().is_err(), "the task has not run yet");
        drop(runtime);
        submit(3);
        assert_eq!(Vec::from_iter(done.try_iter()), [1, 2, 3]);
    }
}
