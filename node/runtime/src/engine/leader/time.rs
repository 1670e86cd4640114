//! *Log time*, the timestamp that a leader gives its batches. It advances with the monotonic clock, and the wall clock changes its
//! speed by at most a tenth (R55). So it neither jumps within a term nor goes back.
use crate::config::LOG_TIME_SLEW;
use corduroy_log::{Log, Timestamp, world::Instant};
use std::sync::Arc;

/// Returns a time that log time must have reached. With it, a simulation skips hours.
pub(crate) type TimeFloor = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// The log time of one leader. It never decreases.
#[derive(Clone, Copy, Debug)]
pub struct LogTime(u64);

impl LogTime {
    /// Starts at the last time in the log, or at the wall clock if that is later.
    pub fn new(log: Timestamp, wall: Timestamp) -> Self {
        LogTime(log.max(wall).0)
    }

    /// Advances by `passed` microseconds of the monotonic clock, adjusted towards the wall clock.
    pub fn advance(&mut self, passed: u64, wall: Timestamp) -> Timestamp {
        let expected = self.0.saturating_add(passed);
        let room = passed / u64::from(LOG_TIME_SLEW);
        self.0 = wall.0.clamp(expected - room, expected.saturating_add(room));
        Timestamp(self.0)
    }
}

/// The log time of a leader. Its wall clock is the estimate of the cluster's time, which ignores a clock that is wrong.
pub struct LeaderClock {
    time: LogTime,
    /// When `time` was last advanced.
    advanced_at: Instant,
    floor: Option<TimeFloor>,
}

impl LeaderClock {
    /// Starts at the time of the log's last batch, or at the wall clock if that is later.
    pub fn new(log: &Log, last: Timestamp, floor: Option<TimeFloor>) -> Self {
        LeaderClock { time: LogTime::new(last, log.time().estimate), advanced_at: Instant::now(), floor }
    }

    /// The current log time.
    pub fn now(&mut self, log: &Log) -> Timestamp {
        let now = Instant::now();
        let passed = (now - self.advanced_at).as_micros() as u64;
        // Shorter intervals accumulate until a later call, because a tenth of them would be rounded down to almost
        // nothing.
        if passed >= 100 {
            self.advanced_at = now;
            self.time.advance(passed, log.time().estimate);
        }

        if let Some(floor) = &self.floor {
            self.time.0 = self.time.0.max(floor().0);
        }
        Timestamp(self.time.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// However the wall clock jumps, one second of log time takes 0.9 to 1.1 seconds.
        #[test]
        fn wall_clock_jump_changes_speed_by_a_tenth_at_most(
            steps in proptest::collection::vec((0..1_000_000u64, any::<u32>()), 1..50)
        ) {
            let mut time = LogTime::new(Timestamp(5_000_000), Timestamp(7_000_000));
            let (mut last, mut total_passed) = (7_000_000, 0);
            for (passed, wall) in steps {
                let now = time.advance(passed, Timestamp(wall.into())).0;
                prop_assert!(now >= last, "log time decreased");
                let advanced = now - last;
                prop_assert!(
                    advanced * 10 >= passed * 9 && advanced * 10 <= passed * 11,
                    "log time advanced by {advanced} µs in {passed} µs"
                );
                (last, total_passed) = (now, total_passed + passed);
            }
            prop_assert!(last <= 7_000_000 + total_passed * 11 / 10);
        }
    }

    #[test]
    fn new_leader_with_late_clock_continues_from_log_time() {
        let mut time = LogTime::new(Timestamp(9_000_000), Timestamp(1_000_000));
        assert_eq!(time.advance(1_000, Timestamp(1_001_000)), Timestamp(9_000_900));
    }
}
