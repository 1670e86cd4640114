//! The settings of a topic.
use crate::v1;
use std::time::Duration;

/// A topic to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopic {
    /// Up to 249 of A-Z, a-z, 0-9, '.', '_' and '-', beginning with a letter or a digit. One '_' in front of such a name marks
    /// a topic of the nodes themselves, which their clients cannot create or write.
    pub name: String,
    /// Number of partitions: at least 1. A topic without a key index can get more later, unless it holds a service.
    pub partitions: u32,
    /// Replicas per partition. `None`: 3, or the number of nodes while there are fewer.
    pub replication: Option<u32>,
    /// Whether to index the last record of each key, for `append_if_key` and `read_key`. This takes memory for every key.
    /// A key can then be appended only to [its partition](crate::partition_for_key).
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

/// When the records of a topic may be deleted: as soon as one of the limits allows it. The default keeps all records.
///
/// Records are deleted in steps, so up to twice as many can be on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Keep records for at least this time, rounded up to whole seconds.
    pub age: Option<Duration>,
    /// Keep at least this many bytes of the newest records, counted for one replica of all partitions together. Each
    /// partition has an equal share. A key index counts for 256 bytes per record.
    pub bytes: Option<u64>,
}

impl Retention {
    /// Keeps all records.
    pub const ALL: Retention = Retention { age: None, bytes: None };
}

impl From<v1::Retention> for Retention {
    fn from(v1::Retention { seconds, bytes }: v1::Retention) -> Self {
        Retention { age: (seconds > 0).then(|| Duration::from_secs(seconds)), bytes: (bytes > 0).then_some(bytes) }
    }
}

impl From<Retention> for v1::Retention {
    fn from(Retention { age, bytes }: Retention) -> Self {
        // In the message, 0 means that there is no limit.
        let seconds = |age: Duration| age.as_secs().saturating_add(u64::from(age.subsec_nanos() > 0)).max(1);
        v1::Retention { seconds: age.map_or(0, seconds), bytes: bytes.map_or(0, |bytes| bytes.max(1)) }
    }
}
