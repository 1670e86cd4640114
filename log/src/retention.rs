//! The retention of a topic: which records may be deleted.
use crate::world::Timestamp;
use corduroy_proto::v1 as pb;
use std::time::Duration;

/// When the records of a topic may be deleted: as soon as one of the limits allows it. The default keeps all records.
///
/// Records are deleted in steps, so up to twice as many can be on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Keep records for at least this time, in whole seconds.
    pub age: Option<Duration>,
    /// Keep at least this many bytes of the newest records, counted for one replica of all partitions together. Each
    /// partition has an equal share.
    pub bytes: Option<u64>,
}

impl Retention {
    /// Keeps all records.
    pub const ALL: Retention = Retention { age: None, bytes: None };

    /// Checks that no limit is zero. The error says which one is.
    pub(crate) fn check(&self) -> Result<(), String> {
        match *self {
            Retention { age: Some(age), .. } if age.as_secs() == 0 => {
                Err(format!("invalid retention {age:?}: the minimum is one second"))
            }
            Retention { bytes: Some(0), .. } => Err("invalid retention of 0 bytes: the minimum is one byte".into()),
            _ => Ok(()),
        }
    }

    /// The share of one of `partitions` partitions.
    pub(crate) fn per_partition(self, partitions: usize) -> Retention {
        Retention { bytes: self.bytes.map(|bytes| bytes.div_ceil(partitions.max(1) as u64)), ..self }
    }

    /// Whether records may be deleted that are not younger than `time`, and after which the log has `bytes_after`. `now`
    /// is `None` if the clock is wrong.
    pub(crate) fn may_delete(&self, time: Timestamp, bytes_after: u64, now: Option<Timestamp>) -> bool {
        let age = now.map(|now| Duration::from_micros(now.0.saturating_sub(time.0)));
        self.bytes.is_some_and(|limit| bytes_after >= limit)
            || self.age.zip(age).is_some_and(|(limit, age)| age >= limit)
    }
}

impl From<pb::Retention> for Retention {
    fn from(pb::Retention { seconds, bytes }: pb::Retention) -> Self {
        Retention { age: (seconds > 0).then(|| Duration::from_secs(seconds)), bytes: (bytes > 0).then_some(bytes) }
    }
}

impl From<Retention> for pb::Retention {
    fn from(Retention { age, bytes }: Retention) -> Self {
        pb::Retention { seconds: age.map_or(0, |age| age.as_secs()), bytes: bytes.unwrap_or(0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_limit_that_is_reached_allows_deletion() {
        let both = Retention { age: Some(Duration::from_secs(1)), bytes: Some(100) };
        let (written, at) = (Timestamp(5), |micros| Some(Timestamp(micros)));
        assert!(!both.may_delete(written, 99, at(1_000_004)));
        assert!(both.may_delete(written, 100, at(1_000_004)));
        assert!(both.may_delete(written, 99, at(1_000_005)));
        assert!(!both.may_delete(written, 99, None), "a wrong clock deletes nothing");
        assert!(!both.may_delete(written, 99, at(0)));
        assert!(!Retention::ALL.may_delete(written, u64::MAX, at(u64::MAX)));
    }
}
