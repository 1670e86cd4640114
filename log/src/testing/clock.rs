//! A node's clocks: an oscillator that may run faster or slower than virtual time, and a wall clock that follows it.
use super::{executor, lock, tasks::Current};
use crate::world::{Clock, Instant};
use corduroy_proto::Timestamp;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

/// Wall-clock time at the start of a run: 2026-01-01T00:00:00Z.
const START_MICROS: u64 = 1_767_225_600_000_000;
/// Rate of an accurate clock: local nanoseconds per 1000 virtual ones.
const USUAL_RATE: u64 = 1000;

/// A node's clocks. They belong to the machine and keep running across restarts.
#[derive(Clone, Debug, Default)]
pub(super) struct SimClock {
    offset_micros: Arc<AtomicI64>,
    oscillator: Arc<Mutex<Oscillator>>,
    misread: Arc<MisreadCounts>,
}

/// How often a clock was read while it deviated from virtual time.
#[derive(Debug, Default)]
struct MisreadCounts {
    wall: AtomicU64,
    monotonic: AtomicU64,
}

/// Converts virtual to local time. Both are in nanoseconds since the run began.
#[derive(Clone, Copy, Debug)]
struct Oscillator {
    /// Virtual time at which the current rate was set.
    since: u64,
    /// Local time at that moment.
    local: u64,
    /// Local nanoseconds per 1000 virtual ones.
    rate: u64,
}

impl Default for Oscillator {
    fn default() -> Self {
        Oscillator { since: 0, local: 0, rate: USUAL_RATE }
    }
}

impl Oscillator {
    /// The local time at a virtual time, which must not be before `since`.
    fn local_at(&self, virtual_nanos: u64) -> u64 {
        let passed = u128::from(virtual_nanos - self.since) * u128::from(self.rate) / 1000;
        self.local + passed as u64
    }
}

impl SimClock {
    pub(super) fn set_offset(&self, micros: i64) {
        self.offset_micros.store(micros, Ordering::Relaxed);
    }

    /// Sets the wall clock to virtual time.
    pub(super) fn synchronize(&self) {
        let now = virtual_nanos();
        let local = lock(&self.oscillator).local_at(now);
        self.set_offset((now / 1000) as i64 - (local / 1000) as i64);
    }

    /// Sets the rate: `permille` local nanoseconds pass in 1000 virtual ones.
    pub(super) fn set_rate(&self, permille: u64) {
        assert!(permille > 0, "the rate of a clock must be above 0: a stopped clock never wakes a task");
        let now = virtual_nanos();
        let mut oscillator = lock(&self.oscillator);
        *oscillator = Oscillator { since: now, local: oscillator.local_at(now), rate: permille };
    }

    fn local_nanos(&self) -> u64 {
        let oscillator = *lock(&self.oscillator);
        if oscillator.rate != USUAL_RATE {
            self.misread.monotonic.fetch_add(1, Ordering::Relaxed);
        }
        oscillator.local_at(virtual_nanos())
    }

    /// Reads of the wall clock while it had an offset, and of the monotonic clock while it had another rate.
    pub(super) fn misreadings(&self) -> (u64, u64) {
        (self.misread.wall.load(Ordering::Relaxed), self.misread.monotonic.load(Ordering::Relaxed))
    }

    /// Virtual time until the clock reaches `local` at its current rate.
    fn until(&self, local: Instant) -> Duration {
        let oscillator = *lock(&self.oscillator);
        let missing = u128::from(local.as_nanos().saturating_sub(oscillator.local_at(virtual_nanos()))) * 1000;
        Duration::from_nanos(u64::try_from(missing.div_ceil(u128::from(oscillator.rate))).unwrap_or(u64::MAX / 2))
    }
}

impl Clock for SimClock {
    fn now(&self) -> Timestamp {
        let offset = self.offset_micros.load(Ordering::Relaxed);
        if offset != 0 {
            self.misread.wall.fetch_add(1, Ordering::Relaxed);
        }
        Timestamp((START_MICROS + self.local_nanos() / 1000).saturating_add_signed(offset))
    }
}

fn virtual_nanos() -> u64 {
    executor::elapsed().as_nanos() as u64
}

/// Reads the monotonic clock of the current node. In code of the test itself, that is virtual time.
pub(super) fn now() -> Instant {
    Instant::from_nanos(Current::clock().map_or_else(virtual_nanos, |clock| clock.local_nanos()))
}

/// Virtual time until that clock reaches `instant`.
pub(super) fn time_until(instant: Instant) -> Duration {
    match Current::clock() {
        Some(clock) => clock.until(instant),
        None => instant - Instant::from_nanos(virtual_nanos()),
    }
}
