//! The retention of a topic: which records may be deleted.
use crate::{Admin, Error, TopicInfo};
use corduroy_proto::v1;
use std::time::Duration;

/// When the records of a topic may be deleted: as soon as one of the limits allows it. The default keeps all records.
///
/// Records are deleted in steps, so up to twice as many can be on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Keep records for at least this time. It is rounded up to whole seconds, and is at least one.
    pub age: Option<Duration>,
    /// Keep at least this many bytes of the newest records, counted for one replica of all partitions together. Each
    /// partition has an equal share.
    pub bytes: Option<u64>,
}

impl Retention {
    /// Keeps all records.
    pub const ALL: Retention = Retention { age: None, bytes: None };

    pub(crate) fn from_wire(v1::Retention { seconds, bytes }: v1::Retention) -> Self {
        Retention { age: (seconds > 0).then(|| Duration::from_secs(seconds)), bytes: (bytes > 0).then_some(bytes) }
    }

    pub(crate) fn to_wire(self) -> v1::Retention {
        // On the wire, 0 means that there is no limit.
        let seconds = |age: Duration| age.as_secs().saturating_add(u64::from(age.subsec_nanos() > 0)).max(1);
        v1::Retention { seconds: self.age.map_or(0, seconds), bytes: self.bytes.map_or(0, |bytes| bytes.max(1)) }
    }
}

impl Admin {
    /// Changes which records a topic keeps. The others are deleted in the background, and reads of them fail with
    /// [`Error::Trimmed`]. Records that a listening service has not read yet are kept in any case.
    ///
    /// # Errors
    /// `UnknownTopic`; `Invalid` for a topic of the nodes; `NotAllowed`, `Unavailable`, `UnknownOutcome`.
    ///
    /// ```
    #[doc = include_str!("../doc/admin.rs")]
    /// # use corduroy_client::Retention;
    /// admin.create_topic("clicks", 1, None).await?;
    /// let retention = Retention { bytes: Some(50_000_000_000), ..Retention::ALL };
    /// assert_eq!(admin.set_retention("clicks", retention).await?.retention, retention);
    /// # Ok(()) }) }
    /// ```
    pub async fn set_retention(&self, name: &str, retention: Retention) -> Result<TopicInfo, Error> {
        let retention = Some(retention.to_wire());
        self.alter(v1::AlterTopicRequest { name: name.to_owned(), replication: 0, retention }).await
    }
}
