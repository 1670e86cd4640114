//! Single appends, with or without a condition.
//!
//! Appends are *numbered*: they carry a producer id and a sequence number, so the partition recognizes a retry and appends it once.
use crate::{Ack, Client, Error, NewRecord, retry::CallKind};
use bytes::Bytes;
use corduroy_proto::{
    partition_for_batch, partition_for_key,
    v1::{self, append_request::Expect},
};

impl Client {
    /// Appends records to one partition as one batch: all of them, contiguously and in order, or none.
    ///
    /// `partition` `None` selects the partition by the keys (see [`partition_for_key`]), which must all belong to
    /// the same one, or partition 0 if no record has a key. If the leader dies, the client sends the records to the next leader; they
    /// are numbered, so they are appended once. For many appends a [`crate::Producer`] is faster.
    ///
    /// Dropping the future after the first poll does not cancel the append.
    ///
    /// # Errors
    /// [`Error::UnknownOutcome`] if the client's timeout expires while the records may have been appended. After every
    /// other error they were not appended.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::NewRecord;
    /// let placed = NewRecord::new("placed").with_key("customer-7");
    /// let appended = client.append("orders", None, vec![placed]).await?;
    /// println!("at offset {} of partition {}", appended.first_offset, appended.partition);
    /// # Ok(()) }) }
    /// ```
    pub async fn append(&self, topic: &str, partition: Option<u32>, records: Vec<NewRecord>) -> Result<Ack, Error> {
        let partition = match partition {
            Some(partition) => partition,
            None => self.partition_of(topic, &records).await?,
        };
        self.appender(topic).send_to(partition, records).await?.await
    }

    /// Appends records only if the partition ends at offset `expected`. If several callers expect the same end, one
    /// succeeds.
    ///
    /// # Errors
    /// [`Error::OffsetMismatch`] with the actual end: read the new records and decide again. Otherwise as
    /// [`Client::append`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// # use corduroy_client::{Error, NewRecord};
    /// client.append_if("orders", 0, 0, vec![NewRecord::new("first")]).await?;
    /// match client.append_if("orders", 0, 0, vec![NewRecord::new("also first?")]).await {
    ///     Err(Error::OffsetMismatch { actual, .. }) => assert_eq!(actual, 1),
    ///     other => panic!("{other:?}"),
    /// }
    /// # Ok(()) }) }
    /// ```
    pub async fn append_if(
        &self,
        topic: &str,
        partition: u32,
        expected: u64,
        records: Vec<NewRecord>,
    ) -> Result<Ack, Error> {
        self.append_expecting(topic, partition, records, Expect::ExpectedOffset(expected)).await
    }

    /// Appends records of one key only if the last record of that key has the offset `expected` (`None`: the key has no
    /// records). If several callers expect the same last record, one succeeds. Records without a key get this key.
    /// `partition` `None` selects the partition by the key. The topic needs a key index.
    ///
    /// # Errors
    /// [`Error::KeyMismatch`] with the actual last offset: read the new records and decide again.
    /// [`Error::Invalid`] if the topic has no key index or a record has another key. Otherwise as [`Client::append`].
    ///
    /// ```
    #[doc = include_str!("../doc/keyed.rs")]
    /// # use corduroy_client::{Error, NewRecord};
    /// let opened = client.append_if_key("accounts", None, "7", None, vec![NewRecord::new("opened")]).await?;
    /// let last = Some(opened.first_offset);
    /// client.append_if_key("accounts", None, "7", last, vec![NewRecord::new("credited")]).await?;
    /// let refused = client.append_if_key("accounts", None, "7", last, vec![NewRecord::new("debited")]).await;
    /// assert!(matches!(refused, Err(Error::KeyMismatch { actual: Some(1), .. })));
    /// # Ok(()) }) }
    /// ```
    pub async fn append_if_key(
        &self,
        topic: &str,
        partition: Option<u32>,
        key: impl Into<Bytes>,
        expected: Option<u64>,
        mut records: Vec<NewRecord>,
    ) -> Result<Ack, Error> {
        let key = key.into();
        for record in &mut records {
            record.key.get_or_insert_with(|| key.clone());
        }
        if let Some(other) = records.iter().position(|record| record.key.as_ref() != Some(&key)) {
            return Err(Error::Invalid(format!("the key of record {other} differs from the key of the append")));
        }

        let partition = match partition {
            Some(partition) => partition,
            None => partition_for_key(&key, self.partitions(topic).await?),
        };
        let expect = Expect::ExpectedKey(v1::KeyExpectation { last_offset: expected });
        self.append_expecting(topic, partition, records, expect).await
    }

    /// Sends a conditional append, numbered by a producer that has no other append in flight. The leader detects
    /// duplicates before it checks the condition, so a retry after a lost answer does not fail because of the first
    /// attempt.
    async fn append_expecting(
        &self,
        topic: &str,
        partition: u32,
        records: Vec<NewRecord>,
        expect: Expect,
    ) -> Result<Ack, Error> {
        let count = records.len() as u64;
        let mut request = v1::AppendRequest {
            topic: topic.to_owned(),
            partition: Some(partition),
            records,
            producer: None,
            expect: Some(expect),
        };

        let mut producer = self.producer_ids().lease(topic, partition);
        loop {
            request.producer = Some(producer.stamp());
            let answer = self.call_leader((topic, partition), CallKind::Idempotent, |mut node| {
                let request = request.clone();
                async move { Ok(node.append(request).await?.into_inner()) }
            });

            match answer.await {
                Ok(answer) => {
                    producer.advance(count);
                    self.producer_ids().release(producer);
                    return Ok(answer.into());
                }
                // The partition forgets idle producers.
                Err(Error::OutOfSequence { .. }) if !producer.is_new() => {
                    producer = self.producer_ids().create(topic, partition);
                }
                // The sequence number may be used or not, so this producer is not reused.
                Err(error @ Error::UnknownOutcome(_)) => return Err(error),
                Err(error) => {
                    self.producer_ids().release(producer);
                    return Err(error);
                }
            }
        }
    }

    /// Returns the partition that the keys of a batch belong to.
    async fn partition_of(&self, topic: &str, records: &[NewRecord]) -> Result<u32, Error> {
        let has_keys = records.iter().any(|record| record.key.is_some());
        let partitions = if has_keys { self.partitions(topic).await? } else { 1 };
        partition_for_batch(records, partitions).map_err(|misplaced| Error::Invalid(misplaced.to_string()))
    }
}
