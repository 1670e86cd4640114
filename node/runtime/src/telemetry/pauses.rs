//! Notices that the process has not run for a while: it was stopped, swapped out, or its virtual machine was moved.
//!
//! Requests wait in its sockets meanwhile. Their senders give up, and continue at other nodes. Executing these old requests would do
//! harm: the deletion of a topic could hit a new topic with the same name, and the commit of an offset could undo later commits.
//! Requests do not say when they were sent, so the node refuses all requests of such kinds for a moment after a pause. A sender that
//! still waits sends its request again.
use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// A longer time without a tick is a pause.
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// Time to read the requests that have waited, and to check their tokens.
const DRAIN_TIME: Duration = Duration::from_secs(2);

/// The pauses of this process. The default notices none until [`Pauses::watch`] is called.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pauses(Arc<Mutex<Ticks>>);

#[derive(Debug, Default)]
struct Ticks {
    last: Option<Instant>,
    /// The end of the last pause.
    resumed: Option<Instant>,
}

impl Ticks {
    fn tick(&mut self, now: Instant) {
        if self.last.replace(now).is_some_and(|last| now.duration_since(last) > MIN_PAUSE) {
            self.resumed = Some(now);
        }
    }

    fn may_have_delayed(&mut self, received: Instant, now: Instant) -> bool {
        // After a pause, a request may be handled before the ticking thread wakes up. So tick here, too.
        if self.last.is_some() {
            self.tick(now);
        }
        self.resumed.is_some_and(|resumed| received < resumed + DRAIN_TIME)
    }
}

impl Pauses {
    fn ticks(&self) -> MutexGuard<'_, Ticks> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts to tick, until all clones are dropped. That needs a thread of its own: busy tasks are no pause.
    pub(crate) fn watch(&self) -> io::Result<()> {
        let ticks = Arc::downgrade(&self.0);
        let tick = move || {
            while ticks.upgrade().map(|ticks| Pauses(ticks).ticks().tick(Instant::now())).is_some() {
                thread::sleep(TICK_INTERVAL);
            }
        };
        thread::Builder::new().name("pauses".to_owned()).spawn(tick).map(drop)
    }

    /// Whether a request that was read at `received` may have been delayed by a pause, either in its socket or after it was read.
    pub(crate) fn may_have_delayed(&self, received: Instant) -> bool {
        self.ticks().may_have_delayed(received, Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_notices_a_pause_before_the_next_tick() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut ticks = Ticks::default();
        ticks.tick(at(0));
        assert!(!ticks.may_have_delayed(at(400), at(400)));

        assert!(ticks.may_have_delayed(at(1000), at(1000)));
        (11..=50).for_each(|tenth| ticks.tick(at(tenth * 100)));
        let is_delayed = [400, 2900, 3000].map(|received| ticks.may_have_delayed(at(received), at(5000)));
        assert_eq!(is_delayed, [true, true, false]);
    }
}
