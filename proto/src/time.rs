//! Points in time. No safety property depends on them.
use std::{
    fmt,
    ops::Add,
    time::{Duration, SystemTime},
};

/// Microseconds since 1970-01-01T00:00:00Z. Converts to and from [`SystemTime`].
///
/// A time between two microseconds becomes the later one, so "at or after" keeps its meaning. A time before 1970 becomes 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct Timestamp(pub u64);

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}s", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// Saturates at the latest time.
impl Add<Duration> for Timestamp {
    type Output = Timestamp;

    fn add(self, duration: Duration) -> Timestamp {
        Timestamp(self.0.saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }
}

impl From<Timestamp> for SystemTime {
    fn from(time: Timestamp) -> Self {
        SystemTime::UNIX_EPOCH + Duration::from_micros(time.0)
    }
}

impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Self {
        prost_types::Timestamp::from(time).into()
    }
}

impl From<Timestamp> for prost_types::Timestamp {
    fn from(time: Timestamp) -> Self {
        // Both fit: there are fewer than 2^45 seconds, and fewer than 10^9 nanoseconds.
        prost_types::Timestamp { seconds: (time.0 / 1_000_000) as i64, nanos: (time.0 % 1_000_000 * 1_000) as i32 }
    }
}

impl From<prost_types::Timestamp> for Timestamp {
    fn from(time: prost_types::Timestamp) -> Self {
        let Ok(seconds) = u64::try_from(time.seconds) else { return Timestamp(0) };
        let nanos = u64::try_from(time.nanos).unwrap_or(0);
        Timestamp(seconds.saturating_mul(1_000_000).saturating_add(nanos.div_ceil(1000)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_rounded_up_to_a_microsecond() {
        let at = |seconds, nanos| Timestamp::from(prost_types::Timestamp { seconds, nanos }).0;
        assert_eq!(at(2, 5000), 2_000_005);
        assert_eq!(at(2, 5001), 2_000_006);
        assert_eq!(at(2, 999_999_999), 3_000_000);
        assert_eq!((at(-1, 999_999_999), at(0, 0), at(i64::MAX, 0)), (0, 0, u64::MAX));
        assert_eq!(Timestamp::from(SystemTime::from(Timestamp(2_000_005))), Timestamp(2_000_005));
    }
}
