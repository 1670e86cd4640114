//! Reads of record pages and partition bounds.
use crate::{Client, Consistency, Error, Record, pool::Channel, retry::CallKind};
use corduroy_proto::v1::{self, log_client::LogClient};
use std::future::Future;
use tonic::Status;

/// Options of a read. The default is a linearizable read at the leader, with pages of about 1 MiB.
#[derive(Clone, Debug, Default)]
pub struct ReadOptions {
    /// Which appends the read must see.
    pub consistency: Consistency,
    /// Soft limit on the bytes of a page. `None`: 1 MiB.
    pub max_bytes: Option<u64>,
    /// Maximum number of records of a page. `None`: no limit.
    pub max_records: Option<u32>,
    /// gRPC address of the only node to ask. `None`: the leader, or for non-linearizable reads also other replicas.
    pub node: Option<String>,
    /// For [`Client::read`]: the [`RecordPage::restore_id`] that was stored with the offset. `None`: the offset is not checked.
    pub restore_id: Option<u64>,
    /// For [`Client::read`]: the [`RecordPage::topic_id`] that was stored with the offset. If that topic was deleted, the read fails with
    /// `UnknownTopic`, even if a new one has its name.
    pub topic_id: Option<u32>,
}

/// A page of records, and the bounds of the partition at the time of the read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordPage {
    /// Records in offset order, without gaps. Empty if there is no record at the offset yet.
    pub records: Vec<Record>,
    /// First offset that is kept.
    pub start_offset: u64,
    /// First offset that is not readable yet, at the replica that answered.
    pub end_offset: u64,
    /// Identifies the last restore of the cluster from a backup; 0 if there was none. Store it with the offset.
    pub restore_id: u64,
    /// Distinguishes the topic from earlier and later ones with the same name. Store it with the offset.
    pub topic_id: u32,
}

/// The bounds of a partition: offsets in `start..end` are readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offsets {
    /// First offset that is kept.
    pub start: u64,
    /// First offset that is not readable yet.
    pub end: u64,
}

impl Client {
    /// Reads one page of records, starting at `offset`.
    ///
    /// # Errors
    /// `OffsetOutOfRange` if the offset is beyond the end; `Trimmed` if it is before the start; `Restored` if
    /// records before it were lost since [`ReadOptions::restore_id`]; `UnknownTopic`, `PartitionOutOfRange`, and retryable
    /// errors if the timeout expires.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::{ReadOptions, NewRecord};
    /// client.append("orders", Some(0), vec![NewRecord::new("placed"), NewRecord::new("paid")]).await?;
    /// let page = client.read("orders", 0, 1, &ReadOptions::default()).await?;
    /// assert_eq!((&page.records[0].value[..], page.end_offset), (&b"paid"[..], 2));
    /// # Ok(()) }) }
    /// ```
    pub async fn read(
        &self,
        topic: &str,
        partition: u32,
        offset: u64,
        options: &ReadOptions,
    ) -> Result<RecordPage, Error> {
        let (consistency, session_offset) = options.consistency.to_wire();
        let request = v1::ReadRequest {
            topic: topic.to_owned(),
            partition,
            offset,
            max_bytes: options.max_bytes,
            max_records: options.max_records,
            consistency,
            session_offset,
            restore_id: options.restore_id,
            topic_id: options.topic_id.unwrap_or_default(),
        };

        let answer = self
            .ask_replica((topic, partition), options, |mut node| {
                let request = request.clone();
                async move { Ok(node.read(request).await?.into_inner()) }
            })
            .await?;

        Ok(RecordPage {
            records: answer.records.into_iter().map(Into::into).collect(),
            start_offset: answer.start_offset,
            end_offset: answer.end_offset,
            restore_id: answer.restore_id,
            topic_id: answer.topic_id,
        })
    }

    /// Returns the bounds of a partition. Uses only `consistency` and `node` of the options.
    ///
    /// # Errors
    /// As [`Client::read`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::{Offsets, ReadOptions, NewRecord};
    /// client.append("orders", Some(0), vec![NewRecord::new("placed")]).await?;
    /// assert_eq!(client.offsets("orders", 0, &ReadOptions::default()).await?, Offsets { start: 0, end: 1 });
    /// # Ok(()) }) }
    /// ```
    pub async fn offsets(&self, topic: &str, partition: u32, options: &ReadOptions) -> Result<Offsets, Error> {
        let (consistency, session_offset) = options.consistency.to_wire();
        let request = v1::OffsetsRequest { topic: topic.to_owned(), partition, consistency, session_offset };

        let answer = self
            .ask_replica((topic, partition), options, |mut node| {
                let request = request.clone();
                async move { Ok(node.offsets(request).await?.into_inner()) }
            })
            .await?;
        Ok(Offsets { start: answer.start_offset, end: answer.end_offset })
    }

    /// Makes a call at a replica that can answer with the requested consistency. A linearizable read needs the leader,
    /// and waits until there is one. Any replica can answer other reads.
    pub(crate) async fn ask_replica<T, F, Fut>(
        &self,
        partition: (&str, u32),
        options: &ReadOptions,
        make: F,
    ) -> Result<T, Error>
    where
        F: Fn(LogClient<Channel>) -> Fut,
        Fut: Future<Output = Result<T, Status>>,
    {
        match (&options.node, options.consistency) {
            (None, Consistency::Linearizable) => self.call_leader(partition, CallKind::Read, make).await,
            (only, _) => self.call_any_replica(partition, only.as_deref(), make).await,
        }
    }
}
