//! Topics: their names and settings, and which of their records may be deleted.
use crate::{error::LogError, id::NodeId, time::Timestamp};
use corduroy_proto::v1 as pb;
use std::time::Duration;

/// A topic of the cluster map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Name of the topic.
    pub name: String,
    /// Id of the topic. It is never reused.
    pub id: u32,
    /// Replicas of each partition, the preferred leader first.
    pub partitions: Vec<Vec<NodeId>>,
    /// Replicas per partition.
    pub replication: u32,
    /// Whether each partition indexes the last record of each key.
    pub key_index: bool,
    /// Only nodes that run this service have replicas; `None`: any node.
    pub service: Option<String>,
    /// Which records may be deleted.
    pub retention: Retention,
}

/// A topic to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopic {
    /// Up to 63 of a-z, 0-9, '.', '_' and '-', beginning with a letter or a digit. One '_' in front of such a name marks
    /// a topic of the nodes themselves, which their clients cannot create or write.
    pub name: String,
    /// Number of partitions: at least 1, and fixed for the life of the topic.
    pub partitions: u32,
    /// Replicas per partition. `None`: 3, or the number of nodes while there are fewer.
    pub replication: Option<u32>,
    /// Whether to index the last record of each key, for [`append_if_key`](crate::Partition::append_if_key). This takes memory for every key.
    pub key_index: bool,
    /// Only nodes that run this service get replicas; `None`: any node.
    pub service: Option<String>,
    /// Which records may be deleted.
    pub retention: Retention,
}

impl NewTopic {
    /// A topic with this name and number of partitions, and default settings.
    pub fn new(name: impl Into<String>, partitions: u32) -> Self {
        NewTopic {
            name: name.into(),
            partitions,
            replication: None,
            key_index: false,
            service: None,
            retention: Retention::ALL,
        }
    }
}

/// Maximum length of a topic name, in bytes.
const NAME_BYTES: usize = 63;

/// Checks the name of a topic. Names are short, because they are stored, logged and used in paths.
///
/// # Errors
/// [`LogError::Invalid`] with the rule. A name that is too long is quoted only in part.
pub fn check_name(name: &str) -> Result<(), LogError> {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let first = name.bytes().next().is_some_and(plain);
    if first && name.len() <= NAME_BYTES && name.bytes().all(|byte| plain(byte) || b"._-".contains(&byte)) {
        return Ok(());
    }
    let quoted = &name[..name.floor_char_boundary(NAME_BYTES)];
    let more = if quoted.len() < name.len() { "…" } else { "" };
    Err(LogError::Invalid(format!(
        "{quoted:?}{more} is not a topic name: up to {NAME_BYTES} of a-z, 0-9, '.', '_' and '-', \
         beginning with a letter or a digit"
    )))
}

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
        let written = Timestamp(5);
        let at = |micros| Some(Timestamp(micros));
        assert!(!both.may_delete(written, 99, at(1_000_004)));
        assert!(both.may_delete(written, 100, at(1_000_004)));
        assert!(both.may_delete(written, 99, at(1_000_005)));
        assert!(!both.may_delete(written, 99, None), "a wrong clock deletes nothing");
        assert!(!both.may_delete(written, 99, at(0)));
        assert!(!Retention::ALL.may_delete(written, u64::MAX, at(u64::MAX)));
    }
}
