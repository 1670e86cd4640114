//! Topics: their names and settings, and which of their records may be deleted.
use crate::{error::LogError, id::NodeId};
use corduroy_proto::{Retention, Timestamp};
use std::time::Duration;

/// A topic, with its settings and the nodes that have its replicas.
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

impl Topic {
    /// Checks that the topic can grow to `total` partitions. `limit` is the maximum number of partitions per topic.
    ///
    /// # Errors
    /// [`LogError::Invalid`] with the reason.
    pub fn check_growth(&self, total: u32, limit: u32) -> Result<(), LogError> {
        let name = &self.name;
        let count = self.partitions.len();
        let why = if self.service.as_ref() == Some(name) {
            "it is the topic of a service, whose aggregates cannot move. See \"Move a service to more partitions\" in \
             docs/use/versions.md"
                .to_owned()
        } else if self.key_index {
            "its key index needs each key to stay in its partition. Copy the records to a new topic".to_owned()
        } else if total as usize <= count {
            format!("it has {count}, and partitions can only be added")
        } else if total > limit {
            format!("the limit is {limit}. Raise limits.partitions")
        } else {
            return Ok(());
        };
        Err(LogError::Invalid(format!("topic {name:?} cannot get {total} partitions: {why}")))
    }
}

/// The topic with the keys that encrypt personal data, and the name of its service. Only backups and other replicas get its records. It
/// cannot be deleted or paused, and its retention cannot be changed.
pub const PEOPLE_TOPIC: &str = "_people";

/// Refuses [`PEOPLE_TOPIC`]. `action` completes the sentence "it cannot be ...".
///
/// # Errors
/// [`LogError::Invalid`].
#[doc(hidden)]
pub fn check_not_people(topic: &str, action: &str) -> Result<(), LogError> {
    match topic {
        PEOPLE_TOPIC => {
            Err(LogError::Invalid(format!("{topic} has the keys of personal data, and cannot be {action}")))
        }
        _ => Ok(()),
    }
}

/// Maximum length of a topic name in bytes, as in Kafka.
pub const TOPIC_NAME_BYTES: usize = 249;
/// Maximum length of other names in bytes, and of the part of an invalid name that an error quotes.
const NAME_BYTES: usize = 63;

/// Checks the name of a topic. Upper and lower case differ.
///
/// # Errors
/// [`LogError::Invalid`] with the rule. A long name is quoted only in part.
pub fn check_topic_name(name: &str) -> Result<(), LogError> {
    match name.len() <= TOPIC_NAME_BYTES && is_word(name) {
        true => Ok(()),
        false => Err(invalid_name(name, &format!("a topic name: up to {TOPIC_NAME_BYTES} of A-Z, a-z"))),
    }
}

/// Checks the name of a service or a principal (a client identity). These are short and in lower case, because they are also used
/// in paths and in the names of environment variables.
///
/// # Errors
/// As [`check_topic_name`].
pub fn check_name(name: &str) -> Result<(), LogError> {
    match name.len() <= NAME_BYTES && is_word(name) && !name.contains(char::is_uppercase) {
        true => Ok(()),
        false => Err(invalid_name(name, &format!("a valid name: up to {NAME_BYTES} of a-z"))),
    }
}

fn is_word(name: &str) -> bool {
    name.starts_with(char::is_alphanumeric)
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

fn invalid_name(name: &str, expected: &str) -> LogError {
    let quoted = &name[..name.floor_char_boundary(NAME_BYTES)];
    let more = if quoted.len() < name.len() { "…" } else { "" };
    LogError::Invalid(format!(
        "{quoted:?}{more} is not {expected}, 0-9, '.', '_' and '-', beginning with a letter or a digit"
    ))
}

/// Checks that no limit of a retention is zero. The error says which one is.
pub(crate) fn check_retention(retention: Retention) -> Result<(), LogError> {
    let why = match retention {
        Retention { age: Some(age), .. } if age.as_secs() == 0 => format!("{age:?}: the minimum is one second"),
        Retention { bytes: Some(0), .. } => "of 0 bytes: the minimum is one byte".into(),
        _ => return Ok(()),
    };
    Err(LogError::Invalid(format!("invalid retention {why}")))
}

/// Whether the retention allows deleting some records. `time` is the time of the youngest of them, and `bytes_after` the size of
/// all later records. `now` is a time that a majority of the nodes' clocks has reached. It is `None` if too few nodes are heard,
/// and then nothing expires by age.
pub(crate) fn may_delete(retention: Retention, time: Timestamp, bytes_after: u64, now: Option<Timestamp>) -> bool {
    let age = now.map(|now| Duration::from_micros(now.0.saturating_sub(time.0)));
    retention.bytes.is_some_and(|limit| bytes_after >= limit)
        || retention.age.zip(age).is_some_and(|(limit, age)| age >= limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_limit_that_is_reached_allows_deletion() {
        let both = Retention { age: Some(Duration::from_secs(1)), bytes: Some(100) };
        let written = Timestamp(5);
        let at = |micros| Some(Timestamp(micros));
        assert!(!may_delete(both, written, 99, at(1_000_004)));
        assert!(may_delete(both, written, 100, at(1_000_004)));
        assert!(may_delete(both, written, 99, at(1_000_005)));
        assert!(!may_delete(both, written, 99, None), "an unknown time deletes nothing");
        assert!(!may_delete(both, written, 99, at(0)));
        assert!(!may_delete(Retention::ALL, written, u64::MAX, at(u64::MAX)));
    }
}
