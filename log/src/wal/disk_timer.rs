//! Measures how long the disk has been busy. A disk that hangs reports no error, so the health monitor checks this time: a node
//! whose disk stays busy for too long gives up its leaderships, and finally halts (R25).
use crate::world::Instant;
use std::{sync::Mutex, time::Duration};

/// When the disk began its current work: a batch, or one step of a rotation.
#[derive(Default)]
pub(crate) struct DiskTimer(Mutex<Option<Instant>>);

impl DiskTimer {
    fn set(&self, since: Option<Instant>) {
        *self.0.lock().expect("nothing panics while it holds the time") = since;
    }

    /// Starts the timer, or restarts it if it is running.
    pub(crate) fn start(&self) {
        self.set(Some(Instant::now()));
    }

    pub(crate) fn stop(&self) {
        self.set(None);
    }

    /// Time since the start; `None` if the timer is stopped.
    pub(crate) fn elapsed(&self) -> Option<Duration> {
        (*self.0.lock().expect("nothing panics while it holds the time")).map(|since| since.elapsed())
    }
}
