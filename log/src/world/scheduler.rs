//! How a simulation takes the place of tokio on its thread.
//!
//! openraft spawns and sleeps through functions that take no `self`, so the scheduler cannot be a part of [`Env`](super::Env).
//! Like a tokio runtime, it is found through a thread-local.
use super::Instant;
use crate::{decoding::ServiceFault, halt::Halt};
use futures::future::BoxFuture;
use std::cell::Cell;

/// Runs tasks and timers in virtual time.
pub(crate) trait Scheduler {
    /// Reads the monotonic clock of the node whose code is running.
    fn now(&self) -> Instant;

    /// Resolves when that clock reaches `deadline`.
    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()>;

    /// Starts a task of that node.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Random bits for the election timeouts of openraft.
    fn next_u64(&self) -> u64;

    /// Marks that node as dead.
    fn halt(&self, reason: Halt);

    /// Records that a service has stopped on the current node.
    fn note_stopped_service(&self, fault: &ServiceFault);
}

/// Tells a simulation that a service has stopped on the current node. Nothing else would show it after the node is killed.
pub(crate) fn note_stopped_service(fault: &ServiceFault) {
    simulation().into_iter().for_each(|scheduler| scheduler.note_stopped_service(fault));
}

thread_local! {
    static SCHEDULER: Cell<Option<&'static dyn Scheduler>> = const { Cell::new(None) };
}

/// The scheduler of the simulation that runs on this thread. `None`: tasks run on tokio.
pub(super) fn simulation() -> Option<&'static dyn Scheduler> {
    SCHEDULER.get()
}

/// Sets the scheduler of this thread, and returns the previous one.
#[cfg(feature = "testing")]
pub(crate) fn replace_scheduler(scheduler: Option<&'static dyn Scheduler>) -> Option<&'static dyn Scheduler> {
    SCHEDULER.replace(scheduler)
}
