//! Tasks, timers, and halting a node.
use crate::halt::Halt;
use openraft_rt::AsyncRuntime;
use std::{any::Any, future::Future};

/// The message of a caught panic.
pub fn panic_message(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".to_owned())
}

/// The runtime: openraft's, plus what the log needs beyond it.
pub trait Tasks: AsyncRuntime + Copy + Clone + Default + Eq + Ord + Send + Sync {
    /// Runs a future separately from all others. In the real world it has its own thread and may block. It ends with
    /// the future.
    fn spawn_dedicated<F>(name: &str, future: F)
    where
        F: Future<Output = ()> + Send + 'static;

    /// Ends this node at once: nothing after this call is sent or written. In the real world the process exits with
    /// [`Halt::exit_code`]. In the simulated world the node is marked dead and the call returns; the caller must do
    /// nothing more.
    fn halt(reason: Halt);
}
