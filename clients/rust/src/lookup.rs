//! Lookups by key, and by *log time*: the time that the leader gave a record when it was appended.
use crate::{Client, Error, KeyPage, ReadOptions, TimeOffset, Timestamp};
use corduroy_proto::v1;

impl Client {
    /// Returns the offset of the first record at or after the log time `time`. Uses only `consistency` and `node` of
    /// the options.
    ///
    /// # Errors
    /// As [`Client::read`]. `Unavailable` also while the node rebuilds its index; the message has the progress.
    pub async fn offset_for_time(
        &self,
        topic: &str,
        partition: u32,
        time: Timestamp,
        options: &ReadOptions,
    ) -> Result<TimeOffset, Error> {
        let (consistency, session_offset) = options.consistency.to_wire();
        let request = v1::OffsetForTimeRequest {
            topic: topic.to_owned(),
            partition,
            time: Some(time.into()),
            consistency,
            session_offset,
        };

        let answer = self
            .ask_replica((topic, partition), options, |mut node| {
                let request = request.clone();
                async move { Ok(node.offset_for_time(request).await?.into_inner()) }
            })
            .await?;
        Ok(TimeOffset { offset: answer.offset, start: answer.start_offset, end: answer.end_offset })
    }

    /// Reads a page of the records of a key, starting at `offset`. A page can be shorter than the options allow, even
    /// if there are more records. The topic needs a key index.
    ///
    /// # Errors
    /// As [`Client::offset_for_time`]; `Invalid` if the topic has no key index.
    pub async fn read_key(
        &self,
        topic: &str,
        partition: u32,
        key: &[u8],
        offset: u64,
        options: &ReadOptions,
    ) -> Result<KeyPage, Error> {
        let (consistency, session_offset) = options.consistency.to_wire();
        let request = v1::ReadKeyRequest {
            topic: topic.to_owned(),
            partition,
            key: key.to_vec().into(),
            offset,
            max_bytes: options.max_bytes,
            max_records: options.max_records,
            consistency,
            session_offset,
        };

        let answer = self
            .ask_replica((topic, partition), options, |mut node| {
                let request = request.clone();
                async move { Ok(node.read_key(request).await?.into_inner()) }
            })
            .await?;

        Ok(KeyPage {
            records: answer.records.into_iter().map(Into::into).collect(),
            next: answer.next_offset,
            start: answer.start_offset,
            end: answer.end_offset,
        })
    }
}
